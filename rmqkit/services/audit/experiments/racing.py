"""How two deliveries or requests are made to race."""

from __future__ import annotations

import time
from abc import abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import ClassVar

from rmqkit.services.audit import waits
from rmqkit.services.audit.experiments.experiment import NOT_FETCHED, Experiment
from rmqkit.services.audit.experiments.writes import NO_WRITE
from rmqkit.services.audit.lab import Lab, Running, has_ended, has_failed
from rmqkit.services.audit.results import Result, UntestableError
from rmqkit.services.audit.state import Row
from rmqkit.services.audit.steps import DeliveryStep, Step
from rmqkit.services.interceptor.gate import Copy


def check_can_race(step: DeliveryStep) -> None:
    if not step.handler.can_race:
        remedy = "Give it two threads, or start a second instance with another --service. It also needs two queues."
        raise UntestableError("its client takes only one delivery at a time, so no race happened", hint=remedy)


@dataclass
class Racing(Experiment):
    """Holds one step at a write until a second one has made its checks.

    A database cannot show that moment: a waiting session may be a job's, and the second step may wait for a lock
    elsewhere. So a short race measures how long both steps take, and the next one holds the write for longer than that.
    The long race counts only if neither side gives up, because a retry would find the work done.
    """

    if_missed = f"{Experiment.if_missed} If one side is meant to fail, as on a duplicate key, accept this gap."
    begins_together: ClassVar[bool] = False
    """Whether both steps begin at once, so that either may get the service's lock first."""
    measured_s: float = field(default=0.0, init=False)
    """The time from the start of the second step until the end of both. 0 if it was not measured."""
    hold_s: float = field(default=0.0, init=False)
    """The least time that the second step gets, unless it ends sooner."""

    @abstractmethod
    def begin(self, lab: Lab) -> Iterator[Running]:
        """Begin the first step, and at the next iteration the second."""

    def conduct(self, lab: Lab) -> Result:
        """A difference in the data proves that the two have met, so it needs no second race."""
        result = super().conduct(lab)
        if result.is_finding or self.suspicion or not self.measured_s:
            return result
        self.hold_s = self.measured_s + waits.REACTION_S
        return super().conduct(lab)

    def race(
        self, lab: Lab, ahead: Step, behind: Step, *, table: str, row: Row | None = None
    ) -> tuple[list[Running], str]:
        """Run both steps to their end. Also return why they did not meet, else ""."""
        is_server = lab.databases.of(table).can_fail
        starts = self.begin(lab)
        samples: list[int] = []

        def sample_held() -> int:
            samples.append(block.held())
            return samples[-1]

        with lab.databases.block(table, row) as block:
            first = next(starts)
            lab.until(lambda: _has_begun(first), ahead.arrival_s)
            # SQLite shows no waiters. Without a pause, a client that polls may take both messages as one batch.
            is_held = lab.until(sample_held, ahead.arrival_s if is_server else waits.QUIET_S)
            second = next(starts)
            has_begun = lab.until(lambda: _has_begun(second), waits.MIN_WAIT_S)
            began = time.monotonic()

            def has_caught_up() -> bool:
                seems_held = sample_held() > 1 and not self.hold_s
                return seems_held or (has_ended(second) and not behind.late_s)

            lab.until(has_caught_up, max(ahead.catch_up_s, behind.catch_up_s, self.hold_s))
            if self.hold_s and has_ended(second):
                time.sleep(waits.QUIET_S + waits.with_margin(behind.late_s))
            # A step may end while its background work still waits, also if that work was too fast to be measured.
            is_waiting = sample_held() > 0
            has_left = has_ended(first) and (has_failed(first) or not (is_waiting or ahead.late_s))
        lab.wait_for(first)
        lag_s = max(self.hold_s, waits.MIN_WAIT_S + waits.with_margin(behind.took_s))
        has_kept_up = lab.until(lambda: has_ended(second), lag_s)
        lab.wait_for(second)
        # A server shows that a waiter has left. In SQLite, any error may come from rmqkit's lock.
        may_have_given_up = samples != sorted(samples) if is_server else has_failed(first) or has_failed(second)
        may_have_given_up |= has_left and not self.begins_together

        missed = ""
        if is_server and not is_held:
            missed = NO_WRITE
        elif not has_begun:
            missed = NOT_FETCHED
        elif (has_left and not is_waiting) or (self.hold_s and may_have_given_up):
            missed = "one side failed or stopped waiting, so the race may not have happened"
        else:
            self.measured_s = time.monotonic() - began
        if not has_kept_up:
            missed = missed or "one side was too slow to meet the other, so no race happened"
        return [first, second], missed


def _has_begun(running: Running) -> bool:
    return not isinstance(running, Copy) or running.was_fetched

"""How two deliveries or requests are made to race."""

from __future__ import annotations

import time
from abc import abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass, field

from rmqkit.audit import waits
from rmqkit.audit.experiments.experiment import NO_WRITE, NOT_FETCHED, Experiment
from rmqkit.audit.lab import Lab, Running, has_ended
from rmqkit.audit.results import Result, UntestableError
from rmqkit.audit.state import Row
from rmqkit.audit.steps import DeliveryStep, Step
from rmqkit.interceptor.gate import Copy, CopyState


def check_can_race(step: DeliveryStep) -> None:
    if not step.handler.can_race:
        remedy = "Give it two threads, or start a second instance with another --service. It also needs two queues."
        raise UntestableError("its client takes only one delivery at a time, so no race happened", hint=remedy)


@dataclass
class Racing(Experiment):
    """Holds one step at a write until a second one has made its checks.

    A database cannot show that moment: a waiting session may be a job's, and the second step may wait for a lock
    elsewhere. So a short race measures how long both steps take, and the next one holds the write for longer than that.
    SQLite's writes soon time out, so they are never held for longer. If one side fails, a shorter race follows.
    """

    measured_s: float = field(default=0.0, init=False)
    """The time from the start of the second step until the end of both. 0 if it was not measured."""
    hold_s: float = field(default=0.0, init=False)
    """How much longer the write is held than in the short race, unless the second step ends sooner."""
    may_have_timed_out: bool = field(default=False, init=False)

    @abstractmethod
    def begin(self, lab: Lab) -> Iterator[Running]:
        """Begin the first step, and at the next iteration the second."""

    def conduct(self, lab: Lab) -> Result:
        """A difference in the data proves that the two have met, so it needs no second race."""
        result = super().conduct(lab)
        if result.is_finding or self.suspicion or not (self.measured_s or self.may_have_timed_out):
            return result
        self.hold_s = self.measured_s + waits.REACTION_S if self.measured_s else 0.0
        return super().conduct(lab)

    def race(
        self, lab: Lab, ahead: Step, behind: Step, *, table: str, row: Row | None = None
    ) -> tuple[list[Running], str]:
        """Run both steps to their end. Also return why they did not meet, else ""."""
        is_server = lab.databases.can_fail(table)
        starts = self.begin(lab)
        with lab.databases.block(table, row) as block:
            first = next(starts)
            lab.until(lambda: _has_begun(first), ahead.arrival_s)
            # SQLite shows no waiters. Without a pause, a client that polls may take both messages as one batch.
            is_held = lab.until(block.held, ahead.arrival_s if is_server else waits.QUIET_S)
            second = next(starts)
            has_begun = lab.until(lambda: _has_begun(second), waits.MIN_WAIT_S)
            began = time.monotonic()
            catch_up_s = max(ahead.catch_up_s, behind.catch_up_s)
            if self.may_have_timed_out:
                catch_up_s = max(ahead.took_s, behind.took_s) + waits.REACTION_S
            lab.until(lambda: block.held() > 1 or (has_ended(second) and not behind.late_s), catch_up_s)
            has_yielded = has_ended(first) and block.held() > 0  # in a batch, the second may get a lock first
            if self.hold_s and lab.until(lambda: has_ended(second), self.hold_s):
                time.sleep(waits.with_margin(behind.late_s))
            # A step with background work may end although its write still waits.
            has_given_up = _has_failed(first) or (has_ended(first) and not ahead.late_s)
        lab.wait_for(first)
        lag_s = max(self.hold_s, waits.MIN_WAIT_S + waits.with_margin(behind.took_s))
        has_kept_up = lab.until(lambda: has_ended(second), lag_s)
        lab.wait_for(second)
        self.may_have_timed_out |= not is_server and (_has_failed(first) or _has_failed(second))

        missed = ""
        if is_server and not is_held:
            missed = NO_WRITE
        elif not has_begun:
            missed = NOT_FETCHED
        elif has_given_up and not has_yielded:
            missed = "a write timed out before the other side of the race had made its checks"
        elif is_server:
            self.measured_s = time.monotonic() - began
        if not has_kept_up:
            missed = missed or "one side was too slow to meet the other, so no race happened"
        return [first, second], missed


def _has_begun(running: Running) -> bool:
    return not isinstance(running, Copy) or running.was_fetched


def _has_failed(running: Running) -> bool:
    return isinstance(running, Copy) and running.state is CopyState.RETRY

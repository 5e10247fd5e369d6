"""The base class of experiments."""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, Final, Self

from rmqkit.drills.checks import Party
from rmqkit.errors import LockBusyError, ServiceError
from rmqkit.services.assessment import Outcome
from rmqkit.services.audit import waits
from rmqkit.services.audit.edits import Action, Effect
from rmqkit.services.audit.effects import BaselineEffect, Kind
from rmqkit.services.audit.experiments.writes import Write
from rmqkit.services.audit.lab import Lab
from rmqkit.services.audit.results import Result, UntestableError
from rmqkit.services.audit.state import State
from rmqkit.services.audit.steps import AnyStep, Site
from rmqkit.services.findings import listed

logger = logging.getLogger(__name__)

IF_REPAIRED: Final = "If a slow job repairs this, say how long it needs, as in --repair-time 2m."
NO_SEND: Final = "it sent nothing this time"
NOT_FETCHED: Final = "its client did not fetch the second message while the first one waited"
RUNS_DISAGREE: Final = "its runs disagree"
RESTART: Final = "restart"
"""The column of the experiments that need a new process. Their first runs share one restart."""
_IF_BROKEN: Final = "Handle errors, set timeouts, and end each transaction. If this is intended, accept this finding."
_MAX_RUNS: Final = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """What one run of an experiment saw."""

    effect: Effect
    missed: str = ""
    """Why the disturbance did not reach the service, if it did not."""
    is_unfinished: bool = False
    """Whether the handler still asks for a retry."""
    was_restarted: bool = False
    """Whether a restart followed its crash. The service may repair its data when it starts."""
    is_repaired: bool = False
    """Whether the handlers of its messages have removed all differences afterwards."""


@dataclass
class Experiment(ABC):
    """One way to disturb a step."""

    name: ClassVar[str]
    """Its name for ``--experiment`` and in the file of accepted findings."""
    column: ClassVar[str]
    """Its column in the table of senders and handlers."""
    follows: ClassVar[str] = ""
    """A simpler experiment. If that one has failed, this one would show nothing new, and is skipped."""
    if_missed: ClassVar[str] = "Turn off its schedulers, raise its database timeouts, and audit it on an idle machine."

    step: AnyStep
    baseline: BaselineEffect
    writes: Sequence[Write] = field(default=(), kw_only=True)
    write: Write = field(default_factory=Write, kw_only=True)
    """The one of the step's ``writes`` that is disturbed, if any."""
    suspicion: Outcome | None = field(default=None, init=False)
    """The outcome of an earlier run that the present one is to confirm."""
    sites: Sequence[Site] = field(default=(), init=False)
    """The writes and sends whose source lines its finding shows."""
    errors: Sequence[str] = field(default=(), init=False)
    """What the service logged in the last run that showed a finding."""

    @property
    def party(self) -> Party:
        """The sender or handler that is tested."""
        return self.step.parties[0]

    def fits(self) -> bool:
        """Return whether this experiment applies to the step."""
        return True

    def variants(self, lab: Lab) -> list[Self]:  # noqa: ARG002
        """Return the experiments to conduct: none, this one, or one for each write that it can disturb."""
        return [self] if self.fits() else []

    @abstractmethod
    def reset(self, lab: Lab) -> None:
        """Restore the data to where each run begins."""

    @abstractmethod
    def run(self, lab: Lab) -> Observation:
        """Disturb the step, and wait until the service is quiet."""

    @abstractmethod
    def judge(self, observations: Sequence[Observation]) -> Result:
        """Judge one or two runs whose disturbance reached the service. Only what all of them show counts. No I/O."""

    def left_to_job(self, effect: Effect) -> set[str]:
        """Return the places that a job may still act on: unusual new rows, and what the disturbed write left undone."""
        differences = self.baseline.compare(effect).with_outbox
        extra = [each.edit for each in differences if each.kind is Kind.OTHER and not each.column]
        rows = {edit.name for edit in extra if edit.action is Action.INSERT and not edit.is_send}
        undone = {each.name for each in differences} & self.write.unfinished
        return undone | (rows - {edit.name for edit in self.baseline.work})

    def check_nothing_left(self, effect: Effect) -> None:
        """Raise UntestableError if a job could still double the work of a run that looks right."""
        if places := self.left_to_job(effect):
            remedy = f"{IF_REPAIRED} If no job will touch that row again, accept this gap."
            raise UntestableError(f"a job may still act on {listed(sorted(places))}", hint=remedy)

    def wait_for_repair(self, lab: Lab, state: State, unsettled: Callable[[State], object]) -> State:
        """Give a job ``--repair-time`` to leave nothing ``unsettled``. A wait that was in vain is not repeated."""
        rest = unsettled(state)
        if not rest or (self.write, rest) in self.step.unrepaired:
            return state
        logger.info("waiting up to %.0f s for a job to repair the data (--repair-time)", lab.plan.repair_time_s)
        lab.wait_quiet(waits.REACTION_S, expect=lambda now: not unsettled(now), expect_within_s=lab.plan.repair_time_s)
        later = lab.state(thorough=True)
        if not lab.effect(state, later).changes:
            self.step.unrepaired.append((self.write, rest))
        return later

    def resume_from(self, lab: Lab, crashed: State) -> bool:
        """Go on from half-done data, and return whether the services were restarted. A first run avoids that."""
        if not self.suspicion and not self.step.is_remembered:
            lab.restore(crashed)
            return False
        self.step.unrepaired.clear()
        lab.restart_from_crash(crashed)
        return True

    def conduct(self, lab: Lab) -> Result:
        """Run and judge the experiment. A failure needs a second run that shows the same."""
        observations: list[Observation] = []
        has_missed = False
        restart_may_help = True
        for _ in range(_MAX_RUNS):
            try:
                observation = self._reset_and_run(lab)
            except (LockBusyError, UntestableError) as error:
                return self._give_up(error.what, observations, error.hint)
            except ServiceError as error:
                return self._break_off(lab, error.what, observations)
            if observation.missed and has_missed:
                return self._give_up(observation.missed, observations, self.if_missed)
            if observation.missed:
                has_missed = True
                continue

            result = self.judge([observation])
            if result.is_finding:
                self.errors = lab.services.errors()
                for earlier in observations:
                    confirmed = self.judge([earlier, observation])
                    if confirmed.is_finding:
                        return confirmed
                observations.append(observation)
                self.suspicion = result.outcome
                restart_may_help &= not observation.was_restarted and not result.is_doubled
            elif not observations or (observation.was_restarted and restart_may_help):
                return result
        return self._give_up(RUNS_DISAGREE, observations)

    def _reset_and_run(self, lab: Lab) -> Observation:
        if self.column == RESTART and self.suspicion:
            lab.restart(lab.final_state)
        self.write.check_reachable(lab)
        self.reset(lab)
        lab.services.mark(f"{self.name}: {self.party}: {self.step.trigger}")
        return self.run(lab)

    def _break_off(self, lab: Lab, reason: str, unconfirmed: Sequence[Observation]) -> Result:
        """Kill the services after an exit, a hang or an open transaction, and return a question."""
        self.errors = lab.services.errors()
        lab.kill()
        if self.suspicion is Outcome.FAILED:
            return self._give_up(reason, unconfirmed)
        text = f"does not finish its work in the experiment {self.name}"
        return self.result(Outcome.REVIEW, text, evidence=[reason, "its data was not checked"], advice=_IF_BROKEN)

    def _give_up(self, reason: str, unconfirmed: Sequence[Observation], remedy: str = if_missed) -> Result:
        """Return the result of an experiment that could not be completed or confirmed.

        A failure in one run may be a rare race. Other differences probably come from a job.
        """
        for observation in unconfirmed:
            result = self.judge([observation])
            if result.outcome is Outcome.FAILED:
                text = f"{result.text} (seen in only one run)"
                evidence = [*result.evidence, f"no second run confirmed this: {reason}"]
                return replace(result, outcome=Outcome.REVIEW, text=text, evidence=evidence)
        notes = [f"showed a difference under {self.name} that no second run confirmed"] if self.suspicion else []
        return self.result(Outcome.NOT_TESTED, reason, advice=remedy, notes=notes)

    def result(self, outcome: Outcome, text: str = "", **fields: Any) -> Result:
        """Return a result of this experiment."""
        return Result(
            experiment=self.name,
            column=self.column,
            party=self.party,
            subject=self.step.subject,
            trigger=self.step.trigger,
            kind_number=self.step.kind_number,
            errors=self.errors,
            outcome=outcome,
            text=text,
            **fields,
        )

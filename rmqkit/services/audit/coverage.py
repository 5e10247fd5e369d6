"""Account for each recorded step: it is tested, it resembles one that is, or it is a gap. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Hashable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from rmqkit.drills.checks import Party
from rmqkit.services.assessment import Outcome
from rmqkit.services.audit import waits
from rmqkit.services.audit.edits import Action, Edit, edits_of
from rmqkit.services.audit.effects import BaselineEffect
from rmqkit.services.audit.exactly_once import exhausted_amounts
from rmqkit.services.audit.results import Result, gap
from rmqkit.services.audit.roles import DataRole, Roles
from rmqkit.services.audit.steps import AnyStep, DeliveryStep, RequestStep, party_of
from rmqkit.services.findings import listed
from rmqkit.services.interceptor.gate import Handler
from rmqkit.services.results import NO_FAULT

_MAX_STEPS: Final = 12
"""The most kinds of step to test for one party."""
_END_SOONER: Final = (
    f"Let background work end within {waits.JOB_PERIOD_S:.0f} s, and turn off slower schedulers. "
    "If this data does not matter, declare it with --ignore."
)
_IF_NO_EFFECT: Final = (
    "Check that --db names all its databases, and that the test data leaves it something to do. "
    "If it only makes outside calls, accept this."
)
_FASTER_JOB: Final = (
    f"If a job sends these rows, let it run at least every {waits.JOB_PERIOD_S:.0f} s. If not, accept this."
)


class Coverage:
    """The steps that are ``chosen`` for experiments, and the ``results`` for those that cannot be."""

    def __init__(self, steps: Sequence[AnyStep], roles: Roles) -> None:
        self.chosen: list[AnyStep] = []
        self.results = list(_missing_sends(steps, roles))
        self._steps = steps
        self._roles = roles
        kinds: dict[Hashable, set[Hashable]] = defaultdict(set)
        for step in filter(self._is_testable, steps):
            tested = kinds[tuple(step.parties)]
            step.is_lookalike = step.kind in tested
            if step.is_lookalike:
                if isinstance(step, DeliveryStep):
                    self.chosen.append(step)
            elif len(tested) < _MAX_STEPS:
                tested.add(step.kind)
                self.chosen.append(step)
            else:
                reason = f"only its first {_MAX_STEPS} kinds of request or message were tested"
                self.results += step.gaps("too-many", reason, "Split the traffic into several audits.")

    def _is_testable(self, step: AnyStep) -> bool:
        """Return whether experiments can disturb a step, and report what they cannot show."""
        if isinstance(step, RequestStep):
            return bool(step.sent)
        # The same message may have done more at another time.
        twins = [each for each in self._steps if isinstance(each, DeliveryStep) and each.is_twin_of(step)]
        if step.handler.obstacle and not step.handler.is_broadcast:
            self.results += step.gaps("no-baseline", step.handler.obstacle, "Test it with `rmqkit run`.")
            return False
        if all(each.may_be_too_early(self._roles) for each in twins):
            reason = "its delayed message came early, and it failed or changed no existing data"
            remedy = "If the handler checks a deadline, shorten the service's timeout to 5 s."
            self.results += step.gaps("too-early", reason, remedy)
        elif all(each.failed for each in twins):
            self.results.append(fails_without_fault(step))
        elif not any(map(self._does_work, twins)):
            reason = "a message changed nothing that rmqkit checks"
            self.results += step.gaps("no-effect", reason, _IF_NO_EFFECT)
        for name in exhausted_amounts(BaselineEffect([step.effect], self._roles)):
            reason = f"{name} was too low to fall a second time, which alone may stop a duplicate"
            self.results += step.gaps("too-low", reason, "Raise it in the test data.")
        return self._does_work(step)

    def _does_work(self, step: DeliveryStep) -> bool:
        return not step.failed and bool(BaselineEffect([step.effect], self._roles).work)


def _missing_sends(steps: Sequence[AnyStep], roles: Roles) -> Iterator[Result]:
    """Yield gaps for rows that may await a slow relay: of an outbox, with JSON, or of a request that led nowhere."""
    for position, step in enumerate(steps):
        if step.sent:  # plan_sender finds out which rows its sends serve
            continue
        baseline = BaselineEffect([step.effect], roles)
        waiting = possible_messages(baseline)
        if isinstance(step, RequestStep):
            later = [each for each in steps[position:] if each.parties]
            taken_up = {(edit.table, edit.key) for each in later for edit in edits_of(each.effect)}
            lasting = [edit for edit in baseline.work if edit.lifetime_s is None]
            waiting = [edit for edit in waiting if roles.of(edit)]
            waiting += [edit for edit in lasting if (edit.table, edit.key) not in taken_up]
        yield from unsent_rows(step, {edit.name for edit in waiting})


def possible_messages(baseline: BaselineEffect) -> list[Edit]:
    """Return the new rows that are in a declared outbox, or hold JSON."""
    declared = [edit for edit in baseline.edits if baseline.roles.of(edit) is DataRole.OUTBOX]
    documents = [edit for edit in baseline.work if edit.has_document and not (edit.is_redis or edit.is_send)]
    return [edit for edit in (*declared, *documents) if edit.action is Action.INSERT]


def unsent_rows(step: AnyStep, tables: Collection[str]) -> list[Result]:
    """Return the gap for the tables whose rows may await a slow relay, if there are any."""
    if not tables:
        return []
    seen = "no send marked or removed these rows" if step.sent else "no message followed"
    reason = f"it wrote to {listed(sorted(tables))}, but {seen}"
    party = step.party if isinstance(step, DeliveryStep) else None
    return [gap("no-send", reason, _FASTER_JOB, party=party, subject=step.subject)]


def fails_without_fault(step: DeliveryStep) -> Result:
    """Return the finding for a handler that fails in undisturbed runs."""
    if step.failed:
        seen = f"it failed on each retry of a message from {step.party.topic}, which would become a dead letter"
    else:
        seen = f"it failed on each first delivery from {step.party.topic}; its retry may skip the rest of the work"
    return Result(
        experiment=NO_FAULT,
        party=step.party,
        subject=step.subject,
        trigger=step.trigger,
        kind_number=step.kind_number,
        outcome=Outcome.FAILED,
        text="fails without any fault",
        evidence=[seen],
        errors=step.errors,
        advice="Fix the error in the service's log. Check that it can reach everything that it calls.",
    )


def doubled_at_first(step: DeliveryStep, names: Iterable[str]) -> Result:
    """Return the gap for a duplicate that the service made itself. A failure of its handler takes precedence."""
    reason = f"its first delivery did more work in {listed(sorted(names))} than later ones"
    remedy = "Look in the service's log for a call that timed out and was retried, and make that call idempotent."
    return replace(gap("cold-start", reason, remedy, party=step.party, subject=step.subject), column="duplicate")


def unexplained_writes(names: Iterable[str]) -> list[Result]:
    """Return the gaps for changes that belong to no step."""
    reason = "it changed, but no request or delivery could be shown to cause that"
    return [gap("late-write", reason, _END_SOONER, subject=name) for name in sorted(names)]


def endless_writes(names: Iterable[str]) -> list[Result]:
    """Return the gaps for data that was judged before it had come to rest."""
    reason = "it was still changing when rmqkit stopped waiting, so its final state was not checked"
    return [gap("never-quiet", reason, _END_SOONER, subject=name) for name in sorted(names)]


def random_amounts(names: Iterable[str]) -> list[Result]:
    """Return the gaps for numbers that no baseline can predict."""
    reason = "it moves by another amount in each run, as a random amount does, so its value was not checked"
    remedy = "Make the amount fixed during the audit. If it is not an amount, declare it with --ignore."
    return [gap("random-amount", reason, remedy, subject=name) for name in sorted(names)]


def idle_handlers(handlers: Iterable[Handler], reached: Iterable[Party | None]) -> list[Result]:
    """Return the gaps for the handlers that were not reached."""
    remedy = (
        "Reach it with a request or --messages. If a request should have done so, look for an error or a rollback in "
        "the sender's log, beside the report. If it subscribes late, use --ready, or pause before the traffic."
    )
    parties = set(map(party_of, handlers)).difference(reached)
    return [gap("no-message", "it got no message, or missed one", remedy, party=party) for party in sorted(parties)]

"""What went wrong in each attempt, whether it came again, and which messages the faults had hit."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from rmqkit.drills.checks import Activity, Effect, Incident, Party, Role, stable_name
from rmqkit.faults.fault import Category
from rmqkit.services.assessment import Outcome
from rmqkit.services.results import EXIT_CODE, NO_FAULT, TIME_LIMIT, Attempt, Trial, TrialResults, TriedFault


def roles_of(category: Category) -> list[Role]:
    """Return whether such faults test senders, handlers or both."""
    is_tested = {Role.SENDER: category.tests_senders, Role.HANDLER: category.tests_handlers}
    return [role for role in Role if is_tested[role]]


@dataclass(frozen=True, eq=False, kw_only=True)
class Symptom:
    """A failure or a party's losses in one attempt. It can be accepted by its ``name``."""

    name: str
    outcome: Outcome
    trial: Trial
    attempt: Attempt
    faults: Sequence[TriedFault]
    incidents: Sequence[Incident]
    """The lost messages, or what the faults did while the test ran."""
    failed_in_control: bool = False

    @property
    def fault_names(self) -> list[str]:
        return [fault.name for fault in self.faults] or [NO_FAULT]

    @property
    def party(self) -> Party | None:
        """The sender or handler of the incidents, if all have the same one."""
        parties = {incident.party for incident in self.incidents}
        return parties.pop() if len(parties) == 1 else None

    @property
    def has_failed_send(self) -> bool:
        """Whether a sender gave up. The traffic does not show whether it told its caller, which would be correct."""
        return any(incident.is_failed_send for incident in self.incidents)


class Examination:
    """An attempt, compared with its baseline."""

    def __init__(self, results: TrialResults, trial: Trial, attempt: Attempt) -> None:
        self.trial = trial
        self.attempt = attempt
        self.faults = [fault for fault in trial.faults if attempt.hits.get(fault.name)]
        """The faults that hit."""
        baseline = results.baseline_of(trial).attempts
        self._baseline = baseline[-1].activity if baseline and trial.faults else Activity()
        self.missing_tests = attempt.missing_tests(baseline[-1]) if baseline else []
        self.incidents = list(self._compare(attempt.activity))

    def reached_by(self, fault: TriedFault) -> list[Incident]:
        """Return the incidents in which a fault could have shown a mistake."""
        if fault not in self.faults:
            return []
        effects = (Effect.HIT, Effect.DUPLICATE)
        own = [each for each in self.incidents if each.fault == fault.kind and each.effect in effects]
        return [incident for incident in own if incident.party.role in roles_of(fault.category)]

    def caused_by(self, faults: Sequence[TriedFault]) -> list[Incident]:
        """Return the hits of these faults, and their consequences."""
        hits = [hit for fault in faults for hit in self.reached_by(fault)]
        kinds = {fault.kind for fault in faults}
        consequences = [each for each in self.incidents if each.fault in kinds and each.effect is not Effect.HIT]
        return list(dict.fromkeys([*consequences, *hits]))

    def losses(self) -> list[Incident]:
        """Return the lost messages, except those lost in the baseline too, or to a fault that a test injected."""
        kinds = {"", *(fault.kind for fault in self.faults)}
        expected = Counter(map(_identity, self._baseline.incidents))
        lost = []
        for incident in self.incidents:
            if incident.effect not in (Effect.NEVER_STORED, Effect.DEAD_LETTER) or incident.fault not in kinds:
                continue
            if expected[_identity(incident)]:
                expected[_identity(incident)] -= 1
            else:
                lost.append(incident)
        return lost

    def _compare(self, activity: Activity) -> Iterator[Incident]:
        without_route = {}
        for incident in activity.incidents:
            for each in self._with_sender(incident):
                if not incident.party.group:
                    without_route[each.party] = each
                yield each
        # Without a route, a client sends nothing, so only the numbers show a loss.
        for party, hit in without_route.items():
            seen = sum(incident.party == party for incident in activity.having(Effect.NEVER_STORED))
            missing = self._baseline.count(party) - activity.count(party) - seen
            yield from [replace(hit, effect=Effect.NEVER_STORED)] * missing

    def _with_sender(self, incident: Incident) -> list[Incident]:
        """A request for a route names no group, so it counts for each sender of its topic."""
        if incident.party.group:
            return [incident]
        parties = [party for party, _ in self._baseline.messages if party.topic == incident.party.topic]
        senders = [party for party in parties if party.role is Role.SENDER]
        return [replace(incident, party=sender) for sender in senders] or [incident]


def _identity(incident: Incident) -> tuple[Party, Effect, str]:
    """Return what an incident has in common with the same one in another attempt."""
    return incident.party, incident.effect, stable_name(incident.label)


def examine(results: TrialResults) -> list[Examination]:
    return [Examination(results, trial, attempt) for trial in results.trials for attempt in trial.attempts]


def symptoms_of(results: TrialResults) -> list[Symptom]:
    """Return the symptoms of all attempts. A failure counts only for the fewest faults under which it happened."""
    runs = examine(results)
    symptoms = []
    for run in runs:
        others = [other for other in runs if other is not run and other.trial.scope == run.trial.scope]
        failures = [_failure(results, name, run, others) for name in run.attempt.failures]
        symptoms += [failure for failure in failures if not _was_narrowed(failure, run, others)]
        symptoms += [_loss(results, lost, run) for lost in _other_losses(run, failures)]
    return symptoms


def _other_losses(run: Examination, failures: Sequence[Symptom]) -> list[list[Incident]]:
    """Return the losses of each party that no new failure covers. One test does not cover those of two parties."""
    losses = run.losses()
    covered: set[Incident] = set()
    for failure in failures:
        lost = set(losses).intersection(failure.incidents)
        if failure.outcome is not Outcome.ACCEPTED and len({incident.party for incident in lost}) == 1:
            covered |= lost
    by_party = defaultdict(list)
    for incident in losses:
        if incident not in covered:
            by_party[incident.party].append(incident)
    return list(by_party.values())


def _loss(results: TrialResults, lost: Sequence[Incident], run: Examination) -> Symptom:
    party = lost[0].party
    effect = lost[0].effect
    causing = [fault for fault in run.faults if any(each.fault == fault.kind for each in lost)]
    reaching = [fault for fault in run.faults if any(each.party == party for each in run.reached_by(fault))]
    loss = Symptom(
        name=f"({effect} {party.group} {party.topic})",
        outcome=Outcome.LOST,
        trial=run.trial,
        attempt=run.attempt,
        faults=causing or reaching or run.faults or run.trial.faults,
        incidents=lost,
    )
    is_listed = any(loss.name in results.accepted.get(fault, ()) for fault in loss.fault_names)
    if is_listed or f"({effect})" in run.trial.accepted:
        return replace(loss, outcome=Outcome.ACCEPTED)
    return loss


def _failure(results: TrialResults, name: str, run: Examination, others: Sequence[Examination]) -> Symptom:
    trial = run.trial
    passes = [other for other in others if _refutes(other, name, run)]
    uncleared = [fault for fault in run.faults if not any(fault in other.faults for other in passes)]
    is_refuted = not uncleared if trial.faults else any(other.trial is trial for other in passes)
    categories = {fault.category for fault in run.faults}
    repetitions = [other for other in others if name in other.attempt.failures]
    came_again = any(fault.category in categories for other in repetitions for fault in other.faults)
    needs_no_fault = bool(trial.faults) and name in results.baseline_of(trial).failures
    faults = uncleared or run.faults or trial.faults
    accepted_under = [fault for fault in trial.faults if name in results.accepted.get(fault.name, ())]

    outcome = Outcome.FAILED
    if name in trial.accepted or accepted_under:
        outcome = Outcome.ACCEPTED
        if accepted_under or needs_no_fault:
            faults = accepted_under
    elif name not in run.attempt.violations:
        if trial.has_other_cause:
            outcome = Outcome.INCONCLUSIVE
        elif needs_no_fault or (is_refuted and not came_again):
            outcome = Outcome.FLAKY
    incidents = run.attempt.during(name, run.caused_by(faults))
    found = Symptom(name=name, outcome=outcome, trial=trial, attempt=run.attempt, faults=faults, incidents=incidents)
    if name in results.control_failures and outcome is not Outcome.ACCEPTED:
        return replace(found, outcome=Outcome.INCONCLUSIVE, failed_in_control=True)
    return found


def _refutes(other: Examination, name: str, run: Examination) -> bool:
    """Return whether another attempt shows that the failure does not always happen under its faults."""
    if other.attempt.failures.keys() & {name, EXIT_CODE, TIME_LIMIT} or other.trial.spared != run.trial.spared:
        return False
    if name in other.missing_tests:
        return False
    # A fault that hits only once may fail another test each time.
    wrong = set(other.attempt.failures) - other.trial.accepted
    has_moved = other.trial is run.trial and bool(wrong) and wrong.isdisjoint(run.attempt.failures)
    return not has_moved


def _was_narrowed(failure: Symptom, run: Examination, others: Sequence[Examination]) -> bool:
    """Return whether the failure also happened under a part of these faults."""
    parts = [other for other in others if other.faults and set(other.trial.faults) < set(run.trial.faults)]
    return any(failure.name in part.attempt.failures and not part.trial.has_other_cause for part in parts)

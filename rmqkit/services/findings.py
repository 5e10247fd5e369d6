"""Describe each failed test or loss: the faults under which it happened, and the messages that they hit."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import Final

from rmqkit.drills.checks import Effect, Role, Trace
from rmqkit.errors import plural
from rmqkit.faults.fault import Category
from rmqkit.services.assessment import Outcome, ServiceFinding
from rmqkit.services.evidence.cases import CAUSED_BY
from rmqkit.services.results import EXIT_CODE, TIME_LIMIT
from rmqkit.services.symptoms import Symptom

_MAX_TESTS: Final = 5
_MAX_TEXT: Final = 240
_HEADINGS: Final = {
    Effect.HIT: "messages hit",
    Effect.DUPLICATE: "delivered again",
    Effect.NEVER_STORED: "never stored",
    Effect.UNCONFIRMED: "stored, although the send failed",
    Effect.REBUILT: "stored, and sent again with another body",
    Effect.DEAD_LETTER: "dead letters",
}
_FAILED_SEND_ADVICE: Final = (
    "This may be correct behaviour: a sender may pass a failed send on to its caller, if it leaves nothing half done. "
    "In that case, let the test retry the call, or accept this finding."
)


def listed(names: Iterable[object], limit: int = 3) -> str:
    """Return the first different names, and the number of the others."""
    distinct = list(dict.fromkeys(map(str, names)))
    text = ", ".join(distinct[:limit])
    if len(distinct) > limit:
        text += f" and {len(distinct) - limit} more"
    return text


def findings_of(symptoms: Sequence[Symptom]) -> list[ServiceFinding]:
    """Return a finding for each test, rule or loss that is not accepted."""
    groups: dict[Hashable, list[Symptom]] = defaultdict(list)
    for symptom in symptoms:
        if symptom.outcome is not Outcome.ACCEPTED:
            groups[symptom.outcome, _subject(symptom)].append(symptom)
    return [_finding(group) for group in groups.values()]


def _subject(symptom: Symptom) -> Hashable:
    """The tests that fail without a fault share one finding."""
    if symptom.outcome is Outcome.LOST or _is_violation(symptom):
        return symptom.name
    if symptom.failed_in_control or not symptom.faults:
        return None
    return symptom.trial.scope, symptom.name


def _is_violation(symptom: Symptom) -> bool:
    return symptom.name in symptom.attempt.violations


def _finding(group: Sequence[Symptom]) -> ServiceFinding:
    first = group[0]
    is_unexplained = first.name in (EXIT_CODE, TIME_LIMIT) or first.attempt.failures.get(first.name) == ""
    return ServiceFinding(
        outcome=first.outcome,
        title=_title(group),
        parties=sorted({symptom.party for symptom in group if symptom.party}),
        faults=list(dict.fromkeys(fault.name for symptom in group for fault in symptom.faults)),
        failures=list(dict.fromkeys(symptom.name for symptom in group)),
        evidence=[*_test_lines(group), *_traffic_lines(group)],
        advice=_advice(group),
        trace=_trace(first),
        tail=first.attempt.tail if is_unexplained else (),
        repeat=first.trial.repeat,
    )


def _title(group: Sequence[Symptom]) -> str:
    first = group[0]
    if first.outcome is Outcome.LOST:
        return _loss_title(first)
    if first.failed_in_control:
        return "a test passed at first, but now fails even without a fault"
    if first.outcome is Outcome.FLAKY:
        return "a test failed once and passed once"
    if first.outcome is Outcome.INCONCLUSIVE:
        return "a test failed, but no fault explains that"

    faults = listed(fault.name for symptom in group for fault in symptom.faults)
    when = f"under {faults}" if first.faults else "without a fault"
    what = "your clients break a rule" if _is_violation(first) else "your tests fail"
    if first.faults and first.name in first.attempt.failed_tests:
        what = f"{first.name} fails"
    return f"{what} {when}"


def _loss_title(loss: Symptom) -> str:
    party = loss.incidents[0].party
    messages = plural(len(loss.incidents), "message")
    title = f"{party} failed to send {messages}"
    if party.role is Role.HANDLER:
        title = f"{party} left {messages} in the dead-letter topic"
    return title if loss.attempt.failures else f"{title}, and no test noticed"


def _without_repetitions(group: Sequence[Symptom]) -> Iterable[Symptom]:
    """Leave out the attempts that only confirmed a failure."""
    first: dict[Hashable, Symptom] = {}
    for symptom in group:
        first.setdefault((symptom.name, *symptom.fault_names), symptom)
    return first.values()


def _test_lines(group: Sequence[Symptom]) -> list[str]:
    """Return each message once, with the tests that have it."""
    tests = defaultdict(list)
    for symptom in _without_repetitions(group):
        if symptom.outcome is not Outcome.LOST:
            message = symptom.attempt.failures[symptom.name]
            text = message if _is_violation(symptom) else _shortened(message)
            tests[text or "failed"].append(symptom.name)
    texts = sorted(tests, key=lambda text: CAUSED_BY not in text)  # later tests often only repeat that the start failed
    lines = [f"{listed(tests[text])}: {text}" for text in texts[:_MAX_TESTS]]
    others = [name for text in texts[_MAX_TESTS:] for name in tests[text]]
    if others:
        lines.append(f"also: {listed(others, 20)}")
    return lines


def _shortened(message: str) -> str:
    """Keep the beginning of a message, and of its root cause."""
    first, *causes = " ".join(message.split()).split(CAUSED_BY)
    parts = [part if len(part) <= _MAX_TEXT else f"{part[:_MAX_TEXT]}… " for part in (first, *causes[-1:])]
    return CAUSED_BY.join(parts).strip()


def _traffic_lines(group: Sequence[Symptom]) -> Iterator[str]:
    for symptom in _without_repetitions(group):
        for effect, heading in _HEADINGS.items():
            incidents = [incident for incident in symptom.incidents if incident.effect is effect]
            if not incidents:
                continue
            messages = listed(incident.label or f"messages of {incident.party.topic}" for incident in incidents)
            line = f"{heading} ({listed(symptom.fault_names)}): {messages}"
            party, *others = {incident.party for incident in incidents}
            yield line if others else f"{line} ({party})"
    bugs = [symptom.attempt.known_bugs for symptom in group if symptom.attempt.known_bugs]
    if bugs and group[0].outcome is Outcome.FAILED:
        yield from max(bugs, key=lambda found: len(found.matches)).lines()


def _advice(group: Sequence[Symptom]) -> str:
    first = group[0]
    if first.failed_in_control:
        return "Your tests probably leave data behind, such as in a database. Reset it for each run, or use new ids."
    if first.outcome is Outcome.INCONCLUSIVE:
        return "The fault hit nothing. Does a test leave data behind?" if first.trial.missed else ""
    advice = first.faults[0].advice if first.faults else ""
    if first.outcome is Outcome.LOST and first.incidents[0].effect is Effect.DEAD_LETTER:
        advice = f"Nothing delivers a dead letter again, so find out why the handler failed. {advice}".strip()
    elif first.outcome is Outcome.LOST:
        advice += " A retry with another body can look like a new message, and always does if it has no key."
    if first.outcome is Outcome.FLAKY:
        advice = f"The test is flaky, or your service has a race. {advice}"
    elif first.outcome is Outcome.LOST:
        advice += " If this is intended, or repaired after the tests end, accept this finding."
    elif first.faults and first.faults[0].category is Category.DUPLICATE:
        advice += " If the test counts deliveries instead of their effects, accept this finding."
    refusals = [name for symptom in group if symptom.has_failed_send for name in symptom.fault_names]
    if refusals and first.outcome is Outcome.FAILED:
        advice = f"A send failed under {listed(refusals)}. {_FAILED_SEND_ADVICE} {advice}"
    return advice.strip()


def _trace(symptom: Symptom) -> Trace | None:
    if symptom.party is None:
        return None
    traces = {(trace.message_id, trace.body): trace for trace in symptom.attempt.traces}
    for incident in symptom.incidents:
        trace = traces.get((incident.message_id, incident.body))
        if trace is not None:
            return trace
    return None

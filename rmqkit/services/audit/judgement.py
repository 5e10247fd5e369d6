"""Decide what the results say about a service: the verdict, the findings, the gaps, the table and the notes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from rmqkit.drills.checks import Party, VerdictStatus
from rmqkit.errors import installed_paths, plural
from rmqkit.services.assessment import Assessment, Cell, Outcome, Row, ServiceFinding
from rmqkit.services.audit.results import Result

Repeat = Callable[[Party, str], str]
"""Returns the command that repeats an experiment with a party."""
Accepted = Mapping[str, Collection[str]]
"""The accepted names for each experiment or kind of gap."""

OUTSIDE_CALLS: Final = "outside calls, such as HTTP requests and mail, were not watched: they may be doubled or lost"
CHECK_STATUS: Final = "Count a message as sent only after SEND_OK: clients raise no error for the other statuses."
_SCOPE: Final = (
    "PASSED covers only these experiments on this traffic. "
    "Mistakes that can pass: docs/audit-method.md#mistakes-that-can-pass"
)
_DOES_NOT_APPLY: Final = "the experiment does not apply to it"
_OTHER_WAY: Final = "If you cannot change that, test this case in another way, and accept the gap."


def assess(
    results: Sequence[Result],
    *,
    accepted: Accepted | None = None,
    repeat: Repeat | None = None,
    notes: Sequence[str] = (),
    unfinished: str = "",
) -> Assessment:
    """Judge an audit. It passes only if it tested something, and all its findings and gaps are accepted.

    ``unfinished`` says why it ended early. It cannot pass then, but a failure that it has seen stays one.
    """
    remaining = unaccepted(results, accepted or {})
    findings = [*_findings(remaining, repeat), *_gaps(open_gaps(remaining))]
    findings.sort(key=lambda finding: (finding.outcome.rank, finding.parties))
    shown = [
        replace(each, outcome=Outcome.ACCEPTED) if each.is_finding and each not in remaining else each
        for each in results
    ]
    rows = [_row(party, shown) for party in sorted({each.party for each in results if each.party})]
    accepted_gaps = [each for each in results if each.outcome is Outcome.NOT_TESTED and each not in remaining]
    all_notes = [
        OUTSIDE_CALLS,
        *(f"accepted, but not tested: {_label(each)}: {each.text}" for each in accepted_gaps),
        *(f"note: {each.party} {note}" for each in results for note in each.notes),
        *_ignored_notes(results),
        *notes,
    ]
    status = _status(findings, rows)
    reason = _reason(findings, rows, has_accepted=any(each.outcome is not Outcome.SURVIVED for each in results))
    if unfinished and status is VerdictStatus.FAILED:
        reason = f"{reason}; {unfinished}"
    elif unfinished:
        status, reason = VerdictStatus.INCONCLUSIVE, unfinished
    elif status is VerdictStatus.PASSED:
        all_notes.append(installed_paths(_SCOPE))
    return Assessment(
        status=status,
        reason=reason,
        findings=findings,
        rows=rows,
        notes=list(dict.fromkeys(all_notes)),
    )


def unaccepted(results: Sequence[Result], accepted: Accepted) -> list[Result]:
    """Return the findings and gaps that are not accepted. An accepted failure also covers a question."""
    remaining = []
    for result in results:
        names = {accepted_name(result)}
        if result.outcome is Outcome.REVIEW:
            names.add(accepted_name(replace(result, outcome=Outcome.FAILED)))
        if result.outcome is not Outcome.SURVIVED and names.isdisjoint(accepted.get(result.experiment, ())):
            remaining.append(result)
    return remaining


def accepted_name(result: Result) -> str:
    """Return ``GROUP TOPIC SUBJECT``, followed by ``(review)`` or ``(not tested)`` unless it is a failure."""
    words = [result.party.group, result.party.topic] if result.party else []
    words += result.subject.split()
    if result.outcome is not Outcome.FAILED:
        words.append(f"({result.outcome})")
    return " ".join(filter(None, words))


def open_gaps(results: Sequence[Result]) -> list[Result]:
    """Return the gaps to list. Until a failure is fixed, its party's untested experiments are only in the table."""
    failed = {each.party for each in results if each.outcome is Outcome.FAILED}
    gaps = [each for each in results if each.outcome is Outcome.NOT_TESTED]
    return [each for each in gaps if not each.column or each.party not in failed]


def _status(findings: Sequence[ServiceFinding], rows: Sequence[Row]) -> VerdictStatus:
    if any(finding.outcome is Outcome.FAILED for finding in findings):
        return VerdictStatus.FAILED
    if findings or not any(row.was_tested for row in rows):
        return VerdictStatus.INCONCLUSIVE
    return VerdictStatus.PASSED


def _reason(findings: Sequence[ServiceFinding], rows: Sequence[Row], *, has_accepted: bool) -> str:
    if not rows:
        return "no sender or handler was tested"
    counts = Counter(finding.outcome for finding in findings)
    nouns = {Outcome.FAILED: "finding", Outcome.REVIEW: "question", Outcome.NOT_TESTED: "gap"}
    found = ", ".join(plural(counts[outcome], noun) for outcome, noun in nouns.items() if counts[outcome])
    if not found:
        found = "only accepted findings or gaps" if has_accepted else "no findings"
    return f"{found}; {sum(row.was_tested for row in rows)} of {len(rows)} senders and handlers were tested"


def _label(result: Result) -> str:
    if result.party and result.subject:
        return f"{result.party} ({result.subject})"
    return str(result.party or result.subject)


def _findings(results: Sequence[Result], repeat: Repeat | None) -> Iterator[ServiceFinding]:
    """Yield one finding for each fix. Its first result describes it."""
    lines: dict[Hashable, list[Result]] = defaultdict(list)
    for key, sightings in sorted(_by_fix(results).items(), key=lambda item: item[1][0].outcome.rank):
        lines[_faulty_line(sightings) or key] += sightings
    for sightings in lines.values():
        first = sightings[0]
        party, *others = dict.fromkeys(each.party for each in sightings if each.party)
        yield ServiceFinding(
            outcome=first.outcome,
            title=f"{party.group or 'a producer'} {first.text}",
            parties=[party, *others],
            faults=list(dict.fromkeys(each.experiment for each in sightings)),
            failures=list(dict.fromkeys(map(accepted_name, sightings))),
            triggers=list(dict.fromkeys(each.trigger for each in sightings if each.trigger)),
            source=_source(sightings),
            evidence=[*first.evidence, *(f"the same line also affects {each}" for each in others)],
            data=first.data,
            errors=first.errors,
            advice=f"{first.advice} {first.hint}".strip(),
            repeat=repeat(party, first.experiment) if repeat and first.column else "",
        )


def _by_fix(results: Sequence[Result]) -> dict[Hashable, list[Result]]:
    """Group the findings by the fix that a kind of request or message needs."""
    fixes: dict[Hashable, list[Result]] = defaultdict(list)
    failures = {(_label(each), each.kind_number, each.text) for each in results if each.outcome is Outcome.FAILED}
    for each in results:
        is_question = each.outcome is Outcome.REVIEW
        is_settled = is_question and (_label(each), each.kind_number, each.text) in failures
        if each.is_finding and each.party and not is_settled:
            fix = frozenset(each.declarations) if is_question and each.declarations else each.advice
            fixes[each.party, each.subject, each.kind_number, each.outcome, fix].append(each)
    return fixes


def _source(sightings: Sequence[Result]) -> Sequence[str]:
    return next((each.source for each in sightings if each.source), ())


def _faulty_line(sightings: Sequence[Result]) -> Hashable:
    """Return what the findings share that one change to the code would fix. None if that is not known."""
    first = sightings[0]
    frames = tuple(line.partition(" at ")[2] for line in _source(sightings))
    if not frames or (first.declarations and first.outcome is Outcome.REVIEW):
        return None
    if first.column in ("check-back", "restart"):  # these mistakes are not near the write or the send
        return None
    if first.advice.startswith(CHECK_STATUS):  # any other mistake may be in a caller
        return frames[0].partition(",")[0], CHECK_STATUS
    return frames, first.experiment, first.advice.partition(". ")[0]


def _gaps(gaps: Sequence[Result]) -> Iterator[ServiceFinding]:
    """Yield one entry for each subject and reason."""
    titles: dict[str, list[Result]] = defaultdict(list)
    for each in gaps:
        titles[f"{_label(each)}: {each.text}"].append(each)
    for title, same in titles.items():
        first = same[0]
        yield ServiceFinding(
            outcome=Outcome.NOT_TESTED,
            title=title,
            parties=[first.party] if first.party else [],
            faults=list(dict.fromkeys(each.experiment for each in same if each.column)),
            failures=[accepted_name(first)],
            advice=first.advice or _OTHER_WAY,
        )


def _row(party: Party, results: Sequence[Result]) -> Row:
    own = [each for each in results if each.party == party]
    columns = [each.column for each in results if each.column and each.party and each.party.role is party.role]
    general = [] if any(each.column for each in own) else own
    cells = {}
    for column in dict.fromkeys(columns or ["any experiment"]):
        candidates = [each for each in own if each.column == column] or general
        # A cell says "survived" only if all its experiments ran.
        worst = min(candidates, key=lambda each: (each.outcome is Outcome.SURVIVED, each.outcome.rank), default=None)
        if worst is None:
            cells[column] = Cell(Outcome.NOT_TESTED, _DOES_NOT_APPLY)
        else:
            cells[column] = Cell(worst.outcome, worst.text if worst.outcome is Outcome.NOT_TESTED else "")
    return Row(party, cells)


def _ignored_notes(results: Sequence[Result]) -> Iterator[str]:
    places: dict[str, set[str]] = defaultdict(set)
    for result in results:
        for place, reason in result.ignored.items():
            places[reason].add(place)
    for reason in sorted(places):
        yield f"ignored ({reason}): {', '.join(sorted(places[reason]))}"

"""Decide what the experiments say about a service: the verdict, the findings, the table and the notes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from rmqkit.audit.results import Examination, Mistake, Result
from rmqkit.checks import Party, VerdictStatus
from rmqkit.errors import plural
from rmqkit.services.assessment import Assessment, Cell, Outcome, Row, ServiceFinding

Repeat = Callable[[Party, str], str]
"""Returns the command that repeats an experiment with a party."""


def assess(
    examinations: Sequence[Examination],
    *,
    accepted: Mapping[str, Collection[str]] | None = None,
    repeat: Repeat | None = None,
    notes: Sequence[str] = (),
) -> Assessment:
    """Judge an audit. ``accepted`` maps experiments to names: ``GROUP TOPIC``, or ``GROUP TOPIC (review)``."""
    results: dict[Party, list[Result]] = {}
    for examination in sorted(examinations, key=lambda each: each.party):
        own = results.setdefault(examination.party, [])
        for result in examination.results:
            if result.is_finding and _is_accepted(examination.party, result, accepted or {}):
                own.append(replace(result, outcome=Outcome.ACCEPTED))
            else:
                own.append(result)

    findings = [finding for party in results for finding in _findings(party, results[party], repeat)]
    findings.sort(key=lambda finding: finding.outcome.rank)
    untested = {each.party: each.untested for each in examinations if each.untested}
    rows = [_row(party, results, untested.get(party, "")) for party in results]
    status = _status(findings, rows)
    reason = _reason(findings, rows)
    own_notes = [*_party_notes(rows, results, untested), *_ignored_notes(examinations)]
    return Assessment(status=status, reason=reason, findings=findings, rows=rows, notes=[*own_notes, *notes])


def unaccepted(examinations: Sequence[Examination], accepted: Mapping[str, Collection[str]]) -> list[tuple[str, str]]:
    """Return the pairs of an experiment and a name that would accept the remaining findings."""
    pairs = set()
    for examination in examinations:
        for result in examination.results:
            if result.is_finding and not _is_accepted(examination.party, result, accepted):
                pairs.add((result.experiment, _accepted_name(examination.party, result.outcome)))
    return sorted(pairs)


def _is_accepted(party: Party, result: Result, accepted: Mapping[str, Collection[str]]) -> bool:
    names = accepted.get(result.experiment, ())
    return any(_accepted_name(party, outcome) in names for outcome in (result.outcome, Outcome.FAILED))


def _accepted_name(party: Party, outcome: Outcome) -> str:
    name = f"{party.group} {party.topic}".strip()
    return f"{name} (review)" if outcome is Outcome.REVIEW else name


def _status(findings: Sequence[ServiceFinding], rows: Sequence[Row]) -> VerdictStatus:
    if any(finding.outcome is Outcome.FAILED for finding in findings):
        return VerdictStatus.FAILED
    if findings or not any(row.was_tested for row in rows):
        return VerdictStatus.INCONCLUSIVE
    return VerdictStatus.PASSED


def _reason(findings: Sequence[ServiceFinding], rows: Sequence[Row]) -> str:
    if not rows:
        return "no sender or handler was seen"
    tested = sum(row.was_tested for row in rows)
    coverage = f"{tested} of {len(rows)} senders and handlers were tested"
    return f"{_count(findings, rows)}; {coverage}" if tested else coverage


def _count(findings: Sequence[ServiceFinding], rows: Sequence[Row]) -> str:
    failures = sum(finding.outcome is Outcome.FAILED for finding in findings)
    reviews = len(findings) - failures
    if failures and reviews:
        return f"{plural(failures, 'finding')}, and {reviews} to review"
    if failures:
        return plural(failures, "finding")
    if reviews:
        return f"{plural(reviews, 'finding')} to review"
    if any(cell.outcome is Outcome.ACCEPTED for row in rows for cell in row.cells.values()):
        return "only accepted findings"
    return "no findings"


def _findings(party: Party, results: Sequence[Result], repeat: Repeat | None) -> Iterator[ServiceFinding]:
    """Yield one finding for each mistake. The first of its worst results describes it."""
    mistakes: dict[Mistake | str, list[Result]] = defaultdict(list)
    for result in sorted(results, key=lambda each: each.outcome.rank):
        if result.is_finding:
            mistakes[result.mistake or result.experiment].append(result)
    for sightings in mistakes.values():
        first = sightings[0]
        yield ServiceFinding(
            outcome=first.outcome,
            title=f"{party.group or 'a producer'} {first.text}",
            parties=[party],
            faults=list(dict.fromkeys(each.experiment for each in sightings)),
            failures=[_accepted_name(party, first.outcome)],
            evidence=first.evidence,
            advice=first.advice,
            repeat=repeat(party, first.experiment) if repeat else "",
        )


def _row(party: Party, results: Mapping[Party, Sequence[Result]], untested: str) -> Row:
    columns = [result.column for other in results if other.role is party.role for result in results[other]]
    if results[party] or not untested:
        untested = "this experiment does not apply to its writes and sends"
    cells = {}
    for column in dict.fromkeys(columns or ["any experiment"]):
        own = [result for result in results[party] if result.column == column]
        worst = min(own, key=lambda result: result.outcome.rank, default=None)
        if worst is None:
            cells[column] = Cell(Outcome.NOT_TESTED, untested)
        elif worst.outcome is Outcome.NOT_TESTED:
            cells[column] = Cell(Outcome.NOT_TESTED, worst.text)
        else:
            cells[column] = Cell(worst.outcome)
    return Row(party, cells)


def _party_notes(
    rows: Sequence[Row], results: Mapping[Party, Sequence[Result]], untested: Mapping[Party, str]
) -> Iterator[str]:
    for row in rows:
        party = row.party
        if not row.was_tested:
            first_cell = next(iter(row.cells.values()))
            yield f"not tested: {party}: {untested.get(party, first_cell.reason)}"
        elif party in untested:
            yield f"not tested for one kind of message: {party}: {untested[party]}"
        yield from dict.fromkeys(_hidden_gaps(row, results[party]))
        for note in dict.fromkeys(note for result in results[party] for note in result.notes):
            yield f"note: {party} {note}"


def _hidden_gaps(row: Row, results: Sequence[Result]) -> Iterator[str]:
    """Name the experiments that proved nothing, although their cell says "survived" because of another one."""
    for result in results:
        if result.outcome is Outcome.NOT_TESTED and row.cells[result.column].outcome is Outcome.SURVIVED:
            yield f"not fully tested with {result.experiment}: {row.party}: {result.text}"


def _ignored_notes(examinations: Sequence[Examination]) -> Iterator[str]:
    places: dict[str, set[str]] = defaultdict(set)
    for examination in examinations:
        for result in examination.results:
            for place, reason in result.ignored.items():
                places[reason].add(place)
    for reason in sorted(places):
        yield f"ignored ({reason}): {', '.join(sorted(places[reason]))}"

"""Decide whether a handler did its work exactly once, and which roles would explain what it did. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto

from rmqkit.services.audit.edits import NULL, Action, Edit
from rmqkit.services.audit.effects import BaselineEffect, Comparison, Difference, IgnoreReason, Kind, is_work
from rmqkit.services.audit.roles import DataRole, Declaration, Roles


class WorkState(Enum):
    """What became of the work."""

    ONCE = auto()
    DOUBLED = auto()
    LOST = auto()
    STUCK = auto()
    """It is missing, and each retry fails."""
    RECORDED = auto()
    """It is missing, but the handler has noted or compensated that."""
    DIFFERENT = auto()


@dataclass(frozen=True, slots=True)
class HandlerOutcome:
    """The ``state`` of the work, and the differences that are its ``causes``. The last two fields are a Result's."""

    state: WorkState
    causes: Sequence[Difference] = ()
    is_failure: bool = False
    places: Sequence[str] = ()
    declarations: Sequence[Declaration] = ()


def outcome_of(
    baseline: BaselineEffect, comparison: Comparison, *, is_unfinished: bool, saw_error: bool
) -> HandlerOutcome:
    """Judge the differences.

    ``is_unfinished`` means that the handler has not acknowledged every delivery. Unless it ``saw_error``, an unusual
    state is a leftover, and not its note of that error.
    """
    if not comparison.differences:
        return HandlerOutcome(WorkState.ONCE)
    proposals = [(each, _proposal(each, baseline)) for each in comparison.differences]
    declarations = sorted({proposal for _, proposal in proposals if proposal})
    unexplained = [each for each, proposal in proposals if not proposal]
    if not leaves_work(baseline, [each.place for each in declarations]):
        declarations, unexplained = [], list(comparison.differences)

    deciding = unexplained or comparison.differences
    missing = [each for each in deciding if each.kind is Kind.MISSING]
    # If work is missing, a 2 in place of a 1 is more likely the state "failed" than a doubled count.
    states = [each for each in deciding if missing and saw_error and _counts_up(each)]
    doubled = [each for each in deciding if each.kind is Kind.DOUBLED and each not in states]
    if not missing:
        state = WorkState.DIFFERENT
    elif is_unfinished:
        state = WorkState.STUCK
    elif states or any(_is_record(each, saw_error=saw_error) for each in comparison.traces):
        state = WorkState.RECORDED
    else:
        state = WorkState.LOST
    wrong = [*doubled, *missing] if state is WorkState.LOST else doubled
    if doubled:
        state = WorkState.DOUBLED
    if not unexplained:
        return HandlerOutcome(state, doubled or missing or deciding, declarations=declarations)
    if not wrong:  # no role would settle this, so it has to be accepted
        return HandlerOutcome(state, missing or deciding)
    places = sorted({each.name for each in wrong})
    is_declarable = leaves_work(baseline, places) and not any(each.edit.is_send for each in missing)
    return HandlerOutcome(
        state, doubled or missing, is_failure=True, places=places if is_declarable else (), declarations=declarations
    )


def leaves_work(baseline: BaselineEffect, places: Sequence[str]) -> bool:
    """Return whether a step would still have work to test if these places were ignored."""
    roles = Roles(ignore=tuple(places))
    return not baseline.work or any(is_work(edit, roles) for edit in baseline.work)


def _is_record(trace: Difference, *, saw_error: bool) -> bool:
    """Return whether a job or a person could take up missing work from this. A leftover lock only causes the loss."""
    return trace.reason is IgnoreReason.OUTBOX or (not trace.reason and (saw_error or trace.edit.has_document))


def with_stale_cache(comparison: Comparison) -> Comparison:
    """Count the entries of a cache that keep an old value and never expire. A missing entry does no harm."""
    lost = [each for each in comparison.tolerated if each.reason is IgnoreReason.CACHE and each.kind is Kind.MISSING]
    stale = [replace(each, kind=Kind.OTHER) for each in lost if each.edit.old and each.edit.lifetime_s is None]
    return comparison if comparison.differences else replace(comparison, differences=stale)


def _proposal(difference: Difference, baseline: BaselineEffect) -> Declaration | None:
    """Return the role that the behaviour of some data suggests."""
    edit = difference.edit
    if edit.is_send or difference.reason or (difference.kind is Kind.DOUBLED and difference.moves_amount):
        return None
    role = baseline.likely_role(edit)
    if role is DataRole.OUTBOX or (role and difference.kind is not Kind.DOUBLED):
        return Declaration(role, edit.container)
    if edit.name in baseline.per_delivery:
        return Declaration(DataRole.IGNORE, edit.name)
    has_other_work = len({column.partition(".")[0] for column in edit.new}) > 1 and (edit.old or baseline.work[1:])
    is_version = _counts_up(difference) and has_other_work
    is_remark = difference.kind is Kind.OTHER and difference.name not in _fixed_places(baseline)
    if is_version or is_remark or difference.name in baseline.per_delivery:
        return Declaration(DataRole.IGNORE, difference.name)
    return None


def _fixed_places(baseline: BaselineEffect) -> set[str]:
    """Return the tables of the work, and its columns that are neither empty nor generated."""
    places: set[str] = set()
    for edit in baseline.work:
        columns = [column for column, value in edit.new.items() if edit.old or value not in (NULL, "", "0")]
        places.update(map(edit.pattern, ["", *columns]))
    return places - baseline.generated


def _counts_up(difference: Difference) -> bool:
    """Return whether a number that usually rises by one rose by more."""
    original = difference.original
    return difference.kind is Kind.DOUBLED and original is not None and original.increase(difference.column) == 1


def _numbers(edit: Edit, baseline: BaselineEffect) -> set[object]:
    """Return the sizes of the numbers in a row, except for keys of rows and for fields of a stored document."""
    keys = {edit.key, *(each.key for each in baseline.edits)}
    columns = [column for column, value in edit.new.items() if value not in keys and "." not in column]
    return {abs(number) for number in map(edit.increase, columns) if number}


def written_per_delivery(baseline: BaselineEffect, duplicate: Comparison) -> Iterator[str]:
    """Yield the names of what a duplicate repeats in the manner of a log, or of a counter of deliveries.

    A new row or an amount that is not repeated proves that the handler has recognized the duplicate.
    """
    repeated = {each.name for each in duplicate.differences}
    once = [each for each in duplicate.done if each.name not in repeated and not each.edit.is_send]
    steps = [each.edit.increase(each.column) for each in once if each.column in each.edit.amounts()]
    amounts = {abs(step) for step in steps if step and step != 1}
    has_skipped = bool(amounts) or any(each.edit.action is Action.INSERT and not each.edit.is_redis for each in once)
    for each in duplicate.of(Kind.DOUBLED):
        edit = each.edit
        if each.original or edit.action is not Action.INSERT:
            is_plausible = has_skipped and _counts_up(each)
        elif has_skipped:
            is_plausible = amounts.isdisjoint(_numbers(edit, baseline))  # else it is the ledger of that amount
        else:
            is_plausible = not _numbers(edit, baseline)
        if is_plausible:
            yield each.name


def exhausted_amounts(baseline: BaselineEffect) -> Iterator[str]:
    """Yield the numbers that are too low to fall again. They may stop a duplicate that nothing else would stop.

    A zero is often a state, so it counts only if the handler stores nothing else.
    """
    for edit in baseline.work:
        is_all = len(baseline.tables) == len(baseline.edits) == len(edit.new) == 1
        for column in edit.amounts():
            rest = float(edit.new[column])
            if (rest > 0 or (rest == 0 and is_all)) and rest < -(edit.increase(column) or 0):
                yield edit.pattern(column)

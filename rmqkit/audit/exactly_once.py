"""Decide whether a handler did its work exactly once. No I/O."""

from __future__ import annotations

from enum import Enum, auto

from rmqkit.audit import vocabulary
from rmqkit.audit.edits import Action, Edit, dotted
from rmqkit.audit.effects import (
    BaselineEffect,
    Comparison,
    Difference,
    IgnoreReason,
    Kind,
    has_amount,
    is_valuable,
    moves_amount,
)


class Ending(Enum):
    """What became of the work."""

    ONCE = auto()
    DOUBLED = auto()
    LOST = auto()
    POSTPONED = auto()
    """It is missing, but the handler asks for the message again, and a lease explains why."""
    STUCK = auto()
    """It is missing, and each retry fails."""
    RECORDED = auto()
    """It is missing, but the handler has noted or compensated that."""
    DIFFERENT = auto()


def ending_of(comparison: Comparison, *, is_unfinished: bool) -> Ending:
    """Judge the differences. ``is_unfinished`` means that the handler has not acknowledged every copy."""
    if comparison.of(Kind.DOUBLED):
        return Ending.DOUBLED
    if not comparison.differences:
        return Ending.ONCE
    traces = traces_in(comparison)
    if is_unfinished and any(map(_is_lease, traces)):
        return Ending.POSTPONED
    if not comparison.of(Kind.MISSING):
        return Ending.DIFFERENT
    if is_unfinished:
        return Ending.STUCK
    records = list(filter(_is_record, traces))
    is_recorded = bool(records) and not _is_half_compensated(comparison, records)
    return Ending.RECORDED if is_recorded else Ending.LOST


def traces_in(comparison: Comparison) -> list[Difference]:
    """Return what the run has stored and an undisturbed one has not, whether it counts or not."""
    return [each for each in (*comparison.differences, *comparison.excused) if each.is_new_state]


def can_be_resumed(edit: Edit) -> bool:
    """Return whether a job could take up the work from this row, as from an inbox or an outbox."""
    if edit.action is not Action.INSERT or edit.is_send:
        return False
    has_payload = any(column in vocabulary.PAYLOAD for column in edit.new)
    return has_payload or edit.local_name in vocabulary.BACKLOG


def _is_lease(trace: Difference) -> bool:
    if any(column in vocabulary.LEASE for column in trace.edit.new):
        return True
    return trace.edit.lifetime_s is not None or trace.excuse in (IgnoreReason.MARK, IgnoreReason.MAILBOX)


def _is_record(trace: Difference) -> bool:
    """Return whether a row notes that work is missing. A leftover lock or dedup record only causes the loss."""
    edit = trace.edit
    if can_be_resumed(edit) or any(value in vocabulary.UNSETTLED for value in edit.new.values()):
        return True
    if edit.lifetime_s is not None:
        return edit.name in vocabulary.STATUS or moves_amount(edit)
    return trace.excuse not in (IgnoreReason.MARK, IgnoreReason.LOG)


def _is_half_compensated(comparison: Comparison, records: list[Difference]) -> bool:
    """Return whether the handler gave one amount back for good, and kept another."""
    if any(each.edit.action is Action.INSERT and not each.edit.is_redis for each in records):
        return False
    gave_back = any(moves_amount(each.edit) and not each.column for each in records)
    return gave_back and any(moves_amount(each.edit) for each in comparison.done)


def counted_per_delivery(usual: BaselineEffect, copy: Comparison) -> set[str]:
    """Return the names of what a plain redelivery repeats, perhaps on purpose: receipts and counters of deliveries.

    That is plausible if the handler does its other work only once.
    """
    repeated = {each.name for each in (*copy.differences, *copy.excused)}
    other_work = [edit for edit in _without(usual.work, repeated) if edit.lifetime_s is None]
    if not other_work:
        return set()
    # A row that is inserted and then counted up needs no check for duplicates, unless it has an amount that stays.
    counters = {each.edit.name for each in copy.differences}
    spared = [edit for edit in _without(usual.edits, repeated) if edit.name not in counters or has_amount(edit)]
    knows_copies = any(edit.action is Action.INSERT or edit.quantities() for edit in spared)
    names = set()
    for each in copy.of(Kind.DOUBLED):
        edit = each.edit
        if edit.is_send:
            continue
        if edit.local_name in vocabulary.LOG:
            is_plausible = any(map(has_amount, other_work)) or edit.local_name not in vocabulary.AMOUNT
        elif edit.action is Action.INSERT:
            is_plausible = knows_copies and not is_valuable(edit)
        else:
            counts_one = edit.increase(each.column) == 1 and (each.column or edit.name) not in vocabulary.VALUABLE
            is_plausible = counts_one and (knows_copies or each.name in vocabulary.ARRIVAL)
        if is_plausible:
            names.add(each.name)
    return names


def _without(edits: list[Edit], names: set[str]) -> list[Edit]:
    """Leave out the tables and columns with these names."""
    rest = []
    for edit in edits:
        columns = [column for column in edit.new if dotted(edit.name, column) not in names]
        if columns and edit.name not in names:
            rest.append(edit.only(columns))
    return rest

"""Compare what an experiment changed with what an undisturbed run changes. No I/O; see docs/audit-method.md.

The rules look at behaviour, at the types of values and at declared roles, but never at the words in a name.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from enum import Enum, auto
from functools import partial
from itertools import chain, product
from typing import Final

from rmqkit.errors import plural
from rmqkit.services.assessment import DataRow
from rmqkit.services.audit.edits import NULL, Action, Edit, Effect, edits_of, without_ids, without_times
from rmqkit.services.audit.roles import DataRole, Roles

_HOUR_S: Final = 3600
_ZONE_STEP_S: Final = 900
_LAST_ZONE_S: Final = 15 * _HOUR_S
_CLOCK_TOLERANCE_S: Final = 60
_FLEETING_S: Final = 10
"""A Redis key with a shorter life may be gone before a run ends."""
_LEAST_ID: Final = 10**12
"""A number that jumps by more in an undisturbed run is taken for an id."""
_NEIGHBOURS: Final = 20
"""In a bulk write, a row is compared only with those near its position."""
_NUMBER_OR_STATE: Final = re.compile(
    r"-?\d{1,10}(\.\d+)?|\d{4}-\d\d-\d\d[ T\d:.+Z-]*"
    r"|[A-Z]?[a-z_]{1,15}|[A-Z]{1,16}(_[A-Z]{1,16}){0,3}|[\u4e00-\u9fff]{1,4}"
)


class Kind(Enum):
    """How a change compares with that of the baseline. The worst comes first."""

    DOUBLED = auto()
    MISSING = auto()
    OTHER = auto()
    SAME = auto()


class IgnoreReason(Enum):
    """Why a difference does not count."""

    IGNORE = "as declared"
    CACHE = "declared as a cache"
    OUTBOX = "declared as an outbox"
    TIME = "times"
    GENERATED = "generated values"
    LEASE = "keys that expire soon"
    RESENT = "the same message, sent again"


@dataclass(frozen=True, slots=True, kw_only=True)
class Difference:
    """One column or row, as in ``account[2].balance``. Only ``row`` and ``name`` are safe to show."""

    kind: Kind
    edit: Edit
    column: str = ""
    row: DataRow
    original: Edit | None = None
    """The edit of the baseline that it was compared with."""
    reason: IgnoreReason | None = None

    @property
    def name(self) -> str:
        """The pattern with which a role is declared for it."""
        return self.edit.pattern(self.column)

    @property
    def step(self) -> Decimal | int:
        """By how much an existing number moves in the baseline, or else in this run."""
        for edit in (self.original, self.edit):
            if edit and self.column in edit.amounts():
                return edit.increase(self.column) or 0
        return 0

    @property
    def moves_amount(self) -> bool:
        """A step of one may also be that of a flag, a version or a generator of ids."""
        return self.step not in (0, 1)


@dataclass(frozen=True, slots=True)
class Comparison:
    """The ``differences`` that count, the ``tolerated`` ones, and the parts of the work that were ``done`` once."""

    differences: Sequence[Difference]
    tolerated: Sequence[Difference]
    done: Sequence[Difference]

    def of(self, kind: Kind) -> list[Difference]:
        return [difference for difference in self.differences if difference.kind is kind]

    @property
    def traces(self) -> list[Difference]:
        """What the run has stored and an undisturbed one has not, whether it counts or not."""
        return [each for each in (*self.differences, *self.tolerated) if each.kind is Kind.OTHER]

    @property
    def with_outbox(self) -> list[Difference]:
        """The differences that count, and those in a declared outbox."""
        return [*self.differences, *(each for each in self.tolerated if each.reason is IgnoreReason.OUTBOX)]

    @property
    def ignored(self) -> dict[str, str]:
        """The names of the tolerated differences, with the reason."""
        return {each.name: each.reason.value for each in self.tolerated if each.reason}

    def rows(self) -> list[DataRow]:
        return rows_of(self.differences)


def rows_of(differences: Sequence[Difference]) -> list[DataRow]:
    """Return the rows for a finding: the worst first, and amounts before other data."""
    ordered = sorted(differences, key=lambda each: (each.kind.value, not each.edit.amounts()))
    return list(dict.fromkeys(each.row for each in ordered))


class BaselineEffect:
    """What the undisturbed runs of a step share. It takes two runs to find generated values."""

    def __init__(self, effects: Sequence[Effect], roles: Roles) -> None:
        self.roles = roles
        self._began_at = effects[0].began_at
        self.ignored: dict[str, str] = {}
        """The tables and columns that are left out of comparisons, with the reason."""
        self.unsteady: set[str] = set()
        """The numbers that moved by another amount in each run. They are random, or the service has them in memory."""
        self.per_delivery: set[str] = set()
        """What a duplicate writes again, perhaps on purpose. The first experiments fill it in."""
        self.generated: set[str] = set()
        """The other columns whose values differ between the runs."""
        self._clocks = {name for effect in effects for name in _clocks(effect)}
        self._fleeting = {edit.name for edit in edits_of(effects[0]) if _expires_within(edit, _FLEETING_S)}

        first = self._edits_of(effects[0])
        last = self._edits_of(effects[-1])
        pairs = _paired(first, last)
        self.edits = [edit for edit in first if edit in pairs]
        self._fixed_rows = {(edit.name, edit.key) for edit, partner in pairs.items() if edit.key == partner.key}
        self.work = [edit for edit in self.edits if is_work(edit, roles)]
        """The edits without a declared role."""
        written = {edit.table for edit in edits_of(effects[-1]) if not edit.is_send}
        written &= {change.table for change in effects[0].changes}
        self.tables = sorted(written | {edit.table for edit in self.edits})
        """It includes ignored tables, because a failed write to one of them can harm the work."""
        unpaired = {*first, *last} - {*pairs, *pairs.values()}
        lasting = [edit for edit in unpaired if edit.lifetime_s is None or edit.amounts() or not self.work]
        self.is_repeatable = not any(is_work(edit, roles) for edit in lasting)
        """Whether the runs did the same work."""
        for edit, partner in pairs.items():
            for column in _disagreements(edit, partner, effects[-1]):
                name = edit.pattern(column)
                is_amount = column in edit.amounts() and -_LEAST_ID < (edit.increase(column) or 0) < _LEAST_ID
                if is_amount and not roles.of(edit, column) and not _is_new_key(edit, partner, column, pairs):
                    self.unsteady.add(name)
                else:
                    self.generated.add(name)
                    self.ignored[name] = IgnoreReason.GENERATED.value

    def compare(self, *effects: Effect) -> Comparison:
        """Compare runs of one experiment. Only what all of them show is kept, since a scheduler may disturb one."""
        return self._compare(self.edits, effects)

    def compare_duplicate(self, first: Effect, *effects: Effect) -> Comparison:
        """Compare runs that began where ``first`` ended, and so should have changed nothing."""
        return self._compare(
            self._edits_of(first), [replace(first.followed_by(effect), has_duplicate=True) for effect in effects]
        )

    def is_complete(self, effect: Effect) -> bool:
        """Return whether nothing is missing or half done, so that there is no reason to wait longer."""
        return all(each.kind is Kind.DOUBLED for each in self.compare(effect).differences)

    def likely_role(self, edit: Edit) -> DataRole | None:
        """Return the role that an edit behaves like. That is a reason to ask, but never to pass."""
        values = set(edit.new.values())
        if edit.is_send:
            return None
        if edit.is_redis:
            rows = [other for other in self.work if not other.is_redis and not other.is_send]
            mirrors_rows = values <= {value for row in rows for value in row.new.values() if value != row.key}
            is_temporary = edit.lifetime_s is not None or edit.action is Action.DELETE
            return DataRole.CACHE if is_temporary and (mirrors_rows or not edit.amounts()) else None
        fields = {column.partition(".")[2] for column in edit.new}
        for send in self.edits:
            body = {column.removeprefix("body.") for column in send.new if column.startswith("body.")}
            if send.is_send and edit.action is Action.INSERT and body and body <= fields:
                return DataRole.OUTBOX
        return None

    def _edits_of(self, effect: Effect) -> list[Edit]:
        """Return the edits without ignored data, fleeting keys, and columns such as ``updated_at``."""
        edits = []
        for edit in edits_of(effect):
            if self.roles.of(edit) is DataRole.IGNORE:
                self.ignored[edit.name] = IgnoreReason.IGNORE.value
                continue
            if edit.name in self._fleeting:
                self.ignored[edit.name] = IgnoreReason.LEASE.value
                continue
            columns = []
            for column in edit.new:
                if self.roles.of(edit, column) is DataRole.IGNORE:
                    self.ignored[edit.pattern(column)] = IgnoreReason.IGNORE.value
                elif edit.pattern(column) in self._clocks:
                    self.ignored[edit.pattern(column)] = IgnoreReason.TIME.value
                else:
                    columns.append(column)
            if columns or edit.action is not Action.UPDATE:
                edits.append(edit.only(columns))
        return edits

    def _compare(self, expected: Sequence[Edit], effects: Sequence[Effect]) -> Comparison:
        found, *others = (list(self._differences(expected, effect)) for effect in effects)
        for other in others:
            confirmed = {(each.kind, each.name) for each in other}
            found = [each for each in found if (each.kind, each.name) in confirmed]
        differences, tolerated, done = [], [], []
        for each in found:
            role = self.roles.of(each.edit, each.column)
            reason = IgnoreReason[role.name] if role else each.reason
            if reason and each.kind is not Kind.SAME:
                tolerated.append(replace(each, reason=reason))
            elif each.kind is not Kind.SAME:
                differences.append(each)
            elif not reason:
                done.append(each)
        return Comparison(differences, tolerated, done)

    def _differences(self, expected: Sequence[Edit], effect: Effect) -> Iterator[Difference]:
        seen = self._edits_of(effect)
        pairs = _paired(expected, seen)
        row = partial(_row_difference, expected, seen)
        for edit in expected:
            if edit.action is Action.UPDATE:
                yield from self._columns(edit, pairs.get(edit, edit.only(())), effect, pairs)
            elif edit in pairs:
                columns = self._columns(edit, pairs[edit], effect, pairs)
                yield from [each for each in columns if each.kind is not Kind.SAME] or [row(Kind.SAME, edit)]
            else:
                yield row(Kind.MISSING, edit)

        paired = set(pairs.values())
        extras = {edit: self._repeated_by(edit, list(pairs.values()), effect) for edit in seen if edit not in paired}
        # A booking, its reversal and a second booking may be the work done once.
        with_new_state = {(edit.action, edit.name) for edit, first in extras.items() if not first}
        for edit, first in extras.items():
            if first and edit.is_send:
                new_ids = _disagreements(first, edit, effect)
                for column in new_ids:
                    yield replace(row(Kind.DOUBLED, edit), column=column)
                if not new_ids:
                    yield replace(row(Kind.DOUBLED, edit), reason=IgnoreReason.RESENT)
            elif (edit.action, edit.name) not in with_new_state:
                yield row(Kind.DOUBLED, edit)
            elif edit.action is Action.UPDATE:
                yield from self._columns(replace(edit, new={}, made_at=self._began_at), edit, effect, pairs)
            else:
                is_lease = _expires_within(edit, _HOUR_S) and all(edit.name != each.name for each in expected)
                yield replace(row(Kind.OTHER, edit), reason=IgnoreReason.LEASE if is_lease else None)

    def _columns(self, expected: Edit, seen: Edit, effect: Effect, pairs: Mapping[Edit, Edit]) -> Iterator[Difference]:
        differing = _disagreements(expected, seen, effect)
        is_same_row = expected.key == seen.key
        # A duplicate goes on from the expected run, so it must leave even the generated values of that run.
        is_overwritten = effect.has_duplicate and expected.lifetime_s is None
        is_wrong_row = not is_same_row and expected.amounts() and (expected.name, expected.key) in self._fixed_rows
        for column in {**expected.new, **seen.new}:
            name = expected.pattern(column)
            is_set_in_both = NULL not in (expected.new.get(column, NULL), seen.new.get(column, NULL))
            varies = is_set_in_both and (name in self.generated or name in self.unsteady)
            is_key = _is_new_key(expected, seen, column, pairs)
            is_generated = (varies or is_key) and not is_overwritten
            if column not in seen.new and expected.action is Action.UPDATE:
                kind = Kind.MISSING
            elif is_wrong_row:
                kind = Kind.OTHER
            elif column not in differing or is_generated:
                kind = Kind.SAME
            elif not is_key and name not in self.unsteady and _is_multiple(expected, seen, column):
                kind = Kind.DOUBLED
            else:
                kind = Kind.OTHER
            if kind is Kind.SAME and column not in expected.new:
                continue
            edit = expected if kind is Kind.MISSING else seen
            yield Difference(kind=kind, edit=edit, column=column, row=_shown(column, expected, seen), original=expected)

    def _repeated_by(self, extra: Edit, edits: Sequence[Edit], effect: Effect) -> Edit | None:
        """Return the edit that an extra one repeats. Ids and running totals may differ, but not words or signs."""
        candidates = [edit for edit in edits if (edit.action, edit.name) == (extra.action, extra.name)]
        for edit in sorted(candidates, key=lambda edit: _similarity(edit, extra), reverse=True)[:_NEIGHBOURS]:
            columns = [each for each in _disagreements(edit, extra, effect) if edit.pattern(each) not in self.generated]
            if all(_form(edit, column) == _form(extra, column) for column in columns):
                return edit
        return None


def is_work(edit: Edit, roles: Roles) -> bool:
    """Return whether any part of an edit has no role."""
    columns = edit.new if edit.action is Action.UPDATE else [""]
    return not all(roles.of(edit, column) for column in columns)


def _expires_within(edit: Edit, time_s: float) -> bool:
    return edit.action is Action.INSERT and edit.lifetime_s is not None and edit.lifetime_s < time_s


def _clocks(effect: Effect) -> Iterator[str]:
    """Yield the columns in which the present time, in any zone, replaced another time. A first time is work."""
    for edit in edits_of(effect):
        for column, value in edit.new.items():
            old, new = edit.time_of(edit.old.get(column, NULL)), edit.time_of(value)
            if old is None or new is None or _is_extension(new - old):
                continue
            since_s = new - effect.began_at + _CLOCK_TOLERANCE_S
            length_s = effect.ended_at - effect.began_at + 2 * _CLOCK_TOLERANCE_S
            if abs(since_s) < _LAST_ZONE_S and since_s % _ZONE_STEP_S <= length_s:
                yield edit.pattern(column)


def _is_extension(moved_s: float) -> bool:
    """A deadline that moves by whole hours can look like the present time in another zone."""
    return 0 < moved_s < _LAST_ZONE_S and moved_s % _ZONE_STEP_S == 0


def _disagreements(first: Edit, second: Edit, effect: Effect) -> list[str]:
    """Return the columns to which two edits do different things. Times may be as far apart as the runs."""
    columns = []
    for column in {**first.new, **second.new}:
        one = first.new.get(column, second.old.get(column, NULL))
        other = second.new.get(column, first.old.get(column, NULL))
        if one == other:
            continue
        one_time, other_time = first.time_of(one), first.time_of(other)
        if one_time is not None and other_time is not None:
            agree = abs(one_time - other_time) <= effect.ended_at - first.made_at + _CLOCK_TOLERANCE_S
        elif first.increase(column) is not None:
            agree = first.increase(column) == second.increase(column)
        else:
            agree = without_times(one) == without_times(other)
        if not agree:
            columns.append(column)
    return columns


def _is_new_key(first: Edit, second: Edit, column: str, pairs: Mapping[Edit, Edit]) -> bool:
    """Return whether a column is the key of a new row in both runs, or refers to one."""
    values = (first.new.get(column), second.new.get(column))
    if values == (first.key, second.key):
        return column == next(each for each in first.new if (first.new[each], second.new.get(each)) == values)
    return any(values == (one.key, other.key) for one, other in pairs.items() if one.action is Action.INSERT)


def _is_multiple(expected: Edit, seen: Edit, column: str) -> bool:
    """Return whether a number moved by a multiple of its usual step, or a deadline by hours more."""
    if expected.is_send:
        return False
    once, total = expected.increase(column), seen.increase(column)
    if once and total:
        factor = round(float(total / once), 3)
        return factor > 1 and factor.is_integer()
    due, later = (edit.time_of(edit.new.get(column, NULL)) for edit in (expected, seen))
    return due is not None and later is not None and later - due >= _HOUR_S


def _form(edit: Edit, column: str) -> str:
    """Return a value without its digits. Zero stays, since it is often a flag."""
    return "0" if edit.increase(column) == 0 else without_ids(edit.new.get(column, NULL))


def _similarity(one: Edit, other: Edit) -> tuple[bool, int, bool]:
    is_same_key = one.key == other.key
    equal = [value for _, value in one.new.items() & other.new.items() if value != one.key and not one.time_of(value)]
    return is_same_key and one.action is not Action.INSERT, len(equal), is_same_key


def _paired(first: Sequence[Edit], second: Sequence[Edit]) -> dict[Edit, Edit]:
    """Match the edits of two runs, the most similar ones first. Their keys may be generated."""
    groups: dict[object, tuple[list[Edit], list[Edit]]] = defaultdict(lambda: ([], []))
    for side, edits in enumerate((first, second)):
        for edit in sorted(edits, key=lambda edit: [value for value in edit.new.values() if value != edit.key]):
            groups[edit.action, edit.name][side].append(edit)
    pairs: dict[Edit, Edit] = {}
    taken = set()
    for ones, others in groups.values():
        near = [
            (one, other) for n, one in enumerate(ones) for other in others[max(0, n - _NEIGHBOURS) : n + _NEIGHBOURS]
        ]
        near.sort(key=lambda pair: _similarity(*pair), reverse=True)
        for one, other in chain(near, product(ones, others)):
            if one in pairs or other in taken:
                continue
            if one.action is not Action.UPDATE or one.key == other.key or one.new.keys() == other.new.keys():
                pairs[one] = other
                taken.add(other)
    return pairs


def _shown(column: str, expected: Edit, seen: Edit) -> DataRow:
    """Return what each edit did to a column. Values appear only if one number or state differs from another."""
    values = {row.get(column, NULL) for edit in (expected, seen) for row in (edit.old, edit.new)} - {NULL, ""}
    is_safe = len(values) > 1 and all(map(_NUMBER_OR_STATE.fullmatch, values))
    olds = {edit.old[column] for edit in (expected, seen) if column in edit.old}
    before = olds.pop() if is_safe and len(olds) == 1 else ""

    def after(edit: Edit) -> str:
        if column not in edit.new:
            return before or "unchanged"
        if edit.new[column] == NULL:
            return NULL
        if not is_safe:
            return "set" if expected.new.get(column) in (None, NULL, edit.new[column]) else "set to another value"
        if before:
            return edit.new[column]
        return " -> ".join(row[column] for row in (edit.old, edit.new) if column in row)

    return DataRow(seen.place(column), before, after(expected), after(seen))


def _row_difference(expected: Sequence[Edit], seen: Sequence[Edit], kind: Kind, edit: Edit) -> Difference:
    return Difference(kind=kind, edit=edit, row=DataRow(edit.name, "", _counted(edit, expected), _counted(edit, seen)))


def _counted(edit: Edit, edits: Sequence[Edit]) -> str:
    count = sum((each.action, each.name) == (edit.action, edit.name) for each in edits)
    if not count:
        return "nothing"
    if edit.is_send:
        return plural(count, "message")
    adjective = {Action.INSERT: "new", Action.UPDATE: "changed", Action.DELETE: "deleted"}[edit.action]
    return plural(count, f"{adjective} {'value' if edit.is_redis else 'row'}")

"""Compare what an experiment changed with what an undisturbed run changes. No I/O; see docs/audit-method.md."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from enum import Enum, auto
from itertools import islice
from typing import Final

from rmqkit.audit import vocabulary
from rmqkit.audit.edits import (
    MESSAGE_ID,
    NULL,
    Action,
    Edit,
    Effect,
    dotted,
    edits_of,
    time_of,
    without_ids,
    without_times,
)
from rmqkit.audit.roles import Roles
from rmqkit.errors import plural

_TIME_TOLERANCE_S: Final = 60
_SHORTEST_EXTENSION_S: Final = 3600
"""A deadline that moves by less may just follow the clock."""
_FLEETING_S: Final = 10
"""A Redis key with a shorter life may be gone before a run ends."""
_NEIGHBOURS: Final = 50
"""In a bulk write, a row is compared only with those near its position."""
_MAX_LINES: Final = 6


class Kind(Enum):
    """How a change compares with the usual one. The worst comes first."""

    DOUBLED = auto()
    MISSING = auto()
    OTHER = auto()
    SAME = auto()


class IgnoreReason(Enum):
    """Why a difference does not count."""

    USER = "as you asked"
    TIME = "times"
    GENERATED = "generated values"
    BOOKKEEPING = "versions and attempts"
    LOG = "logs and metrics"
    MARK = "dedup records and locks"
    MAILBOX = "inboxes and outboxes"
    EXPIRING = "keys that expire"
    RESENT = "the same message, sent again"
    ELSEWHERE = "outside the baseline"


@dataclass(frozen=True, slots=True, kw_only=True)
class Difference:
    """One column or row, as in ``account[2].balance``, with its ``usual`` change and the one that was ``seen``."""

    kind: Kind
    edit: Edit
    column: str = ""
    place: str
    usual: str
    seen: str
    usual_values: tuple[str, ...] = ()
    """The values of the column in an undisturbed run."""
    excuse: IgnoreReason | None = None
    is_new_state: bool = False
    """Whether the run has stored something that no undisturbed run leaves behind."""

    @property
    def table(self) -> str:
        return self.edit.table

    @property
    def name(self) -> str:
        """The pattern for ``--ignore``."""
        return dotted(self.edit.name, self.column)


@dataclass(frozen=True, slots=True)
class Comparison:
    """The ``differences`` that count, the ``excused`` ones, and the parts of the usual work that were ``done``."""

    differences: Sequence[Difference]
    excused: Sequence[Difference]
    done: Sequence[Difference]
    marks: Sequence[Difference] = ()
    """The dedup records that were stored as usual."""

    def of(self, kind: Kind) -> list[Difference]:
        return [difference for difference in self.differences if difference.kind is kind]

    @property
    def suspects(self) -> list[Difference]:
        """The doubled or missing changes whose only excuse is a name that real work could have, too."""
        return list(filter(_is_suspect, self.excused))

    def with_suspects(self) -> Comparison:
        """Count the suspects as differences for review, not as doubled or missing work."""
        suspects = [replace(each, kind=Kind.OTHER, excuse=None) for each in self.suspects]
        excused = [each for each in self.excused if not _is_suspect(each)]
        return replace(self, differences=[*self.differences, *suspects], excused=excused)

    @property
    def ignored(self) -> dict[str, str]:
        """The names of the excused differences, with the reason."""
        return {each.name: each.excuse.value for each in self.excused if each.excuse}

    def lines(self, label: str, *, usual_label: str = "once") -> list[str]:
        """Return lines such as ``account[2].balance   once: 100 -> 90   LABEL: 100 -> 80``, the worst first."""
        ordered = sorted(self.differences, key=lambda each: each.kind.value)
        lines = list(dict.fromkeys(f"{d.place}   {usual_label}: {d.usual}   {label}: {d.seen}" for d in ordered))
        if len(lines) > _MAX_LINES + 1:
            return [*lines[:_MAX_LINES], f"and {len(lines) - _MAX_LINES} more differences"]
        return lines


def shape_of(effect: Effect) -> frozenset[str]:
    """Return the changed tables and columns, which tell the kinds of message on one topic apart."""
    shape = set()
    for edit in BaselineEffect([effect], Roles()).edits:
        shape.add(f"{edit.action.name} {edit.name}")
        if edit.action is Action.UPDATE:
            shape.update(dotted(edit.name, without_ids(column)) for column in edit.new)
    return frozenset(shape)


class BaselineEffect:
    """The baseline of a step: what its undisturbed runs share. It takes two runs to find generated values."""

    def __init__(self, effects: Sequence[Effect], roles: Roles) -> None:
        self._roles = roles
        self._began_at = effects[0].began_at
        self.ignored: dict[str, str] = {}
        """The tables and columns that are left out of comparisons, with the reason."""
        self.doubtful: set[str] = set()
        """The names of differences that may be intended for each delivery, and so are never doubled work."""
        self._varying: dict[Edit, set[str]] = defaultdict(set)

        first = self._edits_of(effects[0])
        last = first
        partners = {edit: edit for edit in first}
        if len(effects) > 1:
            last = self._edits_of(effects[-1])
            partners = _paired(first, last)
        self.edits = [edit for edit in first if edit in partners]
        self.tables = sorted({edit.table for edit in self.edits})
        self.work = [edit for edit in self.edits if not self._purpose(edit)]
        """The edits that are not logs, dedup records or the like."""
        for edit, partner in partners.items():
            for column in {*edit.new, *partner.new}:
                if not self._agree(edit, partner, column, effects[-1]):
                    self._varying[edit].add(column)
                    self.ignored[dotted(edit.name, column)] = IgnoreReason.GENERATED.value

        self.is_repeatable = bool(self.edits) or not first
        """Whether the runs did the same work. A row that only the first has may also be a scheduler's."""
        for edit in {*first, *last} - {*partners, *partners.values()}:
            if not self._purpose(edit) and edit.lifetime_s is None:
                self.is_repeatable = False

    def compare(self, *effects: Effect) -> Comparison:
        """Compare runs of one experiment. Only what all of them show is kept, since a scheduler may disturb one."""
        return self._comparison(*map(self._differences, effects))

    def compare_copy(self, *effects: Effect) -> Comparison:
        """Compare runs that began when the work was done, and so should have changed nothing."""
        return self._comparison(*map(self._additions, effects))

    def _comparison(self, found: list[Difference], *others: list[Difference]) -> Comparison:
        for other in others:
            confirmed = {(each.kind, each.name) for each in other}
            found = [each for each in found if (each.kind, each.name) in confirmed]
        done = [each for each in found if each.kind is Kind.SAME and not self._purpose(each.edit)]
        weighed = [self._weighed(each) for each in found if each.kind is not Kind.SAME]
        return Comparison(
            differences=[each for each in weighed if not each.excuse],
            excused=[each for each in weighed if each.excuse],
            done=done,
            marks=[each for each in found if each.kind is Kind.SAME and self._purpose(each.edit) is IgnoreReason.MARK],
        )

    def is_complete(self, effect: Effect) -> bool:
        """Return whether nothing is missing or half done, so that there is no reason to wait longer."""
        return all(each.kind is Kind.DOUBLED for each in self.compare(effect).differences)

    # ---- what counts -------------------------------------------------------------------------------------------------

    def _edits_of(self, effect: Effect) -> list[Edit]:
        edits = []
        for edit in edits_of(effect):
            if self._roles.of(edit):
                self.ignored[edit.name] = IgnoreReason.USER.value
                continue
            columns = []
            for column in edit.new:
                excuse = self._column_excuse(edit, column, effect)
                if excuse:
                    self.ignored[dotted(edit.name, column)] = excuse.value
                else:
                    columns.append(column)
            if columns or edit.action is not Action.UPDATE:
                edits.append(edit.only(columns))
        return edits

    def _column_excuse(self, edit: Edit, column: str, effect: Effect) -> IgnoreReason | None:
        if self._roles.of(edit, column):
            return IgnoreReason.USER
        if column in vocabulary.BOOKKEEPING and column not in vocabulary.ENDS_IN_AMOUNT:
            return IgnoreReason.BOOKKEEPING
        # An update within the same second leaves updated_at as it is. But a first time, such as deleted_at, is work.
        time_s = time_of(column, edit.new[column])
        had_time = time_of(column, edit.old.get(column, NULL)) is not None
        if had_time and time_s is not None and effect.is_now(time_s):
            return IgnoreReason.TIME
        return None

    def _purpose(self, edit: Edit) -> IgnoreReason | None:
        """Return what an edit is for, if it is not the service's work."""
        if edit.is_send:
            return None
        if edit.local_name in vocabulary.METRIC:
            return IgnoreReason.LOG
        if edit.local_name in vocabulary.MAILBOX and not has_amount(edit):
            return IgnoreReason.MAILBOX
        return _purpose_of_key(edit) if edit.is_redis else _purpose_of_row(edit)

    def _weighed(self, difference: Difference) -> Difference:
        """IgnoreReason a difference, or reclassify it as neither doubled nor missing work."""
        edit = difference.edit
        purpose = self._purpose(edit)
        if purpose and (self.work or difference.excuse):
            return replace(difference, excuse=purpose)
        has_other_work = any(other.name != edit.name for other in self.work)
        if has_other_work and _may_be_mark(edit):
            return replace(difference, excuse=IgnoreReason.MARK)
        is_doubtful = bool(purpose) and not (purpose is IgnoreReason.LOG and is_valuable(edit))
        is_doubtful |= edit.is_shared and not is_valuable(edit)
        if difference.kind is Kind.DOUBLED:
            is_doubtful |= difference.name in self.doubtful or self._may_be_outbox(edit)
        if difference.kind is Kind.MISSING and has_other_work:
            is_counter = moves_amount(edit) and edit.name not in vocabulary.CACHE
            if edit.lifetime_s is not None and not is_counter:
                return replace(difference, excuse=IgnoreReason.EXPIRING)
            is_doubtful |= self._may_be_cache(edit) or (edit.local_name in vocabulary.LOG and not edit.is_send)
        return replace(difference, kind=Kind.OTHER) if is_doubtful else difference

    def _may_be_outbox(self, edit: Edit) -> bool:
        if edit.is_send or is_valuable(edit) or not any(other.is_send for other in self.edits):
            return False
        return any(column in vocabulary.PAYLOAD for column in edit.new)

    def _may_be_cache(self, edit: Edit) -> bool:
        if not edit.is_redis:
            return False
        if edit.name in vocabulary.CACHE:
            return True
        if edit.lifetime_s is not None:
            in_sql = {value for other in self.work if not other.is_redis for value in other.new.values()}
            return in_sql.issuperset(edit.new.values())
        is_counter = edit.action is Action.UPDATE and bool(edit.quantities())
        return not is_counter and not has_amount(edit)

    # ---- what differs ------------------------------------------------------------------------------------------------

    def _differences(self, effect: Effect) -> list[Difference]:
        edits = self._edits_of(effect)
        partners = _paired(self.edits, edits)
        found: list[Difference] = []
        for usual in self.edits:
            if usual.action is Action.UPDATE:
                found += self._column_differences(usual, partners.get(usual, usual.only(())), effect)
            elif usual in partners:
                found.append(self._row_difference(Kind.SAME, usual, edits))
                columns = self._column_differences(usual, partners[usual], effect)
                found += [each for each in columns if each.kind is not Kind.SAME]
            else:
                found.append(self._row_difference(Kind.MISSING, usual, edits))

        extras = [self._extra(edit, edits, partners, effect) for edit in edits if edit not in partners.values()]
        # A booking, its reversal and a second booking are the work done once.
        compensated = {each.edit.name for each in extras if each.is_new_state}
        for extra in extras:
            found.append(replace(extra, kind=Kind.OTHER) if extra.edit.name in compensated else extra)
        return found

    def _additions(self, effect: Effect) -> list[Difference]:
        edits = self._edits_of(effect)
        replaced = _replaced_rows(edits)
        found = list(self._replacements(replaced, effect))
        paired = {*replaced, *replaced.values()}
        edits = [edit for edit in edits if edit not in paired]

        written = {(usual.name, usual.key): usual for usual in self.edits}
        partners = {usual: usual for usual in self.edits}
        for edit in edits:
            usual = written.get((edit.name, edit.key))
            if usual and edit.action is Action.UPDATE:
                found += [self._second_update(usual, edit, column, effect) for column in edit.new]
            elif usual and edit.action is Action.DELETE and edit.lifetime_s is not None:
                continue  # a cache was filled and emptied again
            else:
                found.append(self._extra(edit, [*self.edits, *edits], partners, effect))
        return found

    def _replacements(self, replaced: dict[Edit, Edit], effect: Effect) -> Iterator[Difference]:
        """Judge the usual rows that a copy has deleted and inserted again, as if it had updated them."""
        old = Counter((row.name, *item) for row in replaced.values() for item in row.old.items())
        new = Counter((row.name, *item) for row in replaced for item in row.new.items())
        changed = {(name, column) for name, column, _ in new - old}  # a refill may have another order
        usually_replaced = _replaced_rows(self.edits)
        for usual, inserted in _paired(self.edits, list(replaced)).items():
            deleted = replaced[inserted]
            once = _as_update(usual, usually_replaced.get(usual))
            again = _as_update(inserted, deleted)
            for column in inserted.new:
                if (inserted.name, column) not in changed or self._agree(_as_insert(deleted), inserted, column, effect):
                    continue
                is_amount = has_amount(again.only([column])) and time_of(column, again.new[column]) is None
                is_work = is_amount
                if not is_work and (column in self._varying[usual] or _looks_generated(again, column)):
                    self.ignored[dotted(again.name, column)] = IgnoreReason.GENERATED.value
                    continue
                difference = self._second_update(once, again, column, effect)
                is_certain = is_work and again.new[column] != usual.new.get(column)
                yield difference if is_certain else replace(difference, kind=Kind.OTHER)

    def _second_update(self, usual: Edit, edit: Edit, column: str, effect: Effect) -> Difference:
        kind = Kind.OTHER
        excuse = None
        is_amount = has_amount(edit.only([column]))
        if _factor(usual, edit, column) == 1:
            kind = Kind.DOUBLED
        elif column in self._varying[usual] and not is_amount:
            excuse = IgnoreReason.GENERATED
        elif edit.new[column] != usual.new.get(column) and self._agree(usual, edit, column, effect):
            excuse = IgnoreReason.TIME
        both = edit
        if column in usual.old and usual.new.get(column) == edit.old[column]:
            both = replace(edit, old=usual.old)
        return Difference(
            kind=kind,
            edit=edit,
            column=column,
            place=edit.place(column),
            usual=usual.shown(column),
            seen=both.shown(column),
            usual_values=usual.values(column),
            excuse=excuse,
        )

    def _column_differences(self, usual: Edit, seen: Edit, effect: Effect) -> Iterator[Difference]:
        for column in {**usual.new, **seen.new}:
            excuse = None
            if column not in seen.new and usual.action is Action.UPDATE:
                kind = Kind.MISSING
            elif column in self._varying[usual] or self._agree(usual, seen, column, effect):
                kind = Kind.SAME
            elif _factor(usual, seen, column) > 1:
                kind = Kind.DOUBLED
            else:
                kind = Kind.OTHER
                if _may_be_generated_id(usual, seen, column):
                    excuse = IgnoreReason.GENERATED
            yield Difference(
                kind=kind,
                edit=usual if kind is Kind.MISSING else seen,
                column=column,
                place=seen.place(column),
                usual=usual.shown(column),
                seen=seen.shown(column),
                usual_values=usual.values(column),
                excuse=excuse,
                is_new_state=kind is Kind.OTHER and not excuse,
            )

    def _row_difference(self, kind: Kind, edit: Edit, edits: Sequence[Edit]) -> Difference:
        usual = _counted(edit, self.edits)
        seen = _counted(edit, edits)
        if kind is Kind.MISSING:
            usual += f" ({edit.content()})"
        else:
            seen += f" ({edit.content()})"
        difference = Difference(kind=kind, edit=edit, place=edit.name, usual=usual, seen=seen)
        if edit.action is Action.UPDATE:
            changes = ", ".join(f"{column} {edit.shown(column)}".strip() for column in edit.new)
            return replace(difference, place=edit.place(), usual="unchanged", seen=changes)
        return replace(difference, place=edit.place()) if edit.is_redis else difference

    def _extra(self, edit: Edit, edits: Sequence[Edit], partners: dict[Edit, Edit], effect: Effect) -> Difference:
        """Judge an edit that comes on top of the usual ones."""
        doubled = self._row_difference(Kind.DOUBLED, edit, edits)
        other = replace(doubled, kind=Kind.OTHER)
        similar = (usual for usual in partners if self._resembles(usual, edit, effect))
        originals = list(similar if edit.is_send else islice(similar, 1))
        if not originals:
            is_elsewhere = all(usual.name != edit.name for usual in self.edits)
            if is_elsewhere and not edit.is_send and not is_valuable(edit):
                return replace(other, excuse=IgnoreReason.ELSEWHERE, is_new_state=True)
            return replace(other, is_new_state=True)
        if not edit.is_send:
            return doubled
        differing = min((self._disagreements(partners[usual], edit, effect) for usual in originals), key=len)
        if not differing:
            return replace(doubled, excuse=IgnoreReason.RESENT)
        if any(column in vocabulary.IDENTIFIER and column not in vocabulary.ENVELOPE for column in differing):
            return doubled
        return other

    def _resembles(self, usual: Edit, edit: Edit, effect: Effect) -> bool:
        """Return whether an edit repeats a usual one. Its ids and running totals may differ."""
        if (usual.action, usual.name) != (edit.action, edit.name):
            return False
        for column in set(self._disagreements(usual, edit, effect)) - self._varying[usual]:
            first = usual.new.get(column, NULL)
            second = edit.new.get(column, NULL)
            if column in vocabulary.STATUS or without_ids(first) != without_ids(second):
                return False
            if edit.increase(column) == 0:
                return False
        return True

    def _disagreements(self, first: Edit, second: Edit, effect: Effect) -> list[str]:
        return [column for column in {*first.new, *second.new} if not self._agree(first, second, column, effect)]

    def _agree(self, first: Edit, second: Edit, column: str, effect: Effect) -> bool:
        """Return whether two edits do the same to a column. Times may be as far apart as the runs, in any zone."""
        one = first.new.get(column, NULL)
        other = second.new.get(column, NULL)
        if one == other:
            return True
        if column in first.only([column]).quantities() and first.increase(column) == second.increase(column):
            return True
        one_time = time_of(column, one)
        other_time = time_of(column, other)
        if one_time is not None and other_time is not None:
            agree = abs(one_time - other_time) <= effect.ended_at - self._began_at + _TIME_TOLERANCE_S
        elif column in vocabulary.TIME and min(len(one), len(other)) >= len("00:00:00"):
            agree = True
        else:
            is_text = first.increase(column) is None and column not in vocabulary.IDENTIFIER
            agree = is_text and without_times(one) == without_times(other)
        if agree:
            self.ignored[dotted(first.name, column)] = IgnoreReason.TIME.value
        return agree


def has_amount(edit: Edit) -> bool:
    """Return whether an edit writes money, stock or the like. Numbers in a stored message do not count."""
    return any((column or edit.name) in vocabulary.AMOUNT for column in edit.quantities() if "." not in column)


def moves_amount(edit: Edit) -> bool:
    """Return whether an edit raises or lowers an existing amount."""
    return edit.action is Action.UPDATE and has_amount(edit)


def is_valuable(edit: Edit) -> bool:
    """Return whether an edit has an amount, or a name that suggests money, goods or a notification."""
    return has_amount(edit) or edit.local_name in vocabulary.VALUABLE


def _purpose_of_row(edit: Edit) -> IgnoreReason | None:
    if has_amount(edit):
        return None
    if edit.local_name in vocabulary.MARK:
        return IgnoreReason.MARK
    return IgnoreReason.LOG if edit.local_name in vocabulary.LOG else None


def _purpose_of_key(edit: Edit) -> IgnoreReason | None:
    if not moves_amount(edit) and (edit.name in vocabulary.MARK or MESSAGE_ID in edit.name):
        return IgnoreReason.MARK
    if edit.name in vocabulary.BOOKKEEPING or (edit.name in vocabulary.LOG and not has_amount(edit)):
        return IgnoreReason.LOG
    if edit.lifetime_s is not None and edit.lifetime_s < _FLEETING_S:
        return IgnoreReason.EXPIRING
    return None


def _is_suspect(difference: Difference) -> bool:
    edit = difference.edit
    if (
        difference.excuse not in (IgnoreReason.LOG, IgnoreReason.MARK, IgnoreReason.MAILBOX)
        or edit.local_name in vocabulary.NEVER_WORK
    ):
        return False
    if _has_only_id_of_mark(edit) and difference.kind in (Kind.DOUBLED, Kind.MISSING):
        return True
    if difference.kind is Kind.DOUBLED and difference.column in edit.quantities():
        return not _counts_deliveries(edit, difference.column)
    if difference.kind is Kind.DOUBLED:
        return _may_be_work(edit)
    if difference.kind is Kind.MISSING and not edit.is_redis:
        return _may_be_work(edit) and (is_valuable(edit) or difference.excuse is IgnoreReason.MAILBOX)
    return False


def _counts_deliveries(edit: Edit, column: str) -> bool:
    """Return whether a number in a log or mark may be meant to move with each delivery."""
    if edit.is_redis:  # INCR is also a check for duplicates
        return not moves_amount(edit) and edit.name not in vocabulary.MAILBOX
    return not is_valuable(edit) and (column in vocabulary.TALLY or column in vocabulary.ARRIVAL)


def _may_be_work(edit: Edit) -> bool:
    """Return whether a row is neither about one delivery nor clearly technical."""
    if edit.lifetime_s is not None or any(MESSAGE_ID in value for value in (edit.key, *edit.new.values())):
        return False
    if is_valuable(edit):
        return True
    return edit.local_name not in vocabulary.PLAIN_LOG and not vocabulary.TECHNICAL.covers(edit.local_name)


def _may_be_mark(edit: Edit) -> bool:
    is_new_row = edit.action is Action.INSERT and not edit.is_send
    return is_new_row and not is_valuable(edit) and any(MESSAGE_ID in value for value in edit.new.values())


def _has_only_id_of_mark(edit: Edit) -> bool:
    """Return whether only the message id makes a row look like a dedup record. An order may store that id, too."""
    if edit.is_redis or not _may_be_mark(edit) or vocabulary.TECHNICAL.covers(edit.local_name):
        return False
    if all(value in (MESSAGE_ID, edit.key) or column in vocabulary.TIME for column, value in edit.new.items()):
        return False
    purposes = (vocabulary.MARK, vocabulary.LOG, vocabulary.MAILBOX, vocabulary.MESSAGE_LOG)
    has_technical_name = any(edit.local_name in purpose for purpose in purposes)
    return not has_technical_name


def _may_be_generated_id(usual: Edit, seen: Edit, column: str) -> bool:
    """A number that usually falls, or that rose twice, is not an id, even with a name such as goods_number."""
    once = usual.increase(column) or 0
    has_risen_twice = usual.action is Action.UPDATE and once > 0 and seen.increase(column) == 2 * once
    if column not in vocabulary.IDENTIFIER or column in vocabulary.STATUS or once < 0 or has_risen_twice:
        return False
    return NULL not in (usual.new.get(column, NULL), seen.new.get(column, NULL))


def _looks_generated(edit: Edit, column: str) -> bool:
    """Return whether a new value is an id, a part of the row's key, or a random word."""
    value = edit.new[column]
    if column in vocabulary.STATUS:
        return False
    if (column or edit.name) in vocabulary.IDENTIFIER or MESSAGE_ID in value or value in edit.key.split(", "):
        return True
    return edit.increase(column) is None and without_ids(value) == "*"


def _replaced_rows(edits: Sequence[Edit]) -> dict[Edit, Edit]:
    """Map new rows to the most similar deleted rows of their tables."""
    deleted = {_as_insert(edit): edit for edit in edits if edit.action is Action.DELETE}
    return {new: deleted[old] for new, old in _paired(edits, list(deleted)).items()}


def _as_insert(deleted: Edit) -> Edit:
    return replace(deleted, action=Action.INSERT, old={}, new=deleted.old)


def _as_update(inserted: Edit, deleted: Edit | None) -> Edit:
    old = deleted.old if deleted else {}
    return replace(inserted, action=Action.UPDATE, old={column: old.get(column, NULL) for column in inserted.new})


def _factor(usual: Edit, seen: Edit, column: str) -> int:
    """Return how many times the usual change of a number or a deadline was made; 0 if it is not a whole number."""
    once = usual.increase(column)
    total = seen.increase(column)
    if not once or not total or column not in usual.quantities() or usual.is_send:
        return 0
    is_time = time_of(column, usual.new[column]) is not None
    if is_time and abs(once) < _SHORTEST_EXTENSION_S:
        return 0
    factor = total / once
    tolerance = Decimal("0.12" if is_time else "0.001")  # months differ in length
    return round(factor) if abs(factor - round(factor)) < tolerance else 0


def _paired(first: Sequence[Edit], second: Sequence[Edit]) -> dict[Edit, Edit]:
    """Match the edits of two runs, the most similar ones first. Their keys may be generated."""
    groups = defaultdict(list)
    for other in second:
        groups[other.action, other.name].append(other)
    positions: Counter[tuple[Action, str]] = Counter()
    candidates = []
    for one in first:
        position = positions[one.action, one.name]
        positions[one.action, one.name] += 1
        for other in groups[one.action, one.name][max(0, position - _NEIGHBOURS) : position + _NEIGHBOURS]:
            is_same_row = one.action is not Action.INSERT and one.key == other.key
            if one.action is Action.UPDATE and not is_same_row and one.new.keys() != other.new.keys():
                continue
            equal = [column for column, _ in one.new.items() & other.new.items()]
            meaningful = [each for each in equal if each not in vocabulary.IDENTIFIER and each not in vocabulary.TIME]
            candidates.append(((is_same_row, len(meaningful), len(equal), one.key == other.key), one, other))
    pairs: dict[Edit, Edit] = {}
    taken = set()
    for _, one, other in sorted(candidates, key=lambda candidate: candidate[0], reverse=True):
        if one not in pairs and other not in taken:
            pairs[one] = other
            taken.add(other)
    for kind, others in groups.items():
        if len(others) > _NEIGHBOURS or positions[kind] > _NEIGHBOURS:
            unpaired = [one for one in first if (one.action, one.name) == kind and one not in pairs]
            pairs.update(zip(unpaired, [other for other in others if other not in taken], strict=False))
    return pairs


def _counted(edit: Edit, edits: Sequence[Edit]) -> str:
    count = sum((each.action, each.name) == (edit.action, edit.name) for each in edits)
    if not count:
        return "nothing"
    if edit.is_send:
        return plural(count, "message")
    adjective = "new" if edit.action is Action.INSERT else "deleted"
    noun = "value" if edit.is_redis else "row"
    return plural(count, f"{adjective} {noun}")

"""Turn changed rows, Redis keys and sends into one form, in which two runs can be compared. No I/O."""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum, auto
from functools import cached_property
from hashlib import sha256
from typing import Any, Final

from rmqkit.services.audit.state import Change, RedisRow, Row

SENDS: Final = "send:"
"""A stored message is a new row of the table ``send:TOPIC``, with the columns tag, keys and body."""
MESSAGE_ID: Final = "<message id>"
NULL: Final = "NULL"

_NUMBER: Final = re.compile(r"-?\d{1,40}(\.\d+)?([eE][-+]?\d{1,2})?")
_DATE_TIME: Final = re.compile(r"20\d\d([-/:, T年月日时]{1,2}\d\d?){4}([:.,分] ?\d+){0,2}")
_EPOCH: Final = re.compile(r"\b[12]\d{9}(\d{3}){0,3}(\.\d+)?\b")
_YEAR_S: Final = 366 * 86_400
_MAIL: Final = r"[\w.+-]{1,64}@[\w.-]+"
_ID: Final = re.compile(rf"{MESSAGE_ID}|{_MAIL}|[0-9a-fA-F-]{{32,}}|[A-Za-z0-9]{{24,}}|[A-Za-z0-9]*\d[A-Za-z0-9]*")
_PLAIN_KEY: Final = re.compile(r"[\w -]{1,12}")
"""A longer key may be a token or a card number, so a digest stands in for it."""
_NO_KEY: Final = "no key"

Values = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Effect:
    """What one run changed since its checkpoint, and when it ran, in seconds since the epoch."""

    changes: Sequence[Change]
    began_at: float
    ended_at: float
    message_ids: Collection[str] = frozenset()
    background: Collection[str] = frozenset()
    """The places (:func:`places_of`) that jobs change. They cause no edits."""
    has_duplicate: bool = False
    """Whether it is the net effect of the run that it is compared with, and a duplicate."""

    def followed_by(self, later: Effect) -> Effect:
        """Return the net effect of this run and one that began where it ended."""
        rows: dict[object, Change] = {}
        for number, change in enumerate([*self.changes, *later.changes]):
            row = number if change.table.startswith(SENDS) else change.row_id
            rows[row] = replace(rows.get(row, change), after=change.after)
        changes = [change for change in rows.values() if change.before != change.after]
        return replace(later, changes=changes, began_at=self.began_at)


class Action(Enum):
    INSERT = auto()
    UPDATE = auto()
    DELETE = auto()


@dataclass(frozen=True, eq=False, kw_only=True)
class Edit:
    """A changed row, or element of a Redis key. Each field of a JSON value is a column.

    An update has only the columns that changed.
    """

    action: Action
    table: str
    key: str
    old: Values
    new: Values
    made_at: float
    redis_key: str = ""
    """The whole key, with ``{id}`` for its ids. ``key`` also has the field of a hash."""
    lifetime_s: float | None = None

    @property
    def is_send(self) -> bool:
        return self.table.startswith(SENDS)

    @property
    def is_redis(self) -> bool:
        return bool(self.redis_key)

    @cached_property
    def name(self) -> str:
        """The table, or the Redis key with ``{id}`` for its ids."""
        return f"{self.table}:{without_ids(self.key)}" if self.is_redis else self.table

    @property
    def container(self) -> str:
        """What gains or loses an entry: the table, or the whole Redis key."""
        return f"{self.table}:{self.redis_key}" if self.is_redis else self.table

    @property
    def has_document(self) -> bool:
        """Whether a column holds JSON."""
        return any("." in column for column in self.new)

    def pattern(self, column: str = "") -> str:
        """Return the name of a column in any row, as a user declares it."""
        outer, _, inner = ("", "", column) if self.is_redis else column.partition(".")
        return dotted(self.name, outer, without_ids(inner))

    def place(self, column: str = "") -> str:
        """Return a name to show, such as ``account[2].balance``."""
        if self.is_send or self.is_redis:
            return self.pattern(column)
        key = ", ".join(map(_shown_key, self.key.split(", ")))
        return f"{self.table}[{key}]{self.pattern(column).removeprefix(self.table)}"

    def time_of(self, value: str) -> float | None:
        """Return the seconds since the epoch, if the value is a date, or a Unix time within a year of this edit."""
        if re.match(r"\d{4}-\d\d-\d\d", value):
            with suppress(ValueError):
                time = datetime.fromisoformat(value)
                return time.replace(tzinfo=time.tzinfo or UTC).timestamp()
        if _EPOCH.fullmatch(value) and abs(int(value[:10]) - self.made_at) < _YEAR_S:
            return float(value[:10])
        return None

    def increase(self, column: str) -> Decimal | None:
        """Return by how much a number grew. None for times and other values."""
        old = self.old.get(column, NULL).replace(NULL, "0")
        new = self.new.get(column, NULL)
        if _NUMBER.fullmatch(old) and _NUMBER.fullmatch(new) and self.time_of(new) is None:
            return Decimal(new) - Decimal(old)
        return None

    def amounts(self) -> list[str]:
        """Return the columns in which an existing number rose or fell."""
        return [column for column in self.new if self.old.get(column, NULL) != NULL and self.increase(column)]

    def only(self, columns: Collection[str]) -> Edit:
        """Return a copy without the other columns."""
        return replace(self, new={column: value for column, value in self.new.items() if column in columns})


def _shown_key(key: str) -> str:
    return key if _PLAIN_KEY.fullmatch(key) else f"#{sha256(ascii(key).encode()).hexdigest()[:6]}"


def dotted(*names: str) -> str:
    return ".".join(filter(None, names))


def without_ids(text: str) -> str:
    """Replace each mail address, and each word that has a digit or is very long, with ``{id}``."""
    return _ID.sub("{id}", text)


def without_times(text: str) -> str:
    return _EPOCH.sub("<time>", _DATE_TIME.sub("<time>", text))


def edits_of(effect: Effect) -> list[Edit]:
    """Return the edits of a run, without those of jobs."""
    edits: list[Edit] = []
    for change in _with_keyless_updates(effect.changes):
        row = change.after or change.before
        if isinstance(row, RedisRow):
            edits += _redis_edits(change, row, effect)
        else:
            edits.append(_edit(change, effect))
    if effect.background:
        edits = list(_without_background(edits, effect.background))
    return [edit for edit in edits if edit.new or edit.action is not Action.UPDATE]


def places_of(changes: Sequence[Change]) -> set[str]:
    """Return names that stay the same in each run of a job: of updated fields, and of what got or lost an entry."""
    places: set[str] = set()
    for change in _with_keyless_updates(changes):
        edits = edits_of(Effect([change], 0, 0))
        if not edits and isinstance(change.after, RedisRow):  # such as a new order of a list
            places.add(f"{change.table}:{without_ids(change.after['key'])}")
        for edit in edits:
            places.update(map(edit.place, edit.new) if edit.action is Action.UPDATE else [edit.container])
    return places


def without_jobs(effect: Effect) -> Effect:
    """Return an effect without the changes that lie entirely in its background."""
    rows_of_jobs = set()
    for change in _with_keyless_updates(effect.changes):
        if not edits_of(replace(effect, changes=[change])):
            rows_of_jobs |= {id(change.before), id(change.after)}
    changes = [change for change in effect.changes if id(change.after or change.before) not in rows_of_jobs]
    return replace(effect, changes=changes)


def _without_background(edits: Sequence[Edit], background: Collection[str]) -> Iterator[Edit]:
    for edit in edits:
        updates_known_row = edit.action is Action.UPDATE and not edit.is_redis and edit.key != _NO_KEY
        if edit.container in background and not updates_known_row:
            continue
        if edit.action is Action.UPDATE:
            yield edit.only([column for column in edit.new if edit.place(column) not in background])
        else:
            yield edit


def _with_keyless_updates(changes: Sequence[Change]) -> Iterator[Change]:
    """Yield the changes. In a table without a primary key, join a deleted and a new row into one update."""
    keyless = defaultdict(list)
    for change in changes:
        row = change.after or change.before or {}
        if change.key[0] in row.values():
            yield change
        else:
            keyless[change.table].append(change)
    for table, own in keyless.items():
        new_rows = [change for change in own if change.before is None]
        for change in own:
            if change.after is None and new_rows:
                yield Change(table, (_NO_KEY,), change.before, new_rows.pop(0).after)
            elif change.before is not None:
                yield change
        yield from new_rows


def _redis_edits(change: Change, row: RedisRow, effect: Effect) -> Iterator[Edit]:
    lifetime_s = None if row.expires_at is None else row.expires_at - effect.began_at
    old = _elements(change.before)
    new = _elements(change.after)
    for element in old | new:
        if old.get(element) != new.get(element):
            part = Change(change.table, (dotted(row["key"], element[0]),), old.get(element), new.get(element))
            yield replace(_edit(part, effect), redis_key=without_ids(row["key"]), lifetime_s=lifetime_s)


def _elements(row: Row | None) -> dict[tuple[str, ...], Row]:
    """Return the parts of a Redis value, each as a row with one unnamed column. A key begins with the hash field."""
    if row is None:
        return {}
    value = row["value"]
    if isinstance(value, dict):
        return {(field,): {"": item} for field, item in value.items()}
    if isinstance(value, str):
        return {("",): {"": value}}
    elements: dict[tuple[str, ...], Row] = {}
    counts: Counter[str] = Counter()
    for item in value:
        text = str(item)
        counts[text] += 1
        elements["", text, str(counts[text])] = {"": item}
    return elements


def _edit(change: Change, effect: Effect) -> Edit:
    old = dict(flattened("", change.before or {}))
    new = dict(flattened("", change.after or {}))
    if change.before is None:
        action = Action.INSERT
    elif change.after is None:
        action = Action.DELETE
    else:
        action = Action.UPDATE
        changed = [column for column in old | new if old.get(column, NULL) != new.get(column, NULL)]
        old = {column: old.get(column, NULL) for column in changed}
        new = {column: new.get(column, NULL) for column in changed}
    new = {_masked(column, effect): _masked(value, effect) for column, value in new.items()}
    old = {_masked(column, effect): value for column, value in old.items()}
    key = _masked(", ".join(map(text_of, change.key)), effect)
    return Edit(action=action, table=change.table, key=key, old=old, new=new, made_at=effect.began_at)


def flattened(path: str, value: Any, *, with_lengths: bool = True) -> Iterator[tuple[str, str]]:
    """Yield the path and the text of each field. Text that is JSON has fields, too."""
    if isinstance(value, str | bytes) and text_of(value).startswith(("{", "[", '"')):
        with suppress(ValueError, RecursionError):
            yield from list(flattened(path, json.loads(value), with_lengths=with_lengths))  # all fields or none
            return
    if isinstance(value, Mapping):
        for name, item in value.items():
            yield from flattened(dotted(path, name), item, with_lengths=with_lengths)
    elif isinstance(value, list) and not _DATE_TIME.fullmatch(str(value)[1:-1]):  # Jackson writes times as lists
        if with_lengths:
            yield dotted(path, "length"), str(len(value))
        for index, item in enumerate(value):
            yield from flattened(dotted(path, str(index)), item, with_lengths=with_lengths)
    else:
        yield path, text_of(value)


def text_of(value: object) -> str:
    if value is None:
        return NULL
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    return json.dumps(value) if isinstance(value, bool) else str(value)


def _masked(text: str, effect: Effect) -> str:
    for word in re.findall(r"[0-9A-Fa-f]{32,}", text):
        if word in effect.message_ids:
            text = text.replace(word, MESSAGE_ID)
    return text

"""Turn changed rows, Redis keys and sends into one form, in which two runs can be compared. No I/O."""

from __future__ import annotations

import hmac
import json
import re
import secrets
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum, auto
from typing import Any, Final

from rmqkit.audit import vocabulary
from rmqkit.audit.state import Change, RedisRow, Row
from rmqkit.services.passwords import names_password
from rmqkit.spec.security import HIDDEN

SENDS: Final = "send:"
"""A stored message is a new row of the table ``send:TOPIC``, with the columns tag, keys and body."""
MESSAGE_ID: Final = "<message id>"
NULL: Final = "NULL"

_NUMBER: Final = re.compile(r"-?\d{1,40}(\.\d+)?([eE][-+]?\d{1,2})?")
_DATE_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[-+]\d\d(:?\d\d)?)?")
_EPOCH: Final = re.compile(r"\b[12]\d{9}(\d{3}){0,3}(\.\d+)?\b")
_GENERATED: Final = re.compile(r"[0-9a-fA-F-]{32,}|[A-Za-z0-9]*\d[A-Za-z0-9]*")
_MAX_ZONE_OFFSET_S: Final = 14.4 * 3600
_ZONE_STEP_S: Final = 900
_PLAUSIBLE_TIMES_S: Final = range(1_500_000_000, 2_100_000_000)
"""The years 2017 to 2036. Other numbers are not taken for times."""
_CLOCK_SLACK_S: Final = 5
_MAX_SHOWN: Final = 140
_NO_KEY: Final = "no key"
_DIGEST_KEY: Final = secrets.token_bytes()
"""Without it, a short secret could be found by trying all values."""
_ID: Final = re.compile(r"[\da-fA-F-]{8,}|\d+")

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

    def is_now(self, time_s: float) -> bool:
        """Return whether a time lies within the run, in any time zone."""
        since_s = time_s - self.began_at + _CLOCK_SLACK_S
        length_s = self.ended_at - self.began_at + 2 * _CLOCK_SLACK_S
        return abs(since_s) < _MAX_ZONE_OFFSET_S and since_s % _ZONE_STEP_S <= length_s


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
    name: str
    """The table, or the Redis key with ``*`` for its ids."""
    key: str
    old: Values
    new: Values
    lifetime_s: float | None = None
    container: str = ""
    """The table, or the pattern of the whole Redis key."""
    is_shared: bool = False
    """Whether a job updates other fields of the row or key. This edit may then be the job's, too."""

    @property
    def is_send(self) -> bool:
        return self.table.startswith(SENDS)

    @property
    def is_redis(self) -> bool:
        return self.name != self.table

    @property
    def local_name(self) -> str:
        """The name without that of a database or schema."""
        return self.name if self.is_redis else self.name.rpartition(".")[2]

    def place(self, column: str = "") -> str:
        """Return a name such as ``account[2].balance``."""
        if self.is_send:
            return dotted(self.table, column)
        return dotted(f"{self.table}[{shortened(self.key)}]", column)

    def values(self, column: str) -> tuple[str, ...]:
        """Return a column's old value, if it had one, and its new one, both shortened. Empty if it is unchanged."""
        if column not in self.new:
            return ()
        if self.action is Action.INSERT:
            return (shortened(self.new[column]),)
        return shortened(self.old[column]), shortened(self.new[column])

    def shown(self, column: str) -> str:
        """Return what happened to a column, such as ``100 -> 90``."""
        if column not in self.new:
            return "unchanged"
        return " -> ".join(self._unless_secret(column, value) for value in self.values(column))

    def _unless_secret(self, column: str, value: str) -> str:
        if value not in ("", NULL) and names_password(column or self.key):
            return HIDDEN
        return value

    def content(self) -> str:
        """Return the values of a new or deleted row. Times come last, because the end may be cut off."""
        row = {column: self._unless_secret(column, value) for column, value in (self.new or self.old).items()}
        values = dict(sorted(row.items(), key=lambda item: bool(_DATE_TIME.fullmatch(item[1]))))
        parts = [f"{column}={value}".removeprefix("=") for column, value in values.items() if value not in ("", NULL)]
        return shortened(", ".join(parts)) if parts else "empty"

    def increase(self, column: str) -> Decimal | None:
        """Return by how much a number grew, or by how many seconds a time moved. None for other values."""
        old = self.old.get(column, NULL)
        new = self.new.get(column, NULL)
        old_time = time_of(column, old)
        new_time = time_of(column, new)
        if old_time is not None and new_time is not None:
            return Decimal(new_time - old_time)
        if old == NULL:
            old = "0"
        if _NUMBER.fullmatch(old) and _NUMBER.fullmatch(new):
            return Decimal(new) - Decimal(old)
        return None

    def quantities(self) -> list[str]:
        """Return the columns that count or measure something."""
        found = []
        for column in self.new:
            name = column or self.name
            if self.increase(column) and name not in vocabulary.STATUS and name not in vocabulary.IDENTIFIER:
                found.append(column)
        return found

    def only(self, columns: Collection[str]) -> Edit:
        """Return a copy without the other columns."""
        return replace(self, new={column: value for column, value in self.new.items() if column in columns})


def dotted(*names: str) -> str:
    return ".".join(filter(None, names))


def shortened(text: str) -> str:
    return text if len(text) <= _MAX_SHOWN else f"{text[:_MAX_SHOWN]}…"


def without_ids(text: str) -> str:
    """Replace each word that has a digit with ``*``."""
    return _GENERATED.sub("*", text)


def without_times(text: str) -> str:
    return _EPOCH.sub("<time>", _DATE_TIME.sub("<time>", text))


def time_of(column: str, value: str) -> float | None:
    """Return the seconds since the epoch, if the value is a time. Without a zone, it counts as UTC."""
    if _DATE_TIME.fullmatch(value) or re.fullmatch(r"\d{4}-\d\d-\d\d", value):
        with suppress(ValueError):
            time = datetime.fromisoformat(value)
            return time.replace(tzinfo=time.tzinfo or UTC).timestamp()
    if _EPOCH.fullmatch(value) and column not in vocabulary.IDENTIFIER:
        is_amount = column in vocabulary.AMOUNT and column not in vocabulary.TIME
        if not is_amount and int(value[:10]) in _PLAUSIBLE_TIMES_S:
            return float(value[:10])
    return None


def key_of(change: Change) -> str:
    """Return a row's key as text. A part that is a secret, such as a token, is replaced with a short digest."""
    row = change.after or change.before or {}
    texts = {column: value for column, value in row.items() if isinstance(value, str | bytes) and value in change.key}
    hidden = [value for column, value in texts.items() if names_password(column)]
    return ", ".join(_digest(part) if part in hidden else _text(part) for part in change.key)


def _digest(secret: object) -> str:
    return HIDDEN + hmac.digest(_DIGEST_KEY, ascii(secret).encode(), "sha256").hex()[:8]


def edits_of(effect: Effect) -> list[Edit]:
    """Return the edits of a run."""
    edits: list[Edit] = []
    for change in _with_keyless_updates(effect.changes):
        row = change.after or change.before
        if isinstance(row, RedisRow):
            edits += _redis_edits(change, row, effect)
        else:
            key = key_of(change)
            edits.append(_edit(change.before, change.after, effect, table=change.table, name=change.table, key=key))
    if effect.background:
        edits = list(_without_background(edits, effect.background))
    return [edit for edit in edits if edit.new or edit.action is not Action.UPDATE]


def places_of(changes: Sequence[Change]) -> set[str]:
    """Return names that stay the same in each run of a job: of updated fields, and of what got or lost an entry."""
    places = set()
    for change in _with_keyless_updates(changes):
        edits = edits_of(Effect([change], 0, 0))
        if not edits and isinstance(change.after, RedisRow):  # such as the groups of a stream
            places.add(_container_of(change))
        for edit in edits:
            if edit.action is Action.UPDATE:
                places.update(_field_of(edit, column) for column in edit.new)
            else:
                places.add(edit.container)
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
        if _is_among_entries_of_job(edit, background):
            continue
        if edit.action is Action.UPDATE:
            own = edit.only([column for column in edit.new if _field_of(edit, column) not in background])
            yield replace(own, is_shared=_shares_record_with_job(edit, background))
        else:
            yield edit


def _is_among_entries_of_job(edit: Edit, background: Collection[str]) -> bool:
    """Return whether a job adds or deletes entries there. An update of a row with a key is never one of those."""
    updates_known_row = edit.action is Action.UPDATE and not edit.is_redis and edit.key != _NO_KEY
    return edit.container in background and not updates_known_row


def _shares_record_with_job(edit: Edit, background: Collection[str]) -> bool:
    """Return whether a job updates a field of the same row or Redis key."""
    record = edit.container if edit.is_redis else _field_of(edit, "")
    # A column follows the bracket, as in account[2].balance. A field of a hash is inside it: redis[cart.total].
    prefixes = (record, record.removesuffix("]") + ".")
    return any(place.startswith(prefixes) for place in background)


def _container_of(change: Change) -> str:
    row = change.after or change.before
    return f"{change.table}[{_ID.sub('*', row['key'])}]" if isinstance(row, RedisRow) else change.table


def _field_of(edit: Edit, column: str) -> str:
    key = _ID.sub("*", edit.key) if edit.is_redis else edit.key
    return dotted(f"{edit.table}[{key}]", _ID.sub("*", column) if edit.is_redis or "." in column else column)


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
            key = _masked(dotted(row["key"], element[0]), effect)
            name = f"{change.table}:{without_ids(key)}"
            edit = _edit(old.get(element), new.get(element), effect, table=change.table, name=name, key=key)
            yield replace(edit, lifetime_s=lifetime_s, container=_container_of(change))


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


def _edit(before: Row | None, after: Row | None, effect: Effect, *, table: str, name: str, key: str) -> Edit:
    old = dict(_flattened("", before or {}))
    new = dict(_flattened("", after or {}))
    if before is None:
        action = Action.INSERT
    elif after is None:
        action = Action.DELETE
    else:
        action = Action.UPDATE
        changed = [column for column in old | new if old.get(column, NULL) != new.get(column, NULL)]
        old = {column: old.get(column, NULL) for column in changed}
        new = {column: new.get(column, NULL) for column in changed}
    new = {_masked(column, effect): _masked(value, effect) for column, value in new.items()}
    old = {_masked(column, effect): value for column, value in old.items()}
    return Edit(action=action, table=table, name=name, key=_masked(key, effect), old=old, new=new, container=table)


def _flattened(path: str, value: Any) -> Iterator[tuple[str, str]]:
    if isinstance(value, str | bytes) and _text(value).startswith(("{", "[", '"')):
        with suppress(ValueError, RecursionError):
            yield from list(_flattened(path, json.loads(value)))  # all fields or none
            return
    if isinstance(value, Mapping):
        for name, item in value.items():
            yield from _flattened(dotted(path, name), item)
    elif isinstance(value, list) and path not in vocabulary.TIME:  # Jackson can write a time as a list
        yield dotted(path, "length"), str(len(value))
        for index, item in enumerate(value):
            yield from _flattened(dotted(path, str(index)), item)
    else:
        yield path, _text(value)


def _text(value: object) -> str:
    if value is None:
        return NULL
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    return str(value)


def _masked(text: str, effect: Effect) -> str:
    for word in re.findall(r"[0-9A-Fa-f]{32,}", text):
        if word in effect.message_ids:
            text = text.replace(word, MESSAGE_ID)
    return text

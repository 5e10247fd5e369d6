"""What the databases hold at one moment, and the difference between two moments. No I/O."""

from __future__ import annotations

import operator
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

Key = tuple[Hashable, ...]
"""The primary key. If there is none: a digest of the row, and a number that tells equal rows apart."""
Row = Mapping[str, Any]
"""All columns, also those of the key. SQL values are None, int, Decimal, float, bytes or text (also times and JSON)."""
Table = Mapping[Key, Row]

_EXPIRY_TOLERANCE_S: Final = 0.05


class RedisRow(dict[str, Any]):
    """A Redis key, with the columns ``key``, ``value`` and ``expires`` (a bool).

    The value is text, a dict (hash, sorted set), a list (list, stream) or a frozenset. The attributes are not compared.
    """

    name: bytes = b""
    dump: bytes = b""
    expires_at: float | None = None
    """Seconds since the epoch."""


@dataclass(frozen=True, slots=True)
class State:
    """All tables by name. States share the tables that did not change; reading a large one is slow, so use ``diff``."""

    tables: Mapping[str, Table] = field(default_factory=dict)
    taken_at: float = 0.0
    """Seconds since the epoch."""

    def with_tables(self, tables: Mapping[str, Table]) -> State:
        """Return a copy in which these tables are added or replaced."""
        return State({**self.tables, **tables}, self.taken_at)

    def without(self, changes: Sequence[Change]) -> State:
        """Return a copy in which each row is as before the first of these changes to it."""
        tables = {name: dict(self.tables[name]) for name in {change.table for change in changes}}
        for change in reversed(changes):
            if change.before is None:
                tables[change.table].pop(change.key, None)
            else:
                tables[change.table][change.key] = change.before
        return self.with_tables(tables)


@dataclass(frozen=True, slots=True)
class Change:
    """A row that was inserted (``before`` is None), deleted (``after`` is None) or updated."""

    table: str
    key: Key
    before: Row | None
    after: Row | None

    @property
    def row_id(self) -> tuple[str, Key]:
        return self.table, self.key


def has_expired(row: Row | None, at: float) -> bool:
    """Whether the row is a Redis key whose lifetime is over at this time."""
    if not isinstance(row, RedisRow) or row.expires_at is None:
        return False
    return row.expires_at <= at + _EXPIRY_TOLERANCE_S


def diff(before: State, after: State, *, is_same: Callable[[Row | None, Row], bool] = operator.eq) -> list[Change]:
    """Return the rows that differ. A Redis key that has expired by itself does not count."""
    changes = []
    for name in sorted({*before.tables, *after.tables}):
        old = before.tables.get(name, {})
        new = after.tables.get(name, {})
        if old is new:
            continue
        for key, row in old.items():
            if key not in new and not has_expired(row, after.taken_at):
                changes.append(Change(name, key, row, None))
        for key, row in new.items():
            old_row = old.get(key)
            if old_row is not row and not is_same(old_row, row):
                changes.append(Change(name, key, old_row, row))
    return changes

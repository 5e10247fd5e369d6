"""The roles that a user declares for data that is not the service's work. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from fnmatch import fnmatchcase
from typing import NamedTuple

from rmqkit.services.audit.edits import Edit


class DataRole(StrEnum):
    """Each is an option of the audit, and a key in rmqkit.toml."""

    IGNORE = "ignore"
    CACHE = "cache"
    OUTBOX = "outbox"


class Declaration(NamedTuple):
    role: DataRole
    place: str


@dataclass(frozen=True, slots=True)
class Roles:
    """Patterns for a TABLE or TABLE.COLUMN. A Redis key is ``redis:KEY``, and a topic is ``send:TOPIC``."""

    ignore: tuple[str, ...] = ()
    cache: tuple[str, ...] = ()
    outbox: tuple[str, ...] = ()

    def of(self, edit: Edit, column: str = "") -> DataRole | None:
        """Return the declared role of a row, or of one of its columns. A message can only be ignored."""
        for role in [DataRole.IGNORE] if edit.is_send else DataRole:
            if any(_matches(pattern, edit, column) for pattern in getattr(self, role)):
                return role
        return None


def _matches(pattern: str, edit: Edit, column: str) -> bool:
    if edit.is_redis:
        tables = [edit.name, f"{edit.table}:{edit.key}"]
    else:
        tables = [edit.table.rpartition(".")[2]]
        if "." in pattern:  # it may begin with a database or schema, but one word never means a whole one
            tables.append(edit.table)
    columns = (f".{column}", edit.pattern(column).removeprefix(edit.name))
    glob = pattern.replace("[", "[[]") + ".*"
    return any(fnmatchcase(f"{table}{each}.", glob) for table in tables for each in columns)

"""The roles that a user declares for data that is not the service's work. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from fnmatch import fnmatchcase
from typing import NamedTuple

from rmqkit.audit.edits import Edit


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
        tables = [edit.name, edit.table]
        if edit.is_redis:
            tables.append(f"{edit.table}:{edit.key}")
        else:
            tables.append(edit.table.rpartition(".")[2])  # without its database or schema
        for role in [DataRole.IGNORE] if edit.is_send else DataRole:
            for pattern in getattr(self, role):
                glob = pattern.replace("[", "[[]") + ".*"
                if any(fnmatchcase(f"{table}.{column}.", glob) for table in tables):
                    return role
        return None

"""What an audit needs from a kind of database."""

from __future__ import annotations

import gzip
import ipaddress
import json
import os
import socket
from abc import abstractmethod
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Final

from rmqkit.audit.state import Change, Table
from rmqkit.errors import DatabaseError, UnsafeDatabaseError, error_summary
from rmqkit.resources import Closing

LEASE_S: Final = 5
"""A server frees the locks of an rmqkit that has been silent for this long."""
LOCK_TIMEOUT_S: Final = 3
DISPOSABLE: Final = "use a disposable database on this machine that only the audited services use (docs/audit-data.md)"


@dataclass(frozen=True, slots=True)
class Session:
    """A client's connection, as the server sees it."""

    id: int
    port: int | None
    """The client's TCP port."""
    idle_s: float
    may_write: bool
    """False if it uses another database, or if its last command is known to be a read."""


class Database(Closing):
    """One ``--db``. To add a kind, write a subclass and list it in ``KINDS``. Calls come one at a time."""

    error_hint: ClassVar[str] = (
        "check that the server runs, and that --db has its address and the service's own account; "
        "the password can be in MYSQL_PWD, PGPASSWORD or REDISCLI_AUTH"
    )
    errors: ClassVar[tuple[type[Exception], ...]]
    """The exceptions of the driver."""
    can_fail: ClassVar[bool] = True
    """Whether ``waiters`` and ``kill`` work."""
    has_tables: ClassVar[bool] = True
    """If not, ``read`` returns one table, which is shown under ``name``."""
    label: str
    """The address without its login."""
    name: str
    """Tells the tables of several databases apart."""

    @abstractmethod
    def connect(self, *, allow_writes: bool) -> None:
        """Connect. With ``allow_writes``, refuse a database that is remote, replicated or in another audit."""

    @abstractmethod
    def read(self, *, thorough: bool) -> dict[str, Table]:
        """Return all tables, unchanged ones as the same objects. Unless ``thorough``, large idle ones may be stale."""

    @abstractmethod
    def write(self, changes: Sequence[Change]) -> None:
        """Make all changes or none. Raises RowChangedError if a row is no longer as ``before`` says."""

    @abstractmethod
    def blocked(self, table: str) -> AbstractContextManager[None]:
        """Make writes to the table wait, for as long as ``renew`` is called. Raises LockBusyError."""

    def release_file(self) -> None:
        """Close the database's file, if it is one, until the next ``read``."""

    def renew(self) -> None:
        """Keep the block for a few more seconds. Called from another thread."""

    def advance(self) -> None:
        """Let the waiting statements through, and block the next ones."""

    def waiters(self) -> list[int]:
        """Return the ids of the sessions that wait at the block."""
        return []

    def kill(self, session: int) -> None:
        """Fail the statement that a session is running."""
        raise NotImplementedError

    def sessions(self) -> list[Session]:
        """Return the sessions that the account can see."""
        return []

    def connection_counts(self) -> tuple[int, int] | None:
        """Return how many sessions there have been, and how many there are, or None if nobody counts them."""
        return None

    def pings(self) -> int:
        """Return how many pings the server has answered, if it counts them."""
        return 0

    def obstacle(self, table: str) -> str:  # noqa: ARG002
        """Return why rows of this table cannot be restored safely, or nothing."""
        return ""

    def generated_key(self, table: str) -> str:  # noqa: ARG002
        """Return the column in which the database numbers new rows, or nothing."""
        return ""

    @abstractmethod
    def export(self, tables: dict[str, Table]) -> Iterator[bytes]:
        """Yield the parts of a backup, each made by ``pack``."""

    def refusal(self, reason: str) -> UnsafeDatabaseError:
        """Return the error for a database that must be left alone."""
        return UnsafeDatabaseError(f"refusing {self.label}: {reason}", hint=DISPOSABLE)

    def check_local(self, host: str) -> None:
        """Refuse a host that has other addresses than loopback."""
        for *_, address in socket.getaddrinfo(host, None):
            if not ipaddress.ip_address(address[0]).is_loopback:
                raise self.refusal("it is remote, and --allow-writes accepts only loopback addresses")

    def check_options(self, options: Iterable[str], allowed: Collection[str]) -> None:
        """Refuse the options of a URL that could lead to another server than its host."""
        for option in options:
            if option not in allowed and not option.startswith("ssl"):
                raise DatabaseError(f"{self.label} has an unsupported option: {option}", hint="remove it from --db")

    @contextmanager
    def explained(self, action: str, *also: type[Exception]) -> Iterator[None]:
        """Turn the driver's exceptions into DatabaseError."""
        expected: tuple[type[Exception], ...] = (OSError, *self.errors, *also)
        try:
            yield
        except expected as error:
            raise DatabaseError(
                f"cannot {action} {self.label}: {error_summary(getattr(error, 'orig', error))}",
                hint=self.error_hint,
            ) from None


def pack(entry: object) -> bytes:
    """Return a line of JSON in gzip format. Several of them in a row are one gzip file."""
    return gzip.compress(json.dumps(entry, default=_as_json).encode() + b"\n", compresslevel=1, mtime=0)


def _as_json(value: object) -> object:
    if isinstance(value, bytes):
        return {"hex": value.hex()}
    return str(value)


def append_to_backup(path: Path, parts: Iterable[bytes]) -> None:
    """Write through to the disk, in a file that only its owner can read."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(mode=0o600)
    with path.open("ab") as file:
        file.writelines(parts)
        file.flush()
        os.fsync(file.fileno())

"""What an audit needs from a kind of database."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import ClassVar, Final

from rmqkit.audit.state import State, Table
from rmqkit.errors import DatabaseError, error_summary
from rmqkit.resources import Closing

LOCK_TIMEOUT_S: Final = 3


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
    def connect(self) -> None:
        """Open the sessions. This writes nothing."""

    @abstractmethod
    def read(self, *, thorough: bool) -> dict[str, Table]:
        """Return all tables, unchanged ones as the same objects. ``thorough`` also looks for new columns."""

    @abstractmethod
    def restore(self, checkpoint: State) -> dict[str, Table]:
        """Make the rows equal to those of a checkpoint, and return them. Tables that it lacks become empty."""

    @abstractmethod
    def blocked(self, table: str) -> AbstractContextManager[None]:
        """Make writes to the table wait. Raises LockBusyError."""

    def release_file(self) -> None:
        """Close the database's file, if it is one, until the next ``read``."""

    def advance(self) -> None:
        """Let the waiting statements through, and block the next ones."""

    def waiters(self) -> list[int]:
        """Return the ids of the sessions that wait at the block."""
        return []

    def kill(self, session: int) -> None:
        """Fail the statement that a session is running."""
        raise NotImplementedError

    def too_large(self, limit: str) -> DatabaseError:
        """Return the error for data that does not fit into snapshots."""
        hint = "audit with less data, for example from SQL files (--db-init)"
        return DatabaseError(f"{self.label} is too large, with more than {limit}", hint=hint)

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

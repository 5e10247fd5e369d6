"""All databases of an audit as one object."""

from __future__ import annotations

import pkgutil
import re
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote, urlsplit

import psutil

from rmqkit.audit.databases.catalog import Catalog, other_writer
from rmqkit.audit.databases.database import Database, append_to_backup
from rmqkit.audit.databases.rescue import rescuer
from rmqkit.audit.databases.restorer import Restorer
from rmqkit.audit.databases.writers import Attribution
from rmqkit.audit.state import Change, Key, State, diff, is_identical
from rmqkit.errors import DatabaseError, MachineError
from rmqkit.resources import Closing, install_extra_command
from rmqkit.system.signals import signals_deferred

KINDS: Final = {
    "mysql": "mysql:MySql",
    "mariadb": "mysql:MySql",
    "postgresql": "postgresql:PostgreSql",
    "postgres": "postgresql:PostgreSql",
    "redis": "redis:Redis",
    "rediss": "redis:Redis",
    "sqlite": "sqlite:Sqlite",
}
"""The module and class for each scheme. They are imported on first use, because their drivers are an extra."""

_PASSWORD: Final = re.compile(r"(://[^:/]*:)(?!\d+(?:/[^@]*)?\?\w+=)(.*)@")
"""It does not match a port that is followed by options."""
_RENEWAL_S: Final = 0.5
_SERVICES_END_S: Final = 11.0


def _database_at(url: str) -> Database:
    invalid = DatabaseError(
        "the address of a database is invalid",
        hint=f"write --db KIND://USER@HOST:PORT/NAME, without jdbc:, where KIND is one of {', '.join(KINDS)}",
    )
    scheme, separator, _ = url.partition("://")
    path = KINDS.get(scheme.partition("+")[0])
    if path is None or not separator:
        raise invalid
    try:
        kind: Callable[[str], Database] = pkgutil.resolve_name(f"{__package__}.{path}")
    except ImportError as error:
        raise MachineError(f"an audit needs the package {error.name}", hint=install_extra_command("audit")) from None
    # Otherwise a part of a password with @ or / would pass for the host, and appear in messages.
    url = _PASSWORD.sub(lambda match: f"{match[1]}{quote(unquote(match[2]), safe='')}@", url)
    address, mark, options = url.partition("?")
    try:
        parts = urlsplit(address)
        if parts.port == 0 or (parts.netloc and "=" in parts.path):
            raise invalid
        return kind(address + mark + options.replace("@", "%40"))
    except ValueError:
        raise invalid from None


@dataclass(frozen=True, slots=True)
class _Rescue:
    """What another process needs to end an audit that was killed."""

    urls: list[str]
    folder: Path
    replaced_count: int
    pids: list[int]
    way_home: list[Change]
    withheld: list[Change]
    kept: set[str | tuple[str, Key]]


class Block:
    """Writes to one table wait."""

    def __init__(self, database: Database, mutex: threading.RLock, seen: set[int]) -> None:
        self._database = database
        self._mutex = mutex
        self._seen = seen
        self._renewal = threading.Lock()

    def waiters(self) -> int:
        """Return how many sessions wait."""
        with self._mutex, self._database.explained("list the sessions of"):
            return len(self._database.waiters())

    def fail(self) -> int:
        """Fail the waiting statements, and return their number. Redis clients may send again."""
        with self._mutex, self._database.explained("fail a statement in"):
            sessions = self._database.waiters()
            self._seen.update(sessions)
            for session in sessions:
                self._database.kill(session)
        return len(sessions)

    def advance(self) -> None:
        """Let the waiters through (in SQL, to the end of their transaction), and block again. Raises LockBusyError."""
        with self._mutex, self._renewal, self._database.explained("block writes to"):
            self._database.advance()

    def renew_until(self, ended: threading.Event) -> None:
        """Keep the block. Without this, it ends by itself within seconds."""
        while not ended.wait(_RENEWAL_S):
            with self._renewal, suppress(OSError, *self._database.errors):
                self._database.renew()


class Databases(Closing):
    """Connects to the addresses and reads them. Thread-safe. Backups go to ``folder``.

    Raises DatabaseError, or UnsafeDatabaseError for a database that is large or, with ``allow_writes``, remote,
    replicated or in another audit.
    """

    def __init__(self, urls: Sequence[str], *, allow_writes: bool, folder: Path) -> None:
        self._urls = list(urls)
        self._allow_writes = allow_writes
        self._mutex = threading.RLock()
        self._restorer: Restorer | None = None
        self._blocks = ExitStack()
        with ExitStack() as undo:
            databases = [_database_at(url) for url in dict.fromkeys(urls)]
            for database in databases:
                undo.enter_context(database)
                with database.explained("connect to", TypeError, ValueError):  # from a bad option or host name
                    database.connect(allow_writes=allow_writes)
            self._catalog = Catalog(databases, folder)
            self._first = self.snapshot(thorough=True)
            self._undo = undo.pop_all()
        self.notes = self._catalog.notes
        """What the result should say about the data."""

    def close(self) -> None:
        self._undo.close()

    def check_untouched(self) -> None:
        """Call before the services start. With ``allow_writes``, raises UnsafeDatabaseError if rows have changed."""
        if not self._allow_writes:
            return
        changes = diff(self._first, self.snapshot(thorough=True))
        if changes:
            raise other_writer(changes, "before any service was started")
        self.excuse_visits([])

    def release_files(self) -> None:
        """Call before the services start, because they may replace a SQLite file. The next snapshot opens it again."""
        with self._mutex:
            for database in self._catalog.visitors:
                database.release_file()

    def excuse_visits(self, pids: Collection[int]) -> None:
        """Call when the services are ready. Unknown clients are usual if any come between now and ``writing``."""
        if not self._allow_writes:
            return
        for database, visitors in self._catalog.visitors.items():
            with self._mutex, database.explained("list the sessions of"):
                visitors.look(pids)
            visitors.are_usual = False
            visitors.ready_at = time.monotonic()

    def check_tables(self) -> None:
        """Call after the traffic, because a service may create its tables. Raises DatabaseError if there are none."""
        empty = self._catalog.without_tables()
        if empty:
            raise DatabaseError(
                f"found no table in {empty[0].label}",
                hint="check that --db names the service's database, with an account that may read its tables",
            )

    def snapshot(self, *, thorough: bool = False) -> State:
        """Return all rows. In PostgreSQL and SQLite, only ``thorough`` sees the first change of a large table."""
        with self._mutex:
            return self._catalog.snapshot(thorough=thorough)

    def obstacle(self, changes: Iterable[Change]) -> str:
        """Return why these changes could not be undone safely, or nothing."""
        with self._mutex:
            for table in sorted({change.table for change in changes}):
                if self._catalog.has(table) and self._catalog.obstacle_of(table):
                    return f"rows of {table} cannot be restored: {self._catalog.obstacle_of(table)}"
        return ""

    @contextmanager
    def writing(
        self,
        *,
        steps: Sequence[tuple[State, State]],
        idle: Sequence[Change],
        pids: Callable[[], Iterable[int]],
        suspended: Callable[[], AbstractContextManager[object]],
        was_called: Callable[[], bool | None] = lambda: None,
    ) -> Iterator[None]:
        """Save all rows, allow ``restore`` and ``block``, and at the end put the saved rows back.

        ``steps`` are the states before and after each recorded step, and ``idle`` the changes outside them. ``pids``
        returns the services' processes, and ``suspended`` suspends them, or yields True if it cannot. They should end
        within the block. ``was_called`` returns whether another client has called them since it was last asked,
        or None if it cannot tell.
        """
        assert self._allow_writes
        home = self.snapshot(thorough=True)
        with rescuer(home) as set_call:

            def if_killed(way_home: list[Change], withheld: list[Change], kept: set[str | tuple[str, Key]]) -> None:
                catalog = self._catalog
                rescue = _Rescue(
                    self._urls, catalog.folder, catalog.replaced_count, list(pids()), way_home, withheld, kept
                )
                set_call(partial(self._rescue, rescue))

            with self._mutex:
                attribution = Attribution(steps, idle, self._catalog.generated_key)
                restorer = Restorer(
                    self._catalog, attribution, pids, suspended, was_called, home=home, if_killed=if_killed
                )
                restorer.begin(is_restless=bool(idle))
            self._restorer = restorer
            try:
                yield
            finally:
                self._restorer = None
                with self._mutex, signals_deferred():
                    self._blocks.close()  # Ctrl-C can arrive just before a block would end
                    try:
                        restorer.finish()
                    finally:
                        self._catalog.name_backup()

    @classmethod
    def _rescue(cls, rescue: _Rescue, home: State) -> None:
        """Runs in another process after kill -9. Nobody has reviewed the last run, so its surplus stays."""
        time.sleep(0.5)  # the servers must notice that the audit has ended
        with cls(rescue.urls, allow_writes=True, folder=rescue.folder) as databases:
            catalog = databases._catalog
            catalog.replaced_count = rescue.replaced_count
            services = [process for process in psutil.process_iter() if process.pid in rescue.pids]
            psutil.wait_procs(services, timeout=_SERVICES_END_S)
            tables = databases.snapshot().tables
            missing = {}
            for change in rescue.way_home:
                row = tables.get(change.table, {}).get(change.key)
                if is_identical(row, change.after):
                    continue
                if row == change.before:
                    missing[change.table, change.key] = replace(change, before=row)
                elif row != change.after:
                    missing.setdefault((change.table, change.key), change)
            catalog.give_back(list(missing.values()))
            catalog.give_back(rescue.withheld)
            catalog.undelete(home, rescue.kept)
            catalog.name_leftovers(home)
            catalog.name_backup()
            append_to_backup(rescue.folder / "after-kill.txt", [f"{note}\n".encode() for note in catalog.notes])

    def expect(self, before: State, after: State) -> None:
        """Add a step that is recorded during ``writing``. At other times, this does nothing."""
        if self._restorer is not None:
            self._restorer.attribution.expect(before, after)

    def restore(self, state: State) -> State:
        """Put a checkpoint back, and return the new state, in which the rows of others and deadlines may differ.

        Raises UnsafeDatabaseError if there is another writer, or if a row cannot be restored exactly.
        """
        assert self._restorer is not None
        with self._mutex:
            return self._restorer.restore(state)

    def can_fail(self, table: str) -> bool:
        """Whether a block of this table sees its waiters, and can fail them."""
        return self._catalog.locate(table)[0].can_fail

    @contextmanager
    def block(self, table: str) -> Iterator[Block]:
        """Make writes to a table wait; in Redis and SQLite, all writes. Raises LockBusyError."""
        assert self._restorer is not None
        database, name = self._catalog.locate(table)
        block = Block(database, self._mutex, self._catalog.visitors[database].seen)
        self._catalog.expect_connections()
        ended = threading.Event()
        renewer = threading.Thread(target=block.renew_until, args=[ended], daemon=True)
        undo = self._blocks.enter_context(ExitStack())
        try:
            with signals_deferred(), database.explained("block writes to"):
                undo.enter_context(database.blocked(name))
                renewer.start()
                undo.callback(renewer.join)
                undo.callback(ended.set)
            yield block
        finally:
            with signals_deferred():
                undo.close()

"""The tables of several databases under one set of names, and their backup."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from rmqkit.audit.databases.database import DISPOSABLE, Database, append_to_backup, pack
from rmqkit.audit.databases.writers import Visitors
from rmqkit.audit.edits import key_of
from rmqkit.audit.state import Change, Key, RedisRow, Row, State, diff, is_identical
from rmqkit.errors import DatabaseError, LockBusyError, UnsafeDatabaseError, plural


def table_names(changes: Iterable[Change]) -> str:
    """Return the changed tables for a message."""
    return ", ".join(sorted({change.table for change in changes}))


def row_names(changes: Iterable[Change]) -> str:
    """Return the first changed rows for a message."""
    names = sorted({f"{change.table}[{key_of(change)}]" for change in changes})
    return ", ".join(names[:20]) + (" and more" if names[20:] else "")


def other_writer(changes: Iterable[Change], when: str) -> UnsafeDatabaseError:
    """Return the error for changes that the services cannot have made."""
    return UnsafeDatabaseError(f"others write to the database: {table_names(changes)} changed {when}", hint=DISPOSABLE)


class Catalog:
    """Nothing is written through it without being saved first."""

    def __init__(self, databases: Sequence[Database], folder: Path) -> None:
        self.folder = folder
        self.replaced_file = folder / "backup-replaced.jsonl.gz"
        self.replaced_count = 0
        self.notes: list[str] = []
        self.visitors = {database: Visitors(database) for database in databases}
        self._places: dict[str, tuple[Database, str]] = {}
        self._obstacles: dict[str, str] = {}
        self._names: dict[Database, str] = {}
        for index, database in enumerate(databases):
            earlier = sum(other.name == database.name for other in databases[:index])
            self._names[database] = f"{database.name}-{earlier + 1}" if earlier else database.name
        self._is_qualified = sum(database.has_tables for database in databases) > 1

    def _name_of(self, database: Database, table: str) -> str:
        if not database.has_tables:
            return self._names[database]
        if self._is_qualified or any(table == name for other, name in self._names.items() if not other.has_tables):
            return f"{self._names[database]}.{table}"
        return table

    def snapshot(self, *, thorough: bool = False) -> State:
        tables = {}
        for database in self._names:
            with database.explained("read"):
                for table, rows in database.read(thorough=thorough).items():
                    name = self._name_of(database, table)
                    self._places[name] = (database, table)
                    tables[name] = rows
        return State(tables, time.time())

    def without_tables(self) -> list[Database]:
        used = {database for database, _ in self._places.values()}
        return [database for database in self._names if database not in used]

    def expect_connections(self) -> None:
        """In this run, the services may open and close connections, as a pool does under load."""
        for visitors in self.visitors.values():
            visitors.is_disturbed = True

    def has(self, table: str) -> bool:
        return table in self._places

    def locate(self, table: str) -> tuple[Database, str]:
        """Return the database of a table, and its name there."""
        return self._places[table]

    def generated_key(self, table: str) -> str:
        if not self.has(table):
            return ""
        database, name = self.locate(table)
        return database.generated_key(name)

    def obstacle_of(self, table: str) -> str:
        if table not in self._obstacles:
            database, name = self.locate(table)
            with database.explained("inspect"):
                self._obstacles[table] = database.obstacle(name)
        return self._obstacles[table]

    def by_database(self, changes: Iterable[Change]) -> list[list[Change]]:
        batches = defaultdict(list)
        for change in changes:
            batches[self.locate(change.table)[0]].append(change)
        return list(batches.values())

    def save(self, state: State) -> None:
        """Write all rows to one file for each database, in a folder that git ignores."""
        self.folder.mkdir(parents=True, exist_ok=True)
        (self.folder / ".gitignore").write_text("*\n")
        for number, database in enumerate(self._names, 1):
            places = {self.locate(name): rows for name, rows in state.tables.items()}
            tables = {name: rows for (owner, name), rows in places.items() if owner is database}
            append_to_backup(self.folder / f"backup-{number}.jsonl.gz", database.export(tables))

    def write(self, changes: Sequence[Change]) -> None:
        """Save the rows that these changes of one database replace, and make the changes."""
        now = datetime.now(UTC).isoformat(timespec="seconds")
        replaced = [{"at": now, "table": each.table, "key": each.key, "row": _saved(each.before)} for each in changes]
        append_to_backup(self.replaced_file, map(pack, replaced))
        database, _ = self.locate(changes[0].table)
        with database.explained("restore rows in"):
            database.write([replace(change, table=self.locate(change.table)[1]) for change in changes])
        self.replaced_count += len(changes)

    def write_what_fits(self, changes: Sequence[Change]) -> list[Change]:
        """Return the changes that could be made neither together nor one by one."""
        failed = []
        for batch in self.by_database(changes):
            if not self.try_to_write(batch):
                failed += batch
        for _ in range(3):  # a row may have to wait for one that it refers to
            for change in list(failed):
                if self.try_to_write([change]):
                    failed.remove(change)
        return failed

    def try_to_write(self, changes: list[Change]) -> bool:
        try:
            self.write(changes)
        except DatabaseError:
            return False
        return True

    def give_back(self, changes: Sequence[Change]) -> tuple[list[Change], list[Change]]:
        """Write withheld rows. Return those that needed a new id, and those that do not fit."""
        now = self.snapshot()
        changes = [_rebased(change, now) for change in changes]
        renumbered = []
        failed = []
        for change in self.write_what_fits(changes):  # SQLite uses the ids of deleted rows again
            row = dict(change.after or {})
            has_id = change.before is None and row.pop(self.generated_key(change.table), None) is not None
            if has_id and self.try_to_write([replace(change, after=row)]):
                renumbered.append(change)
            else:
                failed.append(change)
        return renumbered, failed

    def changes_since(self, home: State) -> list[Change]:
        """Return all differences from a state, which may be from another process. Unchanged tables stay packed."""
        now = self.snapshot()
        unchanged = {}
        for name in home.tables.keys() & now.tables.keys():
            database, table = self.locate(name)
            if not database.has_tables:
                continue
            if list(database.export({table: home.tables[name]})) == list(database.export({table: now.tables[name]})):
                unchanged[name] = home.tables[name]
        return diff(home, now.with_tables(unchanged), is_same=is_identical)

    def undelete(self, home: State, kept: Collection[str | tuple[str, Key]]) -> None:
        """Insert the missing rows of ``home``, except the ``kept`` tables and rows.

        After a stop or a kill, nobody knows who deleted them, and a leftover row is better than a lost one.
        """
        tables = self.snapshot().tables
        inserts = []
        for change in self.changes_since(home):
            if change.after or not change.before or change.table not in tables:
                continue
            if change.table in kept or (change.table, change.key) in kept or self.obstacle_of(change.table):
                continue
            sample = next(iter(tables[change.table].values()), change.before)
            if isinstance(sample, RedisRow) or sample.keys() == change.before.keys():  # or the table was altered
                inserts.append(Change(change.table, change.key, None, change.before))
        failed = self.write_what_fits(inserts)
        inserted = [change for change in inserts if change not in failed]
        if inserted:
            self.notes.append(f"restored, although another client may have deleted them: {row_names(inserted)}")

    def name_leftovers(self, home: State) -> None:
        """Add a note about the rows that are not as in ``home``."""
        left = self.changes_since(home)
        if left:
            count = plural(len(left), "changed row")
            self.notes.append(f"kept {count} that may not be from the experiments: {row_names(left)}")

    def name_backup(self) -> None:
        """Add a note about all that was undone. It is the only sign of a write that looks like the service's."""
        if self.replaced_count:
            self.notes.append(
                f"reverted {plural(self.replaced_count, 'row change')}; if anyone else wrote during the audit, "
                f"their rows may be among them: see {self.replaced_file}"
            )

    @contextmanager
    def between_commits(self) -> Iterator[None]:
        """Keep services from committing to SQLite: one that is suspended in a commit would lock readers out."""
        with ExitStack() as blocks:
            for database in self._names:
                if not database.can_fail:
                    with suppress(LockBusyError):
                        blocks.enter_context(database.blocked(database.name))
            yield


def _rebased(change: Change, now: State) -> Change:
    """Limit an update to the columns that nobody has changed since."""
    row = now.tables.get(change.table, {}).get(change.key)
    if not (row and change.before and change.after) or isinstance(row, RedisRow):
        return change
    values = {name: change.after[name] for name in change.columns if row.get(name) == change.before.get(name)}
    return replace(change, before=row, after={**row, **values}) if values else change


def _saved(row: Row | None) -> Row | None:
    if isinstance(row, RedisRow):
        return {**row, "name": row.name, "dump": row.dump, "expires_at": row.expires_at}
    return row

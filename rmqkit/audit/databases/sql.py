"""What all SQL databases share: cheap snapshots, and restoring rows."""

from __future__ import annotations

import copy
import hashlib
import marshal
import zlib
from abc import abstractmethod
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Hashable, ItemsView, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from typing import Any, ClassVar, Final

import sqlalchemy as sa
import tenacity

from rmqkit.audit.databases.address import Address
from rmqkit.audit.databases.database import Database
from rmqkit.audit.state import Change, Key, Row, State, StoredRow, Table, diff, hidden_part, is_identical
from rmqkit.errors import LockBusyError

MAX_ROWS: Final = 3_000_000
MAX_PACKED_BYTES: Final = 250_000_000
ROWS_PER_PART: Final = 2_000


@dataclass(frozen=True, slots=True)
class Column:
    name: str
    read: str
    """An expression whose value can be written back without loss."""
    write: str
    """The placeholder for such a value."""
    is_computed: bool = False
    is_decimal: bool = False


@dataclass(slots=True)
class Layout:
    """The definition of a table. ``source`` is its name in SQL."""

    source: str
    columns: list[Column] = field(default_factory=list)
    key: list[str] = field(default_factory=list)
    hidden: str = ""
    """The name of a hidden column, which is read after the others."""
    key_text: str = ""
    """An expression for the first column of the key, if the server prints it as Python does."""

    @property
    def select(self) -> str:
        expressions = [column.read for column in self.columns]
        if self.hidden:
            expressions.append(self.hidden)
        return f"SELECT {', '.join(expressions)} FROM {self.source}"

    def row(self, values: Sequence[Any]) -> Row:
        """Return a row from the driver's values."""
        row: dict[str, Any] = {}
        if self.hidden:
            row = StoredRow()
            row.hidden = values[-1]
            values = values[:-1]
        for column, value in zip(self.columns, values, strict=True):
            row[column.name] = value
            if column.is_decimal and value not in (None, "NaN"):
                row[column.name] = Decimal(value)
        return row


def serialized(values: Any) -> bytes:
    """Return the same bytes for the same values."""
    return marshal.dumps(values, 2)  # later formats depend on the identity of objects


def _digest(values: Sequence[Any]) -> str:
    return hashlib.blake2b(serialized(values), digest_size=12).hexdigest()


def _parameters(values: Sequence[object]) -> tuple[object, ...]:
    """Decimal numbers go back as the text that they came as."""
    return tuple(str(value) if isinstance(value, Decimal) else value for value in values)


class PackedTable(Mapping[Key, Row]):
    """Stays compressed until a row is needed, which happens only if the table changes."""

    def __init__(self, layout: Layout, parts: list[bytes], count: int, unpacked: dict[str, tuple[Key, Row]]) -> None:
        self.layout = layout
        self.parts = parts
        self.unpacked = unpacked
        """All versions of the table share their equal rows."""
        self._count = count

    @cached_property
    def _rows(self) -> dict[Key, Row]:
        rows = {}
        copies: Counter[str] = Counter()
        for part in self.parts:
            for values in marshal.loads(zlib.decompress(part)):  # noqa: S302 - packed by this process
                digest = _digest(values)
                if digest not in self.unpacked:
                    row = self.layout.row(values)
                    self.unpacked[digest] = (tuple(row[name] for name in self.layout.key), row)
                key, row = self.unpacked[digest]
                if not key or None in key:
                    if self.layout.hidden:
                        digest = _digest(values[:-1])
                    copies[digest] += 1
                    key = (digest, copies[digest])
                rows[key] = row
        return rows

    def with_rows(self, rows: dict[Key, Row]) -> PackedTable:
        """Return a later version of the table."""
        later = copy.copy(self)
        vars(later).update(_rows=rows, _count=len(rows))
        return later

    def __getitem__(self, key: Key) -> Row:
        return self._rows[key]

    def __iter__(self) -> Iterator[Key]:
        return iter(self._rows)

    def __len__(self) -> int:
        return self._count

    def items(self) -> ItemsView[Key, Row]:
        return self._rows.items()


@dataclass(slots=True)
class _Reading:
    table: PackedTable
    stamp: Hashable
    checksum: Hashable


class SqlDatabase(Database):
    """A table is read again only if first its stamp, which is cheap, and then its checksum have changed."""

    errors: ClassVar[tuple[type[Exception], ...]] = (sa.exc.SQLAlchemyError,)
    insert_option: ClassVar[str] = ""

    def __init__(self, address: Address) -> None:
        super().__init__(address)
        self.layouts: dict[str, Layout] = {}
        self.closing = ExitStack()
        self._readings: dict[str, _Reading] = {}

    @abstractmethod
    def describe(self) -> dict[str, Layout]:
        """Return the tables, without views."""

    @abstractmethod
    def stamps(self) -> Mapping[str, Hashable]:
        """Return for each table a value that stays equal only while the table does not change."""

    @abstractmethod
    def checksum(self, layout: Layout) -> Hashable:
        """Return a digest of all rows."""

    def open(self, driver: str, settings: Sequence[str], **options: Any) -> None:
        """Open one session for reading and writing, and one for blocking."""
        at = self.address
        url = sa.URL.create(
            driver, at.user or None, at.password or None, at.host or None, at.port or None, at.name, at.tls
        )
        self.engine = sa.create_engine(url, poolclass=sa.NullPool, isolation_level="AUTOCOMMIT", connect_args=options)
        self.quote: Callable[[str], str] = self.engine.dialect.identifier_preparer.quote_identifier

        @sa.event.listens_for(self.engine, "connect")
        def configure(connection: Any, _record: object) -> None:
            for setting in settings:
                connection.cursor().execute(setting)

        self.session = self.closing.enter_context(self.engine.connect())
        self.locker = self.closing.enter_context(self.engine.connect())

    def close(self) -> None:
        with suppress(*self.errors):
            self.closing.close()

    def query(self, statement: str, *values: object) -> Sequence[Any]:
        """Run a statement, and return its rows."""
        result = self.session.exec_driver_sql(statement, values)
        return result.all() if result.returns_rows else []

    def mark(self, name: str) -> None:
        self.query(f"CREATE TABLE {name} (id INT PRIMARY KEY)")

    def drop(self, table: str) -> None:
        self.query(f"DROP TABLE IF EXISTS {self.layouts.pop(table).source.removeprefix('ONLY ')} CASCADE")

    def read(self, *, thorough: bool) -> dict[str, Table]:
        if self.session.invalidated:  # by Ctrl-C during a statement
            self.session.rollback()
        try:
            return self._read(thorough=thorough)
        except sa.exc.DBAPIError:  # a table may have been dropped or altered
            return self._read(thorough=True)

    def _read(self, *, thorough: bool) -> dict[str, Table]:
        stamps = self.stamps()
        if thorough or stamps.keys() != self.layouts.keys():
            self.layouts = self.describe()
            stamps = self.stamps()
        for name, layout in self.layouts.items():
            self._refresh(name, layout, stamps.get(name, object()))
        return {name: self._readings[name].table for name in self.layouts}

    def _refresh(self, name: str, layout: Layout, stamp: Hashable) -> None:
        reading = self._readings.get(name)
        if reading is None or reading.table.layout != layout:
            self._readings.pop(name, None)
            self.check_size(layout)
            checksum = self.checksum(layout)
            self._readings[name] = _Reading(self._load(name, layout, {}), stamp, checksum)
        elif reading.stamp != stamp:
            checksum = self.checksum(layout)
            if checksum != reading.checksum:
                reading.table = self.reload(name, reading.table, reading.checksum, checksum)
                # A row that came during the reading and is gone again must not stay in the snapshots.
                reading.checksum = checksum if self.checksum(layout) == checksum else None
            reading.stamp = stamp

    def reload(self, name: str, table: PackedTable, old: Any, new: Any) -> PackedTable:  # noqa: ARG002
        """Read a table whose checksum has changed from ``old``, which is None if it is unknown."""
        return self._load(name, table.layout, table.unpacked)

    def check_size(self, layout: Layout) -> None:
        [(count,)] = self.query(f"SELECT count(*) FROM (SELECT 1 FROM {layout.source} LIMIT {MAX_ROWS + 1}) AS t")
        if count + sum(len(reading.table) for reading in self._readings.values()) > MAX_ROWS:
            raise self.too_large(f"{MAX_ROWS:,} rows")

    def _load(self, name: str, layout: Layout, unpacked: dict[str, tuple[Key, Row]]) -> PackedTable:
        size = sum(len(part) for other in self._readings.keys() - {name} for part in self._readings[other].table.parts)
        parts = []
        count = 0
        for rows in self.stream(layout, ROWS_PER_PART):
            parts.append(zlib.compress(serialized(rows), 1))
            count += len(rows)
            size += len(parts[-1])
            if size > MAX_PACKED_BYTES:
                raise self.too_large(f"{MAX_PACKED_BYTES // 10**6} MB when compressed")
        return PackedTable(layout, parts, count, unpacked)

    def stream(self, layout: Layout, size: int) -> Iterator[list[Any]]:
        """Yield the rows in lists of this size, without holding all in memory."""
        with self.session.exec_driver_sql(layout.select, execution_options={"stream_results": True}) as result:
            for rows in result.partitions(size):
                yield list(map(tuple, rows))

    @contextmanager
    def transaction(self, begin: str) -> Iterator[None]:
        """Commit at the end of the block, or roll back after an exception."""
        self.query(begin)
        try:
            yield
            self.query("COMMIT")
        except BaseException:
            with suppress(*self.errors):
                self.query("ROLLBACK")
            raise

    @abstractmethod
    def without_triggers(self, tables: Collection[str]) -> AbstractContextManager[None]:
        """Return a transaction in which writes to these tables fire no trigger and ignore foreign keys."""

    @tenacity.retry(
        retry=tenacity.retry_if_exception_type(sa.exc.DBAPIError), stop=tenacity.stop_after_attempt(5), reraise=True
    )
    def restore(self, checkpoint: State) -> dict[str, Table]:
        """It is tried again, because a job of the service can cause a deadlock, or take a unique value."""
        now = self.read(thorough=False)
        wanted = {name: checkpoint.tables.get(name, {}) for name in now}
        changes = defaultdict(list)
        for change in diff(State(now), State(wanted), is_same=is_identical):
            changes[change.table].append(change)
        if changes:
            with self.without_triggers(changes):
                for table, own in changes.items():
                    self._replace_rows(self.layouts[table], own, wanted[table])
        return now | {table: wanted[table] for table in changes}

    def _replace_rows(self, layout: Layout, changes: Sequence[Change], wanted: Table) -> None:
        key = [column for column in layout.columns if column.name in layout.key]
        rows = [change.before or change.after or {} for change in changes]
        keys = [[row.get(column.name) for column in key] for row in rows]
        if not key or any(None in values for values in keys):  # such a row cannot be found once a job has updated it
            self.query(f"DELETE FROM {layout.source}")
            self.insert(layout, list(wanted.values()))
            return
        self._run_for_each(f"DELETE FROM {layout.source} WHERE {self._condition(key)}", keys)
        self.insert(layout, [change.after for change in changes if change.after is not None])

    def insert(self, layout: Layout, rows: Sequence[Row]) -> None:
        """Insert rows exactly as they were read."""
        if not rows:
            return
        columns = [column for column in layout.columns if column.name in rows[0] and not column.is_computed]
        values = [[row[column.name] for column in columns] for row in rows]
        if layout.hidden:
            columns.append(Column(layout.hidden, layout.hidden, "?"))
            values = [[*own, hidden_part(row)] for own, row in zip(values, rows, strict=True)]
        names = ", ".join(self.quote(column.name) for column in columns)
        placeholders = ", ".join(column.write for column in columns)
        into = layout.source.removeprefix("ONLY ")
        self._run_for_each(f"INSERT INTO {into} ({names}) {self.insert_option} VALUES ({placeholders})", values)

    def _run_for_each(self, statement: str, rows: Iterable[Sequence[object]]) -> None:
        self.session.exec_driver_sql(statement, list(map(_parameters, rows)))

    @contextmanager
    def row_blocked(self, table: str, row: Row) -> Iterator[None]:
        layout = self.layouts[table]
        key = [column for column in layout.columns if column.name in layout.key]
        if not key or not self.can_fail:
            with self.blocked(table):
                yield
            return
        select = f"SELECT 1 FROM {layout.source} WHERE {self._condition(key)} FOR UPDATE"
        with self.locked(table, lock=["BEGIN"], unlock=["ROLLBACK"]):
            self.lock(table, [select], _parameters([row[column.name] for column in key]))
            yield

    def _condition(self, key: Sequence[Column]) -> str:
        return " AND ".join(f"{self.quote(column.name)} = {column.write}" for column in key)

    @contextmanager
    def locked(self, table: str, *, lock: Sequence[str], unlock: Sequence[str]) -> Iterator[None]:
        """Hold a lock in the blocking session."""
        self.locker.rollback()  # connects again if the session has ended
        try:
            self.lock(table, lock)
            yield
        finally:
            with suppress(*self.errors):  # a session that has ended holds no lock
                for statement in unlock:
                    self.locker.exec_driver_sql(statement)

    def lock(self, table: str, statements: Sequence[str], values: tuple[object, ...] = ()) -> None:
        """Run statements in the blocking session. Raises LockBusyError."""
        try:
            for statement in statements:
                self.locker.exec_driver_sql(statement, values)
        except sa.exc.OperationalError as error:
            raise LockBusyError(f"cannot lock {table}: {error.orig}") from None

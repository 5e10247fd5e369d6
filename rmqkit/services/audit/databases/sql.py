"""What all SQL databases share: cheap snapshots, and restoring rows."""

from __future__ import annotations

import hashlib
import marshal
import zlib
from abc import abstractmethod
from collections import Counter, UserDict, defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from itertools import chain
from typing import Any, ClassVar, Final, cast

import sqlalchemy as sa
import tenacity

from rmqkit.errors import LockBusyError
from rmqkit.services.audit.databases.address import Address
from rmqkit.services.audit.databases.database import Database
from rmqkit.services.audit.state import Change, Key, Row, State, Table, diff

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


_ROWID: Final = Column("_rowid_", "_rowid_", "?")


class _SqlRow(dict[str, Any]):
    """``stored`` has the driver's values, with SQLite's rowid. They tell whether a row needs to be restored."""

    __slots__ = ("stored",)
    stored: tuple[Any, ...]


def _is_identical(first: Any, second: Any) -> bool:
    return first is not None and serialized(first.stored) == serialized(second.stored)


@dataclass(slots=True)
class Layout:
    """The definition of a table. ``source`` is its name in SQL."""

    source: str
    columns: list[Column] = field(default_factory=list)
    key: list[str] = field(default_factory=list)
    has_rowid: bool = False
    key_text: str = ""
    """An expression for the first column of the key, if the server prints it as Python does."""

    @property
    def select(self) -> str:
        expressions = [column.read for column in self.columns]
        if self.has_rowid:
            expressions.append(_ROWID.read)
        return f"SELECT {', '.join(expressions)} FROM {self.source}"

    def row(self, values: Sequence[Any]) -> Row:
        """Return a row from the driver's values."""
        row = _SqlRow()
        row.stored = tuple(values)
        for column, value in zip(self.columns, values, strict=False):
            row[column.name] = value
            if column.is_decimal and value not in (None, "NaN"):
                row[column.name] = Decimal(value)
        return row

    def rows(self, records: Iterable[Sequence[Any]]) -> dict[Key, Row]:
        """Return a table from the driver's rows."""
        rows = {}
        copies: Counter[str] = Counter()
        for row in map(self.row, records):
            key = tuple(row[name] for name in self.key)
            if not key or None in key:
                digest = hashlib.blake2b(repr(row).encode(), digest_size=12).hexdigest()
                copies[digest] += 1
                key = (digest, copies[digest])
            rows[key] = row
        return rows


def serialized(values: Any) -> bytes:
    """Return the same bytes for the same values."""
    return marshal.dumps(values, 2)  # later formats depend on the identity of objects


def _parameters(values: Sequence[object]) -> tuple[object, ...]:
    """Decimal numbers go back as the text that they came as."""
    return tuple(str(value) if isinstance(value, Decimal) else value for value in values)


class _PackedTable(UserDict[Key, Row]):
    """The first reading of a table. It stays compressed unless the table changes."""

    def __init__(self, layout: Layout, parts: list[bytes]) -> None:
        self._layout = layout
        self._parts = parts

    @cached_property
    def data(self) -> dict[Key, Row]:  # type: ignore[override]
        parts = map(marshal.loads, map(zlib.decompress, self._parts))
        return self._layout.rows(chain.from_iterable(parts))


@dataclass(slots=True)
class _Reading:
    layout: Layout
    table: Table
    stamp: Hashable
    checksum: Hashable


class SqlDatabase(Database):
    """A table is read again only if first its stamp, which is cheap, and then its checksum have changed."""

    errors: ClassVar[tuple[type[Exception], ...]] = (sa.exc.SQLAlchemyError,)
    insert_option: ClassVar[str] = ""
    lock_table: ClassVar[str]
    """The statement that blocks writes to the table ``{}``. On a server, it first releases an earlier lock."""
    unlock: ClassVar[Sequence[str]] = ("ROLLBACK",)

    def __init__(self, address: Address) -> None:
        super().__init__(address)
        self.layouts: dict[str, Layout] = {}
        self.closing = ExitStack()
        self._readings: dict[str, _Reading] = {}
        self._row_counts: dict[str, int] = {}
        self._packed_bytes: dict[str, int] = {}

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

    def digests(self) -> dict[str, Hashable]:
        return {name: self.checksum(layout) for name, layout in self.describe().items()}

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
        if reading is None or reading.layout != layout:
            self.check_size(layout)
            checksum = self.checksum(layout)
            self._readings[name] = _Reading(layout, self._pack(layout), stamp, checksum)
        elif reading.stamp != stamp:
            checksum = self.checksum(layout)
            if checksum != reading.checksum:
                reading.table = self.reload(layout, reading.table, reading.checksum, checksum)
                # A row that came during the reading and is gone again must not stay in the snapshots.
                reading.checksum = checksum if self.checksum(layout) == checksum else None
            reading.stamp = stamp

    def reload(self, layout: Layout, table: Table, old: Any, new: Any) -> Table:  # noqa: ARG002
        """Read a table whose checksum has changed from ``old`` (None if unknown). Unchanged rows are shared."""
        rows = layout.rows(chain.from_iterable(self.stream(layout)))
        return {key: table[key] if _is_identical(table.get(key), row) else row for key, row in rows.items()}

    def check_size(self, layout: Layout) -> None:
        [(count,)] = self.query(f"SELECT count(*) FROM (SELECT 1 FROM {layout.source} LIMIT {MAX_ROWS + 1}) AS t")
        self._row_counts[layout.source] = count
        if sum(self._row_counts.values()) > MAX_ROWS:
            raise self.too_large(f"{MAX_ROWS:,} rows")

    def _pack(self, layout: Layout) -> Table:
        parts = []
        for rows in self.stream(layout):
            parts.append(zlib.compress(serialized(rows), 1))
            self._packed_bytes[layout.source] = sum(map(len, parts))
            if sum(self._packed_bytes.values()) > MAX_PACKED_BYTES:
                raise self.too_large(f"{MAX_PACKED_BYTES // 10**6} MB when compressed")
        return _PackedTable(layout, parts)

    def stream(self, layout: Layout) -> Iterator[list[Any]]:
        """Yield the rows in parts, without holding all in memory."""
        with self.session.exec_driver_sql(layout.select, execution_options={"stream_results": True}) as result:
            for rows in result.partitions(ROWS_PER_PART):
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
        for change in diff(State(now), State(wanted), is_same=_is_identical):
            changes[change.table].append(change)
        if changes:
            with self.without_triggers(changes):
                for table, own in changes.items():
                    self._replace_rows(self.layouts[table], own, wanted[table])
        return now | {table: wanted[table] for table in changes}

    def _replace_rows(self, layout: Layout, changes: Sequence[Change], wanted: Table) -> None:
        rows = [change.before or change.after or {} for change in changes]
        keys = [[row.get(name) for name in layout.key] for row in rows]
        # A row without a key cannot be found once a job has updated it.
        if not layout.key or any(None in values for values in keys):
            self.query(f"DELETE FROM {layout.source}")
            self.insert(layout, list(wanted.values()))
            return
        self._run_for_each(f"DELETE FROM {layout.source} WHERE {self._condition(layout)}", keys)
        self.insert(layout, [change.after for change in changes if change.after is not None])

    def insert(self, layout: Layout, rows: Sequence[Row]) -> None:
        """Insert rows exactly as they were read."""
        if not rows:
            return
        columns = [column for column in layout.columns if column.name in rows[0] and not column.is_computed]
        values = [[row[column.name] for column in columns] for row in rows]
        if layout.has_rowid:
            columns.append(_ROWID)
            values = [[*own, cast("_SqlRow", row).stored[-1]] for own, row in zip(values, rows, strict=True)]
        names = ", ".join(self.quote(column.name) for column in columns)
        placeholders = ", ".join(column.write for column in columns)
        into = layout.source.removeprefix("ONLY ")
        self._run_for_each(f"INSERT INTO {into} ({names}) {self.insert_option} VALUES ({placeholders})", values)

    def _run_for_each(self, statement: str, rows: Iterable[Sequence[object]]) -> None:
        self.session.exec_driver_sql(statement, list(map(_parameters, rows)))

    def _condition(self, layout: Layout) -> str:
        key = [column for column in layout.columns if column.name in layout.key]
        return " AND ".join(f"{self.quote(column.name)} = {column.write}" for column in key)

    @contextmanager
    def blocked(self, table: str, row: Row | None) -> Iterator[None]:
        """A server lets the writes to a row through in the order in which they came."""
        self._blocked_table = table
        layout = self.layouts[table]
        self.locker.rollback()  # connects again if the session has ended
        try:
            if row and layout.key and self.can_fail:
                self._lock("BEGIN")
                select = f"SELECT 1 FROM {layout.source} WHERE {self._condition(layout)} FOR UPDATE"
                self._lock(select, [row[name] for name in layout.key])
            else:
                self._lock(self.lock_table.format(layout.source))
            yield
        finally:
            with suppress(*self.errors):  # a session that has ended holds no lock
                for statement in self.unlock:
                    self.locker.exec_driver_sql(statement)

    def advance(self) -> None:
        self._lock(self.lock_table.format(self.layouts[self._blocked_table].source))

    def _lock(self, statement: str, values: Sequence[object] = ()) -> None:
        try:
            self.locker.exec_driver_sql(statement, _parameters(values))
        except sa.exc.OperationalError as error:
            raise LockBusyError(f"cannot lock {self._blocked_table}: {error.orig}") from None

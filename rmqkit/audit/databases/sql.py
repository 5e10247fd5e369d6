"""What all SQL databases share: cheap snapshots, and restoring rows."""

from __future__ import annotations

import gzip
import hashlib
import json
from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Hashable, ItemsView, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from typing import Any, ClassVar, Final

import sqlalchemy as sa

from rmqkit.audit.databases.database import Database, pack
from rmqkit.audit.state import Change, Key, Row, StoredRow, Table, altered_columns, hidden_part
from rmqkit.errors import DatabaseError, LockBusyError, RowChangedError

MAX_ROWS: Final = 3_000_000
MAX_PACKED_BYTES: Final = 250_000_000
_ALWAYS_CHECKED_ROWS: Final = 5_000
_ROWS_PER_PART: Final = 2_000


@dataclass(frozen=True, slots=True)
class Column:
    name: str
    read: str
    """An expression whose value can be written back without loss."""
    write: str
    """The placeholder for such a value."""
    is_computed: bool = False
    is_auto_updated: bool = False
    is_decimal: bool = False


@dataclass(slots=True)
class Layout:
    """The definition of a table. ``source`` is its name in SQL."""

    source: str
    columns: list[Column] = field(default_factory=list)
    key: list[str] = field(default_factory=list)
    generated_key: str = ""
    hidden: str = ""
    """The name of a hidden column, which is read after the others."""

    @property
    def select(self) -> str:
        expressions = [column.read for column in self.columns]
        if self.hidden:
            expressions.append(self.hidden)
        return f"SELECT {', '.join(expressions)} FROM {self.source}"

    def row(self, values: Sequence[Any]) -> Row:
        """Return a row from the driver's values, or from their JSON form."""
        row: dict[str, Any] = {}
        if self.hidden:
            row = StoredRow()
            row.hidden = values[-1]
            values = values[:-1]
        for column, value in zip(self.columns, values, strict=True):
            row[column.name] = value
            if isinstance(value, dict):
                row[column.name] = bytes.fromhex(value["hex"])
            elif column.is_decimal and value not in (None, "NaN"):
                row[column.name] = Decimal(value)
        return row


@dataclass(frozen=True, slots=True)
class Reference:
    """A foreign key from the table ``source``. ``columns`` maps its columns to those that they refer to."""

    source: str
    columns: dict[str, str]


def _digest(values: list[Any]) -> str:
    return hashlib.blake2b(repr(values).encode(), digest_size=12).hexdigest()


class _PackedTable(Mapping[Key, Row]):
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
            for values in json.loads(gzip.decompress(part))["rows"]:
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
    table: _PackedTable
    stamp: Hashable
    checksum: Hashable
    has_changed: bool


class SqlDatabase(Database):
    """A table is read again only if first its stamp, which is cheap, and then its checksum have changed."""

    errors: ClassVar[tuple[type[Exception], ...]] = (sa.exc.SQLAlchemyError,)
    begin_write: ClassVar[str] = "BEGIN"
    for_update: ClassVar[str] = " FOR UPDATE"
    insert_option: ClassVar[str] = ""
    one_row: ClassVar[str]
    """Limits ``{condition}`` to one row of ``{source}``, if possible the one with the rowid ``{hidden}``."""
    stamps_each_table: ClassVar[bool] = False

    def __init__(self, url: str) -> None:
        self.url = sa.make_url(url)
        self.name = self.url.database or ""
        address = sa.URL.create(self.url.get_backend_name(), host=self.url.host, port=self.url.port, database=self.name)
        self.label = str(address)
        if not self.name:
            raise DatabaseError(f"{self.label} names no database", hint="add /NAME to the address")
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

    @abstractmethod
    def references(self, table: str) -> list[Reference]:
        """Return the foreign keys that refer to the table, also from other schemas."""

    @abstractmethod
    def has_trigger(self, table: str) -> bool:
        """Whether a write of rmqkit to the table would run other statements."""

    def open(self, url: sa.URL, settings: Sequence[str], **options: Any) -> None:
        """Open one session for reading and writing, and one for blocking."""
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

    def generated_key(self, table: str) -> str:
        return self._readings[table].table.layout.generated_key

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
        skipped = set() if thorough or self.stamps_each_table else self._large_idle_tables()
        for name, layout in self.layouts.items():
            if name not in skipped:
                self._refresh(name, layout, stamps.get(name, object()))
        return {name: self._readings[name].table for name in self.layouts}

    def _large_idle_tables(self) -> set[str]:
        sizes = [(len(reading.table), name) for name, reading in self._readings.items() if not reading.has_changed]
        large = set()
        rows = 0
        for size, name in sorted(sizes):
            rows += size
            if rows > _ALWAYS_CHECKED_ROWS:
                large.add(name)
        return large

    def _refresh(self, name: str, layout: Layout, stamp: Hashable) -> None:
        reading = self._readings.get(name)
        if reading is None or reading.table.layout != layout:
            self._readings.pop(name, None)
            self._check_size(layout)
            checksum = None if self.stamps_each_table else self.checksum(layout)
            self._readings[name] = _Reading(self._load(name, layout, {}), stamp, checksum, has_changed=False)
        elif reading.stamp != stamp:
            checksum = self.checksum(layout)
            if checksum != reading.checksum:
                reading.table = self._load(name, layout, reading.table.unpacked)
                reading.has_changed = True
                # A row that came during the reading and is gone again must not stay in the snapshots.
                reading.checksum = checksum if self.checksum(layout) == checksum else None
            reading.stamp = stamp

    def _check_size(self, layout: Layout) -> None:
        [(count,)] = self.query(f"SELECT count(*) FROM (SELECT 1 FROM {layout.source} LIMIT {MAX_ROWS + 1}) AS t")
        if count + sum(len(reading.table) for reading in self._readings.values()) > MAX_ROWS:
            raise self.refusal(f"it is too large, with more than {MAX_ROWS:,} rows")

    def _load(self, name: str, layout: Layout, unpacked: dict[str, tuple[Key, Row]]) -> _PackedTable:
        columns = [column.name for column in layout.columns]
        if layout.hidden:
            columns.append(layout.hidden)
        size = sum(len(part) for other in self._readings.keys() - {name} for part in self._readings[other].table.parts)
        parts = []
        count = 0
        for rows in self.stream(layout, _ROWS_PER_PART):
            parts.append(pack({"table": name, "columns": columns, "rows": rows}))
            count += len(rows)
            size += len(parts[-1])
            if size > MAX_PACKED_BYTES:
                raise self.refusal(f"it is too large, with more than {MAX_PACKED_BYTES // 10**6} MB when compressed")
        return _PackedTable(layout, parts, count, unpacked)

    def stream(self, layout: Layout, size: int) -> Iterator[list[Any]]:
        """Yield the rows in lists of this size, without holding all in memory."""
        with self.session.exec_driver_sql(layout.select, execution_options={"stream_results": True}) as result:
            for rows in result.partitions(size):
                yield list(map(tuple, rows))

    def export(self, tables: dict[str, Table]) -> Iterator[bytes]:
        for table in tables.values():
            assert isinstance(table, _PackedTable)
            yield from table.parts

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

    def write(self, changes: Sequence[Change]) -> None:
        references = {table: self.references(table) for table in {change.table for change in changes}}
        with self.transaction(self.begin_write):
            for table in references:
                self._check_definition(table)
            for change in changes:
                if change.before is not None and not self._holds(change.table, change.before):
                    raise RowChangedError(f"a row of {change.table} changed while rmqkit was restoring it")
            self.apply_all(changes, references)
            for change in changes:
                if change.after is not None and not self._holds(change.table, change.after):
                    raise self.refusal(f"a row of {change.table} cannot be restored exactly")

    def _check_definition(self, table: str) -> None:
        """The values of a new column are in no backup, and a new trigger could change any row."""
        layout = self.layouts[table]
        with self.session.exec_driver_sql(f"SELECT * FROM {layout.source} LIMIT 0") as result:
            new_columns = set(result.keys()) - {column.name for column in layout.columns}
        if new_columns or self.has_trigger(table):
            raise self.refusal(f"{table} got a new column or trigger during the audit")

    def apply_all(self, changes: Sequence[Change], references: Mapping[str, list[Reference]]) -> None:
        """Apply the changes in a session that ignores foreign keys, so that nothing cascades."""
        inserts = [change for change in changes if change.before is None]
        for change in sorted(changes, key=lambda change: change.after is not None):
            if change.before is not None and not self.try_to_apply(change):  # another row still has the unique value
                self.apply(Change(change.table, change.key, change.before, None))
                inserts.append(Change(change.table, change.key, None, change.after))
        for change in inserts:
            if not self.try_to_apply(change):
                raise RowChangedError(f"another row of {change.table} has the key of a row that rmqkit must restore")
        for change in changes:
            if self.is_referred_to(change, references[change.table], only_if_gone=True):
                raise RowChangedError(f"a row that rmqkit does not restore refers to a row of {change.table}")

    def is_referred_to(self, change: Change, references: list[Reference], *, only_if_gone: bool = False) -> bool:
        """Whether a foreign key refers to a value that the change removes."""
        if change.before is None:
            return False
        layout = self.layouts[change.table]
        placeholders = {column.name: column.write for column in layout.columns}
        for reference in references:
            targets = list(reference.columns.values())
            if set(targets).isdisjoint(change.columns):
                continue
            values = [change.before[name] for name in targets]
            parent = " AND ".join(f"{self.quote(name)} = {placeholders[name]}" for name in targets)
            if only_if_gone and self.query(f"SELECT 1 FROM {layout.source} WHERE {parent} LIMIT 1", *values):
                continue
            child = " AND ".join(f"{self.quote(own)} = {placeholders[name]}" for own, name in reference.columns.items())
            if self.query(f"SELECT 1 FROM {reference.source} WHERE {child} LIMIT 1", *values):
                return True
        return False

    def apply(self, change: Change) -> None:
        """Insert, update or delete one row."""
        statement, values = self.statement(change)
        self.query(statement, *values)

    def try_to_apply(self, change: Change) -> bool:
        """Apply a change unless it violates a constraint."""
        self.query("SAVEPOINT attempt")
        try:
            self.apply(change)
        except sa.exc.IntegrityError:
            self.query("ROLLBACK TO SAVEPOINT attempt")
            return False
        self.query("RELEASE SAVEPOINT attempt")
        return True

    def statement(self, change: Change) -> tuple[str, list[object]]:
        """Return the SQL for a change, and its values."""
        layout = self.layouts[change.table]
        after = change.after or {}
        columns = [column for column in layout.columns if column.name in after and not column.is_computed]
        if change.before is None:
            names = ", ".join(self.quote(column.name) for column in columns)
            placeholders = ", ".join(column.write for column in columns)
            into = layout.source.removeprefix("ONLY ")
            statement = f"INSERT INTO {into} ({names}) {self.insert_option} VALUES ({placeholders})"
            return statement, [after[column.name] for column in columns]
        condition, values = self._find(layout, change.before)
        if change.after is None:
            return f"DELETE FROM {layout.source} WHERE {condition}", values
        altered = altered_columns(change.before, after)
        columns = [column for column in columns if column.is_auto_updated or column.name in altered]
        assignments = ", ".join(f"{self.quote(column.name)} = {column.write}" for column in columns)
        statement = f"UPDATE {layout.source} SET {assignments} WHERE {condition}"
        return statement, [after[column.name] for column in columns] + values

    def _find(self, layout: Layout, row: Row) -> tuple[str, list[object]]:
        if layout.key and all(row.get(name) is not None for name in layout.key):
            columns = [column for column in layout.columns if column.name in layout.key]
            condition = " AND ".join(f"{self.quote(column.name)} = {column.write}" for column in columns)
        else:
            columns = [column for column in layout.columns if column.name in row]
            condition = " AND ".join(self.is_exactly(column, row[column.name]) for column in columns)
            condition = self.one_row.format(condition=condition, source=layout.source, hidden=hidden_part(row) or 0)
        return condition, [row[column.name] for column in columns]

    @abstractmethod
    def is_exactly(self, column: Column, value: object) -> str:
        """Return a condition with one placeholder that minds case and spaces, and for which NULL equals NULL."""

    def _holds(self, table: str, row: Row) -> bool:
        """Whether the table has exactly this row, which is then locked."""
        layout = self.layouts[table]
        condition, values = self._find(layout, row)
        found = self.query(f"{layout.select} WHERE {condition}{self.for_update}", *values)
        return any(not altered_columns(layout.row(candidate), row) for candidate in found)

    @contextmanager
    def locked(self, table: str, *, lock: Sequence[str], unlock: Sequence[str]) -> Iterator[None]:
        """Hold a lock in the blocking session."""
        self.locker.rollback()  # connects again if the lease has ended the session
        try:
            self.lock(table, lock)
            yield
        finally:
            with suppress(*self.errors):  # a session that has ended holds no lock
                for statement in unlock:
                    self.locker.exec_driver_sql(statement)

    def lock(self, table: str, statements: Sequence[str]) -> None:
        """Run statements in the blocking session. Raises LockBusyError."""
        try:
            for statement in statements:
                self.locker.exec_driver_sql(statement)
        except sa.exc.OperationalError as error:
            raise LockBusyError(f"cannot lock {table}: {error.orig}") from None

    def renew(self) -> None:
        self.locker.exec_driver_sql("SELECT 1").all()

"""The append-only tables of a history: the newest rows are in memory, older ones in Parquet files.

Any tool can read the files. To save space, they have two columns for a message id: ``id_stem``, which many ids share,
and ``id_number``. The first character of a stem is its kind:

* ``d``: the number is decimal ("3f2a9c01-4-" and 1234), as in the ids that rmqkit creates.
* ``X`` and ``x``: the number is the last 16 hexadecimal digits, as in the ids of the official clients: 32 digits, or 56
  with an IPv6 address, of which the last 12 change (org.apache.rocketmq.common.message.MessageClientIDSetter).
* ``=``: the stem is the whole id and the number is 0.

The split depends only on the id, so two ids are equal if and only if both parts are.
"""

from __future__ import annotations

import atexit
import glob
import hashlib
import os
import re
import shutil
import sys
import tempfile
import threading
import weakref
from array import array
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import Enum, IntEnum
from functools import cache, lru_cache
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_type_hints
from uuid import uuid4

from rmqkit.errors import MachineError, UsageError
from rmqkit.resources import replacing, temp_prefix
from rmqkit.system.signals import signals_deferred

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection, Statement

PART_ROWS = 1 << 16
"""A table writes its rows to a file when it has this many in memory."""
_DEFAULT_MEMORY = "600MB"
"""The memory of each DuckDB instance. DuckDB writes what does not fit to a temporary folder, if it can."""


_SPLIT_IDS = """(
  SELECT *, CASE WHEN hex <> '' THEN hex || left(message_id, -16)
      WHEN length(digits) BETWEEN 1 AND 18 THEN 'd' || left(message_id, -length(digits))
      ELSE '=' || message_id END AS id_stem,
    CASE WHEN hex <> '' THEN ('0x' || right(message_id, 16))::UBIGINT::BIT::BIGINT
      WHEN length(digits) BETWEEN 1 AND 18 THEN digits::BIGINT
      ELSE 0 END AS id_number
  FROM (
    SELECT *, regexp_extract(message_id, '([1-9][0-9]*|0)$') AS digits,
      CASE WHEN length(message_id) < 32 THEN '' WHEN regexp_full_match(message_id, '[0-9A-F]+') THEN 'X'
        WHEN regexp_full_match(message_id, '[0-9a-f]+') THEN 'x' ELSE '' END AS hex
    FROM new_rows))"""

DAMAGED = "the file was changed or damaged after it was written, so the run can no longer be judged"
_SQL_TYPES = {str: "VARCHAR", int: "BIGINT", bool: "BOOLEAN"}
JOINED_ID = """
  id_stem[2:] || CASE id_stem[1] WHEN 'd' THEN id_number::VARCHAR WHEN '=' THEN ''
    WHEN 'X' THEN lpad(to_hex(id_number), 16, '0') ELSE lower(lpad(to_hex(id_number), 16, '0')) END"""
"""SQL for the message id with a stem and a number."""


class _TemporaryFolder:
    """A folder that is deleted with this object, or else when Python exits."""

    path: Path | None = None

    def create(self, parent: str | None = None) -> Path:
        """Return the folder, which the first call creates."""
        if self.path is None or not self.path.is_dir():
            self.path = Path(tempfile.mkdtemp(prefix=temp_prefix(), dir=parent))
            _folder_creators[self.path] = os.getpid()
            weakref.finalize(self, _remove_folder, self.path).atexit = False
        return self.path


_folder_creators: dict[Path, int] = {}


def _remove_folder(path: Path) -> None:
    if _folder_creators.pop(path, None) == os.getpid():  # not in a forked child
        shutil.rmtree(path, ignore_errors=True)


class _LastCleanUp:
    """Removes the remaining folders when ``atexit`` releases its arguments, which is after its last handler.

    A handler would be too early, because another one may still judge a history. Globals are not always finalized.
    """

    def __del__(self) -> None:
        for path in list(_folder_creators):
            _remove_folder(path)


atexit.register(id, _LastCleanUp())


class Storage:
    """The lock and the folder that the tables of one history share.

    ``folder`` is where the history is recorded. Without it, the files are temporary.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.folder: Path | None = None
        self.write_index: Callable[[], None] = lambda: None
        """Writes the names of all files to the folder."""
        self._temporary = _TemporaryFolder()
        self._files = 0

    def new_file(self, table: str) -> Path:
        """Return the path for the next Parquet file of ``table``."""
        self._files += 1
        return (self.folder or self._temporary.create()) / f"{table}-{self._files - 1:06d}.parquet"


@dataclass(frozen=True, slots=True)
class Part:
    """Some rows of a table, in a Parquet file."""

    path: Path
    rows: int
    sha256: str


class Table[Record]:
    """All records of one type: a dataclass of ``str``, ``int``, ``bool``, ``StrEnum``, and ``IntEnum`` from 0 on.

    Any number of threads may append and read at the same time.
    """

    def __init__(self, name: str, record: type[Record], storage: Storage) -> None:
        self.name = name
        self.parts: list[Part] = []
        self._record: type[Record] = record
        self._storage = storage
        self._types = get_type_hints(record)
        self._enums = [(at, kind) for at, kind in enumerate(self._types.values()) if issubclass(kind, Enum)]
        self._values = attrgetter(*self._types)
        self._rows: list[tuple[Any, ...]] = []
        """The rows that are newer than those of the files."""
        self._max_rows = PART_ROWS

    @property
    def columns(self) -> Mapping[str, str]:
        """The columns of the files with their SQL types."""
        columns = {name: _SQL_TYPES.get(kind, "VARCHAR") for name, kind in self._types.items() if name != "message_id"}
        return {"id_stem": "VARCHAR", "id_number": "BIGINT", **columns} if "message_id" in self._types else columns

    def __len__(self) -> int:
        with self._storage.lock:
            return sum(part.rows for part in self.parts) + len(self._rows)

    def append(self, record: Record) -> None:
        self._rows.append(self._values(record))
        self._write_if_full()

    def _write_if_full(self) -> None:
        # If another thread holds the lock, do not wait: the next record tries again.
        if len(self._rows) >= self._max_rows and self._storage.lock.acquire(blocking=False):
            try:
                with suppress(MachineError):  # the rows stay in memory and are written later
                    self.write()
                    self._storage.write_index()
            finally:
                self._storage.lock.release()

    def records(self, ids: Collection[str] | None = None) -> Iterator[Record]:
        """Return all records in the order in which they were appended, or only those with the given ids."""
        with self._storage.lock:
            parts = self.parts[:]
            rows = self._rows[:]
        columns = ", ".join(JOINED_ID if name == "message_id" else f'"{name}"' for name in self._types)
        condition = "" if ids is None else f"WHERE {JOINED_ID} IN (SELECT unnest($1)) ORDER BY file_row_number"
        for part in parts:
            with reading_files(), connect() as db:
                db.execute(
                    f"SELECT {columns} FROM {read_parquet_sql(part.path)} {condition}",
                    None if ids is None else [list(ids)],
                )
                while batch := db.fetchmany(PART_ROWS):
                    yield from map(self._record_of, batch)
        id_column = list(self._types).index("message_id") if ids is not None else 0
        yield from (self._record(*row) for row in rows if ids is None or row[id_column] in ids)

    def _record_of(self, row: tuple[Any, ...]) -> Record:
        values = list(row)
        for at, kind in self._enums:
            values[at] = kind[row[at]] if issubclass(kind, IntEnum) else kind(row[at])
        return self._record(*values)

    # -- Files

    def load(self, path: Path, *, rows: int | None, sha256: str | None = None) -> None:
        """Add the rows of a file, which must have ``rows`` rows and the checksum ``sha256``, if these are known.

        Raises :class:`UsageError` if the file is missing or damaged.
        """
        import duckdb  # noqa: PLC0415 - slow to import

        if not path.exists():
            raise UsageError(f"{path} is part of the history but is missing", hint=DAMAGED)
        found = _checksum(path)
        if sha256 not in (found, None):
            raise UsageError(f"{path} is damaged: its checksum does not match", hint=DAMAGED)
        try:
            with connect() as db:
                db.execute(f"DESCRIBE SELECT * EXCLUDE file_row_number FROM {read_parquet_sql(path)}")
                types = {name: kind for name, kind, *_ in db.fetchall()}
                if types.keys() < self.columns.keys():
                    missing = ", ".join(name for name in self.columns if name not in types)
                    hint = "read it with the version of rmqkit that wrote it, or repeat the run"
                    raise UsageError(f"{path} is from another version of rmqkit: it lacks {missing}", hint=hint)
                if types != self.columns:
                    raise UsageError(f"{path} is not a readable history file: {types}", hint=DAMAGED)
                (count,) = db.execute(f"SELECT count(*) FROM {read_parquet_sql(path)}").fetchone() or (0,)
                if rows not in (count, None):
                    raise UsageError(f"{path} has {count} rows; {rows} were written", hint=DAMAGED)
        except duckdb.Error as error:
            what = " ".join(str(error).split())[:200]
            raise UsageError(f"{path} is not a readable history file: {what}", hint=DAMAGED) from error
        self.parts.append(Part(path, count, found))

    def write(self) -> None:
        """Write the rows in memory to a file. Raises :class:`MachineError` if that fails; the rows are then kept."""
        with signals_deferred(), self._storage.lock:  # or the rows could be both in the file and in memory
            rows = self._rows[:]
            self._max_rows = len(rows) + PART_ROWS  # if it fails, do not try again for each row
            if rows:
                path = self._storage.new_file(self.name)
                with connect() as db:
                    self.parts.append(write_parquet(db, self._select_new(db, rows), path))
                del self._rows[: len(rows)]
            self._max_rows = PART_ROWS

    def select(self, db: DuckDBPyConnection, *, shared: bool = False) -> str:
        """Return SQL that selects all rows with :attr:`columns`, for one query on this connection.

        With ``shared``, the rows in memory are copied to a new table, so that several queries can use the SQL.
        """
        with self._storage.lock:
            parts = self.parts[:]
            rows = self._rows[:]
        selects = []
        if parts:
            names = ", ".join(f'"{name}"' for name in self.columns)
            selects.append(f"SELECT {names} FROM {read_parquet_sql(*(part.path for part in parts))}")
        if rows and shared:
            execute(db, f"CREATE TABLE new_{self.name} AS {self._select_new(db, rows)}")
            selects.append(f"FROM new_{self.name}")
        elif rows:
            selects.append(self._select_new(db, rows))
        nulls = ", ".join(f'NULL::{kind} AS "{name}"' for name, kind in self.columns.items())
        return " UNION ALL ".join(selects) or f"SELECT {nulls} WHERE false"

    def _select_new(self, db: DuckDBPyConnection, rows: Sequence[tuple[Any, ...]]) -> str:
        with signals_deferred():  # see execute()
            db.register("new_rows", self._arrow(rows))
        expressions = {name: f'"{name}"::{kind}' for name, kind in self.columns.items()}
        for name, kind in self._types.items():
            if issubclass(kind, IntEnum):
                expressions[name] = f"{[*kind.__members__]}[{name} + 1]"
        values = ", ".join(f'{expressions[name]} AS "{name}"' for name in self.columns)
        return f"SELECT {values} FROM {_SPLIT_IDS if 'message_id' in self._types else 'new_rows'}"

    def _arrow(self, rows: Sequence[tuple[Any, ...]]) -> object:
        """Return the rows as Arrow columns. DuckDB reads Python values one by one, which takes ten times as long."""
        import nanoarrow as na  # noqa: PLC0415 - slow to import

        def column(kind: type, values: Sequence[Any]) -> Any:
            if not issubclass(kind, str):
                return na.c_array(array("q", values), na.int64())
            return na.c_array(values if "".join(values).isascii() else map(escape_surrogates, values), na.string())

        try:
            columns = list(map(column, self._types.values(), zip(*rows, strict=True), strict=False))
        except (OverflowError, TypeError) as error:
            raise UsageError(
                f"a record of the history's {self.name} has a value that does not fit its column: {error}",
                hint="ids and names are text, numbers have 64 bits",
            ) from error
        schema = na.struct({name: column.schema for name, column in zip(self._types, columns, strict=True)})
        return na.Array(na.c_array_from_buffers(schema, len(rows), [None], children=columns))


# -- DuckDB

_starting = threading.RLock()
_links = _TemporaryFolder()


@contextmanager
def connect(*, single_threaded: bool = False, memory: str = _DEFAULT_MEMORY) -> Iterator[DuckDBPyConnection]:
    """Open a connection with its own temporary tables. Connections share DuckDB instances, which are slow to start.

    With ``single_threaded``, a query runs only in the calling thread. That is faster for small tables.
    """
    with _starting:
        db = _instance(single_threaded=single_threaded, memory=memory).cursor()
    try:
        with db:
            yield db
    except RuntimeError as error:
        # DuckDB replaces the exception of a signal handler with this error. That is almost always Ctrl-C.
        if error.args == ("Query interrupted",):
            raise KeyboardInterrupt from None
        raise


@cache
def _instance(*, single_threaded: bool, memory: str) -> DuckDBPyConnection:
    import duckdb  # noqa: PLC0415 - slow to import

    # Two processes must not share the folder. DuckDB creates it when needed, and deletes it.
    folder = duckdb_path(Path(tempfile.gettempdir()) / f"{temp_prefix()}duckdb-{uuid4().hex}")
    db = duckdb.connect(
        config={
            "temp_directory": folder,
            "autoinstall_known_extensions": False,  # never wait for the internet
            **({"threads": 1} if single_threaded else {}),
        }
    )
    try:
        db.execute(f"SET memory_limit = {sql_literal(escape_surrogates(memory))}")
    except duckdb.Error as error:
        db.close()
        raise UsageError(f"RMQKIT_QUERY_MEMORY={memory} is not a valid size", hint="use a size such as 4GB") from error
    return db


def query_memory() -> str:
    """Return the memory for queries and the verdict. Raises :class:`UsageError` if the setting is invalid.

    Recording and saving never use it, so that a wrong value cannot cost a history.
    """
    memory = os.environ.get("RMQKIT_QUERY_MEMORY") or _DEFAULT_MEMORY
    if memory != _DEFAULT_MEMORY:
        with connect(single_threaded=True, memory=memory):
            pass
    return memory


def execute(db: DuckDBPyConnection, sql: str, parameters: object = None) -> list[tuple[Any, ...]]:
    """Run SQL statements, and return the rows of the last one. If the same SQL is run again, it is not parsed again.

    Ctrl-C takes effect afterwards, because DuckDB can swallow it, or report it as invalid input.
    """
    with signals_deferred():
        for statement in _parse(sql):
            db.execute(statement, parameters)
        return db.fetchall()


@lru_cache(maxsize=256)
def _parse(sql: str) -> list[Statement]:
    with connect(single_threaded=True) as db:
        return db.extract_statements(sql)


@contextmanager
def reading_files() -> Iterator[None]:
    """Raise :class:`UsageError` if DuckDB finds that a file is damaged."""
    import duckdb  # noqa: PLC0415 - slow to import

    try:
        yield
    except duckdb.IOException, duckdb.OutOfMemoryException:
        raise
    except duckdb.Error as error:
        what = " ".join(str(error).split())[:200]
        raise UsageError(f"the history cannot be read: {what}", hint=DAMAGED) from error


def write_parquet(db: DuckDBPyConnection, select: str, path: Path) -> Part:
    """Write the rows of a query to a new file, under a temporary name until it is complete.

    Raises :class:`MachineError`.
    """
    import duckdb  # noqa: PLC0415 - slow to import

    options = "(FORMAT parquet, COMPRESSION zstd)"
    try:
        with replacing(path) as unfinished:
            target = sql_literal(duckdb_path(unfinished))
            (rows,) = db.execute(f"COPY ({select}) TO {target} {options}").fetchone() or (0,)
        return Part(path, int(rows), _checksum(path))
    except (OSError, duckdb.Error) as error:
        raise MachineError(
            f"the history file {path} could not be written: {error}", hint="is the disk full?"
        ) from error


def _checksum(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def insert(db: DuckDBPyConnection, table: str, rows: Sequence[Sequence[Any]]) -> None:
    """Add a few rows to a table."""
    if rows:
        columns = [list(map(_escaped, column)) for column in zip(*rows, strict=True)]
        values = ", ".join(f"unnest(${number})" for number in range(1, len(columns) + 1))
        execute(db, f"INSERT INTO {table} SELECT {values}", columns)


def _escaped(value: object) -> object:
    if isinstance(value, tuple):
        return list(map(_escaped, value))
    return escape_surrogates(value) if isinstance(value, str) else value


def read_parquet_sql(*paths: Path) -> str:
    """Return SQL for the rows of Parquet files, with their numbers (``file_row_number``).

    By default, DuckDB takes ``name=value`` in a path for a column, as in folders that are named after a test.
    """
    files = ", ".join(sql_literal(glob.escape(duckdb_path(path))) for path in paths)
    return f"read_parquet([{files}], file_row_number = true, hive_partitioning = false)"


def duckdb_path(path: Path) -> str:
    """Return a path by which DuckDB finds a file. Its folder may have any name; the file's own name must be plain.

    DuckDB encodes paths as UTF-8 in every locale, and interprets patterns, backslashes, ``~`` and URLs. Such folders
    are reached through a temporary link. Raises :class:`MachineError` if it cannot be created.
    """
    path = path.absolute()
    if sys.platform == "win32":  # links need a privilege there, but names are Unicode and have no backslashes
        return path.as_posix()
    if is_plain_path(str(path)):
        return str(path)
    temporary = tempfile.gettempdir()
    try:
        with _starting, suppress(FileExistsError):
            links = _links.create(temporary if is_plain_path(temporary) else "/tmp")  # noqa: S108 - only as a parent
            link = links / hashlib.sha256(bytes(path.parent)).hexdigest()
            link.symlink_to(path.parent)
    except OSError as error:
        hint = f"check the free space in {temporary}, or set TMPDIR to another folder"
        raise MachineError(f"a temporary link to {path.parent} cannot be created: {error}", hint=hint) from error
    return str(link / path.name)


def is_plain_path(path: str) -> bool:
    """Return whether a path has only characters that DuckDB takes literally in every locale."""
    return re.fullmatch(r"[\w./@=+ -]+", path, re.ASCII) is not None


def sql_literal(value: object) -> str:
    """Return a value as an SQL literal."""
    return "'" + str(value).replace("'", "''") + "'"


def escape_surrogates(text: str) -> str:
    """Replace lone surrogates, which UTF-8 cannot encode, by escape sequences."""
    return text.encode("utf-8", "backslashreplace").decode()

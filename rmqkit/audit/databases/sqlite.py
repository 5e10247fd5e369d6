"""SQLite. It has one lock for the whole file, and no sessions that could be listed or killed."""

from __future__ import annotations

import hashlib
import marshal
import re
import sqlite3
import sys
import zlib
from collections.abc import Hashable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from typing import Final

from filelock import FileLock, Timeout

from rmqkit.audit.databases.database import LEASE_S, LOCK_TIMEOUT_S
from rmqkit.audit.databases.sql import Column, Layout, Reference, SqlDatabase
from rmqkit.audit.state import Change, Table, hidden_part
from rmqkit.errors import DatabaseError, LockBusyError
from rmqkit.system.platforms import detached

# No server would end the lock of a frozen rmqkit, so a process of its own holds it, for as long as it gets input.
_HOLD_LOCK: Final = f"""
import faulthandler, os, sqlite3, sys
connection = sqlite3.connect(sys.argv[1], timeout={LOCK_TIMEOUT_S})
connection.execute("BEGIN IMMEDIATE")
print(flush=True)
while True:
    faulthandler.dump_traceback_later({LEASE_S}, exit=True)
    if not os.read(0, 1):
        break
"""
_ADDRESS_HINT: Final = "write sqlite:///relative/path or sqlite:////absolute/path"
_TABLES: Final = "SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage > 0 AND name NOT GLOB 'sqlite_*'"


class Sqlite(SqlDatabase):
    errors = (*SqlDatabase.errors, sqlite3.Error)  # checksum reads with the driver's own cursor
    error_hint = "check that --db names a SQLite file that you may read and write, with text in UTF-8"
    can_fail = False
    begin_write = "BEGIN IMMEDIATE"
    for_update = ""
    one_row = "_rowid_ = (SELECT _rowid_ FROM {source} WHERE {condition} ORDER BY _rowid_ <> {hidden} LIMIT 1)"

    def __init__(self, url: str) -> None:
        if ":///" not in url:
            raise DatabaseError("the address of a SQLite file needs three slashes", hint=_ADDRESS_HINT)
        super().__init__(url)
        self._claim = ExitStack()

    def connect(self, *, allow_writes: bool) -> None:
        self.check_options(self.url.query, ())
        self._path = Path(self.name).resolve()
        self.name = self._path.stem
        self._inode: int | None = None
        self._openings = 0
        if not self._path.parent.is_dir():
            raise DatabaseError(f"the folder of {self.label} does not exist", hint=_ADDRESS_HINT)
        if allow_writes:
            lock = Path(f"{self._path}-rmqkit")
            try:
                self._claim.enter_context(FileLock(lock, timeout=0, thread_local=False))
            except Timeout:
                raise self.refusal("another audit is using it") from None
            if sys.platform != "win32":  # there, an open file cannot be deleted, and filelock does it later
                self._claim.callback(lock.unlink, missing_ok=True)

    def close(self) -> None:
        super().close()
        self._claim.close()

    def release_file(self) -> None:
        """An open session keeps the old write-ahead log in use, and a new file of the same name then fails."""
        self.closing.close()
        self._inode = None

    def read(self, *, thorough: bool) -> dict[str, Table]:
        """The service may create or replace the file when it starts."""
        if not self._path.exists():
            return {}
        inode = self._path.stat().st_ino
        if inode != self._inode:
            self.closing.close()
            url = self.url.set(drivername="sqlite", database=str(self._path))
            self.open(url, ["PRAGMA foreign_keys = OFF"], timeout=30, check_same_thread=False)
            self._inode = inode
            self._openings += 1
            thorough = True
        self._page_digests = self._digest_pages() if thorough else {}
        return super().read(thorough=thorough)

    def _digest_pages(self) -> dict[str, int]:
        """Ten times faster than reading the rows, but it copies the file, and not every SQLite has dbstat."""
        digests: dict[str, int] = {}
        if not 1_000_000 < self._path.stat().st_size < 150_000_000:
            return digests
        with suppress(*self.errors), self.transaction("BEGIN"):
            pages = self.query("SELECT name, pgoffset, pgsize FROM dbstat")
            image = self.session.connection.serialize()
            for name, offset, size in pages:
                digests[name] = zlib.crc32(image[offset : offset + size], digests.get(name, 0))
        return digests

    def describe(self) -> dict[str, Layout]:
        layouts = {}
        for (table,) in self.query(_TABLES):
            layout = Layout(self.quote(table))
            columns = self.query("SELECT name, upper(type), pk, hidden FROM pragma_table_xinfo(?)", table)
            layout.columns = [
                Column(name, self.quote(name), "?", is_computed=hidden > 1) for name, *_, hidden in columns
            ]
            key = {name: kind for name, kind, is_key, _ in columns if is_key}
            layout.key = list(key)
            if list(key.values()) == ["INTEGER"]:
                layout.generated_key = layout.key[0]
            elif self._has_rowid(table, layout):
                layout.hidden = "_rowid_"
            layouts[table] = layout
        return layouts

    def _has_rowid(self, table: str, layout: Layout) -> bool:
        """A table WITHOUT ROWID is an index."""
        if any(column.name.lower() == "_rowid_" for column in layout.columns):
            return False
        return not self.query("SELECT 1 FROM pragma_index_info(?)", table)

    def stamps(self) -> dict[str, Hashable]:
        [(by_others, own)] = self.query("SELECT data_version, total_changes() FROM pragma_data_version")
        version = (self._openings, by_others, own)
        return {name: self._page_digests.get(name, version) for (name,) in self.query(_TABLES)}

    def checksum(self, layout: Layout) -> Hashable:
        digest = hashlib.sha256()
        with self.session.exec_driver_sql(layout.select) as result:
            while rows := result.cursor.fetchmany(2000):
                digest.update(marshal.dumps(list(rows), 2))  # later formats depend on the identity of objects
        return digest.digest()

    def references(self, table: str) -> list[Reference]:
        references: dict[Hashable, Reference] = {}
        rows = self.query(
            """SELECT child.name, k.id, k."from", target.name
            FROM sqlite_master child, pragma_foreign_key_list(child.name) k, pragma_table_info(k."table") target
            WHERE k."table" = ? COLLATE NOCASE
                AND coalesce(target.name = k."to" COLLATE NOCASE, target.pk = k.seq + 1)""",
            table,
        )
        for child, number, column, target in rows:
            references.setdefault((child, number), Reference(self.quote(child), {})).columns[column] = target
        return list(references.values())

    def is_exactly(self, column: Column, value: object) -> str:  # noqa: ARG002
        return f"{column.read} IS ? COLLATE BINARY"

    def try_to_apply(self, change: Change) -> bool:
        """An inserted row gets its old rowid, unless a row that stays has taken it."""
        rowid = hidden_part(change.after)
        if rowid is None or rowid == hidden_part(change.before):
            return super().try_to_apply(change)
        if change.before is not None:  # rows may have swapped their rowids, so all are deleted first
            return False
        if not super().try_to_apply(change):
            return False
        source = self.layouts[change.table].source
        self.query(f"UPDATE OR IGNORE {source} SET _rowid_ = ? WHERE _rowid_ = last_insert_rowid()", rowid)
        return True

    def statement(self, change: Change) -> tuple[str, list[object]]:
        """Override a table's ON CONFLICT REPLACE, which would delete other rows."""
        statement, values = super().statement(change)
        return re.sub(r"^(INSERT|UPDATE)", r"\1 OR ABORT", statement), values

    def has_trigger(self, table: str) -> bool:
        triggers = "sqlite_master WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE"
        return bool(self.query(f"SELECT 1 FROM {triggers}", table))

    def obstacle(self, table: str) -> str:
        virtual = "SELECT 1 FROM sqlite_master WHERE type = 'table' AND rootpage = 0 AND name = ?"
        if self.query(virtual, table.rpartition("_")[0]):  # one leftover row would corrupt a full-text index
            return "it is part of a virtual table"
        if self.query("SELECT 1 FROM pragma_table_xinfo(?) WHERE lower(name) = '_rowid_'", table):
            return "it has a column named _rowid_"
        return "it has a trigger" if self.has_trigger(table) else ""

    @contextmanager
    def blocked(self, table: str) -> Iterator[None]:
        argv = [sys.executable, "-I", "-S", "-c", _HOLD_LOCK, str(self._path)]
        with Popen(argv, stdin=PIPE, stdout=PIPE, stderr=DEVNULL, bufsize=0, **detached()) as self._holder:
            assert self._holder.stdout is not None
            if not self._holder.stdout.readline():
                raise LockBusyError(f"cannot lock {table}: a transaction stays open")
            yield

    def renew(self) -> None:
        assert self._holder.stdin is not None
        self._holder.stdin.write(b".")

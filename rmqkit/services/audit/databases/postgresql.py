"""PostgreSQL 14 and later."""

from __future__ import annotations

import re
import socket
import zlib
from collections.abc import Collection, Hashable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from rmqkit.errors import DatabaseError
from rmqkit.services.audit import waits
from rmqkit.services.audit.databases.address import Address
from rmqkit.services.audit.databases.database import LOCK_TIMEOUT_S, ServerDatabase, Version
from rmqkit.services.audit.databases.sql import ROWS_PER_PART, Column, Layout, SqlDatabase

_AUDIT_LOCK: Final = zlib.crc32(b"rmqkit audit")
_SETTINGS: Final = (
    f"SET lock_timeout = '{LOCK_TIMEOUT_S}s'",
    "SET extra_float_digits = 3",
    "SET DateStyle = ISO",
    "SET jit = off",
    "SET row_security = off",  # an error is better than hidden rows
)
_NATIVE_TYPES: Final = frozenset({"smallint", "integer", "bigint", "boolean", "bytea"})
_COLUMNS: Final = """
    SELECT nspname, relname, attname, format_type(atttypid, atttypmod), attgenerated <> '',
        EXISTS (SELECT FROM pg_constraint WHERE conrelid = c.oid AND contype = 'p' AND attnum = ANY (conkey)),
        atttypmod < 0 AND (SELECT typoutput = 'bpcharout'::regproc AND typtypmod < 0 FROM pg_type WHERE oid = atttypid)
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid
    WHERE relkind = 'r' AND nspname !~ '^(pg_|information_schema$)' AND attnum > 0 AND NOT attisdropped
    ORDER BY c.oid, attnum"""
_WAITING: Final = """
    SELECT pid, wait_event, pg_blocking_pids(pid) FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND pg_blocking_pids(pid) <> '{}'"""
_SCHEMAS: Final = "SELECT oid, nspname FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$)'"


class PostgreSql(SqlDatabase, ServerDatabase):
    insert_option = "OVERRIDING SYSTEM VALUE"
    lock_table = "COMMIT; BEGIN; LOCK TABLE {} IN SHARE MODE"

    def connect(self) -> None:
        # Host and port are always given, so that PGHOST, PGHOSTADDR, PGPORT and PGSERVICE have no say.
        host = self.address.host
        port = self.address.port
        addresses = [str(address[0]) for *_, address in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        self.open(
            "postgresql+psycopg",
            _SETTINGS,
            host=",".join([host] * len(addresses)),
            hostaddr=",".join(addresses),
            connect_timeout=round(waits.LONG_WAIT_S),
            prepare_threshold=None,
        )

    def describe(self) -> dict[str, Layout]:
        layouts: dict[str, Layout] = {}
        for schema, table, name, kind, is_computed, is_key, has_spaces in self.query(_COLUMNS):
            label = table if schema == "public" else f"{schema}.{table}"
            layout = layouts.setdefault(label, Layout(f"ONLY {self.quote(schema)}.{self.quote(table)}"))
            # Every type can be read back from its text.
            read = self.quote(name) if kind in _NATIVE_TYPES else f"{self.quote(name)}::text"
            if has_spaces:  # a cast drops those at the end, and only a type with a length adds them again
                read = f"textin(bpcharout({self.quote(name)}))"
            is_decimal = re.fullmatch(r"numeric(\(.*\))?|real|double precision", kind) is not None
            layout.columns.append(Column(name, read, f"%s::{kind}", is_computed=is_computed, is_decimal=is_decimal))
            if is_key:
                layout.key.append(name)
        return layouts

    def stamps(self) -> dict[str, Hashable]:
        [(transactions,)] = self.query("SELECT pg_current_snapshot()::text")
        return dict.fromkeys(self.layouts, transactions)

    def checksum(self, layout: Layout) -> Hashable:
        # Each version of a row has the id of the transaction that wrote it.
        digest = "hashtidextended(ctid, xmin::text::bigint)"
        return tuple(self.query(f"SELECT count(*), sum({digest}) FROM {layout.source}")[0])

    def stream(self, layout: Layout) -> Iterator[list[Any]]:
        with self.transaction("BEGIN READ ONLY"):
            self.query(f"DECLARE all_rows CURSOR FOR {layout.select}")
            while rows := self.query(f"FETCH {ROWS_PER_PART} FROM all_rows"):
                yield list(map(tuple, rows))

    @contextmanager
    def without_triggers(self, tables: Collection[str]) -> Iterator[None]:
        """Without the lock, an update that waits for a deleted row would miss the inserted one."""
        with self.transaction("BEGIN"):
            self.query("SET LOCAL session_replication_role = replica")
            self.query(f"LOCK TABLE {', '.join(self.layouts[table].source for table in tables)} IN EXCLUSIVE MODE")
            always = self.query("SELECT tgrelid::regclass::text, tgname FROM pg_trigger WHERE tgenabled = 'A'")
            for table, trigger in always:
                self.query(f"ALTER TABLE {table} ENABLE TRIGGER {self.quote(trigger)}")
            yield

    def waiters(self) -> list[int]:
        locker = self.locker.exec_driver_sql("SELECT pg_backend_pid()").scalar()
        return [pid for pid, lock, holders in self.query(_WAITING) if lock == "relation" and locker in holders]

    def held(self) -> int:
        return len(self.query(_WAITING))

    def kill(self, session: int) -> None:
        self.query(f"SELECT pg_cancel_backend({session})")

    def has_open_transaction(self) -> bool:
        idle = "datname = current_database() AND state = 'idle in transaction' AND backend_xid IS NOT NULL"
        return bool(self.query(f"SELECT 1 FROM pg_stat_activity WHERE {idle}"))

    def use_count(self) -> int:
        return int(self.query("SELECT sessions FROM pg_stat_database WHERE datname = current_database()")[0][0])

    # ---- the server --------------------------------------------------------------------------------------------------

    def version(self) -> Version:
        return Version.parse("postgres", self.query("SHOW server_version")[0][0])

    def settings(self) -> list[str]:
        names = ("default_transaction_isolation", "search_path", "timezone")
        return [f"--{name}={self.query(f'SHOW {name}')[0][0]}" for name in names]

    def create(self, addresses: Sequence[Address]) -> None:
        for address in addresses:
            verb = "ALTER" if self.query("SELECT 1 FROM pg_roles WHERE rolname = %s", address.user) else "CREATE"
            password = address.password.replace("'", "''").replace("%", "%%")
            self.query(f"{verb} USER {self.quote(address.user)} SUPERUSER PASSWORD '{password}'")
            if not self.query("SELECT 1 FROM pg_database WHERE datname = %s", address.name):
                self.query(f"CREATE DATABASE {self.quote(address.name)}")

    def check_copyable(self) -> None:
        if self.query("SELECT 1 FROM pg_foreign_server"):
            what = f"cannot copy {self.address}: experiments could write to its foreign servers"
            raise DatabaseError(what, hint="start from SQL files (--db-init)")

    def neighbours(self) -> set[str]:
        names = {name for (name,) in self.query("SELECT datname FROM pg_database WHERE NOT datistemplate")}
        return names - {"postgres"}

    def is_administrator(self) -> bool:
        return bool(self.query("SHOW is_superuser")[0][0] == "on")

    def claim(self) -> bool:
        return bool(self.query("SELECT pg_try_advisory_lock(%s)", _AUDIT_LOCK)[0][0])

    def contents(self) -> set[str]:
        rows = self.query(
            f"""SELECT relname FROM pg_class JOIN ({_SCHEMAS}) own ON own.oid = relnamespace WHERE relkind <> 'i'
            UNION SELECT proname FROM pg_proc JOIN ({_SCHEMAS}) own ON own.oid = pronamespace"""
        )
        return {name for (name,) in rows}

    def clear(self) -> None:
        with self.transaction("BEGIN"):
            for _, schema in self.query(_SCHEMAS):
                self.query(f"DROP SCHEMA {self.quote(schema)} CASCADE")
            self.query("CREATE SCHEMA public")
            self.query("GRANT ALL ON SCHEMA public TO PUBLIC")
            for objects in ("TABLES", "SEQUENCES"):  # the service may have an account of its own
                self.query(f"ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON {objects} TO PUBLIC")

"""PostgreSQL 14 and later."""

from __future__ import annotations

import re
import socket
import zlib
from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from decimal import Decimal
from typing import Any, Final

import sqlalchemy as sa

from rmqkit.audit.databases.database import LEASE_S, LOCK_TIMEOUT_S, Session
from rmqkit.audit.databases.sql import Column, Layout, Reference, SqlDatabase
from rmqkit.audit.state import Change
from rmqkit.errors import RowChangedError

_AUDIT_LOCK: Final = zlib.crc32(b"rmqkit audit")
_SETTINGS: Final = (
    f"SET lock_timeout = '{LOCK_TIMEOUT_S}s'",
    f"SET idle_in_transaction_session_timeout = '{LEASE_S}s'",
    "SET extra_float_digits = 3",
    "SET DateStyle = ISO",
    "SET jit = off",
    "SET row_security = off",  # an error is better than hidden rows
)
_NATIVE_TYPES: Final = frozenset({"smallint", "integer", "bigint", "boolean", "bytea"})
_COLUMNS: Final = """
    SELECT c.oid::regclass::text, nspname, relname, attname, format_type(atttypid, atttypmod), attgenerated <> '',
        EXISTS (SELECT FROM pg_constraint WHERE conrelid = c.oid AND contype = 'p' AND attnum = ANY (conkey)),
        attidentity <> '' OR atthasdef,
        atttypmod < 0 AND (SELECT typoutput = 'bpcharout'::regproc AND typtypmod < 0 FROM pg_type WHERE oid = atttypid)
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid
    WHERE relkind = 'r' AND nspname !~ '^(pg_|information_schema$)' AND attnum > 0 AND NOT attisdropped
        AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT, INSERT, UPDATE, DELETE')
    ORDER BY c.oid, attnum"""
_REFERENCES: Final = """
    SELECT conrelid::regclass::text, json_object_agg(own.attname, target.attname)
    FROM pg_constraint c, unnest(conkey, confkey) AS pair (own, target), pg_attribute own, pg_attribute target
    WHERE confrelid = %s::regclass AND (own.attrelid, own.attnum) = (conrelid, pair.own)
        AND (target.attrelid, target.attnum) = (confrelid, pair.target)
    GROUP BY c.oid, conrelid"""


class PostgreSql(SqlDatabase):
    one_row = "ctid = (SELECT ctid FROM {source} WHERE {condition} LIMIT 1)"
    insert_option = "OVERRIDING SYSTEM VALUE"

    def connect(self, *, allow_writes: bool) -> None:
        self.check_options(self.url.query, {"password"})
        # Host and port are always given, so that PGHOST, PGHOSTADDR, PGPORT and PGSERVICE have no say.
        host = self.url.host or "localhost"
        if allow_writes:
            self.check_local(host)
        port = self.url.port or 5432
        addresses = [str(address[0]) for *_, address in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        self.open(
            self.url.set(drivername="postgresql+psycopg", port=port),
            _SETTINGS,
            host=",".join([host] * len(addresses)),
            hostaddr=",".join(addresses),
            connect_timeout=10,
            prepare_threshold=None,
        )
        self._relations: dict[str, str] = {}  # names, because a table that is created anew gets another OID
        self._is_superuser = self.query("SHOW is_superuser")[0][0] == "on"
        if allow_writes:
            [(is_replicated,)] = self.query(
                """SELECT pg_is_in_recovery() OR EXISTS (SELECT FROM pg_stat_replication)
                OR EXISTS (SELECT FROM pg_replication_slots) OR EXISTS (SELECT FROM pg_stat_subscription)"""
            )
            if is_replicated:
                raise self.refusal("it is replicated")
            if not self.query("SELECT pg_try_advisory_lock(%s)", _AUDIT_LOCK)[0][0]:
                raise self.refusal("another audit is using it")

    def query(self, statement: str, *values: object) -> Sequence[Any]:
        """Numbers go back as the text that they came as. The type numeric has no -0."""
        return super().query(statement, *(str(value) if isinstance(value, Decimal) else value for value in values))

    def describe(self) -> dict[str, Layout]:
        layouts: dict[str, Layout] = {}
        for relation, schema, table, name, kind, is_computed, is_key, has_default, has_spaces in self.query(_COLUMNS):
            label = table if schema == "public" else f"{schema}.{table}"
            self._relations[label] = relation
            layout = layouts.setdefault(label, Layout(f"ONLY {self.quote(schema)}.{self.quote(table)}"))
            # Every type can be read back from its text.
            read = self.quote(name) if kind in _NATIVE_TYPES else f"{self.quote(name)}::text"
            if has_spaces:  # a cast drops those at the end, and only a type with a length adds them again
                read = f"textin(bpcharout({self.quote(name)}))"
            is_decimal = re.fullmatch(r"numeric(\(.*\))?|real|double precision", kind) is not None
            layout.columns.append(Column(name, read, f"%s::{kind}", is_computed=is_computed, is_decimal=is_decimal))
            if is_key:
                layout.key.append(name)
            if is_key and has_default and not layout.generated_key:
                layout.generated_key = name
        return layouts

    def stamps(self) -> dict[str, Hashable]:
        [(transactions,)] = self.query("SELECT pg_current_snapshot()::text")
        return dict.fromkeys(self.layouts, transactions)

    def checksum(self, layout: Layout) -> Hashable:
        # Each version of a row has the id of the transaction that wrote it.
        digest = "hashtidextended(ctid, xmin::text::bigint)"
        return tuple(self.query(f"SELECT count(*), sum({digest}) FROM {layout.source}")[0])

    def stream(self, layout: Layout, size: int) -> Iterator[list[Any]]:
        with self.transaction("BEGIN READ ONLY"):
            self.query(f"DECLARE all_rows CURSOR FOR {layout.select}")
            while rows := self.query(f"FETCH {size} FROM all_rows"):
                yield list(map(tuple, rows))

    def references(self, table: str) -> list[Reference]:
        return [Reference(source, columns) for source, columns in self.query(_REFERENCES, self._relations[table])]

    def is_exactly(self, column: Column, value: object) -> str:
        placeholder = "%s" if isinstance(value, str) else column.write
        return f'{column.read}::text COLLATE "C" IS NOT DISTINCT FROM {placeholder}::text'

    def has_trigger(self, table: str) -> bool:
        rows = self.query(
            """SELECT 1 FROM pg_class c WHERE oid = %s::regclass AND (relhasrules OR EXISTS (
                SELECT FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal AND tgenabled::text = ANY (%s)))""",
            self._relations[table],
            ["A", "R"] if self._is_superuser else ["A", "O"],
        )
        return bool(rows)

    def obstacle(self, table: str) -> str:
        if self.has_trigger(table):
            return "it has a trigger or a rule"
        [(has_rights,)] = self.query(
            """SELECT has_table_privilege(oid, 'INSERT') AND has_table_privilege(oid, 'UPDATE')
                AND has_table_privilege(oid, 'DELETE')
            FROM pg_class WHERE oid = %s::regclass""",
            self._relations[table],
        )
        return "" if has_rights else "the account lacks one of the privileges INSERT, UPDATE and DELETE"

    def apply_all(self, changes: Sequence[Change], references: Mapping[str, list[Reference]]) -> None:
        """Only a superuser can switch off triggers and foreign keys. Others need an order in which nothing cascades."""
        if self._is_superuser:
            self.query("SET LOCAL session_replication_role = replica")
            super().apply_all(changes, references)
            return
        self.query("SET CONSTRAINTS ALL DEFERRED")
        pending = list(changes)
        while pending:
            left = []
            for change in pending:
                if self.is_referred_to(change, references[change.table]) or not self.try_to_apply(change):
                    left.append(change)  # noqa: PERF401 - the condition writes
            if len(left) == len(pending):
                left = self._break_cycle(left, references)
            pending = left[::-1]

    def _break_cycle(self, changes: list[Change], references: Mapping[str, list[Reference]]) -> list[Change]:
        """Return what is left to do. Of rows that have swapped unique values, one is deleted and inserted later."""
        for change in changes:
            removal = Change(change.table, change.key, change.before, None)
            if change.before is None or change.after is None or self.is_referred_to(removal, references[change.table]):
                continue
            if self.try_to_apply(removal):
                others = [other for other in changes if other is not change]
                return [*others, Change(change.table, change.key, None, change.after)]
        inserts = [change for change in changes if change.before is None]
        if inserts:
            with suppress(sa.exc.IntegrityError):
                self._insert_together(inserts)
                return [change for change in changes if change.before is not None]
        raise RowChangedError(f"a constraint or a row that refers to it keeps a row of {changes[0].table} in place")

    def _insert_together(self, inserts: list[Change]) -> None:
        """Foreign keys are checked at the end of a statement, so the rows of one statement may refer to each other."""
        parts = []
        values = []
        for index, change in enumerate(inserts):
            statement, row = self.statement(change)
            parts.append(f"insert_{index} AS ({statement})")
            values += row
        self.query(f"WITH {', '.join(parts)} SELECT 1", *values)

    def blocked(self, table: str) -> AbstractContextManager[None]:
        lock = ["BEGIN", f"LOCK TABLE {self.layouts[table].source} IN SHARE MODE"]
        self._blocked_table = table
        self.locker.rollback()
        self._locker_pid = self.locker.exec_driver_sql("SELECT pg_backend_pid()").scalar()
        return self.locked(table, lock=lock, unlock=["ROLLBACK"])

    def advance(self) -> None:
        source = self.layouts[self._blocked_table].source
        self.lock(self._blocked_table, [f"COMMIT; BEGIN; LOCK TABLE {source} IN SHARE MODE"])

    def waiters(self) -> list[int]:
        rows = self.query(
            """SELECT pid FROM pg_stat_activity
            WHERE backend_type = 'client backend' AND %s = ANY (pg_blocking_pids(pid))""",
            self._locker_pid,
        )
        return [pid for (pid,) in rows]

    def kill(self, session: int) -> None:
        self.query(f"SELECT pg_cancel_backend({session})")

    def sessions(self) -> list[Session]:
        rows = self.query(
            r"""SELECT pid, nullif(client_port, -1), coalesce(extract(epoch FROM now() - state_change), 0)::float,
                state IS NOT NULL AND query !~* '^\s*(select|show|set|$)'
            FROM pg_stat_activity WHERE datname = current_database() AND usename IS NOT NULL AND leader_pid IS NULL"""
        )
        return [Session(*row) for row in rows]

    def connection_counts(self) -> tuple[int, int]:
        [(total,)] = self.query("SELECT sessions FROM pg_stat_database WHERE datname = current_database()")
        return total, 0  # every account sees all sessions

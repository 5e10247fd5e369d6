"""MySQL and MariaDB."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Hashable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

import sqlalchemy as sa
from pymysql.constants import FIELD_TYPE
from pymysql.converters import conversions

from rmqkit.audit.databases.database import LEASE_S, LOCK_TIMEOUT_S, Session
from rmqkit.audit.databases.sql import Column, Layout, Reference, SqlDatabase

# As text, zero dates and negative times survive.
_AS_TEXT: Final = (FIELD_TYPE.DATE, FIELD_TYPE.DATETIME, FIELD_TYPE.TIMESTAMP, FIELD_TYPE.TIME, FIELD_TYPE.NEWDECIMAL)
_LEASE: Final = f"SET wait_timeout = {LEASE_S}"
_NO_LEASE: Final = "SET wait_timeout = 28800"
_SETTINGS: Final = (
    f"SET lock_wait_timeout = {LOCK_TIMEOUT_S}, innodb_lock_wait_timeout = {LOCK_TIMEOUT_S}, foreign_key_checks = 0",
    "SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES' /*!80003 , information_schema_stats_expiry = 0 */",
    "SET time_zone = '+00:00'",  # in local time, one hour occurs twice when summer time ends
    _NO_LEASE,
)
_TABLES: Final = """FROM information_schema.tables
    WHERE table_schema = DATABASE() AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')"""


class MySql(SqlDatabase):
    one_row = "{condition} LIMIT 1"
    stamps_each_table = True

    def connect(self, *, allow_writes: bool) -> None:
        self.check_options(self.url.query, {"unix_socket", "charset"})
        if allow_writes:
            self.check_local(self.url.host or "localhost")
        url = self.url.set(drivername="mysql+pymysql").update_query_dict({"charset": "utf8mb4"})
        url = url.set(password=url.password or os.environ.get("MYSQL_PWD"))
        converters = {kind: convert for kind, convert in conversions.items() if kind not in _AS_TEXT}
        self.open(url, _SETTINGS, conv=converters, connect_timeout=10, read_timeout=60)
        self._last_writes: dict[str, Hashable] = {}
        self._written: set[str] = set()
        if allow_writes:
            if self._is_replicated():
                raise self.refusal("it is replicated or read-only")
            if not self.query("SELECT GET_LOCK(%s, 1)", f"rmqkit {self.name}"[:64])[0][0]:
                raise self.refusal("another audit is using it")

    def _is_replicated(self) -> bool:
        """MariaDB tells every account about its replicas, MySQL only one with the right PROCESS."""
        signs = self._status(
            "Slaves_connected",
            "Slaves_running",
            "wsrep_cluster_size",
            "Com_change_master",
            "Com_change_replication_source",
            "Com_group_replication_start",
        )
        if any(signs.values()) or self.query("SELECT 1 FROM DUAL WHERE @@read_only NOT IN ('0', 'OFF')"):
            return True
        threads = "SELECT 1 FROM information_schema.processlist WHERE command LIKE %s"
        if self.query(threads, "Binlog Dump%"):
            return True
        with suppress(sa.exc.DBAPIError):
            return bool(self.query("SHOW REPLICA STATUS"))
        return False

    def _status(self, *names: str) -> dict[str, int]:
        return {name: int(value) for name, value in self.query("SHOW GLOBAL STATUS WHERE variable_name IN %s", names)}

    def describe(self) -> dict[str, Layout]:
        layouts = {name: Layout(self.quote(name)) for (name,) in self.query(f"SELECT table_name {_TABLES}")}
        columns = self.query(
            """SELECT table_name, column_name, data_type, column_key, LOWER(extra), generation_expression
            FROM information_schema.columns WHERE table_schema = DATABASE() ORDER BY ordinal_position"""
        )
        for table, name, kind, key, extra, expression in columns:
            if table not in layouts:
                continue
            # The server prints only six digits of a FLOAT.
            read = self.quote(name) + {"float": " + 0e0", "bit": " + 0"}.get(kind, "")
            column = Column(
                name,
                read,
                "%s",
                is_computed=bool(expression),
                is_auto_updated="on update" in extra,
                is_decimal=kind == "decimal",
            )
            layouts[table].columns.append(column)
            if key == "PRI":
                layouts[table].key.append(name)
            if "auto_increment" in extra:
                layouts[table].generated_key = name
        return layouts

    def stamps(self) -> dict[str, Hashable]:
        """UPDATE_TIME has whole seconds, so it shows only the first write. After that, the checksum decides."""
        stamps: dict[str, Hashable] = {}
        tables = self.query(
            f"SELECT table_name, engine, update_time, create_time, table_rows, update_time >= NOW() {_TABLES}"
        )
        must_wait = False
        for name, engine, updated_at, created_at, rows, is_recent in tables:
            last_write = (updated_at, created_at, rows == 0)
            if is_recent and name not in self._last_writes:
                must_wait = True
            if self._last_writes.setdefault(name, last_write) != last_write or engine != "InnoDB":
                self._written.add(name)
            stamps[name] = object() if name in self._written else last_write
        if must_wait:
            time.sleep(1.05)  # a write after the first reading must fall into a later second
        return stamps

    def checksum(self, layout: Layout) -> Hashable:
        # CHECKSUM TABLE is unstable for JSON and generated columns. The square makes CRC32 non-linear.
        values = ", ".join(f"IFNULL(CRC32(CAST({column.read} AS BINARY)), -1)" for column in layout.columns)
        digest = f"CAST(CRC32(CONCAT_WS(',', {values})) AS UNSIGNED)"
        return tuple(self.query(f"SELECT count(*), SUM({digest} * {digest}) FROM {layout.source}")[0])

    def references(self, table: str) -> list[Reference]:
        references: dict[Hashable, Reference] = {}
        rows = self.query(
            """SELECT table_schema, table_name, constraint_name, column_name, referenced_column_name
            FROM information_schema.key_column_usage
            WHERE referenced_table_schema = DATABASE() AND referenced_table_name = %s""",
            table,
        )
        for schema, child, constraint, column, target in rows:
            source = f"{self.quote(schema)}.{self.quote(child)}"
            references.setdefault((source, constraint), Reference(source, {})).columns[column] = target
        return list(references.values())

    def is_exactly(self, column: Column, value: object) -> str:
        if isinstance(value, str):
            return f"CAST(CONVERT({column.read} USING utf8mb4) AS BINARY) = %s"
        return f"{column.read} <=> %s"

    def has_trigger(self, table: str) -> bool:
        triggers = "information_schema.triggers WHERE event_object_schema = DATABASE() AND event_object_table = %s"
        return bool(self.query(f"SELECT 1 FROM {triggers}", table))

    def _has_lossy_text(self, table: str) -> bool:
        """The server sends a user-defined character of GBK, for example, as a question mark."""
        columns = self.query(
            """SELECT column_name, character_set_name FROM information_schema.columns
            WHERE table_schema = DATABASE() AND table_name = %s AND LEFT(character_set_name, 3) <> 'utf'""",
            table,
        )
        for name, charset in columns:
            column = self.quote(name)
            converted = f"CONVERT(CONVERT({column} USING utf8mb4) USING {charset})"
            differs = f"CAST({converted} AS BINARY) <> CAST({column} AS BINARY)"
            if self.query(f"SELECT 1 FROM {self.quote(table)} WHERE {differs} LIMIT 1"):
                return True
        return False

    def _has_huge_row(self, table: str) -> bool:
        """An update has the old and the new row, and escaping can double the size of each."""
        layout = self.layouts[table]
        size = " + ".join(f"IFNULL(LENGTH({column.read}), 0)" for column in layout.columns)
        return bool(self.query(f"SELECT 1 FROM {layout.source} WHERE {size} > @@max_allowed_packet / 5 LIMIT 1"))

    def obstacle(self, table: str) -> str:
        [(engine, kind)] = self.query(f"SELECT engine, table_type {_TABLES} AND table_name = %s", table)
        if engine != "InnoDB" or kind != "BASE TABLE":
            return "it is not a plain InnoDB table"
        if self.has_trigger(table):
            return "it has a trigger"
        if self._has_lossy_text(table):
            return "it has text that changes when it is converted to Unicode and back"
        if self._has_huge_row(table):
            return "it has a row that is larger than a fifth of max_allowed_packet"
        missing = {"INSERT", "UPDATE", "DELETE", "LOCK TABLES", "TRIGGER"}  # without the last, triggers are invisible
        for (grant,) in self.query("SHOW GRANTS"):
            rights, _, rest = grant.removeprefix("GRANT ").partition(" ON ")
            schema, _, name = rest.partition(" TO ")[0].replace("`", "").rpartition(".")
            if name in ("*", table) and self.query("SELECT DATABASE() LIKE %s", schema.replace("*", "%"))[0][0]:
                if rights == "ALL PRIVILEGES":
                    return ""
                missing -= set(rights.split(", "))
        return f"the account lacks the privileges {', '.join(sorted(missing))}" if missing else ""

    @contextmanager
    def transaction(self, begin: str) -> Iterator[None]:
        self.query(_LEASE)
        try:
            with super().transaction(begin):
                yield
        finally:
            with suppress(*self.errors):
                self.query(_NO_LEASE)

    @contextmanager
    def blocked(self, table: str) -> Iterator[None]:
        self._blocked_table = table
        lock = [_LEASE, f"LOCK TABLES {self.layouts[table].source} READ"]
        with self.locked(table, lock=lock, unlock=["UNLOCK TABLES", _NO_LEASE]):
            yield

    def advance(self) -> None:
        self.lock(self._blocked_table, [f"LOCK TABLES {self.layouts[self._blocked_table].source} READ"])

    def waiters(self) -> list[int]:
        # An ordinary account cannot see for which lock a session waits, so the statement must name the table.
        rows = self.query(
            "SELECT id, db, info FROM information_schema.processlist WHERE state LIKE %s", "Waiting for table%lock"
        )
        return [
            session
            for session, schema, statement in rows
            if _mentions(statement, self._blocked_table) and (schema == self.name or _mentions(statement, self.name))
        ]

    def kill(self, session: int) -> None:
        with suppress(sa.exc.OperationalError):  # it has ended
            self.query(f"KILL QUERY {session}")

    def sessions(self) -> list[Session]:
        sessions = []
        rows = self.query("SELECT id, host, time, db FROM information_schema.processlist WHERE command <> 'Daemon'")
        for session, host, idle_s, schema in rows:
            port = host.rpartition(":")[2]
            sessions.append(Session(session, int(port) if port.isdigit() else None, idle_s, schema == self.name))
        return sessions

    def pings(self) -> int:
        return sum(self._status("Com_admin_commands", "Aborted_connects").values())

    def connection_counts(self) -> tuple[int, int]:
        status = self._status("Connections", "Threads_connected")
        return status["Connections"], status["Threads_connected"]


def _mentions(statement: str | None, name: str) -> bool:
    return re.search(rf"(?<!\w){re.escape(name)}(?!\w)", statement or "", re.IGNORECASE) is not None

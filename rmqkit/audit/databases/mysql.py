"""MySQL and MariaDB."""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Collection, Hashable, Sequence
from contextlib import AbstractContextManager, suppress
from typing import Final

import sqlalchemy as sa
from pymysql.constants import FIELD_TYPE
from pymysql.converters import conversions

from rmqkit.audit.databases.database import LOCK_TIMEOUT_S
from rmqkit.audit.databases.sql import Column, Layout, SqlDatabase

# As text, zero dates and negative times survive.
_AS_TEXT: Final = (FIELD_TYPE.DATE, FIELD_TYPE.DATETIME, FIELD_TYPE.TIMESTAMP, FIELD_TYPE.TIME, FIELD_TYPE.NEWDECIMAL)
_SQL_MODE: Final = "SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES'"
_SETTINGS: Final = (
    f"SET lock_wait_timeout = {LOCK_TIMEOUT_S}, innodb_lock_wait_timeout = {LOCK_TIMEOUT_S}, foreign_key_checks = 0",
    "SET @rmqkit = 1 /*!80003 , information_schema_stats_expiry = 0 */",
    "SET time_zone = '+00:00'",  # in local time, one hour occurs twice when summer time ends
    _SQL_MODE,
)
_TABLES: Final = """FROM information_schema.tables
    WHERE table_schema = DATABASE() AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')"""
_TRIGGERS: Final = """
    SELECT event_object_table, trigger_name, CONCAT(action_timing, ' ', event_manipulation), sql_mode, action_statement
    FROM information_schema.triggers WHERE trigger_schema = DATABASE() ORDER BY action_order"""


class MySql(SqlDatabase):
    def connect(self) -> None:
        url = self.url.set(drivername="mysql+pymysql").update_query_dict({"charset": "utf8mb4"})
        url = url.set(password=url.password or os.environ.get("MYSQL_PWD"))
        converters = {kind: convert for kind, convert in conversions.items() if kind not in _AS_TEXT}
        self.open(url, _SETTINGS, conv=converters, connect_timeout=10, read_timeout=60)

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
            column = Column(name, read, "%s", is_computed=bool(expression), is_decimal=kind == "decimal")
            layouts[table].columns.append(column)
            if key == "PRI":
                layouts[table].key.append(name)
            if "auto_increment" in extra:
                layouts[table].generated_key = name
        return layouts

    def stamps(self) -> dict[str, Hashable]:
        """UPDATE_TIME has whole seconds, and can be the start of a transaction. So only an old one is reliable."""
        [(*_, status)] = self.query("SHOW ENGINE INNODB STATUS")  # unlike INNODB_TRX, it is not cached
        oldest_s = max(map(int, re.findall(r"ACTIVE \D*(\d+) sec", status)), default=0)
        tables = self.query(
            f"""SELECT table_name, engine <> 'InnoDB' OR update_time >= NOW() - INTERVAL {oldest_s + 2} SECOND,
            update_time, create_time, table_rows = 0 {_TABLES}"""
        )
        return {name: object() if is_unreliable else tuple(stamp) for name, is_unreliable, *stamp in tables}

    def checksum(self, layout: Layout) -> Hashable:
        """CHECKSUM TABLE adds up a linear digest of each row, so it often misses a transfer between two rows."""
        values = ", ".join(f"IFNULL(CAST({column.read} AS BINARY), x'00')" for column in layout.columns)
        digest = f"CRC32(CRC32(CONCAT_WS(x'1f', {values})))"  # the decimal digits in between make it non-linear
        return tuple(self.query(f"SELECT count(*), SUM({digest}) FROM {layout.source}")[0])

    def without_triggers(self, tables: Collection[str]) -> AbstractContextManager[None]:
        """No setting turns triggers off, so each gets a condition that skips it in rmqkit's sessions."""
        for table, triggers in self._triggers().items():
            if table in tables and any("@rmqkit" not in body for *_, body in triggers):
                self._define_triggers(table, triggers)
        return self.transaction("BEGIN")

    def _triggers(self) -> dict[str, list[Sequence[str]]]:
        triggers = defaultdict(list)
        for table, *trigger in self.query(_TRIGGERS):
            triggers[table].append(trigger)
        return dict(triggers)

    def _define_triggers(self, table: str, triggers: Sequence[Sequence[str]]) -> None:
        self.query(f"LOCK TABLES {self.quote(table)} WRITE")
        try:
            for name, event, mode, body in triggers:
                self.query(f"DROP TRIGGER IF EXISTS {self.quote(name)}")
                head = f"CREATE TRIGGER {self.quote(name)} {event} ON {self.quote(table)} FOR EACH ROW"
                self._define(f"{head} IF @rmqkit IS NULL THEN {body}\n; END IF", mode)
        finally:
            self.query("UNLOCK TABLES")

    def _define(self, definition: str, mode: str) -> None:
        """Create an object that keeps the SQL mode of its session."""
        self.query("SET sql_mode = %s", mode)
        try:
            self.query(definition.replace("%", "%%"))
        finally:
            self.query(_SQL_MODE)

    def blocked(self, table: str) -> AbstractContextManager[None]:
        self._blocked_table = table
        return self.locked(table, lock=[f"LOCK TABLES {self.layouts[table].source} READ"], unlock=["UNLOCK TABLES"])

    def advance(self) -> None:
        self.lock(self._blocked_table, [f"LOCK TABLES {self.layouts[self._blocked_table].source} READ"])

    def waiters(self) -> list[int]:
        rows = self.query(
            """SELECT id FROM information_schema.processlist
            WHERE state LIKE 'Waiting for table%%lock' AND (db = DATABASE() OR LOCATE(DATABASE(), info))"""
        )
        return [session for (session,) in rows]

    def kill(self, session: int) -> None:
        with suppress(sa.exc.OperationalError):  # it has ended
            self.query(f"KILL QUERY {session}")

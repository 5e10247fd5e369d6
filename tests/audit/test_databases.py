"""What every kind of database must do for an audit, on real servers."""

import gzip
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path

import database_servers
import psutil
import pytest
import redis
import sqlalchemy as sa

from rmqkit.audit.databases import Databases
from rmqkit.audit.state import diff
from rmqkit.errors import DatabaseError, UnsafeDatabaseError
from rmqkit.system.processes import GuardedProcess
from rmqkit.waiting import Pending, wait_until

SQL = ["mysql", "postgresql", "sqlite"]
SERVERS = ["mysql", "postgresql", "redis_db"]
ALL = [*SQL, "redis_db"]
SERIAL = {"mysql": "INT AUTO_INCREMENT", "postgresql": "INT GENERATED ALWAYS AS IDENTITY", "sqlite": "INTEGER"}


@pytest.fixture(autouse=True)
def short_watches(monkeypatch):
    """These tests connect for each statement, so they always look like visitors."""
    monkeypatch.setattr("rmqkit.audit.databases.restorer._WATCHES_S", [0] * 3)
    monkeypatch.setattr("rmqkit.audit.databases.restorer._HEALTH_CHECK_S", 0)


@pytest.fixture
def db(request, kind):
    account = request.getfixturevalue(kind)
    if kind in SQL:
        account.run(f"CREATE TABLE ledger (id {SERIAL[kind]} PRIMARY KEY, who VARCHAR(40))")
    return account


def long(*values):
    return [pytest.param(value, marks=pytest.mark.long) for value in values]


def insert(kind, who):
    return f"INSERT INTO ledger (who) VALUES ('{who}')" if kind in SQL else f"SET {who} 1"


def entries(kind, db):
    return sorted(who for (who,) in db.run("SELECT who FROM ledger")) if kind in SQL else sorted(db.run("KEYS *"))


def table_of(kind):
    return "ledger" if kind in SQL else "redis"


def until(condition):
    wait_until(lambda: condition() or Pending("not yet"), label="the condition", timeout_s=30)


@contextmanager
def recorded(db, folder, *statements, pids=list, suspended=nullcontext, **options):
    """Record the statements as one step, and yield the databases with the checkpoint before it."""
    with Databases([db.url], folder=folder) as databases:
        databases.check_untouched()
        before = databases.snapshot()
        db.run(*statements)
        after = databases.snapshot(thorough=True)
        assert databases.obstacle(diff(before, after)) == ""
        with databases.writing(steps=[(before, after)], idle=[], pids=pids, suspended=suspended, **options):
            yield databases, before


@contextmanager
def python(code):
    """Run the code in another process, which then stays."""
    env = {**os.environ, "PYTHONPATH": str(Path(database_servers.__file__).parent)}
    argv = [sys.executable, "-c", f"{code}\nprint(flush=True); import time; time.sleep(170)"]
    with GuardedProcess(argv, stdout=subprocess.PIPE, env=env) as process:
        assert process.stdout.readline()
        yield process


ODD_COLUMNS = {
    "mysql": {
        "FLOAT": "1234567",
        "DOUBLE": "0.1e0 + 0.2e0",
        "DECIMAL(30,10)": "12345678901234567890.0000000001",
        "JSON": """'{"a": [1.0, null, "订单"]}'""",
        "BIT(9)": "257",
        "BLOB": "x'00ff27'",
        "DATETIME": "'0000-00-00'",
        "TIME(3)": "'-100:00:00.5'",
        "SET('a','b')": "'a,b'",
        "TEXT CHARACTER SET latin1": "'é%s'",
        "POINT": "POINT(1, 2)",
        "TIMESTAMP(6) NULL ON UPDATE CURRENT_TIMESTAMP(6)": "'2020-01-01'",
    },
    "postgresql": {
        "REAL": "1234567",
        "FLOAT": "'NaN'",
        "FLOAT8": "'-0'",
        "BPCHAR": "'a  '",
        "NUMERIC": "1.10",
        "JSON": """'{"a":  1}'""",
        "JSONB": "'null'",
        "BIT(3)": "B'101'",
        "BYTEA": r"'\x00ff'",
        "TEXT[]": """'{"a,b",NULL}'""",
        "NUMERIC(5,2)[]": "'{1.5}'",
        "TIMESTAMPTZ": "'infinity'",
        "INTERVAL": "'1 month'",
        "CHAR(5)": "'a'",
        "BOOLEAN": "true",
    },
    "sqlite": {"REAL": "0.1 + 0.2", "BLOB": "x'00ff'", "INT": "'text'", "TEXT": "'订单?'"},
}


@pytest.mark.parametrize("kind", SQL)
def test_rows_are_restored_exactly(kind, db, tmp_path):
    odd = ODD_COLUMNS[kind]
    columns = ", ".join(f"c{index} {column}" for index, column in enumerate(odd))
    names = ", ".join(f"c{index}" for index in range(len(odd)))
    rows = ", ".join(f"({number}, {', '.join(odd.values())})" for number in (1, 1, 2))
    computed = "twice INT GENERATED ALWAYS AS (n * 2) STORED"
    db.run(
        "SET sql_mode = ''" if kind == "mysql" else "SELECT 1",
        f"CREATE TABLE odd (id {SERIAL[kind]} PRIMARY KEY, n INT, {columns}, {computed})",
        f"CREATE TABLE keyless (n INT, {columns})",
        "CREATE TABLE words (word VARCHAR(9))",
        "CREATE VIEW numbers AS SELECT n FROM odd",
        "CREATE TABLE parent (name VARCHAR(9) PRIMARY KEY, seat INT UNIQUE)",
        "CREATE TABLE child (name VARCHAR(9), FOREIGN KEY (name) REFERENCES parent (name) ON DELETE CASCADE)",
        f"INSERT INTO odd (n, {names}) VALUES {rows}",
        f"INSERT INTO keyless VALUES {rows}",
        "INSERT INTO words VALUES ('a'), (NULL)",
        "INSERT INTO parent VALUES ('a', 1), ('b', 2), ('c', 3), ('d', 4)",
        "INSERT INTO child VALUES ('a'), ('c')",
    )
    step = [
        "PRAGMA foreign_keys = ON" if kind == "sqlite" else "SELECT 1",
        "DELETE FROM odd WHERE n = 1",
        "UPDATE odd SET n = 3, c0 = 1234568",
        "DELETE FROM keyless WHERE n = 1",
        "INSERT INTO words VALUES ('A'), ('a '), (NULL)",
        "DELETE FROM parent WHERE name = 'c'",
        "UPDATE parent SET seat = 9 WHERE name = 'a'",
        "UPDATE parent SET seat = 1 WHERE name = 'b'",
        "UPDATE parent SET seat = 2 WHERE name = 'a'",
        "UPDATE parent SET name = 'D' WHERE name = 'd'",
        "INSERT INTO parent VALUES ('e', 3)",
        "INSERT INTO child VALUES ('e')",
    ]
    tables = ["child", "keyless", "odd", "parent", "words"]

    def contents():
        everything = {"postgresql": "t::text", "sqlite": "rowid, *", "mysql": "*"}[kind]
        return [sorted(map(repr, db.run(f"SELECT {everything} FROM {table} t"))) for table in tables]

    original = contents()
    with recorded(db, tmp_path, *step) as (databases, before):
        changed = contents()
        assert sorted({change.table for change in diff(before, databases.snapshot())}) == tables
        restored = databases.restore(before)
        assert contents() == original
        assert db.run("SELECT count(*) FROM odd WHERE c0 = " + next(iter(odd.values()))) == [(3,)]
        assert diff(restored, databases.snapshot()) == []
        assert databases.snapshot().tables["ledger"] is before.tables["ledger"]
    assert contents() == changed
    [note] = databases.notes
    assert note.startswith("reverted")
    assert b'["e", 3' in gzip.decompress((tmp_path / "backup-1.jsonl.gz").read_bytes())


@pytest.mark.parametrize(("kind", "column"), [("postgresql", "NUMERIC"), ("sqlite", "")])
def test_an_equal_number_of_another_form_is_restored(kind, column, db, tmp_path):
    db.run(f"CREATE TABLE price (id INT PRIMARY KEY, amount {column})", "INSERT INTO price VALUES (1, 1)")
    with recorded(db, tmp_path, insert(kind, "own")):
        db.run("UPDATE price SET amount = 1.0")
    assert db.run("SELECT CAST(amount AS TEXT) FROM price") == [("1",)]


def test_rowids_are_restored_unless_a_row_that_stays_has_taken_them(sqlite, tmp_path):
    sqlite.run("CREATE TABLE tag (name TEXT PRIMARY KEY)", "CREATE TABLE bare (name TEXT PRIMARY KEY) WITHOUT ROWID")
    sqlite.run("INSERT INTO tag VALUES ('a'), ('b')")
    with recorded(sqlite, tmp_path, "INSERT INTO tag VALUES ('own')") as (databases, before):
        databases.restore(before)
        sqlite.run(
            "INSERT INTO tag VALUES ('stranger')", "REPLACE INTO tag VALUES ('a')", "INSERT INTO tag SELECT 'own'"
        )
    assert sorted(sqlite.run("SELECT rowid, name FROM tag")) == [(1, "a"), (2, "b"), (3, "stranger"), (4, "own")]
    assert "tag[own]" in databases.notes[0]


def test_types_and_the_ids_and_groups_of_streams_are_restored(redis_db, tmp_path):
    with recorded(redis_db, tmp_path, "HSET h a 1", "XADD x 1-1 a 1", "XADD y 1-1 a 1", "XGROUP CREATE y g 0"):
        redis_db.run("DEL h", "ZADD h 1 a", "XADD x MAXLEN 1 * a 1", "XGROUP DESTROY y g")
    with redis.from_url(redis_db.url) as client:
        assert client.type("h") == b"hash"
        assert client.xrange("x")[0][0] == b"1-1"
        assert client.xinfo_groups("y")


def test_timestamps_in_the_hour_that_occurs_twice_are_restored(tmp_path, monkeypatch):
    monkeypatch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
    with database_servers.start_mysql() as admin:
        admin.run("CREATE DATABASE shop")
        db = database_servers.Account(admin.url.removesuffix("mysql") + "shop")
        db.run(
            "SET time_zone = '+00:00'",
            "CREATE TABLE visit (at TIMESTAMP NULL)",
            "INSERT INTO visit VALUES ('2024-10-27 00:30:00'), ('2024-10-27 01:30:00')",
        )
        with recorded(db, tmp_path, "DELETE FROM visit") as (databases, before):
            databases.restore(before)
            assert sorted(db.run("SELECT UNIX_TIMESTAMP(at) FROM visit")) == [(1729989000,), (1729992600,)]


def test_text_that_unicode_cannot_hold_is_an_obstacle(mysql, tmp_path):
    mysql.run("CREATE TABLE common (name TEXT CHARACTER SET gbk)", "CREATE TABLE rare LIKE common")
    with Databases([mysql.url], folder=tmp_path) as databases:
        before = databases.snapshot()
        mysql.run("INSERT INTO common VALUES ('订单?'), (NULL)", "INSERT INTO rare VALUES (x'AAA1')")
        assert "rows of rare cannot be restored" in databases.obstacle(diff(before, databases.snapshot()))


def test_a_row_that_fits_into_no_statement_is_an_obstacle(mysql, tmp_path):
    mysql.run("CREATE TABLE file (id INT PRIMARY KEY, content LONGBLOB, note TEXT)")
    with Databases([mysql.url], folder=tmp_path) as databases:
        before = databases.snapshot()
        mysql.run("INSERT INTO file VALUES (1, REPEAT('a', @@max_allowed_packet DIV 3), NULL)")
        assert "max_allowed_packet" in databases.obstacle(diff(before, databases.snapshot()))


def test_rows_that_refer_to_each_other_are_inserted_again(postgresql, tmp_path):
    postgresql.run(
        "CREATE TABLE person (id INT PRIMARY KEY, partner INT REFERENCES person)",
        "INSERT INTO person VALUES (1, 2), (2, 1), (3, NULL)",
    )
    with recorded(postgresql, tmp_path, "DELETE FROM person WHERE id = 3") as (databases, _):
        couple = databases.snapshot()
        postgresql.run("DELETE FROM person")
        databases.expect(couple, databases.snapshot())
        databases.restore(couple)
    assert sorted(postgresql.run("SELECT * FROM person")) == [(1, 2), (2, 1)]


@pytest.mark.parametrize("kind", SQL)
def test_a_column_that_is_added_during_the_audit_keeps_its_values(kind, db, tmp_path):
    with recorded(db, tmp_path, insert(kind, "own")) as (databases, before):
        db.run("ALTER TABLE ledger ADD remark TEXT", "UPDATE ledger SET remark = 'new'")
        with pytest.raises(UnsafeDatabaseError, match="new column or trigger"):
            databases.restore(before)
    assert db.run("SELECT * FROM ledger") == [(1, "own", "new")]


@pytest.mark.parametrize("kind", ["sqlite"])
def test_a_trigger_that_is_added_during_the_audit_never_runs(kind, db, tmp_path):
    db.run(insert(kind, "old"))
    with recorded(db, tmp_path, insert(kind, "own")) as (databases, before):
        db.run("CREATE TRIGGER purge AFTER DELETE ON ledger BEGIN DELETE FROM ledger; END")
        with pytest.raises(UnsafeDatabaseError, match="new column or trigger"):
            databases.restore(before)
    assert entries(kind, db) == ["old", "own"]


def test_nothing_cascades_from_a_table_that_was_created_anew(postgresql, tmp_path):
    create = "CREATE TABLE parent (id INT PRIMARY KEY)"
    step = "INSERT INTO parent VALUES (1)"
    postgresql.run(create)
    with recorded(postgresql, tmp_path, step) as (databases, before):
        postgresql.run("DROP TABLE parent", create, step)
        postgresql.run("CREATE TABLE child (id INT REFERENCES parent ON DELETE CASCADE)", "INSERT INTO child SELECT 1")
        with pytest.raises(UnsafeDatabaseError, match="refers to it"):
            databases.restore(before)
    assert postgresql.run("SELECT * FROM child") == [(1,)]


@pytest.mark.parametrize("kind", ["postgresql"])
def test_rows_are_restored_although_ctrl_c_skipped_the_end_of_a_block(kind, db, tmp_path):
    with recorded(db, tmp_path, insert(kind, "own")) as (databases, before):
        databases.restore(before)
        block = databases.block("ledger")
        block.__enter__()
    assert entries(kind, db) == ["own"]


def test_redis_keys_that_cannot_be_told_apart_are_refused(redis_db, tmp_path):
    with redis.from_url(redis_db.url) as client:
        client.mset({b"\xff": 1, rb"\xff": 2})
    with pytest.raises(UnsafeDatabaseError, match="two of its keys"):
        Databases([redis_db.url], folder=tmp_path)


def test_redis_keys_are_restored_with_the_lifetime_that_they_had_left(redis_db, tmp_path):
    redis_db.run("SET s 1 EX 100", "HSET h a 1", "SADD e a", "RPUSH l a", "ZADD z 1 a", "XADD x * a 1", "PFADD p a")
    redis_db.run("SET untouched 1 EX 100")
    step = ["INCR s", "HSET h a 2", "SADD e b", "RPUSH l a", "ZADD z 2 a", "XADD x * a 1", "PFADD p b", "SET new 1"]
    with recorded(redis_db, tmp_path, *step) as (databases, before):
        values = {change.key[0]: change.after["value"] for change in diff(before, databases.snapshot())}
        assert len(values) == len(step)
        assert [values[key] for key in "shelz"] == ["2", {"a": "2"}, {"a", "b"}, ["a", "a"], {"a": "2"}]
        databases.restore(type(before)(before.tables, before.taken_at - 600))
        assert diff(before, databases.snapshot()) == []
        assert 600 < redis_db.run("TTL s") <= 700
        assert 600 < redis_db.run("TTL untouched") <= 700
    assert 0 < redis_db.run("TTL untouched") <= 100


@pytest.mark.parametrize("kind", SERVERS)
def test_a_block_holds_advances_and_fails_writes(kind, db, tmp_path):
    with recorded(db, tmp_path, insert(kind, "own")) as (databases, before), ThreadPoolExecutor() as pool:
        databases.restore(before)
        with databases.block(table_of(kind)) as block:
            first = pool.submit(db.run, insert(kind, "first"))
            until(block.waiters)
            assert diff(before, databases.snapshot(thorough=True)) == []
            block.advance()
            first.result(30)
            second = pool.submit(db.run, insert(kind, "second"))
            until(lambda: block.fail() == 0 and second.done())
        assert isinstance(second.exception(), sa.exc.OperationalError | redis.ConnectionError)
        assert entries(kind, db) == ["first"]


@pytest.mark.parametrize("kind", ["mysql", "postgresql"])
def test_a_session_at_another_lock_is_not_killed(kind, db, tmp_path):
    db.run("CREATE TABLE other (n INT)")
    waiting = {
        "mysql": "SELECT 1 FROM information_schema.processlist WHERE state LIKE 'Waiting for table%'",
        "postgresql": "SELECT 1 FROM pg_locks WHERE NOT granted",
    }
    with recorded(db, tmp_path, insert(kind, "own")) as (databases, _), ThreadPoolExecutor() as pool:
        with db.connect() as holder, databases.block("ledger") as block:
            holder.exec_driver_sql("LOCK TABLES other READ" if kind == "mysql" else "BEGIN; LOCK other IN SHARE MODE")
            write = pool.submit(db.run, "INSERT INTO other VALUES (1)")
            until(lambda: db.run(waiting[kind]))
            assert block.fail() == 0
        write.result(30)


@pytest.mark.parametrize("number", [signal.SIGKILL, *long(signal.SIGSTOP)])
def test_blocks_end_by_themselves_without_rmqkit(number, request, tmp_path):
    accounts = {kind: request.getfixturevalue(kind) for kind in ALL}
    for kind in SQL:
        accounts[kind].run("CREATE TABLE ledger (who TEXT)")
    code = f"""
import contextlib, pathlib
from rmqkit.audit.databases import Databases
databases = Databases({[db.url for db in accounts.values()]}, folder=pathlib.Path("{tmp_path}"))
databases.check_untouched()
stack = contextlib.ExitStack()
stack.enter_context(databases.writing(steps=[], idle=[], pids=list, suspended=contextlib.nullcontext))
for table in databases.snapshot().tables:
    stack.enter_context(databases.block(table))"""
    with ThreadPoolExecutor(4) as pool, python(code) as process:
        writes = [pool.submit(db.run, insert(kind, "late")) for kind, db in accounts.items()]
        time.sleep(7 if number == signal.SIGSTOP else 0.5)  # the long variant outlasts every lease
        assert not any(write.done() for write in writes)
        os.kill(process.pid, number)
        for write in writes:
            write.result(15)


@pytest.mark.parametrize("kind", ["sqlite", "redis_db", *long("mysql", "postgresql")])
def test_a_rare_writer_into_the_same_table_loses_no_row(kind, db, tmp_path):
    with recorded(db, tmp_path, insert(kind, "own")) as (databases, before):
        for run in (["own"], ["stranger", "own"], *[["own", "own"]] * 2, *[["own-too"]] * 2, ["own", "visitor"]):
            databases.restore(before)
            db.run(*(insert(kind, who) for who in run))
    related = ["own-too"] * (2 if kind in SQL else 1)
    assert entries(kind, db) == ["own", *related, "stranger", "visitor"]
    assert f"kept {2 + len(related)} changed rows" in databases.notes[0]


CHARGE = "UPDATE account SET balance = balance - 10"
ACCOUNT = [
    "CREATE TABLE account (id INT PRIMARY KEY, balance INT, name TEXT)",
    "INSERT INTO account VALUES (7, 100, 'a')",
]


@pytest.mark.parametrize("kind", SQL)
def test_a_surplus_that_does_not_repeat_comes_back_or_is_named(kind, db, tmp_path):
    db.run(*ACCOUNT)
    step = [insert(kind, "own"), CHARGE]
    with recorded(db, tmp_path, *step) as (databases, before):
        databases.restore(before)
        db.run(*step, *step, "UPDATE account SET name = 'b'")
        rows = db.run("SELECT * FROM ledger")
        databases.restore(before)
        assert diff(before, databases.snapshot()) == []
        db.run(*step)
    assert set(db.run("SELECT * FROM ledger")) == {(1, "own"), *rows}
    assert db.run("SELECT * FROM account") == [(7, 90, "b")]
    backup = tmp_path / "backup-replaced.jsonl.gz"
    assert "account[7]" in databases.notes[-2]
    assert str(backup) in databases.notes[-2]
    assert b'"balance": 80' in gzip.decompress(backup.read_bytes())


@pytest.mark.parametrize("kind", ["sqlite", *long("mysql", "postgresql")])
def test_handlers_doubled_work_and_random_values_leave_no_row_and_name_none(kind, db, tmp_path):
    db.run(*ACCOUNT)
    with recorded(db, tmp_path, insert(kind, "own"), "UPDATE account SET name = 'x'") as (databases, before):
        sent = databases.snapshot()
        db.run(CHARGE)
        databases.expect(sent, databases.snapshot())
        for token, count in enumerate([1, 1, 0, 1, 0, 2, 2, 1]):
            databases.restore(before)
            db.run(f"UPDATE account SET name = '{token}'", *[insert(kind, "own"), CHARGE] * count)
    assert entries(kind, db) == ["own"]
    [note] = databases.notes
    assert note.startswith("reverted")


@contextmanager
def pooled(kind, db, folder):
    """Record a service that keeps its connection. Yield the databases, the checkpoint, and its work as a function."""
    db.run(*(ACCOUNT if kind in SQL else ["SET balance 100"]))
    client = db.connect() if kind in SQL else redis.from_url(db.url)
    charge = partial(client.exec_driver_sql, CHARGE) if kind in SQL else partial(client.decrby, "balance", 10)
    with client, Databases([db.url], folder=folder) as databases:
        databases.check_untouched()
        before = databases.snapshot()
        charge()
        with databases.writing(steps=[(before, databases.snapshot())], idle=[], pids=list, suspended=nullcontext):
            databases.restore(before)
            charge()
            yield databases, before, charge


def visit(databases, db, statement):
    """Connect once, and wait until the server has ended that session."""
    [database] = databases._catalog.visitors
    count = len(database.sessions())
    db.run(statement)
    until(lambda: len(database.sessions()) <= count)


def balance(kind, db):
    return db.run("SELECT balance FROM account")[0][0] if kind in SQL else int(db.run("GET balance"))


@pytest.mark.parametrize("kind", SERVERS)
def test_one_write_of_an_unusual_client_stops_the_audit_and_stays(kind, db, tmp_path):
    with pooled(kind, db, tmp_path) as (databases, before, _):
        visit(databases, db, CHARGE if kind in SQL else "DECRBY balance 10")
        with pytest.raises(UnsafeDatabaseError, match="while an unknown client was connected"):
            databases.restore(before)
    assert balance(kind, db) == 80


@pytest.mark.parametrize("kind", ["redis_db"])
def test_one_write_through_the_service_is_named_if_its_callers_are_unknown(kind, db, tmp_path):
    with pooled(kind, db, tmp_path) as (databases, _, charge):
        charge()
    assert "redis[balance]" in databases.notes[0]


@pytest.mark.parametrize("kind", ["postgresql"])
def test_a_visitors_row_comes_back_with_the_row_that_it_refers_to(kind, db, tmp_path):
    db.run("CREATE TABLE remark (entry INT REFERENCES ledger)")
    with recorded(db, tmp_path, insert(kind, "own")) as (databases, before):
        databases.restore(before)
        db.run(insert(kind, "own"), "INSERT INTO remark VALUES (2)")
    assert db.run("SELECT * FROM remark") == [(2,)]


@pytest.mark.parametrize("kind", ["sqlite"])
def test_after_a_stop_the_traffic_keeps_its_work_on_other_columns(kind, db, tmp_path):
    db.run(*ACCOUNT)
    with recorded(db, tmp_path, "UPDATE account SET name = 'b'", was_called=lambda: True) as (databases, before):
        databases.restore(before)
        db.run(CHARGE)
    assert db.run("SELECT * FROM account") == [(7, 90, "b")]
    assert databases.notes[-2] == "kept 1 changed row that may not be from the experiments: account[7]"


def test_a_visitors_new_lifetime_stays_but_not_that_of_an_experiment(redis_db, tmp_path):
    redis_db.run("SET other 1 EX 300")
    with recorded(redis_db, tmp_path, "SET own 1 EX 9000"):
        redis_db.run("EXPIRE other 9000", "EXPIRE own 300")
    assert redis_db.run("TTL other") > 8000
    assert redis_db.run("TTL own") > 8000


@pytest.mark.parametrize("client", ["ping", "pool", "health check"])
@pytest.mark.parametrize("kind", ["redis_db"])
def test_a_harmless_client_during_doubled_work_does_not_stop_the_audit(kind, client, db, tmp_path, monkeypatch):
    with pooled(kind, db, tmp_path) as (databases, before, charge), ThreadPoolExecutor() as pool:
        charge()
        with databases.block("redis") if client == "pool" else nullcontext():
            visit(databases, db, "PING" if client == "ping" else "DBSIZE")
        if client == "health check":
            monkeypatch.setattr("rmqkit.audit.databases.restorer._HEALTH_CHECK_S", 60)
        restored = pool.submit(databases.restore, before)
        while not wait([restored], timeout=1).done:
            db.run("DBSIZE")
        restored.result()
    assert balance(kind, db) == 90


@pytest.mark.parametrize("kind", ["sqlite", "postgresql", *long("mysql", "redis_db")])
def test_withheld_rows_and_those_of_the_traffic_come_back_after_a_kill(kind, db, tmp_path):
    db.run(insert(kind, "old"))
    code = f"""
import contextlib, pathlib
from database_servers import Account
from rmqkit.audit.databases import Databases, restorer
restorer._WATCHES_S = [0]
db = {db!r}
databases = Databases([db.url], folder=pathlib.Path("{tmp_path}"))
before = databases.snapshot()
db.run({insert(kind, "own")!r})
with databases.writing(steps=[(before, databases.snapshot())], idle=[], pids=list, suspended=contextlib.nullcontext):
    db.run({insert(kind, "own-too")!r})
    databases.restore(before)
    input("restored")"""
    env = {**os.environ, "PYTHONPATH": str(Path(database_servers.__file__).parent)}
    with subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env
    ) as audit:
        assert audit.stdout.read(1)
        assert entries(kind, db) == ["old"]
        [rescuer] = psutil.Process(audit.pid).children()
        assert db.password not in str(rescuer.cmdline())
        db.run(insert(kind, "late"), "DELETE FROM ledger WHERE who = 'old'" if kind in SQL else "DEL old")
        audit.kill()
    with suppress(psutil.NoSuchProcess):
        until(lambda: rescuer.status() == psutil.STATUS_ZOMBIE)
    assert entries(kind, db) == ["late", "old", "own", "own-too"]
    assert "may have deleted them" in (tmp_path / "after-kill.txt").read_text()


@pytest.mark.parametrize("kind", ["sqlite"])
def test_old_rows_that_the_last_run_deleted_come_back_after_a_stop(kind, db, tmp_path):
    db.run(insert(kind, "gone"), insert(kind, "old"))
    calls = iter([False, True])
    with recorded(db, tmp_path, insert(kind, "own"), was_called=lambda: next(calls)) as (databases, before):
        db.run("DELETE FROM ledger WHERE who = 'gone'")
        databases.restore(before)
        db.run("DELETE FROM ledger")
        with pytest.raises(UnsafeDatabaseError, match="another client"):
            databases.restore(before)
    assert entries(kind, db) == ["old", "own"]
    assert "ledger[2]" in databases.notes[0]


@pytest.mark.parametrize("kind", ["postgresql", "redis_db", *long("mysql", "sqlite")])
def test_a_row_that_was_taken_back_is_counted_and_the_documented_script_inserts_it(kind, db, tmp_path, monkeypatch):
    with recorded(db, tmp_path, insert(kind, "own")) as (databases, before):
        databases.restore(before)
    backup = tmp_path / "backup-replaced.jsonl.gz"
    [note] = databases.notes
    assert "reverted 2 row changes" in note
    assert str(backup) in note
    db.run("DELETE FROM ledger" if kind in SQL else "DEL own")
    line = gzip.decompress(backup.read_bytes()).decode().splitlines()[0]
    url = db.url.replace("mysql:", "mysql+pymysql:").replace("postgresql:", "postgresql+psycopg:")
    monkeypatch.setattr(sys, "argv", ["script", line.replace('"id": 1, ', ""), url])
    page = (Path(__file__).parents[2] / "docs" / "audit-data.md").read_text()
    exec(page.partition("## Restore a row")[2].split("```")[1].removeprefix("python"), {})
    assert entries(kind, db) == ["own"]


@pytest.mark.parametrize("kind", ["postgresql", "sqlite"])
def test_updates_of_a_row_that_no_step_touches_stay(kind, db, tmp_path):
    db.run(insert(kind, "old"))
    with recorded(db, tmp_path, insert(kind, "own")) as (databases, before):
        db.run("UPDATE ledger SET who = 'new' WHERE who = 'old'")
        databases.restore(before)
    assert entries(kind, db) == ["new", "own"]


@pytest.mark.parametrize("kind", ["sqlite", "redis_db", *long("mysql", "postgresql")])
def test_what_a_visitor_inserts_or_deletes_is_never_touched(kind, db, tmp_path):
    db.run(insert(kind, "gone"), insert(kind, "old"))
    with recorded(db, tmp_path, insert(kind, "own")) as (databases, before):
        databases.restore(before)
        db.run(insert(kind, "own"))
        if kind in SQL:
            db.run(insert(kind, "stranger"), "DELETE FROM ledger WHERE who = 'gone'")
        else:
            db.run("SET stranger x", "DEL gone")
        databases.restore(before)
        assert entries(kind, db) == ["old", "stranger"]
    assert entries(kind, db) == ["old", "own", "stranger"]


@pytest.mark.parametrize("kind", ["sqlite"])
def test_a_new_table_is_left_alone(kind, db, tmp_path):
    with recorded(db, tmp_path, insert(kind, "own")) as (databases, before):
        db.run("CREATE TABLE saved AS SELECT * FROM ledger")
        databases.restore(before)
        assert db.run("SELECT who FROM saved") == [("own",)]


@pytest.mark.parametrize("kind", ["sqlite"])
def test_rows_that_a_restart_replaces_are_restored(kind, db, tmp_path):
    db.run(insert(kind, "seed"))
    pids = [1]
    with recorded(db, tmp_path, insert(kind, "own"), pids=lambda: pids) as (databases, before):
        pids[0] = 2
        db.run("UPDATE ledger SET id = 9 WHERE id = 1")
        databases.restore(before)
        assert db.run("SELECT * FROM ledger") == [(1, "seed")]


@pytest.mark.parametrize("kind", long("sqlite"))
def test_the_scheduler_of_a_service_in_a_container_is_no_other_writer(kind, db, tmp_path, monkeypatch):
    monkeypatch.setattr("rmqkit.audit.databases.restorer._WATCHES_S", [1] * 3)
    db.run("CREATE TABLE beat (n INT)")
    ended = threading.Event()

    def beat():
        while not ended.wait(0.1):
            db.run("INSERT INTO beat VALUES (7)")

    recording = recorded(db, tmp_path, insert(kind, "own"), suspended=lambda: nullcontext(True))
    with recording as (databases, before), ThreadPoolExecutor() as pool:
        pool.submit(beat)
        try:
            until(lambda: db.run("SELECT * FROM beat"))
            databases.restore(before)
        finally:
            ended.set()
        assert entries(kind, db) == []


@pytest.mark.parametrize("verb", ["insert", *long("update")])
@pytest.mark.parametrize("kind", ["sqlite", *long(*SERVERS)])
def test_a_late_loop_that_writes_like_the_traffic_stops_the_audit(kind, verb, db, tmp_path, monkeypatch):
    if kind in SQL:
        db.run("CREATE TABLE stock (id INT PRIMARY KEY, n INT)", "INSERT INTO stock VALUES (1, 0)")
        statement, count = {
            "insert": (insert(kind, "own"), "SELECT count(*) FROM ledger"),
            "update": ("UPDATE stock SET n = n + 1", "SELECT n FROM stock"),
        }[verb]
    else:
        statement, count = {"insert": ("RPUSH l own", "LLEN l"), "update": ("INCR n", "INCRBY n 0")}[verb]
    written = []
    ended = threading.Event()

    def write():
        while not ended.wait(0.1):
            written.append(db.run(statement))

    with recorded(db, tmp_path, statement) as (databases, before), ThreadPoolExecutor() as pool:
        for _ in range(5):  # these connections look like health checks, or like a service without a pool
            databases.restore(before)
            db.run(statement)
        monkeypatch.setattr("rmqkit.audit.databases.restorer._WATCHES_S", [8] * 3)
        pool.submit(write)
        try:
            until(lambda: len(written))
            with pytest.raises(UnsafeDatabaseError, match="others write"):
                databases.restore(before)
        finally:
            ended.set()
    total = db.run(count)[0][0] if kind in SQL else db.run(count)
    assert total - len(written) in (1, 2)  # the traffic's, and perhaps that of the last run


@pytest.mark.parametrize("kind", ["sqlite"])
def test_after_a_stop_the_row_of_another_user_keeps_its_id(kind, db, tmp_path):
    with recorded(db, tmp_path, insert(kind, "own"), was_called=lambda: True) as (databases, before):
        databases.restore(before)
        db.run(insert(kind, "own"))
        databases.restore(before)  # a caller who changes nothing is a health check
        db.run(insert(kind, "other"))
        with pytest.raises(UnsafeDatabaseError, match="another client called the service"):
            databases.restore(before)
    assert db.run("SELECT * FROM ledger") == [(1, "other"), (2, "own")]


@pytest.mark.parametrize("kind", ["redis_db", *long("mysql", "postgresql")])
def test_a_session_of_another_process_stops_the_audit(kind, db, tmp_path):
    def client(statement):
        if kind not in SQL:
            return python(f"import redis; c = redis.from_url({db.url!r}); c.execute_command(*{statement.split()})")
        return python(f"from database_servers import *; c = {db!r}.connect(); c.exec_driver_sql({statement!r})")

    pids = []
    with recorded(db, tmp_path, insert(kind, "own"), pids=lambda: pids) as (databases, before):
        databases.restore(before)
        with client(insert(kind, "own")) as service:
            pids.append(service.pid)
            databases.restore(before)
            with client(insert(kind, "other")), pytest.raises(UnsafeDatabaseError, match="belongs to no service"):
                databases.restore(before)
        assert entries(kind, db) == ["other"]
    assert entries(kind, db) == ["other", "own"]


@pytest.mark.parametrize("kind", ["postgresql", "sqlite", *long("mysql")])
def test_a_second_audit_an_early_writer_and_a_trigger_are_noticed(kind, db, tmp_path, request):
    trigger = "CREATE TRIGGER t BEFORE DELETE ON ledger FOR EACH ROW "
    if kind == "mysql":
        request.getfixturevalue("mysql_server").run(f"USE {db.name}", trigger + "SET @a = 1")
    else:
        db.run(trigger + ("BEGIN SELECT 1; END" if kind == "sqlite" else "EXECUTE FUNCTION tsvector_update_trigger()"))
    with Databases([db.url], folder=tmp_path) as databases:
        with pytest.raises(UnsafeDatabaseError, match="another audit"):
            Databases([db.url], folder=tmp_path)
        before = databases.snapshot()
        db.run(insert(kind, "other"))
        with pytest.raises(UnsafeDatabaseError, match="ledger changed before any service"):
            databases.check_untouched()
        assert "trigger" in databases.obstacle(diff(before, databases.snapshot()))


@pytest.mark.parametrize("kind", ["postgresql"])
def test_nothing_cascades_into_a_schema_that_the_account_cannot_read(kind, db, postgresql_server, tmp_path):
    admin = database_servers.Account(postgresql_server.url.removesuffix("postgres") + db.name)
    admin.run("CREATE SCHEMA hidden", "CREATE TABLE hidden.child (id INT REFERENCES ledger ON DELETE CASCADE)")
    with recorded(db, tmp_path, insert(kind, "own")) as (databases, before):
        admin.run("INSERT INTO hidden.child VALUES (1)")
        with pytest.raises(DatabaseError, match="permission denied"):
            databases.restore(before)
    assert admin.run("SELECT * FROM hidden.child") == [(1,)]


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("mysql://app:se@cr/et@192.0.2.1/shop", "is remote"),
        ("postgresql://app:secret@192.0.2.1/shop", "is remote"),
        ("redis://:se#cret@192.0.2.1", "is remote"),
        ("mysql://app:secret@127.0.0.1/shop?host=192.0.2.1", "unsupported option: host"),
        ("postgresql://127.0.0.1/shop?password=secret&hostaddr=192.0.2.1", "unsupported option: hostaddr"),
        ("mysql://app:secret@127.0.0.1:1/shop", "cannot connect"),
        ("postgresql://app:secret@localhost:1/shop", "refused"),
        ("redis://:secret@127.0.0.1:1", "cannot connect"),
        ("redis://127.0.0.1:1/0?password=se@cret", "cannot connect to redis://127.0.0.1:1/0"),
        ("postgresql://app@127.0.0.1:1/shop?password=se@cret", "cannot connect to postgresql://127.0.0.1:1/shop"),
        ("mysql://app@127.0.0.1:1/shop;password=secret", "is invalid"),
        ("mysql://app:secret@127.0.0.1:99999/shop", "is invalid"),
        ("mysql://app:secret@a..b/shop", "cannot connect"),
        ("redis://:secret@127.0.0.1:1?ssl=true", "cannot connect"),
        ("mysql://app:secret@127.0.0.1:1/shop?sslMode=DISABLED", "cannot connect"),
        ("mysql://app:secret@127.0.0.1", "names no database"),
        ("sqlite://shop.db", "needs three slashes"),
        ("jdbc:mysql://app:secret@127.0.0.1/shop", "is invalid"),
    ],
)
def test_a_bad_address_gets_one_error_without_the_password(url, message, tmp_path):
    with pytest.raises(DatabaseError, match=message) as raised:
        Databases([url], folder=tmp_path)
    assert "cret" not in str(raised.value).replace("/", "")


def test_a_full_text_index_is_left_alone(sqlite, tmp_path):
    sqlite.run("CREATE VIRTUAL TABLE search USING fts5(word)")
    with Databases([sqlite.url], folder=tmp_path) as databases:
        before = databases.snapshot()
        sqlite.run("INSERT INTO search VALUES ('own')")
        assert databases.obstacle(diff(before, databases.snapshot())).endswith("part of a virtual table")


def test_redis_needs_the_right_to_restore(redis_db, tmp_path):
    redis_db.run("ACL SETUSER default -restore")
    with Databases([redis_db.url], folder=tmp_path) as databases:
        before = databases.snapshot()
        redis_db.run("SET own 1")
        assert databases.obstacle(diff(before, databases.snapshot())).endswith("lacks the privilege RESTORE")


def test_a_column_that_hides_the_rowid_is_an_obstacle(sqlite, tmp_path):
    sqlite.run("CREATE TABLE odd (_rowid_ INT)")
    with Databases([sqlite.url], folder=tmp_path) as databases:
        before = databases.snapshot()
        sqlite.run("INSERT INTO odd VALUES (1)")
        assert databases.obstacle(diff(before, databases.snapshot())).endswith("a column named _rowid_")


def test_text_that_is_not_utf_8_is_an_error(sqlite, tmp_path):
    sqlite.run("CREATE TABLE odd (name TEXT)", "INSERT INTO odd VALUES (CAST(x'e9' AS TEXT))")
    with pytest.raises(DatabaseError, match="Could not decode"):
        Databases([sqlite.url], folder=tmp_path)


def test_a_service_may_replace_a_file_with_a_write_ahead_log(tmp_path):
    path = tmp_path / "shop.db"
    service = """if True:
        import os, pathlib, sqlite3, sys
        pathlib.Path(sys.argv[1]).unlink(missing_ok=True)
        db = sqlite3.connect(sys.argv[1], isolation_level=None)
        db.executescript("PRAGMA journal_mode=wal; CREATE TABLE run (id INT PRIMARY KEY)")
        db.execute("INSERT INTO run VALUES (?)", sys.argv[2:])
        os._exit(0)  # as after a kill, the log stays
    """
    with Databases([f"sqlite:///{path}"], folder=tmp_path) as databases:
        for number in range(3):
            databases.release_files()
            subprocess.run([sys.executable, "-c", service, path, str(number)], check=True)
            assert list(databases.snapshot().tables["run"]) == [(number,)]


def test_a_file_that_the_service_never_creates_is_an_error(sqlite, tmp_path):
    with (
        Databases([sqlite.url], folder=tmp_path) as databases,
        pytest.raises(DatabaseError, match="found no table in sqlite:"),
    ):
        databases.check_tables()


def test_the_environment_cannot_redirect_postgresql(postgresql, tmp_path, monkeypatch):
    postgresql.run("CREATE SCHEMA billing", "CREATE TABLE billing.account (n INT)")
    monkeypatch.setenv("PGHOSTADDR", "127.0.0.9")
    with Databases([postgresql.url], folder=tmp_path) as databases:
        assert list(databases.snapshot().tables) == ["billing.account"]


def test_replicated_and_large_databases_are_refused(redis_db, postgresql, postgresql_server, tmp_path, monkeypatch):
    redis_db.run("REPLICAOF 127.0.0.1 1")
    postgresql_server.run("SELECT pg_create_physical_replication_slot('replica')")
    try:
        for db in (redis_db, postgresql):
            with pytest.raises(UnsafeDatabaseError, match="replicated"):
                Databases([db.url], folder=tmp_path)
    finally:
        postgresql_server.run("SELECT pg_drop_replication_slot('replica')")
    postgresql.run("CREATE TABLE big AS SELECT generate_series(1, 11)")
    monkeypatch.setattr("rmqkit.audit.databases.sql.MAX_ROWS", 10)
    with pytest.raises(UnsafeDatabaseError, match="too large"):
        Databases([postgresql.url], folder=tmp_path)


@pytest.mark.parametrize("kind", ["postgresql", "sqlite", *long("mysql")])
def test_every_change_of_a_large_table_is_seen_after_the_first(kind, db, tmp_path):
    db.run(
        "CREATE TABLE big (id INT PRIMARY KEY, n INT, padding TEXT)", f"INSERT INTO big VALUES (0, 0, '{'x' * 150}')"
    )
    db.run(*(f"INSERT INTO big SELECT id + {2**power}, n, padding FROM big" for power in range(13)))
    with Databases([db.url], folder=tmp_path) as databases:
        before = databases.snapshot()
        for count in (1, 2, 3):
            db.run("UPDATE big SET n = n + 1 WHERE id = 7")
            [change] = diff(before, databases.snapshot(thorough=count == 1))
            assert (change.key, change.after["n"]) == ((7,), count)


@pytest.mark.parametrize("kind", ["mysql"])
def test_mysql_needs_privileges_and_a_primary(kind, db, mysql_server, tmp_path):
    mysql_server.run(f"REVOKE DELETE ON {db.name}.* FROM {db.user}")
    with Databases([db.url], folder=tmp_path) as databases:
        before = databases.snapshot()
        db.run(insert(kind, "own"))
        assert databases.obstacle(diff(before, databases.snapshot())).endswith("lacks the privileges DELETE")
    mysql_server.run("SET GLOBAL read_only = 1")
    try:
        with pytest.raises(UnsafeDatabaseError, match="replicated"):
            Databases([db.url], folder=tmp_path)
    finally:
        mysql_server.run("SET GLOBAL read_only = 0")


@pytest.mark.parametrize(
    ("kind", "variable"), [("mysql", "MYSQL_PWD"), ("postgresql", "PGPASSWORD"), ("redis_db", "REDISCLI_AUTH")]
)
def test_a_variable_can_hold_the_password(kind, variable, request, monkeypatch, tmp_path) -> None:
    account = request.getfixturevalue(kind)
    url = account.url.replace(f":{account.password}", "")
    with pytest.raises(DatabaseError):
        Databases([url], folder=tmp_path)
    monkeypatch.setenv(variable, account.password)
    Databases([url], folder=tmp_path).close()


@pytest.mark.parametrize("kind", ["sqlite"])
def test_a_write_during_a_watch_is_kept_and_is_no_work_of_the_next_run(kind, db, tmp_path):
    writes = [insert(kind, "visitor")]

    @contextmanager
    def suspended():
        yield
        while writes:
            db.run(writes.pop())

    with recorded(db, tmp_path, insert(kind, "own"), suspended=suspended) as (databases, before):
        databases.restore(before)
        db.run(insert(kind, "own"), insert(kind, "own"))
        restored = databases.restore(before)
        assert not writes
        assert diff(restored, databases.snapshot()) == []
    assert "visitor" in entries(kind, db)

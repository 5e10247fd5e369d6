"""An audit writes only to databases that it owns, and repeats calls only to addresses that the user allows."""

import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psutil
import pytest
from database_accounts import PASSWORD, Account, start_server
from testcontainers.core.config import testcontainers_config

from rmqkit.errors import DatabaseError, UsageError
from rmqkit.services.audit.databases import OwnedDatabases
from rmqkit.services.audit.databases.address import parse_address
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.runner import Auditor
from rmqkit.services.sandbox import open_sandbox
from rmqkit.waiting import Pending, wait_until

SERVERS = ["mysql", "postgresql", "redis_db"]
SCHEMA = ["CREATE TABLE account (id INT PRIMARY KEY, balance INT)", "INSERT INTO account VALUES (1, 0)"]
LATENCY_S = 1.0
SERVICE = """
import os, sys
from database_accounts import Account
from rmqkit.client.consumer import GroupConsumer

with GroupConsumer(os.environ["NAMESRV_ADDR"], "crediting", topics={"credits": "*"}) as consumer:
    while True:
        for message in consumer.poll(timeout_s=1):
            for url in sys.argv[1:]:
                is_redis = url.startswith("redis")
                Account(url).run("INCR balance" if is_redis else "UPDATE account SET balance = balance + 1")
            with open("deliveries", "a") as file:
                file.write(".")
            consumer.commit()
"""
AUDIT = """
def test_audit(rmq_audit):
    rmq_audit(service={service!r}, db={urls!r}, messages="messages.jsonl", experiment="redeliver")
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[1] / "support"))
    Path("schema.sql").write_text(";\n".join(SCHEMA))
    Path("service.py").write_text(SERVICE)
    Path("messages.jsonl").write_text('{"topic": "credits", "body": "1"}')
    Path("deliveries").touch()


def own(advertise="127.0.0.1", **options):
    return OwnedDatabases(AuditPlan(**options), advertise=advertise)


def either(db, statements, command):
    return db.run(command) if db.url.startswith("redis") else db.run(*statements)


def fill(db):
    either(db, SCHEMA, "SET balance 0")


def credit(db):
    either(db, ["UPDATE account SET balance = balance + 1"], "INCR balance")


def remove(db):
    either(db, ["DROP TABLE account"], "DEL balance")


def balance(db):
    return int(db.run("GET balance")) if db.url.startswith("redis") else db.run("SELECT balance FROM account")[0][0]


def until(condition):
    wait_until(lambda: condition() or Pending("not yet"), label="the condition", timeout_s=150, interval_s=0.2)


@pytest.mark.parametrize("kind", ["mysql", "postgresql"])
def test_a_free_port_gets_one_server_with_all_databases_and_their_files(kind, port):
    if kind == "mysql":
        Path("schema.sql").write_text(";\n".join(["create database stock", "USE stock", *SCHEMA]))
    urls = (f"{kind}://root:p%25'w@localhost:{port}/orders", f"{kind}://app:{PASSWORD}@127.0.0.1:{port}/stock")
    with own("127.0.0.2", db=urls, db_init=("stock=schema.sql",)) as owned:
        databases = owned.open()
        fill(Account(urls[0]))
        assert list(databases.snapshot(thorough=True).tables) == ["orders.account", "stock.account"]
        advertised = owned.environment()["AUDIT_DB2_URL"]
        assert f"@127.0.0.2:{port}/" in advertised
        assert balance(Account(advertised)) == 0
        owned.check_used()
    assert parse_address(urls[0]).is_vacant()


def test_several_redis_numbers_are_copied_and_another_must_be_named(redis_db, monkeypatch):
    redis_db.run("SET a 1", "SELECT 2", "SET b 1 EX 900")
    monkeypatch.setenv("CACHE", redis_db.url.replace("127.0.0.1", "localhost"))
    with own(db=(redis_db.url, redis_db.url[:-1] + "2")) as owned:
        assert list(map(list, owned.open().snapshot().tables.values())) == [[("a",)], [("b",)]]
        copy = Account(owned.environment()["CACHE"])
        assert copy.run("SELECT 2", "TTL b") > 0
        copy.run("SELECT 3", "SET c 1")
        with pytest.raises(DatabaseError, match="/3 has data"):
            owned.check_used()


def test_a_new_file_is_removed_and_an_existing_one_must_be_named_to_the_service(sqlite):
    for _ in range(2):
        with own(db=(sqlite.url,), db_init=("schema.sql",)):
            credit(sqlite)
            assert balance(sqlite) == 1
    fill(sqlite)
    with pytest.raises(DatabaseError, match="does not name the file"):
        own(db=(sqlite.url,), service=("./shop old/shop.db",))
    with own(db=(sqlite.url,), service=("./shop --db=./shop.db",)) as owned:
        owned.open()
        with pytest.raises(DatabaseError, match="did not use"):
            owned.check_used()


@pytest.mark.parametrize("kind", SERVERS)
def test_a_server_is_taken_over_only_if_it_is_empty_or_marked(kind, request):
    db = request.getfixturevalue(kind)
    for _ in range(2):
        with own(disposable_db=(db.admin_url,)) as owned:
            owned.open()
            with pytest.raises(DatabaseError, match="did not use"):
                owned.check_used()
            fill(db)
            owned.check_used()
    fill(db)
    with pytest.raises(DatabaseError, match="neither empty nor marked") as refusal:
        own(disposable_db=(db.admin_url,))
    db.run(refusal.value.hint.partition("mark it: ")[2])
    for _ in range(2):
        with own(disposable_db=(db.admin_url,)):
            credit(db)
            either(db, ["CREATE TABLE migrated (id INT)"], "SET migrated 1")
        assert balance(db) == 0


@pytest.mark.parametrize("kind", ["mysql", "postgresql"])
def test_taking_over_needs_an_administrator_and_excludes_other_audits(kind, request):
    db = request.getfixturevalue(kind)
    with pytest.raises(DatabaseError, match="administrator"):
        own(disposable_db=(db.url,))
    with own(disposable_db=(db.admin_url,)), pytest.raises(DatabaseError, match="another audit"):
        own(disposable_db=(db.admin_url,))


@pytest.mark.parametrize("kind", ["mysql", "postgresql"])
def test_a_file_is_loaded_only_into_a_server_that_has_no_other_data(kind):
    with start_server(kind) as db:
        options = {"disposable_db": (db.url,), "db_init": ("schema.sql",)}
        db.run(*SCHEMA, "CREATE TABLE rmqkit_disposable (id INT)")
        credit(db)
        with own(**options):
            assert balance(db) == 0
        db.run("SELECT * FROM rmqkit_disposable", "CREATE DATABASE shop2")
        fill(Account(db.url + "2"))
        with pytest.raises(DatabaseError, match="shop2 has data"):
            own(**options)


def test_a_copy_that_would_lack_a_routine_is_refused_until_the_account_may_read_it(mysql):
    admin = Account(mysql.admin_url)
    admin.run("CREATE PROCEDURE charge() DO 1", "CREATE USER caller", f"GRANT ALL ON {mysql.name}.* TO caller")
    caller = f"mysql://caller@127.0.0.1:{mysql.port}/{mysql.name}"
    with pytest.raises(DatabaseError, match="may not read the definition of charge"), own(db=(caller,)) as owned:
        owned.open()
    privilege = "SELECT ON mysql.proc" if "MariaDB" in str(admin.run("SELECT VERSION()")) else "SHOW_ROUTINE ON *.*"
    admin.run(f"GRANT {privilege} TO caller")
    with own(db=(caller,)) as owned:
        owned.open()
        Account(owned.environment()["AUDIT_DB1_URL"]).run("CALL charge()")


def test_a_copy_that_would_be_incomplete_or_unsafe_is_refused(mysql, postgresql):
    Account(mysql.admin_url).run("CREATE USER reader", f"GRANT SELECT ON {mysql.name}.* TO reader")
    reader = f"mysql://reader@127.0.0.1:{mysql.port}/{mysql.name}"
    with pytest.raises(DatabaseError, match="cannot see its triggers"):
        own(db=(reader,))
    with pytest.raises(DatabaseError, match="anyone who reaches"):
        own("192.0.2.1", db=(reader,))
    Account(postgresql.admin_url).run("CREATE FOREIGN DATA WRAPPER w", "CREATE SERVER s FOREIGN DATA WRAPPER w")
    with pytest.raises(DatabaseError, match="foreign servers"):
        own(db=(postgresql.url,))


def test_an_empty_original_is_not_taken_over(redis_db):
    with own(db=(redis_db.url,)) as owned:
        owned.open()
        credit(Account(owned.environment()["REDIS_URL"]))
        assert redis_db.run("KEYS *") == []


def test_the_next_audit_starts_afresh_after_kill_9(redis_db, sqlite):
    options = {"db": (sqlite.url,), "db_init": ("schema.sql",), "disposable_db": (redis_db.url,)}
    script = f"""if True:
        import os
        from rmqkit.services.audit.databases import OwnedDatabases
        from rmqkit.services.audit.plan import AuditPlan
        owned = OwnedDatabases(AuditPlan(**{options}))
        with owned.open().block("redis"):
            os.kill(os.getpid(), 9)
    """
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == -9
    until(lambda: not Path(sqlite.name).exists())
    with own(**options):
        credit(redis_db)
        assert balance(redis_db) == 1


@pytest.mark.cluster
@pytest.mark.parametrize("stays_connected", [True, False])
def test_a_service_that_ignores_the_private_address_gets_no_experiment(stays_connected, rmq_cluster, redis_db, sqlite):
    prelude = f"import socket, sys, time; sys.argv.append({redis_db.url!r})"
    if stays_connected:
        prelude += f"; pool = socket.create_connection(('localhost', {redis_db.port})); time.sleep(100)"
    Path("service.py").write_text(prelude + SERVICE)
    service = shlex.join([sys.executable, "service.py", sqlite.url])
    plan = AuditPlan(
        service=(service,), db=(sqlite.url, redis_db.url), db_init=("schema.sql",), messages="messages.jsonl"
    )
    fill(redis_db)
    with pytest.raises(DatabaseError, match="killed it" if stays_connected else "AUDIT_DB2_PORT"):
        Auditor(plan=plan, folder=Path()).run(open_sandbox(rmq_cluster))
    assert balance(redis_db) <= (0 if stays_connected else 1)


@pytest.mark.parametrize("kind", [*SERVERS, "sqlite"])
@pytest.mark.parametrize("change", [credit, remove])
def test_only_the_copy_may_change(kind, change, request):
    original = request.getfixturevalue(kind)
    fill(original)
    with own(db=(original.url,), service=(original.url,)) as owned:
        owned.open()
        owned.check_originals()
        change(original)
        with pytest.raises(DatabaseError, match=r"(?s)in (account|balance|shop.db), so.*if another client did"):
            owned.check_originals()
    with own(db=(original.url,), service=(original.url,)) as owned:
        owned.open()
        either(Account(owned.environment()["AUDIT_DB1_URL"]), ["CREATE TABLE added (id INT)"], "SET added 1")
        owned.check_originals()


def test_a_key_that_expires_is_no_change_to_the_original(redis_db):
    redis_db.run("SET session 1 EX 900")
    with own(db=(redis_db.url,)) as owned:
        owned.open()
        redis_db.run("PEXPIRE session 1")
        until(lambda: not redis_db.run("EXISTS session"))
        owned.check_originals()


@pytest.mark.cluster
def test_a_service_that_also_writes_to_the_original_gets_no_experiment(rmq_cluster, redis_db, monkeypatch):
    """The write goes to another key than that in the copy."""
    monkeypatch.setattr(OwnedDatabases, "inspect", lambda *_: None)  # it would see a short connection only by chance
    write = f"Account({redis_db.url!r}).run('INCR visits')"
    Path("service.py").write_text(SERVICE.replace("consumer.commit()", f"{write}; consumer.commit()"))
    service = shlex.join([sys.executable, "service.py", redis_db.url])
    plan = AuditPlan(service=(service,), db=(redis_db.url,), messages="messages.jsonl", experiment=("redeliver",))
    fill(redis_db)
    with pytest.raises(DatabaseError, match="changed during the recording, in visits"):
        Auditor(plan=plan, folder=Path()).run(open_sandbox(rmq_cluster))
    assert redis_db.run("GET visits") == "1"


@pytest.mark.cluster
@pytest.mark.parametrize(
    "ending", [signal.SIGKILL, *(pytest.param(each, marks=pytest.mark.long) for each in (signal.SIGINT, None))]
)
def test_a_client_of_the_originals_loses_nothing_and_no_server_is_left(ending, rmq_cluster, request):
    """After the recording, the client changes the rows that the service changes, as a colleague would."""
    originals = [request.getfixturevalue(kind) for kind in (*SERVERS, "sqlite")]
    urls = [db.url for db in originals]
    for db in originals:
        fill(db)
    Path("test_it.py").write_text(AUDIT.format(service=shlex.join([sys.executable, "service.py", *urls]), urls=urls))
    writes = 0

    def write():
        nonlocal writes
        for db in originals:
            credit(db)
        writes += 1

    argv = [sys.executable, "-m", "pytest", "test_it.py", f"--rmq-cluster={rmq_cluster.name}"]
    with Path("output").open("w") as output, subprocess.Popen(argv, stdout=output) as audit:
        try:
            until(lambda: len(Path("deliveries").read_text()) > 1 or audit.poll() is not None)
            assert audit.poll() is None, Path("output").read_text()
            write()
            children = psutil.Process(audit.pid).children(recursive=True)
            guards = psutil.Process(audit.pid).children()
            folders = {Path(guard.cwd()) for guard in guards} - {Path.cwd()}
            if ending:
                audit.send_signal(ending)
            until(lambda: write() or audit.poll() is not None)
        finally:
            audit.kill()
    until(lambda: not any(map(is_alive, children)))
    assert [folder.exists() for folder in folders] == [False] * len(SERVERS)
    assert list(map(balance, originals)) == [writes] * len(originals)
    assert ending or "FAILED: crediting" in Path("output").read_text()


@pytest.mark.cluster
@pytest.mark.long
def test_the_same_command_gives_the_same_result_twice(port, rmq_cluster):
    url = f"postgresql://app@localhost:{port}/shop"
    service = shlex.join([sys.executable, "service.py", url])
    plan = AuditPlan(
        service=(service,), db=(url,), db_init=("schema.sql",), messages="messages.jsonl", experiment=("redeliver",)
    )
    results = []
    for _ in range(2):
        auditor = Auditor(plan=plan, folder=Path())
        auditor.run(open_sandbox(rmq_cluster))
        results.append(auditor.summary().assessment)
    assert results[0] == results[1]
    assert results[0].findings[0].data[0].seen == "2"


class Provider(BaseHTTPRequestHandler):
    """A stand-in for payments. Each call takes a while, and has its own connection."""

    def do_GET(self):
        self.server.calls += 1
        time.sleep(LATENCY_S)
        self.send_response_only(204)
        self.end_headers()


@pytest.fixture
def start_provider():
    def start():
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Provider))
        server.calls = 0
        server.address = f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        return server

    with ExitStack() as stack:
        yield start


def audit_with_calls(cluster, calls, argv=(), **options):
    """Audit a handler that also runs these statements."""
    handler = SERVICE.replace("consumer.commit()", "; ".join([*calls, "consumer.commit()"]))
    Path("service.py").write_text(f"import redis, subprocess, urllib.request{handler}")
    url = "sqlite:///shop.db"
    options |= {"db": (url,), "db_init": ("schema.sql",), "messages": "messages.jsonl", "experiment": ("redeliver",)}
    plan = AuditPlan(service=(shlex.join([sys.executable, "service.py", url]),), **options)
    auditor = Auditor(plan=plan, argv=argv, folder=Path())
    auditor.run(open_sandbox(cluster))
    return auditor.summary().assessment


@pytest.mark.cluster
def test_a_server_that_ran_before_the_service_gets_no_traffic_until_it_is_allowed(rmq_cluster, start_provider):
    other = start_provider()
    traffic = ["curl", "-s", other.address]
    with pytest.raises(UsageError, match=f"port {other.server_port} answers before the service") as refusal:
        audit_with_calls(rmq_cluster, [], traffic)
    assert other.calls == 0

    audit_with_calls(rmq_cluster, [], traffic, allow_address=(refusal.value.hint.split()[-1],))
    assert other.calls > 0


@pytest.mark.cluster
def test_no_call_is_repeated_until_its_address_is_allowed(rmq_cluster, redis_db, start_provider):
    payments, mail = start_provider(), start_provider()
    calls = [
        f"urllib.request.urlopen('http://{payments.address}').close()",
        f"subprocess.run(['curl', '-s', '{mail.address}'])",
        f"pool = redis.Redis.from_url('{redis_db.url}'); pool.incr('visits')",
    ]
    with pytest.raises(UsageError, match="connected to undeclared addresses") as refusal:
        audit_with_calls(rmq_cluster, calls)
    addresses = re.findall(r"--allow-address (\S+)", refusal.value.hint)
    assert set(addresses) == {payments.address, mail.address, f"127.0.0.1:{redis_db.port}"}
    assert f"{mail.address} (from curl)" in refusal.value.details
    assert (payments.calls, mail.calls, redis_db.run("GET visits")) == (1, 1, "1")

    assessment = audit_with_calls(rmq_cluster, calls, allow_address=tuple(addresses))
    assert assessment.findings[0].title.startswith("crediting changes account.balance twice")
    assert payments.calls > 2


@pytest.mark.cluster
def test_a_connection_that_the_recording_did_not_show_ends_the_audit(rmq_cluster, redis_db):
    """The handler waits for an answer that never comes, so the connection is open at the next look."""
    wait = f"redis.Redis.from_url('{redis_db.url}', socket_timeout=None).blpop('answers')"
    with pytest.raises(UsageError, match=f"--allow-address 127.0.0.1:{redis_db.port}$"):
        audit_with_calls(rmq_cluster, [f"os.path.getsize('deliveries') > 1 and {wait}"])


def is_alive(process):
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.fixture
def redis_image():
    """The installed Redis as an image, so that no registry is needed."""
    programs = [shutil.which("redis-server"), "/bin/true"]
    libraries = re.findall(r"(/\S+) \(", subprocess.check_output(["ldd", *programs], text=True))
    libraries.append("/etc/ld.so.cache")  # it names those that are outside the standard folders
    subprocess.run(["tar", "-chf", "image.tar", *programs, *set(libraries)], check=True)
    argv = ["docker", "import", "--change", f'ENTRYPOINT ["{programs[0]}"]', "image.tar"]
    image = subprocess.check_output(argv, text=True).strip()
    yield image
    subprocess.run(["docker", "rmi", image], check=True)


def test_a_server_can_run_in_a_container(redis_db, redis_image, monkeypatch):
    monkeypatch.setattr(testcontainers_config, "ryuk_disabled", True)
    containers = ["docker", "ps", "--all", "--quiet", f"--filter=ancestor={redis_image}"]
    credit(redis_db)
    with own("127.0.0.2", db=(f"{redis_db.url}?image={redis_image}",)) as owned:
        owned.open()
        assert balance(Account(owned.redirect(redis_db.url))) == 1
        assert subprocess.check_output(containers)
    assert not subprocess.check_output(containers)

"""A service with wrong and correct handlers, on the official C++ client. Usage: SQL_URL REDIS_URL HANDLER...

Each handler is a consumer group of the topic ``purchases``, and has its own account.
"""

from __future__ import annotations

import importlib
import json
import random
import sqlite3
import sys
import threading
import time
import traceback
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Any

import redis
import sqlalchemy as sa
from redis.backoff import NoBackoff
from redis.retry import Retry

from rmqkit.drivers.child import FIRST_HEARTBEAT_WAIT_S

client = importlib.import_module("rocketmq.client")  # it has no type hints
SQL_URL, REDIS_URL, *GROUPS = sys.argv[1:]
TABLES = (
    "account (id VARCHAR(40) PRIMARY KEY, balance INT, status VARCHAR(9), version INT, updated_at TIMESTAMP NULL)",
    "processed (id VARCHAR(99) PRIMARY KEY)",
    "points_log (id VARCHAR(40) PRIMARY KEY, points INT)",
    "audit_log (id VARCHAR(40) PRIMARY KEY, logged_at TIMESTAMP NULL)",
    "receipts (id VARCHAR(40) PRIMARY KEY, account VARCHAR(40))",
    "inbox (id VARCHAR(40) PRIMARY KEY, status VARCHAR(9))",
    "outbox (id VARCHAR(40) PRIMARY KEY)",
    "consume_record (id VARCHAR(40) PRIMARY KEY, cost INT)",
    "caozuo_jilu (id VARCHAR(40) PRIMARY KEY, neirong TEXT, shijian TIMESTAMP NULL)",
    "player (id VARCHAR(40) PRIMARY KEY, city VARCHAR(9), rev INT, draw_attempts INT)",
    "voucher (id VARCHAR(40) PRIMARY KEY, owner VARCHAR(40) UNIQUE, code VARCHAR(40))",
    "user_role (id VARCHAR(40) PRIMARY KEY, deleted INT)",
)
engine = sa.create_engine(
    SQL_URL.replace("mysql:", "mysql+pymysql:").replace("postgresql:", "postgresql+psycopg:"),
    connect_args={"timeout": 2} if SQL_URL.startswith("sqlite") else {},
)
cache = redis.Redis.from_url(REDIS_URL, retry=Retry(NoBackoff(), 2))
cache.ping()
producer = client.Producer("shop")
local = threading.local()
remembered: set[str] = set()
balances: dict[str, int] = {}
abandoned: list[sa.Connection] = []


class LaterError(Exception):
    pass


@contextmanager
def transaction() -> Iterator[None]:
    """A duplicate key rolls the transaction back, without an error."""
    with suppress(sa.exc.IntegrityError), engine.begin() as connection:
        local.connection = connection
        try:
            yield
        finally:
            local.connection = None


def sql(statement: str, **values: object) -> Any:
    values |= {"uuid": str(uuid.uuid4()), "now": f"{datetime.now(timezone(timedelta(hours=5.75))):%F %T}"}
    if getattr(local, "connection", None):
        return local.connection.execute(sa.text(statement), values)
    with engine.begin() as connection:
        result = connection.execute(sa.text(statement), values)
        return result.scalars().all() if result.returns_rows else result


def send(**body: object) -> None:
    message = client.Message("charges")
    message.set_body(json.dumps({**body, "sentAt": time.time()}))
    if producer.send_sync(message).status != client.SendStatus.OK:
        raise LaterError


@dataclass
class Purchase:
    """The methods below ``charge`` are the handlers."""

    account: str
    message_id: str = ""
    event: str = ""
    retries: int = 0

    def is_marked(self) -> bool:
        return bool(sql("SELECT id FROM processed WHERE id = :id", id=self.account))

    def mark(self, suffix: str = "") -> None:
        sql("INSERT INTO processed VALUES (:id)", id=self.account + suffix)

    def set_status(self, status: str) -> None:
        sql("UPDATE account SET status = :status, version = version + 1 WHERE id = :id", id=self.account, status=status)

    def status(self) -> str:
        return str(sql("SELECT status FROM account WHERE id = :id FOR UPDATE", id=self.account).scalar())

    def charge(self) -> None:
        sql("UPDATE account SET balance = balance - 10, updated_at = :now WHERE id = :id", id=self.account)

    # ---- correct -----------------------------------------------------------------------------------------------------

    def atomic(self) -> None:
        with transaction():
            self.mark()
            self.charge()

    def noisy(self) -> None:
        sql("INSERT INTO audit_log VALUES (:uuid, :now)")
        cache.incr("metrics:purchases")
        self.set_status("paid")
        send(account=self.account)

    def lease(self) -> None:
        if not cache.set(f"lock:{self.account}", str(uuid.uuid4()), nx=True, ex=30):
            raise LaterError
        try:
            self.atomic()
        finally:
            cache.delete(f"lock:{self.account}")

    def waits_for_lock(self) -> None:
        with cache.lock(f"lock:{self.account}", timeout=30):
            self.check_then_act()

    def lua(self, lifetime_s: int = 86400) -> None:
        script = "if redis.call('SET', KEYS[1], 1, 'NX', 'EX', ARGV[1]) then redis.call('DECR', KEYS[2]) end"
        cache.eval(script, 2, f"done:{self.account}", f"stock:{self.account}", str(lifetime_s))

    def inbox(self) -> None:
        with transaction():
            sql("INSERT INTO inbox VALUES (:id, 'new')", id=self.account)

    def fast_inbox(self) -> None:
        """Unless its write is held, the job ends before the acknowledgement."""
        self.inbox()
        job = threading.Thread(target=relay)
        job.start()
        job.join(0.2)

    def outbox(self) -> None:
        with transaction():
            self.mark()
            self.charge()
            sql("INSERT INTO outbox VALUES (:uuid)")

    def retries_itself(self, retry: Callable[[], None] | None = None, *, after_s: float = 5) -> None:
        """After an error, both the broker and a job try again."""

        def job() -> None:
            (retry or self.atomic)()
            sql("DELETE FROM inbox WHERE id = :id", id=self.account)

        try:
            self.atomic()
        except sa.exc.OperationalError:
            sql("INSERT INTO inbox VALUES (:id, 'failed')", id=self.account)
            threading.Timer(after_s, job).start()
            raise

    def cached(self) -> None:
        if self.account not in remembered:
            self.atomic()
            remembered.add(self.account)

    def unlocks_at_start(self) -> None:
        self.try_lock()

    def pays_if_new(self, skipped: tuple[str, ...] = ("paid", "shipped")) -> None:
        with transaction():
            if self.event == "paid" and self.status() not in skipped:
                self.charge()
                self.set_status("paid")
            elif self.event == "shipped" and self.status() == "paid":
                self.set_status("shipped")

    def mirrors_forward(self) -> None:
        sql("UPDATE account SET status = :new WHERE id = :id AND status < :new", id=self.account, new=self.event)

    def issues_once(self) -> None:
        with transaction():
            sql("INSERT INTO voucher VALUES (:uuid, :owner, :uuid)", owner=self.account + self.event)

    def lucky_draw(self) -> None:
        with transaction():
            self.mark()
            prize = random.randint(2, 10**9)
            sql("UPDATE account SET balance = balance + :prize WHERE id = :id", id=self.account, prize=prize)

    def invisible(self) -> None:
        pass

    # ---- only their authors know -------------------------------------------------------------------------------------

    def receipt(self) -> None:
        sql("INSERT INTO receipts VALUES (:uuid, :id)", id=self.account)
        self.atomic()

    def journal(self) -> None:
        sql("UPDATE player SET city = 'Wuhan' WHERE id = :id", id=self.account)
        sql("INSERT INTO caozuo_jilu VALUES (:uuid, '收到支付消息', :now)")

    def callback(self) -> None:
        sql("INSERT INTO caozuo_jilu VALUES (:uuid, :raw, :now)", raw=json.dumps({"paid": 30}))
        sql("UPDATE account SET status = 'paid' WHERE id = :id AND status = 'new'", id=self.account)

    def revision(self) -> None:
        sql("UPDATE player SET city = 'Wuhan', rev = rev + 1 WHERE id = :id", id=self.account)

    def soft_replace(self) -> None:
        with transaction():
            sql("UPDATE user_role SET deleted = 1")
            sql("INSERT INTO user_role VALUES (:uuid, 0)")

    def best_effort(self) -> None:
        self.atomic()
        with suppress(redis.RedisError):
            cache.set("yonghu:7", "paid", ex=86400)

    def compensating(self) -> None:
        try:
            self.atomic()
        except sa.exc.OperationalError:
            self.set_status("cancelled")

    def parks_at_last(self) -> None:
        try:
            self.atomic()
        except sa.exc.OperationalError:
            if self.retries < 3:
                raise
            sql("INSERT INTO receipts VALUES (:uuid, :id)", id=self.account)

    def reissues(self) -> None:
        sql("REPLACE INTO voucher VALUES (:uuid, :owner, :uuid)", owner=self.account + self.event)

    def broadcast(self) -> None:
        self.atomic()

    def lease_as_mark(self) -> None:
        key = f"dedup:{self.account}"
        if cache.set(key, "consuming", nx=True, ex=60):
            self.charge()
            cache.set(key, "consumed", ex=86400)
        elif cache.get(key) != b"consumed":
            raise LaterError

    def short_mark(self) -> None:
        self.lua(60)

    # ---- wrong -------------------------------------------------------------------------------------------------------

    def naive(self) -> None:
        self.charge()

    def pays_unless_paid(self) -> None:
        self.pays_if_new(skipped=("paid",))

    def mirrors(self) -> None:
        sql("UPDATE account SET status = :new WHERE id = :id", id=self.account, new=self.event)

    def gives_up(self) -> None:
        try:
            self.atomic()
        except sa.exc.OperationalError:
            if self.retries < 16:
                raise

    def drops_third_retry(self) -> None:
        if self.retries != 3:
            self.atomic()

    def takes_failed_read_for_none(self) -> None:
        with suppress(sa.exc.OperationalError):
            local.players = sql("SELECT id FROM player WHERE id = :id", id=self.account)
        if vars(local).pop("players", None):
            self.atomic()

    def points(self) -> None:
        self.set_status("paid")
        sql("INSERT INTO points_log VALUES (:uuid, 10)")

    def spends(self) -> None:
        self.set_status("paid")
        sql("INSERT INTO consume_record VALUES (:uuid, 30)")

    def lottery(self) -> None:
        self.set_status("paid")
        sql("UPDATE player SET draw_attempts = draw_attempts + 3 WHERE id = :id", id=self.account)

    def low_balance(self) -> None:
        sql("UPDATE account SET balance = balance - 60 WHERE id = :id AND balance >= 60", id=self.account)

    def write_through(self) -> None:
        (stored,) = sql("SELECT balance FROM account WHERE id = :id", id=self.account)
        balances[self.account] = balances.get(self.account, stored) - 10
        sql("UPDATE account SET balance = :rest WHERE id = :id", id=self.account, rest=balances[self.account])

    def retry_skips(self) -> None:
        if sql("UPDATE account SET status = 'closed' WHERE id = :id AND status = 'new'", id=self.account).rowcount:
            cache.incrby(f"stock:{self.account}", json.loads("{}")["seats"])

    def coupon(self) -> None:
        cache.set(f"coupon:{uuid.uuid4()}", self.account)

    def by_message_id(self) -> None:
        with transaction():
            self.mark(f":{self.message_id}")
            self.charge()

    def check_then_act(self) -> None:
        if sql("SELECT status FROM account WHERE id = :id", id=self.account) == ["new"]:
            with transaction():
                self.charge()
                self.set_status("paid")

    def slow_second_connection(self, delay_s: float = 2.5) -> None:
        if "charging" in remembered:
            time.sleep(delay_s)  # the pool has to open another connection
        remembered.add("charging")
        self.check_then_act()
        remembered.discard("charging")

    def stalled_duplicate(self) -> None:
        self.slow_second_connection(6)

    def beside_a_job(self) -> None:
        """The relay also waits at rmqkit's lock, and looks like the duplicate there."""
        self.slow_second_connection(1)

    def late_duplicate(self) -> None:
        self.slow_second_connection(0.8)

    def impatient_duplicate(self) -> None:
        """The duplicate waits only briefly for a lock that it takes after its check. This needs PostgreSQL."""
        if sql("SELECT status FROM account WHERE id = :id", id=self.account) == ["new"]:
            with transaction():
                if not sql("SELECT pg_try_advisory_xact_lock(1)").scalar():
                    sql("SET LOCAL lock_timeout = 200")
                    sql("SELECT pg_advisory_xact_lock(1)")
                self.charge()
                self.set_status("paid")
                sql("SELECT pg_sleep(0.3)")

    def unlocks_before_commit(self) -> None:
        with transaction(), cache.lock(f"lock:{self.account}", timeout=30):
            if sql("SELECT status FROM account WHERE id = :id", id=self.account).scalar() == "new":
                self.charge()
                self.set_status("paid")

    def job_unlocks_before_commit(self) -> None:
        threading.Timer(0.5, self.unlocks_before_commit).start()

    def one_thread(self) -> None:
        self.check_then_act()

    def marks_after_send(self) -> None:
        if not self.is_marked():
            self.charge()
            send(account=self.account)
            self.mark()

    def no_rollback(self) -> None:
        connection = engine.connect()
        abandoned.append(connection)
        connection.execute(sa.text("UPDATE account SET balance = balance - 10 WHERE id = :id"), {"id": self.account})
        connection.execute(sa.text("INSERT INTO processed VALUES (:id)"), {"id": self.account})
        connection.commit()

    def swallowing(self) -> None:
        with suppress(sa.exc.OperationalError):
            self.atomic()

    def swallowing_beside_a_job(self) -> None:
        time.sleep(1)
        with suppress(sa.exc.OperationalError):
            self.check_then_act()

    def retries_without_check(self) -> None:
        self.retries_itself(self.charge)

    def retries_late_and_keeps_row(self) -> None:
        def retry() -> None:
            self.charge()
            raise LaterError

        self.retries_itself(retry, after_s=20)

    def doubles_at_first_error(self) -> None:
        try:
            self.retries_itself(after_s=20)
        except sa.exc.OperationalError:
            if self.account not in remembered:
                remembered.add(self.account)
                self.charge()
            raise

    def doubles_and_loses_at_first_error(self) -> None:
        try:
            self.atomic()
        except sa.exc.OperationalError:
            if self.account in remembered:
                threading.Timer(5, self.atomic).start()
            else:
                remembered.add(self.account)
                self.charge()
                self.charge()

    def stores_event_and_charges_later(self) -> None:
        """Nothing sends the event."""
        sql("INSERT INTO caozuo_jilu VALUES (:id, :raw, NULL)", id=self.account, raw=json.dumps({"paid": 30}))
        threading.Timer(0.5, self.atomic).start()

    def swallowing_when_warm(self) -> None:
        """Act like a call to another service, which takes too long for its first error."""
        try:
            self.charge()
        except sa.exc.OperationalError:
            if self.account not in remembered:
                remembered.add(self.account)
                time.sleep(1)
                raise

    def swallowing_redis(self) -> None:
        with suppress(redis.RedisError):
            self.lua()

    def two_writes(self) -> None:
        if sql("UPDATE account SET status = 'paid' WHERE id = :id AND status = 'new'", id=self.account).rowcount:
            self.charge()

    def many_writes(self, count: int = 13) -> None:
        for number in range(count):
            cache.set(f"stage:{self.account}", chr(ord("a") + number))

    def fifth_write(self) -> None:
        self.many_writes(4)
        self.swallowing_redis()

    def two_commands(self) -> None:
        if cache.set(f"done:{self.account}", 1, nx=True):
            cache.decr(f"stock:{self.account}")

    def early_ack(self) -> None:
        threading.Thread(target=self.atomic).start()

    def mark_first(self) -> None:
        if cache.set(f"done:{self.account}", 1, nx=True, ex=86400):
            try:
                self.charge()
            except sa.exc.OperationalError:
                cache.delete(f"done:{self.account}")
                raise

    def counts_before_commit(self) -> None:
        with transaction():
            self.mark()
            cache.decr(f"stock:{self.account}")

    def marks_before_commit(self) -> None:
        with transaction():
            self.charge()
            if not cache.set(f"done:{self.account}", 1, nx=True, ex=86400):
                local.connection.rollback()

    def second_connection(self) -> None:
        with transaction():
            self.mark()
            local.connection = None
            self.charge()

    def nested_in_a_job(self) -> None:
        self.inbox()

    def nested_in_one_table(self) -> None:
        with transaction():
            self.mark()
            local.connection = None
            time.sleep(0.2)
            self.mark(":receipt")

    def job_marks_last(self) -> None:
        with transaction():
            sql("INSERT INTO inbox VALUES (:id, 'queued')", id=self.account)

    def job_deletes_last(self) -> None:
        self.job_marks_last()

    def job_sends_first(self) -> None:
        self.job_marks_last()

    def relay_backs_off(self) -> None:
        self.outbox()

    def job_backs_off(self) -> None:
        self.job_marks_last()

    def marks_in_a_file(self) -> None:
        with closing(sqlite3.connect("marks.db", timeout=2)) as marks, marks:
            if marks.execute("INSERT OR IGNORE INTO marks VALUES (?)", [self.account]).rowcount:
                self.charge()

    def try_lock(self) -> None:
        with suppress(LaterError):
            self.lease()

    def resets_at_start(self) -> None:
        self.mark_first()

    def sends_once(self) -> None:
        if not self.is_marked():
            self.atomic()
            send(account=self.account)

    def new_payment_id(self) -> None:
        send(paymentId=str(uuid.uuid4()))

    def in_memory(self) -> None:
        if self.account not in remembered:
            remembered.add(self.account)
            self.charge()


def relay() -> None:
    if any(group.endswith("beside_a_job") for group in GROUPS):
        sql("DELETE FROM account WHERE id = 'expired'")
    for account in sql("SELECT id FROM inbox WHERE status = 'new'"):
        with transaction():
            if sql("UPDATE inbox SET status = 'done' WHERE id = :id AND status = 'new'", id=account).rowcount:
                if account == "nested_in_a_job":
                    local.connection = None
                Purchase(account).charge()
    for account in sql("SELECT id FROM inbox WHERE status = 'queued'"):
        if account == "job_sends_first":
            send(account=account)
        with transaction():
            if account == "job_backs_off":  # a slow job would release this claim, and the charge would be repeated
                sql("UPDATE inbox SET status = 'claimed' WHERE id = :id", id=account)
            Purchase(account).charge()
        end = "DELETE FROM inbox" if account == "job_deletes_last" else "UPDATE inbox SET status = 'done'"
        sql(f"{end} WHERE id = :id", id=account)
    for event in sql("SELECT id FROM outbox"):
        if "relay_backs_off" in GROUPS and event in remembered:  # a later try might send it with a new id
            continue
        remembered.add(event)
        send(eventId=event)
        sql("DELETE FROM outbox WHERE id = :id", id=event)


def attempt(work: Callable[[], None]) -> int:
    try:
        work()
    except Exception:  # noqa: BLE001 - as a client library does
        traceback.print_exc(limit=0)
        return 1
    return 0


def consume(group: str) -> object:
    def handle(message: Any) -> int:
        purchase = Purchase(group, message.id, message.tags.decode(), message.reconsume_times)
        return attempt(getattr(purchase, group))

    with transaction():
        sql("INSERT INTO account VALUES (:id, 100, 'new', 0, :now)", id=group)
        sql("INSERT INTO player VALUES (:id, 'Xian', 1, 0)", id=group)
    cache.set(f"stock:{group}", 5, nx=True)
    model = client.MessageModel.BROADCASTING if group == "broadcast" else client.MessageModel.CLUSTERING
    consumer = client.PushConsumer(group, message_model=model)
    consumer.set_instance_name(group)
    consumer.set_thread_count(1 if group == "one_thread" else 2)
    consumer.subscribe("purchases", handle)
    consumer.start()
    return consumer


if __name__ == "__main__":
    for table in TABLES:
        sql(f"CREATE TABLE IF NOT EXISTS {table}")
    cache.delete("lock:unlocks_at_start", "done:resets_at_start")
    producer.start()
    time.sleep(FIRST_HEARTBEAT_WAIT_S)
    consumers = list(map(consume, GROUPS))
    while True:
        attempt(relay)
        time.sleep(0.2)

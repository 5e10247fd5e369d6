"""Wrong and correct ways to pay and cancel, on the official C++ client. Usage: SQL_URL PORT SHOP...

Each shop has its own topic, consumer group, account and orders. ``POST /SHOP/ACTION/ORDER`` does what a message with
the tag ACTION does.
"""

from __future__ import annotations

import importlib
import os
import sys
import threading
import time
import traceback
import uuid
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import sqlalchemy as sa

from rmqkit.drivers.child import FIRST_HEARTBEAT_WAIT_S

client = importlib.import_module("rocketmq.client")  # it has no type hints
SQL_URL, PORT, *SHOPS = sys.argv[1:]
engine = sa.create_engine(SQL_URL.replace("mysql:", "mysql+pymysql:").replace("postgresql:", "postgresql+psycopg:"))
producer = client.Producer("desk")
locks: dict[str, threading.Lock] = defaultdict(threading.Lock)
NEW, PAID, CANCELLED = range(3)


@dataclass
class Shop:
    name: str
    order: str
    connection: sa.Connection

    def sql(self, statement: str, **values: object) -> Any:
        values |= {"shop": self.name, "id": f"{self.name}-{self.order}", "uuid": str(uuid.uuid4())}
        return self.connection.execute(sa.text(statement), values)

    def send(self, tag: str, delay_level: int = 0) -> None:
        message = client.Message(self.name)
        message.set_tags(tag)
        message.set_body(self.order)
        if delay_level:
            message.set_delay_time_level(delay_level)
        producer.send_sync(message)

    def is_new(self) -> bool:
        lock = " FOR UPDATE" if self.name == "for_update" else ""
        return bool(self.sql("SELECT state FROM orders WHERE id = :id" + lock).scalar() == NEW)

    def move(self, state: int) -> bool:
        is_guarded = self.name in ("guarded", "refunds", "queued_guarded") or (self.name, state) == ("half", PAID)
        guard = " AND state = 0" if is_guarded else ""
        return bool(self.sql("UPDATE orders SET state = :state WHERE id = :id" + guard, state=state).rowcount)

    def book(self, amount: int) -> None:
        self.sql("UPDATE account SET balance = balance + :amount, rev = rev + 1 WHERE id = :shop", amount=amount)
        self.sql("INSERT INTO ledger SELECT :uuid, :amount, balance FROM account WHERE id = :shop", amount=amount)

    def create(self) -> None:
        if not self.sql("SELECT 1 FROM orders WHERE id = :id").all():
            self.sql("INSERT INTO orders VALUES (:id, 0)")

    def place(self) -> None:
        self.create()
        self.send("cancel", delay_level=16)

    def pay(self) -> None:
        if not self.is_new():
            return
        if self.name == "refunds":
            self.book(-10)
            if not self.move(PAID):
                self.book(10)
        elif self.move(PAID):
            self.book(-10)

    def cancel(self) -> None:
        if self.name == "tombstone":
            self.create()
        if self.is_new():
            self.move(CANCELLED)
        elif self.name == "waits":
            raise LookupError(self.order)

    def queue_pay(self) -> None:
        self.send("pay")

    def queue_cancel(self) -> None:
        self.send("cancel")

    def deposit(self) -> None:
        balance, rev = self.sql("SELECT balance, rev FROM account WHERE id = :shop").one()
        balance += int(self.order)
        update = "UPDATE account SET balance = :balance, rev = rev + 1 WHERE id = :shop AND rev = :rev"
        if not self.sql(update, balance=balance, rev=rev).rowcount and self.name != "lost_update":
            raise LookupError(rev)
        amount = int(self.order)
        if self.name == "bonus" and rev == 0:
            amount *= 3
        self.sql("INSERT INTO ledger VALUES (:uuid, :amount, :balance)", amount=amount, balance=balance)


def attempt(shop: str, action: str, order: str) -> bool:
    lock = locks[shop] if shop.endswith("_lock") else threading.Lock()
    if not lock.acquire(blocking=not shop.endswith("try_lock")):
        return False
    try:
        with engine.begin() as connection:
            getattr(Shop(shop, order, connection), action)()
    except LookupError, sa.exc.DBAPIError:
        traceback.print_exc(limit=0)
        return False
    finally:
        lock.release()
    return True


def consume(shop: str) -> object:
    def handle(message: Any) -> int:
        return int(not attempt(shop, message.tags.decode(), message.body.decode()))

    with suppress(sa.exc.IntegrityError), engine.begin() as connection:
        Shop(shop, "1", connection).sql("INSERT INTO account VALUES (:shop, 100, 0)")
        Shop(shop, "1", connection).create()
    consumer = client.PushConsumer(shop, orderly=shop == "orderly")
    consumer.set_instance_name(f"{shop}-{os.getpid()}")
    consumer.set_thread_count(1 if shop == "one_thread" else 2)
    consumer.subscribe(shop, handle)
    consumer.start()
    return consumer


class Desk(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        is_done = attempt(*self.path.split("/")[1:])
        if not is_done and "late" in self.path:  # it refuses, and then books another amount
            threading.Timer(1, attempt, ["late_try_lock", "deposit", "10"]).start()
        self.send_response(200 if is_done or "quiet" in self.path else 409)
        self.end_headers()
        self.wfile.write(f'{{"jieguo": {is_done:d}, "trace": "{uuid.uuid4()}"}}'.encode())


if __name__ == "__main__":
    producer.start()
    time.sleep(FIRST_HEARTBEAT_WAIT_S)
    consumers = list(map(consume, SHOPS))
    ThreadingHTTPServer(("127.0.0.1", int(PORT)), Desk).serve_forever()

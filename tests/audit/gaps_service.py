"""Senders and handlers with hidden mistakes. The arguments are a port, and the handlers and jobs to run."""

from __future__ import annotations

import json
import os
import sqlite3
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.request import urlopen

from rmqkit import Acknowledged
from rmqkit.client.consumer import GroupConsumer
from rmqkit.client.producer import Producer
from rmqkit.client.transport.pool import ChannelPool

PORT, *NAMES = sys.argv[1:]
NAMESERVERS = os.environ["NAMESRV_ADDR"]
SCHEMA = """
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS account (id INTEGER PRIMARY KEY, balance INTEGER);
    CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, status TEXT DEFAULT 'new');
    CREATE TABLE IF NOT EXISTS purchase (id INTEGER PRIMARY KEY);
    CREATE TABLE IF NOT EXISTS bendi_xiaoxi (id INTEGER PRIMARY KEY, neirong TEXT);
    CREATE TABLE IF NOT EXISTS outbox (id INTEGER PRIMARY KEY);
    INSERT OR IGNORE INTO account VALUES (1, 100), (2, 100);
    INSERT OR IGNORE INTO orders (id) VALUES (1), (2), (3), (4), (5), (6);
"""
PAY = "UPDATE orders SET status = 'paid' WHERE id = :order AND status = 'new'"
CHARGE = "UPDATE account SET balance = balance - 10 WHERE id = 1"
REWARD = "UPDATE account SET balance = balance + 10 WHERE id = 2"

Body = dict[str, Any]
pool = ChannelPool()
seen: set[int] = set()
writing = threading.Lock()


@contextmanager
def transaction() -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect("shop.db", timeout=2)) as database, database:
        yield database


def execute(statement: str, values: Body | None = None) -> list[Any]:
    with transaction() as database:
        return database.execute(statement, values or {}).fetchall()


def send(topic: str, body: Body, **fields: Any) -> bool:
    producer = Producer(pool, NAMESERVERS, producer_group=f"to_{topic}")
    return isinstance(producer.send(topic, json.dumps(body).encode(), **fields), Acknowledged)


# ---- handlers, each with a group and a topic of its name -------------------------------------------------------------


def charge(body: Body) -> None:
    with transaction() as database:
        if database.execute(PAY, body).rowcount:
            database.execute(CHARGE)


def wallet(body: Body) -> None:
    if body["type"] == "pay":
        charge(body)
        return
    with transaction() as database:
        database.execute("UPDATE orders SET status = 'refunded' WHERE id = :order", body)
        database.execute("UPDATE account SET balance = balance + 10 WHERE id = 1")


def seen_set(body: Body) -> None:
    if body["order"] not in seen:
        seen.add(body["order"])
        charge(body)


def cold_start(body: Body) -> None:
    execute(REWARD)
    if body["order"] not in seen:
        seen.add(body["order"])
        raise TimeoutError


def cold_call(body: Body) -> None:
    if execute(f"{PAY} RETURNING id", body):
        with suppress(TimeoutError):
            cold_start(body)
            return
        cold_start(body)


def restless(body: Body) -> None:
    if body["order"] not in seen:
        seen.add(body["order"])
        threading.Thread(target=repeat, args=(lambda: execute(REWARD), 0.5)).start()


def late_reward(body: Body) -> None:
    execute(PAY, body)
    threading.Timer(2, execute, [REWARD]).start()


def reward(body: Body) -> None:
    execute(PAY, body)
    execute(REWARD)


def slow_check(body: Body) -> None:
    time.sleep(2)
    if execute("SELECT 1 FROM orders WHERE id = :order AND status = 'new'", body):
        execute(CHARGE)
        execute(PAY, body)


def times_out_once(body: Body) -> None:
    """The first duplicate that meets another delivery gives up at the lock, as if that had been held too long."""
    if execute("SELECT 1 FROM orders WHERE id = :order AND status = 'new'", body):
        if writing.locked() and not seen:
            seen.add(body["order"])
            with closing(sqlite3.connect("shop.db", timeout=0)) as database:
                database.execute("BEGIN IMMEDIATE")
        with writing, transaction() as database:
            database.execute(CHARGE)
            database.execute(PAY, body)


def times_out_always(body: Body) -> None:
    seen.clear()
    times_out_once(body)


def throws(body: Body) -> None:
    body["order"].strip()


def expire(body: Body) -> None:
    if time.time() > body["deadline"]:
        execute(REWARD)


def notify(body: Body) -> None:
    urlopen(f"http://127.0.0.1:{PORT}/outside", data=b"", timeout=10).close()
    charge(body)


# ---- requests and jobs -----------------------------------------------------------------------------------------------


def buy() -> None:
    ((number,),) = execute("INSERT INTO purchase VALUES (NULL) RETURNING id")
    send("events", {"purchase": number})


def heartbeat() -> None:
    send("events", {"type": "heartbeat"})


def book() -> None:
    with transaction() as database:
        database.execute("INSERT INTO purchase VALUES (NULL)")
        database.execute("INSERT INTO bendi_xiaoxi VALUES (NULL, ?)", [json.dumps({"booking": 1})])


def buy_with_slow_outbox() -> None:
    execute("INSERT INTO outbox VALUES (NULL)")
    buy()


def book_and_buy() -> None:
    book()
    buy()


def book_and_mark() -> None:
    book()
    if send("booked", {"booking": 1}):
        execute("UPDATE bendi_xiaoxi SET neirong = json_set(neirong, '$.sent', 1)")


def relay() -> None:
    for number, body in execute("SELECT * FROM bendi_xiaoxi"):
        if send("booked", json.loads(body)):
            execute("DELETE FROM bendi_xiaoxi WHERE id = :id", {"id": number})


HANDLERS = (
    charge,
    wallet,
    seen_set,
    cold_start,
    cold_call,
    restless,
    late_reward,
    reward,
    slow_check,
    times_out_once,
    times_out_always,
    throws,
    expire,
    notify,
)
JOBS = {"heartbeat": (heartbeat, 1), "relay": (relay, 3), "interest": (lambda: execute(REWARD), 1)}
REQUESTS: dict[str, Callable[[], object]] = {
    "/buy": buy,
    "/book": book,
    "/buy_with_slow_outbox": buy_with_slow_outbox,
    "/book_and_buy": book_and_buy,
    "/book_and_mark": book_and_mark,
    "/slow_outbox": lambda: execute("INSERT INTO outbox VALUES (NULL)"),
    "/reserve": lambda: send("expire", {"deadline": int(time.time()) + 1800}, delay_level=16),
    "/outside": lambda: None,
}


class Desk(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        REQUESTS[self.path]()
        self.send_response(204)
        self.end_headers()


def consume(handler: Callable[[Body], None], consumer: GroupConsumer) -> None:
    with ThreadPoolExecutor(2) as workers:
        while True:
            calls = [(each, workers.submit(handler, json.loads(each.body))) for each in consumer.poll(timeout_s=1)]
            for message, call in calls:
                if error := call.exception():
                    traceback.print_exception(error)
                    consumer.send_back(message)
            if calls:
                consumer.commit()


def repeat(job: Callable[[], object], period_s: float) -> None:
    while True:
        time.sleep(period_s)
        with suppress(sqlite3.Error):
            job()


def main() -> None:
    with transaction() as database:
        database.executescript(SCHEMA)
    handlers = {handler.__name__: handler for handler in HANDLERS}
    for name in NAMES:
        if name in JOBS:
            threading.Thread(target=repeat, args=JOBS[name]).start()
        else:
            consumer = GroupConsumer(NAMESERVERS, name, topics={name: "*"}).__enter__()
            threading.Thread(target=consume, args=(handlers[name], consumer)).start()
    ThreadingHTTPServer(("127.0.0.1", int(PORT)), Desk).serve_forever()


if __name__ == "__main__":
    main()

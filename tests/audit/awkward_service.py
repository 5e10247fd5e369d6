"""A small service on SQLite. Its arguments are a port (0: none), a name for its topics and groups, and its quirks."""

from __future__ import annotations

import os
import sqlite3
import sys
import threading
import time
from collections.abc import Callable
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from rmqkit import Acknowledged
from rmqkit.client.consumer import GroupConsumer
from rmqkit.client.producer import Producer
from rmqkit.client.transport.pool import ChannelPool

PORT, NAME, *QUIRKS = sys.argv[1:]
NAMESERVERS = os.environ["NAMESRV_ADDR"].split(";")
SCHEMA = """
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS account (id INTEGER PRIMARY KEY, balance INTEGER);
    CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, status TEXT);
    CREATE TABLE IF NOT EXISTS letters (id INTEGER PRIMARY KEY);
    INSERT OR IGNORE INTO account VALUES (1, 100), (2, 0);
"""
CHARGE = "UPDATE account SET balance = balance - 10 WHERE id = 1"

producer = Producer(ChannelPool(), NAMESERVERS, producer_group=f"desk-{NAME}")
remembered: set[str] = set()


def execute(*statements: str) -> list[Any]:
    with closing(sqlite3.connect("shop.db", timeout=2)) as database, database:
        rows = []
        for statement in statements:
            rows = database.execute(statement).fetchall()
        return rows


def send(topic: str = NAME, **fields: Any) -> bool:
    return isinstance(producer.send(topic, b"order 1", **fields), Acknowledged)


def charge_once() -> None:
    execute(f"{CHARGE} AND EXISTS (SELECT 1 FROM orders WHERE status = 'new')", "UPDATE orders SET status = 'paid'")


def charge_unless_remembered(group: str) -> None:
    if group not in remembered:
        execute(CHARGE)
        remembered.add(group)


def hang_on_a_copy() -> None:
    if "hang" in remembered:
        Path("hanging").touch()
        for _ in range(6000):
            execute(CHARGE)
            time.sleep(0.02)
    charge_unless_remembered("hang")


def die_on_a_copy() -> None:
    if "die" in remembered:
        os._exit(7)
    charge_unless_remembered("die")


def hang() -> None:
    Path("hanging").touch()
    time.sleep(120)


HANDLERS: dict[str, Callable[[], object]] = {
    "once": charge_once,
    "twice": lambda: execute(CHARGE),
    "later": lambda: threading.Timer(0.4, execute, [CHARGE]).start(),
    "memory1": lambda: charge_unless_remembered("1"),
    "memory2": lambda: charge_unless_remembered("2"),
    "timeout": lambda: execute(f"{CHARGE} AND EXISTS (SELECT 1 FROM orders WHERE status = 'new')"),
    "echo": send,
    "postpones": lambda: send(delay_level=16),
    "calls_itself": lambda: urlopen(f"http://127.0.0.1:{PORT}/charge", data=b"").close(),
    "hang": hang,
    "hang_on_a_copy": hang_on_a_copy,
    "die": lambda: os._exit(7),
    "die_on_a_copy": die_on_a_copy,
}


def consume(quirk: str, consumer: GroupConsumer) -> None:
    while True:
        for message in consumer.poll(timeout_s=1):
            try:
                HANDLERS[quirk]()
            except sqlite3.Error:
                consumer.send_back(message)
            consumer.commit()


def subscribe(quirk: str) -> None:
    consumer = GroupConsumer(NAMESERVERS, f"{quirk}-{NAME}", topics={NAME: "*"}).__enter__()
    threading.Thread(target=consume, args=[quirk, consumer]).start()


def relay_outbox() -> None:
    while True:
        time.sleep(0.1)
        if execute("SELECT 1 FROM letters"):
            time.sleep(2)
            if send():
                execute("DELETE FROM letters")


def tick() -> None:
    while True:
        execute("UPDATE account SET balance = balance + 1 WHERE id = 2")
        send(f"ticks-{NAME}")
        time.sleep(0.3)


def beat() -> None:
    while True:
        time.sleep(5)
        execute("UPDATE account SET balance = balance + 1 WHERE id = 2")


class Desk(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        order = "INSERT INTO orders VALUES (1, 'new')"
        if self.path == "/subscribe":
            subscribe("twice")
        elif self.path == "/job":
            send(f"ticks-{NAME}")
        elif self.path == "/charge":
            execute(CHARGE)
        elif self.path == "/pay":
            execute("UPDATE orders SET status = 'paid'")
        elif "outbox" in QUIRKS:
            execute(order, "INSERT INTO letters VALUES (1)")
        else:
            execute(order)
            send(delay_level=16 if {"timeout", "postpones"} & set(QUIRKS) else 0)
        self.send_response(204)
        self.end_headers()


def main() -> None:
    with Path("starts").open("a") as starts:
        starts.write(f"{os.getpid()}\n")
    with closing(sqlite3.connect("shop.db")) as database:
        database.executescript(SCHEMA)
    if "reset" in QUIRKS:
        execute("UPDATE orders SET status = 'new'")
    if "after_restart" in QUIRKS and len(Path("starts").read_text().split()) > 1:
        subscribe("twice")
    for quirk in QUIRKS:
        if quirk in HANDLERS:
            subscribe(quirk)
    for quirk, job in (("outbox", relay_outbox), ("tick", tick), ("beat", beat)):
        if quirk in QUIRKS:
            threading.Thread(target=job).start()
    if "slow_port" in QUIRKS:
        time.sleep(6)
    if int(PORT):
        ThreadingHTTPServer(("127.0.0.1", int(PORT)), Desk).serve_forever()
    threading.Event().wait()


if __name__ == "__main__":
    main()

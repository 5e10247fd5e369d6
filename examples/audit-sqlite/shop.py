"""A shop that takes, charges and ships orders. It has two mistakes, unless you start it with --fixed.

It uses rmqkit's built-in client only so that there is nothing else to install. Your service keeps its own client.
"""

import json
import os
import sqlite3
import sys
import threading
import time
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from rmqkit import Acknowledged, RmqConsumer, RmqProducer

FIXED = "--fixed" in sys.argv
NAMESERVERS = os.environ["NAMESRV_ADDR"]
PORT = int(os.environ.get("SHOP_PORT", "18080"))
PRICE = 10
SCHEMA = """
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS account (id INTEGER PRIMARY KEY, balance INTEGER);
    CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, account INTEGER, status TEXT);
    CREATE TABLE IF NOT EXISTS parcel (order_id INTEGER PRIMARY KEY);
    CREATE TABLE IF NOT EXISTS outbox (id INTEGER PRIMARY KEY, body TEXT);
    INSERT OR IGNORE INTO account VALUES (1, 100);
"""

producer = RmqProducer(NAMESERVERS, producer_group="order-desk")


@contextmanager
def transaction():
    with closing(sqlite3.connect("shop.db", timeout=2)) as database, database:
        yield database


def send(body):
    """Return whether RocketMQ has stored the message."""
    return isinstance(producer.send("orders", body.encode()), Acknowledged)


def place_order(account):
    with transaction() as database:
        order_id = database.execute("INSERT INTO orders VALUES (NULL, ?, 'new')", [account]).lastrowid
        body = json.dumps({"id": order_id, "account": account})
        if FIXED:
            database.execute("INSERT INTO outbox VALUES (?, ?)", [order_id, body])
    if not FIXED:
        send(body)  # Mistake: if the send fails, the order stays, but is never charged or shipped.


def relay_outbox():
    while True:
        with suppress(sqlite3.OperationalError), transaction() as database:
            for order_id, body in database.execute("SELECT id, body FROM outbox LIMIT 1").fetchall():
                if send(body):
                    database.execute("DELETE FROM outbox WHERE id = ?", [order_id])
        time.sleep(0.1)


def charge(database, order):
    was_new = database.execute("UPDATE orders SET status = 'paid' WHERE id = :id AND status = 'new'", order).rowcount
    if FIXED and not was_new:
        return  # Without this check, each delivery of the message is charged.
    database.execute("UPDATE account SET balance = balance - ? WHERE id = ?", [PRICE, order["account"]])


def ship(database, order):
    database.execute("INSERT OR IGNORE INTO parcel VALUES (:id)", order)


def consume(consumer_group, work):
    def on_message(message):
        """Return False to get the message again."""
        try:
            with transaction() as database:
                work(database, json.loads(message.body))
        except sqlite3.Error:
            return False
        return True

    with RmqConsumer(NAMESERVERS, topic="orders", consumer_group=consumer_group) as consumer:
        while True:
            consumer.handle(on_message)


class OrderDesk(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        place_order(request["account"])
        self.send_response(204)
        self.end_headers()


def main():
    with transaction() as database:
        database.executescript(SCHEMA)
    server = ThreadingHTTPServer(("127.0.0.1", PORT), OrderDesk)
    threading.Thread(target=relay_outbox, daemon=True).start()
    threading.Thread(target=consume, args=("billing", charge), daemon=True).start()
    threading.Thread(target=consume, args=("shipping", ship), daemon=True).start()
    server.serve_forever()


if __name__ == "__main__":
    main()

"""A faulty service with made-up secrets in its output, rows, messages and answers. Arguments: a port and a name."""

import os
import secrets
import sqlite3
import sys
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from rmqkit.client.consumer import GroupConsumer
from rmqkit.client.producer import Producer
from rmqkit.client.transport.pool import ChannelPool

PORT, NAME = sys.argv[1:3]
NAMESERVERS = os.environ["NAMESRV_ADDR"].split(";")
SCHEMA = """
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS yonghu (id INTEGER PRIMARY KEY, mima TEXT, 密码 TEXT, password_enc TEXT);
    CREATE TABLE IF NOT EXISTS denglu (session_key TEXT PRIMARY KEY, token_value TEXT, jwt TEXT);
    CREATE TABLE IF NOT EXISTS zhanghu (api_key TEXT PRIMARY KEY, credits INTEGER, mima TEXT);
    INSERT OR IGNORE INTO zhanghu VALUES ('CANARY9f8b2c71d04e6a35', 100, 'CANARY-old');
"""

producer = Producer(ChannelPool(), NAMESERVERS, producer_group=f"desk-{NAME}")


def execute(script: str) -> None:
    with closing(sqlite3.connect("app.db")) as database:
        database.executescript(script)


class Desk(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        execute("INSERT INTO yonghu VALUES (NULL, 'CANARY-mima', 'CANARY-hanzi', 'CANARY-enc')")
        execute("UPDATE zhanghu SET mima = 'CANARY-new'")
        producer.send(NAME, b'{"mima": "CANARY-body"}')
        self.send_response_only(200)
        self.send_header("X-Session", "CANARY-session")
        self.end_headers()
        self.wfile.write(b'{"data": "CANARY-answer"}')


def main() -> None:
    for name in ("DB_PASSWORD_RO", "STRIPE_KEY", "PAY_PEM"):
        sys.stderr.write(f"configured with {os.environ[name]}\n")
    execute(SCHEMA)
    with GroupConsumer(NAMESERVERS, f"welcome-{NAME}", topics={NAME: "*"}) as consumer:
        threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", int(PORT)), Desk).serve_forever).start()
        while True:
            for _ in consumer.poll(timeout_s=1):
                execute(f"INSERT INTO denglu VALUES ('CANARY{secrets.token_hex(8)}', 'CANARY-token', 'CANARY-jwt')")
                execute("UPDATE zhanghu SET credits = credits + 10")
                consumer.commit()


if __name__ == "__main__":
    main()

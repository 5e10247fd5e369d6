"""Listeners that take batches. The arguments are the address of a database, and the names of the listeners.

"retries" is correct. After an error, "drops" asks for a retry only if that was its first message, and "leaks" leaves
its transaction in SQLite open.
"""

import json
import os
import sqlite3
import sys
import threading

import redis
import sqlalchemy as sa
from database_accounts import Account

from rmqkit.client.consumer import GroupConsumer

DATABASE = Account(sys.argv[1])
IS_REDIS = DATABASE.url.startswith("redis")

sessions: list[sqlite3.Connection] = []


def credit(name: str, order: int) -> None:
    insert = f"INSERT INTO points VALUES ('{name}:{order}', 30) ON CONFLICT DO NOTHING"
    if name == "leaks":
        sessions.append(sqlite3.connect(DATABASE.url.removeprefix("sqlite:///")))
        sessions[-1].execute(insert)
        sessions.pop().commit()
    else:
        DATABASE.run(f"SET points:{name}:{order} 30" if IS_REDIS else insert)


def listen(name: str) -> None:
    with GroupConsumer(os.environ["NAMESRV_ADDR"], name, topics={"orders": "*"}) as consumer:
        while True:
            messages = consumer.poll(timeout_s=1)
            for position, message in enumerate(messages):
                try:
                    credit(name, json.loads(message.body)["order"])
                except sqlite3.OperationalError, sa.exc.OperationalError, redis.RedisError:
                    if name != "drops" or position == 0:
                        for each in messages[position:]:
                            consumer.send_back(each)
                    break
            if messages:
                consumer.commit()


if __name__ == "__main__":
    if not IS_REDIS:
        DATABASE.run("CREATE TABLE IF NOT EXISTS points (id TEXT PRIMARY KEY, amount INT)")
    for group in sys.argv[2:]:
        threading.Thread(target=listen, args=[group]).start()

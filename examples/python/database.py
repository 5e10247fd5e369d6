"""The shop's database: the SQLite file that the variable DATABASE names."""

import os
import sqlite3
from contextlib import closing


def execute(statement, *parameters):
    """Run a statement in its own transaction, and return its rows."""
    with closing(sqlite3.connect(os.environ["DATABASE"])) as connection, connection:
        return connection.execute(statement, parameters).fetchall()


def create_tables():
    execute("CREATE TABLE IF NOT EXISTS charges (key TEXT PRIMARY KEY, order_id TEXT)")


def add_charge(order, key):
    """Record a charge, unless there is one with this key."""
    execute("INSERT OR IGNORE INTO charges VALUES (?, ?)", key, order)


def charged_orders():
    """Return the order of each charge."""
    return [order for (order,) in execute("SELECT order_id FROM charges")]

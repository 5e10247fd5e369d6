"""Each order is charged once, whatever happens to its message or to the service."""

import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

COMMAND = [sys.executable, "-u", Path(__file__).with_name("billing.py")]
ORDERS = [f"order-{number:02}" for number in range(20)]


@pytest.fixture
def database(tmp_path):
    with closing(sqlite3.connect(tmp_path / "billing.db")) as connection:
        connection.execute("CREATE TABLE charges (key TEXT PRIMARY KEY, order_id TEXT)")
        yield connection


@pytest.fixture
def charged(database):
    """A function that returns the order of each charge."""
    return lambda: [order for (order,) in database.execute("SELECT order_id FROM charges")]


@pytest.fixture
def billing(rmq_topic, rmq_service, tmp_path):
    group = f"billing-{rmq_topic[-8:]}"  # a new group, so that no test gets the retries of an earlier one
    env = {"TOPIC": rmq_topic, "CONSUMER_GROUP": group, "DATABASE": tmp_path / "billing.db"}
    return rmq_service(COMMAND, consumer_group=group, env=env)


@pytest.fixture
def place(rmq_topic, rmq_producer):
    """A function that places orders, as the shop would."""
    return lambda orders: rmq_producer.send_many(rmq_topic, [order.encode() for order in orders])


@pytest.mark.rmq_faults("redeliver", "deliver-concurrently", "duplicate-send-new-id")
@pytest.mark.usefixtures("billing")
def test_each_order_is_charged_once(place, charged, rmq_assert_once):
    place(ORDERS[:3])
    rmq_assert_once(ORDERS[:3], charged)


def test_a_crash_loses_no_order(billing, place, charged, rmq_assert_once):
    place(ORDERS)
    billing.wait_committed()
    billing.replace(kill=True)
    rmq_assert_once(ORDERS, charged)


def test_a_release_loses_no_order(billing, place, charged, rmq_assert_once):
    place(ORDERS)
    billing.wait_committed()
    billing.replace()
    rmq_assert_once(ORDERS, charged)


def test_a_database_error_loses_no_order(billing, database, place, charged, rmq_assert_once):
    database.execute("ALTER TABLE charges RENAME TO unavailable")
    place(ORDERS[:3])
    billing.wait_committed()
    database.execute("ALTER TABLE unavailable RENAME TO charges")
    rmq_assert_once(ORDERS[:3], charged)

"""Each order is charged once, whatever happens to its message or to the worker."""

import database
import pytest

ORDERS = [f"order-{number:02}" for number in range(20)]


@pytest.fixture
def place(rmq_topic, rmq_producer):
    """A function that places orders, as the API would."""
    return lambda orders: rmq_producer.send_many(rmq_topic, [order.encode() for order in orders])


@pytest.mark.rmq_faults("redeliver", "deliver-concurrently", "duplicate-send-new-id")
@pytest.mark.usefixtures("billing")
def test_each_order_is_charged_once(place, rmq_assert_once):
    place(ORDERS[:3])
    rmq_assert_once(ORDERS[:3], database.charged_orders)


def test_a_crash_loses_no_order(billing, place, rmq_assert_once):
    place(ORDERS)
    billing.wait_committed()
    billing.replace(kill=True)
    rmq_assert_once(ORDERS, database.charged_orders)


def test_a_release_loses_no_order(billing, place, rmq_assert_once):
    place(ORDERS)
    billing.wait_committed()
    billing.replace()
    rmq_assert_once(ORDERS, database.charged_orders)


def test_a_database_error_loses_no_order(billing, place, rmq_assert_once):
    database.execute("ALTER TABLE charges RENAME TO unavailable")
    place(ORDERS[:3])
    billing.wait_committed()
    database.execute("ALTER TABLE unavailable RENAME TO charges")
    rmq_assert_once(ORDERS[:3], database.charged_orders)

"""Customers place orders all the time, also while RocketMQ's leader dies."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from orders import OrderDesk

ORDERS = [f"order {number}" for number in range(100)]


def place_all(desk):
    """Place an order every 50 ms. Return how long the slowest one took."""
    took_s = []
    for order in ORDERS:
        began = time.monotonic()
        desk.place(order)
        took_s.append(time.monotonic() - began)
        time.sleep(0.05)
    return max(took_s)


@pytest.mark.failover
def test_orders_survive_a_dead_leader(rmq_sandbox, rmq_topic, rmq_consumer, rmq_kill_leader):
    desk = OrderDesk(rmq_sandbox.namesrv_addr, rmq_topic)
    with ThreadPoolExecutor() as customers:
        slowest = customers.submit(place_all, desk)
        with rmq_kill_leader() as failover:
            outage_s = slowest.result()
    print(f"RocketMQ was unavailable for {failover.failover_s:.1f} s, this service for {outage_s:.1f} s")
    assert {message.body.decode() for message in rmq_consumer.drain()} == set(ORDERS)

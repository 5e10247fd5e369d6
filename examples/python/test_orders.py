"""Each order that the API accepts is charged once, even if a send fails or RocketMQ's leader dies."""

import asyncio

import pytest
from database import charged_orders

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("billing")]


async def place(client, orders):
    """Place an order every 100 ms. Return the longest response time in seconds."""
    times_s = []
    for order in orders:
        response = await client.post("/orders", json={"id": order})
        assert response.status_code == 202
        times_s.append(response.elapsed.total_seconds())
        await asyncio.sleep(0.1)
    return max(times_s)


@pytest.mark.rmq_faults("busy", "replica-timeout")
async def test_an_accepted_order_is_charged(client, rmq_assert_once):
    await place(client, ["order-1"])
    await asyncio.to_thread(rmq_assert_once, ["order-1"], charged_orders)
    response = await client.get("/charges")
    assert response.json() == ["order-1"]


@pytest.mark.failover
async def test_orders_survive_a_dead_leader(client, rmq_kill_leader, rmq_assert_once):
    orders = [f"order-{number:02}" for number in range(50)]
    customers = asyncio.create_task(place(client, orders))
    async with rmq_kill_leader() as failover:
        outage_s = await customers
        await asyncio.to_thread(rmq_assert_once, orders, charged_orders)
    print(f"RocketMQ was unavailable for {failover.failover_s:.1f} s, the API for {outage_s:.1f} s")

"""A service and its test in one program. It bills a duplicate unless it gets ``--idempotent``."""

from __future__ import annotations

import os
import sys
import time
import urllib.request
from pathlib import Path

from rmqkit import Acknowledged
from rmqkit.client.consumer import GroupConsumer
from rmqkit.client.producer import Producer
from rmqkit.client.transport.pool import ChannelPool

TOPIC = os.environ.get("TOPIC", "orders")
ORDERS = ["order-1", "order-2", "<script>order-3"]


def main() -> int:
    namesrv = [os.environ.get("MQ_ADDRESS") or os.environ["NAMESRV_ADDR"]]
    reset()
    with ChannelPool() as pool:
        producer = Producer(pool, namesrv, producer_group="desk")
        for order in ORDERS:
            while not isinstance(producer.send(TOPIC, order.encode(), keys=[order]), Acknowledged):
                time.sleep(0.1)
    charges: list[str] = []
    with GroupConsumer(namesrv, consumer_group="billing", topics={TOPIC: "*"}) as consumer:
        while set(charges) != set(ORDERS) or any(queue.behind for queue in consumer.lag()):
            charges += [message.body.decode() for message in consumer.poll(timeout_s=0.1)]
            consumer.commit()
        charges += [message.body.decode() for message in consumer.poll(timeout_s=0.3)]
    reset()
    count = len(set(charges) if "--idempotent" in sys.argv else charges)
    failure = "" if count == len(ORDERS) else f'<failure message="expected: &lt;3&gt; but was: &lt;{count}&gt;"/>'
    case = f'<testcase classname="shop.BillingTest" name="chargesOnce">{failure}</testcase>'
    Path("TEST-billing.xml").write_text(f"<testsuite>{case}</testsuite>")
    print(f"{count} charges via {'MQ_ADDRESS' if 'MQ_ADDRESS' in os.environ else 'NAMESRV_ADDR'}")
    return int(bool(failure))


def reset() -> None:
    if "RMQKIT_API_URL" not in os.environ:
        return
    headers = {"Authorization": f"Bearer {os.environ['RMQKIT_API_TOKEN']}"}
    request = urllib.request.Request(f"{os.environ['RMQKIT_API_URL']}/reset", method="POST", headers=headers)
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).close()


if __name__ == "__main__":
    sys.exit(main())

"""Not reported: the Python gRPC client stops consuming after a request for a retry has failed.

The client replaces the message's receipt handle with that of the error response, which is empty. It then keeps
repeating the request, which can no longer succeed, and blocks a thread. The control run acknowledges the message.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

import pytest
from by_verdict import send_acked
from known_bug import BugFinding, BugStatus, Check

from rmqkit.cluster import Cluster
from rmqkit.cluster.readiness import probe_write
from rmqkit.cluster.topics import create_topic, prepare_consumer_group
from rmqkit.drills.artifacts.circumstances import read_circumstances
from rmqkit.drivers import GRPC, Target, open_consumer
from rmqkit.errors import WaitTimeoutError
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

TOPIC, CONSUMER_GROUP = "Orders", "billing"
NO_HANDLE = "Parse failed, dataList size 1"


@pytest.fixture
def spec_overrides() -> Mapping[str, object]:
    return {"mode": "controller", "proxy": True}


def answer_while_the_master_is_alone(cluster: Cluster, *, is_handled: bool) -> BugFinding:
    create_topic(cluster, TOPIC, queues=1)
    prepare_consumer_group(cluster, CONSUMER_GROUP, topic=TOPIC)
    master, slaves = cluster.leader(), cluster.followers()

    def refuses_writes() -> bool | Pending:
        answer = str(probe_write(cluster.pool, master))
        return "in-sync replicas not enough" in answer or Pending(answer)

    with open_consumer(GRPC, Target.of(cluster), topic=TOPIC, consumer_group=CONSUMER_GROUP, threads=1) as consumer:

        def wait_for_message(timeout_s: float):
            return wait_until(lambda: consumer.poll(1) or Pending("none"), label="a delivery", timeout_s=timeout_s)

        send_acked(cluster, TOPIC, History())
        first = wait_for_message(60)
        for slave in slaves:
            cluster.kill(slave)
        wait_until(refuses_writes, label="the master refuses writes", timeout_s=60, interval_s=0.5)
        (consumer.ack if is_handled else consumer.later)(first)
        for slave in slaves:
            cluster.start_process(slave)
        cluster.wait_ready()
        send_acked(cluster, TOPIC, History())
        later = ()
        with suppress(WaitTimeoutError):  # with the bug, this wait times out
            later = wait_for_message(45)
    refused = read_circumstances(cluster, History()).logged.get(NO_HANDLE, 0)
    assert bool(refused) != bool(later), "the proxy's log must show the bug, and only the bug"
    evidence = (f"deliveries after the slaves' return: {len(later)}", f"requests without a receipt handle: {refused}")
    return BugFinding("receipt-handle-erased", BugStatus.NOT_SEEN if later else BugStatus.REPRODUCED, evidence)


@pytest.mark.parametrize("version", ["5.5.1"])
@pytest.mark.parametrize(
    ("is_handled", "expected"),
    [
        pytest.param(False, BugStatus.REPRODUCED, id="failure-red"),
        pytest.param(True, BugStatus.NOT_SEEN, id="success-green"),
    ],
)
def test_a_refused_retry_blocks_the_consumer(is_handled: bool, check: Check) -> None:
    check(answer_while_the_master_is_alone, is_handled=is_handled)

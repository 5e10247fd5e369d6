"""rocketmq #9416: all messages of a batch arrive with the same id, so a filter for duplicates drops all but one.

The Java client of RocketMQ 5 gives the batch an id of its own. Older brokers append the properties of the batch to
those of each message, where that id replaces the message's. There is no interceptor.
"""

from __future__ import annotations

import pytest
from known_bug import BugFinding, BugStatus, Check
from official_clients import JAVA, SEND_OK, Client

from rmqkit import open_sandbox
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import judge_clients

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def spec_overrides() -> dict[str, str]:
    return {"mode": "single"}


def send_a_batch(cluster: Cluster, client_version: str) -> BugFinding:
    bodies = ["order-1", "order-2", "order-3"]
    create_topic(cluster, "orders", queues=1)
    with (
        open_sandbox(cluster) as sandbox,
        Client(JAVA, sandbox.namesrv_addr, "orders", version=client_version) as client,
    ):
        client.consume("from-first")
        assert client.produce(*bodies) == SEND_OK
        client.wait_handled(*bodies, timeout_s=90)  # a new consumer sometimes has to wait for its next heartbeat
    return BugFinding(
        "batch-has-one-id",
        {1: BugStatus.REPRODUCED, 3: BugStatus.NOT_SEEN}[len({call.message_id for call in client.handled})],
        tuple(f"{call.body}: {call.message_id}" for call in client.handled),
        judged=(judge_clients(sandbox.history), sandbox.history),
    )


@pytest.mark.parametrize(
    ("version", "client_version", "expected"),
    [
        ("4.9.8", "5.5.1", BugStatus.REPRODUCED),
        ("4.9.8", "4.9.7", BugStatus.NOT_SEEN),
        ("5.5.1", "5.5.1", BugStatus.NOT_SEEN),
    ],
)
def test_all_messages_of_a_batch_have_the_same_id(check: Check, client_version: str) -> None:
    check(send_a_batch, client_version)

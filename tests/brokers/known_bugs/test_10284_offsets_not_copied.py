"""rocketmq #10284: when another broker becomes the master, consumer groups restart from the first message.

Slaves stop copying their master's committed offsets once a consumer has pulled from it. Since 5.5.0, the master's
response includes a table of pull offsets with numeric keys (ConsumerOffsetManager.pullOffsetTable). The slave's JSON
parser rejects it: "SyncConsumerOffset Exception … not support unquoted name" in broker.log. 5.5.1 omits the table from
the response. DLedger groups copy offsets in the same way.

Seen on 5.5.0:
    offset 23 was committed at n1, which was killed; its successor has None
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from contextlib import suppress

import pytest
from by_verdict import send_acked
from known_bug import BugFinding, BugStatus, Check, red_and_green

from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.topics import create_topic
from rmqkit.drivers import BUILT_IN, Target, open_consumer
from rmqkit.errors import WaitTimeoutError
from rmqkit.faults import kill_leader
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

GROUP = "known_bugs"
COPIED_WITHIN_S = 35.0
"""Three rounds of copying, ten seconds apart."""


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "controller"}


def change_the_master(cluster: Cluster) -> BugFinding:
    topic = f"offsets-{secrets.token_hex(4)}"
    create_topic(cluster, topic, queues=1)
    send_acked(cluster, topic, History())
    master = cluster.leader()

    def committed(peer: Peer) -> int | None:
        return cluster.broker(peer).consumer_offsets().get((topic, GROUP), {}).get(0)

    with open_consumer(BUILT_IN, Target.of(cluster), topic=topic, consumer_group=GROUP) as consumer:

        def consumed() -> int | Pending:
            consumer.ack(consumer.poll(1))
            return committed(master) or Pending("nothing is committed")

        wait_until(consumed, label="the group has committed an offset", timeout_s=60)
    offset = committed(master)

    def copied() -> bool | Pending:
        offsets = {str(peer): committed(peer) for peer in cluster.peers}
        return set(offsets.values()) == {offset} or Pending(f"{offsets}")

    with suppress(WaitTimeoutError):  # with the bug, this wait times out
        wait_until(copied, label=f"every broker knows offset {offset}", timeout_s=COPIED_WITHIN_S, interval_s=1)
    with kill_leader(cluster) as failover:
        now = committed(failover.successor)
    return BugFinding(
        "offsets-not-copied",
        BugStatus.NOT_SEEN if now == offset else BugStatus.REPRODUCED,
        (f"offset {offset} was committed at {master}, which was killed; its successor has {now}",),
    )


@red_and_green("5.5.0", "5.3.2")
def test_consumer_groups_begin_again_when_another_broker_becomes_the_master(check: Check) -> None:
    check(change_the_master)

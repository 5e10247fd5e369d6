"""Not reported: a new master forgets which POP messages it has delivered in its first seconds.

On a slave, PopBufferMergeService sleeps for 5 s, and then clears the offsets that are to be committed, even if the
broker has become the master meanwhile. The control run begins to consume after that time.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping

import pytest
from known_bug import BugFinding, BugStatus, Check

from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.pop import PopConsumer
from rmqkit.client.producer import Producer
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic, prepare_consumer_group
from rmqkit.faults import kill_leader

pytestmark = [pytest.mark.cluster, pytest.mark.long]

TOPIC, CONSUMER_GROUP = "Orders", "billing"


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "controller"}


@pytest.fixture
def config() -> Mapping[str, str]:
    return {"minInSyncReplicas": "1"}  # a new master accepts messages at once


def first_attempts(cluster: Cluster) -> list[int]:
    """Send and consume for 6 s, and return how often each new message came as a first attempt."""
    producer = Producer(cluster.pool, cluster.nameservers)
    outcomes = []
    seen: Counter[str] = Counter()
    with PopConsumer(cluster.nameservers, CONSUMER_GROUP, topic=TOPIC) as consumer:
        for _ in range(30):
            outcomes.append(producer.send(TOPIC, b"order"))
            seen.update(message.unique_key for message in consumer.poll(0.2) if not message.reconsume_times)
            time.sleep(0.2)
    return [seen[outcome.message_id] for outcome in outcomes if isinstance(outcome, Acknowledged)]


def consume_after_failovers(cluster: Cluster, pause_s: int) -> BugFinding:
    create_topic(cluster, TOPIC, queues=1)
    prepare_consumer_group(cluster, CONSUMER_GROUP, topic=TOPIC)
    for shift_s in (2, 1, 3):  # a failover at the very end of the slave's sleep does no harm
        time.sleep(shift_s)
        with kill_leader(cluster):
            time.sleep(pause_s)
            counts = first_attempts(cluster)
        assert any(counts)
        if twice := sum(count > 1 for count in counts):
            break
    evidence = f"{twice} of {len(counts)} acknowledged messages came again"
    return BugFinding("pop-offsets-forgotten", BugStatus.REPRODUCED if twice else BugStatus.NOT_SEEN, (evidence,))


@pytest.mark.parametrize("version", ["5.5.1"])
@pytest.mark.parametrize(
    ("pause_s", "expected"),
    [pytest.param(0, BugStatus.REPRODUCED, id="at-once-red"), pytest.param(6, BugStatus.NOT_SEEN, id="later-green")],
)
def test_a_new_master_delivers_acknowledged_messages_again(pause_s: int, check: Check) -> None:
    check(consume_after_failovers, pause_s)

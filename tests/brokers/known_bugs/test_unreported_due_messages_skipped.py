"""Not reported: in Controller mode, a new master skips delayed and timer messages that the old one had just released.

A master stores a due message in its topic with ``WAIT=false``, and advances its position without waiting for a slave.
Slaves copy that position over another connection than the log (SlaveSynchronize). If their log lags behind, the new
master has the position but not the messages. No consumer has seen them, because they were never confirmed.

The test holds the log back while the messages become due. The control run also keeps slaves from copying the position.
"""

from __future__ import annotations

import time
from collections.abc import Mapping

import pytest
from firewall import dropped
from held_back import read_when_due, wait_copied_by_followers, wait_successor
from known_bug import BugFinding, BugStatus, Check

from rmqkit.client.message import TIMER_DELAY
from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.producer import Producer
from rmqkit.client.pull import read_topic_from
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic, wait_topic_everywhere
from rmqkit.drills.load.workloads import Timer

pytestmark = [pytest.mark.cluster, pytest.mark.long]

MESSAGES = 20
DELAY_S = 10
DELAYS = {"Delayed": {"delay_level": 3}, "Timer": {"properties": {TIMER_DELAY: str(DELAY_S)}}}


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "controller"}


@pytest.fixture
def config() -> Mapping[str, str]:
    """Lagging slaves stay in the SyncStateSet for longer than RocketMQ's 15 s, so that the test needs no luck."""
    return {"haMaxTimeSlaveNotCatchup": "120000", "haHousekeepingInterval": "120000", **Timer.config}


def kill_a_master_with_lagging_slaves(cluster: Cluster, *, position_is_copied: bool) -> BugFinding:
    for topic in DELAYS:
        create_topic(cluster, topic, queues=1, wait=False)
    for topic in DELAYS:
        wait_topic_everywhere(cluster, topic)
    old, producer = cluster.leader(), Producer(cluster.pool, cluster.nameservers)
    specs = {peer.id: peer for _, peer in cluster.spec.all_peers()}
    master = specs.pop(old.id)
    rules = [f"-p tcp -m tcp --sport {master.replication_port}"]
    if not position_is_copied:
        rules += [f"-p tcp -m owner --uid-owner {spec.uid} --dport {master.listen_port}" for spec in specs.values()]
    sent = {topic: [producer.send(topic, b"due", **DELAYS[topic]) for _ in range(MESSAGES)] for topic in DELAYS}
    assert all(isinstance(outcome, Acknowledged) for outcomes in sent.values() for outcome in outcomes), sent
    with dropped(cluster, rules):
        time.sleep(DELAY_S + 3)  # the timer's position is written once a second
        if position_is_copied:
            wait_copied_by_followers(cluster, "Delayed")
        visible = {
            message.unique_key for topic in DELAYS for message in read_topic_from(cluster.pool, old.address, topic)
        }
        cluster.kill(old)
        new = wait_successor(cluster, old)
        for topic, delay in DELAYS.items():
            visible |= read_when_due(cluster, new, topic, **delay)
    lost = {topic: sum(outcome.message_id not in visible for outcome in sent[topic]) for topic in DELAYS}
    return BugFinding(
        "due-messages-skipped",
        BugStatus.REPRODUCED if any(lost.values()) else BugStatus.NOT_SEEN,
        tuple(f"{topic}: {count} of {MESSAGES} messages were never delivered" for topic, count in lost.items()),
    )


@pytest.mark.parametrize("version", ["5.5.1"])
@pytest.mark.parametrize(
    ("position_is_copied", "expected"),
    [
        pytest.param(True, BugStatus.REPRODUCED, id="copied-red"),
        pytest.param(False, BugStatus.NOT_SEEN, id="not-copied-green"),
    ],
)
def test_a_new_master_skips_messages_that_have_just_become_due(position_is_copied: bool, check: Check) -> None:
    check(kill_a_master_with_lagging_slaves, position_is_copied=position_is_copied)

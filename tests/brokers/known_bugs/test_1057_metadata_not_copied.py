"""rocketmq #1057, #4140, #1810: topics and offsets are not copied when followers cannot reach the leader's brokerIP1.

This is a silent configuration trap that no release fixes. Messages are replicated over dLegerPeers, but topics,
consumer offsets and groups are fetched from the address that the leader advertises to clients (SlaveSynchronize). If
only clients can reach that address, a failover keeps the messages but loses the topics. With autoCreateTopicEnable off,
as in production, the new leader rejects sends to them; otherwise it recreates them with fewer queues. The test runs on
one release, with and without a rule that blocks the client ports between brokers.

Seen on 4.9.8:
    after 45 s: not on RaftNode00/n0
    n2, elected after n1 was killed, does not have the topic; messages in its queue: 21
The verdict:
    outage: nothing acknowledged to client built-in/1 for up to 24.61 s; 17 s are allowed
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from contextlib import ExitStack

import pytest
from by_verdict import MIN_ACKED, finding_from, judge_topic
from firewall import dropped
from known_bug import BugFinding, BugStatus, Check

from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic, wait_topic_everywhere
from rmqkit.drills.checks import Thresholds
from rmqkit.drills.load import SteadyTraffic
from rmqkit.errors import WaitTimeoutError
from rmqkit.faults import kill_leader
from rmqkit.history import History

pytestmark = [pytest.mark.cluster, pytest.mark.long]

COPIED_WITHIN_S = 45.0
"""A follower learns its leader's address at its next registration, and copies every ten seconds."""

SERVED_WITHIN_S = 10
"""After the successor has acknowledged a message to another topic, so long may clients still be refused."""


@pytest.fixture
def config() -> Mapping[str, str]:
    """As in production, sending to an unknown topic does not create it."""
    return {"autoCreateTopicEnable": "false"}


def between_brokers(cluster: Cluster) -> list[str]:
    """Match traffic from followers to the leader's client ports (the fast port is the main port minus two)."""
    assert cluster.spec is not None
    peers = [peer for _, peer in cluster.spec.all_peers()]
    ports = ",".join(str(port) for peer in peers for port in (peer.listen_port, peer.vip_port))
    return [f"-p tcp -m owner --uid-owner {peer.uid} -m multiport --dports {ports}" for peer in peers]


def copying(cluster: Cluster, topic: str) -> str:
    """Describe whether the followers copy the topic."""
    try:
        wait_topic_everywhere(cluster, topic, timeout_s=COPIED_WITHIN_S)
    except WaitTimeoutError as error:
        return f"after {error.waited_s:.0f} s: {error.last_seen}; hint: {error.hint}"
    return "every follower has copied the topic"


def change_the_leader(cluster: Cluster, *, reachable: bool) -> BugFinding:
    topic, history = f"copied-{secrets.token_hex(4)}", History()
    with ExitStack() as rules:
        if not reachable:
            rules.enter_context(dropped(cluster, between_brokers(cluster)))
        create_topic(cluster, topic, queues=1, wait=False)
        copied = copying(cluster, topic)
        with SteadyTraffic(cluster.nameservers, topic=topic, history=history, rate=20) as traffic:
            traffic.wait_acknowledged(MIN_ACKED, timeout_s=60)
            with kill_leader(cluster, history=history) as failover:
                traffic.run_for(SERVED_WITHIN_S + 2)
        successor = cluster.broker(failover.successor)
        known, stored_count = topic in successor.topic_configs(), successor.max_offset(topic, 0)
        assert stored_count >= MIN_ACKED, (
            f"{failover.successor} has {stored_count} messages only: they were to be replicated"
        )
        bound_s = round(failover.failover_s) + SERVED_WITHIN_S
        # Followers without the topic cannot be read either, so the verdict has doubts as well as the outage.
        verdict = judge_topic(cluster, topic, history, Thresholds(min_replicas=3, max_outage_s=bound_s))
    return finding_from(
        "metadata-not-copied",
        history,
        verdict,
        "outage",
        copied,
        f"{failover.successor}, elected after {failover.victim} was killed, {'has' if known else 'does not have'} "
        f"the topic; messages in its queue: {stored_count}",
    )


@pytest.mark.parametrize(
    ("version", "reachable", "expected"),
    [
        pytest.param("4.9.8", False, BugStatus.REPRODUCED, id="4.9.8-unreachable-red"),
        pytest.param("4.9.8", True, BugStatus.NOT_SEEN, id="4.9.8-reachable-green"),
    ],
)
def test_topics_are_not_copied_when_followers_cannot_reach_the_leaders_address(reachable: bool, check: Check) -> None:
    check(change_the_leader, reachable=reachable)

"""rocketmq #1464: a starting broker takes broker 0 from the leader. Affects 4.5.x; fixed in 4.6.0 by PR #1471.

A 4.5.x broker starts as a master, and registers as broker 0 before it knows its role (BrokerController.start). The
NameServer keeps the latest registration. Clients are sent to a broker that rejects them, and then to no broker at all,
until the leader's next periodic registration. Existing clients keep their route, so the test uses new clients. Brokers
register once a minute here; the default is every thirty seconds.

Seen on 4.5.1, n2 leading, n0 restarted:
    NameServer 127.0.0.1:24240 names n0 as broker 0, not n2 (first seen at 12.2 s, last at 13.7 s)
    NameServer 127.0.0.1:24240 has no broker 0 (first seen at 13.7 s, last at 59.6 s)
The verdict:
    outage: nothing acknowledged to client newcomer/1 for up to 47.56 s; 10 s are allowed
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping

import pytest
from by_verdict import MIN_ACKED, finding_from, judge_topic
from history_gaps import ack_gaps
from known_bug import ONCE_A_MINUTE, BugFinding, Check, StatusWatcher, red_and_green, wait_registered_for

from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.drills.load import SteadyTraffic
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

MAX_OUTAGE_S = 10.0
"""The restart of a follower costs nothing; what the theft costs lasts until the leader registers again."""

RESTARTS = 5
"""A follower that learns its role before it registers takes nothing: then it is restarted again."""


@pytest.fixture
def config() -> Mapping[str, str]:
    """A follower that is mistaken for the leader must not create the topic, because it would then register again."""
    return {**ONCE_A_MINUTE, "autoCreateTopicEnable": "false"}


def restart(cluster: Cluster, victim: Peer, history: History, watch: StatusWatcher) -> None:
    """Kill and restart a follower, and wait until all views agree on the leader."""
    nameserver = cluster.nameserver()

    def unregistered() -> bool | Pending:
        ids = nameserver.cluster_info().brokers[victim.group].addresses
        return victim.address not in ids.values() or Pending(f"{ids}")

    def back() -> bool | Pending:
        group = watch.poll()
        return group.healthy or Pending(group.summary)

    history.add_fault_event("kill", "injected", str(victim))
    cluster.kill(victim)
    wait_until(unregistered, label=f"{victim} is gone from the NameServer", timeout_s=20)
    cluster.start_process(victim)
    history.add_fault_event("kill", "undone", str(victim))
    wait_until(back, label=f"{victim} is back, and every view agrees", timeout_s=120, interval_s=0.05)


def restart_a_follower(cluster: Cluster) -> BugFinding:
    topic, history = f"stolen-{secrets.token_hex(4)}", History()
    create_topic(cluster, topic, queues=1, wait=False)
    leader, victim = cluster.leader(), cluster.followers()[0]
    watch = StatusWatcher(cluster)
    with SteadyTraffic(cluster.nameservers, topic=topic, history=history, rate=20, always_new=True) as traffic:
        traffic.wait_acknowledged(MIN_ACKED, timeout_s=60)
        for _ in range(RESTARTS):
            wait_registered_for(cluster, leader, seconds=25)
            restart(cluster, victim, history, watch)
            traffic.wait_acknowledged(MIN_ACKED, timeout_s=60)
            if ack_gaps(history, min_s=MAX_OUTAGE_S):
                break
    assert cluster.leader() == leader, "the leadership moved: this was no mere restart of a follower"
    return finding_from(
        "broker-zero-stolen",
        history,
        judge_topic(cluster, topic, history, Thresholds(max_outage_s=MAX_OUTAGE_S), on=[leader]),
        "outage",
        f"{leader} led all the time; {victim} was killed and started again",
        *watch.of(f"names {victim} as broker 0, not {leader}"),
        *watch.of("has no broker 0"),
    )


@red_and_green("4.5.1", "4.9.8")
def test_a_restarted_follower_takes_broker_0_from_the_leader(check: Check) -> None:
    check(restart_a_follower)

"""rocketmq #3381: with forceRegister off, a new leader never registers. 4.5.x to 4.9.2; fixed in 4.9.3 by PR #3442.

A broker with forceRegister=false only registers when its topics have changed (BrokerController.needRegister compares
their versions). Up to 4.9.2 this also applies after a role change, so the new leader works but no client finds it. The
test waits two and a half registration periods, and then forces a registration so that the traffic can finish.

Seen on 4.5.1:
    n2 serves, but NameServer 127.0.0.1:26560 has no broker 0 (first seen at 0.0 s, last at 25.1 s)
The verdict:
    outage: nothing acknowledged to client built-in/2 for up to 32.81 s; 25 s are allowed
"""

from __future__ import annotations

import secrets
import time
from contextlib import suppress

import pytest
from broker_requests import update_config
from by_verdict import MIN_ACKED, finding_from, judge_topic
from known_bug import BugFinding, Check, StatusWatcher, red_and_green

from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.topics import create_topic, wait_topic_everywhere
from rmqkit.drills.checks import Thresholds
from rmqkit.drills.load import SteadyTraffic
from rmqkit.errors import WaitTimeoutError
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

PERIOD_S = 10.0
"""Between two periodic registrations (the kit's clusters set registerNameServerPeriod)."""

MAX_OUTAGE_S = 2.5 * PERIOD_S
"""A change of leader takes less, and so long a leader that serves is watched: with its election that is more."""


def wait_registered_with_these_topics(cluster: Cluster, topic: str) -> None:
    """Wait until every peer has copied the topics and then registered, so that all topic versions match."""
    wait_topic_everywhere(cluster, topic)
    copied = time.monotonic()

    def registered() -> bool | Pending:
        passed = time.monotonic() - copied
        return passed > PERIOD_S + 2 or Pending(f"{passed:.0f} s since the last copy")

    wait_until(registered, label="every peer's next periodic registration", timeout_s=30, interval_s=0.2)


def wait_succeeded(cluster: Cluster, leader: Peer) -> Peer:
    """Wait until another peer is elected and accepts writes, whether or not it has registered."""

    def serves() -> Peer | Pending:
        group = cluster.status(timeout_s=1.0).groups[0]
        served = [peer for peer in group.serving if peer != leader]
        return served[0] if served and group.reported_leader == served[0] else Pending(group.summary)

    return wait_until(serves, label="a successor serves", timeout_s=60, interval_s=0.05)


def wait_registered(successor: Peer, watch: StatusWatcher) -> None:
    """Give the new leader time to register. It may never do so."""

    def registered() -> bool | Pending:
        group = watch.poll()
        return group.leader == successor or Pending(group.summary)

    with suppress(WaitTimeoutError):
        wait_until(registered, label=f"{successor} is registered", timeout_s=MAX_OUTAGE_S, interval_s=0.1)


def kill_the_leader(cluster: Cluster) -> BugFinding:
    topic, history = f"unregistered-{secrets.token_hex(4)}", History()
    create_topic(cluster, topic, queues=1, wait=False)
    leader = cluster.leader()
    wait_registered_with_these_topics(cluster, topic)
    for peer in cluster.peers:
        update_config(cluster.broker(peer), {"forceRegister": "false"})
    assert cluster.leader() == leader
    with SteadyTraffic(cluster.nameservers, topic=topic, history=history, rate=20) as traffic:
        traffic.wait_acknowledged(MIN_ACKED, timeout_s=60)
        history.add_fault_event("kill", "injected", str(leader))
        cluster.kill(leader)
        successor = wait_succeeded(cluster, leader)
        history.add_fault_event("kill", "serving", str(successor))
        watch = StatusWatcher(cluster)
        wait_registered(successor, watch)
        group, unregistered = watch.poll(), watch.of("has no broker 0")
        assert group.serving == (successor,), f"{successor} serves no more: {group.summary}"
        assert group.leader == successor or unregistered, f"not for want of a registration: {group.summary}"
        update_config(cluster.broker(successor), {"forceRegister": "true"})
        traffic.wait_acknowledged(1, timeout_s=60)
        history.add_fault_event("kill", "probe-acked", str(successor))
        traffic.wait_acknowledged(MIN_ACKED, timeout_s=60)
    update_config(cluster.broker(successor), {"forceRegister": "false"})  # for the search among the known bugs
    return finding_from(
        "leader-not-registered",
        history,
        judge_topic(cluster, topic, history, Thresholds(max_outage_s=MAX_OUTAGE_S), on=[successor]),
        "outage",
        *(f"{successor} serves, but {text}" for text in unregistered),
        f"afterwards: {group.summary}",
    )


@red_and_green("4.5.1", "4.9.8")
def test_with_force_register_off_a_new_leader_never_registers(check: Check) -> None:
    check(kill_the_leader)

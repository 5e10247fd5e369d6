"""rocketmq #5374: a stopped leader's late unregistration removes its successor from the NameServer. Fixed in 5.x.

A stopping broker unregisters last, after its store has shut down (BrokerController.shutdown). A leader unregisters as
broker 0. The 4.x NameServer removes that id without checking the address (RouteInfoManager.unregisterBroker). If the
request arrives late, it removes the successor, and clients have no broker until the next periodic registration.

The test blocks the old leader's traffic to the NameServer until the successor is registered and working. TCP then
delivers the request. Existing clients keep their route, so the test uses new clients.

If a periodic registration of the old leader is delayed too, even 5.3.2 loses broker 0. The test avoids that case.
With the fixes, brokers register every five seconds, so the block begins only at the unregistration.

Seen on 4.9.8:
    n2 was stopped; n1 was elected, and broker 0 of the NameServer, before its goodbye came
    n1 serves, but NameServer 127.0.0.1:21560 has no broker 0 (first seen at 6.2 s, last at 16.2 s)
The verdict:
    outage: nothing acknowledged to client newcomer/1 for up to 10.00 s; 5 s are allowed
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Mapping
from contextlib import ExitStack

import pytest
from by_verdict import MIN_ACKED, finding_from, judge_topic
from firewall import dropped, ports_towards, unsent_from
from known_bug import (
    ONCE_A_MINUTE,
    WITH_FIXES,
    BugFinding,
    Check,
    StatusWatcher,
    has_fixes,
    red_and_green,
    wait_registered_for,
)

from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.drills.load import SteadyTraffic
from rmqkit.history import History, query
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

MAX_OUTAGE_S = 5.0
"""The successor leads already: from then on nothing is to be missing."""
UNREGISTRATION = """-m string --algo bm --string '"code":104,'"""


@pytest.fixture
def config() -> Mapping[str, str]:
    """The old leader must not register while it is blocked, and its successor must not register again soon."""
    return ONCE_A_MINUTE


def wait_succeeded(cluster: Cluster, leader: Peer) -> Peer:
    """Wait until the leader has exited and the NameServer lists its successor as broker 0."""

    def ended() -> bool | Pending:
        return not cluster.state(leader).running or Pending("it still runs")

    def succeeded() -> Peer | Pending:
        group = cluster.status(timeout_s=1.0).groups[0]
        return Pending(group.summary) if group.leader in (None, leader) else group.leader

    wait_until(ended, label=f"{leader} has ended", timeout_s=30, interval_s=0.1)
    return wait_until(succeeded, label="a successor is registered", timeout_s=60, interval_s=0.05)


def keep_watching(cluster: Cluster, ports: tuple[int, ...]) -> StatusWatcher:
    """Watch the group until the unregistration is delivered, and then for twice the allowed outage."""
    watch = StatusWatcher(cluster)

    def delivered() -> bool | Pending:
        left = unsent_from(cluster, ports)
        return not left or Pending(f"{left} bytes are not delivered")

    wait_until(delivered, label="the old leader's goodbye is delivered", timeout_s=90, interval_s=0.1)
    delivered_at = time.monotonic()

    def over() -> bool | Pending:
        watch.poll()
        return time.monotonic() - delivered_at > 2 * MAX_OUTAGE_S or Pending("looking on")

    wait_until(over, label="what the NameServer makes of it", timeout_s=4 * MAX_OUTAGE_S, interval_s=0.1)
    return watch


def stop_the_leader(cluster: Cluster) -> BugFinding:
    topic, history = f"goodbye-{secrets.token_hex(4)}", History()
    leader = cluster.leader()
    assert cluster.spec is not None
    if has_fixes(cluster):
        packets = f"-p tcp {UNREGISTRATION}"
    else:
        packets = "-p tcp"
        wait_registered_for(cluster, leader, seconds=45)
    uid = next(peer.uid for _, peer in cluster.spec.all_peers() if peer.id == leader.id)
    nameserver_port = cluster.spec.nameservers[0].port
    ports = ports_towards(cluster, uid=uid, port=nameserver_port)
    assert ports, f"{leader} has no connection to the NameServer"
    with ExitStack() as lasting:
        with dropped(cluster, [f"{packets} --sport {port} --dport {nameserver_port}" for port in ports]):
            history.add_fault_event("stop", "injected", str(leader))
            cluster.terminate(leader)
            successor = wait_succeeded(cluster, leader)
            create_topic(cluster, topic, queues=1, wait=False)
            traffic = lasting.enter_context(
                SteadyTraffic(cluster.nameservers, topic=topic, history=history, rate=20, always_new=True)
            )
            traffic.wait_acknowledged(1, timeout_s=60)
            history.add_fault_event("stop", "registered", str(successor))
            history.add_fault_event("stop", "probe-acked", str(successor))
            traffic.wait_acknowledged(MIN_ACKED, timeout_s=60)
            assert unsent_from(cluster, ports), "nothing was held back: the goodbye was delivered early"
        watch = keep_watching(cluster, ports)
    group = watch.poll()
    assert group.serving == (successor,), f"{successor} does not serve any more: {group.summary}"
    if has_fixes(cluster):  # the next registration would end an outage before the verdict notices it
        assert not query(history, "FROM sends WHERE cause = 'no-master'")[1], f"{successor} was unregistered"
    return finding_from(
        "successor-unregistered",
        history,
        judge_topic(cluster, topic, history, Thresholds(min_acked_before=0, max_outage_s=MAX_OUTAGE_S), on=[successor]),
        "outage",
        f"{leader} was stopped; {successor} was elected, and broker 0 of the NameServer, before its goodbye came",
        *(f"{successor} serves, but {text}" for text in watch.of("has no broker 0")),
        f"afterwards: {group.summary}",
    )


@red_and_green("4.9.8", "5.3.2", WITH_FIXES)
def test_a_stopped_leader_unregisters_its_successor(check: Check) -> None:
    check(stop_the_leader)

"""rocketmq #10666: an old master that is killed again after truncating its log restores the removed messages.

A slave truncates the messages that its master lacks, but only moves its positions in memory. The messages stay in the
file (AutoSwitchHAClient.doTruncate, MappedFileQueue.truncateDirtyFiles). If the slave is killed before new messages
overwrite them, it recovers them at startup. They are now in the latest epoch of its log, so it mistakes them for the
current master's messages and does not copy the real ones. It still counts as in sync, and may be elected. No release
has a fix yet; PR #10816 marks the end of the log in the file.

Seen on 5.5.0, if it is killed again:
    verdict: FAILED
    acknowledged-lost: n0 lacks 189 of 464 acknowledged messages
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping

import pytest
from by_verdict import finding_from, judge_topic, send_acked, senders, store_unacknowledged
from known_bug import BugFinding, BugStatus, Check

from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.replication.controller import ControllerClient
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.drills.runs.execution import find_lost
from rmqkit.faults.process import freeze, thaw
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

REMOVED = 200
"""So many messages has only the old master. As many and more are sent after them, so that all would be overwritten."""


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "controller"}


@pytest.fixture
def config() -> Mapping[str, str]:
    """RocketMQ's default: the master must not remove the frozen slaves from its SyncStateSet too soon."""
    return {"haHousekeepingInterval": "20000"}


def replace_the_master(cluster: Cluster, *, kill_again: bool) -> BugFinding:
    topic, history = f"truncated-{secrets.token_hex(4)}", History()
    create_topic(cluster, topic, queues=1)
    send_acked(cluster, topic, history)
    old, slaves = cluster.leader(), cluster.followers()
    controllers = ControllerClient(cluster.pool, old.leadership_address.split(";"))

    def master_with(peers: int) -> Peer:
        """Wait for a new master with this many peers in its SyncStateSet. Unlike wait_ready, it sends nothing."""

        def probe() -> Peer | Pending:
            state = controllers.state(old.group)
            master = next((peer for peer in slaves if peer.address == state.master), None)
            size = sum(replica.in_sync for replica in state.replicas)
            return master if master is not None and size == peers else Pending(f"{master} with a set of {size}")

        return wait_until(probe, label=f"a new master with {peers} in sync", timeout_s=90, interval_s=0.1)

    history.add_fault_event("kill", "injected", str(old))
    for slave in slaves:
        freeze(cluster, slave)
    store_unacknowledged(cluster, topic, old, history, REMOVED)
    cluster.kill(old)
    for slave in slaves:
        thaw(cluster, slave)
    successor = master_with(2)
    history.add_fault_event("kill", "elected", successor.id)
    cluster.start_process(old)
    master = master_with(3)
    if kill_again:
        history.add_fault_event("kill", "undone", str(old))
        history.add_fault_event("kill", "injected", str(old))
        cluster.kill(old)
    with senders(cluster, topic, master, history) as acked:
        wait_until(lambda: acked() >= 2 * REMOVED or Pending(f"{acked()}"), label="new messages", timeout_s=90)
    if kill_again:
        cluster.start_process(old)
    cluster.wait_ready()
    history.add_fault_event("kill", "undone", str(old))
    send_acked(cluster, topic, history)
    verdict = judge_topic(cluster, topic, history, Thresholds(min_replicas=3))
    places = find_lost(cluster, verdict, history)
    return finding_from(
        "truncation-undone",
        history,
        verdict,
        "acknowledged-lost",
        f"{old} was killed with {REMOVED} messages that nobody else had, and followed {master}"
        + ("; then it was killed again" if kill_again else ""),
        *(places.lines(shown=0)[:1] if places is not None else ()),
        allowed=["divergent"],
    )


@pytest.mark.parametrize(
    ("version", "kill_again", "expected"),
    [
        pytest.param("5.5.0", True, BugStatus.REPRODUCED, id="5.5.0-killed-again-red"),
        pytest.param("5.5.0", False, BugStatus.NOT_SEEN, id="5.5.0-killed-once-green"),
    ],
)
def test_a_broker_that_truncated_its_log_brings_the_removed_messages_back(kill_again: bool, check: Check) -> None:
    check(replace_the_master, kill_again=kill_again)

"""rocketmq #7790, #3210: consumer offsets move back when the leader changes. No release fixes it.

A follower copies offsets from its leader every ten seconds, but only learns the leader's address at its own next
registration (SlaveSynchronize; BrokerController.registerBrokerAll is one-way at a role change). Together that takes up
to forty seconds. Offsets committed in that time are lost with the leader, and the group receives those messages again.
The test runs on one release, with and without waiting until every follower has the offset. Tests that must avoid this
bug wait in the same way. The fixes copy offsets every second, so they save all but the most recent ones.

Seen on 4.9.8:
    offset 10 was committed at n1, which was killed 3 s later
    committed at its successor n2: 1; 9 messages come again
The verdict:
    offset-moved-back: a committed offset of known_bugs had moved backwards in 1 sample
"""

from __future__ import annotations

import secrets
import time

import pytest
from by_verdict import finding_from, judge_topic, send_acked
from known_bug import (
    WITH_FIXES,
    BugFinding,
    BugStatus,
    Check,
)

from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.drills.load.recording import sample_offsets
from rmqkit.faults import kill_leader
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

GROUP = "known_bugs"
CONSUMED = 10
KILLED_AFTER_S = 3


def commit(cluster: Cluster, topic: str, offset: int) -> None:
    cluster.broker(cluster.leader()).update_consumer_offset(topic, 0, offset, consumer_group=GROUP)


def wait_copied(cluster: Cluster, topic: str, offset: int) -> None:
    """Wait until every peer knows the group's offset."""

    def copied() -> bool | Pending:
        offsets = {
            peer.id: cluster.broker(peer).consumer_offsets().get((topic, GROUP), {}).get(0) for peer in cluster.peers
        }
        return set(offsets.values()) == {offset} or Pending(f"{offsets}")

    wait_until(copied, label=f"every peer knows offset {offset}", timeout_s=90, interval_s=0.1)


def committed(cluster: Cluster, topic: str, master: Peer, history: History) -> int:
    """Read the group's offset from the master, and record it in the history."""
    assert master.address is not None
    return sample_offsets(cluster.pool, master.address, consumer_group=GROUP, topic=topic, history=history)[0]


def change_the_leader(cluster: Cluster, *, wait: bool) -> BugFinding:
    topic, history = f"offsets-{secrets.token_hex(4)}", History()
    create_topic(cluster, topic, queues=1)
    send_acked(cluster, topic, history)
    leader = cluster.leader()
    commit(cluster, topic, 1)
    wait_copied(cluster, topic, 1)
    commit(cluster, topic, CONSUMED)
    if wait:
        wait_copied(cluster, topic, CONSUMED)
    else:
        time.sleep(KILLED_AFTER_S)
    assert committed(cluster, topic, leader, history) == CONSUMED
    with kill_leader(cluster, history=history) as failover:
        now = committed(cluster, topic, failover.successor, history)
    send_acked(cluster, topic, history)
    when = "when every follower had copied it" if wait else f"{KILLED_AFTER_S} s later"
    return finding_from(
        "offsets-go-back",
        history,
        judge_topic(cluster, topic, history, Thresholds(min_replicas=3)),
        "offset-moved-back",
        f"offset {CONSUMED} was committed at {failover.victim}, which was killed {when}",
        f"committed at its successor {failover.successor}: {now}; {CONSUMED - now} messages come again",
    )


@pytest.mark.parametrize(
    ("version", "wait", "expected"),
    [
        pytest.param("4.9.8", False, BugStatus.REPRODUCED, id="4.9.8-red"),
        pytest.param("4.9.8", True, BugStatus.NOT_SEEN, id="4.9.8-copied-green"),
        pytest.param(WITH_FIXES, False, BugStatus.NOT_SEEN, id="4.9.8+fixes-green"),
    ],
)
def test_consumer_offsets_go_back_when_the_leader_changes(wait: bool, check: Check) -> None:
    check(change_the_leader, wait=wait)

"""Unreported: a leader that restarts before its followers notice assigns queue offsets twice, and messages are lost.

Affects DLedger groups on 4.5.1, 4.9.8 and 5.3.2; no version fixes it. A broker starts as a master (``brokerRole`` is
ASYNC_MASTER) and becomes a slave when it follows a leader. A leader that is killed and restarted immediately never
follows: the others still regard it as their leader, and re-elect it in the same term. It accepts messages from then on,
with offsets from its consume queues, which lack its last writes. Only afterwards does DLedgerRoleChangeHandler wait for
the queues to catch up and recompute the offsets. So two messages get the same offset, and the consume queue keeps the
first ("Build consume queue repeatedly" in store.log). The second is acknowledged and in every replica's log, but never
reaches a consumer.

With ``brokerRole=SLAVE``, which rmqkit's brokers use, a broker accepts nothing until it has recomputed the offsets. The
bug affects any setup that restarts brokers within seconds, such as systemd with ``Restart=always``.

Seen on 4.9.8 without it; not seen with it:
    a leader was killed, started again, and elected again in its term: 2 times; the last was n1
    verdict: FAILED
    acknowledged-lost: n0 lacks 9 of 445 acknowledged messages
    not dispatched: 9 of 9 messages searched for
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping

import pytest
from by_verdict import finding_from, judge_topic, send_acked, senders
from known_bug import BugFinding, BugStatus, Check

from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.drills.runs.execution import find_lost
from rmqkit.errors import RmqkitError
from rmqkit.faults.process import freeze, thaw
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

AGAIN = 2
"""So often the bug gets its chance: it takes a message in the moment between an election and the end of counting."""
RESTARTS = 6
"""The other follower may ask for votes first, and begin a new term: then it is tried again."""


@pytest.fixture
def config(role: str) -> Mapping[str, str]:
    """The role of a broker until it is elected or follows a leader."""
    return {"brokerRole": role}


def leader_and_term(cluster: Cluster) -> tuple[Peer, int]:
    """Return the leader and its term."""
    leader, other = cluster.leader(), cluster.followers()[0]
    return leader, cluster.raft(leader).term(other_peer_id=other.id)


def restart_unnoticed(cluster: Cluster, leader: Peer, history: History) -> None:
    """Kill and restart the leader, and wait until there is a leader again.

    One follower is frozen in the meantime, so the other cannot win an election, however long the restart takes.
    """
    frozen = cluster.followers()[0]
    freeze(cluster, frozen)
    try:
        history.add_fault_event("restart", "injected", str(leader))
        cluster.kill(leader)
        cluster.start_process(leader)

        def elected() -> str | Pending:
            return cluster.raft(leader).metadata().leader_id or Pending("nobody")

        wait_until(elected, label="somebody leads", timeout_s=60, interval_s=0.1, tolerate=(RmqkitError,))
    finally:
        thaw(cluster, frozen)
    cluster.wait_ready()
    history.add_fault_event("restart", "undone", str(leader))


def restart_the_leader_at_once(cluster: Cluster) -> BugFinding:
    topic, history = f"twice-{secrets.token_hex(4)}", History()
    create_topic(cluster, topic, queues=1)
    again = 0
    for _ in range(RESTARTS):
        leader, term = leader_and_term(cluster)
        with senders(cluster, topic, leader, history) as acked:
            wait_until(lambda: acked() >= 100 or Pending(f"{acked()}"), label="100 messages", timeout_s=60)
            restart_unnoticed(cluster, leader, history)
        again += leader_and_term(cluster) == (leader, term)
        if again == AGAIN:
            break
    else:
        pytest.fail(
            f"in {RESTARTS} restarts a leader was elected again in its term {again} times: too little was tried"
        )
    send_acked(cluster, topic, history)
    verdict = judge_topic(cluster, topic, history, Thresholds(min_replicas=3))
    # The late recount can also skip an offset. The next restart then gives the last offset to a second message.
    assert sum(found.count for found in verdict.violations if found.kind == "divergent") < RESTARTS, str(verdict)
    places = find_lost(cluster, verdict, history)
    return finding_from(
        "offsets-given-twice",
        history,
        verdict,
        "acknowledged-lost",
        f"a leader was killed, started again, and elected again in its term: {again} times; the last was {leader}",
        *(places.lines(shown=0)[:1] if places is not None else ()),
        allowed=("divergent",),
    )


@pytest.mark.parametrize(
    ("version", "role", "expected"),
    [
        pytest.param("4.9.8", "ASYNC_MASTER", BugStatus.REPRODUCED, id="4.9.8-by-default-red"),
        pytest.param("4.9.8", "SLAVE", BugStatus.NOT_SEEN, id="4.9.8-as-slave-green"),
        pytest.param("5.3.2", "ASYNC_MASTER", BugStatus.REPRODUCED, id="5.3.2-by-default-red"),
        pytest.param("5.3.2", "SLAVE", BugStatus.NOT_SEEN, id="5.3.2-as-slave-green"),
    ],
)
def test_a_quickly_restarted_leader_assigns_queue_offsets_twice(check: Check) -> None:
    check(restart_the_leader_at_once)

"""dledger #325: a follower that was isolated for some seconds never follows again, because its term is higher.

Affects every release with DLedger 0.3.1.2 (4.9.8, 5.3.2). A follower that loses its leader requests votes in the
current term, and starts a new term only after a vote without a winner (``lastParseResult`` is WAIT_TO_VOTE_NEXT).
Becoming a follower again resets this result, but a vote that is still running overwrites it when it ends. The next
timeout then starts a new term immediately, even on a fully isolated follower
(DLedgerLeaderElector.maintainAsCandidate).

Once reconnected, the follower rejects the leader's heartbeats, because their term is lower. The other peers reject its
vote requests because of its shorter log, before they check the term (handleVote). The leader still has a majority, and
ignores the higher term (sendHeartbeats). This lasts until another leader is elected. In DLedger 0.3.2, which has a fix,
the leader steps down. With rmqkit's fixes, the follower also forgets that result, and stays in its term.

The test freezes the leader until one follower requests votes. The request to the leader is blocked, so the vote is
still running when the leader resumes. The test then isolates this follower under traffic.

Seen on 4.9.8:
    verdict: INCONCLUSIVE
    n1 was not read to its end: n1 is in term 2 and cannot follow n2, the leader of term 1 (…)
    only 2 replicas were read back; 3 needed
    restarted, n1 still followed nobody after 15 s
    n1 caught up after n0 was elected
"""

from __future__ import annotations

import time
from contextlib import ExitStack

import pytest
from known_bug import (
    WITH_FIXES,
    BugFinding,
    BugStatus,
    Check,
    TriggerMissedError,
    raw_fault,
    term_of,
)

from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.drills.checks import VerdictStatus
from rmqkit.drills.runs.execution import run_schedule
from rmqkit.errors import RmqkitError
from rmqkit.faults import CutLink, Isolate, Schedule, Step
from rmqkit.faults.process import freeze, thaw
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

ISOLATED_S = 10.0
"""A follower misses its leader after 6 s."""
VOTE_S = 3.5
"""A vote ends after at most 3 s, whoever has not answered by then."""
LEFT_ALONE_S = 15.0
"""A healthy follower is back after 2 s, the time between two heartbeats."""


def leader_of(cluster: Cluster, peer: Peer) -> str | None:
    return cluster.raft(peer).metadata().leader_id


def wait_names(cluster: Cluster, peer: Peer, leader_id: str | None) -> None:
    """Wait until the peer reports this leader, or no leader."""

    def names() -> bool | Pending:
        named = leader_of(cluster, peer)
        return named == leader_id or Pending(f"it names {named}")

    wait_until(
        names, label=f"{peer} names {leader_id or 'no leader'}", timeout_s=60, interval_s=0.02, tolerate=(RmqkitError,)
    )


def follow_during_a_vote(cluster: Cluster, leader: Peer, follower: Peer, other: Peer) -> None:
    """Make ``follower`` request votes, and then follow ``leader`` again before the vote has ended.

    ``other`` has no leader either, so no peer can tell the follower about one.
    """
    with ExitStack() as cuts:
        cuts.enter_context(raw_fault(cluster, Isolate(target=other.id, direction="out")))
        cuts.enter_context(raw_fault(cluster, CutLink(target=leader.id, to=other.id, one_way=True)))
        cuts.enter_context(raw_fault(cluster, CutLink(target=follower.id, to=leader.id, one_way=True)))
        wait_names(cluster, other, None)
        freeze(cluster, leader)
        try:
            wait_names(cluster, follower, None)
        finally:
            thaw(cluster, leader)
        wait_until(
            lambda: leader_of(cluster, follower) or Pending("it names none"),
            label=f"{follower} names a leader",  # it can also win the vote, which misses the trigger
            timeout_s=60,
            interval_s=0.02,
            tolerate=(RmqkitError,),
        )
        time.sleep(VOTE_S)
    cluster.wait_ready()
    if cluster.leader() != leader:
        raise TriggerMissedError("another leader was elected: the result of the vote is gone")


def isolate_a_follower(cluster: Cluster, *, voted: bool) -> BugFinding:
    cluster.timeout_s = 30
    leader, (other, follower) = cluster.leader(), cluster.followers()
    if voted:
        follow_during_a_vote(cluster, leader, follower, other)
    term = term_of(cluster, follower)
    result = run_schedule(cluster, Schedule((Step(Isolate(target=follower.id), gap_s=1, hold_s=ISOLATED_S),)))
    evidence = [f"verdict: {result.verdict.status}", *(doubt.text for doubt in result.verdict.doubts)]
    if not result.unread:
        assert result.verdict.status is VerdictStatus.PASSED, str(result.verdict)
        new_term = term_of(cluster, follower)
        if cluster.spec and cluster.spec.fixes:
            assert new_term == term, "the follower has skipped its pre-vote, and deposed a healthy leader"
        elif voted and new_term == term:
            raise TriggerMissedError(f"{follower} stayed in term {term}")
        evidence.append(f"{follower} was isolated in term {term}, and has caught up in term {new_term}")
        return BugFinding("never-rejoins", BugStatus.NOT_SEEN, tuple(evidence))
    assert result.verdict.status is VerdictStatus.INCONCLUSIVE, str(result.verdict)
    assert f"cannot follow {leader}, the leader of term" in result.unread[follower.id]

    cluster.kill(follower)
    cluster.start_process(follower)
    time.sleep(LEFT_ALONE_S)
    assert leader_of(cluster, follower) is None, "a restart helped"
    evidence.append(f"restarted, {follower} still followed nobody after {LEFT_ALONE_S:g} s")
    # This is what `rmqkit status` recommends.
    cluster.terminate(leader)
    wait_names(cluster, follower, other.id)
    cluster.start_process(leader)
    cluster.wait_caught_up(timeout_s=60)
    evidence.append(f"{follower} caught up after {other} was elected")
    return BugFinding("never-rejoins", BugStatus.REPRODUCED, tuple(evidence), judged=(result.verdict, result.history))


@pytest.mark.parametrize(
    ("version", "voted", "expected"),
    [
        pytest.param("4.9.8", True, BugStatus.REPRODUCED, id="4.9.8-after-a-vote-red"),
        pytest.param("4.9.8", False, BugStatus.NOT_SEEN, id="4.9.8-without-a-vote-green"),
        pytest.param(WITH_FIXES, True, BugStatus.NOT_SEEN, id="4.9.8+fixes-after-a-vote-green"),
    ],
)
def test_an_isolated_follower_never_follows_again(voted: bool, check: Check) -> None:
    check(isolate_a_follower, voted=voted)

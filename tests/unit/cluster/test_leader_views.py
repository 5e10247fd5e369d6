"""Combining the three views of who leads: those of Raft, the brokers and the NameServers."""

from __future__ import annotations

from dataclasses import replace

import pytest
from group_views import GROUP, N0, N1, N2, NAMESRV, NAMESRV2, follower, joined, leader, silent, table

from rmqkit.cluster.status import ClusterStatus, GroupStatus, NameServerStatus, PeerStatus, majority_leader

FOLLOWERS = (follower(N1, reports="n0"), follower(N2, reports="n0"))
VIEWS = (leader(N0), *FOLLOWERS)
TABLE = table(N0, N1, N2)
DEAF = NameServerStatus(NAMESRV, error="no answer")


def test_a_group_whose_views_agree_is_healthy() -> None:
    status = joined(VIEWS, TABLE, table(N0, N1, N2, address=NAMESRV2))
    assert status.leader == N0
    assert status.serving == (N0,)
    assert status.healthy
    assert status.summary == f"{GROUP}: all agree, n0 leads"


@pytest.mark.parametrize(
    ("views", "tables", "expected"),
    [
        pytest.param(
            (leader(N0), follower(N1, reports="n1"), follower(N2, reports="n2")),
            (TABLE,),
            "no majority names a Raft leader (n0→n0, n1→n1, n2→n2)",
            id="three peers name three leaders",
        ),
        pytest.param(
            (follower(N0, reports=None), follower(N1, reports=None), silent(N2)),
            (TABLE,),
            "no majority names a Raft leader (n0→none, n1→none, n2→?)",
            id="nobody knows a leader",
        ),
        pytest.param(
            (follower(N0, reports="n0"), *FOLLOWERS),
            (TABLE,),
            "no broker serves as master",
            id="elected, but its broker is no master yet",
        ),
        pytest.param(
            (PeerStatus(N0, "n0", broker_id=1, role="SYNC_MASTER"), *FOLLOWERS),
            (TABLE,),
            "no broker serves as master",
            id="a master under another id than 0",
        ),
        pytest.param(
            (leader(N0), leader(N1, reports="n0"), follower(N2, reports="n0")),
            (TABLE,),
            "n0 and n1 both serve as master",
            id="two masters",
        ),
        pytest.param(
            (follower(N0, reports="n0"), leader(N1, reports="n0"), follower(N2, reports="n0")),
            (TABLE,),
            "Raft says n0 leads, but n1 serves as master",
            id="the master is not the one elected",
        ),
        pytest.param(VIEWS, (table(None, N1, N2),), f"NameServer {NAMESRV} has no broker 0", id="no broker 0"),
        pytest.param(
            VIEWS,
            (TABLE, table(N2, N1, address=NAMESRV2)),
            f"NameServer {NAMESRV2} names n2 as broker 0, not n0",
            id="one of two NameServers lags behind",
        ),
        pytest.param(
            VIEWS,
            (NameServerStatus(NAMESRV, {GROUP: {0: "10.9.9.9:1"}}),),
            f"NameServer {NAMESRV} names 10.9.9.9:1 as broker 0, not n0",
            id="broker 0 is no peer of this group",
        ),
        pytest.param(VIEWS, (DEAF,), "no NameServer answers", id="the only NameServer is silent"),
    ],
)
def test_each_disagreement_is_reported_and_leaves_no_leader(
    views: tuple[PeerStatus, ...], tables: tuple[NameServerStatus, ...], expected: str
) -> None:
    status = joined(views, *tables)
    assert any(line.startswith(expected) for line in status.disagreements), status.disagreements
    assert status.leader is None
    assert not status.healthy
    assert status.summary.startswith(f"{GROUP}: DISAGREE: ")


def test_a_stopped_peer_is_absent_but_not_a_disagreement() -> None:
    status = joined((leader(N0), FOLLOWERS[0], silent(N2)), table(N0, N1))
    assert status.disagreements == ()
    assert status.leader == N0
    assert status.absent == ("n2 does not answer (no answer)",)
    assert not status.healthy
    assert status.summary == f"{GROUP}: all agree, n0 leads; but n2 does not answer (no answer)"


def test_a_peer_that_answers_but_is_not_registered_is_absent() -> None:
    status = joined(VIEWS, table(N0, N1))
    assert status.absent == (f"n2 is not registered at {NAMESRV}",)
    assert status.leader == N0
    assert not status.healthy


@pytest.mark.parametrize(
    ("leader_id", "shown"), [(None, "nobody"), ("n1", "n1")], ids=["a candidate", "its own leader"]
)
def test_a_peer_that_does_not_follow_the_leader_is_absent(leader_id: str | None, shown: str) -> None:
    """The peer is cut off from its group only. NameServers and clients still reach it, but it is in no quorum."""
    status = joined((leader(N0), follower(N1, reports=leader_id), FOLLOWERS[1]), TABLE)
    assert status.leader == N0
    assert not status.healthy
    assert status.summary == f"{GROUP}: all agree, n0 leads; but n1 follows {shown}"


def test_a_peer_with_a_higher_term_than_the_leader_is_reported_with_a_fix() -> None:
    """Only another election ends this state (dledger #325)."""
    ahead = replace(follower(N1, reports=None), term=5)
    views = (replace(leader(N0), term=4), ahead, replace(FOLLOWERS[1], term=4))
    (line,) = joined(views, TABLE).absent
    assert line.startswith("n1 is in term 5 and cannot follow n0, the leader of term 4 (")
    assert "stop n0 until another broker leads" in line


# ---- the majority


def test_a_paused_leader_does_not_outvote_the_majority() -> None:
    views = (leader(N0), leader(N1), follower(N2, reports="n1"))
    assert majority_leader(views) == N1
    assert "n0 and n1 both serve as master" in joined(views, TABLE).disagreements


# ---- output


def cluster(group: GroupStatus, *tables: NameServerStatus) -> ClusterStatus:
    return ClusterStatus((group,), tables)


def test_a_cluster_is_healthy_only_with_every_group_and_every_nameserver() -> None:
    assert cluster(joined(VIEWS, TABLE), TABLE).healthy
    assert not cluster(joined(VIEWS, TABLE, DEAF), TABLE, DEAF).healthy
    assert not cluster(joined(VIEWS, table(None)), table(None)).healthy
    assert not ClusterStatus((), (TABLE,)).healthy, "an empty cluster is not a healthy one"

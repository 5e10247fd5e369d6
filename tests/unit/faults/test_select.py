"""Selecting peers by role or name."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from rmqkit.cluster.peers import PeerSet, from_spec
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.errors import NotFoundError, UsageError
from rmqkit.faults.fault import select


def of(peers: int, *, groups: int = 1) -> Any:
    """The part of a cluster that ``select`` uses. The first peer of each group leads."""
    peer_set: PeerSet = from_spec(ClusterSpec.local(base_port=20000, name="t", peers=peers, groups=groups))
    return SimpleNamespace(
        peer_set=peer_set,
        leader=lambda group: peer_set.of(group)[0],
        followers=lambda group: peer_set.of(group)[1:],
    )


def ids(cluster: Any, target: str, **options: Any) -> list[str]:
    return [peer.id for peer in select(cluster, target, **options)]


@pytest.mark.parametrize(
    ("peers", "target", "selection"),
    [
        (3, "leader", ["n0"]),
        (3, "follower", ["n1"]),
        (3, "minority", ["n0"]),
        (3, "majority", ["n0", "n1"]),
        (4, "minority", ["n0"]),
        (4, "majority", ["n0", "n1", "n2"]),
        (5, "minority", ["n0", "n1"]),
        (5, "majority", ["n0", "n1", "n2"]),
        (3, "all", ["n0", "n1", "n2"]),
        (1, "all", ["n0"]),
        (3, "n2", ["n2"]),
        (3, "RaftNode00/n1", ["n1"]),
        (3, "RaftNode00/leader", ["n0"]),
    ],
)
def test_roles_and_names_select_peers(peers: int, target: str, selection: list[str]) -> None:
    assert ids(of(peers), target) == selection


def test_random_choices_follow_the_seed() -> None:
    cluster = of(5)
    for target in ("follower", "minority", "majority"):
        drawn = [ids(cluster, target, rng=Random(seed)) for seed in range(200)]
        assert drawn == [ids(cluster, target, rng=Random(seed)) for seed in range(200)]
        assert {item for selection in drawn for item in selection} == set(ids(cluster, "all")) - (
            {"n0"} if target == "follower" else set()
        )
        assert all(selection == sorted(set(selection)) for selection in drawn)


@pytest.mark.parametrize("target", ["n9", "", "Leader", "leaders", "RaftNode00/n9"])
def test_an_unknown_name_lists_the_existing_ones(target: str) -> None:
    with pytest.raises(NotFoundError, match="there is no peer") as caught:
        select(of(3), target)
    assert caught.value.hint == (
        "peers of this group: n0, n1, n2; or by role: leader, follower, minority, majority, all"
    )


def test_with_several_groups_exactly_one_must_be_named() -> None:
    cluster = of(3, groups=2)
    with pytest.raises(NotFoundError, match="this cluster has 2 groups"):
        select(cluster, "leader")
    assert [peer.group for peer in select(cluster, "leader", group="RaftNode01")] == ["RaftNode01"]
    assert [peer.group for peer in select(cluster, "RaftNode01/all")] == ["RaftNode01"] * 3
    with pytest.raises(UsageError, match="name two groups"):
        select(cluster, "RaftNode01/n0", group="RaftNode00")


def test_a_small_group_has_no_follower_or_no_minority() -> None:
    with pytest.raises(UsageError, match="no minority that could fail: it has only 2 peers"):
        select(of(2), "minority")
    with pytest.raises(NotFoundError, match="no follower"):
        select(of(1), "follower")

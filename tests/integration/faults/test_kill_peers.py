"""Killing peers, and the clusters on which that is refused."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest
from fake_engine import FakeEngine, fake_cluster
from killed_peers import kill_peers

from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import PeerSet, from_spec
from rmqkit.cluster.replication.fixed_master import FixedMaster
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.errors import NotSupportedError, ReadOnlyClusterError, UsageError
from rmqkit.faults import kill_leader, stop_leader


@pytest.fixture
def engine() -> FakeEngine:
    return FakeEngine()


@pytest.fixture
def cluster(engine: FakeEngine) -> Cluster:
    return fake_cluster(engine=engine)


def test_only_the_named_peers_are_killed_and_restarted(cluster: Cluster, engine: FakeEngine) -> None:
    _, n1, n2 = cluster.peers
    with kill_peers(cluster, [n2, n1], allow_quorum_loss=True) as injection:
        assert injection.targets == (n1, n2)
        assert engine.down == {"n1", "n2"}
    assert engine.down == set()


def test_impossible_kills_are_refused_before_anything_happens(cluster: Cluster, engine: FakeEngine) -> None:
    n0, n1, _ = cluster.peers
    with pytest.raises(UsageError, match="the peers to kill belong to 2 groups"):
        kill_peers(cluster, [n0, replace(n1, group="RaftNode01")])
    cluster.peer_set = PeerSet(cluster.peers, FixedMaster())
    with (
        pytest.raises(NotSupportedError, match="cannot kill the leader and wait for the next leader"),
        kill_leader(cluster),
    ):
        pytest.fail("it was killed")
    assert engine.calls == []


def test_the_next_fault_waits_until_the_cluster_has_recovered(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    waited: list[str | None] = []
    monkeypatch.setattr(cluster, "wait_caught_up", lambda group, **_: waited.append(group))
    with pytest.raises(ZeroDivisionError), kill_peers(cluster, cluster.peers[1:2]):
        raise ZeroDivisionError
    assert waited == []
    cluster.wait_recovered()
    assert waited == ["RaftNode00"]


# ---- attached clusters


@contextmanager
def attached() -> Iterator[Cluster]:
    peer_set = from_spec(ClusterSpec.local(base_port=20000, name="t"))
    with ChannelPool() as pool:
        yield Cluster(peer_set=peer_set, nameservers=["127.0.0.1:20000"], pool=pool)


@pytest.mark.parametrize("fault", [kill_leader, stop_leader], ids=lambda fault: fault.__name__)
def test_killing_the_leader_of_an_attached_cluster_is_refused(fault: Any) -> None:
    with attached() as cluster:
        with pytest.raises(
            ReadOnlyClusterError, match="attached by NameServer address only, so it is read-only"
        ) as caught:
            fault(cluster).__enter__()
        assert "rmqkit up" in str(caught.value)


@pytest.mark.parametrize("act", ["kill", "terminate", "start_process", "pause", "unpause", "state", "logs"])
def test_processes_of_an_attached_cluster_cannot_be_changed(act: str) -> None:
    with attached() as cluster, pytest.raises(ReadOnlyClusterError):
        getattr(cluster, act)(cluster.peer("n0"))

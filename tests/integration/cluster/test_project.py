"""Attaching with access to the engine: which containers are selected, and which faults are allowed."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from fake_engine import FakeEngine
from scripted_group import GROUP, NAMESRV, PEER_SET, ScriptedGroup

from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.peers import PeerSet
from rmqkit.drivers.java import JavaContainer
from rmqkit.errors import NotFoundError, ReadOnlyClusterError, UsageError
from rmqkit.faults import Isolate, NameServerKill, NameServerPause, kill_leader
from rmqkit.faults.process import ProcessFault
from rmqkit.faults.registry import UnderTest, all_faults

FOUND = PeerSet(tuple(replace(peer, service="") for peer in PEER_SET.peers))
PROJECT = "rocketmq-dledger"


def nameserver(service: str, *, port: int) -> SimpleNamespace:
    labels = {"com.docker.compose.project": PROJECT, "com.docker.compose.service": service}
    labels |= {"rmqkit.role": "nameserver", "rmqkit.peer": service}
    return SimpleNamespace(
        id=f"id-{service}", labels=labels, attrs={"Config": {"Env": [f"RMQ_CONF_listenPort={port}"]}}
    )


def container(
    service: str, *, peer: str = "", group: str = GROUP, project: str = PROJECT, host: str = "127.0.0.1"
) -> SimpleNamespace:
    labels = {"com.docker.compose.project": project, "com.docker.compose.service": service}
    if peer:
        labels |= {"rmqkit.group": group, "rmqkit.peer": peer}
    port = 30911 + 10 * int(peer.removeprefix("n") or 0)
    environment = [f"RMQ_CONF_brokerIP1={host}", f"RMQ_CONF_listenPort={port}", "PATH"] if host else None
    return SimpleNamespace(id=f"id-{service}", labels=labels, attrs={"Config": {"Env": environment}})


BROKERS = tuple(container(f"broker-{peer.id}", peer=peer.id) for peer in PEER_SET.peers)
OTHERS = (
    container("namesrv0"),
    container("one-shot"),
    container("n1", peer="n1", project="another"),
    container("theirs", peer="n0", group="RaftNode07"),
)


class Engine(FakeEngine):
    """A fake engine with the given containers."""

    project_containers = DockerBackend.project_containers

    def __init__(self, *known: SimpleNamespace) -> None:
        super().__init__()
        self.known = known

    def containers(self, labels: Mapping[str, str | None]) -> list[SimpleNamespace]:
        return [container for container in self.known if labels.items() <= container.labels.items()]


@pytest.fixture(autouse=True)
def group(monkeypatch: pytest.MonkeyPatch) -> ScriptedGroup:
    """The group that `attach` discovers: three peers, on any hosts."""
    scripted = ScriptedGroup()
    monkeypatch.setattr("rmqkit.cluster.cluster.discover", lambda *_: FOUND)
    return scripted


def attached(engine: Any, project: str = PROJECT) -> Any:
    return Cluster.attach(NAMESRV, backend=engine, project=project)


def test_a_peer_is_matched_to_its_container_by_label() -> None:
    engine = Engine(*OTHERS, *BROKERS)
    with attached(engine) as cluster:
        assert cluster.services == ("broker-n0", "broker-n1", "broker-n2"), (
            "no others: they are not the cluster's brokers"
        )
        cluster.kill(cluster.peer("n1"))
        cluster.start_process(cluster.peer("n1"))
    assert engine.calls == ["kill id-broker-n1", "start id-broker-n1"]


def test_a_peer_on_another_host_cannot_be_killed() -> None:
    engine = Engine(*BROKERS[:1])
    with attached(engine) as cluster:
        assert cluster.peers[1:] == FOUND.peers[1:]
        with pytest.raises(NotFoundError, match="n2 has no container in the Compose project"):
            cluster.kill(cluster.peer("n2"))
    assert engine.calls == []


def test_a_project_without_a_broker_of_the_cluster_is_refused() -> None:
    with pytest.raises(NotFoundError, match=f"no container of Compose project '{PROJECT}'") as caught:
        attached(Engine(*OTHERS)).__enter__()
    assert caught.value.details == (
        "the cluster's brokers: " + ", ".join(f"{GROUP}/{peer.id} at {peer.address}" for peer in PEER_SET.peers),
        "the project has 3 containers; brokers among them: RaftNode07/n0 at 127.0.0.1:30911",
    )


def test_a_broker_of_another_cluster_with_the_same_name_is_not_used() -> None:
    """The default Compose file gives every cluster the same project, group and peer names."""
    theirs = container("n0", peer="n0", host="10.0.0.1")
    silent = container("n1", peer="n1", host="")
    with pytest.raises(NotFoundError) as caught:
        attached(Engine(theirs, silent)).__enter__()
    assert caught.value.details[1] == (
        f"the project has 2 containers; brokers among them: {GROUP}/n0 at 10.0.0.1:30911, "
        f"{GROUP}/n1 at an unknown address"
    )
    engine = Engine(theirs, BROKERS[1])
    with attached(engine) as cluster:
        assert cluster.services == ("broker-n1",)
        with pytest.raises(NotFoundError, match="n0 has no container"):
            cluster.kill(cluster.peer("n0"))
    assert engine.calls == []


def test_a_leader_is_killed_though_its_peers_run_on_other_hosts(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The quorum check asks peers on other hosts whether they are up, and counts them."""
    engine = Engine(BROKERS[1])
    group.lead(FOUND.peers[1])
    monkeypatch.setattr(engine, "kill", _then(engine.kill, lambda: group.lead(FOUND.peers[0])))
    monkeypatch.setattr("rmqkit.cluster.cluster.ChannelPool", lambda **_: NullContext(group.pool))
    monkeypatch.setattr("rmqkit.faults.injection.ChannelPool", lambda **_: group.pool)
    with attached(engine) as cluster, kill_leader(cluster, timeout_s=5) as failover:
        assert (failover.victim.id, failover.successor.id) == ("n1", "n0")
    assert engine.calls == ["kill id-broker-n1", "start id-broker-n1"]


def _then(act: Any, more: Any) -> Any:
    def both(name: str, *, signal: str = "SIGKILL") -> None:
        act(name, signal=signal)
        more()

    return both


class NullContext:
    """A context manager that leaves its pool open."""

    def __init__(self, pool: object) -> None:
        self._pool = pool

    def __enter__(self) -> object:
        return self._pool

    def __exit__(self, *_: object) -> None:
        """Nothing to close."""


def test_the_nameserver_of_the_cluster_is_found_by_its_port() -> None:
    port = int(NAMESRV.rpartition(":")[2])
    with attached(Engine(*BROKERS, nameserver("ns", port=port), nameserver("other", port=port + 1))) as cluster:
        assert cluster.nameserver_services == ("ns",)
        assert NameServerPause("one").unsupported_reason(cluster) == ""
        assert NameServerPause("one").names(cluster) == ("ns",)
        assert "rmqkit did not start this cluster" in Isolate().unsupported_reason(cluster)


def test_faults_on_all_nameservers_need_all_of_them_to_be_named() -> None:
    port = int(NAMESRV.rpartition(":")[2])
    servers = [nameserver(f"namesrv{number}", port=port + number) for number in range(3)]
    engine = Engine(*BROKERS, *servers)
    with attached(engine) as cluster:
        for fault in (NameServerKill(), NameServerPause()):
            assert "NameServers that were not named (namesrv1, namesrv2)" in fault.unsupported_reason(cluster)
        assert NameServerKill("namesrv0").unsupported_reason(cluster) == ""
    every = [f"127.0.0.1:{port + number}" for number in range(3)]
    for known, named in ((engine, every), (Engine(*BROKERS, servers[0]), every[:1])):
        with Cluster.attach(named, backend=known, project=PROJECT) as cluster:  # type: ignore[arg-type]
            assert NameServerKill().unsupported_reason(cluster) == ""


def test_only_faults_on_broker_processes_are_allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Faults must not touch the machine's own network, or stores that rmqkit did not create."""
    monkeypatch.setattr("rmqkit.faults.process.Capabilities", lambda _: SimpleNamespace(of=lambda _: None))
    with attached(Engine(*BROKERS)) as cluster:
        possible = {
            kind for kind, fault in all_faults(UnderTest.CLUSTER).items() if not fault().unsupported_reason(cluster)
        }
        refused = {
            fault().unsupported_reason(cluster)
            for kind, fault in all_faults(UnderTest.CLUSTER).items()
            if kind not in possible
        }
        with pytest.raises(ReadOnlyClusterError, match="network of this cluster is unknown"):
            _ = cluster.network_mode
        with pytest.raises(ReadOnlyClusterError, match="image of a cluster that rmqkit did not start"):
            JavaContainer.inside(cluster, network="host")
    of_processes = {kind for kind, fault in all_faults(UnderTest.CLUSTER).items() if issubclass(fault, ProcessFault)}
    assert possible == (of_processes - {"power-cut"}) | {"rolling-restart", "transfer"}
    assert {reason.partition(";")[0] for reason in refused} == {
        "rmqkit did not start this cluster",
        "rmqkit can act on only 0 of this cluster's 1 NameServers",
    }
    assert "rmqkit can act on only 0 of this cluster's 1 NameServers" in refused
    assert any("rmqkit did not start this cluster" in why for why in refused)


def test_backend_and_project_must_be_given_together() -> None:
    for half in ({"backend": Engine(*BROKERS)}, {"project": PROJECT}):
        with pytest.raises(UsageError, match="backend= and project= go together"):
            Cluster.attach(NAMESRV, **half).__enter__()  # type: ignore[arg-type]

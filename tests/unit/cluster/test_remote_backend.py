"""Each process of a deployment is controlled through the engine of its own host."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

import pytest
from scripted_group import GROUP, PEER_SET

from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.backend import ProjectContainer
from rmqkit.cluster.peers import PeerSet
from rmqkit.cluster.sidecar import run_beside
from rmqkit.deployments.attach import RemoteBackend
from rmqkit.deployments.engine import Engine
from rmqkit.drills.artifacts.collect import copy_logs
from rmqkit.errors import NotFoundError, NotSupportedError
from rmqkit.faults import Isolate, Kill, NameServerKill


class Docker(Engine):
    """A fake docker command for one host, which records its calls."""

    def __init__(self, host: str) -> None:
        super().__init__(host)
        object.__setattr__(self, "calls", [])

    def run(self, *arguments: str, **_: Any) -> str:
        self.calls.append(" ".join(arguments))
        return json.dumps([{"Name": "/x", "Config": {"Labels": {}}, "State": STATE}])

    def try_run(self, *arguments: str, **_: Any) -> CompletedProcess[str]:
        return CompletedProcess(arguments, 0, "", "")


STATE = {"Running": True, "Paused": False, "ExitCode": 0, "OOMKilled": False, "StartedAt": ""}
ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
NAMESERVERS = [f"{address}:9876" for address in ADDRESSES]
PEERS = tuple(
    replace(peer, address=f"{address}:30911", service="")
    for peer, address in zip(PEER_SET.peers, ADDRESSES, strict=True)
)


@pytest.fixture(autouse=True)
def _found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.cluster.cluster.discover", lambda *_: PeerSet(PEERS))


def hosts(*which: int) -> tuple[RemoteBackend, list[Docker]]:
    """Return a backend with a broker and a NameServer on each host. Only the hosts in ``which`` are reachable."""
    engines = [Docker(address) for address in ADDRESSES]
    found, reached = [], {}
    for at in which:
        address = ADDRESSES[at]
        broker = {"rmqkit.role": "broker", "rmqkit.group": GROUP, "rmqkit.peer": f"n{at}"}
        server = {"rmqkit.role": "nameserver", "rmqkit.peer": f"namesrv{at}"}
        for service, labels, settings in (
            (f"raftnode00-n{at}", broker, {"RMQ_CONF_brokerIP1": address, "RMQ_CONF_listenPort": "30911"}),
            (f"namesrv{at}", server, {"RMQ_CONF_listenPort": "9876"}),
        ):
            labels["com.docker.compose.service"] = service
            found.append(ProjectContainer(f"id-{service}", labels, settings, address))
            reached[f"id-{service}"] = engines[at]
    return RemoteBackend(found, reached), engines


def test_each_command_goes_to_the_engine_of_its_host() -> None:
    containers, engines = hosts(0, 1, 2)
    with Cluster.attach(NAMESERVERS, backend=containers, project="orders") as cluster:
        cluster.kill(cluster.peer("n1"))
        assert cluster.state(cluster.peer("n0")).running
        cluster.start_process(cluster.peer("n1"))
        cluster.terminate(cluster.peer("n2"))
        cluster.pause("namesrv0")
        cluster.unpause("namesrv0")
        assert cluster.logs(cluster.peer("n0")) == []
        assert cluster.nameserver_services == ("namesrv0", "namesrv1", "namesrv2")
        assert [fault.unsupported_reason(cluster) for fault in (Kill(), NameServerKill())] == ["", ""]
        assert "rmqkit did not start this cluster" in Isolate().unsupported_reason(cluster)
    assert [engine.calls for engine in engines] == [
        ["inspect --type container id-raftnode00-n0", "pause id-namesrv0", "unpause id-namesrv0"],
        ["kill --signal SIGKILL id-raftnode00-n1", "start id-raftnode00-n1"],
        ["kill --signal SIGTERM id-raftnode00-n2"],
    ]


def test_commands_for_an_unreachable_host_are_refused() -> None:
    containers, engines = hosts(0, 2)
    why = "rmq-b: cannot reach its Docker engine at ssh://10.0.0.2"
    with Cluster.attach(NAMESERVERS, backend=containers, project="orders", read_only_reason=why) as cluster:
        assert Kill().unsupported_reason(cluster) == ""
        assert NameServerKill().unsupported_reason(cluster) == why
        with pytest.raises(NotFoundError, match="n1 has no container") as caught:
            cluster.kill(cluster.peer("n1"))
        assert caught.value.hint == why
    assert not any(engine.calls for engine in engines)


def test_unsupported_commands_are_refused_and_console_logs_are_collected(tmp_path: Path) -> None:
    with Cluster.attach(NAMESERVERS, backend=hosts(0, 1, 2)[0], project="orders") as cluster:
        with pytest.raises(NotSupportedError, match="a command beside n0 here: rmqkit did not start this cluster"):
            run_beside(cluster, cluster.peer("n0"), ["true"])
        assert copy_logs(cluster, tmp_path / "logs") == []
        assert cluster.build_info() is None
        cluster.check_alive()
    assert (tmp_path / "logs" / "raftnode00-n0" / "console.log").is_file()

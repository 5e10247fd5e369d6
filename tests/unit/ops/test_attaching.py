"""Who of a deployment may be broken, and how a host's docker is told to; a scripted ``docker`` stands in for it."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from deploy_cases import three_hosts

from rmqkit.cluster.backends.docker_command import Container, DockerCommand
from rmqkit.errors import EngineError
from rmqkit.ops.deployment import Plan, load_deployment
from rmqkit.ops.site import RemoteBackend, attached


def plan(environment: str = "staging") -> Plan:
    return load_deployment(three_hosts(environment), source="cluster.yaml")


@pytest.fixture
def given(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """What the cluster is attached to with."""
    told: dict[str, Any] = {}

    @contextmanager
    def attach(nameservers: Sequence[str], **options: Any) -> Iterator[str]:
        told.update(options, nameservers=nameservers)
        yield "the cluster"

    monkeypatch.setattr("rmqkit.ops.site.Cluster.attach", attach)
    return told


def engines(monkeypatch: pytest.MonkeyPatch, *unreached: str) -> list[str]:
    """Stand-ins for the hosts' engines, of which some do not answer; gives the references that were asked."""
    asked: list[str] = []

    def facts(engine: DockerCommand) -> None:
        asked.append(engine.reference)
        if engine.host in unreached:
            raise EngineError(f"{engine.host}: its Docker engine is not reached at {engine.reference}")

    def containers(engine: DockerCommand, project: str) -> tuple[Container, ...]:
        made = {"id": f"{project} on {engine.host}", "service": "s", "hash": "", "image_id": "", "status": "running"}
        return (Container(host=engine.host, environment={"k": "v"}, labels={"l": "x"}, **made),)

    monkeypatch.setattr(DockerCommand, "facts", facts)
    monkeypatch.setattr(DockerCommand, "containers", containers)
    return asked


def test_in_staging_each_container_belongs_to_its_host(
    given: Mapping[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = engines(monkeypatch)
    with attached(plan(), engines={"b": "unix:///run/b.sock"}) as cluster:
        assert cluster == "the cluster"  # type: ignore[comparison-overlap]
    assert sorted(asked) == ["ssh://10.0.0.1", "ssh://10.0.0.3", "unix:///run/b.sock"]
    hosts = given["backend"]
    assert isinstance(hosts, RemoteBackend)
    assert [(each.id, each.host) for each in hosts.containers] == [
        (f"orders on {name}", f"10.0.0.{number}") for number, name in enumerate("abc", 1)
    ]
    assert hosts.engines["orders on b"] == DockerCommand("b", "unix:///run/b.sock")
    assert (given["project"], given["out_of_reach"]) == ("orders", "")
    assert given["nameservers"] == ["10.0.0.1:9876", "10.0.0.2:9876", "10.0.0.3:9876"]


def test_no_docker_engine_of_a_production_cluster_is_used(
    given: Mapping[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = engines(monkeypatch)
    with attached(plan("production")):
        pass
    assert (asked, given["backend"], given["project"]) == ([], None, "")
    assert "orders is a deployment for production, and therefore read-only" in given["out_of_reach"]
    assert "`environment: staging`" in given["out_of_reach"]
    with attached(plan(), read_only_reason="not today"):
        pass
    assert (asked, given["backend"], given["out_of_reach"]) == ([], None, "not today")


def test_unreachable_hosts_are_reported_and_the_others_used(
    given: Mapping[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    engines(monkeypatch, "b")
    with attached(plan()):
        pass
    assert [each.host for each in given["backend"].containers] == ["10.0.0.1", "10.0.0.3"]
    assert given["out_of_reach"] == "b: its Docker engine is not reached at ssh://10.0.0.2"
    engines(monkeypatch, "a", "b", "c")
    with attached(plan()):
        pass
    assert (given["backend"], given["project"]) == (None, "")
    assert given["out_of_reach"].count("is not reached") == 3


INSPECTED = {
    "Name": "/orders-n0-1",
    "Config": {"Labels": {"com.docker.compose.service": "n0"}},
    "State": {"Running": True, "Paused": True, "ExitCode": 0, "OOMKilled": False, "StartedAt": "2026"},
}


def test_each_command_becomes_a_docker_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = tmp_path / "calls"
    script = f"""#!/bin/sh
echo "$*" >> {log}
case "$*" in
    *inspect*) echo '[{json.dumps(INSPECTED)}]' ;;
    *logs*gone) echo 'No such container: gone' >&2; exit 1 ;;
    *logs*) echo one; echo; echo two ;;
    *unpause*) echo 'is not paused' >&2; exit 1 ;;
esac
"""
    (tmp_path / "docker").write_text(script, encoding="utf-8")
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    ground = RemoteBackend([], dict.fromkeys(("c", "gone"), DockerCommand("a", "rack-a")))
    ground.kill("c")
    ground.kill("c", signal="SIGTERM")
    ground.start("c")
    ground.pause("c")
    state = ground.state("c")
    assert (state.service, state.running, state.paused) == ("n0", True, True)
    assert ground.logs("c", tail=None) == ["one", "", "two"]
    with pytest.raises(EngineError, match=r"a \(rack-a\): could not unpause c"):
        ground.unpause("c")
    with pytest.raises(EngineError, match="could not read the log of gone"):
        ground.logs("gone")
    assert log.read_text().splitlines() == [
        f"--context rack-a {words}"
        for words in (
            "kill --signal SIGKILL c",
            "kill --signal SIGTERM c",
            "start c",
            "pause c",
            "inspect --type container c",
            "logs --tail all c",
            "unpause c",
            "logs --tail 40 gone",
        )
    ]

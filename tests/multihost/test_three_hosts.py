"""Deploy one specification to three hosts, check its status, power off a host, and take it down."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest
from commands import VERSION, CommandResult, rmqkit, write_spec
from hosts import Host

from rmqkit.checks import Thresholds, VerdictStatus, judge, longest_gap_s
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic, wait_topic_everywhere
from rmqkit.errors import NoLeaderError
from rmqkit.history import History
from rmqkit.load import SteadyTraffic, read_back
from rmqkit.runs.execution import replica_addresses
from rmqkit.waiting import wait_until

pytestmark = pytest.mark.cluster

PROCESSES = 6


@contextmanager
def listening(host: Host, port: int) -> Iterator[None]:
    """Occupy a port on a host with an unrelated process."""
    code = f"import socket; s = socket.create_server(('0.0.0.0', {port})); print('there', flush=True); s.accept()"
    command = ["nsenter", f"--net=/run/netns/{host.namespace}", sys.executable, "-c", code]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == b"there\n"
            yield
        finally:
            process.kill()


def namesrv_addr(over: Sequence[Host]) -> str:
    return ";".join(f"{host.address}:9876" for host in over)


@pytest.fixture(scope="module")
def spec(three_hosts: tuple[Host, ...], tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_spec(tmp_path_factory.mktemp("deploy") / "cluster.yaml", three_hosts)


@pytest.fixture(scope="module")
def deployed(spec: Path, three_hosts: tuple[Host, ...]) -> Iterator[CommandResult]:
    """The result of the first deploy. The deployment and its volumes are removed afterwards."""
    try:
        result = rmqkit("deploy", spec, "--json", "--timeout", 300)
        assert result.code == 0, str(result)
        yield result
    finally:
        gone = rmqkit("down", spec, "--volumes")
    assert gone.code == 0, str(gone)
    for host in three_hosts:
        assert host.docker("ps", "--all", "--quiet") == ""
        assert host.docker("volume", "ls", "--quiet") == ""


@pytest.mark.long
def test_a_missing_image_is_reported_before_anything_starts(three_hosts: tuple[Host, ...], tmp_path: Path) -> None:
    result = rmqkit("deploy", write_spec(tmp_path / "cluster.yaml", three_hosts, image="nobody/has:this"))
    assert result.code == 4, str(result)
    assert "image nobody/has:this was not found" in result.err
    assert "rmq-a, rmq-b, rmq-c" in result.err
    assert not any(host.docker("ps", "--all", "--quiet") for host in three_hosts)


def test_an_unreachable_engine_names_the_host(spec: Path, three_hosts: tuple[Host, ...]) -> None:
    result = rmqkit("deploy", spec, "--engine", "rmq-b=unix:///nonexistent/docker.sock")
    assert result.code == 4, str(result)
    note, error, *_ = result.err.splitlines()
    assert note.startswith("note: the ports are open"), str(result)
    assert error.startswith("rmqkit: rmq-b: cannot reach its Docker engine"), str(result)
    assert len(result.err.splitlines()) < 25
    assert not any(host.docker("ps", "--all", "--quiet") for host in three_hosts)


def test_deploy_copies_the_image_and_waits_for_a_healthy_cluster(
    deployed: CommandResult, spec: Path, three_hosts: tuple[Host, ...]
) -> None:
    report = json.loads(deployed.out)
    assert report["image_targets"] == [host.name for host in three_hosts]
    assert [change["action"] for change in report["changes"]] == ["create"] * PROCESSES
    assert report["healthy"]
    assert [row["healthy"] for row in report["processes"]] == [True] * PROCESSES
    ids = {host.docker("image", "inspect", "--format", "{{.Id}}", f"rmqkit/rocketmq:{VERSION}") for host in three_hosts}
    assert len(ids) == 1
    with Cluster.attach(namesrv_addr(three_hosts)) as cluster:
        status = cluster.status()
        assert status.healthy
        (group,) = status.groups
        assert {view.peer.address.partition(":")[0] for view in group.peers if view.peer.address} == {
            host.address for host in three_hosts
        }


def test_a_second_deploy_reports_no_changes(deployed: CommandResult, spec: Path, three_hosts: tuple[Host, ...]) -> None:
    def started() -> list[str]:
        return [host.docker("ps", "--format", "{{.ID}} {{.CreatedAt}}", "--no-trunc") for host in three_hosts]

    before = started()
    result = rmqkit("deploy", spec)
    assert result.code == 0, str(result)
    assert f"nothing changed: all {PROCESSES} processes match the cluster.yaml" in result.out
    assert started() == before


def test_acknowledged_messages_survive_the_loss_of_a_host(
    deployed: CommandResult, spec: Path, three_hosts: tuple[Host, ...]
) -> None:
    history = History()
    topic = "host_ends"
    with Cluster.attach(namesrv_addr(three_hosts), timeout_s=240) as cluster:
        cluster.wait_ready()
        for peer in cluster.peers:
            assert peer.address is not None
            history.add_peer(peer.address, peer.group)
        create_topic(cluster, topic, queues=8)
        wait_topic_everywhere(cluster, topic)
        leader = cluster.leader()
        assert leader.address is not None
        victim = next(host for host in three_hosts if leader.address.startswith(f"{host.address}:"))
        with SteadyTraffic(cluster.nameservers, topic=topic, history=history, rate=100) as traffic:
            traffic.wait_acknowledged(100, timeout_s=60)
            began = time.monotonic()
            victim.power_off()
            history.add_fault_event("host-off", "injected", victim.name)
            traffic.wait_acknowledged(100, timeout_s=120)
            successor = wait_until(
                cluster.leader, label="all that are left agree", timeout_s=60, interval_s=0.2, tolerate=(NoLeaderError,)
            )
            assert successor != leader
            seen = rmqkit("status", spec)
            assert seen.code == 1, str(seen)
            assert f"{victim.name}: cannot reach its Docker engine" in seen.out
            assert f"{successor} leads" in seen.out
            victim.power_on()
            history.add_fault_event("host-off", "undone", victim.name)
            cluster.wait_ready()
            history.add_fault_event("host-off", "caught-up", victim.name)
            back_s = time.monotonic() - began
            traffic.wait_acknowledged(100, timeout_s=60)
        cluster.wait_caught_up()
        unread = read_back(cluster.pool, replica_addresses(cluster.peers), topic=topic, history=history)
        assert unread == {}
        verdict = judge(history, Thresholds(min_acked_before=100, min_acked_after=50, min_replicas=3))
        print(f"{victim.name} off: nothing acknowledged for {longest_gap_s(history):.1f} s; whole again {back_s:.1f} s")
        print(verdict)
        assert verdict.status is VerdictStatus.PASSED, str(verdict)
        assert longest_gap_s(history) > 1.0, "nothing was interrupted: was the host really off?"


@pytest.mark.long
def test_a_port_conflict_names_the_host(three_hosts: tuple[Host, ...], tmp_path: Path) -> None:
    other = write_spec(
        tmp_path / "cluster.yaml",
        three_hosts,
        name="other",
        nameservers={"heap": "256m", "port": 19876},
        ports={"listen": 31911, "raft": 41911},
    )
    with listening(three_hosts[1], 31921):
        result = rmqkit("deploy", other)
    assert result.code == 4, str(result)
    assert "rmq-b: port 31921 is in use by a program that is not part of this deployment" in result.err
    assert not any("other" in host.docker("ps", "--all", "--format", "{{.Names}}") for host in three_hosts)

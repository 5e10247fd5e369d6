"""A deployment admits only its own hosts and the networks that its operator named."""

from __future__ import annotations

import shutil
import socket
import subprocess
import tarfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from commands import VERSION, rmqkit, ship
from doc_pages import DOCS
from doc_runner import RUNBOOK, SHELL, DocRunner, commands, env_file
from hosts import Host
from loads import under_load
from open_ports import keeps, listening, open_to

from rmqkit.client.nameserver import NameServerClient
from rmqkit.client.transport.connect import ClientSecurity
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.replication.dledger import RaftClient
from rmqkit.errors import ConnectionLostError
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

RELEASED_SOURCES = Path(__file__).with_name("released-dd678a55.tar.gz")
"""From ``git archive dd678a55 compose/docker-compose.dledger.yml images/rocketmq``, without jar lists and README."""
RELEASED = "released-dd678a55"
STATUS = f"{SHELL}unset RMQKIT_CLIENT_CONFIG\nrmqkit status --wait --timeout 3m"
UP = "cd rmqkit/compose && docker compose up -d"
DLEDGER = "COMPOSE_FILE=docker-compose.dledger.yml\n"
CONTROLLER = """\
COMPOSE_FILE=docker-compose.controller.yml
RMQ_ALLOW_MESSAGE_LOSS=true
RMQ_CONTROLLER_ADDR=10.0.0.1:9877;10.0.0.2:9877;10.0.0.3:9877
RMQ_CONTROLLER_PEERS=n0-10.0.0.1:9877;n1-10.0.0.2:9877;n2-10.0.0.3:9877
RMQ_BROKER_CONFIG=slaveReadEnable=true;timerFlushIntervalMs=10000;metricsExporterType=PROM;useEpollNativeSelector=true
RMQ_PROXY_HEAP=256m
"""
"""The brokers also open the exporter's port, and use Netty's native transport, which bypasses the JDK."""


def folder_of(runner: DocRunner, host: Host) -> Path:
    return runner.folder / "home" / host.name / "rmqkit" / "compose"


@contextmanager
def prepared(folder: Path, hosts: Sequence[Host], version: str, settings: str) -> Iterator[DocRunner]:
    """Hosts with the image, the Compose files and the `.env` of docs/compose.md, on which nothing runs yet."""
    with DocRunner.at(folder, hosts) as runner:
        ship(f"rmqkit/rocketmq:{version}", hosts)
        for number, host in enumerate(hosts):
            files = shutil.copytree(DOCS.parent / "compose", folder_of(runner, host))
            text = env_file(number, hosts).replace(f"RMQ_VERSION={VERSION}", f"RMQ_VERSION={version}")
            (files / ".env").write_text(f"{text}{runner.localize(settings)}RMQ_HEALTH_INTERVAL=1m\n", encoding="utf-8")
        yield runner


def assert_only_listed_clients_are_admitted(runner: DocRunner, *, for_clients: set[int], for_hosts: set[int]) -> None:
    host, other, _ = runner.hosts
    with runner.attach() as cluster:
        assert all(peer.has_detour for peer in cluster.peers)
        # A cluster.yaml does not say what the hosts run at the moment.
        unknown = [replace(peer, has_detour=False) for peer in cluster.peers]
        view = cluster.peer_set.replication.view(cluster.pool, unknown[0], unknown, term=True, timeout_s=10)
        assert view.leader_id == cluster.leader().id
        assert view.term is not None
    ports = listening(runner, host)
    assert ports == for_clients | for_hosts
    assert open_to(host.stranger_address, host, ports) == set()
    assert open_to(host.client_address, host, ports) == for_clients
    assert {port for port in ports if keeps(other.dial(f"{host.address}:{port}", timeout_s=5))} == ports


def fail_over(runner: DocRunner) -> None:
    """Kill the leader while this machine sends messages, and check that none is lost."""
    with runner.attach() as cluster, under_load(cluster, "failover", rate=25, acked=60) as load, load.restarting():
        leader = cluster.leader()
        host = runner.hosts[cluster.peers.index(leader)]
        runner.check_output(f"cd rmqkit/compose && docker compose kill {leader.id}", on=host)
        wait_until(
            lambda: cluster.status().groups[0].leader not in (None, leader) or Pending("no new leader"),
            label="another broker leads",
            timeout_s=120,
        )
        runner.check_output(f"cd rmqkit/compose && docker compose start {leader.id}", on=host)
        runner.check_output(STATUS)


@pytest.mark.parametrize(
    ("version", "settings"),
    [(VERSION, "RMQ_TIMING=500ms\n"), ("4.5.1", "RMQ_TIMING=500ms\nRMQ_ALLOW_VULNERABLE=true\nRMQ_FIXES=false\n")],
    ids=[VERSION, "4.5.1"],
)
def test_dledger_admits_only_listed_clients(
    three_hosts: tuple[Host, ...], tmp_path: Path, version: str, settings: str
) -> None:
    first = three_hosts[0]

    def as_stranger(address: str, *, timeout_s: float) -> socket.socket:
        return socket.create_connection((first.address, 9876), timeout_s, (first.stranger_address, 0))

    with prepared(tmp_path, three_hosts, version, DLEDGER + settings) as runner:
        for host in three_hosts:
            runner.check_output(UP, on=host)
        runner.check_output(STATUS)
        assert_only_listed_clients_are_admitted(runner, for_clients={9876, 30909, 30911}, for_hosts={40911})

        with ChannelPool(security=ClientSecurity(tunnel=as_stranger)) as pool:
            for _ in range(30):
                with pytest.raises(ConnectionLostError, match="RMQ_CLIENT_NETWORKS"):
                    NameServerClient(pool, f"{first.address}:9876").cluster_info()
        log = runner.check_output("cd rmqkit/compose && docker compose logs namesrv0", on=first)
        assert log.count(f"rmq: refused {first.stranger_address} on port 9876") in (1, 2)  # a minute may end

        with runner.attach() as cluster:
            n0 = cluster.peers[0]
            with pytest.raises(ConnectionLostError, match="RMQ_CLUSTER_HOSTS"):
                RaftClient(cluster.pool, n0.leadership_address, group=n0.group, peer_id=n0.id).metadata()
            with pytest.raises(ConnectionLostError, match="RMQ_CLUSTER_HOSTS"):
                cluster.raft(n0).transfer_leadership("n1", term=0)
        fail_over(runner)


def test_controllers_and_proxies_admit_only_listed_clients(three_hosts: tuple[Host, ...], tmp_path: Path) -> None:
    first = three_hosts[0]
    with prepared(tmp_path, three_hosts, "5.5.1", CONTROLLER) as runner:
        for host in three_hosts:
            runner.check_output(UP, on=host)
        runner.check_output(STATUS)
        runner.check_output("cd rmqkit/compose && docker compose --profile proxy up -d", on=first)
        wait_until(
            lambda: {8080, 8081} <= listening(runner, first) or Pending("closed"),
            label="the proxy listens",
            timeout_s=120,
            interval_s=1,
        )
        for_clients = {9876, 30909, 30911, 5557, 8080, 8081}
        assert_only_listed_clients_are_admitted(runner, for_clients=for_clients, for_hosts={9877, 30912})
        fail_over(runner)


@pytest.fixture
def released(tmp_path: Path) -> Iterator[Path]:
    """The Compose file of dd678a55. Its image has the tag ``RELEASED``."""
    with tarfile.open(RELEASED_SOURCES) as archive:
        for member in archive.getmembers():
            if (content := archive.extractfile(member)) is not None:
                (file := tmp_path / "released" / member.name).parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(content.read())
    today, image = f"rmqkit/rocketmq:{VERSION}", f"rmqkit/rocketmq:{RELEASED}"
    bases = '{{index .Config.Labels "rmqkit.build-image"}} {{index .Config.Labels "rmqkit.runtime-image"}}'
    build, runtime = subprocess.check_output(["docker", "inspect", "-f", bases, today], text=True, timeout=60).split()
    arguments = {"ROCKETMQ": "reused", "IMAGE": today, "BUILD_IMAGE": build, "RUNTIME_IMAGE": runtime}
    options = [f"--build-arg={name}={value}" for name, value in arguments.items()]
    context = tmp_path / "released/images/rocketmq"
    subprocess.run(["docker", "build", "--quiet", "--tag", image, *options, context], check=True, timeout=400)
    try:
        yield tmp_path / "released/compose/docker-compose.dledger.yml"
    finally:
        subprocess.run(["docker", "image", "rm", "--force", image], check=True, capture_output=True, timeout=60)


def test_the_last_release_upgrades_host_by_host_with_one_new_line(
    three_hosts: tuple[Host, ...], tmp_path: Path, released: Path
) -> None:
    first = three_hosts[0]
    line = f"RMQ_CLIENT_NETWORKS={first.client_address}\n"
    _, upgrade = commands("Upgrade", of=RUNBOOK)
    with prepared(tmp_path, three_hosts, RELEASED, DLEDGER) as runner:
        for host in three_hosts:
            env = folder_of(runner, host) / ".env"
            env.write_text(env.read_text(encoding="utf-8").replace(line, ""), encoding="utf-8")
            shutil.copy(released, env.parent)
            runner.check_output(UP, on=host)
        runner.check_output(STATUS)
        ports = listening(runner, first)
        assert open_to(first.stranger_address, first, ports) == ports != set()

        ship(f"rmqkit/rocketmq:{VERSION}", three_hosts)
        for host in three_hosts:
            shutil.copy(DOCS.parent / "compose" / released.name, folder_of(runner, host))
        run = "cd rmqkit/compose && docker compose run --rm --no-deps -T"
        without_line = runner.run(f"export RMQ_VERSION={VERSION}; {run} namesrv0", on=first)
        assert (without_line.code, "RMQ_CLIENT_NETWORKS=" in without_line.err) == (64, True), str(without_line)
        for host in three_hosts:
            with (folder_of(runner, host) / ".env").open("a", encoding="utf-8") as env_text:
                env_text.write(line)
        assert "this image ignores RMQ_CLIENT_NETWORKS" in runner.run(f"{run} check-env", on=first).err

        with runner.attach() as cluster, under_load(cluster, "upgrade", rate=15, acked=60) as load, load.restarting():
            runner.check_output(f"{SHELL}unset RMQKIT_CLIENT_CONFIG\nversion={VERSION}\n{upgrade}")
        assert runner.containers("{{.Image}}") == {f"rmqkit/rocketmq:{VERSION}"}
        assert_only_listed_clients_are_admitted(runner, for_clients={9876, 30909, 30911}, for_hosts={40911})
        metrics = rmqkit("status", "--prometheus", "--namesrv", f"{first.address}:9876").out
        assert 'rmqkit_group_has_quorum{broker_group="RaftNode00"} 1.0' in metrics

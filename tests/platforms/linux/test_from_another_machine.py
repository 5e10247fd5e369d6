"""Another machine, which a network namespace stands for, can reach no port of a test cluster."""

from __future__ import annotations

import json
import os
import secrets
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from process_parts import AS_USER, USER
from testcontainers.core.config import testcontainers_config

from rmqkit import start_cluster
from rmqkit.cluster.backends import process
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.choice import build_if_missing
from rmqkit.cluster.backends.distribution import find_distribution
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.errors import MachineError
from rmqkit.settings import Settings
from rmqkit.testcontainers import RocketMQContainer

VERSION = "4.9.8"
CONNECT = """
import socket, sys
for port in sys.argv[2:]:
    with socket.socket() as probe:
        probe.settimeout(2)
        if probe.connect_ex((sys.argv[1], int(port))) == 0:
            print(port)
"""
SERVE = """
import json, sys
from rmqkit import start_cluster

with start_cluster(backend="process", timeout_s=180, **json.loads(sys.argv[1])) as cluster:
    print(*cluster.spec.ports(), flush=True)
    sys.stdin.read()
"""


@dataclass(frozen=True)
class Neighbour:
    """A machine on the same network, from which this one has the address ``ours``."""

    namespace: str
    ours: str

    def reaches(self, ports: Iterable[int]) -> list[int]:
        """Return the ports to which it can connect. They must all be open on loopback."""
        ports = list(ports)
        assert ports
        for port in ports:
            socket.create_connection(("127.0.0.1", port), timeout=20).close()
        return self.connects_to(ports)

    def connects_to(self, ports: Iterable[int]) -> list[int]:
        command = ["ip", "netns", "exec", self.namespace, sys.executable, "-c", CONNECT, self.ours, *map(str, ports)]
        return [int(port) for port in subprocess.run(command, capture_output=True, check=True).stdout.split()]


@pytest.fixture
def neighbour() -> Iterator[Neighbour]:
    token, network = secrets.token_hex(3), f"198.19.{secrets.randbelow(256)}"  # reserved for tests (RFC 2544)
    name, cable = f"rmqkit-{os.getpid()}-{token}", f"rmq{token}"
    subprocess.run(["ip", "netns", "add", name], check=True)
    try:
        for command in (
            f"link add {cable} type veth peer name eth0 netns {name}",
            f"address add {network}.1/30 dev {cable}",
            f"link set {cable} up",
            f"-n {name} address add {network}.2/30 dev eth0",
            f"-n {name} link set eth0 up",
        ):
            subprocess.run(["ip", *command.split()], check=True)
        found = Neighbour(name, f"{network}.1")
        with socket.create_server((found.ours, 0)) as server:
            port = server.getsockname()[1]
            assert found.connects_to([port]) == [port], "it reaches nothing at all: does a firewall block it?"
        yield found
    finally:
        subprocess.run(["ip", "netns", "delete", name], check=True)


@pytest.mark.parametrize(
    ("version", "options"),
    [
        (VERSION, {}),
        pytest.param("4.5.1", {}, marks=pytest.mark.long),
        pytest.param("4.9.7", {"mode": "single"}, marks=pytest.mark.long),
        pytest.param("5.5.0", {"mode": "controller", "proxy": True}, marks=pytest.mark.long),
    ],
)
def test_processes_of_an_ordinary_user_with_a_chinese_home_and_no_locale(
    neighbour: Neighbour, machine: ProcessBackend, tmp_path: Path, version: str, options: dict[str, object]
) -> None:
    build_if_missing(Settings(version=version), backend=machine)
    built, home = find_distribution(machine.cache, version), tmp_path / "张 三"
    cache = Cache(home / ".cache" / "rmqkit")
    shutil.copytree(built.folder, cache.distributions / built.folder.name)
    subprocess.run(["chown", "-R", f"{USER}:{USER}", home], check=True)
    own = {"HOME": str(home), "RMQKIT_JAVA": str(machine.java_for(built).home)}
    with subprocess.Popen(
        [*AS_USER, sys.executable, "-c", SERVE, json.dumps({"version": version, **options})],
        env=own | {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as owner:
        assert owner.stdout is not None
        assert neighbour.reaches(map(int, owner.stdout.readline().split())) == []
    assert owner.returncode == 0


@pytest.mark.parametrize("backend", ["process", "docker"])
def test_a_cluster_of_root(neighbour: Neighbour, backend: str) -> None:
    version = VERSION if backend == "process" else None
    with start_cluster(version=version, backend=backend, mode="single", timeout_s=180) as cluster:
        assert cluster.spec is not None
        assert neighbour.reaches(cluster.spec.ports()) == []


def test_a_container_of_testcontainers(neighbour: Neighbour, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(testcontainers_config, "ryuk_disabled", True)
    with RocketMQContainer(version="store_with_dledger") as container:
        published = [each for inside in container.get_wrapped_container().ports.values() for each in inside or ()]
        assert neighbour.reaches(int(each["HostPort"]) for each in published) == []


@pytest.mark.long
def test_an_advertised_address_is_reached_after_a_warning(
    neighbour: Neighbour, caplog: pytest.LogCaptureFixture
) -> None:
    options = {"mode": "single", "advertise": neighbour.ours}
    with start_cluster(version="4.5.1", backend="process", timeout_s=180, **options) as cluster:  # type: ignore[arg-type]
        assert cluster.spec is not None
        assert neighbour.connects_to(cluster.spec.ports()) == list(cluster.spec.ports())
    assert (
        "all addresses of its machine. On RocketMQ 4.5.1, anyone who can reach them can run commands"
        in caplog.messages[-1]
    )


@pytest.mark.long
def test_a_cluster_whose_jvm_opens_another_address_is_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "network_unsupported_reason", lambda _advertise: "it is in a container")
    debugger = "-agentlib:jdwp=transport=dt_socket,server=y,suspend=n,address=127.0.0.2:0"
    with (
        pytest.raises(MachineError, match="other machines could reach it"),
        start_cluster(version=VERSION, backend="process", mode="single", timeout_s=180, java_opts=debugger),
    ):
        pass

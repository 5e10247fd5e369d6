"""How the Docker backend handles interruptions. tests/cluster covers the rest with a real engine."""

from __future__ import annotations

import io
import json
import os
import signal
import tarfile
import tempfile
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import requests
from docker.errors import APIError

from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.backends.docker_command import compose_up
from rmqkit.cluster.build import BuildRequest
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.drivers.java import JavaContainer, JavaProcess
from rmqkit.errors import EngineError, RmqkitError, UsageError
from rmqkit.testcontainers import RocketMQContainer


def archive(name: str, content: bytes) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        entry = tarfile.TarInfo(name)
        entry.size = len(content)
        tar.addfile(entry, io.BytesIO(content))
    return packed.getvalue()


class InterruptedWhileCreating:
    """A fake engine API. Ctrl-C arrives after a container is created, but before its id is returned."""

    def __init__(self) -> None:
        self.existing: set[str] = set()

    def create_host_config(self, **_: Any) -> None: ...

    def create_container(self, image: str, **_: Any) -> dict[str, str]:
        self.existing.add("c1")
        signal.raise_signal(signal.SIGINT)
        return {"Id": "c1"}

    def get_archive(self, container: str, path: str) -> tuple[Iterable[bytes], dict[str, Any]]:
        assert container in self.existing
        return [archive("info.json", b"{}")], {}

    def remove_container(self, container: str, **_: Any) -> None:
        self.existing.remove(container)


def test_ctrl_c_while_reading_a_file_from_an_image_leaves_no_container() -> None:
    api = InterruptedWhileCreating()
    engine = DockerBackend(cast("Any", SimpleNamespace(api=api)))
    with pytest.raises(KeyboardInterrupt):
        engine.file_from_image("image", "/info.json")
    assert api.existing == set()


def test_an_unreachable_engine_is_reported_with_the_system_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_HOST", "unix:///nowhere.sock")
    with pytest.raises(EngineError) as raised:
        DockerBackend.connect()
    assert raised.value.what == "no Docker engine answers at unix:///nowhere.sock: No such file or directory"


@pytest.mark.parametrize("address", ["tcp://127.0.0.1:abc", "tcp://127.0.0.1:99999", "tcp://[::1", "nonsense://x"])
def test_an_invalid_address_of_an_engine_is_reported(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_HOST", address)
    with pytest.raises(EngineError) as raised:
        DockerBackend.connect()
    assert address in raised.value.what


def test_an_engine_behind_ssh_needs_one_more_package(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("docker.api.client.SSHHTTPAdapter", raising=False)  # as if paramiko were missing
    monkeypatch.setenv("DOCKER_HOST", "ssh://nowhere.invalid")
    with pytest.raises(EngineError, match="no Docker engine answers at ssh:") as raised:
        DockerBackend.connect()
    assert "pip install paramiko" in raised.value.hint


class VersionHandler(BaseHTTPRequestHandler):
    """Answers what docker-py asks when it connects."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'{"ApiVersion": "1.43"}')


@pytest.fixture
def engine() -> Iterator[str]:
    """The address of something that looks like an engine."""
    with HTTPServer(("127.0.0.1", 0), VersionHandler) as server, ThreadPoolExecutor(1) as thread:
        thread.submit(server.serve_forever, 0.01)
        yield f"tcp://127.0.0.1:{server.server_port}"
        server.shutdown()


def select(address: str, way: str, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Select an engine as a user would. DOCKER_HOST keeps naming a dead engine, unless it would take precedence."""
    docker = home / "docker"
    contexts = json.dumps([{"Endpoints": {"docker": {"Host": address}}}])
    docker.write_text(f"#!/bin/sh\n[ -z \"$DOCKER_HOST\" ] && echo '{contexts}'\n", encoding="utf-8")
    docker.chmod(0o755)
    monkeypatch.setenv("PATH", f"{home}:{os.defpath}")
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.setenv("DOCKER_CONFIG", str(home))
    if way == "tc.host":
        (home / ".testcontainers.properties").write_text(f"ryuk.disabled=true\ntc.host = {address}\n")
    elif way == "current context":
        monkeypatch.delenv("DOCKER_HOST")
        (home / "config.json").write_text('{"currentContext": "lab"}')
    else:
        monkeypatch.setenv(way, "lab" if way == "DOCKER_CONTEXT" else address)


@pytest.mark.parametrize("way", ["tc.host", "DOCKER_CONTEXT", "DOCKER_HOST", "current context"])
def test_connecting_to_the_selected_engine_leaves_the_environment_alone(
    way: str, engine: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    select(engine, way, tmp_path, monkeypatch)
    before = dict(os.environ)
    with DockerBackend.connect() as backend:
        assert backend.client.api.base_url == engine.replace("tcp:", "http:")
        assert backend.host == "127.0.0.1"
    assert os.environ == before


@pytest.mark.parametrize("way", ["tc.host", "DOCKER_CONTEXT"])
def test_testcontainers_uses_the_selected_engine(
    way: str, engine: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    select(engine, way, tmp_path, monkeypatch)
    RocketMQContainer(version="4.9.8")  # asks the engine for its version, and fails if there is none


def test_an_engine_from_the_current_context_may_be_replaced_by_processes(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    select("unix:///desktop.sock", "current context", tmp_path, monkeypatch)
    with pytest.raises(EngineError, match=r"at unix:///desktop\.sock") as raised:
        DockerBackend.connect()
    assert "DOCKER_HOST" not in os.environ
    assert "unset DOCKER_HOST" not in raised.value.hint


@pytest.mark.parametrize(
    "run",
    [
        lambda: compose_up("orders", ""),
        lambda: NoImages(cast("Any", SimpleNamespace(version=dict))).build(BuildRequest(version="4.9.8")),
        lambda: JavaProcess(JavaContainer.of("image")),
    ],
    ids=["compose", "build", "java-driver"],
)
def test_docker_commands_use_the_engine_of_testcontainers(
    run: Callable[[], object], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    select("tcp://lab:2375", "tc.host", tmp_path, monkeypatch)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))  # a failed build keeps its log
    (tmp_path / "docker").write_text('#!/bin/sh\necho "$DOCKER_HOST" >>"$0.engines"\nexit 1\n')
    with pytest.raises(RmqkitError):
        run()
    assert set((tmp_path / "docker.engines").read_text().split()) == {"tcp://lab:2375"}


class NoImages(DockerBackend):
    def image_id(self, image: str) -> None:
        return None


class RestartingApi:
    """A fake engine API that fails the first ``failures_left`` requests, and then lists one container."""

    def __init__(self, failures_left: int, error: type[Exception] = requests.exceptions.ConnectionError) -> None:
        self.failures_left = failures_left
        self.error = error
        self.existing = [{"Id": "c1", "Labels": {}, "State": "running"}]

    def containers(self, **_: Any) -> list[dict[str, Any]]:
        self.failures_left -= 1
        if self.failures_left >= 0:
            raise self.error("Connection refused")
        return self.existing

    def remove_container(self, *_: Any, **__: Any) -> None:
        self.existing = []

    def networks(self, **_: Any) -> list[Any]:
        return []

    def volumes(self, **_: Any) -> dict[str, Any]:
        return {"Volumes": None}

    remove_network = remove_volume = remove_container


@pytest.mark.parametrize("error", [requests.exceptions.ConnectionError, requests.exceptions.ChunkedEncodingError])
def test_a_cluster_is_removed_although_the_engine_restarts_meanwhile(error: type[Exception]) -> None:
    api = RestartingApi(failures_left=4, error=error)
    DockerBackend(cast("Any", SimpleNamespace(api=api))).remove_cluster("rmqkit-1-abc")
    assert api.existing == []


def test_if_the_engine_stays_down_the_error_names_the_command_to_clean_up() -> None:
    engine = DockerBackend(cast("Any", SimpleNamespace(api=RestartingApi(failures_left=1000))))
    with pytest.raises(EngineError, match=r"cluster rmqkit-1-abc could not be removed within 0\.2 s") as raised:
        engine.remove_cluster("rmqkit-1-abc", timeout_s=0.2)
    assert raised.value.hint.endswith("rmqkit down rmqkit-1-abc")


def remote(host: str, *, published: Iterable[int] = ()) -> DockerBackend:
    """An engine on another machine, where containers publish these ports."""
    containers = [{"Ports": [{"PrivatePort": 80}, *({"IP": host, "PublicPort": port} for port in published)]}]
    return DockerBackend(
        cast("Any", SimpleNamespace(api=SimpleNamespace(containers=lambda **_: containers))), host=host
    )


def test_a_cluster_on_a_remote_engine_advertises_the_address_of_that_machine() -> None:
    spec = ClusterSpec.local(base_port=20_000)
    placed = remote("192.0.2.7").assign_addresses(spec)
    assert placed == ClusterSpec.local(base_port=20_000, advertise="192.0.2.7")
    assert remote("127.0.0.1").assign_addresses(spec) == spec


def with_subnet(subnet: str, *, host: str = "127.0.0.1") -> DockerBackend:
    """An engine after its first start, when its default network names no gateway."""
    api = SimpleNamespace(inspect_network=lambda _name: {"IPAM": {"Config": [{"Subnet": subnet}]}})
    return DockerBackend(cast("Any", SimpleNamespace(api=api)), host=host)


def test_the_gateway_is_the_address_of_this_machine_on_the_network() -> None:
    assert with_subnet("127.0.0.0/30").gateway() == "127.0.0.1"
    for backend in (with_subnet("203.0.113.0/24"), with_subnet("127.0.0.0/30", host="203.0.113.7")):
        with pytest.raises(EngineError, match="network bridge is not on this machine"):
            backend.gateway()


def test_a_cluster_on_a_remote_engine_avoids_ports_that_are_taken_there() -> None:
    spec = ClusterSpec.local(base_port=20_000)
    taken = set(range(20_012, 30_000))
    assert taken.isdisjoint(remote("192.0.2.7", published=taken).assign_addresses(spec).ports())


def test_an_unresolvable_remote_engine_names_the_variable_to_set() -> None:
    with pytest.raises(EngineError, match="TESTCONTAINERS_HOST_OVERRIDE"):
        remote("build-machine.invalid").assign_addresses(ClusterSpec.local(base_port=20_000))


@pytest.mark.parametrize("ignored", [{"version": "4.9.8"}, {"spec_overrides": {"peers": 5}}])
def test_arguments_that_a_specification_would_override_are_refused(ignored: dict[str, Any]) -> None:
    with pytest.raises(UsageError, match="do not apply"), Cluster.start(ClusterSpec.local(base_port=20000), **ignored):
        pytest.fail("it started")


@pytest.mark.parametrize(
    ("address", "expected"), [("127.0.0.1", ["127.0.0.1"]), ("192.0.2.7", ["192.0.2.7", "undo", "0.0.0.0"])]
)
@pytest.mark.parametrize("cannot", ["cannot", "can't"])
def test_ports_are_published_on_all_addresses_only_if_a_remote_engine_lacks_its_own(
    address: str, expected: list[str], cannot: str
) -> None:
    backend, calls = NoImages(cast("Any", SimpleNamespace(version=dict))), list[str]()
    backend.address = address

    def start(host: str) -> None:
        calls.append(host)
        raise APIError(f"bind: {cannot} assign requested address")

    with pytest.raises(APIError):
        backend.publish(start, undo=lambda: calls.append("undo"))
    assert calls == expected

"""Errors of Docker Compose, and clean-up, without an engine."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.backends.docker_command import LOCAL, compose_error, compose_up
from rmqkit.cluster.spec.layout import LABEL_CLUSTER, LABEL_SPEC
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.errors import ComposeError
from rmqkit.resources import start_time
from rmqkit.waiting import Pending, wait_until

SPEC = ClusterSpec.local(base_port=20_000)


def failed(output: str) -> ComposeError:
    return compose_error(LOCAL, "docker compose up ended with exit code 14", output)


@pytest.mark.parametrize(
    "output",
    [
        "docker: 'compose' is not a docker command.\nSee 'docker --help'",
        "unknown shorthand flag: 'f' in -f\nSee 'docker --help'.\n\nUsage:  docker [OPTIONS] COMMAND",
    ],
)
def test_a_missing_compose_v2_is_reported_as_such(output: str) -> None:
    """Uses the errors that docker 20.10 and docker 24 print if the plugin is missing."""
    error = failed(output)
    assert error.details[0] == output.splitlines()[0]
    assert "install the Compose plugin" in error.hint


def test_a_failure_shows_the_last_lines_of_compose() -> None:
    output = "\n".join(f"line {n}" for n in range(40)) + "\n\nservice n0: no such image  \n"
    error = failed(output)
    assert error.what == "this machine: docker compose up ended with exit code 14"
    assert error.details[-1] == "service n0: no such image"
    assert len(str(error).splitlines()) <= 15, "one screen"


@pytest.mark.parametrize(
    "line",
    [
        "Bind for 127.0.0.1:20000 failed: port is already allocated",
        "listen tcp4 127.0.0.1:20000: bind: address already in use",
    ],
)
def test_a_port_conflict_is_recognised(line: str) -> None:
    assert "a port was taken" in failed(line).hint


@pytest.mark.parametrize(
    ("call", "number"),
    [
        ("compose_up('orders', '')", signal.SIGKILL),
        ("compose_up('orders', '')", signal.SIGTERM),
        ("LOCAL.try_run('compose', 'config')", signal.SIGTERM),
    ],
)
def test_compose_ends_with_rmqkit(call: str, number: int, tmp_path: Path) -> None:
    """Compose is a child of docker, and would otherwise keep creating containers."""
    docker = tmp_path / "docker"
    # The output fills a pipe, so the signal comes only when the caller is reading.
    script = f'sleep 60 & echo $! >"$0.child"; head -c 200000 /dev/zero; kill -{number:d} $OWNER; wait'
    docker.write_text(f"#!/bin/sh\n{script}\n", encoding="utf-8")
    docker.chmod(0o755)
    program = f"""
import os
from rmqkit.cluster.backends.docker_command import LOCAL, compose_up
from rmqkit.system.signals import sigterm_as_exception
os.environ["OWNER"] = str(os.getpid())
with sigterm_as_exception():
    {call}
"""
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}", "TMPDIR": str(tmp_path)}
    subprocess.run([sys.executable, "-c", program], env=environment, timeout=30, check=False)
    child = int(docker.with_suffix(".child").read_text())
    wait_until(lambda: Pending("it runs") if start_time(child) else True, label="Compose has ended", timeout_s=10)


def test_a_failed_start_shows_the_output_of_compose(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    docker = tmp_path / "docker"
    docker.write_text("#!/bin/sh\necho creating; echo no such image >&2; exit 14\n", encoding="utf-8")
    docker.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ComposeError, match="exit code 14") as raised:
        compose_up("orders", "")
    assert raised.value.details == ("creating", "no such image")


class StillCreatingApi:
    """A fake engine API. ``counts`` gives the number of containers that each successive listing returns."""

    def __init__(self, *counts: int) -> None:
        self.counts = list(counts)
        self.listings = 0

    def containers(self, **_: Any) -> list[dict[str, Any]]:
        self.listings += 1
        return [{"Id": "c"}] * (self.counts.pop(0) if self.counts else 0)

    def remove_container(self, *_: Any, **__: Any) -> None:
        pass

    def networks(self, **_: Any) -> list[Any]:
        return []

    def volumes(self, **_: Any) -> dict[str, Any]:
        return {"Volumes": None}

    remove_network = remove_volume = remove_container


def test_after_an_interrupted_start_late_containers_are_removed_too() -> None:
    """A killed Compose may already have requested another container, which appears after the first listing."""
    api = StillCreatingApi(3, 0, 1)
    DockerBackend(cast("Any", SimpleNamespace(api=api))).remove_cluster("r", interrupted=True)
    assert api.listings == 3 + 4


def test_containers_without_a_service_are_ignored() -> None:
    entries = [
        {"Id": "a", "Labels": {LABEL_CLUSTER: "r", "com.docker.compose.service": "n0"}},
        {"Id": "b", "Labels": {LABEL_CLUSTER: "r"}},
    ]
    api = SimpleNamespace(containers=lambda **_: entries)
    containers = [SimpleNamespace(labels={LABEL_SPEC: SPEC.to_json()})]
    client = SimpleNamespace(api=api, containers=SimpleNamespace(list=lambda **_: containers))
    assert DockerBackend(cast("Any", client)).find("r") == (SPEC, {"n0": "a"})

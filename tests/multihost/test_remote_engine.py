"""Tests with a Docker engine on another machine, like GitLab's docker:dind service."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
import yaml
from commands import VERSION, ship
from hosts import Host, hosts
from projects import copy_project

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).resolve().parents[2]
OPTIONS = ("-p", "no:cacheprovider", "-m", "failover", "--rmq-version", VERSION, "--rmq-timeout", "120")


@pytest.fixture(scope="module")
def engine() -> Iterator[Host]:
    """A host whose engine listens on TCP and has the image."""
    with hosts(["docker"], tcp=True) as (host,):
        ship(f"rmqkit/rocketmq:{VERSION}", [host])
        yield host


@pytest.fixture
def service(tmp_path: Path) -> Path:
    """A folder with the example service and its failover test."""
    return copy_project(ROOT / "examples" / "python", tmp_path)


@pytest.mark.long
def test_the_example_failover_test_passes_with_docker_host(engine: Host, service: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *OPTIONS],
        cwd=service,
        env={**os.environ, "DOCKER_HOST": f"tcp://{engine.address}:2375"},
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
    )
    assert "1 passed" in done.stdout, done.stdout + done.stderr
    assert f"ports are open on {engine.address}" in done.stdout


@pytest.mark.long
def test_it_passes_in_a_container_with_the_docker_socket_mounted(engine: Host, service: Path) -> None:
    socket = ("--volume", f"{engine.folder}/docker.sock:/var/run/docker.sock")
    output = in_container(engine.engine, service, [sys.executable, "-m", "pytest", *OPTIONS], *socket)
    assert "1 passed" in output


@pytest.mark.long
def test_the_gitlab_recipe_runs(engine: Host, service: Path) -> None:
    """Run the job's commands in a container that reaches the engine under the name of GitLab's service.

    Installation commands are skipped, because the container uses this machine's Python.
    """
    page = (ROOT / "docs" / "ci.md").read_text(encoding="utf-8")
    job = yaml.safe_load(page.partition("\n### GitLab CI\n")[2].partition("```yaml\n")[2].partition("```")[0])[
        "failover"
    ]
    variables = {**job["variables"], "RMQKIT_VERSION": VERSION}
    assert variables["DOCKER_HOST"] == "tcp://docker:2375"
    options = ["--network=host", f"--add-host=docker:{engine.address}", "--env", f"PATH={sys.prefix}/bin:/usr/bin:/bin"]
    options += [f"--env={name}={value}" for name, value in variables.items()]
    script = "\n".join([*job["before_script"][2:], *job["script"]])
    in_container("unix:///var/run/docker.sock", service, ["bash", "-ec", script], *options)
    assert 'failures="0"' in (service / "junit.xml").read_text(encoding="utf-8")
    assert (service / "rocketmq.tar").stat().st_size > 50 << 20


def in_container(docker_host: str, folder: Path, command: Sequence[str], *options: str) -> str:
    """Run a command in a container with this machine's Python, docker CLI and venv, and return its output."""
    folders = {"/usr", sys.prefix, sys.base_prefix, str(ROOT), str(Path.home() / ".docker")}
    mounts = [f"--volume={path}:{path}:ro" for path in sorted(folders) if Path(path).exists()]
    environment = ("--env", f"HOME={Path.home()}", "--env", f"PYTHONPATH={ROOT}")
    run = ("docker", "--host", docker_host, "run", "--rm", "--user", "0", *environment, *mounts, *options)
    place = ("--volume", f"{folder}:/tests", "--workdir", "/tests", "--entrypoint", command[0])
    done = subprocess.run(
        [*run, *place, f"rmqkit/rocketmq:{VERSION}", *command[1:]],
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout

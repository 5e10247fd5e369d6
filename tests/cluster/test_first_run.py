"""The first test that needs a missing version builds it, exactly once and with progress output."""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from rmqkit.cluster.backends import docker
from rmqkit.cluster.backends.choice import build_if_missing
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.build import image_name
from rmqkit.logs import redirect_logs
from rmqkit.settings import Settings
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.one_version, pytest.mark.scenario]

DOCKER_CONFIG = os.environ.get("DOCKER_CONFIG") or str(Path.home() / ".docker")
COUNTS_BUILDS = """#!/bin/sh
if [ "$1" = build ]; then
    echo "$@" >>{folder}/builds
    [ ! -p {folder}/gate ] || timeout 60 head -n 1 {folder}/gate >/dev/null
fi
exec {docker} "$@"
"""
QUICK_BUILD = """
from pathlib import Path
from rmqkit.cluster.backends import docker

docker.images_dir = lambda: Path({folder!r})
"""


@pytest.fixture
def version(
    rmq_backend: DockerBackend, rmq_version: str, pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> Iterator[str]:
    """A unique version that builds in a second: the image under test plus one line.

    ``builds`` gets one line per build.
    """
    name = f"fa{secrets.token_hex(4)}"  # like a commit: other names are looked up in RocketMQ's repository
    monkeypatch.setenv("DOCKER_CONFIG", DOCKER_CONFIG)  # pytester uses an empty home directory
    pytester.mkdir("rocketmq").joinpath("Dockerfile").write_text(
        f'FROM {image_name(rmq_version)}\nARG VERSION\nRUN echo "[rmqkit] ==> building $VERSION"\n'
    )
    pytester.makepyfile(quick_build=QUICK_BUILD.format(folder=str(pytester.path)))
    programs = pytester.mkdir("bin")
    (programs / "docker").write_text(COUNTS_BUILDS.format(folder=pytester.path, docker=shutil.which("docker")))
    (programs / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", str(programs), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONPATH", str(pytester.path), prepend=os.pathsep)
    yield name
    if rmq_backend.image_id(image_name(name)) is not None:
        rmq_backend.client.images.remove(image_name(name))


@pytest.mark.long
def test_two_workers_build_a_missing_version_once_and_report_it(pytester: pytest.Pytester, version: str) -> None:
    pytester.makepyfile(
        """
        import pytest

        @pytest.mark.parametrize("number", [1, 2])
        def test_it(rmq_cluster, number):
            assert rmq_cluster.status(timeout_s=10).healthy
        """
    )
    options = ("-p", "quick_build", "-n", "2", "--rmq-version", version, "--rmq-mode", "single")
    result = pytester.runpytest_subprocess(*options, timeout=300)
    result.assert_outcomes(passed=2)
    assert len((pytester.path / "builds").read_text().splitlines()) == 1
    result.stderr.fnmatch_lines_random([f"RocketMQ {version} is not built yet: *", f"building {version}"])


def test_concurrent_requests_for_a_version_build_it_once(
    pytester: pytest.Pytester, version: str, rmq_backend: DockerBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens with two pytest runs, or with pytest and `rmqkit up`."""
    monkeypatch.setattr(docker, "images_dir", lambda: pytester.path)
    gate = pytester.path / "gate"
    os.mkfifo(gate)
    lines: list[str] = []

    def build() -> None:
        build_if_missing(Settings(version=version), backend=rmq_backend)

    with redirect_logs(lambda record: lines.append(record.getMessage())), ThreadPoolExecutor(2) as both:
        builds = [both.submit(build)]
        wait_until(lambda: (pytester.path / "builds").exists() or Pending("not yet"), label="it builds", timeout_s=60)
        builds.append(both.submit(build))
        waiting = f"waiting for another process: build of {image_name(version)}"
        wait_until(lambda: waiting in lines or Pending(f"{lines}"), label="the second one waits", timeout_s=60)
        gate.write_text("go on\n")
        for thread in builds:
            thread.result(60)
    assert len((pytester.path / "builds").read_text().splitlines()) == 1
    assert lines.count(f"building {version}") == 1

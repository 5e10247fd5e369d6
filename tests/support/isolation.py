"""Hides Docker, its engine and the cache from unit and integration tests, so that they work on any machine."""

from __future__ import annotations

import gc
import os
from contextlib import nullcontext
from pathlib import Path

import pytest
from hypothesis import settings

from rmqkit.cluster.backends import docker as docker_backend

# Disable the deadline, which failed a correct test on a busy machine. Every run tries different examples.
settings.register_profile("rmqkit", deadline=None, max_examples=25)
settings.load_profile("rmqkit")

DOCKER_WITHOUT_ENGINE = """#!/bin/sh
[ "$1" != --host ] || DOCKER_HOST=$2
echo "Cannot connect to the Docker daemon at $DOCKER_HOST. Is the docker daemon running?" >&2
exit 1
"""


@pytest.fixture(scope="session", autouse=True)
def frozen_heap() -> None:
    """Keep the garbage collector from scanning all modules and collected tests again and again."""
    gc.freeze()


@pytest.fixture
def no_catching_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """For replicas that lack a topic or a message for good: a reader waits only briefly for them."""
    monkeypatch.setattr("rmqkit.client.pull.COPY_TIMEOUT_S", 0.05)
    monkeypatch.setattr("rmqkit.drills.load.recording.CATCH_UP_TIMEOUT_S", 0.05)


@pytest.fixture(scope="session")
def docker_folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with a ``docker`` command that reaches no engine."""
    docker = tmp_path_factory.mktemp("docker") / "docker"
    docker.write_text(DOCKER_WITHOUT_ENGINE, encoding="utf-8")
    docker.chmod(0o755)
    return docker.parent


@pytest.fixture(autouse=True)
def no_engine(monkeypatch: pytest.MonkeyPatch, docker_folder: Path) -> None:
    """Docker is installed, but its engine does not answer. To test a machine without Docker, replace the PATH."""
    monkeypatch.setenv("PATH", str(docker_folder), prepend=os.pathsep)
    monkeypatch.delenv("DOCKER_CONTEXT", raising=False)  # it takes precedence over DOCKER_HOST
    monkeypatch.setenv("DOCKER_HOST", "unix:///nonexistent/rmqkit-test.sock")
    monkeypatch.setenv("RMQKIT_CACHE", "/nonexistent/rmqkit-test-cache")
    monkeypatch.delenv("RMQKIT_BACKEND", raising=False)
    # scripts/test builds the real images meanwhile, and holds their locks for minutes.
    monkeypatch.setattr(docker_backend, "locked_on_this_machine", nullcontext)

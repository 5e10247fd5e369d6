"""Behaviour on macOS and Windows."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from rmqkit.cli import main
from rmqkit.cli.output import EXIT_MACHINE
from rmqkit.cluster.backends import choice, docker
from rmqkit.errors import EngineError
from rmqkit.resources import start_time
from rmqkit.settings import Settings

WITHOUT_UNIX = """
import sys
sys.modules.update(dict.fromkeys(("fcntl", "grp", "pwd", "resource", "termios")))
import rmqkit.fixtures.plugin
"""


def test_the_start_time_of_a_process_is_known_without_proc(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "platform", "darwin")
    with subprocess.Popen(["sleep", "60"]) as process:
        started = start_time(process.pid)
        assert started.isalnum()
        assert start_time(process.pid) == started
        process.kill()
    assert start_time(process.pid) == ""


def test_without_docker_macos_is_told_to_start_docker_desktop(monkeypatch: pytest.MonkeyPatch) -> None:
    """The process backend is not available on macOS."""
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.delenv("DOCKER_HOST")

    def connect() -> None:
        raise EngineError("no Docker engine answers", hint="start it")

    monkeypatch.setattr(docker.DockerBackend, "connect", connect)
    with (
        pytest.raises(EngineError, match="no Docker engine answers"),
        choice.connect_backend(Settings(), "4.9.8"),
    ):
        pass


def test_on_windows_commands_recommend_wsl(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(sys, "platform", "win32")
    assert main(["status"]) == EXIT_MACHINE
    assert "run it in WSL 2" in capsys.readouterr().err


def test_on_windows_the_plugin_does_not_disturb_other_tests() -> None:
    """pytest imports it in every run, and Windows lacks these modules."""
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_UNIX], capture_output=True, text=True, env=os.environ, check=False
    )
    assert done.returncode == 0, done.stderr

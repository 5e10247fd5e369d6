"""Behaviour on macOS and Windows."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from rmqkit.cluster.backends import choice, docker
from rmqkit.errors import EngineError
from rmqkit.resources import start_time
from rmqkit.settings import Settings

WITHOUT_UNIX = """
import os, select, signal, sys
import pytest
sys.modules.update(dict.fromkeys(("fcntl", "grp", "pwd", "resource", "termios")))
del signal.SIGHUP, signal.SIGKILL, signal.SIGSTOP, signal.SIGCONT, signal.SIGPIPE
del os.fork, os.killpg, os.setsid, os.geteuid, select.poll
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
    """Plain processes need published jars there, which this version lacks."""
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


def test_git_for_windows_keeps_the_line_ends_of_scripts(tmp_path: Path) -> None:
    shutil.copy(Path(__file__).parents[2] / ".gitattributes", tmp_path)
    (tmp_path / "script").write_bytes(b"true\n")
    for arguments in (["init"], ["add", "."], ["checkout-index", "--all", "--prefix=clone/"]):
        subprocess.run(["git", "-c", "core.autocrlf=true", *arguments], cwd=tmp_path, check=True)
    assert (tmp_path / "clone" / "script").read_bytes() == b"true\n"


def run_without_unix(code: str, folder: Path) -> subprocess.CompletedProcess[str]:
    """Run code in a Python that lacks the modules and names that Windows lacks."""
    command = [sys.executable, "-c", WITHOUT_UNIX + code]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


def test_on_windows_the_plugin_does_not_disturb_other_tests(tmp_path: Path) -> None:
    (tmp_path / "test_other.py").write_text("def test_it(): pass", encoding="utf-8")
    done = run_without_unix("pytest.main(['-p', 'rmqkit.fixtures'])", tmp_path)
    assert "1 passed" in done.stdout, done.stderr


def test_on_windows_the_command_line_starts(tmp_path: Path) -> None:
    done = run_without_unix("from rmqkit.cli import main; sys.exit(main(['--version']))", tmp_path)
    assert done.returncode == 0, done.stderr

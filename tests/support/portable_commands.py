"""Runs commands in an empty project, with brokers as plain processes, on any system."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

RMQKIT = (sys.executable, "-m", "rmqkit")
VERSION = "4.9.7"
"""It starts much faster than 5.5.1, which some long tests use."""


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = tmp_path / "my project"
    folder.mkdir()
    monkeypatch.chdir(folder)
    monkeypatch.setenv("RMQKIT_BACKEND", "process")
    monkeypatch.setenv("RMQKIT_VERSION", VERSION)
    monkeypatch.setenv("RMQKIT_TIMEOUT", "180")


def run(*command: str | Path, code: int = 0) -> str:
    done = subprocess.run(command, input="", capture_output=True, encoding="utf-8", errors="replace", check=False)
    print(done.stdout, done.stderr)
    assert done.returncode == code
    assert "Traceback" not in done.stderr
    return done.stdout

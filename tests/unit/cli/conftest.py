"""Fixtures for the tests of commands."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from rmqkit.cli import main, results


@pytest.fixture(autouse=True)
def runs(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Keep runs that do not pass in a temporary folder, not in the current one."""
    folder = tmp_path_factory.mktemp("kept") / "rmqkit-runs"
    monkeypatch.setattr(results, "RUNS_FOLDER", folder)
    return folder


@pytest.fixture
def run_rmqkit(capsys: pytest.CaptureFixture[str]) -> Callable[..., tuple[int, str, str]]:
    """Run a command in this process, and return its exit code, output and errors. None may show a traceback."""

    def run(*argv: str | Path) -> tuple[int, str, str]:
        code = main([str(word) for word in argv])
        out, err = capsys.readouterr()
        assert "Traceback" not in out + err
        return code, out, err

    return run

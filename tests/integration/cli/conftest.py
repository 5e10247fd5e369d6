"""Fixtures for the tests of commands."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from fake_runs import FakeRuns

from rmqkit.cli import main
from rmqkit.drills.artifacts import saving


@pytest.fixture(autouse=True)
def runs(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Keep runs that do not pass in a temporary folder, not in the current one."""
    folder = tmp_path_factory.mktemp("kept") / "rmqkit-runs"
    monkeypatch.setattr(saving, "RUNS_FOLDER", folder)
    return folder


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> FakeRuns:
    """Replace the cluster and the traffic of every run. Drawing is left out, too: it is slow, and has its own tests."""
    fake = FakeRuns()
    monkeypatch.setattr("rmqkit.drills.runs.start.start_cluster", fake.start_cluster)
    monkeypatch.setattr("rmqkit.drills.runs.recorder.run_schedule", fake.run_schedule)
    monkeypatch.setattr("rmqkit.report.page.render_files", lambda *_: {"index.html": b"a page"})
    return fake


@pytest.fixture
def run_rmqkit(capsys: pytest.CaptureFixture[str]) -> Callable[..., tuple[int, str, str]]:
    """Run a command in this process, and return its exit code, output and errors. None may show a traceback."""

    def run(*argv: str | Path) -> tuple[int, str, str]:
        code = main([str(word) for word in argv])
        out, err = capsys.readouterr()
        assert "Traceback" not in out + err
        return code, out, err

    return run

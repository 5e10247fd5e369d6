"""Runs that do not pass are kept: those of tests in a temporary folder, not in the current one."""

from __future__ import annotations

from pathlib import Path

import pytest

from rmqkit.cli import results


@pytest.fixture(autouse=True)
def runs(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    folder = tmp_path_factory.mktemp("kept") / "rmqkit-runs"
    monkeypatch.setattr(results, "RUNS", folder)
    return folder

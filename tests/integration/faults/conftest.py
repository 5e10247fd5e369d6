"""Fixtures for the tests of faults."""

from __future__ import annotations

from pathlib import Path

import pytest
from sidecar_store import Store


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Store:
    """An empty data folder of a broker, on which the commands of sidecars run."""
    monkeypatch.setattr("rmqkit.faults.disk_clock.STORE", str(tmp_path))
    return Store(tmp_path)

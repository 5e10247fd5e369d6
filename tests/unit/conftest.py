"""Hides the container engine and the cache from unit tests, so that their results do not depend on the machine."""

from __future__ import annotations

import duckdb
import nanoarrow
import numpy as np
import pytest
import yaml
from hypothesis import settings

IMPORTED = (duckdb, nanoarrow, np, yaml)
"""pytester removes the modules that a run inside this process has imported, but these do not work if they are imported
a second time."""

# Disable the deadline, which failed a correct test on a busy machine. Every run tries different examples.
settings.register_profile("rmqkit", deadline=None, max_examples=25)
settings.load_profile("rmqkit")


@pytest.fixture(autouse=True)
def no_engine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_HOST", "unix:///nonexistent/rmqkit-test.sock")
    monkeypatch.setenv("RMQKIT_CACHE", "/nonexistent/rmqkit-test-cache")
    monkeypatch.delenv("RMQKIT_BACKEND", raising=False)

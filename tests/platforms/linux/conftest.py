"""Fixtures for tests that always use the process backend, regardless of ``--rmq-backend``."""

from __future__ import annotations

import os

import pytest

from rmqkit.cluster.backends.choice import process_backend
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.fixtures.options import read_settings


@pytest.fixture(scope="session")
def machine(pytestconfig: pytest.Config) -> ProcessBackend:
    """Use the machine's Java installations and the user's real cache of distributions."""
    return process_backend(read_settings(pytestconfig))


@pytest.fixture(autouse=True)
def _as_root() -> None:
    """Separate networks and users need root. Without root these tests must fail, not pass untested."""
    assert os.geteuid() == 0, "run these tests as root"

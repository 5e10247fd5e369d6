"""Fixtures of the tests that are of plain processes alone, whatever ``--rmq-backend`` says."""

from __future__ import annotations

import os

import pytest

from rmqkit.cluster.backends.choice import BackendChoice
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.fixtures.plugin import read_settings


@pytest.fixture(scope="session")
def machine(pytestconfig: pytest.Config) -> ProcessBackend:
    """The machine's Javas, and the user's own cache with its distributions."""
    return BackendChoice(read_settings(pytestconfig)).processes()


@pytest.fixture(autouse=True)
def _as_root() -> None:
    """Networks and users of their own take root; a run that could not test them must not be green."""
    assert os.geteuid() == 0, "run these tests as root"

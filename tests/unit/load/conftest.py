"""Fixtures for the tests of the load."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from loopback_cluster import LoopbackCluster


@pytest.fixture
def loopback_cluster() -> Iterator[LoopbackCluster]:
    """A NameServer and a broker on one loopback port."""
    with LoopbackCluster() as cluster:
        yield cluster

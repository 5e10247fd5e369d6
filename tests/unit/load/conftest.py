"""Makes the helpers of the client's and the transport's tests available here."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

for room in ("client", "transport"):
    sys.path.append(str(Path(__file__).parents[1] / room))


@pytest.fixture
def loopback_cluster() -> Iterator[object]:
    """A NameServer and a broker on one loopback port."""
    from loopback_cluster import LoopbackCluster

    with LoopbackCluster() as cluster:
        yield cluster

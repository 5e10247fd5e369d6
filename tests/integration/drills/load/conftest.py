"""Fixtures for the tests of the load."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from loopback_broker import LoopbackBroker


@pytest.fixture
def loopback_broker() -> Iterator[LoopbackBroker]:
    """A NameServer and a broker on one loopback port."""
    with LoopbackBroker() as cluster:
        yield cluster

"""Fixtures that provide three hosts."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hosts import Host, hosts


@pytest.fixture(scope="session")
def session_hosts() -> Iterator[tuple[Host, ...]]:
    """Three hosts for the whole session. Images copied to them are kept."""
    with hosts(["rmq-a", "rmq-b", "rmq-c"]) as made:
        yield made


@pytest.fixture(scope="module")
def three_hosts(session_hosts: tuple[Host, ...]) -> tuple[Host, ...]:
    """Three powered-on hosts, cleared of anything that the previous test file left."""
    for host in session_hosts:
        host.reset()
    return session_hosts

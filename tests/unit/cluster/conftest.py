"""A machine that has all that clusters of plain processes need but RocketMQ: a java that only stays."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from process_parts import NOT_ROOT, fake_distribution, fake_java

from rmqkit.cluster.backends.distribution import Cache
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.cluster.ownership import reserve_block
from rmqkit.spec.spec import ClusterSpec


@pytest.fixture(autouse=True)
def _not_root(monkeypatch: pytest.MonkeyPatch) -> None:
    """The same whoever runs these tests; what root has more is tested in tests/processes."""
    monkeypatch.setattr("rmqkit.cluster.backends.process.isolation_unsupported_reason", lambda *_advertise: NOT_ROOT)


@pytest.fixture
def machine(tmp_path: Path) -> ProcessBackend:
    """A cache in a folder with blanks, a distribution of 4.9.8 in it, a Java 17."""
    cache = Cache(tmp_path / "my cache")
    fake_distribution(cache)
    return ProcessBackend(cache=cache, javas=[fake_java(tmp_path / "my java")])


@pytest.fixture
def spec() -> Iterator[ClusterSpec]:
    """A local cluster on ports that are free."""
    with reserve_block(40) as block:
        yield ClusterSpec.local(base_port=block.base, version="4.9.8")

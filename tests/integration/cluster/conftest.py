"""Fixtures for the process backend, with a fake Java and an empty RocketMQ distribution."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from process_parts import fake_distribution, fake_java

from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.cluster.ports import reserve_block
from rmqkit.cluster.spec.spec import ClusterSpec


@pytest.fixture(autouse=True)
def _not_root(monkeypatch: pytest.MonkeyPatch) -> None:
    """Behave as a normal user, even under root. tests/platforms/linux covers the features that need root."""
    monkeypatch.setattr("rmqkit.cluster.backends.process.is_root", lambda: False)


@pytest.fixture
def machine(tmp_path: Path) -> ProcessBackend:
    """A machine with Java 17, and a 4.9.8 distribution in a cache whose path contains spaces."""
    cache = Cache(tmp_path / "my cache")
    fake_distribution(cache)
    return ProcessBackend(cache=cache, javas=[fake_java(tmp_path / "my java")])


@pytest.fixture
def spec() -> Iterator[ClusterSpec]:
    """A local cluster on free ports."""
    with reserve_block(40) as block:
        yield ClusterSpec.local(base_port=block.base, version="4.9.8")

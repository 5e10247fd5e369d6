"""Distributions are installed and replaced atomically."""

from __future__ import annotations

import fcntl
from pathlib import Path

import pytest
from process_parts import fake_distribution

from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.distribution import IN_USE_LOCK, find_distribution
from rmqkit.errors import DistributionError


@pytest.fixture
def cache(tmp_path: Path) -> Cache:
    return Cache(tmp_path / "a cache")


def test_a_missing_distribution_names_the_build_command(cache: Cache) -> None:
    with pytest.raises(DistributionError, match=r"rmqkit build --backend process 4\.9\.8"):
        find_distribution(cache, "4.9.8")


def test_a_new_build_replaces_the_old_one_unless_it_is_in_use(cache: Cache, tmp_path: Path) -> None:
    first = fake_distribution(cache)
    with (first.folder / IN_USE_LOCK).open("w") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        second = _again(cache)
        assert find_distribution(cache, "4.9.8").folder == second
        assert first.folder.is_dir(), "it was removed under a running cluster"
    third = _again(cache)
    assert not first.folder.exists()
    assert not second.exists()
    assert find_distribution(cache, "4.9.8").folder == third


def _again(cache: Cache) -> Path:
    return fake_distribution(cache).folder

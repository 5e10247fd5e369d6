"""A hook and a fixture for the ``conftest.py`` of every folder whose tests share a cluster."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from rmqkit.cluster.backends.backend import PROCESS
from rmqkit.cluster.backends.cache import Cache
from rmqkit.drivers import GRPC, JAVA
from rmqkit.fixtures.options import settings_for, versions
from rmqkit.settings import DEFAULT_MODE, Settings

NEEDS_OF_DRIVERS = {GRPC: "proxy", JAVA: "docker"}


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the tests that need something that the cluster of this run does not have."""
    settings = settings_for(config, versions(config)[0])
    missing = {
        "dledger": settings.mode != DEFAULT_MODE,
        "stock": settings.fixes,
        "fixes": not settings.fixes,
        "proxy": not settings.proxy,
        "docker": settings.backend == PROCESS,
    }

    def cannot_run(item: pytest.Item) -> bool:
        needs = {mark.name for mark in item.iter_markers()} | {NEEDS_OF_DRIVERS.get(_driver_of(item), "")}
        return any(missing.get(need) for need in needs)

    if left_out := [item for item in items if cannot_run(item)]:
        config.hook.pytest_deselected(items=left_out)
        items[:] = [item for item in items if item not in left_out]


def _driver_of(item: pytest.Item) -> str:
    return str(getattr(getattr(item, "callspec", None), "params", {}).get("rmq_driver", ""))


@pytest.fixture(scope="session", autouse=True)
def same_cache(rmq_settings: Settings) -> Iterator[None]:
    """Let inner runs find clusters of plain processes, although pytester gives them another home folder."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("RMQKIT_CACHE", str(Cache.at(rmq_settings.cache).root))
        yield

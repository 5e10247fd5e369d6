"""Each reason why a cluster cannot get its own network has a clear message."""

from __future__ import annotations

import pytest

from rmqkit.cluster.backends import process
from rmqkit.cluster.backends.process import isolation_unsupported_reason


@pytest.fixture(autouse=True)
def _root(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process.os, "geteuid", lambda: 0)
    monkeypatch.setattr(process, "ISOLATION_CHECK", ("true",))


def test_a_root_user_without_the_capability_is_told_what_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "ISOLATION_CHECK", ("sh", "-c", "echo 'unshare: Operation not permitted' >&2; exit 1"))
    reason = isolation_unsupported_reason()
    assert "may not create networks and change users (unshare: Operation not permitted)" in reason


def test_a_cluster_that_advertises_another_address_cannot_be_isolated() -> None:
    assert (
        isolation_unsupported_reason("192.0.2.7")
        == "it advertises 192.0.2.7, which does not exist in an isolated network"
    )

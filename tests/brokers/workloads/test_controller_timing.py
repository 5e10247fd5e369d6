"""Fast timing in Controller mode. With stock timing, a frozen master is replaced after 10 s at the earliest."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from rmqkit import open_sandbox, start_cluster
from rmqkit.cluster import Cluster
from rmqkit.faults import Pause, inject, kill_leader

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    # With stock timing, the controller and the slaves would wait for up to a minute. So the limits can be generous.
    config = {"controllerHeartBeatTimeoutMills": "60000", "registerNameServerPeriod": "60000"}
    with start_cluster(version="5.5.1", backend="process", mode="controller", config=config, timeout_s=180) as started:
        yield started


def test_fast_is_the_default_and_keeps_the_safe_settings(cluster: Cluster) -> None:
    assert cluster.timing == cluster.status(timeout_s=10).timing == "fast"
    config = cluster.broker(cluster.leader()).config()
    assert (config["allAckInSyncStateSet"], config["minInSyncReplicas"]) == ("true", "2")
    with open_sandbox(cluster) as sandbox:
        assert sandbox.interceptor.stable_address


def test_sends_succeed_before_the_next_registration_of_a_slave(cluster: Cluster) -> None:
    with kill_leader(cluster) as failover:
        assert failover.failover_s < 15


def test_sends_succeed_while_the_old_master_is_frozen(cluster: Cluster) -> None:
    with inject(cluster, Pause("leader"), failover=True) as failover:
        assert failover.failover_s < 45

"""``rmqkit load --batch`` on every version. Before 4.8.0, brokers do not support batches in DLedger mode."""

from __future__ import annotations

from typing import Any

import pytest
from load_command import assert_on_every_replica

from rmqkit.cluster import Cluster

pytestmark = pytest.mark.cluster


def test_batched_messages_are_stored_once_or_rejected_before_sending(
    load: Any, healthy_cluster: Cluster, rmq_topic: str
) -> None:
    argv = ("--topic", rmq_topic, "--count", "1000", "--threads", "2", "--batch", "16")
    command = load("produce", *argv, "--json")
    if healthy_cluster.broker(healthy_cluster.leader()).runtime_info().version < "V4_8_0":
        assert command.ended() == 2
        assert "has no batches" in command.err
        return
    command.assert_exit_code_matches_sends()
    assert command.summary["produced"]["sent"] == 1000
    assert_on_every_replica(healthy_cluster, rmq_topic, command.summary)

"""``rmqkit load --batch`` on every version. Before 4.8.0, brokers do not support batches in DLedger mode."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from load_command import assert_on_every_replica

from rmqkit.cluster import Cluster
from rmqkit.history import load_history

pytestmark = pytest.mark.cluster


def test_batched_messages_are_stored_once_or_rejected_before_sending(
    load: Any, healthy_cluster: Cluster, rmq_topic: str, tmp_path: Path
) -> None:
    path = tmp_path / "history"
    argv = ("--topic", rmq_topic, "--count", "1000", "--threads", "2", "--batch", "16", "--history", str(path))
    command = load("produce", *argv, "--json")
    if healthy_cluster.broker(healthy_cluster.leader()).runtime_info().version < "V4_8_0":
        assert command.ended() == 2
        assert "has no batches" in command.err
        assert not path.exists()
        return
    command.assert_exit_code_matches_sends()
    assert command.summary["produced"]["traffic"]["sent"] == 1000
    assert_on_every_replica(healthy_cluster, rmq_topic, load_history(path))

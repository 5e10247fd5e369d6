"""Topic operations on a whole cluster."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from rmqkit.cluster.topics import create_topic
from rmqkit.errors import NoLeaderError


def test_a_topic_that_is_created_during_an_election_is_created_on_the_next_leader() -> None:
    brokers = {"n2": Mock()}
    cluster: Any = SimpleNamespace(
        members=SimpleNamespace(groups=("RaftNode00",)),
        nameservers=(),
        timeout_s=10,
        leader=Mock(side_effect=[NoLeaderError("no majority names a Raft leader"), "n2"]),
        broker=brokers.__getitem__,
    )
    create_topic(cluster, "orders")
    brokers["n2"].create_topic.assert_called_once_with("orders", queues=8, message_type="")

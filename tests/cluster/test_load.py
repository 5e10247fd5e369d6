"""``rmqkit load`` on real brokers: its numbers are correct, and it shuts down cleanly."""

from __future__ import annotations

import secrets
from typing import Any

import pytest
from load_command import assert_on_every_replica

from rmqkit.cluster import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.one_version]


def test_the_summary_agrees_with_every_replica(load: Any, healthy_cluster: Cluster, rmq_topic: str, group: str) -> None:
    command = load("run", "--topic", rmq_topic, "--consumer-group", group, "--duration", "3", "--json", run=False)
    command.assert_exit_code_matches_sends()
    summary = command.summary
    produced = summary["produced"]
    consumed = summary["consumed"]
    assert produced["latency"]["count"] == produced["acknowledged"] == consumed["unique"]
    assert 3 <= summary["duration_s"] < 60
    assert (consumed["drained"], consumed["missing"]) == (True, 0)
    assert_on_every_replica(healthy_cluster, rmq_topic, summary)
    leader = healthy_cluster.broker(healthy_cluster.leader())
    ends = {queue: found.max_offset for queue, found in leader.topic_stats(rmq_topic).items()}
    assert leader.consumer_offsets()[rmq_topic, group] == ends, "the group has not committed everything"


def test_ctrl_c_stops_producer_and_consumer_with_a_summary_and_no_leftovers(load: Any, rmq_topic: str) -> None:
    group = f"load_{secrets.token_hex(4)}"
    command = load("run", "--topic", rmq_topic, "--consumer-group", group, "--threads", "4")
    command.wait_until_running()
    command.ctrl_c()
    assert command.ended(60) in (0, 1), command.err
    assert "ended by interrupt" in command.out
    assert "0 acknowledged and not received" in command.out
    assert "Traceback" not in command.out + command.err


def test_an_unknown_topic_is_not_consumed(load: Any) -> None:
    command = load("consume", "--topic", f"nowhere_{secrets.token_hex(4)}")
    assert command.ended(60) == 2
    assert "there is no topic" in command.err

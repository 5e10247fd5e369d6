"""``rmqkit load`` on real brokers: its numbers are correct, and it shuts down cleanly."""

from __future__ import annotations

import json
import secrets
from pathlib import Path
from typing import Any

import pytest
from driver_traffic import drivers_of
from load_command import assert_on_every_replica

from rmqkit.artifacts.saved_runs import recheck_run
from rmqkit.cluster import Cluster
from rmqkit.history import History, Outcome, load_history

pytestmark = [pytest.mark.cluster, pytest.mark.one_version]


def test_the_summary_agrees_with_the_history_and_with_every_replica(
    load: Any, healthy_cluster: Cluster, rmq_topic: str, tmp_path: Path
) -> None:
    group = f"load_{secrets.token_hex(4)}"
    path = tmp_path / "history"
    argv = ("--topic", rmq_topic, "--consumer-group", group, "--duration", "10", "--history", str(path), "--json")
    command = load("run", *argv)
    command.assert_exit_code_matches_sends()
    summary = command.summary
    traffic, consumed = summary["produced"]["traffic"], summary["consumed"]
    history = load_history(path)
    acked = {send.message_id for send in history.sends() if send.outcome is Outcome.ACKNOWLEDGED}
    assert traffic["sent"] == history.send_count
    assert traffic["acknowledged"] == len(acked) > 50
    assert sum(window["acknowledged"] for window in summary["per_second"]) == len(acked)
    assert traffic["latency"]["count"] == len(acked)
    assert 10 <= summary["duration_s"] < 60
    assert consumed["drained"]
    assert (consumed["unique"], consumed["missing"]) == (len(acked), 0)
    assert {received.message_id for received in history.receives()} >= acked
    assert_on_every_replica(healthy_cluster, rmq_topic, history)
    leader = healthy_cluster.broker(healthy_cluster.leader())
    ends = {queue: found.max_offset for queue, found in leader.topic_stats(rmq_topic).items()}
    assert leader.consumer_offsets()[rmq_topic, group] == ends, "the group has not committed everything"


FASTER = [("--window", "64"), ("--rate", "500")]


def test_every_send_mode_stores_each_message_once(
    load: Any, healthy_cluster: Cluster, rmq_topic: str, tmp_path: Path
) -> None:
    """Uses an attached cluster, which load is allowed to write to."""
    histories: list[History] = []
    for faster in FASTER:
        path = tmp_path / faster[0]
        argv = ("--topic", rmq_topic, "--count", "1000", "--threads", "2", "--history", str(path), "--json", *faster)
        command = load("produce", *argv, run=False)
        command.assert_exit_code_matches_sends()
        assert command.summary["produced"]["traffic"]["sent"] == 1000
        histories.append(load_history(path))
    for history in histories:
        assert_on_every_replica(healthy_cluster, rmq_topic, history)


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


def assert_artifacts_can_be_checked(folder: Path, group: str, summary: Any) -> None:
    """Assert that the folder has all artifacts, every phase of the fault, and the offsets that the rules need."""
    assert {"spec.json", "status.jsonl", "logs"} <= {path.name for path in folder.iterdir()}
    healthy = [json.loads(line).get("healthy") for line in (folder / "status.jsonl").read_text().splitlines()]
    assert True in healthy[:3], "one late answer is not ill health"
    assert False in healthy, "a leader was killed, and nobody saw it"
    checked = recheck_run(folder)
    (timeline,) = [timeline.as_dict() for timeline in checked.timelines]
    assert [timeline] == summary["timelines"]
    names = [event["step"] for event in timeline["events"]]
    assert names.index("last-ack") < names.index("first-ack") < names.index("caught-up")
    assert {"leader-lost", "elected", "serving", "registered", "probe-acked"} <= set(names)
    assert [event["target"] for event in timeline["events"] if event["step"] == "first-consumed"] == [group]
    assert checked.verdict.counts["committed_offsets"] > 8
    # The new leader may have older committed offsets. No other finding is allowed.
    assert {finding.kind for finding in checked.verdict.violations} <= {"offset-moved-back"}
    assert {finding.kind for finding in checked.verdict.doubts} == {"too-few-replicas"}


@pytest.mark.long
@pytest.mark.failover
def test_a_leader_kill_shows_as_an_outage_and_loses_no_acknowledged_message(
    load: Any, healthy_cluster: Cluster, copied_topic: str, tmp_path: Path
) -> None:
    group = f"load_{secrets.token_hex(4)}"
    path = tmp_path / "history"
    argv = (
        "--topic",
        copied_topic,
        "--consumer-group",
        group,
        "--duration",
        "40",
        "--rate",
        "200",
        "--kill-leader-at",
        "8",
    )
    command = load("run", *argv, "--history", str(path), "--report", str(tmp_path / "report"), "--json")
    assert command.ended(240) == 0, command.err
    summary = command.summary
    assert_artifacts_can_be_checked(tmp_path / "report", group, summary)
    (driver,) = summary["produced"]["drivers"]
    assert driver["driver"] == "built-in"
    assert driver["outage_s"] > 1.0, "nothing was interrupted: was the leader really killed?"
    steps = [step["step"] for step in summary["faults"]]
    assert steps[0] == "injected"
    assert steps[-1] == "caught-up"
    assert 8 <= summary["faults"][0]["at_s"] < 20, "the leader is killed when all are healthy, as soon as they say so"
    assert summary["consumed"]["missing"] == 0
    # Messages due during the outage are counted, either as failures or as late acknowledgements.
    traffic = summary["produced"]["traffic"]
    due = 200 * traffic["outage_s"]
    assert traffic["refused"] + traffic["unknown"] > due / 2 or traffic["latency"]["max_ms"] > 1000
    history = load_history(path)
    assert {fault.kind for fault in history.fault_events} == {"kill"}
    assert_on_every_replica(healthy_cluster, copied_topic, history)


@pytest.mark.long
@pytest.mark.failover
@pytest.mark.docker
def test_every_driver_sees_a_leader_kill_as_an_outage(
    load: Any, healthy_cluster: Cluster, copied_topic: str, tmp_path: Path
) -> None:
    # Wait for the outage to end. The native client may need 75 s until its next acknowledgement (test_driver_failover).
    argv = ("--topic", copied_topic, "--duration", "90", "--rate", "150", "--threads", "2", "--kill-leader-at", "8")
    names = drivers_of(healthy_cluster)
    drivers = [part for name in names for part in ("--driver", name)]
    command = load("run", *argv, *drivers, "--report", str(tmp_path / "report"), "--json")
    assert command.ended(300) == 0, command.err
    produced = command.summary["produced"]
    outages_s = {driver["driver"]: driver["outage_s"] for driver in produced["drivers"]}
    assert tuple(outages_s) == names
    assert all(outage_s > 1.0 for outage_s in outages_s.values()), outages_s
    page = (tmp_path / "report" / "index.html").read_text(encoding="utf-8")
    assert [name for name in names if f'<th scope="row">{name}</th>' not in page] == []

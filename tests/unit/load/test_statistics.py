"""The counts and percentiles of a load, and its summary."""

from __future__ import annotations

import dataclasses
import json
import random

import pytest
from load_summary import SUMMARY

from rmqkit.client.outcomes import Acknowledged, OutcomeUnknown, Refused, SendOutcome
from rmqkit.history import History, Outcome
from rmqkit.load.plan import SendPlan
from rmqkit.load.recording import SendRow, SendStatus, classify_send, record_sends
from rmqkit.load.statistics import (
    DeliveryCounter,
    Statistics,
    Summary,
)

MS = 1_000_000
SECOND = 1000 * MS


def receipt(queue: int = 1, offset: int = 2) -> SendOutcome:
    return Acknowledged(
        message_id="m", address="a:1", latency_ms=1, broker_message_id="x", queue_id=queue, queue_offset=offset
    )


def refused(code: int | None = 14, remark: str = "", reason: str = "no leader") -> SendOutcome:
    return Refused(message_id="m", address="a:1", latency_ms=1, code=code, remark=remark, reason=reason)


def unknown(reason: str = "no answer", *, code: int | None = None, remark: str = "") -> SendOutcome:
    return OutcomeUnknown(message_id="m", address="", latency_ms=1, code=code, remark=remark, reason=reason)


BUSY_OR_STORED = unknown("either", code=1, remark="[PC_SYNCHRONIZED]broker busy, start flow control for a while")
"""4.x gives this answer both for a rejected message and for one that had no majority in time."""


def batch(*sends: tuple[int, float, float, float, SendOutcome]) -> list[SendRow]:
    """Build a batch from rows of worker, due time, start, end (in milliseconds) and outcome."""
    return [
        SendRow(
            worker,
            f"ab12-{worker}-{sequence}",
            int(due * MS),
            int(start * MS),
            int(end * MS),
            classify_send(outcome),
            outcome,
        )
        for sequence, (worker, due, start, end, outcome) in enumerate(sends)
    ]


@pytest.mark.parametrize(
    ("outcome", "status"),
    [
        (receipt(), SendStatus.ACKNOWLEDGED),
        (refused(), SendStatus.REFUSED),
        (refused(code=None), SendStatus.REFUSED),
        (refused(code=2), SendStatus.FLOW_CONTROL),
        (refused(code=215), SendStatus.FLOW_CONTROL),
        (refused(code=1, remark="SYSTEM BUSY, try again"), SendStatus.FLOW_CONTROL),
        (unknown(), SendStatus.UNKNOWN),
        (unknown("system busy"), SendStatus.UNKNOWN),
        (BUSY_OR_STORED, SendStatus.UNKNOWN_BUSY),
    ],
)
def test_flow_control_is_counted_separately(outcome: SendOutcome, status: SendStatus) -> None:
    assert classify_send(outcome) is status


def test_sends_are_counted_in_the_second_they_ended() -> None:
    statistics = Statistics(10 * SECOND, SendPlan(threads=2))
    second = 10_000.0
    sends = [
        (0, second, second + 1, second + 5, receipt()),
        (1, second, second + 1, second + 999, refused()),
        (0, second, second + 900, second + 1000, receipt()),
        (1, second, second + 900, second + 3500, unknown()),
        (1, second, second + 900, second + 3600, refused(code=2, reason="busy")),
    ]
    statistics.add_sends(batch(*sends))
    windows = statistics.windows(14 * SECOND)
    assert [(w.second, w.acknowledged, w.refused, w.unknown, w.flow_control) for w in windows] == [
        (0, 1, 1, 0, 0),
        (1, 1, 0, 0, 0),
        (2, 0, 0, 0, 0),
        (3, 0, 1, 1, 1),
        (4, 0, 0, 0, 0),
    ]
    assert (statistics.sent, statistics.ended(SendStatus.ACKNOWLEDGED)) == (5, 2)
    errors = {(error.kind, error.reason): error.count for error in statistics.errors()}
    assert errors == {("refused", "no leader"): 1, ("unknown", "no answer"): 1, ("flow control", "busy"): 1}
    assert statistics.error_kinds() == {"refused": 1, "unknown": 1, "flow control": 1}


def test_unknown_sends_with_flow_control_are_counted_separately() -> None:
    statistics = Statistics(0, SendPlan(threads=1))
    sends = batch((0, 0, 0, 1, BUSY_OR_STORED), (0, 0, 0, 2, unknown()), (0, 0, 0, 3, refused(code=2)))
    statistics.add_sends(sends)
    traffic = statistics.traffic(1.0)
    assert (traffic.unknown, traffic.unknown_busy, traffic.refused, traffic.flow_control) == (2, 1, 1, 1)
    assert statistics.windows(0)[0].unknown == statistics.error_kinds()["unknown"] == 2
    assert ("unknown", "either", 1) in [(error.kind, error.reason, error.count) for error in statistics.errors()]
    history = History()
    record_sends(history, SendPlan(threads=1), sends)
    assert [record.outcome for record in history.sends()] == [Outcome.UNKNOWN, Outcome.UNKNOWN, Outcome.REFUSED]


def test_latency_starts_at_the_due_time() -> None:
    statistics = Statistics(0, SendPlan(threads=1))
    statistics.add_sends(batch(*[(0, 0, 100, 101, receipt()) for _ in range(10)]))
    traffic = statistics.traffic(2.0)
    assert traffic.latency.p50_ms == pytest.approx(101, rel=0.001)
    assert traffic.service_time.p50_ms == pytest.approx(1, rel=0.001)
    assert traffic.acked_per_s == 5


def test_late_batches_are_not_lost() -> None:
    statistics = Statistics(0, SendPlan(threads=1))
    statistics.add_sends(batch((0, 0, 0, 500, receipt())))
    statistics.settle(10 * SECOND)
    statistics.add_sends(batch((0, 0, 0, 600, receipt())))
    windows = statistics.windows(11 * SECOND)
    assert [window.second for window in windows] == list(range(12))
    assert [window.acknowledged for window in windows] == [1, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0]
    assert sum(window.acknowledged for window in windows) == statistics.sent == 2
    assert statistics.windows(11 * SECOND)[0] is windows[0]


def test_percentiles_are_accurate() -> None:
    random.seed(5)
    took_ms = [random.lognormvariate(2, 2) for _ in range(20_000)]
    statistics = Statistics(0, SendPlan(threads=1))
    for start in range(0, len(took_ms), 3000):
        statistics.add_sends(batch(*[(0, 0, 0, item, receipt()) for item in took_ms[start : start + 3000]]))
    latency = statistics.traffic(1.0).latency
    assert latency.count == len(took_ms)
    took_ms.sort()
    for name, rank in (("p50_ms", 10_000), ("p90_ms", 18_000), ("p99_ms", 19_800), ("p999_ms", 19_980), ("max_ms", 0)):
        assert getattr(latency, name) == pytest.approx(took_ms[rank - 1], rel=0.001)
    assert latency.mean_ms == pytest.approx(sum(took_ms) / len(took_ms), rel=0.001)


def test_the_outage_is_the_longest_gap_of_a_driver() -> None:
    plan = SendPlan(threads=2, drivers=("built-in", "java"))
    statistics = Statistics(0, plan)
    built_in = [(0, 0, 0, end, receipt()) for end in (1, 2, 500, 501)]
    java = [(3, 0, 0, end, receipt()) for end in (1, 700, 701)] + [(2, 0, 0, 300, refused())]
    statistics.add_sends(batch(*built_in, *java))
    by_driver = {driver.driver: driver for driver in statistics.by_driver(1.0)}
    assert (by_driver["built-in"].outage_s, by_driver["java"].outage_s) == (0.498, 0.699)
    assert (by_driver["java"].sent, by_driver["java"].acknowledged, by_driver["java"].refused) == (4, 3, 1)
    assert statistics.traffic(1.0).outage_s == 0.498


def sends() -> list[SendRow]:
    outcomes = [receipt(), receipt(), refused(), unknown(), receipt()]
    return batch(*[(number % 2, 0, 0, 1, outcome) for number, outcome in enumerate(outcomes)])


def test_acknowledged_messages_that_were_not_received_are_missing() -> None:
    tally = DeliveryCounter("ab12")
    tally.add_sent(sends())
    assert tally.missing == 3
    tally.add_received(["ab12-0-0", "ab12-1-1"])
    assert (tally.unique, tally.redelivered, tally.missing) == (2, 0, 1)
    tally.add_received(["ab12-0-4"])
    assert tally.missing == 0


def test_messages_may_arrive_before_their_acknowledgement() -> None:
    tally = DeliveryCounter("ab12")
    tally.add_received(["ab12-0-0", "ab12-1-1", "ab12-0-4"])
    tally.add_sent(sends())
    assert (tally.unique, tally.missing) == (3, 0)


def test_redelivered_messages_are_counted() -> None:
    tally = DeliveryCounter("ab12")
    tally.add_received(["ab12-0-9000", "ab12-0-9000", "ab12-0-9000", "ab12-0-1"])
    assert (tally.unique, tally.redelivered) == (2, 2)


def test_messages_of_other_runs_are_ignored() -> None:
    tally = DeliveryCounter("ab12")
    tally.add_received(["", "ab12", "ab12-0", "ab12-0-1x", "xab12-0-1", "cd34-0-1", "ab12--1-1", "7F0000010001"])
    assert (tally.unique, tally.redelivered, tally.missing) == (0, 0, 0)


def test_the_json_summary_has_the_field_names() -> None:
    plain = json.loads(json.dumps(SUMMARY.as_dict()))
    assert plain["format"] == 1
    assert set(plain) == {"format"} | {field.name for field in dataclasses.fields(Summary)}
    assert plain["produced"]["traffic"]["latency"]["mean_ms"] == 1.2346
    assert plain["produced"]["errors"] == [{"kind": "flow control", "reason": "busy", "count": 1}]
    assert plain["produced"]["traffic"]["service_time"]["count"] == 2
    assert (plain["consumed"]["consumer_group"], plain["consumed"]["lag"]) == ("g", {"b/0": 0})
    assert plain["per_second"][0]["latency"]["count"] == 2


def test_missing_parts_are_null() -> None:
    plain = dataclasses.replace(SUMMARY, produced=None, consumed=None).as_dict()
    assert plain["produced"] is None
    assert plain["consumed"] is None

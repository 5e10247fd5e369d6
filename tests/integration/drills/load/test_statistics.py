"""The counts and percentiles of a load, and its summary."""

from __future__ import annotations

import random

import pytest

from rmqkit.client.outcomes import Acknowledged, OutcomeUnknown, Refused, SendOutcome
from rmqkit.drills.load.recording import SendRow, SendStatus, classify_send
from rmqkit.drills.load.statistics import (
    DeliveryCounter,
    Statistics,
)

MS = 1_000_000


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


def test_unknown_sends_with_flow_control_are_counted_separately() -> None:
    statistics = Statistics()
    sends = batch((0, 0, 0, 1, BUSY_OR_STORED), (0, 0, 0, 2, unknown()), (0, 0, 0, 3, refused(code=2)))
    statistics.add_sends(sends)
    traffic = statistics.summarize_sends(1.0)
    assert (traffic.unknown, traffic.unknown_busy, traffic.refused, traffic.flow_control) == (2, 1, 1, 1)
    assert ("unknown", "either", 1) in [(error.kind, error.reason, error.count) for error in traffic.errors]


def test_latency_starts_at_the_due_time() -> None:
    statistics = Statistics()
    statistics.add_sends(batch(*[(0, 0, 100, 101, receipt()) for _ in range(10)]))
    traffic = statistics.summarize_sends(2.0)
    assert traffic.latency.p50_ms == pytest.approx(101, rel=0.001)
    assert traffic.service_time.p50_ms == pytest.approx(1, rel=0.001)
    assert traffic.acked_per_s == 5


def test_percentiles_are_accurate() -> None:
    random.seed(5)
    took_ms = [random.lognormvariate(2, 2) for _ in range(20_000)]
    statistics = Statistics()
    for start in range(0, len(took_ms), 3000):
        statistics.add_sends(batch(*[(0, 0, 0, item, receipt()) for item in took_ms[start : start + 3000]]))
    latency = statistics.summarize_sends(1.0).latency
    assert latency.count == len(took_ms)
    took_ms.sort()
    for name, rank in (("p50_ms", 10_000), ("p90_ms", 18_000), ("p99_ms", 19_800), ("p999_ms", 19_980), ("max_ms", 0)):
        assert getattr(latency, name) == pytest.approx(took_ms[rank - 1], rel=0.001)
    assert latency.mean_ms == pytest.approx(sum(took_ms) / len(took_ms), rel=0.001)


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

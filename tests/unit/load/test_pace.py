"""Promises of the schedule: a fixed one owes what it could not send and says how late it is; another owes nothing."""

from __future__ import annotations

from rmqkit.load.plan import Pace


def driven(pace: Pace, now: float, answers: list[float]) -> tuple[list[float], list[float]]:
    """When messages were sent, and when they were due, if answers take so long."""
    sent, due = [], []
    for answer_s in answers:
        now += pace.left_s(now)
        sent.append(now)
        due.append(pace.record_send(now))
        now += answer_s
    return sent, due


def test_the_rate_does_not_depend_on_the_latency() -> None:
    sent, due = driven(Pace(10.0, interval_s=2.0), 7.0, [0.5, 1.5, 0.0, 1.0])
    assert sent == due == [10.0, 12.0, 14.0, 16.0]


def test_without_a_fixed_schedule_a_pause_causes_no_burst() -> None:
    sent, _ = driven(Pace(10.0, interval_s=2.0), 10.0, [9.0, 0.5, 0.0, 0.0])
    assert sent == [10.0, 19.0, 19.5, 21.0]


def test_a_fixed_schedule_catches_up_after_a_pause() -> None:
    """Coordinated omission is what a tool leaves out that waits for a slow answer and then begins anew."""
    sent, due = driven(Pace(10.0, interval_s=2.0, catch_up=True), 10.0, [9.0, 0.5, 0.0, 0.0, 0.0, 0.0])
    assert due == [10.0, 12.0, 14.0, 16.0, 18.0, 20.0]
    assert sent == [10.0, 19.0, 19.5, 19.5, 19.5, 20.0]

"""Tests of the numbers and phases of a run, with sends at known times."""

from __future__ import annotations

import numpy as np
import pytest
from report_runs import SECOND, START, empty_history, fault, send, small_history

from rmqkit.drills.checks import timelines
from rmqkit.history import History, Outcome, ReceiveRecord
from rmqkit.report.analysis import (
    MAX_POINTS,
    MAX_STEPS,
    Analysis,
    NumberedEvent,
    curve,
    distribution,
    number_events,
    quantile_over_time,
    steps_between,
)
from rmqkit.report.figures import fixed_settings, over_time, save_figure

# ---- steps


def test_long_curves_keep_their_extremes() -> None:
    edges_s = steps_between(0, 2 * MAX_POINTS)
    values = np.full(len(edges_s) - 1, 10.0)
    values[100], values[101] = 0.0, 40.0
    thin = curve(edges_s, values)
    assert len(thin.mean) == MAX_POINTS
    assert (thin.mean[50], thin.low[50], thin.high[50]) == (20.0, 0.0, 40.0)


# ---- percentiles


def test_percentiles_are_measured_values() -> None:
    found = distribution(np.arange(1000.0, 0.0, -1.0))
    assert found == {"mean": 500.5, "p50": 500.0, "p90": 900.0, "p99": 990.0, "p99.9": 999.0, "max": 1000.0}


def test_percentiles_over_time_have_gaps_without_sends() -> None:
    times_s, values = np.array([0.1, 1.2, 0.2, 0.3, 1.3]), np.array([1.0, 10.0, 2.0, 3.0, 20.0])
    for share, first, third in ((0.5, 2.0, 10.0), (1.0, 3.0, 20.0)):
        found = quantile_over_time(steps_between(0, 2), times_s, values, share)
        assert found.tolist() == pytest.approx([first, np.nan, third, np.nan], nan_ok=True)


# ---- parts, lag, errors


def test_every_send_belongs_to_one_part_of_the_run() -> None:
    run = Analysis(small_history())
    whole, before, fault, after = run.parts(run.lasted_s)
    assert [int(part.ended.sum()) for part in (whole, before, fault, after)] == [300, 100, 59, 141]
    assert [int((part.ended & run.acked).sum()) for part in (whole, before, fault, after)] == [240, 100, 0, 140]
    assert (before.lasted_s, fault.lasted_s) == (10.0, pytest.approx(5.83))
    assert before.lasted_s + fault.lasted_s + after.lasted_s == pytest.approx(whole.lasted_s)


def test_overlapping_faults_are_counted_once() -> None:
    history = small_history()
    fault(history, 12.0, kind="stop-leader")
    _, before, during, after = Analysis(history).parts(31.13)
    assert (before.lasted_s, during.lasted_s) == (10.0, pytest.approx(7.83))
    assert after.lasted_s == pytest.approx(31.13 - 17.83)


def test_lag_starts_at_the_acknowledgement() -> None:
    history = empty_history()
    for number in range(4):
        history.add_send(send(number, Outcome.ACKNOWLEDGED, start_s=number * 0.1))
    history.add_send(send(9, Outcome.REFUSED, start_s=2.9))
    for consumer, number, at_s in (
        ("g/0", 0, 0.9),
        ("g/1", 0, 0.2),  # the earlier of two deliveries counts, whichever was recorded first
        ("g/0", 1, 1.4),
        ("g/0", 2, 0.05),  # delivered before it was acknowledged
        ("other/0", 3, 0.6),
        ("g/0", 77, 0.1),  # not sent by this run
    ):
        history.add_receive(ReceiveRecord(consumer, f"run-{number}", "T", 0, number, START + round(at_s * SECOND)))
    found = {group: lag.mean.tolist() for group, lag in Analysis(history).lag.items()}
    assert found == {"g": [2, 2, 1, 1, 1], "other": [4, 3, 3, 3, 3]}


def test_the_lag_at_the_end_of_a_long_run_is_not_a_mean() -> None:
    history = empty_history()
    history.add_send(send(0, Outcome.ACKNOWLEDGED, start_s=0))
    history.add_receive(ReceiveRecord("g/0", "run-0", "T", 0, 0, START + 4 * MAX_POINTS * SECOND))
    lag = Analysis(history).lag["g"]
    assert (lag.mean[-1], lag.last) == (0.75, 0)


def test_errors_are_grouped_by_reason() -> None:
    history = empty_history()
    counts = {"why 1": 5, "why 2": 4, "why 3": 3, "why 4": 3, "why 5": 2, "why 6": 1, "why 7": 1}
    number = 0
    for reason, times in counts.items():
        for _ in range(times):
            history.add_send(send(number, Outcome.REFUSED, start_s=number, reason=reason))
            number += 1
    history.add_send(send(99, Outcome.UNKNOWN, start_s=30, reason="why 1"))
    found = [(outcome, reason, len(ended_s)) for outcome, reason, ended_s in Analysis(history).errors]
    assert found == [*(("refused", reason, times) for reason, times in counts.items()), ("unknown", "why 1", 1)]


def test_an_empty_history_can_be_analysed() -> None:
    run = Analysis(empty_history())
    assert run.empty
    assert run.errors == []
    assert run.outages == ()
    assert run.longest_gap is None
    assert run.lag == {}


def test_the_longest_gap_is_between_two_acknowledgements() -> None:
    history = small_history()
    assert Analysis(history).longest_gap == (pytest.approx(9.902), pytest.approx(6.1))
    history.add_send(send(999, Outcome.ACKNOWLEDGED, start_s=13.0, sender="java/0"))
    assert Analysis(history).longest_gap == (pytest.approx(9.902), pytest.approx(3.099))


def test_only_the_first_faults_of_long_runs_have_a_detailed_figure() -> None:
    history = empty_history()
    for number in range(1000):
        history.add_send(send(number, Outcome.ACKNOWLEDGED, start_s=number))
    for at_s in (100, 110, 500, 700):
        fault(history, at_s)
    found = list(Analysis(history).closeups())
    assert [number for number, _, _ in found] == [1, 2, 3]
    assert [round(time_s) for _, *times_s in found for time_s in times_s] == [95, 113, 105, 124, 495, 524]
    assert list(Analysis(small_history()).closeups()) == []


# ---- phases


def marked(history: History) -> list[NumberedEvent]:
    return number_events(timelines(history), START)


def test_phases_are_numbered_and_timed_from_the_fault() -> None:
    found = marked(small_history())
    names = [
        "last-ack",
        "injected",
        "elected",
        "registered",
        "serving",
        "probe-acked",
        "first-ack",
        "undone",
        "caught-up",
    ]
    assert [(numbered.number, numbered.event.step) for numbered in found] == list(enumerate(names, start=1))
    assert [numbered.since_fault_s for numbered in found] == [-0.098, 0.0, 5.2, 5.77, 5.81, 5.83, 6.002, 8.03, 19.13]
    assert found[0].since_step_s is None
    assert found[2].at_s == 15.2
    assert found[2].event.meaning == "n1 elected as leader"
    assert (found[6].event.target, found[6].event.precision) == ("built-in", "±2 ms")


def test_a_second_fault_is_timed_from_its_own_injection() -> None:
    history = small_history()
    fault(history, 100.0)
    found = marked(history)
    assert [numbered.since_fault_s for numbered in found if numbered.fault == 1 and numbered.event.step != "last-ack"][
        :2
    ] == [0.0, 5.2]
    assert [numbered.number for numbered in found] == list(range(1, len(found) + 1))
    assert [numbered.at_s for numbered in found] == sorted(numbered.at_s for numbered in found)


@pytest.mark.parametrize(("faults", "numbered"), [(1, True), (10, True), (200, False)])
def test_many_faults_are_drawn_without_their_phases(faults: int, numbered: bool) -> None:
    """Each artist is compared with all others: a run with hundreds of faults took minutes to draw."""
    history = History()
    for number in range(faults):
        fault(history, 30.0 * number)
    with fixed_settings():
        figure, axes = over_time(Analysis(history), "Sends")
        save_figure("sends", figure)
    shades, *lines = axes.collections
    assert len(shades.get_paths()) == faults
    assert (len(lines) == 1, len(axes.texts) > 0) == (numbered, numbered)
    assert (len(axes.patches), len(axes.lines)) == (0, 0)


def test_a_time_in_the_far_future_does_not_use_up_the_memory() -> None:
    assert len(steps_between(0, 5 * MAX_STEPS)) == MAX_STEPS + 1

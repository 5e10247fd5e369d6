"""Promises of the timeline and of its numbers above the figures."""

from __future__ import annotations

import pytest
from report_runs import START, fault, small

from rmqkit.checks import timelines
from rmqkit.history import History
from rmqkit.report.analysis import Analysis, NumberedEvent, number_events
from rmqkit.report.figures import fixed_settings, over_time, save_figure


def marked(history: History) -> list[NumberedEvent]:
    return number_events(timelines(history), START)


def test_phases_are_numbered_and_timed_from_the_fault() -> None:
    found = marked(small())
    names = ["last-ack", "injected", "elected", "registered", "serves", "acked", "first-ack", "healed", "restored"]
    assert [(each.number, each.event.step) for each in found] == list(enumerate(names, start=1))
    assert [each.since_fault_s for each in found] == [-0.098, 0.0, 5.2, 5.77, 5.81, 5.83, 6.002, 8.03, 19.13]
    assert found[0].since_step_s is None
    assert found[2].at_s == 15.2
    assert found[2].event.meaning == "n1 elected as leader"
    assert (found[6].event.target, found[6].event.precision) == ("built-in", "±2 ms")


def test_a_second_fault_is_timed_from_its_own_injection() -> None:
    history = small()
    fault(history, 100.0)
    found = marked(history)
    assert [each.since_fault_s for each in found if each.fault == 1 and each.event.step != "last-ack"][:2] == [0.0, 5.2]
    assert [each.number for each in found] == list(range(1, len(found) + 1))
    assert [each.at_s for each in found] == sorted(each.at_s for each in found)


@pytest.mark.parametrize(("faults", "numbered"), [(1, True), (10, True), (200, False)])
def test_many_faults_are_drawn_without_their_phases(faults: int, numbered: bool) -> None:
    """Each artist is compared with all others: a run with hundreds of faults took minutes to draw."""
    history = History()
    for number in range(faults):
        fault(history, 30.0 * number)
    with fixed_settings():
        figure, axes = over_time(Analysis(history, {}), "Sends")
        save_figure("sends", figure)
    shades, *lines = axes.collections
    assert len(shades.get_paths()) == faults
    assert (len(lines) == 1, len(axes.texts) > 0) == (numbered, numbered)
    assert (len(axes.patches), len(axes.lines)) == (0, 0)

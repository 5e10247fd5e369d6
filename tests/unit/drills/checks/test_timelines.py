"""The timeline of a fault has each event once, in order, with its source and precision."""

from __future__ import annotations

import pytest
from model_runs import SECOND

from rmqkit.drills.checks import Timeline, timelines
from rmqkit.history import Event, History, Outcome, ReceiveRecord, SendRecord

ACK, REFUSED = Outcome.ACKNOWLEDGED, Outcome.REFUSED


def at(second: float) -> int:
    return round(second * SECOND)


def step(name: str, target: str, second: float, *, kind: str = "kill-leader", within_s: float = 0.0) -> Event:
    return Event(kind, name, target, at(second), at(within_s))


def sent(
    history: History,
    name: str,
    start_s: float,
    end_s: float,
    outcome: Outcome,
    driver: str = "built-in",
    *,
    worker: int = 0,
) -> None:
    history.add_send(
        SendRecord(name, "T", at(start_s), at(end_s), outcome, -1, -1, "", "", sender=f"{driver}/{worker}"),
    )


def received(history: History, name: str, second: float, consumer: str = "g/0") -> None:
    history.add_receive(ReceiveRecord(consumer, name, "T", -1, -1, at(second)))


def killed() -> History:
    """A leader is killed at 10 s; two clients and two groups."""
    history = History()
    history.fault_events += [
        step("injected", "n0", 10.0, within_s=0.2),
        step("leader-lost", "n1", 13.9, within_s=0.03),
        step("leader-lost", "n2", 14.0, within_s=0.04),
        step("elected", "n1", 14.5, within_s=0.025),
        step("serving", "n1", 14.9, within_s=0.02),
        step("registered", "n1", 15.0, within_s=0.02),
        step("probe-acked", "n1", 15.01, within_s=0.004),
        step("undone", "n0", 18.0),
        step("caught-up", "n0", 25.0),
    ]
    sent(history, "a-1", 9.8, 9.9, ACK)
    sent(history, "a-2", 9.9, 10.1, REFUSED)
    sent(history, "a-3", 15.1, 15.3, ACK)
    sent(history, "a-4", 15.3, 15.4, ACK)
    sent(history, "b-1", 9.7, 9.8, ACK, "java")
    sent(history, "b-2", 16.0, 16.5, ACK, "java")
    # Both groups first receive a message sent before the fault. One delivery precedes its late acknowledgement.
    for group in ("g", "h"):
        received(history, "a-1", 15.2, f"{group}/0")
    received(history, "a-3", 15.25)
    received(history, "a-4", 15.6)
    received(history, "b-2", 17.0, "h/1")
    received(history, "a-4", 17.5, "h/0")
    return history


def only(history: History) -> Timeline:
    (timeline,) = timelines(history)
    return timeline


def test_events_of_clients_and_brokers_form_one_timeline() -> None:
    timeline = only(killed())
    assert (timeline.fault, timeline.target, timeline.injected_ns) == ("kill-leader", "n0", at(10))
    events = [(event.step, event.target, timeline.since_s(event), event.within_ns / 1e9) for event in timeline.events]
    assert events == [
        ("last-ack", "java", -0.2, 0.1),
        ("last-ack", "built-in", -0.1, 0.1),
        ("injected", "n0", 0.0, 0.2),
        ("leader-lost", "n1", 3.9, 0.03),
        ("leader-lost", "n2", 4.0, 0.04),
        ("elected", "n1", 4.5, 0.025),
        ("serving", "n1", 4.9, 0.02),
        ("registered", "n1", 5.0, 0.02),
        ("probe-acked", "n1", 5.01, 0.004),
        ("first-consumed", "g", 5.25, 0.0),
        ("first-ack", "built-in", 5.3, 0.2),
        ("first-ack", "java", 6.5, 0.5),
        ("first-consumed", "h", 7.0, 0.0),
        ("undone", "n0", 8.0, 0.0),
        ("caught-up", "n0", 15.0, 0.0),
    ]
    assert [event["step"] for event in timeline.as_dict()["events"]] == [name for name, *_ in events]
    assert timeline.as_dict()["events"][3] == {
        "kind": "kill-leader",
        "step": "leader-lost",
        "target": "n1",
        "at_s": 3.9,
        "within_s": 0.03,
    }


def test_phases_begin_after_the_injection() -> None:
    """An event is placed after the injection even if the previous poll preceded it. Earlier events are unchanged."""
    history = History()
    history.fault_events += [
        step("leader-lost", "n2", 9.0, within_s=0.5),
        Event("kill-leader", "injected", "n0", at(10), took_ns=at(0.3)),
        step("leader-lost", "n1", 10.1, within_s=0.5),
        step("elected", "n1", 12.0, within_s=0.5),
    ]
    timeline = only(history)
    assert [event.within_ns / 1e9 for event in timeline.events] == [0.5, 0.0, 0.1, 0.5]
    order = timeline.events[1]
    assert order.meaning == "fault injected (took 0.300 s)"
    assert order.as_dict(since_ns=None)["took_s"] == 0.3


def test_the_slowest_client_is_named() -> None:
    """A driver is served again when one of its clients is."""
    history = killed()
    for name, start_s, end_s, outcome in (("c-1", 9.8, 9.9, ACK), ("c-2", 11, 40, REFUSED), ("c-3", 40, 55.5, ACK)):
        sent(history, name, start_s, end_s, outcome, worker=3)
    timeline = only(history)
    (slowest,) = (event for event in timeline.events if event.step == "slowest-client")
    assert (slowest.target, timeline.since_s(slowest), slowest.took_ns / 1e9) == ("built-in/3", 45.5, 44.5)
    assert slowest.meaning == "built-in/3: the longest time without an acknowledgement, 44.50 s"
    assert [timeline.since_s(event) for event in timeline.events if event.step == "first-ack"] == [5.3, 6.5]
    assert "slowest-client built-in/3 45.50 s" in str(timeline)


def test_the_first_acknowledgement_of_each_client_is_recorded() -> None:
    history = killed()
    for worker, served_s in ((1, 15.35), (2, 15.9)):
        sent(history, f"{worker}-1", 9.0, 9.5, ACK, worker=worker)
        sent(history, f"{worker}-2", 15.1, served_s, ACK, worker=worker)
    sent(history, "3-1", 9.0, 9.5, ACK, worker=3)
    sent(history, "3-2", 15.0, 45.0, REFUSED, worker=3)
    timeline = only(history)
    assert [(event["target"], event["at_s"], event["within_s"]) for event in timeline.as_dict()["clients"]] == [
        ("built-in/0", 5.3, 0.2), ("built-in/1", 5.35, 0.25), ("built-in/2", 5.9, 0.8), ("java/0", 6.5, 0.5)
    ]  # fmt: skip
    assert "built-in/2" not in "\n".join(timeline.lines()), "there may be hundreds"


def slowest_of(history: History) -> list[list[tuple[str, float]]]:
    """Return the slowest clients of each fault, and how long they waited."""
    return [
        [(event.target, event.took_ns / 1e9) for event in timeline.events if event.step == "slowest-client"]
        for timeline in timelines(history)
    ]


def test_the_slowest_client_is_determined_for_each_fault() -> None:
    history = History()
    for target, second in (("n0", 60), ("n1", 100)):
        history.fault_events += [
            step(name, target, second + later) for name, later in (("injected", 0), ("undone", 10))
        ]
        history.fault_events.append(step("caught-up", target, second + 15))
    for second in range(50, 150):
        sent(history, f"served-{second}", second, second + 0.5, ACK)
    sent(history, "a-1", 99, 99.9, ACK, worker=1)
    sent(history, "a-2", 100, 145, ACK, worker=1)
    sent(history, "b-1", 59, 59.9, ACK, worker=2)
    sent(history, "b-2", 60, 104, ACK, worker=2)
    assert slowest_of(history) == [[("built-in/2", 44.0)], [("built-in/1", 45.0)]]


@pytest.mark.parametrize(("again_s", "served_s", "slowest"), [(60, 60.1, []), (14, 16.7, [("built-in/5", 4.7)])])
def test_clients_without_sends_during_the_fault_are_ignored(
    again_s: float, served_s: float, slowest: list[tuple[str, float]]
) -> None:
    """A client was refused before the fault and served after it."""
    history = killed()
    sent(history, "c-1", 1, 1.5, ACK, worker=5)
    sent(history, "c-2", 2, 4, REFUSED, worker=5)
    sent(history, "c-3", again_s, served_s, ACK, worker=5)
    assert slowest_of(history) == [slowest]


def test_the_text_has_one_line_per_phase_or_fault() -> None:
    history = killed()
    lines = timelines(history)[0].lines()
    assert lines[0] == "kill-leader of n0"
    assert lines[2] == "  -0.100 s  (+ 0.100)  built-in: last acknowledgement before the outage (±100 ms)"
    assert lines[4] == "   3.900 s  (+ 3.900)  n1 lost contact with the leader (±30 ms)"
    assert lines[11] == "   5.300 s  (+ 0.050)  built-in: first acknowledgement after 5.40 s (±200 ms)"
    assert lines[13] == "   7.000 s  (+ 0.500)  h: first delivery after the outage"
    history.fault_events += [step("injected", "n2", 30, kind="pause"), step("melted", "n{who}", 31, kind="pause")]
    assert str(timelines(history)[1]).endswith(", last-ack java -13.50 s, injected 0.00 s, melted n{who} 1.00 s")
    assert timelines(history)[1].events[-1].meaning == "melted (n{who})"


def test_each_injection_has_its_own_timeline() -> None:
    """Watching begins before the injection, so events after a recovery belong to the next fault."""
    history = killed()
    history.fault_events += [
        step("leader-lost", "n0", 29.9, within_s=0.02),
        step("injected", "n1", 30.0),
        step("elected", "n2", 34.0),
        step("caught-up", "n1", 40.0),
    ]
    sent(history, "a-5", 29.0, 29.1, ACK)
    sent(history, "a-6", 34.1, 34.2, ACK)
    received(history, "a-6", 34.5)
    first, second = timelines(history)
    assert [event.step for event in second.events] == [
        "last-ack", "last-ack", "leader-lost", "injected", "elected", "first-ack", "first-consumed", "caught-up"
    ]  # fmt: skip
    assert [event.target for event in second.events if event.step == "first-consumed"] == ["g"], (
        "h got nothing after it"
    )
    assert [first.since_s(event) for event in first.events if event.step == "first-consumed"] == [5.25, 7.0]


def test_the_restart_of_a_replica_belongs_to_the_latest_fault() -> None:
    history = killed()
    history.fault_events.append(step("restarted", "n2", 70.0, kind="recovery"))
    assert only(history).lines()[-1].endswith("n2 restarted, because it stayed outside the SyncStateSet")


def test_events_of_overlapping_faults_are_kept_apart() -> None:
    history = History()
    history.fault_events += [
        step("injected", "n1", 1, kind="isolate"),
        step("injected", "n2", 2, kind="isolate"),
        step("elected", "n0", 3, kind="isolate"),
        step("undone", "n1", 4, kind="isolate"),
        step("caught-up", "n1", 5, kind="isolate"),
        step("no-effect", "n2", 6, kind="isolate"),
        step("undone", "n2", 6, kind="isolate"),
    ]
    assert [(timeline.target, [event.step for event in timeline.events]) for timeline in timelines(history)] == [
        ("n1", ["injected", "undone", "caught-up"]),
        ("n2", ["injected", "elected", "no-effect", "undone"]),
    ]


def test_missing_events_are_left_out() -> None:
    assert timelines(History()) == ()
    history = History()
    history.fault_events.append(step("elected", "n1", 5))
    timeline = only(history)
    assert (timeline.injected_ns, timeline.since_s(timeline.events[0]), timeline.lines()[1][:11]) == (
        None,
        None,
        "       –   ",
    )
    assert str(timeline) == "kill-leader of n1: elected"
    history = killed()
    history.fault_events = [step("injected", "n0", 50)]
    names = [event.step for event in only(history).events]
    assert names == ["last-ack", "last-ack", "injected"], "nothing was acknowledged after it, and so nothing consumed"


def test_only_acknowledged_messages_show_that_the_service_is_back() -> None:
    history = killed()
    sent(history, "u", 12.0, 15.35, Outcome.UNKNOWN)
    received(history, "u", 15.21)
    received(history, "somebody-elses", 15.22)
    timeline = only(history)
    assert [timeline.since_s(event) for event in timeline.events if event.step == "first-consumed"] == [5.25, 7.0]

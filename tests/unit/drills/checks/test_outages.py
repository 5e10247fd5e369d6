"""The lower and upper bounds of an outage, derived from the sends around it."""

from __future__ import annotations

import time

from hypothesis import given
from hypothesis import strategies as st
from model_runs import SECOND, faults

from rmqkit.drills.checks import Outage, longest_gap_s, outages
from rmqkit.history import Event, History, Outcome, SendRecord

ACK, REFUSED, UNKNOWN = Outcome.ACKNOWLEDGED, Outcome.REFUSED, Outcome.UNKNOWN
Sent = tuple[float, float, Outcome]


def history(*sent: Sent, sender: str = "built-in/0", into: History | None = None, steps: bool = True) -> History:
    run = into if into is not None else History()
    if into is None and steps:
        run.fault_events += faults()  # from 10 s to 15 s
    for number, (start_s, end_s, outcome) in enumerate(sent):
        start, end = int(start_s * SECOND), int(end_s * SECOND)
        run.add_send(
            SendRecord(f"{sender}-{number}", "T", start, end, outcome, -1, -1, "", "", sender=sender),
        )
    return run


def only(run: History) -> Outage:
    (outage,) = outages(run)
    return outage


PLAIN: tuple[Sent, ...] = (
    (9.8, 9.9, ACK),
    (9.9, 10.1, UNKNOWN),
    (10.2, 10.3, REFUSED),
    (12.0, 12.1, REFUSED),
    (14.5, 14.6, REFUSED),
    (14.7, 15.2, ACK),
    (15.2, 15.3, ACK),
)


def test_refused_and_acknowledged_sends_give_bounds_of_the_outage() -> None:
    outage = only(history(*PLAIN))
    assert (outage.sender, outage.fault, outage.target) == ("built-in", "kill-leader", "n0")
    assert (outage.last_ack_ns, outage.first_ack_ns) == (int(9.9 * SECOND), int(15.2 * SECOND))
    assert round(outage.lower_s, 6) == 4.2, "between the refusals of 10.3 and 14.5"
    assert round(outage.gap_s, 6) == 5.3
    assert outage.upper_s is not None
    assert round(outage.upper_s, 6) == 5.4, "from the start of the last one taken before"
    assert (outage.refused, outage.unknown) == (3, 1)


def test_unknown_sends_prove_no_outage() -> None:
    """A partition: every answer is lost, and every send may have been stored."""
    outage = only(history((9.0, 9.1, ACK), (10.1, 13.1, UNKNOWN), (13.2, 14.9, UNKNOWN), (15.0, 15.1, ACK)))
    assert outage.lower_s == 0
    assert outage.gap_s == 6.0


def test_the_last_started_acknowledged_send_limits_the_outage() -> None:
    """With several threads, the acknowledged send that started last before the gap counts."""
    outage = only(history((9.0, 9.9, ACK), (9.5, 9.8, ACK), (15.0, 15.5, ACK)))
    assert outage.last_ack_ns == int(9.9 * SECOND)
    assert outage.upper_s is not None
    assert round(outage.upper_s, 6) == 6.0


def test_an_outage_that_does_not_end_has_no_upper_bound() -> None:
    outage = only(history((9.0, 9.1, ACK), (11.0, 11.1, REFUSED), (30.0, 30.1, REFUSED)))
    assert (outage.first_ack_ns, outage.upper_s) == (None, None)
    assert round(outage.lower_s, 6) == 18.9
    assert round(outage.gap_s, 6) == 21.0


def test_only_gaps_during_the_fault_count() -> None:
    sent = ((1.0, 1.1, ACK), (9.0, 9.1, ACK), (11.0, 11.1, ACK), (16.0, 16.1, ACK), (40.0, 40.1, ACK))
    outage = only(history(*sent))
    assert (outage.last_ack_ns, outage.first_ack_ns) == (int(11.1 * SECOND), int(16.1 * SECOND))


def test_outages_are_measured_per_driver_and_fault() -> None:
    run = history(*PLAIN)
    history(*((s, e, o) for s, e, o in PLAIN if o is not ACK or s < 10), (16.9, 17.0, ACK), sender="java/0", into=run)
    run.fault_events += [
        Event("pause", "injected", "n1", 30 * SECOND),
        Event("pause", "undone", "n1", 31 * SECOND),
    ]
    result = outages(run)
    assert [(item.fault, item.sender) for item in result] == [
        ("kill-leader", "built-in"),
        ("kill-leader", "java"),
        ("pause", "built-in"),
        ("pause", "java"),
    ]
    assert result[1].first_ack_ns == 17 * SECOND
    assert result[2].upper_s is None, "nothing was sent after the second fault"


def test_workers_of_a_driver_are_combined_by_default() -> None:
    run = history((9.0, 9.1, ACK), (20.0, 20.1, ACK))
    history((9.0, 9.1, ACK), (15.0, 15.1, ACK), sender="built-in/1", into=run)
    assert round(only(run).gap_s, 6) == 6.0
    assert [(outage.sender, round(outage.gap_s, 6)) for outage in outages(run, each_sender=True)] == [
        ("built-in/0", 11.0),
        ("built-in/1", 6.0),
    ]


def took_s(run: History) -> float:
    """Return the shortest processor time of three runs."""
    times = []
    for _ in range(3):
        began = time.process_time()
        outages(run)
        times.append(time.process_time() - began)
    return min(times)


def test_many_faults_are_evaluated_quickly() -> None:
    """A run of several hours has hundreds of faults and millions of sends."""
    run = History()
    ends = range(0, 1000 * SECOND, SECOND // 100)
    for at in ends:
        run.add_send(SendRecord(f"m-{at}", "T", at, at, ACK, -1, -1, "", ""))
    run.fault_events += [Event("pause", "injected", "n0", 0), Event("pause", "undone", "n0", SECOND)]
    one_s = took_s(run)
    for at_s in range(5, 500, 5):
        run.fault_events.append(Event("pause", "injected", "n0", at_s * SECOND))
        run.fault_events.append(Event("pause", "undone", "n0", (at_s + 1) * SECOND))
    assert len(outages(run)) == 100
    assert took_s(run) < 10 * one_s


def test_without_faults_or_sends_there_is_no_outage() -> None:
    assert outages(history(*PLAIN, steps=False)) == ()
    assert outages(history()) == ()
    assert longest_gap_s(history()) == 0


times = st.floats(0, 30, allow_nan=False)
sent_lists = st.lists(st.tuples(times, st.floats(0, 3), st.sampled_from(Outcome)), min_size=1, max_size=20)


@given(sent_lists)
def test_the_gap_lies_between_its_bounds(sent: list[tuple[float, float, Outcome]]) -> None:
    outage = only(history(*((start, start + lasted, outcome) for start, lasted, outcome in sent)))
    assert 0 <= outage.lower_s <= outage.gap_s + 1e-9
    assert outage.upper_s is None or outage.gap_s <= outage.upper_s

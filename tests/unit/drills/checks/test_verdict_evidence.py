"""Each kind of missing evidence makes a run inconclusive, unless there is a violation."""

from __future__ import annotations

from dataclasses import replace

import pytest
from model_runs import INJECTED, REPLICAS, SECOND, TOPIC, faults, plain_run, send
from verdict_helpers import (
    ENOUGH,
    FAILED,
    INCONCLUSIVE,
    NOTHING_NEEDED,
    PASSED,
    doubts,
    verdict,
    with_message,
    without_message,
)

from rmqkit.drills.checks import Thresholds, judge
from rmqkit.errors import UsageError
from rmqkit.history import Event, History, Outcome, RangeRecord, ReadRecord
from rmqkit.report.overview import reasons

NO_EFFECT = Event("kill-leader", "no-effect", "n0", faults()[-1].at_ns)


def test_a_fault_without_a_failover_ends_when_it_is_undone() -> None:
    """If followers are killed, there is no election and no ``probe-acked`` event."""
    steps = [Event("kill", "injected", "n1", INJECTED), Event("kill", "undone", "n1", 15 * SECOND)]
    assert verdict(replace(plain_run(), faults=steps)).status is PASSED


def test_sends_are_counted_by_when_they_ended() -> None:
    run = plain_run()
    run = replace(run, sends=[*run.sends, send("during", Outcome.ACKNOWLEDGED, at_s=12.0, queue=0, offset=99)])
    run = with_message(run, "during")
    assert verdict(run).counts["acknowledged_during_fault"] == 1


def test_repeated_acknowledgements_of_one_message_count_once() -> None:
    run = plain_run(before=1)
    again = [send("a0", Outcome.ACKNOWLEDGED, at_s=2 + i / 10) for i in range(30)]
    after = [send("a0", Outcome.ACKNOWLEDGED, at_s=18 + i / 10) for i in range(30)]
    result = verdict(replace(run, sends=[*run.sends, *again, *after]))
    assert (result.status, doubts(result)) == (INCONCLUSIVE, {"too-little-traffic"})
    assert result.doubts[0].text == "only 1 messages acknowledged before the fault; 5 needed"
    numbers = result.counts
    assert [numbers[f"acknowledged_{when}_fault"] for when in ("before", "during", "after")] == [1, 0, 5]


def test_an_empty_run_never_passes() -> None:
    for thresholds in (ENOUGH, Thresholds(), NOTHING_NEEDED):
        result = judge(History(), thresholds)
        assert result.status is INCONCLUSIVE
        assert "nothing-acknowledged" in doubts(result)


def test_a_violation_outweighs_missing_evidence() -> None:
    """A lost message fails the run, however little was tested."""
    result = verdict(replace(without_message(plain_run(before=1), "a0", on="n0"), faults=[]))
    assert {"no-fault", "too-little-traffic"} <= doubts(result)
    assert result.status is FAILED


def test_an_incomplete_history_is_always_inconclusive() -> None:
    history = without_message(plain_run(), "a3", on="n1").history()
    history.incomplete = "the run was killed"
    result = judge(history, ENOUGH)
    assert result.status is INCONCLUSIVE
    assert result.doubts[0].text == "the history is incomplete: the run was killed"
    assert result.notes[0].text == "not counted: acknowledged-lost: n1 lacks 1 of 10 acknowledged messages"


# ---- which replicas were read


def test_a_replica_that_only_reported_its_offsets_was_not_read() -> None:
    history = plain_run(replicas=("n0", "n1")).history()
    history.add_range(RangeRecord("n2", TOPIC, 0, 0, 10, 99 * SECOND))
    result = judge(history, replace(ENOUGH, min_replicas=2))
    assert (result.status, doubts(result)) == (INCONCLUSIVE, {"reader-incomplete"})


@pytest.mark.parametrize("offsets", [{*range(10)}, {*range(11)} - {4}], ids=["the end", "one between"])
def test_a_reader_with_gaps_did_not_read_the_whole_replica(offsets: set[int]) -> None:
    """The missing part might change any verdict."""
    run = plain_run()
    log = [send.message_id for send in run.sends if send.outcome is Outcome.ACKNOWLEDGED]
    log.insert(4 if 10 in offsets else 10, "of-others")
    sends = [replace(send, queue=-1, offset=-1) for send in run.sends]
    reads = [ReadRecord(name, log[offset], TOPIC, 0, offset) for name in REPLICAS for offset in sorted(offsets)]
    for end, passes in ((11, False), (10, 10 not in offsets)):
        history = replace(run, sends=sends, reads=reads).history()
        for name in REPLICAS:
            history.add_range(RangeRecord(name, TOPIC, 0, 0, end, 99 * SECOND))
        result = judge(history, ENOUGH)
        assert (result.status is PASSED) == passes, result
        if not passes:
            assert doubts(result) == {"reader-incomplete"}
            assert result.doubts[0].examples == (f"{TOPIC} queue 0: {len(offsets & {*range(end)})} of {end}",)


def read_back(*replicas: str, peers: int) -> History:
    history = plain_run(before=20, after=20, replicas=replicas).history()
    for number in range(peers):
        history.add_peer(f"127.0.0.1:3{number}", "broker-a")
    return history


@pytest.mark.parametrize(
    ("replicas", "peers", "passes"),
    [(REPLICAS, 3, True), (("n0", "n1"), 3, False), (("n0",), 3, False), (("n0",), 0, True), (("n0",), 1, True)],
)
def test_by_default_every_replica_must_be_read(replicas: tuple[str, ...], peers: int, passes: bool) -> None:
    result = judge(read_back(*replicas, peers=peers))
    assert (result.status is PASSED) == passes, result
    if not passes:
        (doubt,) = result.doubts
        assert doubt.text == f"only {len(replicas)} replicas were read back; {peers} needed"


def test_fewer_replicas_may_be_requested() -> None:
    assert judge(read_back("n0", peers=3), Thresholds(min_replicas=1)).status is PASSED


# ---- messages deleted by retention


def trimmed(sends: int, *, to: int, on: tuple[str, ...], placed: bool = True) -> History:
    """Half of the sends precede the fault, and these replicas have deleted all offsets below ``to``."""
    run = plain_run(before=sends // 2, after=sends // 2)
    if not placed:
        run = replace(run, sends=[replace(send, queue=-1, offset=-1) for send in run.sends])
    history = run.with_reads([read for read in run.reads if read.replica not in on or read.offset >= to]).history()
    for replica in REPLICAS:
        history.add_range(RangeRecord(replica, TOPIC, 0, to if replica in on else 0, sends, 99 * SECOND, log_start=1))
    return history


@pytest.mark.parametrize(
    ("sends", "to", "on"),
    [
        pytest.param(1600, 1599, ("n1", "n2"), id="all but one on two of three"),
        pytest.param(200, 199, REPLICAS, id="all but one on all three"),
        pytest.param(200, 81, ("n0",), id="one too many before the fault on one"),
    ],
)
def test_deleted_messages_are_no_evidence(sends: int, to: int, on: tuple[str, ...]) -> None:
    result = judge(trimmed(sends, to=to, on=on))
    assert (result.status, doubts(result)) == (INCONCLUSIVE, {"too-much-trimmed"}), result
    left = max(0, sends // 2 - to)
    text = f"retention may have deleted {min(to, sends // 2)}, which leaves {left} to check"
    assert any(text in doubt.text for doubt in result.doubts)


def test_a_single_fault_without_effect_is_only_a_note() -> None:
    result = verdict(replace(plain_run(), faults=[*faults(), *faults(), NO_EFFECT]))
    assert "fault-without-effect" not in doubts(result)
    assert reasons(result)[-1] == "not tested: there is no sign that a broker or client noticed kill-leader of n0"


# ---- histories that cannot be judged


def test_a_time_that_is_out_of_range_is_an_error_of_the_user() -> None:
    with pytest.raises(UsageError, match="out of range"):
        verdict(plain_run().with_send("a3", end_ns=2**63 - 1, delay_ms=1000))


def test_too_many_replicas_are_an_error_of_the_user() -> None:
    with pytest.raises(UsageError, match="128 replicas; at most 127"):
        verdict(plain_run(replicas=tuple(f"n{number}" for number in range(128))))

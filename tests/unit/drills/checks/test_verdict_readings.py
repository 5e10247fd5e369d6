"""A message is only lost if the right replicas were read after it was acknowledged."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from model_runs import REPLICAS, SECOND, TOPIC, Run, plain_run, send
from verdict_helpers import ENOUGH, FAILED, INCONCLUSIVE, PASSED, doubts, kinds

from rmqkit.drills.checks import judge, lost_ids
from rmqkit.history import (
    COMMIT,
    HALF,
    History,
    Outcome,
    RangeRecord,
    ReadRecord,
    ReceiveRecord,
    load_history,
    save_history,
)

ACKED, UNKNOWN = Outcome.ACKNOWLEDGED, Outcome.UNKNOWN
OTHER = "U"


def asked(
    history: History, topic: str, *ids: str, by: Sequence[str] = REPLICAS, at_s: float = 60, end: int | None = None
) -> History:
    """Record the range that replicas reported for the topic's only queue, and the messages ``ids`` in it."""
    for name in by:
        length = len(ids) if end is None else end
        history.add_range(RangeRecord(name, topic, 0, 0, length, int(at_s * SECOND)))
        for offset, message_id in enumerate(ids):
            history.add_read(ReadRecord(name, message_id, topic, 0, offset))
    return history


def log_of(run: Run) -> list[str]:
    return [send.message_id for send in run.sends if send.outcome is ACKED and send.topic == TOPIC]


def with_other(*, topic: str = OTHER, at_s: float = 17.0) -> Run:
    """The plain run and one message of another topic."""
    run = plain_run()
    return replace(run, sends=[*run.sends, replace(send("x", ACKED, at_s=at_s, queue=0, offset=0), topic=topic)])


def test_messages_acknowledged_after_a_replica_was_read_are_not_lost() -> None:
    run = plain_run()
    late = send("late", ACKED, at_s=70, queue=0, offset=10)
    history = asked(replace(run, sends=[*run.sends, late]).history(), TOPIC, end=10)
    result = judge(history, ENOUGH)
    assert (result.status, doubts(result)) == (INCONCLUSIVE, {"read-too-early"}), result
    assert lost_ids(history) == ()
    again = asked(history, TOPIC, *log_of(run), by=["n1"], at_s=80)
    assert [finding.text for finding in judge(again, ENOUGH).violations] == [
        "acknowledged-lost: n1 lacks 1 of 11 acknowledged messages"
    ]


@pytest.mark.parametrize("count", [55, 64, 100])
def test_a_loss_is_found_on_the_last_of_many_replicas(count: int) -> None:
    *others, last = names = [f"n{number:03}" for number in range(count)]
    run = replace(plain_run(), reads=[], readers=dict.fromkeys(names, True))
    history = asked(asked(run.history(), TOPIC, *log_of(run), by=others), TOPIC, *log_of(run)[:-1], by=[last])
    assert [finding.text for finding in judge(history, ENOUGH).violations] == [
        f"acknowledged-lost: {last} lacks 1 of 10 acknowledged messages"
    ]


def test_a_late_retry_need_not_be_on_a_replica_read_before() -> None:
    """The unanswered attempt was stored and the retry was acknowledged, so the message is stored twice."""
    run = plain_run()
    late = send("unknown", ACKED, at_s=70, queue=0, offset=11)
    history = asked(replace(run, sends=[*run.sends, late]).history(), TOPIC, *log_of(run), "unknown")
    assert judge(history, ENOUGH).violations == ()
    again = asked(history, TOPIC, *log_of(run), "unknown", by=["n1"], at_s=80)
    assert kinds(judge(again, ENOUGH)) == {"misplaced"}


@pytest.mark.parametrize(("readers", "passes"), [((), False), (("n0", "n1"), False), (REPLICAS, True)])
def test_a_topic_must_have_been_read_from_every_replica(readers: tuple[str, ...], passes: bool) -> None:
    """If a topic was not read from a replica, its messages are neither present nor lost there."""
    history = asked(asked(with_other().history(), TOPIC, end=10), OTHER, "x", by=readers)
    result = judge(history, ENOUGH)
    assert result.violations == ()
    assert (result.status is PASSED) == passes, result
    if not passes:
        assert f"U was read back from {len(readers)} replicas only; 3 needed" in str(result)


def test_an_empty_topic_on_a_replica_is_a_loss() -> None:
    history = asked(asked(asked(with_other().history(), TOPIC, end=10), OTHER, "x", by=["n0", "n1"]), OTHER, by=["n2"])
    assert lost_ids(history) == ("x",)
    assert judge(history, ENOUGH).status is FAILED


def test_the_last_reading_of_a_replica_counts() -> None:
    run = plain_run()
    whole = asked(asked(run.history(), TOPIC, *log_of(run)), TOPIC, *log_of(run), at_s=90)
    assert judge(whole, ENOUGH).status is PASSED
    cut = asked(asked(run.history(), TOPIC, *log_of(run)), TOPIC, *log_of(run)[:8], at_s=90)
    assert (kinds(judge(cut, ENOUGH)), lost_ids(cut)) == ({"acknowledged-lost"}, ("b8", "b9"))


@pytest.mark.parametrize("gone", [["a0", "a1"], ["a3"], log_of(plain_run())], ids=["start", "middle", "all"])
def test_an_earlier_reading_does_not_hide_a_loss(gone: list[str], tmp_path: Path) -> None:
    run = plain_run()
    history = asked(run.history(), TOPIC, end=10)
    for name in REPLICAS:
        history.add_range(RangeRecord(name, TOPIC, 0, 0, 10, 90 * SECOND, reads_before=history.read_count))
        for read in run.reads:
            if read.replica == name and read.message_id not in gone:
                history.add_read(read)
    save_history(history, tmp_path / "saved")
    for each in (history, load_history(tmp_path / "saved")):
        assert (kinds(judge(each, ENOUGH)), lost_ids(each)) == ({"acknowledged-lost"}, tuple(gone))


@pytest.mark.parametrize("at_s", [5, 12], ids=["before", "during"])
def test_a_topic_that_was_not_read_after_the_fault_is_not_checked(at_s: float) -> None:
    history = asked(asked(with_other(at_s=2).history(), TOPIC, end=10), OTHER, "x", at_s=at_s)
    result = judge(history, ENOUGH)
    assert (result.status, doubts(result)) == (INCONCLUSIVE, {"read-before-fault"}), result
    assert "U was not read back from 3 replicas after the last fault" in str(result)
    assert judge(asked(history, OTHER, "x"), ENOUGH).status is PASSED


@pytest.mark.parametrize(("at_s", "result"), [(70, set()), (50, {"divergent"})])
def test_messages_stored_between_two_readings_are_no_divergence(at_s: float, result: set[str]) -> None:
    """The send timed out. The other replicas only lack the message if one had it before they were read."""
    history = asked(plain_run().history(), TOPIC, *log_of(plain_run()))
    asked(history, TOPIC, *log_of(plain_run()), "unknown", by=["n0"], at_s=at_s)
    asked(history, TOPIC, *log_of(plain_run()), "unknown", by=["n0"], at_s=80)
    assert kinds(judge(history, ENOUGH)) == result


@pytest.mark.parametrize(
    ("sent", "result"),
    [
        ([{"delay_ms": 60_000}], "delayed-lost"),
        ([{"transaction": HALF}, {"transaction": COMMIT}], "transaction-unresolved"),
    ],
)
def test_reading_again_later_gives_a_clear_verdict(sent: list[dict[str, Any]], result: str) -> None:
    """A delayed message was not due yet, or a half message had not been checked yet."""
    run = plain_run()
    more = [replace(send("x", UNKNOWN if "transaction" in item else ACKED, at_s=17), **item) for item in sent]
    more[0] = replace(more[0], outcome=ACKED)
    history = asked(replace(run, sends=[*run.sends, *more]).history(), TOPIC, *log_of(run))
    assert judge(history, ENOUGH).status is INCONCLUSIVE
    assert kinds(judge(asked(history, TOPIC, *log_of(run), at_s=600), ENOUGH)) == {result}


def test_messages_acknowledged_after_a_group_ended_are_not_lost() -> None:
    history = plain_run().history()
    for offset, message_id in enumerate(log_of(plain_run())[:9]):
        history.add_receive(ReceiveRecord("g/0", message_id, TOPIC, 0, offset, 50 * SECOND))
    history.add_consumer_end("g", drained=True, at_ns=int(16.01 * SECOND))
    result = judge(history, ENOUGH)
    assert (result.status, doubts(result)) == (INCONCLUSIVE, {"group-ended-early"}), result
    history.add_consumer_end("h", drained=True, at_ns=50 * SECOND)
    assert kinds(judge(history, ENOUGH)) == {"consumer-lost"}


@pytest.mark.parametrize(
    ("handed_s", "first", "deleted_on", "result"),
    [
        pytest.param(50, 0, (), {"vanished"}, id=""),
        pytest.param(70, 0, (), set(), id="later"),
        pytest.param(50, 3, ("n0", "n1", "n2"), {"vanished"}, id="older ones were deleted"),
        pytest.param(50, 11, ("n0",), {"vanished"}, id="deleted on one replica"),
        pytest.param(50, 11, ("n0", "n1", "n2"), set(), id="deleted"),
    ],
)
def test_a_received_message_must_be_on_some_replica(
    handed_s: int, first: int, deleted_on: tuple[str, ...], result: set[str]
) -> None:
    """The message was never acknowledged, but brokers only deliver committed messages."""
    history = asked(plain_run().history(), TOPIC, end=10)
    for replica in deleted_on:
        history.add_range(RangeRecord(replica, TOPIC, 0, first, max(first, 10), 60 * SECOND, log_start=1))
    history.add_receive(ReceiveRecord("g/0", "unknown", TOPIC, 0, 10, handed_s * SECOND))
    assert kinds(judge(history, ENOUGH)) == result
    assert lost_ids(history) == (("unknown",) if result else ())


def test_an_overwritten_log_is_detected_by_received_messages() -> None:
    """A retry stored the message again, but it is no longer at the offset from which it was delivered."""
    run = plain_run()
    again = send("unknown", ACKED, at_s=17, queue=0, offset=10)
    history = asked(replace(run, sends=[*run.sends, again]).history(), TOPIC, *log_of(run), "unknown")
    history.add_receive(ReceiveRecord("g/0", "unknown", TOPIC, 0, 10, 50 * SECOND))
    # This delivery comes just before the read-back, so the replicas may not show it yet.
    history.add_receive(ReceiveRecord("g/0", "unknown", TOPIC, 0, 11, 59 * SECOND))
    assert kinds(judge(history, ENOUGH)) == set()
    history.add_receive(ReceiveRecord("g/0", "unknown", TOPIC, 0, 5, 14 * SECOND))
    result = judge(history, ENOUGH)
    assert kinds(result) == {"misplaced"}
    assert "unknown: T queue 0 offset 5 holds b" in str(result)


def test_a_received_message_may_be_on_a_partly_read_replica() -> None:
    history = asked(replace(plain_run(), readers={"n0": True, "n1": True}).history(), TOPIC, end=10)
    history.add_receive(ReceiveRecord("g/0", "unknown", TOPIC, 0, 10, 50 * SECOND))
    assert kinds(judge(history, ENOUGH)) == set()


@pytest.mark.parametrize(("read", "result"), [(REPLICAS[:1], set()), (REPLICAS[:2], {"vanished"})])
def test_a_received_message_may_be_on_unread_replicas(read: tuple[str, ...], result: set[str]) -> None:
    history = asked(plain_run(replicas=read).history(), TOPIC, by=read, end=10)
    for number in range(len(REPLICAS)):
        history.add_peer(f"127.0.0.1:{number + 1}", "one")
    history.add_receive(ReceiveRecord("g/0", "unknown", TOPIC, 0, 10, 50 * SECOND))
    assert kinds(judge(history, ENOUGH)) == result

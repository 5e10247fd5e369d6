"""Rules about retention, committed offsets, delayed messages and transactions."""

from __future__ import annotations

from dataclasses import replace

import pytest
from model_runs import REPLICAS, SECOND, TOPIC, Run, plain_run, send

from rmqkit.drills.checks import Thresholds, Verdict, VerdictStatus, judge
from rmqkit.errors import UsageError
from rmqkit.history import (
    COMMIT,
    HALF,
    ROLLBACK,
    History,
    OffsetRecord,
    Outcome,
    RangeRecord,
    ReadRecord,
    ReceiveRecord,
    SendRecord,
)
from rmqkit.report.overview import reasons

PASSED, FAILED, INCONCLUSIVE = VerdictStatus.PASSED, VerdictStatus.FAILED, VerdictStatus.INCONCLUSIVE
ACKED, REFUSED, UNKNOWN = Outcome.ACKNOWLEDGED, Outcome.REFUSED, Outcome.UNKNOWN
ENOUGH = Thresholds(min_acked_before=5, min_acked_after=5, min_replicas=3)
LATE = 1000 * SECOND


def kinds(result: Verdict) -> tuple[list[str], list[str]]:
    return [finding.kind for finding in result.violations], [finding.kind for finding in result.doubts]


def held(history: History, first: int, *, on: tuple[str, ...] = REPLICAS, at_ns: int = LATE) -> History:
    """Return the history with the offset range that each replica reported."""
    for replica in on:
        history.add_range(RangeRecord(replica, TOPIC, 0, first, 10, at_ns, log_start=200 * first))
    return history


def cut(run: Run, first: int, *, on: tuple[str, ...]) -> Run:
    return run.with_reads([read for read in run.reads if read.replica not in on or read.offset >= first])


# ---- trimmed


def test_messages_deleted_by_retention_are_not_lost() -> None:
    run = cut(plain_run(before=8), 3, on=("n1",))
    assert kinds(judge(run.history(), ENOUGH))[0] == ["acknowledged-lost"]
    result = judge(held(run.history(), 3, on=("n1",)), ENOUGH)
    assert result.status is PASSED, result
    assert "trimmed: retention deleted 3 of 13 acknowledged messages on n1" in str(result)
    caveat = "3 of 13 acknowledged messages could not be checked, because of retention"
    assert str(result).startswith(f"verdict: PASSED ({caveat})\n")
    assert reasons(result) == [f"none of the 10 checked messages was lost; {caveat}"]


@pytest.mark.parametrize(("log_start", "lost"), [(0, 3), (1000, 3), (1001, 2), (1400, 1), (1401, 0)])
def test_a_message_is_only_deleted_if_the_log_begins_after_it(log_start: int, lost: int) -> None:
    run = cut(plain_run(before=8), 3, on=("n1",))
    history = replace(run, sends=[replace(send, log_position=1000 + 200 * send.offset) for send in run.sends]).history()
    history.add_range(RangeRecord("n1", TOPIC, 0, 3, 10, LATE, log_start))
    result = judge(history, ENOUGH)
    assert [(found.kind, found.count) for found in result.violations] == [("acknowledged-lost", lost)][:lost]
    assert result.counts.get("unchecked", 0) == 3 - lost
    assert any(note.kind == "queue-start-lost" for note in result.notes) is (lost > 0)


def test_without_an_offset_in_the_receipt_other_replicas_show_what_was_deleted() -> None:
    run = plain_run(before=8)
    hidden = replace(run, sends=[replace(send, queue=-1, offset=-1) for send in run.sends])
    one = held(cut(hidden, 3, on=("n1",)).history(), 3, on=("n1",))
    assert judge(one, ENOUGH).status is PASSED
    every = held(cut(hidden, 3, on=REPLICAS).history(), 3)
    result = judge(every, ENOUGH)
    assert (result.status, set(kinds(result)[1])) == (INCONCLUSIVE, {"possibly-trimmed"})


@pytest.mark.parametrize(("first_in_queue_0", "lost"), [(0, [("acknowledged-lost", 10)]), (10, [])])
def test_without_offsets_in_receipts_an_older_message_disproves_retention(
    first_in_queue_0: int, lost: list[tuple[str, int]]
) -> None:
    history = History()
    first = {("n2", 0): first_in_queue_0, ("n2", 1): 10}
    for number in range(40):
        offset, queue = divmod(number, 2)
        at_ns = (number + 1) * SECOND
        history.add_send(SendRecord(f"m-{number}", TOPIC, at_ns, at_ns + 1, ACKED, -1, -1, "", ""))
        for replica in REPLICAS:
            if offset >= first.get((replica, queue), 0):
                history.add_read(ReadRecord(replica, f"m-{number}", TOPIC, queue, offset, True))
    for replica in REPLICAS:
        for queue in (0, 1):
            history.add_range(RangeRecord(replica, TOPIC, queue, first.get((replica, queue), 0), 20, LATE, 4096))
        history.add_read_end(replica, reached_end=True)
    result = judge(history, Thresholds(min_acked_before=0, min_acked_after=0, fault_required=False))
    assert [(found.kind, found.count) for found in result.violations if found.kind != "divergent"] == lost
    assert result.status is (FAILED if lost else PASSED)


@pytest.mark.parametrize("read", [True, False])
def test_a_group_that_missed_deleted_messages_is_inconclusive(read: bool) -> None:
    """The same holds if the replica that deleted the message was not read to its end."""
    whole = plain_run(before=8)
    history = held(cut(whole, 3, on=("n1",)).history(), 3, on=("n1",))
    history.add_read_end("n1", reached_end=read)
    for number, item in enumerate(item for item in whole.reads if item.replica == "n0" and item.offset >= 3):
        history.add_receive(ReceiveRecord("g/0", item.message_id, TOPIC, 0, item.offset, (30 + number) * SECOND))
    history.add_consumer_end("g", drained=True)
    result = judge(history, ENOUGH)
    assert result.status is INCONCLUSIVE, result
    assert "trimmed-before-delivery" in kinds(result)[1]


# ---- committed offsets


def committed(*answers: tuple[int, int, int], deliberate: int = -1) -> History:
    """Return a passing run with offsets (asked at, answered at, offset). The one at index ``deliberate`` is a reset."""
    history = plain_run().history()
    for number, (start, end, offset) in enumerate(answers):
        history.add_offset(OffsetRecord("g", TOPIC, 0, offset, start, end, deliberate=number == deliberate))
    return history


def test_a_committed_offset_must_not_move_back_unless_allowed() -> None:
    history = committed((1, 2, 5), (3, 4, 7), (5, 6, 6))
    result = judge(history, ENOUGH)
    assert [(finding.kind, finding.examples) for finding in result.violations] == [
        ("offset-moved-back", ("T queue 0: 6 after 7",))
    ]
    assert result.counts["committed_offsets"] == 3
    allowed = judge(history, replace(ENOUGH, offsets_may_move_back=True))
    assert allowed.status is PASSED
    assert "offset-moved-back" in [note.kind for note in allowed.notes]


def test_offsets_of_overlapping_requests_are_not_compared() -> None:
    assert judge(committed((1, 4, 7), (2, 5, 6)), ENOUGH).status is PASSED


def test_after_a_reset_offsets_count_from_the_new_value() -> None:
    history = committed((1, 2, 7), (3, 4, 0), (5, 6, 2), deliberate=1)
    assert judge(history, ENOUGH).status is PASSED
    again = committed((1, 2, 7), (3, 4, 3), (5, 6, 2), deliberate=1)
    assert kinds(judge(again, ENOUGH))[0] == ["offset-moved-back"]


@pytest.mark.parametrize(
    "in_flight",
    [(3, 4, 0), (2, 6, 7), (4, 9, 7)],
    ids=["shows it before the reset is over", "began before", "came later"],
)
def test_offsets_read_during_a_reset_are_not_compared(in_flight: tuple[int, int, int]) -> None:
    assert judge(committed((1, 2, 7), (2, 8, 0), in_flight, (10, 11, 1), deliberate=1), ENOUGH).status is PASSED


# ---- delays


def late(outcome: Outcome = ACKED) -> SendRecord:
    """Return a send at 10 s with a delay of 5 s."""
    return replace(send("late", outcome, at_s=10.0, queue=4, offset=0), delay_ms=5000)


def with_late(*, read_ns: int, is_stored: bool) -> History:
    run = plain_run()
    reads = [ReadRecord(replica, "late", TOPIC, 0, 10) for replica in REPLICAS] if is_stored else []
    return held(Run([*run.sends, late()], [*run.reads, *reads], run.readers, run.faults).history(), 0, at_ns=read_ns)


@pytest.mark.parametrize(("read_s", "result"), [(49, INCONCLUSIVE), (51, FAILED)])
def test_a_retried_delayed_message_is_due_later(read_s: int, result: VerdictStatus) -> None:
    """The first attempt may not have been stored. The one acknowledged at 35 s is due at 40 s."""
    run = plain_run()
    again = replace(late(), start_ns=20 * SECOND, end_ns=35 * SECOND)
    sends = [*run.sends, replace(late(UNKNOWN), queue=-1, offset=-1), again]
    history = held(Run(sends, run.reads, run.readers, run.faults).history(), 0, at_ns=read_s * SECOND)
    assert judge(history, ENOUGH).status is result


def test_a_message_with_an_unknown_delay_is_not_called_lost() -> None:
    run = plain_run()
    sends = [*run.sends, replace(late(), delay_ms=-1)]
    result = judge(held(Run(sends, run.reads, run.readers, run.faults).history(), 0), ENOUGH)
    assert (result.status, set(kinds(result)[1])) == (INCONCLUSIVE, {"delayed-pending"})


@pytest.mark.parametrize(("after_s", "early"), [(4.9, True), (4.99, False), (5.0, False), (60.0, False)])
def test_a_delayed_message_must_not_arrive_early(after_s: float, early: bool) -> None:
    history = with_late(read_ns=LATE, is_stored=True)
    at_ns = late().start_ns + int(after_s * SECOND)
    history.add_receive(ReceiveRecord("g/0", "late", TOPIC, 0, 10, at_ns))
    history.add_consumer_end("g", drained=False)
    assert kinds(judge(history, ENOUGH))[0] == (["delayed-early"] if early else [])


# ---- transactions


def transaction(*steps: tuple[str, Outcome], seen: bool, read_ns: int = LATE) -> History:
    """A good run with one transactional message of these steps, on all replicas or on none."""
    run = plain_run()
    rows = [replace(send("tx", what, at_s=16.0 + n), transaction=name) for n, (name, what) in enumerate(steps)]
    reads = [ReadRecord(replica, "tx", TOPIC, 0, 10) for replica in REPLICAS] if seen else []
    history = Run([*run.sends, *rows], [*run.reads, *reads], run.readers, run.faults).history()
    return held(history, 0, at_ns=read_ns)


@pytest.mark.parametrize(
    ("steps", "seen", "violations", "doubts"),
    [
        ([(HALF, ACKED), (COMMIT, ACKED)], True, [], []),
        ([(HALF, ACKED), (COMMIT, ACKED)], False, ["acknowledged-lost"] * 3, []),
        ([(HALF, ACKED), (COMMIT, UNKNOWN)], True, [], []),
        ([(HALF, ACKED), (COMMIT, UNKNOWN)], False, ["transaction-unresolved"], []),
        ([(HALF, ACKED), (COMMIT, REFUSED)], False, ["transaction-unresolved"], []),
        ([(HALF, ACKED), (COMMIT, REFUSED), (COMMIT, ACKED)], True, [], []),
        ([(HALF, ACKED), (ROLLBACK, ACKED)], False, [], []),
        ([(HALF, ACKED), (ROLLBACK, ACKED)], True, ["phantom"], []),
        ([(HALF, ACKED), (ROLLBACK, UNKNOWN)], False, [], []),
        ([(HALF, ACKED)], False, [], ["transaction-pending"]),
        ([(HALF, ACKED)], True, [], []),
        ([(HALF, UNKNOWN)], False, [], []),
        ([(HALF, REFUSED)], False, [], []),
        ([(HALF, REFUSED)], True, ["phantom"], []),
    ],
)
def test_every_half_message_must_be_committed_or_rolled_back(
    steps: list[tuple[str, Outcome]], seen: bool, violations: list[str], doubts: list[str]
) -> None:
    assert kinds(judge(transaction(*steps, seen=seen), ENOUGH)) == (violations, doubts)


@pytest.mark.parametrize(
    ("commits", "copies", "result"), [(1, 2, ["duplicated"] * 3), (2, 2, []), (2, 3, ["duplicated"] * 3)]
)
def test_repeated_commits_may_store_a_message_repeatedly(commits: int, copies: int, result: list[str]) -> None:
    """The leader dies before it answers the first commit, and its successor checks the transaction."""
    steps = [(COMMIT, UNKNOWN)] * (commits - 1)
    history = transaction((HALF, ACKED), *steps, (COMMIT, ACKED), seen=True)
    for replica in REPLICAS:
        for copy in range(1, copies):
            history.add_read(ReadRecord(replica, "tx", TOPIC, 0, 10 + copy))
    assert kinds(judge(history, ENOUGH)) == (result, [])


def test_rolled_back_messages_are_no_evidence() -> None:
    """A rolled-back message cannot be lost."""
    run = plain_run(before=1, after=1)
    steps = [(f"x{n}", at, step) for n in range(9) for at in (2.0, 17.0) for step in (HALF, ROLLBACK)]
    rows = [replace(send(f"{name}-{at}", ACKED, at_s=at), transaction=step) for name, at, step in steps]
    result = judge(replace(run, sends=[*run.sends, *rows]).history(), ENOUGH)
    assert (result.status, kinds(result)[1]) == (INCONCLUSIVE, ["too-little-traffic"] * 2)


def test_a_rolled_back_message_that_is_found_is_a_phantom() -> None:
    (phantom,) = judge(transaction((HALF, ACKED), (ROLLBACK, ACKED), seen=True), ENOUGH).violations
    assert phantom.text == "phantom: 1 message found that should not exist (0 never sent, 0 refused, 1 rolled back)"


def test_an_unknown_transaction_step_is_refused() -> None:
    with pytest.raises(UsageError, match="a send has the unknown transaction step 'haf'"):
        judge(transaction(("haf", ACKED), seen=False))


# ---- clocks


def test_a_violation_comes_with_advice() -> None:
    text = str(judge(cut(plain_run(), 3, on=("n1",)).history(), ENOUGH))
    assert "      → to see where they are, run `rmqkit report -v DIR`" in text

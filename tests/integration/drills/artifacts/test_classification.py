"""Classifying a lost message by what each replica has of it."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from rmqkit.cluster.replication import CONTROLLER
from rmqkit.drills.artifacts.locate import (
    ADVICE,
    LocationReport,
    LogEntryLocation,
    MessageLocation,
    MessageState,
    ReplicaView,
    SendInfo,
    classify,
    find_deliveries,
    find_sends,
)
from rmqkit.drills.checks import judge, lost_ids
from rmqkit.history import History, Outcome, RangeRecord, ReadRecord, ReceiveRecord, SendRecord

ENTRY = LogEntryLocation(index=7, term=2, position=900, queue=1, offset=3, committed=True, dispatched=True)
UNCOMMITTED = replace(ENTRY, committed=False, dispatched=False)
UNSURE = replace(ENTRY, committed=None, dispatched=False)
UNDISPATCHED = replace(ENTRY, dispatched=False)


def has(entry: LogEntryLocation = ENTRY, *, served: bool | None = True, leads: bool = False) -> ReplicaView:
    return ReplicaView(
        "?", (entry,), served=served, found_by_key=served, leads=leads, extent="entries 0 to 9 of term 2"
    )


def lacks(*, served: bool | None = False, leads: bool = False, trimmed: bool = False) -> ReplicaView:
    return ReplicaView(
        "?", served=served, found_by_key=served, leads=leads, trimmed=trimmed, extent="entries 0 to 4 of term 2"
    )


DOWN_WITH = has(UNSURE, served=None)
DOWN_WITHOUT = lacks(served=None)
GONE = ReplicaView("?", read_error="the cluster is attached to", query_error="refused")
ONLY_ASKED_HAS = ReplicaView("?", read_error="the cluster is attached to", served=True, found_by_key=True)
ONLY_ASKED_LACKS = ReplicaView("?", read_error="the cluster is attached to", served=False, found_by_key=False)


def named(views: list[ReplicaView]) -> list[ReplicaView]:
    return [replace(view, peer=f"n{number}") for number, view in enumerate(views)]


@pytest.mark.parametrize(
    ("views", "kind", "peers", "why"),
    [
        ([lacks(), lacks(), lacks()], MessageState.DATA_LOSS, (), "no replica's log has it"),
        ([has(), lacks(), lacks()], MessageState.DATA_LOSS, (), "only n0 still has it"),
        ([DOWN_WITH, lacks(), lacks()], MessageState.DATA_LOSS, (), "only n0 still has it"),
        ([lacks(), lacks(), GONE], MessageState.DATA_LOSS, (), "n2 could not be read; it needs 2 of 3"),
        ([has(UNCOMMITTED), has(UNCOMMITTED), lacks()], MessageState.MISSING_ON_SOME, ("n2",), "n0, n1 have it"),
        ([has(UNCOMMITTED, served=False)] * 3, MessageState.DATA_LOSS, (), "not committed"),
        ([has(), has(), lacks()], MessageState.MISSING_ON_SOME, ("n2",), "n0, n1 have it, but not n2"),
        (
            [has(), has(), lacks(leads=True)],
            MessageState.MISSING_ON_SOME,
            ("n2",),
            "n2 is the leader, so consumers do not get it",
        ),
        ([has(), has(), DOWN_WITHOUT], MessageState.MISSING_ON_SOME, ("n2",), "but not n2"),
        ([has(), lacks(), GONE], MessageState.UNDECIDED, ("n2",), "n2 neither answered nor could be read"),
        ([lacks(), GONE, GONE], MessageState.UNDECIDED, ("n1", "n2"), "may have it"),
        ([GONE, GONE, GONE], MessageState.UNDECIDED, ("n0", "n1", "n2"), "may have it"),
        ([DOWN_WITH, DOWN_WITH, DOWN_WITH], MessageState.UNDECIDED, ("n0", "n1", "n2"), "not known to be committed"),
        (
            [has(UNDISPATCHED, served=False, leads=True), has(), has()],
            MessageState.NOT_DISPATCHED,
            ("n0",),
            "asks the leader",
        ),
        (
            [has(leads=True), has(UNDISPATCHED, served=False), has()],
            MessageState.NOT_DISPATCHED,
            ("n1",),
            "only miss it if one of them",
        ),
        (
            [has(ENTRY, served=False, leads=True), has(), has()],
            MessageState.NOT_DISPATCHED,
            ("n0",),
            "would not deliver it",
        ),
        ([lacks(trimmed=True)] * 3, MessageState.TRIMMED, ("n0", "n1", "n2"), "the queue and the log start after it"),
        ([has(), has(), lacks(trimmed=True)], MessageState.TRIMMED, ("n2",), "deleted by retention"),
        ([lacks(trimmed=True), lacks(), lacks()], MessageState.DATA_LOSS, (), "no replica's log has it"),
        ([has(), has(), has()], MessageState.PRESENT, (), "would deliver it"),
        ([has(), has(), GONE], MessageState.PRESENT, (), "every replica that could be checked"),
        ([ONLY_ASKED_HAS] * 3, MessageState.PRESENT, (), "would deliver it"),
        ([ONLY_ASKED_LACKS] * 3, MessageState.UNDECIDED, ("n0", "n1", "n2"), "may have it"),
        ([has()], MessageState.PRESENT, (), ""),
        ([has(), replace(has(), found_by_key=False)], MessageState.PRESENT, (), "not found by its key on n1"),
        ([lacks()], MessageState.DATA_LOSS, (), "it needs 1 of 1 replicas"),
    ],
)
def test_each_pattern_of_evidence_has_its_kind(
    views: list[ReplicaView], kind: MessageState, peers: tuple[str, ...], why: str
) -> None:
    place = classify("m", named(views))
    assert (place.kind, place.peers) == (kind, peers), place.why
    assert why in place.why


def test_a_minority_without_the_leader_keeps_no_message() -> None:
    assert classify("m", named([has(leads=True), lacks()]), mode=CONTROLLER).kind is MessageState.MISSING_ON_SOME
    assert classify("m", named([has(), lacks(leads=True)]), mode=CONTROLLER).kind is MessageState.DATA_LOSS
    assert classify("m", named([has(), lacks()]), mode=CONTROLLER).kind is MessageState.DATA_LOSS


def test_a_deliverable_message_not_received_was_missed_by_the_consumer() -> None:
    views = named([has(), has(), has()])
    assert classify("m", views, was_received=False).kind is MessageState.CONSUMER_MISSED
    assert classify("m", views, was_received=True).kind is MessageState.PRESENT
    assert classify("m", views, was_received=None).kind is MessageState.PRESENT
    assert classify("m", named([lacks()] * 3), was_received=False).kind is MessageState.DATA_LOSS


def places() -> LocationReport:
    send = SendInfo("acknowledged", "T", 1, 3, "127.0.0.1:10911")
    lost = classify("m1", named([lacks(leads=True), DOWN_WITH, GONE, lacks(), lacks()]), send=send)
    behind = classify("m2", named([has(leads=True), has(), lacks()]))
    return LocationReport((lost, behind), left_out=3)


def test_the_text_explains_location_and_advice() -> None:
    queued = "in its consume queue 1 at offset 3"
    everything = f"entry 7 of term 2 at byte 900, committed, {queued}; a pull returns it; found by its key"
    assert str(places()).splitlines() == [
        "data loss: 1 of 2 messages searched for",
        ("  m1: data loss: only n1 still has it; n2 could not be read; it needs 3 of 5 replicas to survive"),
        "    result of the send: acknowledged by 127.0.0.1:10911, T queue 1 offset 3",
        "    n0 (leads): not in its log (entries 0 to 4 of term 2); a pull does not return it; not found by its key",
        "    n1: entry 7 of term 2 at byte 900, not known to be committed, not in its consume queue 1 at offset 3",
        "    n2: its files were not read (the cluster is attached to); no answer (refused)",
        "    n3: not in its log (entries 0 to 4 of term 2); a pull does not return it; not found by its key",
        "    n4: not in its log (entries 0 to 4 of term 2); a pull does not return it; not found by its key",
        (
            "  What to do: the group continues without it, so send it again. If the files of a stopped peer still"
            " have it, copy them before that peer starts: a follower removes everything that its leader does not have"
        ),
        "lost on some replicas: 1 of 2 messages searched for",
        "  m2: lost on n2: n0, n1 have it, but not n2",
        "    result of the send: not in the history",
        f"    n0 (leads): {everything}",
        f"    n1: {everything}",
        "    n2: not in its log (entries 0 to 4 of term 2); a pull does not return it; not found by its key",
        f"  What to do: {ADVICE[MessageState.MISSING_ON_SOME]}",
        "Not searched for: 3 more messages",
    ]


def test_messages_without_an_answer_are_counted() -> None:
    unasked = replace(has(), served=None, found_by_key=None, query_error="not asked")
    report = LocationReport(
        tuple(classify(f"m{n}", named(views)) for n, views in enumerate(([has()] * 3, [unasked] * 3)))
    )
    assert (report.of(MessageState.PRESENT), report.as_dict()["unanswered"]) == (("m0", "m1"), 1)
    assert report.lines()[-1] == "No broker was queried or answered for 1 message: rely on the store files"
    assert sum(line.endswith("; no answer (not asked)") for line in report.lines()) == 3


def test_the_json_contains_all_details() -> None:
    plain = json.loads(json.dumps(places().as_dict()))
    assert plain["kinds"] == {"data loss": 1, "lost on some replicas": 1}
    assert (plain["unanswered"], plain["not_searched"]) == (0, 3)
    assert plain["messages"][0]["replicas"][1]["log"][0]["position"] == 900
    assert plain["messages"][0]["send"]["offset"] == 3
    assert {"read_error", "query_error", "found_by_key"} <= plain["messages"][0]["replicas"][0].keys()
    assert LocationReport.from_dict(plain) == places()


def test_every_kind_has_its_advice() -> None:
    for kind in MessageState:
        place = MessageLocation("m", kind, ("n1",), "so", None, ())
        assert "What to do: " in str(LocationReport((place,)))


# ---- evidence from the history ---------------------------------------------------------------------------------------


def history() -> History:
    run = History()
    rows = [
        ("run-1-1", Outcome.ACKNOWLEDGED, 0, 5, ""),
        ("run-1-2", Outcome.UNKNOWN, -1, -1, "no answer"),
        ("run-1-2", Outcome.ACKNOWLEDGED, 1, 6, ""),
        ("run-1-2", Outcome.UNKNOWN, -1, -1, "no answer"),
        ("run-2-1", Outcome.REFUSED, -1, -1, "14 SERVICE_NOT_AVAILABLE"),
        ("AC110001000018B4AAC20000000000FF", Outcome.ACKNOWLEDGED, 2, 7, ""),
    ]
    for message_id, outcome, queue, offset, reason in rows:
        run.add_send(SendRecord(message_id, "T", 0, 1, outcome, queue, offset, "a:1", reason))
    return run


def test_the_outcome_of_the_send_is_shown() -> None:
    ids = ["run-1-2", "run-2-1", "AC110001000018B4AAC20000000000FF", "never sent"]
    assert find_sends(history(), ids) == {
        "run-1-2": {"T": SendInfo("acknowledged", "T", 1, 6, "a:1")},
        "run-2-1": {"T": SendInfo("refused", "T", -1, -1, "a:1", "14 SERVICE_NOT_AVAILABLE")},
        "AC110001000018B4AAC20000000000FF": {"T": SendInfo("acknowledged", "T", 2, 7, "a:1")},
    }


@pytest.mark.parametrize("again", [Outcome.REFUSED, Outcome.UNKNOWN])
def test_an_acknowledgement_outweighs_a_later_failure(again: Outcome) -> None:
    """The native driver reports no offset."""
    run = History()
    sent = SendRecord("m", "T", 0, 1, Outcome.ACKNOWLEDGED, -1, -1, "a:1", "")
    run.add_send(sent)
    run.add_send(replace(sent, outcome=again, reason="no answer"))
    assert find_sends(run, ["m"]) == {"m": {"T": SendInfo("acknowledged", "T", -1, -1, "a:1")}}
    run.add_send(replace(sent, queue=2, offset=7))
    run.add_send(replace(sent, outcome=again, reason="no answer"))
    assert find_sends(run, ["m"]) == {"m": {"T": SendInfo("acknowledged", "T", 2, 7, "a:1")}}


def test_received_messages_are_shown() -> None:
    run = history()
    assert find_deliveries(run, ["run-1-1"]) is None
    run.add_receive(ReceiveRecord("g/0", "run-1-1", "T", 0, 5, 9))
    run.add_receive(ReceiveRecord("g/0", "run-1-1", "T", -1, -1, 10))  # redelivered from the retry topic
    assert find_deliveries(run, ["run-1-1", "run-1-2"]) == {"run-1-1": {"T": SendInfo("", "T", 0, 5)}}


def test_all_lost_ids_are_returned() -> None:
    run = History()
    for number in range(40):
        run.add_send(SendRecord(f"r-{number}", "T", 0, 1, Outcome.ACKNOWLEDGED, 0, number, "a:1", ""))
    for replica, count in (("n0", 40), ("n1", 15), ("n2", 0)):
        for number in range(count):
            run.add_read(ReadRecord(replica, f"r-{number}", "T", 0, number))
        run.add_read_end(replica, reached_end=replica != "n2")
    assert lost_ids(run) == tuple(sorted(f"r-{number}" for number in range(15, 40)))
    run.add_consumer_end("g", drained=True)
    for number in range(1, 40):
        run.add_receive(ReceiveRecord("g/0", f"r-{number}", "T", 0, number, number))
    assert lost_ids(run) == tuple(sorted([*(f"r-{number}" for number in range(15, 40)), "r-0"]))
    assert lost_ids(History()) == ()


def history_with_trimmed_messages(lost: str, *, trimmed: int) -> History:
    """n1 has lost one message, and has deleted those before its first offset."""
    run = History()
    for number in range(trimmed + 20):
        run.add_send(SendRecord(f"r-{number}", "T", 0, 1, Outcome.ACKNOWLEDGED, 0, number, "a:1", ""))
        for replica in ("n0", "n1"):
            if replica == "n0" or (number >= trimmed and f"r-{number}" != lost):
                run.add_read(ReadRecord(replica, f"r-{number}", "T", 0, number))
    for replica, first in (("n0", 0), ("n1", trimmed)):
        run.add_range(RangeRecord(replica, "T", 0, first, trimmed + 20, 9, log_start=200 * first))
        run.add_read_end(replica, reached_end=True)
    return run


def count_lost(history: History) -> int:
    """Return the total number of messages that the verdict counts as lost."""
    return sum(finding.count for finding in judge(history).violations if finding.kind.endswith("-lost"))


def test_messages_deleted_by_retention_are_not_lost() -> None:
    run = history_with_trimmed_messages("r-160", trimmed=150)
    assert lost_ids(run) == ("r-160",)
    assert count_lost(run) == 1


@pytest.mark.parametrize(("read_s", "lost"), [(20, ()), (26, ("late",))])
def test_delayed_messages_not_due_yet_are_not_lost(read_s: int, lost: tuple[str, ...]) -> None:
    run = History()
    second = 1_000_000_000
    run.add_send(
        SendRecord("late", "T", 10 * second, 11 * second, Outcome.ACKNOWLEDGED, 4, 0, "a:1", "", delay_ms=5000)
    )
    run.add_range(RangeRecord("n0", "T", 0, 0, 0, read_s * second))
    run.add_read_end("n0", reached_end=True)
    run.add_consumer_end("g", drained=True, at_ns=read_s * second)
    assert lost_ids(run) == lost
    assert count_lost(run) == 2 * len(lost)

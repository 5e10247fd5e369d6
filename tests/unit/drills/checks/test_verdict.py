"""Special cases of the violations that replicas can show, and how they are reported. See also ``test_rules``."""

from __future__ import annotations

from dataclasses import replace

import pytest
from model_runs import REPLICAS, SECOND, TOPIC, plain_run, send
from verdict_helpers import ENOUGH, INCONCLUSIVE, NOTHING_NEEDED, PASSED, kinds, verdict, with_message, without_message

from rmqkit.drills.checks import judge, lost_ids
from rmqkit.history import History, Outcome, RangeRecord, ReadRecord, ReceiveRecord

ACKED = Outcome.ACKNOWLEDGED


def test_a_good_run_with_enough_evidence_passes() -> None:
    result = verdict(plain_run())
    assert result.status is PASSED
    assert result.exit_code == 0
    assert (result.violations, result.doubts) == ((), ())
    assert result.counts == {
        "sent": 12,
        "acknowledged": 10,
        "refused": 1,
        "unknown": 1,
        "acknowledged_before_fault": 5,
        "acknowledged_during_fault": 0,
        "acknowledged_after_fault": 5,
        "replicas": 3,
        "read": 30,
    }


# ---- violations


def test_the_verdict_says_how_long_before_a_power_failure_lost_messages_were_acknowledged() -> None:
    run = plain_run()
    for lost in ("a2", "a4", "b6"):
        run = without_message(run, lost, on="n1")
    result = verdict(replace(run, faults=[replace(event, kind="power-cut") for event in run.faults]))
    assert [(note.text, note.examples) for note in result.notes if note.kind == "lost-at-power-cut"] == [
        ("1 lost message had been acknowledged after the last power failure", ("b6",)),
        ("2 lost messages had been acknowledged up to 20 ms before the power failure of n0", ("a2: 20 ms", "a4: 0 ms")),
    ]


def test_nothing_is_lost_on_a_partly_read_replica() -> None:
    run = without_message(plain_run(), "a3", on="n1")
    result = verdict(replace(run, readers={**run.readers, "n1": False}))
    assert kinds(result) == set()
    assert result.status is INCONCLUSIVE


@pytest.mark.parametrize(("examples", "lost"), [((TOPIC, "U"), 0), (("U",), 1), ((), 2)])
@pytest.mark.parametrize("placed", [False, True], ids=["no places", "messages"])
def test_an_id_that_was_sent_to_two_topics_must_be_on_both(examples: tuple[str, ...], lost: int, placed: bool) -> None:
    run, places = plain_run(), {TOPIC: 10, "U": 0}
    known = [{"queue": 0, "offset": offset} if placed else {} for offset in places.values()]
    twice = [replace(send("x", ACKED, at_s=17, **item), topic=topic) for topic, item in zip(places, known, strict=True)]
    reads = [ReadRecord(replica, "x", topic, 0, places[topic]) for replica in REPLICAS for topic in examples]
    run = replace(run, sends=[*run.sends, *twice], reads=[*run.reads, *reads])
    result = verdict(run)
    assert [(item.kind, item.count) for item in result.violations] == [("acknowledged-lost", lost)] * (3 if lost else 0)
    assert lost_ids(run.history()) == (("x",) if lost else ())


def test_a_group_must_receive_an_id_from_both_topics() -> None:
    history = History()
    for topic in (TOPIC, "U"):
        history.add_send(replace(send("x", ACKED, at_s=1), topic=topic))
        history.add_read(ReadRecord("n0", "x", topic, 0, 0))
    history.add_read_end("n0", reached_end=True)
    history.add_receive(ReceiveRecord("g/0", "x", TOPIC, -1, -1, 2 * SECOND))
    history.add_consumer_end("g", drained=True)
    assert kinds(judge(history, NOTHING_NEEDED)) == {"consumer-lost"}
    history.add_receive(ReceiveRecord("g/0", "x", "U", -1, -1, 2 * SECOND))
    assert judge(history, NOTHING_NEEDED).status is PASSED


def test_the_count_of_the_note_is_the_number_of_recovered_messages() -> None:
    run = plain_run()
    run = replace(run, sends=[*run.sends, send("another", Outcome.UNKNOWN, at_s=11.5)])
    assert [(note.kind, note.count) for note in verdict(run).notes] == [("recovered", 0)]
    both = with_message(with_message(run, "unknown"), "another", offset=100)
    assert [(note.kind, note.count) for note in verdict(both).notes] == [("recovered", 2)]


@pytest.mark.parametrize("message_id", ["unknown", "other", ""])
def test_a_message_missing_on_one_replica_is_divergence(message_id: str) -> None:
    """Two replicas of one log must not differ, whoever sent the message."""
    result = verdict(with_message(plain_run(), message_id, on=("n0", "n1")))
    (divergent,) = result.violations
    assert divergent.kind == "divergent"
    assert divergent.examples[0].endswith(" / nothing on n2")


@pytest.mark.parametrize(
    ("end", "read_s", "result"),
    [(10, 90, set()), (11, 90, {"divergent"}), (10, 99, {"divergent"})],
    ids=["came later", "was there", "was shown before"],
)
def test_messages_stored_after_a_replica_was_read_are_no_divergence(end: int, read_s: int, result: set[str]) -> None:
    """An abandoned request reaches the broker when the network is repaired."""
    history = with_message(plain_run(), "unknown", on=("n1", "n2"), offset=10).history()
    history.add_range(RangeRecord("n0", "T", 0, 0, end, read_s * SECOND))
    for replica in ("n1", "n2"):
        history.add_range(RangeRecord(replica, "T", 0, 0, 11, 95 * SECOND))
    assert kinds(judge(history, ENOUGH)) == result


def test_a_late_copy_of_a_retried_message_is_no_divergence() -> None:
    """A request times out and its retry is acknowledged. Then the first request arrives, too."""
    run = plain_run()
    run = replace(run, sends=[*run.sends, send("a3", Outcome.UNKNOWN, at_s=0.5)])
    history = with_message(run, "a3", on=("n1", "n2"), offset=10).history()
    for replica, end, read_s in (("n0", 10, 90), ("n1", 11, 95), ("n2", 11, 95)):
        history.add_range(RangeRecord(replica, "T", 0, 0, end, read_s * SECOND))
    assert judge(history, ENOUGH).status is PASSED


# ---- output


def test_the_text_shows_every_finding_with_examples() -> None:
    text = str(verdict(replace(without_message(plain_run(), "a3", on="n1"), faults=[])))
    assert text.splitlines()[:3] == [
        "verdict: FAILED",
        "  ✗ acknowledged-lost: n1 lacks 1 of 10 acknowledged messages",
        "      a3",
    ]
    assert "  ? no fault was recorded, so nothing was tested" in text
    assert "  · recovered: the brokers stored 0 of 1 send with an unknown outcome" in text


def test_at_most_ten_examples_are_shown() -> None:
    run = plain_run(before=30)
    (lost,) = verdict(run.with_reads([r for r in run.reads if r.replica != "n1" or r.message_id[0] != "a"])).violations
    assert (lost.count, len(lost.examples)) == (30, 10)


def test_the_json_has_the_same_findings() -> None:
    result = verdict(without_message(plain_run(), "a3", on="n1"))
    plain = result.as_dict()
    assert plain["status"] == "FAILED"
    assert plain["violations"] == [
        {"kind": "acknowledged-lost", "count": 1, "text": result.violations[0].text, "examples": ["a3"], "about": "n1"}
    ]
    assert plain["counts"] == result.counts

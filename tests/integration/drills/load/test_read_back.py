"""Reading replicas back. A replica is either read completely or recorded as incomplete."""

from __future__ import annotations

from dataclasses import replace
from itertools import chain, count, repeat

import pytest
from memory_broker import MemoryBroker, stored
from scripted_pool import ScriptedPool

from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.protocol.messages import encode_properties
from rmqkit.drills.checks import Thresholds, VerdictStatus, judge, lost_ids
from rmqkit.drills.load import read_back
from rmqkit.drivers import RMQKIT_ID
from rmqkit.history import History, Outcome, RangeRecord, ReadRecord, SendRecord

REPLICAS = {"n0": "127.0.0.1:30911", "n1": "127.0.0.1:30921"}


@pytest.fixture
def pool() -> ScriptedPool:
    return ScriptedPool()


def acknowledged(queue: int) -> SendRecord:
    return SendRecord("m", "T", 1, 2, Outcome.ACKNOWLEDGED, queue, 0, "", "")


def test_every_message_of_every_queue_and_replica_is_recorded(pool: ScriptedPool) -> None:
    queues = {0: [stored(0, 0), stored(0, 1), stored(0, 2)], 1: [stored(1, 5)]}
    for address in REPLICAS.values():
        MemoryBroker(pool, address, queues=queues)
    history = History()
    assert read_back(pool, REPLICAS, topic="T", history=history) == {}
    assert history.readers == {"n0": True, "n1": True}
    # The verdict must know the first offset, because the broker has deleted everything below it.
    held = [(item.replica, item.topic, item.queue, item.first, item.end) for item in history.ranges]
    assert held == [(replica, "T", *item) for replica in REPLICAS for item in ((0, 0, 3), (1, 5, 6))]
    assert history.start_ns <= min(item.at_ns for item in history.ranges)
    places = [(0, 0), (0, 1), (0, 2), (1, 5)]
    assert list(history.reads()) == [
        ReadRecord(replica, f"ID{queue}.{offset}", "T", queue, offset)
        for replica in REPLICAS
        for queue, offset in places
    ]


def test_a_message_of_a_client_that_sets_its_own_unique_key_is_recognized(pool: ScriptedPool) -> None:
    properties = encode_properties({"UNIQ_KEY": "the client's", RMQKIT_ID: "m"}).encode()
    MemoryBroker(pool, REPLICAS["n0"], queues={0: [replace(stored(0, 0), properties_bytes=properties)]})
    history = History()
    read_back(pool, {"n0": REPLICAS["n0"]}, topic="T", history=history)
    assert [read.message_id for read in history.reads()] == ["m"]


@pytest.mark.parametrize("order", [("n0", "n1"), ("n1", "n0")])
def test_followers_may_catch_up_while_they_are_read(pool: ScriptedPool, order: tuple[str, str]) -> None:
    """Without further traffic, followers show the last message a second after their leader."""
    MemoryBroker(pool, REPLICAS["n0"], queues={0: [stored(0, 0), stored(0, 1)]})
    follower, requests = MemoryBroker(pool, REPLICAS["n1"], queues={0: [stored(0, 0)]}), count()

    def a_moment_later(command: Command) -> Command:
        if next(requests) == 3:
            follower.queues = {0: [stored(0, 0), stored(0, 1)]}
        return follower._stats(command)

    pool.on(REPLICAS["n1"], RequestCode.GET_TOPIC_STATS_INFO, a_moment_later)
    history = History()
    assert read_back(pool, {name: REPLICAS[name] for name in order}, topic="T", history=history) == {}
    assert {record.replica: record.end for record in history.ranges} == {"n0": 2, "n1": 2}
    assert history.read_count == 4


def test_a_replica_that_stays_behind_is_read_as_it_is(pool: ScriptedPool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.drills.load.recording.CATCH_UP_TIMEOUT_S", 0.1)
    MemoryBroker(pool, REPLICAS["n0"], queues={0: [stored(0, 0), stored(0, 1)]})
    MemoryBroker(pool, REPLICAS["n1"], queues={0: [stored(0, 0)]})
    history = History()
    assert read_back(pool, REPLICAS, topic="T", history=history) == {}
    assert [(record.replica, record.end) for record in history.ranges] == [("n0", 2), ("n1", 1)]


def test_messages_deleted_while_reading_are_not_lost(pool: ScriptedPool) -> None:
    """Retention and a full disk do not wait for the reader."""
    broker = MemoryBroker(pool, REPLICAS["n0"], queues={0: [stored(0, offset) for offset in range(5)]})

    def only_now(command: Command) -> Command:
        broker.queues, broker.log_start = {0: [stored(0, 3), stored(0, 4)]}, 600
        return broker.pull(command)

    answers = chain([broker._stats, no_topic], repeat(broker._stats))  # like a follower that is copying its topics

    def stats(command: Command) -> Command:
        return next(answers)(command)

    pool.on(REPLICAS["n0"], RequestCode.PULL_MESSAGE, only_now)
    pool.on(REPLICAS["n0"], RequestCode.GET_TOPIC_STATS_INFO, stats)
    history = History()
    for offset in range(5):
        history.add_send(SendRecord(f"ID0.{offset}", "T", 1, 2, Outcome.ACKNOWLEDGED, 0, offset, "", ""))
    assert read_back(pool, {"n0": REPLICAS["n0"]}, topic="T", history=history) == {}
    assert [(record.first, record.end, record.log_start) for record in history.ranges] == [(0, 5, 0), (3, 5, 600)]
    assert len({record.at_ns for record in history.ranges}) == 1, "what came later was not asked for"
    verdict = judge(history, Thresholds(min_acked_before=2, fault_required=False))
    assert (verdict.status, {note.kind for note in verdict.notes}) == (VerdictStatus.PASSED, {"trimmed"})


@pytest.mark.parametrize(
    ("served", "log_start", "lost"),
    [
        pytest.param([3, 4], 600, None, id="deleted"),
        pytest.param([4], 600, ("ID0.3",), id="more is gone than was deleted"),
        pytest.param([], 600, ("ID0.3", "ID0.4"), id="everything is gone"),
        pytest.param([3, 4], 0, ("ID0.0", "ID0.1", "ID0.2"), id="nothing was deleted"),
        pytest.param([0, 1, 3, 4], 600, ("ID0.2",), id="a gap in the middle"),
    ],
)
def test_deleted_messages_are_not_lost_while_their_queue_still_lists_them(
    pool: ScriptedPool, served: list[int], log_start: int, lost: tuple[str, ...] | None
) -> None:
    """DLedger deletes log files at once, but the broker shortens its queues up to a minute later."""
    broker = MemoryBroker(pool, REPLICAS["n0"], queues={0: [stored(0, offset) for offset in served]})
    broker.log_start, broker._start, broker._end = log_start, lambda _queue: 0, lambda _queue: 5
    if not served:
        ext = {"nextBeginOffset": 5, "minOffset": 0, "maxOffset": 5}
        pool.on(REPLICAS["n0"], RequestCode.PULL_MESSAGE, lambda command: Command.answer(command, code=20, ext=ext))
    history = History()
    for offset in range(5):
        send = SendRecord(f"ID0.{offset}", "T", 1, 2, Outcome.ACKNOWLEDGED, 0, offset, "", "")
        history.add_send(replace(send, log_position=200 * offset))
    assert read_back(pool, {"n0": REPLICAS["n0"]}, topic="T", history=history) == {}
    verdict = judge(history, Thresholds(min_acked_before=2, fault_required=False))
    assert {violation.kind: violation.examples for violation in verdict.violations}.get("acknowledged-lost") == lost
    assert verdict.status is (VerdictStatus.FAILED if lost else VerdictStatus.PASSED)


@pytest.mark.usefixtures("no_catching_up")
def test_a_replica_that_reports_no_queues_is_not_excused(pool: ScriptedPool) -> None:
    MemoryBroker(pool, REPLICAS["n0"], queues={0: [stored(0, 0)]})
    MemoryBroker(pool, REPLICAS["n1"], queues={})
    history = History()
    history.add_send(SendRecord("ID0.0", "T", 1, 2, Outcome.ACKNOWLEDGED, -1, -1, "", ""))
    history.add_range(RangeRecord("n1", "other", 0, 0, 0, 3))
    assert read_back(pool, REPLICAS, topic="T", history=history) == {}
    verdict = judge(history, Thresholds(min_acked_before=1, fault_required=False))
    assert [violation.kind for violation in verdict.violations] == ["acknowledged-lost"]


def test_a_silent_replica_is_reported_as_unread(pool: ScriptedPool) -> None:
    MemoryBroker(pool, REPLICAS["n1"], queues={0: [stored(0, 0)]})
    history = History()
    failed = read_back(pool, REPLICAS, topic="T", history=history)
    assert failed.keys() == {"n0"}
    assert "cannot connect" in failed["n0"]
    assert history.readers == {"n0": False, "n1": True}


@pytest.mark.parametrize(("failed_topic", "status"), [("T", "PASSED"), ("other", "INCONCLUSIVE")])
def test_a_complete_reading_replaces_a_failed_one_of_its_topic(
    pool: ScriptedPool, failed_topic: str, status: str
) -> None:
    history = History()
    history.add_send(replace(acknowledged(0), message_id="ID0.0"))
    assert read_back(pool, REPLICAS, topic=failed_topic, history=history)
    for address in REPLICAS.values():
        MemoryBroker(pool, address, queues={0: [stored(0, 0)]})
    assert read_back(pool, REPLICAS, topic="T", history=history) == {}
    assert judge(history, Thresholds(min_acked_before=1, fault_required=False)).status == status


def test_a_replica_without_a_used_queue_is_incomplete(pool: ScriptedPool) -> None:
    """A successor that recreated the topic with fewer queues has the messages, but nobody can consume them."""
    broker = MemoryBroker(pool, REPLICAS["n0"], queues={0: [stored(0, 0)]})

    def refuse_other_queues(command: Command) -> Command:
        if int(command.ext["queueId"]) not in broker.queues:
            return Command.answer(command, code=1, remark="queueId[7] is illegal")
        return broker._offset(command, broker._start)

    pool.on(REPLICAS["n0"], RequestCode.GET_MIN_OFFSET, refuse_other_queues)
    history = History()
    history.add_send(acknowledged(7))
    failed = read_back(pool, {"n0": REPLICAS["n0"]}, topic="T", history=history)
    assert "queueId[7] is illegal" in failed["n0"]
    assert history.readers == {"n0": False}


def test_a_partly_read_replica_is_incomplete(pool: ScriptedPool) -> None:
    broker = MemoryBroker(pool, REPLICAS["n0"], queues={0: [stored(0, 0), stored(0, 1), stored(0, 2)]})

    def broken(command: Command) -> Command:
        return Command.answer(command, code=1, remark="disk error")

    pool.on(REPLICAS["n0"], RequestCode.PULL_MESSAGE, broker.pull, broken)
    history = History()
    failed = read_back(pool, {"n0": REPLICAS["n0"]}, topic="T", history=history)
    assert "disk error" in failed["n0"]
    assert history.read_count == 2
    assert history.readers == {"n0": False}


def test_messages_in_a_gap_or_damaged_beyond_decoding_are_named(pool: ScriptedPool) -> None:
    messages = [stored(0, offset) for offset in range(6)]
    MemoryBroker(pool, REPLICAS["n0"], queues={0: messages})
    broken = MemoryBroker(pool, REPLICAS["n1"], queues={0: [*messages[:2], *messages[3:]]})

    def damaged(command: Command) -> Command:
        answer = broken.pull(command)
        return replace(answer, body=answer.body.replace(b"0/4\x01T", b"0/4\xffT"))  # the length of the topic

    pool.on(REPLICAS["n1"], RequestCode.PULL_MESSAGE, damaged)
    history = History()
    for offset in range(6):
        history.add_send(SendRecord(f"ID0.{offset}", "T", 1, 2, Outcome.ACKNOWLEDGED, 0, offset, "", ""))
    assert read_back(pool, REPLICAS, topic="T", history=history) == {}
    verdict = judge(history, Thresholds(min_acked_before=2, fault_required=False))
    assert {violation.kind: violation.examples for violation in verdict.violations} == {
        "acknowledged-lost": ("ID0.2", "ID0.4"),
        "corrupt": ("a message without an id at T queue 0 offset 4 on n1",),
        "divergent": ("T queue 0 offset 4: ID0.4 on n0 / a message without an id on n1",),
    }


def test_a_message_that_only_an_earlier_read_back_found_is_lost(pool: ScriptedPool) -> None:
    messages, history = [stored(0, offset) for offset in range(4)], History()
    broker = MemoryBroker(pool, REPLICAS["n0"], queues={0: messages})
    for offset in range(4):
        history.add_send(SendRecord(f"ID0.{offset}", "T", 1, 2, Outcome.ACKNOWLEDGED, 0, offset, "", ""))
    for kept, lost in ((messages, ()), (messages, ()), (messages[2:], ("ID0.0", "ID0.1"))):
        broker.queues = {0: kept}
        assert read_back(pool, {"n0": REPLICAS["n0"]}, topic="T", history=history) == {}
        assert lost_ids(history) == lost


def test_a_message_found_by_the_second_read_is_not_missing(pool: ScriptedPool) -> None:
    broker = MemoryBroker(pool, REPLICAS["n0"], queues={0: [stored(0, 0), stored(0, 2)]})

    def once(command: Command) -> Command:
        answer = broker.pull(command)
        broker.queues = {0: [stored(0, 0), stored(0, 1), stored(0, 2)]}
        return answer

    pool.on(REPLICAS["n0"], RequestCode.PULL_MESSAGE, once)
    history = History()
    assert read_back(pool, {"n0": REPLICAS["n0"]}, topic="T", history=history) == {}
    assert sorted(read.offset for read in history.reads()) == [0, 1, 2]


def test_a_body_that_does_not_match_its_checksum_is_recorded_as_damaged(pool: ScriptedPool) -> None:
    damaged = replace(stored(0, 1), stored_body=b"0/X")
    MemoryBroker(pool, REPLICAS["n0"], queues={0: [stored(0, 0), damaged]})
    history = History()
    assert read_back(pool, {"n0": REPLICAS["n0"]}, topic="T", history=history) == {}
    assert [read.intact for read in history.reads()] == [True, False]


def no_topic(command: Command) -> Command:
    return Command.answer(command, code=ResponseCode.TOPIC_NOT_EXIST, remark="topic[T] not exist")


@pytest.mark.parametrize("code", [RequestCode.GET_TOPIC_STATS_INFO, RequestCode.PULL_MESSAGE])
def test_a_follower_without_topics_is_asked_again(pool: ScriptedPool, code: RequestCode) -> None:
    """From 5.3.2 to 5.4.0, a follower has no topics while it copies them (rocketmq #9984)."""
    broker = MemoryBroker(pool, REPLICAS["n0"], queues={0: [stored(0, 0)]})
    answers = chain([no_topic], repeat(broker.pull if code == RequestCode.PULL_MESSAGE else broker._stats))

    def answer(command: Command) -> Command:
        return next(answers)(command)

    pool.on(REPLICAS["n0"], code, answer)
    history = History()
    assert read_back(pool, {"n0": REPLICAS["n0"]}, topic="T", history=history) == {}
    assert history.read_count == 1


def test_a_missing_topic_is_reported_with_the_message_of_the_broker(
    pool: ScriptedPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rmqkit.client.pull.COPY_TIMEOUT_S", 0.1)
    pool.on(REPLICAS["n0"], RequestCode.GET_TOPIC_STATS_INFO, no_topic)
    failed = read_back(pool, {"n0": REPLICAS["n0"]}, topic="T", history=History())
    assert "topic[T] not exist" in failed["n0"]


@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit, pytest.fail.Exception, MemoryError])
@pytest.mark.parametrize("step", ["_end_offsets", "_record_ranges"])
def test_an_interrupted_read_back_makes_the_history_incomplete(
    pool: ScriptedPool, monkeypatch: pytest.MonkeyPatch, step: str, error: type[BaseException]
) -> None:
    def interrupt(*_args: object, **_options: object) -> None:
        raise error

    monkeypatch.setattr(f"rmqkit.drills.load.recording.{step}", interrupt)
    history = History()
    with pytest.raises(error):
        read_back(pool, {"n0": "127.0.0.1:1"}, topic="T", history=history)
    assert history.incomplete == "reading the replicas was interrupted"

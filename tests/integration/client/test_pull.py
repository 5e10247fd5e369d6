"""Reading a queue from any replica, including gaps and damaged messages."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from captured_answers import VERSIONS, replay, request, respond
from memory_broker import MemoryBroker, stored
from scripted_pool import ScriptedPool
from single_frame import decode
from stored_bytes import encode_stored

from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.pull import OffsetGap, PullStatus, pull_once, read_queue, read_topic_from
from rmqkit.errors import ClusterError, RemoteError, RequestTimeoutError, WaitTimeoutError

ADDRESS = "127.0.0.1:30911"


@pytest.fixture
def pool() -> ScriptedPool:
    return ScriptedPool()


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("peer", ["leader", "follower"])
def test_messages_can_be_pulled_from_every_replica(pool: ScriptedPool, version: str, peer: str) -> None:
    pool.on(ADDRESS, RequestCode.PULL_MESSAGE, replay(version, f"pull_found_{peer}"))
    result = pull_once(pool, ADDRESS, topic="VectorTopic", queue_id=0, offset=0, consumer_group="rmqkit_reader")
    assert (result.status, result.next_offset, result.min_offset, result.max_offset) == (
        PullStatus.FOUND,
        4,
        0,
        4,
    )
    assert [message.queue_offset for message in result.messages] == [0, 1, 2, 3]
    assert replace(pool.requests[0].command, opaque=7) == decode(request(version, f"pull_found_{peer}"))


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize(
    ("name", "status", "remark"),
    [
        ("pull_at_end_leader", PullStatus.NOT_FOUND, "OFFSET_OVERFLOW_ONE"),
        ("pull_at_end_follower", PullStatus.NOT_FOUND, "OFFSET_OVERFLOW_ONE"),
        ("pull_out_of_range_leader", PullStatus.OFFSET_MOVED, "OFFSET_OVERFLOW_BADLY"),
        ("pull_out_of_range_follower", PullStatus.RETRY, "OFFSET_OVERFLOW_BADLY"),
    ],
)
def test_an_empty_pull_has_a_reason(
    pool: ScriptedPool, version: str, name: str, status: PullStatus, remark: str
) -> None:
    pool.on(ADDRESS, RequestCode.PULL_MESSAGE, replay(version, name))
    result = pull_once(pool, ADDRESS, topic="VectorTopic", queue_id=0, offset=4)
    assert (result.status, result.remark, result.messages) == (status, remark, ())
    assert result.max_offset == 4


@pytest.mark.parametrize("version", VERSIONS)
def test_a_topic_missing_on_a_follower_differs_from_an_unknown_topic(
    pool: ScriptedPool, version: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rmqkit.client.pull.COPY_TIMEOUT_S", 0.1)
    pool.on(ADDRESS, RequestCode.GET_TOPIC_STATS_INFO, replay(version, "topic_stats_unknown"))
    with pytest.raises(RemoteError, match=r"topic\[NoSuchTopic\] not exist") as caught:
        read_topic_from(pool, ADDRESS, "NoSuchTopic")
    assert "a follower copies topics from its leader every 10 s" in str(caught.value)


@pytest.mark.parametrize(
    ("start", "end", "expected"),
    [
        (None, None, [5, 6, 7, 8, 9, 10, 11]),
        (7, 9, [7, 8]),
        (None, 7, [5, 6]),
        (0, 6, [5]),
        (10, 99, [10, 11]),
        (11, 11, []),
        (20, None, []),
    ],
)
def test_a_range_of_a_queue_is_read_with_any_batch_size(
    pool: ScriptedPool, start: int | None, end: int | None, expected: list[int]
) -> None:
    broker = MemoryBroker(pool, ADDRESS, queues={0: [stored(0, offset) for offset in range(5, 12)]})
    broker.batch = 3
    read = read_queue(pool, ADDRESS, topic="T", queue_id=0, start=start, end=end)
    assert [message.queue_offset for message in read] == expected
    pulls = [asked.command for asked in pool.requests if asked.command.code == RequestCode.PULL_MESSAGE]
    for command in pulls:  # an out-of-range pull makes the leader write an event message
        assert 5 <= int(command.ext["queueOffset"]) < 12


def test_a_gap_within_an_answer_is_reported(pool: ScriptedPool) -> None:
    MemoryBroker(pool, ADDRESS, queues={0: [stored(0, 0), stored(0, 2), stored(0, 3)]})
    gaps: list[OffsetGap] = []
    assert len(list(read_topic_from(pool, ADDRESS, "T", on_gap=gaps.append))) == 3
    assert [str(gap) for gap in gaps] == [f"{ADDRESS} returns no message of T queue 0 at offset 1"]


def test_a_gap_at_the_end_is_reported(pool: ScriptedPool) -> None:
    broker = MemoryBroker(pool, ADDRESS, queues={0: [stored(0, 0), stored(0, 1), stored(0, 2), stored(0, 3)]})
    skipped = respond(
        code=20, remark="MESSAGE_WAS_REMOVING", ext={"nextBeginOffset": 4, "minOffset": 0, "maxOffset": 4}
    )
    pool.on(ADDRESS, RequestCode.PULL_MESSAGE, broker.pull, skipped)
    gaps: list[OffsetGap] = []
    read = read_queue(pool, ADDRESS, topic="T", queue_id=0, on_gap=gaps.append)
    assert [message.queue_offset for message in read] == [0, 1]
    assert [(gap.start, gap.end) for gap in gaps] == [(2, 4)]


def test_a_message_that_the_broker_cannot_read_is_reported_and_skipped(pool: ScriptedPool) -> None:
    broker = MemoryBroker(pool, ADDRESS, queues={0: [stored(0, offset) for offset in range(4)]})

    def refusing(command: Command) -> Command:
        answer = broker.pull(command)
        if int(command.ext["queueOffset"]) <= 2 < int(answer.ext["nextBeginOffset"]):
            return Command.answer(command, code=1, remark="java.lang.IndexOutOfBoundsException, Buffer.checkIndex")
        return answer

    pool.on(ADDRESS, RequestCode.PULL_MESSAGE, refusing)
    gaps: list[OffsetGap] = []
    read = read_queue(pool, ADDRESS, topic="T", queue_id=0, on_gap=gaps.append)
    assert [message.queue_offset for message in read] == [0, 1, 3]
    assert [(gap.start, gap.end, "IndexOutOfBounds" in gap.damage) for gap in gaps] == [(2, 3, True)]


def test_empty_queue_entries_are_a_gap_if_the_broker_does_not_answer(pool: ScriptedPool) -> None:
    broker = MemoryBroker(pool, ADDRESS, queues={0: [stored(0, offset) for offset in range(8)]})
    broker.batch = 32
    damaged = {3, 4}

    def silent(command: Command) -> Command:
        answer = broker.pull(command)
        if damaged & {*range(int(command.ext["queueOffset"]), int(answer.ext["nextBeginOffset"]))}:
            raise RequestTimeoutError("no answer", address=ADDRESS, request_sent=True)
        return answer

    def entries(command: Command) -> Command:
        sizes = [{"physicSize": 0 if offset in damaged else 200} for offset in range(int(command.ext["index"]), 8)]
        return Command.answer(command, body=json.dumps({"queueData": sizes}).encode())

    pool.on(ADDRESS, RequestCode.PULL_MESSAGE, silent)
    pool.on(ADDRESS, RequestCode.QUERY_CONSUME_QUEUE, entries)
    gaps: list[OffsetGap] = []
    read = read_queue(pool, ADDRESS, topic="T", queue_id=0, on_gap=gaps.append)
    assert [message.queue_offset for message in read] == [0, 1, 2, 5, 6, 7]
    assert [(gap.start, gap.end) for gap in gaps] == [(3, 5)]

    damaged = set()
    pool.on(ADDRESS, RequestCode.PULL_MESSAGE, _no_answer)
    with pytest.raises(WaitTimeoutError, match="no answer"):
        list(read_queue(pool, ADDRESS, topic="T", queue_id=0, timeout_s=0.1))
    pool.on(ADDRESS, RequestCode.QUERY_CONSUME_QUEUE, respond(code=1))
    with pytest.raises(WaitTimeoutError, match="no answer"):  # not the error of the second request
        list(read_queue(pool, ADDRESS, topic="T", queue_id=0, timeout_s=0.1))


def test_a_busy_broker_is_asked_again(pool: ScriptedPool) -> None:
    broker = MemoryBroker(pool, ADDRESS, queues={0: [stored(0, 0)]})
    pool.on(ADDRESS, RequestCode.PULL_MESSAGE, _no_answer, broker.pull)
    assert len(list(read_queue(pool, ADDRESS, topic="T", queue_id=0))) == 1


def _no_answer(_command: Command) -> Command:
    raise RequestTimeoutError("no answer", address=ADDRESS, request_sent=True)


def test_an_unhandled_gap_is_an_error(pool: ScriptedPool) -> None:
    MemoryBroker(pool, ADDRESS, queues={0: [stored(0, 0), stored(0, 1), stored(0, 50)]})
    with pytest.raises(ClusterError, match="returns no message of T queue 0 at offsets 2 to 49"):
        list(read_queue(pool, ADDRESS, topic="T", queue_id=0))


def test_messages_with_shifted_offsets_are_all_read(pool: ScriptedPool) -> None:
    """ConsumeQueue logs "[BUG]logic queue order maybe wrong", but still stores the message at the next offset."""
    shifted = [stored(0, 0), stored(0, 5), stored(0, 6)]
    MemoryBroker(pool, ADDRESS, queues={0: shifted})

    def compares_replicas(command: Command) -> Command:
        at = int(command.ext["queueOffset"])
        return Command.answer(
            command,
            code=0,
            ext={"nextBeginOffset": at + 1, "minOffset": 0, "maxOffset": 3},
            body=encode_stored(shifted[at]),
        )

    pool.on(ADDRESS, RequestCode.PULL_MESSAGE, compares_replicas)
    gaps: list[OffsetGap] = []
    read = read_queue(pool, ADDRESS, topic="T", queue_id=0, end=3, on_gap=gaps.append)
    assert [message.queue_offset for message in read] == [0, 5, 6]
    assert [(gap.start, gap.end) for gap in gaps] == [(1, 5)]


@pytest.mark.parametrize("code", [19, 20, 21])
def test_a_read_without_progress_ends_with_an_error(pool: ScriptedPool, code: int) -> None:
    MemoryBroker(pool, ADDRESS, queues={0: [stored(0, 0), stored(0, 1)]})
    stuck = respond(code=code, remark="OFFSET_FOUND_NULL", ext={"nextBeginOffset": 0, "minOffset": 0, "maxOffset": 2})
    pool.on(ADDRESS, RequestCode.PULL_MESSAGE, stuck)
    with pytest.raises(WaitTimeoutError) as caught:
        list(read_queue(pool, ADDRESS, topic="T", queue_id=0, timeout_s=0.2))
    assert "T queue 0 from offset 0 of 2" in str(caught.value)
    assert "OFFSET_FOUND_NULL" in str(caught.value)


def test_a_suggested_offset_is_followed(pool: ScriptedPool) -> None:
    broker = MemoryBroker(pool, ADDRESS, queues={0: [stored(0, 3)]})
    moved = respond(code=21, ext={"nextBeginOffset": 3, "minOffset": 3, "maxOffset": 4})
    pool.on(ADDRESS, RequestCode.GET_MIN_OFFSET, respond(ext={"offset": 0}))
    pool.on(ADDRESS, RequestCode.PULL_MESSAGE, moved, broker.pull)
    assert [message.queue_offset for message in read_queue(pool, ADDRESS, topic="T", queue_id=0)] == [3]

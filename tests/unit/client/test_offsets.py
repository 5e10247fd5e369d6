"""Where a consumer group starts, and which offsets it has committed."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime

import pytest
from captured_answers import respond
from memory_broker import MemoryBroker, stored
from scripted_pool import ScriptedPool

from rmqkit.client.broker import BrokerClient
from rmqkit.client.message import MessageQueue
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.pull import FIRST, LAST, StartPosition, first_offset
from rmqkit.client.request import request_all
from rmqkit.errors import ConnectFailedError, RemoteError, RmqkitError, UsageError

ADDRESS, DEAD = "127.0.0.1:30911", "127.0.0.1:1"
QUEUE = MessageQueue("T", "b", 0)


@pytest.fixture
def pool() -> ScriptedPool:
    return ScriptedPool()


def queue_stored_at(pool: ScriptedPool, times: list[int], *, first: int = 10) -> BrokerClient:
    messages = [replace(stored(0, first + at), store_ms=time) for at, time in enumerate(times)]
    broker = MemoryBroker(pool, ADDRESS, queues={0: messages})
    broker.batch = 3
    return BrokerClient(pool, ADDRESS)


@pytest.mark.parametrize(
    ("when", "expected"), [(0, 10), (100, 10), (101, 12), (200, 12), (201, 15), (300, 15), (301, 17), (999, 17)]
)
def test_the_first_offset_at_a_time_is_exact(pool: ScriptedPool, when: int, expected: int) -> None:
    broker = queue_stored_at(pool, [100, 100, 200, 200, 200, 300, 300])
    assert first_offset(broker, pool, QUEUE, StartPosition.at(when)) == expected


def test_a_missing_offset_differs_from_offset_zero(pool: ScriptedPool) -> None:
    broker = BrokerClient(pool, ADDRESS)
    pool.on(
        ADDRESS,
        RequestCode.QUERY_CONSUMER_OFFSET,
        respond(ext={"offset": 7}),
        respond(code=22),
        respond(ext={"offset": 0}),
    )
    tables = (b'{"offsetTable":{}}', b'{"offsetTable":{"T@g":{0:0}}}')
    pool.on(ADDRESS, RequestCode.GET_ALL_CONSUMER_OFFSET, *(respond(body=body) for body in tables))
    assert [broker.query_consumer_offset("T", 0, consumer_group="g") for _ in range(4)] == [7, None, None, 0]


def test_a_failed_request_does_not_prevent_others(pool: ScriptedPool) -> None:
    pool.on(ADDRESS, RequestCode.UPDATE_CONSUMER_OFFSET, respond(), respond(code=1, remark="no"))
    command = Command.request(RequestCode.UPDATE_CONSUMER_OFFSET)
    results = request_all(pool, {1: (ADDRESS, command), 2: (DEAD, command), 3: (ADDRESS, command)}, timeout_s=1)  # type: ignore[arg-type]
    assert not isinstance(results[1], RmqkitError)
    assert [type(results[number]) for number in (2, 3)] == [ConnectFailedError, RemoteError]


def test_a_new_group_starts_at_the_configured_offset(pool: ScriptedPool) -> None:
    broker = queue_stored_at(pool, [100, 200])
    assert [first_offset(broker, pool, QUEUE, begin) for begin in (FIRST, LAST, StartPosition.at(150))] == [10, 12, 11]


def test_times_are_milliseconds_or_have_a_time_zone() -> None:
    assert StartPosition.at(datetime(1970, 1, 1, 0, 0, 2, tzinfo=UTC)).timestamp_ms == 2000
    for bad in (datetime(2020, 1, 1), -1, True, "now"):  # noqa: DTZ001 - a naive one is the bad input
        with pytest.raises(UsageError):
            StartPosition.at(bad)  # type: ignore[arg-type]


def test_an_empty_queue_starts_at_its_end(pool: ScriptedPool) -> None:
    broker = queue_stored_at(pool, [])
    assert [first_offset(broker, pool, QUEUE, begin) for begin in (FIRST, LAST, StartPosition.at(5))] == [0, 0, 0]

"""Sending batches, and checking what a broker's version supports."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from captured_answers import fail, respond
from scripted_pool import ScriptedPool
from test_producer import NAMESERVER, OLD, ROUTE, route

from rmqkit.client.broker import Capabilities
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import Acknowledged, OutcomeUnknown, Refused, SendOutcome
from rmqkit.client.producer import Producer, check_batch
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.protocol.messages import decode_properties
from rmqkit.errors import NotSupportedError, RequestTimeoutError, UsageError
from rmqkit.history import Outcome

BATCH, CONFIG, RUNTIME = (
    RequestCode.SEND_BATCH_MESSAGE,
    RequestCode.GET_BROKER_CONFIG,
    RequestCode.GET_BROKER_RUNTIME_INFO,
)
IDS = [f"{n:032X}" for n in range(3)]


@pytest.fixture
def pool() -> ScriptedPool:
    pool = ScriptedPool()
    pool.on(NAMESERVER, ROUTE, route(f'0:"{OLD}"', queues=2))
    runs(pool, "V4_9_8")
    return pool


def runs(pool: ScriptedPool, version: str, *, dledger: bool = True) -> None:
    pool.on(OLD, RUNTIME, respond(body=f'{{"table":{{"brokerVersionDesc":"{version}"}}}}'.encode()))
    config = f"enableDLegerCommitLog={str(dledger).lower()}\nmessageDelayLevel=1s 5s 10s\n"
    pool.on(OLD, CONFIG, respond(body=config.encode()))


def batch(count: int = 3, **fields: str) -> list[OutgoingMessage]:
    return [OutgoingMessage("T", f"b{n}".encode(), message_id=f"m{n}", **fields) for n in range(count)]  # type: ignore[arg-type]


def send(pool: ScriptedPool, messages: list[OutgoingMessage], *, retries: int = 0) -> tuple[SendOutcome, ...]:
    return Producer(pool, [NAMESERVER]).send_batch(messages, retries=retries)


def test_each_message_of_a_batch_gets_its_own_offset(pool: ScriptedPool) -> None:
    pool.on(OLD, BATCH, respond(ext={"msgId": ",".join(IDS), "queueId": 1, "queueOffset": 40}))
    outcomes = send(pool, batch())
    assert [
        (o.message_id, o.broker_message_id, o.queue_id, o.queue_offset) for o in outcomes if isinstance(o, Acknowledged)
    ] == [
        ("m0", IDS[0], 1, 40),
        ("m1", IDS[1], 1, 41),
        ("m2", IDS[2], 1, 42),
    ]
    assert [attempt.outcome for outcome in outcomes for attempt in outcome.attempts] == [Outcome.ACKNOWLEDGED] * 3


@pytest.mark.parametrize("ids", ["", IDS[0], ",".join(IDS[:2])])
def test_an_answer_with_the_wrong_number_of_ids_is_unknown(pool: ScriptedPool, ids: str) -> None:
    pool.on(OLD, BATCH, respond(ext={"msgId": ids, "queueId": 0, "queueOffset": 0}))
    outcomes = send(pool, batch())
    assert {type(outcome) for outcome in outcomes} == {OutcomeUnknown}
    assert "and 3 msgId" in outcomes[0].attempts[0].reason


def test_a_broker_without_batches_is_reported_before_sending(pool: ScriptedPool) -> None:
    runs(pool, "V4_5_1")
    with pytest.raises(NotSupportedError, match=r"runs RocketMQ 4\.5\.1") as caught:
        send(pool, batch())
    assert "4.8.0" in str(caught.value)
    assert BATCH not in pool.codes(OLD)


def test_a_frozen_broker_delays_all_threads_at_the_same_time() -> None:
    together = threading.Barrier(4)

    def silent(_command: Command) -> Command:
        together.wait(timeout=10)  # breaks unless all four ask at the same time
        raise RequestTimeoutError("silent", address=OLD, request_sent=True)

    pool = ScriptedPool()
    pool.on(OLD, RUNTIME, silent)
    capabilities = Capabilities(pool)
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(capabilities.of, [OLD] * 4)) == [None] * 4


def test_delay_levels_are_checked_against_the_broker_configuration(pool: ScriptedPool) -> None:
    producer = Producer(pool, [NAMESERVER])
    with pytest.raises(UsageError, match=r"delay level 4 is too high: 127\.0\.0\.1:30911 has 1s 5s 10s"):
        producer.send("T", b"x", delay_level=4)
    pool.on(OLD, RequestCode.SEND_MESSAGE_V2, respond(ext={"msgId": IDS[0], "queueId": 0, "queueOffset": 0}))
    assert isinstance(producer.send("T", b"x", delay_level=3), Acknowledged)
    assert decode_properties(pool.requests[-1].command.ext["i"])["DELAY"] == "3"


@pytest.mark.parametrize(
    ("messages", "text"),
    [
        ([], "the batch is empty"),
        ([OutgoingMessage("A", b"x"), OutgoingMessage("B", b"x")], "2 topics: A, B"),
        ([OutgoingMessage("A", b"x", delay_level=1)], "has delay level 1"),
        ([OutgoingMessage("A", b"x", sharding_key="1"), OutgoingMessage("A", b"x")], "2 different sharding keys"),
        ([OutgoingMessage("A", b"x", message_id="m"), OutgoingMessage("A", b"x", message_id="m")], "twice"),
        ([OutgoingMessage("%RETRY%g", b"x")], "retry topic"),
    ],
)
def test_an_invalid_batch_is_refused_before_sending(messages: list[OutgoingMessage], text: str) -> None:
    with pytest.raises(UsageError, match=text):
        check_batch(messages)


def test_a_new_leader_without_batches_does_not_hide_an_unknown_attempt(pool: ScriptedPool) -> None:
    def lost(_command: Command) -> Command:
        runs(pool, "V4_5_1")
        raise RequestTimeoutError("silent", address=OLD, request_sent=True)

    pool.on(OLD, BATCH, lost)
    outcomes = send(pool, batch(), retries=2)
    assert [(type(outcome), len(outcome.attempts)) for outcome in outcomes] == [(OutcomeUnknown, 1)] * 3


def test_a_batch_is_tried_if_the_broker_version_is_unknown(pool: ScriptedPool) -> None:
    pool.on(OLD, RUNTIME, fail(RequestTimeoutError("silent", address=OLD, request_sent=True)))
    pool.on(OLD, BATCH, respond(code=13))
    assert {type(outcome) for outcome in send(pool, batch())} == {Refused}

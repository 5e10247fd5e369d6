"""Faults without ``times`` reach each sender in each test, within the patience of a correct service; they compose."""

from __future__ import annotations

from itertools import permutations

import pytest
from wire import QUEUE, Client, Wire, consuming

from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.faults import create_fault
from rmqkit.services.message_faults import Busy, Redeliver, Reorder, ReorderSends, SlowAck

OK = ResponseCode.SUCCESS
BUSY = ResponseCode.SYSTEM_BUSY
FAILURES = ["busy", "replica-timeout", "flush-timeout", "error-after-store"]


def with_key(key: object) -> str:
    return f"KEYS\x01{key}\x02"


@pytest.mark.parametrize("kind", FAILURES)
@pytest.mark.parametrize("new_body", ["", "-again"])
def test_each_sender_fails_once_in_each_test(kind: str, new_body: str) -> None:
    wire = Wire(create_fault(kind))
    client = Client(wire)
    for test in range(10):
        for topic in ("orders", "payments", "mails"):
            assert client.send(f"order-{test}", topic=topic) != OK
            wire.advance(0.1)
            assert client.send(f"order-{test}{new_body}", topic=topic) == OK
        wire.advance(0.3)


def test_a_retry_with_new_keys_fails_only_once_more() -> None:
    wire = Wire(Busy())
    client = Client(wire)
    codes = []
    for attempt in range(6):
        codes.append(client.send(f"event-{attempt}", properties=with_key(attempt)))
        wire.advance(0.1)
    assert codes == [BUSY, BUSY, OK] * 2


@pytest.mark.parametrize("work_s", [0.001, 0.06])
@pytest.mark.parametrize("retry_s", [0.2, 1.0, 3.0])
def test_an_outbox_with_dozens_of_messages_loses_few_seconds(work_s: float, retry_s: float) -> None:
    wire = Wire(Busy())
    client = Client(wire)
    for number in range(40):
        if client.send(f"order-{number}", properties=with_key(number)) != OK:
            wire.advance(retry_s)
            assert client.send(f"order-{number}", properties=with_key(number)) == OK
        wire.advance(work_s)
    assert 0 < len(wire.hits()) * retry_s <= 3


@pytest.mark.parametrize(("language", "pause_s", "refused"), [("CPP", 0, 3), ("CPP", 0.1, 2), ("GO", 0, 1)])
def test_only_the_clients_own_retries_are_refused_too(language: str, pause_s: float, refused: int) -> None:
    wire = Wire(Busy(), language=language)
    client = Client(wire)
    for _ in range(refused):
        assert client.send() == BUSY
        wire.advance(pause_s)
    assert client.send() == OK


def test_slow_answers_cost_a_long_loop_few_seconds() -> None:
    wire = Wire(SlowAck(delay_s=1))
    client = Client(wire)
    for number in range(40):
        client.send(f"order-{number}")
        if len(client.got) == number:
            wire.advance(1)
    assert wire.now == 2


@pytest.mark.parametrize("kinds", list(permutations(["busy", "duplicate-send-new-id", "slow-ack"])))
def test_faults_on_sends_compose(kinds: tuple[str, ...]) -> None:
    wire = Wire(*map(create_fault, kinds))
    client = Client(wire)
    client.send()
    client.send()
    wire.advance(1)
    assert [answer.code for answer in client.got] == [BUSY, OK]
    assert sorted(wire.hits()) == sorted(kinds)


@pytest.mark.parametrize("is_dead_letter", [False, True])
def test_a_failed_message_gets_no_copy_before_its_retry(is_dead_letter: bool) -> None:
    wire = Wire(Redeliver())
    client = consuming(wire)
    client.send_back(level=-1 if is_dead_letter else 0)
    assert client.pull(1, commit=1)
    assert wire.hits() == []


def test_a_lone_message_is_delivered_and_is_no_hit() -> None:
    wire = Wire(Reorder())
    client = consuming(wire)
    wire.advance(1)
    client.serve(ResponseCode.SYSTEM_ERROR)
    assert b"order-0" in client.got[-1].body
    assert wire.hits() == []


def test_a_held_send_reaches_the_broker_if_its_client_exits() -> None:
    wire = Wire(ReorderSends())
    client = Client(wire)
    client.send()
    assert client.at_server == []
    wire.dispatcher.shared.holding.flush(client.connection)
    wire.advance(1)
    assert [request.code for request in client.at_server] == [RequestCode.SEND_MESSAGE_V2]


def test_a_delivery_waits_for_the_send_that_it_has_overtaken() -> None:
    wire = Wire(ReorderSends())
    Client(wire).send()
    consumer = consuming(wire)
    assert not consumer.got[-1].body
    wire.advance(1)
    assert consumer.got[-1].body


def test_only_part_of_a_flood_is_copied_and_the_next_test_is_hit_again() -> None:
    wire = Wire(create_fault("duplicate-send"))
    client = Client(wire)
    for number in range(40):
        client.send(f"order-{number}")
    assert len(wire.hits()) == 10
    wire.advance(0.2)
    client.send("next")
    assert len(wire.hits()) == 11


def test_a_send_returns_after_its_copy_is_handled() -> None:
    wire = Wire(Redeliver())
    consumer = consuming(wire)
    producer = Client(wire)
    producer.send()
    wire.advance(0.1)
    consumer.pull(1, commit=1)
    assert (wire.hits(), producer.last_code) == (["redeliver"], None)
    wire.advance(0.3)
    assert producer.last_code == OK


@pytest.mark.parametrize(("starts_first", "begins_at"), [(True, "0"), (False, "1")])
def test_no_offset_skips_only_what_was_sent_before_the_start(starts_first: bool, begins_at: str) -> None:
    client = Client(Wire(create_fault("no-offset")))
    if starts_first:
        client.join()
    client.send()
    client.join()
    client.ask(RequestCode.QUERY_CONSUMER_OFFSET, **QUEUE)
    client.ask(RequestCode.GET_MAX_OFFSET, **QUEUE)
    client.serve(offset=1)
    assert client.got[-1].ext["offset"] == begins_at

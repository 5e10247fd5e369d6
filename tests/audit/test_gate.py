"""The gate with the official Java, Go and C++ clients."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from gated import end_of, until, wait_ready
from official_clients import CPP, GO, JAVA, QUICK_START, SEND_OK, Client

from rmqkit.history import TransactionEnd
from rmqkit.services.interceptor.gate import CopyState, Fate, Gate, Message, new_id, open_gate
from rmqkit.services.sandbox import Sandbox

pytestmark = pytest.mark.cluster

Start = Callable[..., Client]


def long(*values: str) -> object:
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.fixture
def gate(rmq_sandbox: Sandbox) -> Iterator[Gate]:
    with open_gate(rmq_sandbox.interceptor) as gate:
        yield gate


@pytest.fixture
def name(rmq_sandbox: Sandbox) -> str:
    """The name of a new topic, and of the groups that use it."""
    name = f"gate-{secrets.token_hex(4)}"
    rmq_sandbox.create_topic(name, queues=4)
    return name


@pytest.fixture
def start(rmq_sandbox: Sandbox, gate: Gate, name: str) -> Iterator[Start]:
    with ExitStack() as stack:

        def start(language: str, *java_options: str) -> Client:
            version = rmq_sandbox.cluster.spec.version
            options = (*QUICK_START, *java_options)
            client = Client(language, rmq_sandbox.namesrv_addr, name, version=version, java_options=options)
            return stack.enter_context(client)

        yield start


def bodies(gate: Gate) -> list[str]:
    return [message.body.decode() for message in gate.messages()]


@pytest.mark.parametrize("language", [JAVA, GO, CPP])
def test_a_push_consumer_gets_only_the_chosen_copies(gate: Gate, start: Start, name: str, language: str) -> None:
    client = start(language)
    client.consume(tags="new || paid", work_ms=200)
    handler = wait_ready(gate)
    assert handler.can_race
    assert client.produce("fail-1") == SEND_OK
    assert client.produce("other", tag="other") == SEND_OK
    message, other = gate.messages()
    assert gate.handlers_of(message) == [handler]
    assert gate.handlers_of(other) == []

    failing = gate.deliver(name, message)
    racing = gate.deliver(name, message, lane=1, attempt=5)
    assert end_of(failing) is CopyState.RETRY
    assert end_of(racing) is CopyState.ACKED
    began = time.monotonic()
    assert end_of(gate.retry(failing)) is CopyState.ACKED
    assert time.monotonic() - began >= 0.2
    last = gate.deliver(name, Message(name, b"fail-99", {"TAGS": "paid"}), id=new_id(), attempt=16)
    assert end_of(last) is CopyState.DEAD

    client.wait_handled("fail-99")
    calls = sorted((call.retries, call.message_id) for call in client.handled)
    assert calls == [(0, message.id), (1, message.id), (5, message.id), (16, last.id)]
    assert {message.id, last.id} < gate.ids()


@pytest.mark.parametrize("language", [JAVA, long(GO), CPP])
def test_an_orderly_copy_runs_until_it_succeeds_or_is_killed(
    gate: Gate, start: Start, name: str, language: str
) -> None:
    client = start(language)
    client.consume("orderly", work_ms=200)
    handler = wait_ready(gate)
    assert handler.is_orderly
    assert not handler.can_race
    failing = gate.deliver(name, Message(name, b"fail-99"))
    client.wait_handled("fail-99", "fail-99")
    assert gate.running() == [failing]

    client.kill()
    gate.abandon()
    assert failing.state is CopyState.ABANDONED
    assert gate.unready()
    client = start(language)
    client.consume("orderly", work_ms=200)
    wait_ready(gate)
    began = time.monotonic()
    assert end_of(gate.deliver(name, Message(name, b"next"))) is CopyState.ACKED
    assert time.monotonic() - began >= 0.2
    client.wait_handled("next")
    assert client.bodies == ["next"]


@pytest.mark.long
@pytest.mark.parametrize("language", [JAVA, GO])
def test_an_orderly_consumer_can_give_a_copy_up(gate: Gate, start: Start, name: str, language: str) -> None:
    start(language).consume("orderly", max_retries=1)
    wait_ready(gate)
    assert end_of(gate.deliver(name, Message(name, b"fail-99"))) is CopyState.DEAD
    assert not gate.messages()


def test_a_lite_pull_consumer_that_seeks_back_asks_for_a_retry(gate: Gate, start: Start, name: str) -> None:
    client = start(JAVA)
    client.consume("seek-back", tags="new")
    assert not wait_ready(gate).is_push
    assert gate.handlers_of(Message(name, b"without a tag")) == []
    for _ in range(2):
        failing = gate.deliver(name, Message(name, b"fail-1", {"TAGS": "new"}))
        assert end_of(failing) is CopyState.RETRY
        assert end_of(gate.retry(failing)) is CopyState.ACKED
    client.wait_handled(*["fail-1"] * 4)
    assert [call.retries for call in client.handled] == [0, 1, 0, 1]


@pytest.mark.long
@pytest.mark.parametrize("mode", ["lite-pull", "assign"])
def test_an_automatic_commit_ends_a_copy(gate: Gate, start: Start, name: str, mode: str) -> None:
    client = start(JAVA)
    client.consume(mode)
    wait_ready(gate)
    assert end_of(gate.deliver(name, Message(name, b"order"))) is CopyState.ACKED
    client.wait_handled("order")


@pytest.mark.parametrize("language", [long(JAVA), GO])
def test_a_batch_reaches_the_handler_in_one_call(gate: Gate, start: Start, name: str, language: str) -> None:
    client = start(language)
    client.consume("first-of-batch")
    wait_ready(gate)
    first, second = gate.deliver_batch(name, [Message(name, b"order")] * 2, [new_id(), new_id()])
    assert end_of(first) is end_of(second) is CopyState.ACKED
    client.wait_handled("order")
    assert [call.message_id for call in client.handled] == [first.id]


@pytest.mark.long
@pytest.mark.parametrize("language", [JAVA, GO])
def test_two_lanes_lead_to_two_members(
    rmq_sandbox: Sandbox, gate: Gate, start: Start, name: str, language: str
) -> None:
    members = [start(language), start(language)]
    for member in members:
        member.consume()
    until(lambda: len(rmq_sandbox.members(name)) == 2)
    wait_ready(gate)
    for lane in (0, 1):
        assert end_of(gate.deliver(name, Message(name, b"order"), lane=lane)) is CopyState.ACKED
    for member in members:
        member.wait_handled("order")
        assert member.bodies == ["order"]


@pytest.mark.parametrize("language", [long(JAVA), GO, long(CPP)])
def test_a_broadcast_reaches_all_members(
    rmq_sandbox: Sandbox, gate: Gate, start: Start, name: str, language: str
) -> None:
    members = [start(language), start(language)]
    for member in members:
        member.consume("broadcast")
    until(lambda: len(rmq_sandbox.members(name)) == 2)
    assert wait_ready(gate).is_broadcast
    assert end_of(gate.deliver(name, Message(name, b"order"))) is CopyState.ACKED
    for member in members:
        member.wait_handled("order")


@pytest.mark.long
def test_sql92_filters_and_namespaces_apply(gate: Gate, start: Start, name: str) -> None:
    start(JAVA).consume("sql", tags="price > 10", namespace="shop")
    handler = wait_ready(gate)
    expensive = Message(f"shop%{name}", b"fail-1", {"price": "11", "DELAY": "16"})
    assert gate.handlers_of(Message(expensive.topic, b"cheap", {"price": "9"})) == []
    assert gate.handlers_of(expensive) == [handler]
    assert end_of(gate.deliver(handler.group, expensive)) is CopyState.RETRY


@pytest.mark.long
def test_a_request_is_not_held_back(gate: Gate, start: Start) -> None:
    client = start(JAVA)
    client.consume()
    wait_ready(gate)
    assert client.produce("question", mode="request") == "reply"
    assert "requests" in wait_ready(gate).obstacle


@pytest.mark.parametrize("language", [long(JAVA), GO, long(CPP)])
def test_each_fate_of_a_send(gate: Gate, start: Start, language: str) -> None:
    client = start(language)
    large = "compressed" * 1000
    assert client.produce(large) == SEND_OK
    with gate.deciding(lambda _send: Fate.REFUSE):
        assert client.produce("refused").startswith("error")
    with gate.deciding(lambda _send: Fate.LOSE):
        assert client.produce("lost").startswith("error" if language == CPP else "FLUSH_SLAVE_TIMEOUT")
    with ThreadPoolExecutor() as pool, gate.deciding(lambda _send: Fate.HOLD) as sends:
        result = pool.submit(client.produce, "held")
        until(lambda: sends)
        assert bodies(gate) == [large]
        assert not result.done()
    assert result.result() == SEND_OK
    with ThreadPoolExecutor() as pool, gate.deciding(lambda _send: Fate.STORE_AND_HOLD):
        result = pool.submit(client.produce, "stored")
        until(lambda: bodies(gate) == [large, "held", "stored"])
        assert not result.done()
    assert result.result() == SEND_OK
    with gate.deciding(lambda _send: Fate.STORE_UNANSWERED):
        assert client.produce("unanswered").startswith("error")
    assert bodies(gate) == [large, "held", "stored", "unanswered"]


@pytest.mark.parametrize("language", [long(JAVA), GO])
def test_every_kind_of_send_is_kept(gate: Gate, start: Start, language: str) -> None:
    client = start(language)
    assert client.produce("first", "second") == SEND_OK
    assert client.produce("delayed", mode="async", properties={"DELAY": "16"}) == SEND_OK
    with gate.deciding(lambda _send: Fate.STORE_UNANSWERED):
        assert client.produce("unanswered", mode="async").startswith("error")
    client.produce("one-way", mode="one-way")
    until(lambda: "one-way" in bodies(gate))
    assert bodies(gate) == ["first", "second", "delayed", "unanswered", "one-way"]
    assert [message.body for message in gate.messages() if message.is_delayed] == [b"delayed"]
    assert len({message.id for message in gate.messages()}) == 5
    assert {message.tag for message in gate.messages()} == {"new"}


@pytest.mark.long
@pytest.mark.parametrize("method", ["LZ4", "ZSTD"])
def test_bodies_are_decompressed(gate: Gate, start: Start, method: str) -> None:
    start(JAVA, f"-Drocketmq.message.compressType={method}").produce_until_acknowledged("order" * 2000)
    assert set(bodies(gate)) == {"order" * 2000}


def test_message_traces_are_left_to_the_broker(gate: Gate, start: Start) -> None:
    assert start(GO).produce("trace", group="_INNER_TRACE_PRODUCER-shop-PRODUCE-1") == SEND_OK
    assert not gate.messages()


@pytest.mark.parametrize("language", [long(JAVA), GO])
def test_a_transaction_is_checked_back_on_demand(gate: Gate, start: Start, language: str) -> None:
    client = start(language)
    assert client.produce("committed", mode="transaction") == SEND_OK
    until(gate.messages)
    with gate.losing_decisions():
        client.produce("lost", mode="transaction")
        (lost,) = gate.transactions()
        until(lambda: lost.decision is TransactionEnd.COMMIT)
    assert bodies(gate) == ["committed"]

    client.kill()
    gate.forget_transactions()
    assert start(language).produce("undecided", mode="transaction") == SEND_OK
    assert gate.check_back(lost)
    until(lambda: lost.answers)
    assert bodies(gate) == ["committed", "lost"]
    assert [transaction.message.body for transaction in gate.transactions()] == [b"undecided"]


@pytest.mark.long
def test_java_goes_on_after_a_timeout_has_closed_its_connection(gate: Gate, start: Start, name: str) -> None:
    client = start(JAVA)
    client.consume(instance="shared", work_ms=4000)
    wait_ready(gate)
    copy = gate.deliver(name, Message(name, b"slow"))
    with gate.deciding(lambda _send: Fate.STORE_UNANSWERED):
        assert client.produce("order", mode="transaction", instance="shared").startswith("error")
    (transaction,) = gate.transactions()
    until(gate.unready)
    assert gate.check_back(transaction)
    until(lambda: transaction.answers)
    assert end_of(copy) is CopyState.ACKED
    assert client.bodies == ["slow"]


@pytest.mark.parametrize("language", [long(JAVA)])
def test_a_consumer_with_one_thread_cannot_race(gate: Gate, start: Start, language: str) -> None:
    start(language).consume(threads=1)
    until(lambda: not wait_ready(gate).can_race)

"""Mistakes that the traffic shows without a fault, each beside the correct behaviour that resembles it."""

from __future__ import annotations

import json

import pytest
from wire import NAMESERVER, QUEUE, Client, Wire, consuming

from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.protocol.frames import join_frame
from rmqkit.client.protocol.messages import encode_batch, encode_properties, encode_record
from rmqkit.drills.checks import activity_of, traces
from rmqkit.history import History
from rmqkit.services.message_faults import DeliverConcurrently, LostCommit, LostRollback

V4_9_8 = 409
V5_0_0 = 413
NOW_MS = 1_800_000_000_000
UNKNOWN = 0
COMMIT = 8
ROLLBACK = 12


def send(
    client: Client, body: str = "a", *, queue: int = 0, version: int = V5_0_0, batch: bool = False, **properties: object
) -> None:
    """Send a message, which a broker of ``version`` stores."""
    text = encode_properties({"UNIQ_KEY": body} | {name: str(value) for name, value in properties.items()})
    fields = {"a": "desk", "b": "orders", "e": queue, "f": 0, "g": NOW_MS}
    if batch:
        client.ask(RequestCode.SEND_BATCH_MESSAGE, encode_batch([(body.encode(), text)]), **fields, m="true")
    else:
        client.ask(RequestCode.SEND_MESSAGE_V2, body.encode(), **fields, i=text)
    receipt = {"msgId": "0" * 32, "queueId": str(queue), "queueOffset": "0"}
    header = {"code": 0, "flag": 1, "opaque": client.requests, "version": version, "extFields": receipt}
    client.dispatcher.from_server(client.connection, join_frame(json.dumps(header).encode(), b""))


def route(wire: Wire, queues: int) -> None:
    lookup = Client(wire, NAMESERVER)
    lookup.ask(RequestCode.GET_ROUTEINTO_BY_TOPIC, topic="orders")
    data = {"brokerName": "g", "readQueueNums": queues, "writeQueueNums": queues, "perm": 6}
    code = ResponseCode.SUCCESS if queues else ResponseCode.TOPIC_NOT_EXIST
    lookup.serve(code, json.dumps({"queueDatas": [data]}).encode())


def member(wire: Wire, *, orderly: bool) -> Client:
    client = Client(wire).join()
    if orderly:
        client.ask(RequestCode.LOCK_BATCH_MQ, b'{"consumerGroup":"billing"}')
    return client


def record(body: str, properties: str = "", *, retries: int = 0) -> bytes:
    raw = encode_record(body.encode(), properties, topic="orders", queue_id=0, physical_offset=0, host=bytes(8))
    return raw[:72] + retries.to_bytes(4) + raw[76:]


def steps(wire: Wire) -> list[str]:
    return [event["text"] for event in traces(wire.history)[0].as_dict()["events"]]


def test_messages_that_differ_only_in_their_tag_are_no_retries_of_each_other() -> None:
    wire = Wire()
    for tag in ("created", "paid", "paid"):
        send(Client(wire), "order-1", TAGS=tag)
    assert [count for _, count in activity_of(wire.history).messages] == [2]


# -- Subscriptions and commits


@pytest.mark.parametrize(
    ("seconds", "then", "found"),
    [(6, "stays", True), (6, "leaves", True), (1, "leaves", False), (30, "follows", False), (40, "follows", True)],
)
def test_a_later_subscription_of_one_member_is_found_if_it_lasts(seconds: int, then: str, found: bool) -> None:
    wire = Wire()
    first = Client(wire).join("a", "new")
    second = Client(wire).join("b", "new")
    wire.advance(10)
    first.join("a", "new || refund")
    send(Client(wire))
    wire.advance(seconds)
    if then == "follows":
        second.join("b", "new || refund")
    if then == "leaves":
        wire.dispatcher.disconnect(second.connection)
    assert wire.findings() == ({"different-subscriptions": "violation"} if found else {})


@pytest.mark.parametrize(
    ("model", "commit", "stays_s", "found"),
    [
        ("CLUSTERING", 0, 25, True),
        ("CLUSTERING", 1, 25, False),
        ("CLUSTERING", 0, 15, False),
        ("BROADCASTING", 0, 25, False),
    ],
)
def test_a_member_that_never_commits_is_noted(model: str, commit: int, stays_s: int, found: bool) -> None:
    wire = Wire()
    client = Client(wire).join(model=model).receive()
    wire.advance(stays_s)
    client.pull(1, commit=commit)
    wire.dispatcher.disconnect(client.connection)
    wire.advance(60)
    send(Client(wire))
    assert wire.findings() == ({"not-committed": "note"} if found else {})


@pytest.mark.parametrize(("commit", "is_done"), [(1, True), (0, False)])
def test_a_job_that_has_ended_is_done_if_it_committed_everything(commit: int, is_done: bool) -> None:
    wire = Wire()
    job = consuming(wire)
    job.pull(1, commit=commit)
    wire.dispatcher.disconnect(job.connection)
    expected = [] if is_done else ["billing has no member, and has not committed 1 message in queue 0 of orders"]
    assert list(wire.dispatcher.unfinished("billing")) == expected
    wire.dispatcher.record_to(History())
    assert "billing has 0 members" in wire.dispatcher.unfinished("billing")


# -- Order


@pytest.mark.parametrize(
    ("key", "second", "orderly", "later_route", "expected"),
    [
        ("SHARDING_KEY", ("b", 1), True, 2, {"sharding-key-ignored": "violation"}),
        ("__SHARDINGKEY", ("b", 1), False, 2, {"key-in-several-queues": "note"}),
        ("KEYS", ("b", 1), True, 2, {"key-in-several-queues": "note"}),
        ("KEYS", ("b", 1), False, 2, {}),
        pytest.param("SHARDING_KEY", ("b", 0), True, 2, {}, id="one queue"),
        pytest.param("SHARDING_KEY", ("a", 1), True, 2, {}, id="a retry"),
        pytest.param("SHARDING_KEY", ("b", 1), True, 4, {}, id="more queues"),
        pytest.param("SHARDING_KEY", ("b", 1), True, 0, {}, id="no route"),
    ],
)
def test_one_key_in_several_queues(key, second, orderly, later_route, expected) -> None:
    wire = Wire()
    producer = Client(wire)
    route(wire, 2)
    send(producer, **{key: "parcel-1"})
    route(wire, later_route)
    body, queue = second
    send(producer, body, queue=queue, **{key: "parcel-1"})
    member(wire, orderly=orderly).receive()
    assert wire.findings() == expected


def test_a_relay_may_ignore_the_sharding_key_that_it_copies() -> None:
    wire = Wire()
    for queue, body in enumerate("ab"):
        send(Client(wire), body, queue=queue, SHARDING_KEY="parcel-1", MAX_OFFSET=2)
    member(wire, orderly=True).receive()
    assert wire.findings() == {}


@pytest.mark.parametrize("orderly", [True, False])
@pytest.mark.parametrize("pops", [True, False])
def test_a_sharding_key_needs_an_orderly_consumer(orderly: bool, pops: bool) -> None:
    wire = Wire()
    if pops:
        client = Client(wire)
        client.ask(RequestCode.POP_MESSAGE, **QUEUE, invisibleTime=10_000, order=json.dumps(orderly))
    else:
        client = member(wire, orderly=orderly)
        client.pull(0)
    client.serve(body=b"".join(record(body, "__SHARDINGKEY\x01parcel-1\x02") for body in "ab"), nextBeginOffset=2)
    assert wire.findings() == ({} if orderly else {"consumed-without-order": "note"})


# -- Delays


@pytest.mark.parametrize(
    ("options", "note", "stored"),
    [
        ({"DELAY": 18, "version": V4_9_8}, "", "with delay level 18"),
        ({"DELAY": 1800}, "delay-level-too-high", "with delay level 1800"),
        ({"DELAY": -1}, "", "in queue 0 at offset 0"),
        ({"DELAY": 1, "TIMER_DELAY_SEC": 60}, "delay-ignored", "with delay level 1"),
        ({"DELAY": 3, "batch": True}, "delay-ignored", "without a delay: it is part of a batch"),
        ({"TIMER_DELIVER_MS": NOW_MS + 10_000}, "", "with a timer of 10 s"),
        ({"TIMER_DELAY_MS": 500, "version": V4_9_8}, "timer-unsupported", "RocketMQ 4 has no timer messages"),
        ({"TIMER_DELIVER_MS": NOW_MS - 3000}, "", "its timer had expired"),
        ({"TIMER_DELIVER_MS": NOW_MS // 1000 + 10}, "delay-ignored", "its timer had expired"),
        pytest.param({"TIMER_DELAY_SEC": 60, "TIMER_OUT_MS": 1}, "", "its timer had expired", id="made due, sent anew"),
        ({"__STARTDELIVERTIME": NOW_MS + 10_000}, "delay-ignored", "honours __STARTDELIVERTIME"),
    ],
)
def test_a_trace_says_what_the_broker_did_about_a_delay(options, note: str, stored: str) -> None:
    wire = Wire()
    route(wire, 1)
    Client(wire).join()
    send(Client(wire), **options)
    assert wire.findings() == ({note: "note"} if note else {})
    (step,) = steps(wire)
    assert step.endswith(stored)
    is_awaited = "billing has not received 1 message in queue 0 of orders" in wire.dispatcher.unfinished(None)
    assert is_awaited == ("in queue 0" in step)


# -- Transactions


def end(client: Client, decision: int, *, is_answer: bool = False, message_id: str = "a") -> None:
    half = {"producerGroup": "desk", "msgId": message_id, "commitLogOffset": 0, "tranStateTableOffset": 0}
    client.ask(
        RequestCode.END_TRANSACTION, **half, commitOrRollback=decision, fromTransactionCheck=json.dumps(is_answer)
    )


@pytest.mark.parametrize(
    ("sends", "answer", "own", "found"),
    [
        (1, ROLLBACK, COMMIT, True),
        (1, COMMIT, ROLLBACK, True),
        (1, UNKNOWN, COMMIT, False),
        (1, COMMIT, COMMIT, False),
        pytest.param(2, ROLLBACK, COMMIT, False, id="a retry has the same id"),
    ],
)
def test_a_check_back_must_not_guess_how_a_transaction_ends(sends: int, answer: int, own: int, found: bool) -> None:
    wire = Wire()
    producer = Client(wire)
    for _ in range(sends):
        send(producer, TRAN_MSG="true")
    end(producer, answer, is_answer=True)
    end(producer, own)
    assert wire.findings() == ({"check-back-guessed": "violation"} if found else {})


@pytest.mark.parametrize(
    ("answer", "is_repeated", "findings"),
    [
        (ROLLBACK, False, {}),
        (UNKNOWN, False, {"transaction-open": "note"}),
        (COMMIT, False, {"rollback-committed": "violation"}),
        (COMMIT, True, {"check-back-contradicts": "note"}),
    ],
)
def test_the_answer_after_a_lost_rollback(answer: int, is_repeated: bool, findings: dict[str, str]) -> None:
    wire = Wire(LostRollback())
    producer = Client(wire)
    if is_repeated:
        producer.send("first", properties="TRAN_MSG\x01true\x02")
        end(producer, COMMIT, message_id="id-first")
    send(producer, TRAN_MSG="true")
    end(producer, ROLLBACK)
    wire.advance(0.02)
    assert producer.requests_of(RequestCode.CHECK_TRANSACTION_STATE)
    end(producer, answer, is_answer=True)
    assert wire.findings() == findings
    assert not list(wire.dispatcher.transactions.unfinished())


@pytest.mark.parametrize(
    ("answer", "note"),
    [
        (COMMIT, ""),
        (ROLLBACK, "check-back-contradicts"),
        (UNKNOWN, "transaction-open"),
        ("silence", "check-back-unanswered"),
        ("late", ""),
        ("exit", ""),
    ],
)
def test_the_answer_after_a_lost_commit(answer: int | str, note: str) -> None:
    wire = Wire(LostCommit(times=1))
    producer = Client(wire)
    send(producer, TRAN_MSG="true")
    end(producer, COMMIT)
    wire.advance(1)
    if isinstance(answer, int):
        end(producer, answer, is_answer=True)
    if answer == "exit":
        wire.dispatcher.disconnect(producer.connection)
    wire.advance(3)
    if answer == "late":
        end(producer, COMMIT, is_answer=True)
    assert wire.findings() == ({note: "note"} if note else {})
    assert ("no answer from desk" in steps(wire)) == (answer in ("silence", "late"))


def test_a_transaction_without_an_end_is_noted() -> None:
    wire = Wire()
    send(Client(wire), TRAN_MSG="true")
    assert wire.findings() == {"transaction-open": "note"}


# -- Invisible time


def pop(proxy: Client, *, retries: int = 0) -> None:
    proxy.ask(RequestCode.POP_MESSAGE, **QUEUE, invisibleTime=10_000)
    proxy.serve(body=record("job", retries=retries), popTime=1, msgOffsetInfo="0 0 0")


def extend(proxy: Client, *, new_handle: int, invisible_ms: int = 15_000) -> None:
    request = {"offset": 0, "extraInfo": "0 1 10000 0 0 g 0 0", "invisibleTime": invisible_ms}
    proxy.ask(RequestCode.CHANGE_MESSAGE_INVISIBLETIME, **QUEUE, **request)
    proxy.serve(popTime=new_handle)


def ack(proxy: Client, handle: int) -> None:
    proxy.ask(RequestCode.ACK_MESSAGE, **QUEUE, offset=0, extraInfo=f"0 {handle} 10000 0 0 g 0 0")
    proxy.serve()


def test_an_outdated_handle_acknowledges_nothing() -> None:
    wire = Wire()
    proxy = Client(wire)
    pop(proxy)
    extend(proxy, new_handle=2)
    wire.advance(1)
    ack(proxy, 1)
    assert wire.findings() == {"outdated-receipt-handle": "violation"}
    assert steps(wire) == [
        "delivered to billing, invisible for 10 s",
        "invisible time set to 15 s by billing",
        "acknowledgement of billing ignored: its receipt handle was outdated",
    ]
    ack(proxy, 2)
    assert wire.findings() == {}


@pytest.mark.parametrize(
    ("faults", "new_handle", "after_s"),
    [([], 1, 1), ([], 2, 0.1), ([DeliverConcurrently()], 2, 1)],
    ids=["a FIFO message keeps its handle", "a race", "the handler of a copy"],
)
def test_the_first_handle_is_not_always_a_mistake(faults, new_handle: int, after_s: float) -> None:
    wire = Wire(*faults)
    proxy = Client(wire)
    pop(proxy)
    extend(proxy, new_handle=new_handle)
    wire.advance(after_s)
    ack(proxy, 1)
    assert wire.findings() == {}


@pytest.mark.parametrize("has_failed", [False, True])
def test_a_message_that_comes_again_by_itself_is_noted(has_failed: bool) -> None:
    wire = Wire()
    proxy = Client(wire)
    pop(proxy)
    if has_failed:
        extend(proxy, new_handle=2, invisible_ms=1000)
    wire.advance(12)
    pop(proxy, retries=1)
    assert wire.findings() == ({} if has_failed else {"invisible-time-expired": "note"})

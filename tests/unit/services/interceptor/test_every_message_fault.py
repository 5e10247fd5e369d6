"""What each message fault does on the wire, for each language of clients, and that ``all`` chooses it."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

import pytest
from wire import LANGUAGES, NAMESERVER, QUEUE, Client, Wire, consuming

from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command, encode
from rmqkit.client.protocol.messages import decode_messages, encode_record
from rmqkit.drills.bugs.matching import Circumstances, match_bugs
from rmqkit.drills.checks import judge_clients, traces, traffic_of
from rmqkit.faults import create_fault
from rmqkit.faults.registry import UnderTest, parse_faults, registered_faults
from rmqkit.history import EventKind, History, load_history, save_history
from rmqkit.services.interceptor.addresses import RouteQuery
from rmqkit.services.interceptor.consumers import Commit, MemberQuery, OffsetQuery
from rmqkit.services.interceptor.deliveries import Delivery
from rmqkit.services.interceptor.exchange import Exchange
from rmqkit.services.interceptor.producers import EndTransaction, Send
from rmqkit.services.interceptor.retries import SendBack
from rmqkit.services.message_faults import Batch, ConsumerFault, LostCommit, MessageFault, RefuseSendBack

SUCCESS = ResponseCode.SUCCESS
UNDECIDED = 0  # MessageSysFlag
COMMIT = 8
ROLLBACK = 12
PLACED = b"placed order-3fa9c1d2"
PAID = b"paid order-3fa9c1d2"

# -- Scenarios. Each returns what the client and the broker saw.


class Sent(NamedTuple):
    stored: int = 1
    ids: int = 1
    answer: int | None = SUCCESS
    is_late: bool = False


def send(wire: Wire) -> Sent:
    client = Client(wire)
    at_once = client.send()
    wire.advance(1)
    properties = [request.ext.get("i") or request.ext["properties"] for request in client.at_server]
    return Sent(len(properties), len(set(properties)), client.last_code, client.last_code != at_once)


class Received(NamedTuple):
    before_commit: int = 1
    after_commit: int = 0


def messages_of(client: Client) -> int:
    return sum(len(decode_messages(answer.body)) for answer in client.got)


def receive(wire: Wire) -> Received:
    client = consuming(wire)
    client.pull(1)
    wire.advance(1)
    before_commit = messages_of(client)
    client.pull(1, commit=1)
    return Received(before_commit, messages_of(client) - before_commit)


def receive_two(wire: Wire, batch_size: int = 1) -> list[list[bytes]]:
    """Return the messages of each answer. The second message is stored just after the broker's first answer."""
    client = consuming(wire)
    for request in client.requests_of(RequestCode.GET_CONSUMER_RUNNING_INFO):
        info = b'{"properties":{"consumeMessageBatchMaxSize":"%d"}}' % batch_size
        wire.dispatcher.from_client(client.connection, encode(Command.answer(request, code=SUCCESS, body=info)))
    place = {"topic": "orders", "queue_id": 0, "physical_offset": 70, "host": bytes(8)}
    records = [encode_record(body, "", **place) for body in (b"order-0", b"order-1")]
    wire.advance(1)
    if messages_of(client):
        client.pull(1)
        del records[0]
    client.serve(body=b"".join(records), nextBeginOffset=2, maxOffset=2)
    client.pull(2, commit=2)
    return [[message.stored_body for message in decode_messages(answer.body)] for answer in client.got if answer.body]


def receive_steps(wire: Wire, steps: tuple[bytes, ...] = (PLACED, PAID), pause_s: float = 1) -> list[bytes]:
    """Return what a consumer gets if each message is stored after it has handled the previous one."""
    client = Client(wire).join()
    client.pull(0)
    for end, body in enumerate(steps, start=1):
        place = {"topic": "orders", "queue_id": 0, "queue_offset": end - 1, "physical_offset": end, "host": bytes(8)}
        client.serve(body=encode_record(body, "", **place), nextBeginOffset=end, maxOffset=end)
        for _ in range(5):
            if client.pull(end, commit=end):
                break
        wire.advance(pause_s)
    return [message.stored_body for answer in client.got for message in decode_messages(answer.body)]


def send_two_without_waiting(wire: Wire) -> list[bytes]:
    client = Client(wire)
    client.send("first")
    client.send("second")
    wire.advance(1)
    client.serve(msgId="0" * 32, queueId=0, queueOffset=1)
    return [request.body for request in client.at_server]


class Divided(NamedTuple):
    notifications: int = 0
    keeps_queue: bool = True
    resumes_at: int = 1


def divide_queues(wire: Wire) -> Divided:
    client = consuming(wire)
    client.ask(RequestCode.GET_CONSUMER_LIST_BY_GROUP, **QUEUE)
    client.serve(body=b'{"consumerIdList":["a"]}')
    keeps_queue = min(json.loads(client.got[-1].body)["consumerIdList"]) == "a"
    wire.advance(2)
    client.ask(RequestCode.QUERY_CONSUMER_OFFSET, **QUEUE)
    client.serve(offset=1)
    offset = int(client.got[-1].ext["offset"])
    client.pull(offset)
    return Divided(len(client.requests_of(RequestCode.NOTIFY_CONSUMER_IDS_CHANGED)), keeps_queue, offset)


def ask_for_offset_twice(wire: Wire) -> list[int]:
    client = consuming(wire)
    for _ in range(2):
        if client.ask(RequestCode.QUERY_CONSUMER_OFFSET, **QUEUE):
            client.serve(offset=1)
    return [answer.code for answer in client.got[-2:]]


def commit(wire: Wire) -> None:
    consuming(wire).ask(RequestCode.UPDATE_CONSUMER_OFFSET, **QUEUE, commitOffset=1)


def fail_once(wire: Wire) -> int:
    client = consuming(wire)
    client.send_back()
    code = client.last_code
    client.pull(1, commit=1)
    return code


def look_up_route(wire: Wire) -> int:
    Client(wire).send()
    lookup = Client(wire, NAMESERVER)
    if lookup.ask(RequestCode.GET_ROUTEINTO_BY_TOPIC, topic="orders"):
        lookup.serve(body=b"{}")
    return lookup.last_code


class Ended(NamedTuple):
    reaches_broker: bool = True
    check_backs: int = 0


def begin_transaction(wire: Wire) -> Client:
    client = Client(wire)
    client.send(properties="TRAN_MSG\x01true\x02")
    return client


def end_transaction(client: Client, decision: int, **ext: object) -> bool:
    half = {"producerGroup": "desk", "msgId": "id-order-0", "commitLogOffset": 70, "tranStateTableOffset": 3}
    return client.ask(RequestCode.END_TRANSACTION, commitOrRollback=decision, **half, **ext)


def check_backs(client: Client) -> list[Command]:
    return client.requests_of(RequestCode.CHECK_TRANSACTION_STATE)


def run_transaction(wire: Wire, decision: int = COMMIT) -> Ended:
    client = begin_transaction(wire)
    reaches_broker = end_transaction(client, decision)
    wire.advance(1)
    return Ended(reaches_broker, len(check_backs(client)))


class Row(NamedTuple):
    scenario: Callable[[Wire], object]
    without_fault: object
    under_fault: object


EFFECTS = {
    "redeliver": Row(receive, Received(), Received(after_commit=1)),
    "deliver-concurrently": Row(receive, Received(), Received(before_commit=2)),
    "rebalance": Row(divide_queues, Divided(), Divided(notifications=2, keeps_queue=False, resumes_at=0)),
    "refuse-send-back": Row(fail_once, SUCCESS, ResponseCode.SERVICE_NOT_AVAILABLE),
    "no-offset": Row(ask_for_offset_twice, [SUCCESS, SUCCESS], [ResponseCode.QUERY_NOT_FOUND, SUCCESS]),
    "duplicate-send": Row(send, Sent(), Sent(stored=2, ids=1)),
    "duplicate-send-new-id": Row(send, Sent(), Sent(stored=2, ids=2)),
    "batch": Row(receive_two, [[b"order-0"], [b"order-1"]], [[b"order-0", b"order-1"]]),
    "reorder": Row(receive_two, [[b"order-0"], [b"order-1"]], [[b"order-1"], [b"order-0"]]),
    "reorder-sends": Row(send_two_without_waiting, [b"first", b"second"], [b"second", b"first"]),
    "error-after-store": Row(send, Sent(), Sent(answer=ResponseCode.SYSTEM_BUSY)),
    "lost-ack": Row(send, Sent(), Sent(answer=None)),
    "slow-ack": Row(send, Sent(), Sent(is_late=True)),
    "busy": Row(send, Sent(), Sent(stored=0, ids=0, answer=ResponseCode.SYSTEM_BUSY)),
    "flush-timeout": Row(send, Sent(), Sent(answer=ResponseCode.FLUSH_DISK_TIMEOUT)),
    "replica-timeout": Row(send, Sent(), Sent(stored=0, ids=0, answer=ResponseCode.FLUSH_SLAVE_TIMEOUT)),
    "lost-commit": Row(run_transaction, Ended(), Ended(reaches_broker=False, check_backs=1)),
    "lost-rollback": Row(
        lambda wire: run_transaction(wire, ROLLBACK), Ended(), Ended(reaches_broker=False, check_backs=1)
    ),
    "redeliver-stale": Row(receive_steps, [PLACED, PAID], [PLACED, PAID, PLACED]),
    "no-route": Row(look_up_route, SUCCESS, ResponseCode.TOPIC_NOT_EXIST),
}


@pytest.mark.parametrize("language", LANGUAGES)
@pytest.mark.parametrize("kind", registered_faults(MessageFault))
def test_all_chooses_the_fault_and_it_has_its_effect(kind: str, language: str) -> None:
    assert kind in EFFECTS, "add a row for the new fault"
    row = EFFECTS[kind]
    control = Wire(language=language)
    assert row.scenario(control) == row.without_fault != row.under_fault

    (choice,) = (choice for choice in parse_faults("all", UnderTest.SERVICE) if choice.name == kind)
    fault = choice.for_traffic(traffic_of(control.history))
    assert fault is not None, "all leaves it out"

    wire = Wire(fault, language=language)
    assert row.scenario(wire) == row.under_fault
    assert wire.hits() == [kind]


@pytest.mark.parametrize(("language", "in_first_answer"), [("JAVA", 2), ("GO", 2), ("CPP", 1)])
def test_cpp_gets_a_concurrent_copy_in_an_answer_of_its_own(language: str, in_first_answer: int) -> None:
    assert messages_of(consuming(Wire(create_fault("deliver-concurrently"), language=language))) == in_first_answer


@pytest.mark.parametrize(("language", "has_known_bug"), [("JAVA", False), ("GO", True), ("CPP", True)])
def test_the_wording_of_details_changes_no_result(language: str, has_known_bug: bool) -> None:
    wire = Wire(RefuseSendBack(), language=language)
    for scenario in (fail_once, run_transaction, send):
        scenario(wire)
    reworded = History()
    for number, event in enumerate(wire.history.client_events()):
        reworded.add_client_event(replace(event, detail=f"other words {number}"))

    def results(history: History) -> dict[str, Any]:
        verdict = judge_clients(history)
        bugs = match_bugs(verdict, history, Circumstances())
        return {"traffic": traffic_of(history), "verdict": str(verdict), "bugs": bugs.matches}

    original = results(wire.history)
    assert results(reworded) == original
    assert bool(original["bugs"]) == has_known_bug


@pytest.mark.parametrize("name", ["folder", "history.jsonl"])
def test_events_keep_their_types_in_a_saved_history(name: str, tmp_path: Path) -> None:
    wire = Wire(LostCommit())
    run_transaction(wire)
    recorded = repr(list(wire.history.client_events()))
    save_history(wire.history, tmp_path / name)
    assert repr(list(load_history(tmp_path / name).client_events())) == recorded


@pytest.mark.parametrize(
    ("steps", "pause_s"),
    [
        ((PLACED, b"paid order-77b0e4aa"), 1),
        ((b"placed order-001 2026-12-29T12:00:00 1798545600", b"paid order-001 2026-12-29T12:00:00 1798545600"), 1),
        ((PLACED, PAID), 11),
    ],
)
def test_no_stale_copy_follows_what_may_be_another_test(steps: tuple[bytes, ...], pause_s: float) -> None:
    assert receive_steps(Wire(create_fault("redeliver-stale")), steps, pause_s) == list(steps)


def test_no_stale_copy_breaks_the_order_of_a_queue_that_is_consumed_in_order() -> None:
    wire = Wire(create_fault("redeliver-stale"))
    wire.dispatcher.groups.get("billing").is_orderly = True
    assert receive_steps(wire) == [PLACED, PAID]


def test_no_other_copy_repairs_what_a_stale_one_has_overwritten() -> None:
    wire = Wire(*map(create_fault, ["redeliver", "deliver-concurrently", "redeliver-stale"]))
    assert receive_steps(wire)[-2:] == [PAID, PLACED]


@pytest.mark.parametrize(("size", "answers"), [(1, [[b"order-1"], [b"order-0"]]), (16, [[b"order-0", b"order-1"]])])
def test_reorder_leaves_a_batch_of_two_to_a_listener_that_takes_batches(size: int, answers: list[list[bytes]]) -> None:
    wire = Wire(create_fault("batch"), create_fault("reorder"), language="JAVA")
    assert receive_two(wire, batch_size=size) == answers


# -- Hits


@dataclass(frozen=True, kw_only=True)
class SlowDelivery(ConsumerFault):
    kind: ClassVar[str] = "slow-delivery"
    delay_s: float = 2.0

    def hit(self, delivery: Delivery) -> None:
        delivery.call_later(self.delay_s, delivery.deliver)


def test_a_new_fault_on_deliveries_counts_its_hits() -> None:
    wire = Wire(SlowDelivery())
    client = consuming(wire)
    Client(wire).join("b")  # this ends the pulls that wait for messages
    wire.advance(1)
    assert messages_of(client) == 0
    wire.advance(1)
    assert messages_of(client) == 1
    assert wire.hits() == ["slow-delivery"]
    assert traces(wire.history)[0].lines()[-1].endswith("delivered to billing [slow-delivery]")


@pytest.mark.parametrize(
    ("request_type", "scenario"),
    [
        (Send, send),
        (EndTransaction, run_transaction),
        (SendBack, fail_once),
        (RouteQuery, look_up_route),
        (OffsetQuery, ask_for_offset_twice),
        (Commit, commit),
        (MemberQuery, lambda wire: Client(wire).ask(RequestCode.GET_CONSUMER_LIST_BY_GROUP, **QUEUE)),
    ],
)
def test_a_new_fault_on_any_request_counts_its_hits(request_type, scenario) -> None:
    class Swallow(MessageFault):
        kind = "swallow"
        subject = request_type

        def hit(self, _exchange: Exchange) -> None:
            pass

    wire = Wire(Swallow(times=1))
    scenario(wire)
    assert wire.hits() == ["swallow"]


@pytest.mark.parametrize("kind", ["lost-ack", "slow-ack", "flush-timeout", "duplicate-send"])
def test_a_send_that_the_broker_refuses_anyway_is_no_hit(kind: str) -> None:
    wire = Wire(create_fault(kind))
    assert Client(wire).send(answer=ResponseCode.NO_PERMISSION) == ResponseCode.NO_PERMISSION
    assert wire.hits() == []


def test_a_copy_that_is_never_delivered_is_no_hit() -> None:
    wire = Wire(create_fault("redeliver"))
    consuming(wire)
    wire.advance(60)
    assert wire.hits() == []


# -- Check-backs


def test_another_producer_gets_the_check_back_and_its_answer_reaches_the_broker() -> None:
    wire = Wire(LostCommit())
    first = begin_transaction(wire)
    second = Client(wire)
    second.ask(RequestCode.HEART_BEAT, b'{"clientID":"b","producerDataSet":[{"groupName":"desk"}]}')
    stranger = Client(wire)
    end_transaction(first, COMMIT)
    wire.advance(1)

    assert check_backs(first) == check_backs(stranger) == []
    (check,) = check_backs(second)
    (message,) = decode_messages(check.body)
    assert (message.topic, message.stored_body) == ("orders", b"order-0")
    assert (check.ext["commitLogOffset"], check.ext["tranStateTableOffset"]) == ("70", "3")
    assert list(wire.dispatcher.transactions.unfinished())

    assert end_transaction(second, COMMIT, fromTransactionCheck="true")
    assert not list(wire.dispatcher.transactions.unfinished())


def test_a_rollback_is_neither_lost_nor_checked_back() -> None:
    assert run_transaction(Wire(LostCommit()), ROLLBACK) == Ended()


def test_an_undecided_transaction_is_checked_back_as_often_as_a_broker_does() -> None:
    wire = Wire()
    client = begin_transaction(wire)
    for _ in range(20):
        end_transaction(client, UNDECIDED)
        wire.advance(6)
    assert len(check_backs(client)) == 15
    assert [event.kind for event in wire.history.client_events()].count(EventKind.CHECK_BACK) == 15


def test_under_batch_a_send_waits_for_a_consumer_that_is_starting() -> None:
    wire = Wire(Batch())
    consumer = Client(wire).join()
    producer = Client(wire)
    producer.send()
    assert not producer.forwarded
    consumer.pull(0)
    wire.advance(0.1)
    assert len(producer.forwarded) == 1


def test_a_member_that_asks_for_its_offset_again_and_reads_on_has_skipped_nothing() -> None:
    wire = Wire()
    consumer = consuming(wire)
    consumer.ask(RequestCode.QUERY_CONSUMER_OFFSET, **QUEUE)
    consumer.serve(ResponseCode.QUERY_NOT_FOUND)
    consumer.pull(1, commit=1)
    assert wire.findings() == {}

"""The limits of the shortcuts, what the waits know, and what one test leaves to the next."""

from __future__ import annotations

import pytest
from wire import NAMESERVER, QUEUE, Client, Wire, consuming

from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command, encode
from rmqkit.client.protocol.messages import decode_messages, encode_record
from rmqkit.history import History
from rmqkit.services.message_faults import LostCommit, Redeliver

UNKNOWN = 0
COMMIT = 8
IMMUNITY = "CHECK_IMMUNITY_TIME_IN_SECONDS\x0110\x02"
CHECK = RequestCode.CHECK_TRANSACTION_STATE


def end(client: Client, decision: int) -> bool:
    half = {"producerGroup": "desk", "msgId": "id-order-0", "commitLogOffset": 70, "tranStateTableOffset": 3}
    return client.ask(RequestCode.END_TRANSACTION, commitOrRollback=decision, **half)


def begin(wire: Wire, properties: str = "") -> Client:
    client = Client(wire)
    client.send(properties=f"TRAN_MSG\x01true\x02{properties}")
    return client


def gets_check_of_broker(client: Client) -> bool:
    before = len(client.got)
    half = encode_record(b"", "UNIQ_KEY\x01id-order-0", topic="orders", queue_id=0, physical_offset=90, host=bytes(8))
    client.dispatcher.from_server(client.connection, Command.request(CHECK, body=half).frame(1, oneway=True))
    return len(client.got) > before


def unfinished(wire: Wire) -> list[str]:
    return list(wire.dispatcher.unfinished(None))


# -- Shortcuts


@pytest.mark.parametrize(
    ("decision", "properties", "config", "after_s"),
    [
        (UNKNOWN, "", {}, 6),
        (UNKNOWN, "", {"transactionTimeOut": "2000"}, 2),
        (UNKNOWN, IMMUNITY, {}, 10),
        (COMMIT, "", {}, 1),
        (COMMIT, IMMUNITY, {}, 10),
    ],
)
def test_a_check_back_waits_for_the_immunity_time(decision, properties, config, after_s) -> None:
    wire = Wire(LostCommit(times=1))
    wire.dispatcher.shared.broker_config = config
    client = begin(wire, properties)
    end(client, decision)
    wire.advance(after_s - 0.5)
    assert not client.requests_of(CHECK)
    wire.advance(0.5)
    (check,) = client.requests_of(CHECK)
    added = {"REAL_TOPIC": "orders", "REAL_QID": "0", "TRANSACTION_CHECK_TIMES": "1"}
    assert added.items() <= decode_messages(check.body)[0].properties.items()


def test_by_default_no_commit_is_lost_whose_check_back_a_test_would_not_wait_for() -> None:
    assert end(begin(Wire(LostCommit()), IMMUNITY), COMMIT)


def test_the_broker_checks_back_only_what_the_interceptor_has_not_settled() -> None:
    wire = Wire()
    client = begin(wire)
    assert gets_check_of_broker(client)
    end(client, UNKNOWN)
    wire.advance(6)
    assert not gets_check_of_broker(client)
    end(client, COMMIT)
    assert not gets_check_of_broker(client)
    client.connection.server_lost()
    assert gets_check_of_broker(client)


def test_a_retry_keeps_the_delay_that_the_service_chose() -> None:
    client = Client(Wire())
    client.send_back(level=3)
    assert client.at_server[-1].ext["delayLevel"] == "3"
    client.send(topic="%RETRY%billing", properties="DELAY\x015\x02")
    assert "DELAY\x015" in client.at_server[-1].ext["i"]


def test_without_shortcuts_the_interceptor_neither_changes_nor_answers_requests() -> None:
    wire = Wire()
    wire.dispatcher.shared.shortcuts = False
    lookup = Client(wire, NAMESERVER)
    lookup.ask(RequestCode.GET_ROUTEINTO_BY_TOPIC, topic="%RETRY%billing")
    lookup.serve(ResponseCode.TOPIC_NOT_EXIST)
    assert lookup.last_code == ResponseCode.TOPIC_NOT_EXIST
    client = begin(wire).join().receive()
    client.send_back()
    assert client.at_server[-1].ext["delayLevel"] == "0"
    client.got.clear()
    end(client, UNKNOWN)
    client.pull(1)
    Client(wire).join("b")
    wire.advance(20)
    assert client.got == []
    assert gets_check_of_broker(client)


@pytest.mark.parametrize(("version", "members"), [(7, ("a",)), (8, ())])
def test_only_the_same_member_joins_again_on_a_new_connection(version, members) -> None:
    wire = Wire()
    former = Client(wire).join()
    former.ask(RequestCode.PULL_MESSAGE, **QUEUE, queueOffset=0, sysFlag=0, subVersion=7)
    wire.dispatcher.disconnect(former.connection)
    client = Client(wire)
    client.ask(RequestCode.PULL_MESSAGE, **QUEUE, queueOffset=0, sysFlag=0, subVersion=version)
    assert wire.dispatcher.groups.get("billing").client_ids == members
    assert (client.at_server[0].code == RequestCode.HEART_BEAT) == bool(members)


# -- Waits


@pytest.mark.parametrize(
    ("info", "expected"),
    [
        ('{"cachedMsgCount":0}', ""),
        ('{"cachedMsgCount":1}', "billing is handling messages of queue 0 of orders"),
        ('{"cachedMsgCount":0,"transactionMsgCount":1}', "billing is handling messages of queue 0 of orders"),
        ("{}", "it cannot be known when billing is done: its client reports nothing about a broadcast"),
    ],
)
def test_a_broadcast_is_done_only_if_its_client_says_so(info, expected) -> None:
    wire = Wire()
    client = consuming(wire).join(model="BROADCASTING").receive()
    client.pull(1)
    (question,) = client.requests_of(RequestCode.GET_CONSUMER_RUNNING_INFO)
    body = '{"mqTable":{{"brokerName":"g","queueId":0,"topic":"orders"}:' + info + "}}"
    wire.dispatcher.from_client(client.connection, encode(Command.answer(question, body=body.encode())))
    assert "".join(unfinished(wire)) == expected


def test_a_consumer_without_a_heartbeat_is_waited_for() -> None:
    wire = Wire()
    client = Client(wire).receive()
    client.ask(RequestCode.LITE_PULL_MESSAGE, **QUEUE, queueOffset=1, sysFlag=4)
    assert unfinished(wire) == ["billing has not committed offset 0 in queue 0 of orders"]
    client.ask(RequestCode.UPDATE_CONSUMER_OFFSET, **QUEUE, commitOffset=1)
    assert unfinished(wire) == []


# -- From one test to the next


@pytest.mark.parametrize("is_next_test", [True, False])
def test_a_queue_that_was_created_anew_is_empty(is_next_test) -> None:
    wire = Wire()
    wire.dispatcher.disconnect(consuming(wire).connection)
    if is_next_test:
        wire.dispatcher.record_to(History())
    client = Client(wire).join()
    client.pull(0)
    wire.advance(1)
    if not is_next_test:
        assert client.at_server[-1].code == RequestCode.GET_MAX_OFFSET
        client.serve(offset=0)
    assert unfinished(wire) == []


@pytest.mark.parametrize("ends", ["fault", "consumer"])
def test_a_copy_ends_with_its_fault_and_with_its_consumer(ends) -> None:
    wire = Wire(Redeliver())
    (trigger,) = wire.dispatcher.shared.triggers
    client = consuming(wire)
    if ends == "fault":
        wire.dispatcher.undo(trigger)
    else:
        wire.dispatcher.disconnect(client.connection)
        client = Client(wire).join()
    assert client.pull(1, commit=1)
    assert trigger.hits == 0


def test_the_next_test_does_not_wait_for_an_abandoned_transaction() -> None:
    wire = Wire()
    client = begin(wire)
    end(client, UNKNOWN)
    wire.dispatcher.disconnect(client.connection)
    assert list(wire.dispatcher.transactions.unfinished())
    wire.dispatcher.record_to(History())
    assert not list(wire.dispatcher.transactions.unfinished())

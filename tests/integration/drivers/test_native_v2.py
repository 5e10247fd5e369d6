"""The native driver with the real package rocketmq-client-python 2.x and a fake library."""

from __future__ import annotations

import pytest
from native_v2 import NativeV2

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import Acknowledged, OutcomeUnknown, Refused
from rmqkit.drivers import DriverConsumer
from rmqkit.errors import DriverError
from rmqkit.waiting import Pending, wait_until


def test_messages_are_sent_with_all_properties(native_v2: NativeV2) -> None:
    with native_v2.producer(producer_group="mine", attempt_timeout_s=1.5) as producer:
        message = OutgoingMessage("T", b"a\0b", tags="TagA", keys=["k"], properties={"colour": "blue"})
        outcome = producer.send(message)
    assert isinstance(outcome, Acknowledged)
    assert (outcome.message_id, outcome.broker_message_id) == (message.message_id, "0102")
    assert (outcome.queue_id, outcome.queue_offset, outcome.address) == (-1, -1, "")
    assert outcome.attempts == (), "how many there were is not told"
    calls = native_v2.calls()
    assert ["CreateProducer", "mine"] in calls
    assert any(call[0] == "SetProducerNameServerAddress" and "127.0.0.1:1;127.0.0.1:2" in call for call in calls)
    assert any(call[0] == "SetProducerSendMsgTimeout" and 1500 in call for call in calls)
    (body,) = native_v2.calls("SetByteMessageBody")
    assert body[2:] == ["a\0b", 3], "set_body would end at the NUL byte"
    assert native_v2.calls("SetMessageKeys")[0][-1] == f"{message.message_id} k"
    assert {tuple(call[2:]) for call in native_v2.calls("SetMessageProperty")} == {
        ("colour", "blue"),
        ("rmqkit-id", message.message_id),
    }
    assert len(native_v2.calls("DestroyMessage")) == 1, "2.x never frees a message itself"
    assert native_v2.calls("ShutdownProducer")


def test_ordered_messages_use_an_ordered_producer(native_v2: NativeV2) -> None:
    with native_v2.producer() as producer:
        assert isinstance(producer.send(OutgoingMessage("T", b"1", sharding_key="order-7")), Acknowledged)
        assert isinstance(producer.send(OutgoingMessage("T", b"2", sharding_key="order-7")), Acknowledged)
    assert len(native_v2.calls("CreateOrderlyProducer")) == 1
    assert [call[-1] for call in native_v2.calls("SendMessageOrderlyByShardingKey")] == ["order-7", "order-7"]
    names = [call[-1] for call in native_v2.calls("SetProducerInstanceName")]
    assert len(set(names)) == 2, "two producers of one group in a process need two names"


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("msg: the message body size over max value, MAX: 131072,error:-1", Refused),
        ("msg: No route info of this topic: T,error:-1", OutcomeUnknown),
        ("something new", OutcomeUnknown),
    ],
)
def test_library_errors_become_outcomes(native_v2: NativeV2, text: str, kind: type) -> None:
    with native_v2.producer() as producer:
        outcome = producer.send(OutgoingMessage("fail", text.encode()))
    assert isinstance(outcome, kind)
    assert text.removeprefix("msg: ") in outcome.remark


def test_only_the_status_ok_means_stored(native_v2: NativeV2) -> None:
    with native_v2.producer() as producer:
        outcomes = [producer.send(OutgoingMessage(f"status{status}", b"x")) for status in range(5)]
    assert [type(outcome) for outcome in outcomes] == [Acknowledged] + [OutcomeUnknown] * 4


def test_a_consumer_receives_acknowledges_and_returns_messages(native_v2: NativeV2) -> None:
    with native_v2.consumer(properties=["colour"]) as consumer:
        assert isinstance(consumer, DriverConsumer)
        messages: dict[int | None, object] = {}

        def all_three() -> bool | Pending:
            for message in consumer.poll(0.1):
                messages[message.queue_id] = message
                assert message.body == b"body %d" % message.queue_id
                assert (message.message_id, message.unique_key) == (f"ID{message.queue_id}", f"U{message.queue_id}")
                assert message.keys == (f"K{message.queue_id}", "other")
                assert (message.tags, message.properties["colour"]) == ("TagA", "blue")
                assert message.queue_offset == message.queue_id * 10
            return len(messages) == 3 or Pending(f"{len(messages)} came")

        wait_until(all_three, label="three messages", timeout_s=10)
        assert not native_v2.calls("delivered"), "none is answered for before the caller has"
        consumer.ack([messages[0]])  # type: ignore[list-item]
        consumer.later([messages[1]])  # type: ignore[list-item]

        def answered() -> bool | Pending:
            done = {call[1]: call[2] for call in native_v2.calls("delivered")}
            return done == {0: 0, 1: 1} or Pending(str(done))

        wait_until(answered, label="both answers", timeout_s=10)

    def given_back() -> bool | Pending:
        done = {call[1]: call[2] for call in native_v2.calls("delivered")}
        return done == {0: 0, 1: 1, 2: 1} or Pending(str(done))

    wait_until(given_back, label="what nobody acknowledged is given back", timeout_s=10)


def test_a_client_that_does_not_start_reports_the_reason(native_v2: NativeV2) -> None:
    with pytest.raises(DriverError, match="failed to start: PushConsumerStartFailed: the client does not want to"):
        native_v2.consumer(topic="cannot-start")

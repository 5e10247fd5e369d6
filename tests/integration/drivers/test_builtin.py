"""The adapter between the built-in client and the drivers' interface."""

from __future__ import annotations

from typing import Any, Self

import pytest
from memory_broker import stored

from rmqkit.client.protocol.messages import StoredMessage
from rmqkit.drivers import Target, builtin
from rmqkit.drivers.builtin import BuiltInConsumer
from rmqkit.errors import ConnectFailedError, UsageError

TARGET = Target(nameservers=("127.0.0.1:1",))


class Group:
    """A fake group consumer."""

    def __init__(self, nameservers: tuple[str, ...], consumer_group: str, **options: Any) -> None:
        self.nameservers, self.consumer_group, self.options = nameservers, consumer_group, options
        self.batches: list[tuple[StoredMessage, ...]] = [(stored(0, 0), stored(1, 0)), (stored(0, 1),)]
        self.calls: list[str] = []
        self.fails = False

    def __enter__(self) -> Self:
        self.calls.append("joined")
        return self

    def poll(self, timeout_s: float) -> tuple[StoredMessage, ...]:
        return self.batches.pop(0) if self.batches else ()

    def commit(self) -> None:
        if self.fails:
            raise ConnectFailedError("no leader", address="a", request_sent=False)
        self.calls.append("committed")

    def send_back(self, message: StoredMessage) -> None:
        self.calls.append(f"sent back {message.queue_id}/{message.queue_offset}")

    def close(self) -> None:
        self.calls.append("left")


@pytest.fixture
def consumer(monkeypatch: pytest.MonkeyPatch) -> BuiltInConsumer:
    monkeypatch.setattr(builtin, "GroupConsumer", Group)
    return BuiltInConsumer(TARGET, topic="T", consumer_group="g", expression="TagA")


def calls_of(consumer: BuiltInConsumer) -> list[str]:
    group: Any = consumer._consumer
    return list(group.calls)


def test_received_messages_have_all_fields(consumer: BuiltInConsumer) -> None:
    message = consumer.poll(1)[1]
    assert (message.topic, message.body, message.message_id, message.unique_key) == ("T", b"1/0", "ID1.0", "ID1.0")
    assert (message.queue_id, message.queue_offset, message.reconsume_times) == (1, 0, 0)
    assert (message.born_ms, message.store_ms) == (1, 2)


def test_offsets_are_committed_after_all_messages_were_acknowledged(consumer: BuiltInConsumer) -> None:
    messages = consumer.poll(1)
    consumer.ack(messages[:1])
    assert "committed" not in calls_of(consumer)
    more = consumer.poll(1)
    consumer.ack(messages[1:])
    assert "committed" not in calls_of(consumer)
    consumer.ack(more)
    assert calls_of(consumer)[-1] == "committed"


def test_a_failed_commit_is_retried_with_the_next_poll(consumer: BuiltInConsumer) -> None:
    group: Any = consumer._consumer
    group.fails = True
    consumer.ack(consumer.poll(1))
    group.fails = False
    assert "committed" not in calls_of(consumer)
    consumer.poll(1)
    assert calls_of(consumer)[-1] == "committed"


def test_later_returns_the_message_to_the_broker(consumer: BuiltInConsumer) -> None:
    messages = consumer.poll(1)
    consumer.later(messages[:1])
    consumer.ack(messages[1:])
    assert calls_of(consumer)[-2:] == ["sent back 0/0", "committed"]
    with pytest.raises(UsageError, match="has already been acknowledged or returned"):
        consumer.later(messages[:1])

"""A consumer group in memory. Its members share four queues, which a test fills."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from memory_broker import stored

from rmqkit.client.consumer import QueueLag
from rmqkit.client.message import MessageQueue
from rmqkit.client.protocol.messages import StoredMessage, encode_properties
from rmqkit.errors import RmqkitError

QUEUES = 4


class FakeGroup:
    """The next poll of any member raises an error from ``problem``. ``opened`` counts the members that joined."""

    def __init__(self, *, members: int = 1) -> None:
        self.members = members
        self.opened = self.closed = 0
        self.problem: list[RmqkitError] = []
        self.delivered: list[str] = []
        self.withheld: set[str] = set()
        self._lock = threading.Lock()
        self._waiting: dict[int, list[StoredMessage]] = {queue: [] for queue in range(QUEUES)}

    def put(self, message_id: str, *, queue: int = 0, topic: str = "TopicTest", sent_back: int = 0) -> None:
        properties = encode_properties({"UNIQ_KEY": message_id}).encode()
        with self._lock:
            offset = len(self._waiting[queue])
            message = replace(stored(queue, offset, topic=topic), properties_bytes=properties)
            self._waiting[queue].append(replace(message, reconsume_times=sent_back))

    @contextmanager
    def open(self) -> Iterator[Any]:
        with self._lock:
            number = self.opened % self.members
            self.opened += 1
        yield FakeMember(self, range(number, QUEUES, self.members))
        self.closed += 1

    def take(self, queues: Sequence[int]) -> list[StoredMessage]:
        with self._lock:
            if self.problem:
                raise self.problem.pop()
            messages = [m for queue in queues for m in self._waiting[queue] if m.unique_key not in self.withheld]
            for queue in queues:
                self._waiting[queue] = [m for m in self._waiting[queue] if m.unique_key in self.withheld]
            self.delivered += [message.unique_key for message in messages]
            return messages

    def lag(self) -> tuple[QueueLag, ...]:
        with self._lock:
            return tuple(QueueLag(queue_of(number), len(waiting), 0) for number, waiting in self._waiting.items())


def queue_of(number: int) -> MessageQueue:
    return MessageQueue("TopicTest", "b", number)


class FakeMember:
    def __init__(self, group: FakeGroup, queues: Sequence[int]) -> None:
        self._group = group
        self._queues = queues
        self._nothing = threading.Event()

    def poll(self, timeout_s: float) -> Sequence[StoredMessage]:
        messages = self._group.take(self._queues)
        if not messages:
            self._nothing.wait(min(timeout_s, 0.01))
        return messages

    @property
    def assignment(self) -> tuple[MessageQueue, ...]:
        return tuple(map(queue_of, self._queues))

    def lag(self) -> tuple[QueueLag, ...]:
        return self._group.lag()

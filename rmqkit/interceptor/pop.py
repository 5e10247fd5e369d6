"""The requests of gRPC consumers. RocketMQ's proxy fetches their messages with POP, and acknowledges each of them."""

from __future__ import annotations

import base64
import json
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from cachetools import LRUCache, TTLCache

from rmqkit.client.message import RETRY_PREFIX, retry_topic
from rmqkit.errors import DamagedMessageError, plural
from rmqkit.interceptor.addresses import with_own_store_host
from rmqkit.interceptor.connection import Connection, Frame
from rmqkit.interceptor.consumers import Delivery, fields_of
from rmqkit.interceptor.exchange import MAX_ENTRIES, Exchange, Queue, Shared, Trigger, parse_int
from rmqkit.interceptor.groups import ConsumerGroup, ConsumerGroups
from rmqkit.protocol.codes import ResponseCode
from rmqkit.protocol.messages import StoredMessage, decode_messages, split_records

HEARTBEAT_TOPIC: Final = "DefaultHeartBeatSyncerTopic"
"""Proxies tell each other about their consumers in this topic (HeartbeatSyncer)."""
_NOTHING_NEW: Final = 210  # POLLING_TIMEOUT
_RETRY_MS: Final = 1000
_POLL_MS: Final = 1000
"""How long a push consumer's POP waits, instead of 20 s. A killed consumer is noticed when no further POP comes."""
_POLL_FOR_COPY_MS: Final = 100
_FILTERED_S: Final = 1.5
_IDLE_S: Final = 3.0
_MEMBER_S: Final = 35.0
"""A member has missed at least two heartbeats after this time."""
_REVIVE_S: Final = 15.0
"""How long to expect a message after its invisible time. Brokers need at least 2 s (PopReviveService)."""
_MAX_COPY_BYTES: Final = 64 << 20

_Record = tuple[StoredMessage, bytes]
_Place = tuple[Queue, bool, int]
"""A queue, whether it is that of the topic's retries, and an offset."""


@dataclass
class _Lease:
    """A delivered message. Unless it is acknowledged, the broker delivers it again after ``until``."""

    fields: dict[str, Any]
    physical_offset: int
    until: float
    handlers: int = 0
    is_acked: bool = False
    blocks_queue: bool = False
    """Whether the broker gets only the acknowledgement of a copy, so that later FIFO messages cannot overtake it."""


class PopGroup(ConsumerGroup):
    """A group behind a proxy. Its members share the proxy's connections, and each of them reads all queues."""

    def __init__(self, name: str, shared: Shared) -> None:
        super().__init__(name, shared)
        self._now = shared.clock.time
        self.max_retries = float("inf")
        self.subscribed: TTLCache[str, set[str]] = TTLCache(MAX_ENTRIES, _MEMBER_S, self._now)
        """The topics of each client id, in the order of their last heartbeats."""
        self.open_pops: set[Pop] = set()
        self.recent_pops: TTLCache[tuple[Queue, int], None] = TTLCache(MAX_ENTRIES, _IDLE_S, self._now)
        """Each queue (-1: all of a broker) with the numbers of POPs that were open at the same time."""
        self.positions: LRUCache[Queue, int] = LRUCache(MAX_ENTRIES)
        self.leases: LRUCache[_Place, _Lease] = LRUCache(MAX_ENTRIES)
        self.copies: LRUCache[Pop, int] = LRUCache(_MAX_COPY_BYTES, lambda size: size)
        """The POPs whose messages are to be delivered again, with their sizes."""

    @property
    def client_ids(self) -> tuple[str, ...]:
        ids = list(self.subscribed)[::-1]
        if self.is_push:  # each keeps one POP open, while the proxy keeps a killed one for two minutes
            del ids[max((count for _, count in self.recent_pops), default=0) :]
        return tuple(sorted(ids))

    @property
    def is_connected(self) -> bool:
        is_handling = not self.is_push and any(lease.until > self._now() for lease in self.leases.values())
        return bool(self.subscribed and (self.open_pops or self.recent_pops or is_handling))

    def advance(self, queue: Queue, position: int) -> None:
        self.positions[queue] = max(position, self.positions.get(queue, 0))

    def unread(self, *, members: int = 1) -> Iterator[str]:
        if len(self.client_ids) < members:
            yield f"{self.name} has {plural(len(self.client_ids), 'member')}"
        read = {queue.topic for queue, _ in self.recent_pops}
        if self.is_push:  # a simple consumer reads one topic at a time, whenever it likes
            yield from (f"no member of {self.name} reads {topic}" for topic in self._topics() if topic not in read)

    def undelivered(self, ends: dict[Queue, int]) -> Iterator[str]:
        for topic in self._topics():
            for queue in self._shared.queues.get(topic, ()):
                if (behind := ends.get(queue, 0) - self.positions.get(queue, 0)) > 0:
                    yield f"{self.name} has not received {plural(behind, 'message')} in {queue}"

    def under_fault(self) -> Iterator[str]:
        if self.copies:
            yield f"messages are still to be delivered to {self.name} again"
        if any(lease.handlers and lease.until > self._now() for lease in self.leases.values()):
            yield f"{self.name} is handling messages"

    def unfinished(self) -> Iterator[str]:
        if count := sum(lease.until + _REVIVE_S > self._now() for lease in self.leases.values()):
            yield f"{self.name} has not acknowledged {plural(count, 'message')}"
        yield from super().unfinished()

    def _topics(self) -> list[str]:
        return sorted({topic for client in self.client_ids for topic in self.subscribed.get(client, ())})


def note_heartbeat(groups: ConsumerGroups, body: bytes) -> None:
    """Read a message of :data:`HEARTBEAT_TOPIC`."""
    data = json.loads(body)
    group = groups.get_as(PopGroup, data["group"])
    if data["heartbeatType"] == "REGISTER":
        group.is_push = data["consumeType"] == "CONSUME_PASSIVELY"
        group.subscribed[data["clientId"]] = {item["topic"] for item in data.get("subscriptionDataSet", ())}
    else:
        group.subscribed.pop(data["clientId"], None)


class _GroupExchange(Exchange):
    def __init__(self, groups: ConsumerGroups, connection: Connection, request: Frame) -> None:
        super().__init__(groups.shared, connection, request)
        self.client_group = self.ext.get("consumerGroup") or self.ext["group"]
        self.group, self._clock = groups.get_as(PopGroup, self.client_group), self.shared.clock


class GroupQuery(_GroupExchange):
    """A request for a group's settings. The proxy passes the delays of retries on to its clients."""

    def reply(self, answer: Frame) -> None:
        if answer.command.code == ResponseCode.SUCCESS:
            config = json.loads(answer.command.body)
            self.group.max_retries = config["retryMaxTimes"]
            config["groupRetryPolicy"] = {"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": [_RETRY_MS] * 18}}
            answer = answer.changed(body=json.dumps(config).encode())
        super().reply(answer)


class Pop(Delivery, _GroupExchange):
    """A request for messages of a topic and for their retries. The broker holds it until there are some."""

    _answer: Frame
    _messages: list[_Record]

    def __init__(self, groups: ConsumerGroups, connection: Connection, request: Frame) -> None:
        super().__init__(groups, connection, request)
        self.topic = self.ext["topic"]
        self.queue = Queue(connection.endpoint.group, self.topic, parse_int(self.ext["queueId"]))
        self._is_orderly = self.ext.get("order") == "true"
        self._invisible_s = parse_int(self.ext["invisibleTime"]) / 1000
        self._leases: dict[_Place, _Lease] = {}
        self._ends: dict[Queue, int] = {}

    def proceed(self) -> None:
        group = self.group
        group.open_pops.add(self)
        group.recent_pops[self.queue, sum(pop.queue == self.queue for pop in group.open_pops)] = None
        originals = [pop for pop in group.copies if pop.queue == self.queue]
        if any(original.repeat_to(self) for original in originals):
            return
        self._watch()
        if group.is_push and not self.is_signed:
            self.request = self.request.with_ext(pollTime=str(_POLL_FOR_COPY_MS if originals else _POLL_MS))
        self.forward(self._on_answer)

    def reply(self, answer: Frame) -> None:
        self.group.open_pops.discard(self)
        self.group.recent_pops[self.queue, 1] = None
        super().reply(answer)

    def deliver(self, *, with_copies: bool = False) -> None:
        self._lend(self._messages)
        if with_copies:
            self._lend(self.taken, self.trigger)
            both = sorted([*self._messages, *self.taken], key=lambda item: self._place(item[0]))
            self._answer = _with_messages(self._answer, both)
        self.reply(self._answer)

    def deliver_again_later(self) -> None:
        self.group.copies[self] = min(4 * len(self._answer.raw) + 4096, _MAX_COPY_BYTES)
        self.deliver()
        for message, _ in self.taken:
            self._leases[self._place(message)].blocks_queue = self._is_orderly

    def repeat_to(self, other: Pop) -> bool:
        """Answer a later POP with the messages that were taken, if their handlers have ended; return whether it did."""
        now, leases = self._clock.time(), [self._leases[self._place(message)] for message, _ in self.taken]
        if any(lease.handlers and lease.until > now for lease in leases):
            return False
        del self.group.copies[self]
        # The other messages come again anyway.
        if messages := [item for item, lease in zip(self.taken, leases, strict=True) if lease.is_acked]:
            # A copy gets a new invisible time, but brokers ignore the acknowledgement of a FIFO message that has one.
            elapsed_s = 0 if self._is_orderly else now - self._answered_at
            pop_ms = int(self._answer.command.ext["popTime"]) + int(elapsed_s * 1000)
            answer = _with_messages(self._answer, messages).with_ext(popTime=str(pop_ms))
            other._lend(messages, self.trigger)
            other.reply(answer.changed(opaque=other.request.command.opaque))
        return bool(messages)

    def _watch(self) -> None:
        """Skip the messages that the broker has not delivered since the last call: they were filtered out."""
        if self.is_answered:
            return
        is_blocked = self._is_orderly and (self.group.leases or self.group.copies)
        for queue in () if is_blocked else self.shared.queues.get(self.topic, ()):
            if self.queue in (queue, queue._replace(queue=-1)):
                self.group.advance(queue, self._ends.get(queue, 0))
                self._ends[queue] = self.shared.ends.get(queue, 0)
        self._clock.call_later(_FILTERED_S, self._watch)

    def _on_answer(self, answer: Frame) -> None:
        if answer.command.code == _NOTHING_NEW:
            self._watch()
        try:
            self._answer, self._answered_at = with_own_store_host(answer, self.connection.endpoint), self._clock.time()
            records = split_records(self._answer.command.body)
            self._messages = [(message, record) for record in records for message in decode_messages(record)]
        except DamagedMessageError:
            self.reply(answer)
            return
        retried = {fields_of(message)["message_id"] for message, _ in self._messages if _is_retry(message)}
        for place, lease in list(self.group.leases.items()) if retried else ():
            if lease.until <= self._answered_at and lease.fields["message_id"] in retried:
                del self.group.leases[place]
        self.offer(self._messages)

    def _lend(self, messages: list[_Record], trigger: Trigger | None = None) -> None:
        for message, _ in messages:
            now = self.shared.active_at = self._clock.time()
            place, fields = self._place(message), fields_of(message)
            lease = self._leases.setdefault(place, _Lease(fields, message.physical_offset, now + self._invisible_s))
            lease.handlers += 1
            self.group.leases[place] = lease
            if not _is_retry(message):
                self.group.advance(place[0], message.queue_offset + 1)
            if message.reconsume_times <= self.group.max_retries:  # the proxy makes the others dead letters
                self.record("deliver", fault=self.record_hit(trigger, **fields), detail="pop", **fields)

    def _place(self, message: StoredMessage) -> _Place:
        return self.queue._replace(queue=message.queue_id), _is_retry(message), message.queue_offset


def _is_retry(message: StoredMessage) -> bool:
    """Return whether a message comes from a retry queue. Brokers usually put the original topic in its record."""
    return "POP_CK" in message.properties or message.topic.startswith(RETRY_PREFIX)


def _with_messages(answer: Frame, messages: list[_Record]) -> Frame:
    """Replace the messages of an answer. The proxy finds their offsets in the header, by position (ExtraInfoUtil)."""
    offsets = defaultdict(list)
    for message, _ in messages:
        if not _is_retry(message):
            offsets[message.queue_id].append(str(message.queue_offset))
    entries = [entry for entry in answer.command.ext["msgOffsetInfo"].split(";") if not entry.startswith("0 ")]
    entries += [f"0 {queue} {','.join(own)}" for queue, own in offsets.items()]
    return answer.with_ext(msgOffsetInfo=";".join(entries)).changed(body=b"".join(record for _, record in messages))


class Ack(Exchange):
    """A request that acknowledges a message or a batch."""

    def __init__(self, groups: ConsumerGroups, connection: Connection, request: Frame) -> None:
        super().__init__(groups.shared, connection, request)
        self._places = [(groups.get_as(PopGroup, name), place) for name, place in _named_places(connection, request)]

    def proceed(self) -> None:
        if all((lease := group.leases.get(place)) and lease.blocks_queue for group, place in self._places):
            self.answer(ResponseCode.SUCCESS)
        else:
            super().proceed()

    def reply(self, answer: Frame) -> None:
        self.shared.active_at = self.shared.clock.time()
        for group, place in self._places:
            if lease := group.leases.get(place):
                self.record("ack", client_group=group.name, code=answer.command.code, **lease.fields)
                if answer.command.code == ResponseCode.SUCCESS:
                    lease.handlers, lease.is_acked = max(lease.handlers - 1, 0), True
                    if not lease.handlers:
                        del group.leases[place]
        super().reply(answer)


def _named_places(connection: Connection, request: Frame) -> Iterator[tuple[str, _Place]]:
    """Yield the consumer group and the place of each message that a request is about."""
    broker, ext = connection.endpoint.group, request.command.ext
    if not request.command.body:
        name, is_retry = ext["consumerGroup"], ext["topic"].startswith(RETRY_PREFIX)
        topic = ext["topic"][len(retry_topic(name)) + 1 :] if is_retry else ext["topic"]
        yield name, (Queue(broker, topic, int(ext["queueId"])), is_retry, int(ext["offset"]))
        return
    for batch in json.loads(request.command.body)["acks"]:  # BatchAck.java
        queue, bits = Queue(broker, batch["t"], batch["q"]), base64.b64decode(batch["b"])[: MAX_ENTRIES // 8]
        for index in range(8 * len(bits)):
            if bits[index // 8] >> index % 8 & 1:
                yield batch["c"], (queue, batch["r"] != "0", batch["so"] + index)


class InvisibleTimeChange(_GroupExchange):
    """A request to deliver a message again at another time: soon if its handler failed, later if it needs longer."""

    def proceed(self) -> None:
        ((_, self._place),) = _named_places(self.connection, self.request)
        self._delay_ms = parse_int(self.ext["invisibleTime"])
        # With "suspend", the proxy returns a message that it could not pass to its client.
        self._has_failed = self._delay_ms <= _RETRY_MS and self.ext.get("suspend") != "true"
        if self._has_failed and self.group.is_push and not self.is_signed:  # the broker adds 2 s
            self.request = self.request.with_ext(invisibleTime="1")
        super().proceed()

    def reply(self, answer: Frame) -> None:
        if lease := self.group.leases.get(self._place):
            if self._has_failed:
                self.record("send-back", code=answer.command.code, detail="through the proxy", **lease.fields)
            if answer.command.code == ResponseCode.SUCCESS:
                lease.until = self._clock.time() + (0 if self._has_failed else self._delay_ms / 1000)
        super().reply(answer)


class DeadLetter(_GroupExchange):
    """The proxy's only send-back. It moves a message to the dead-letter topic."""

    def reply(self, answer: Frame) -> None:
        position = self.connection.endpoint.group, int(self.ext["offset"])
        for place, lease in list(self.group.leases.items()) if answer.command.code == ResponseCode.SUCCESS else ():
            if (place[0].broker_group, lease.physical_offset) == position:
                self.record("dead-letter", **lease.fields)
                self.group.leases.pop(place).handlers = 0
        super().reply(answer)

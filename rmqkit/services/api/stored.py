"""Read recorded messages from the brokers. An event has only the beginning of a body, and no properties."""

import threading
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from cachetools import LRUCache

from rmqkit.client.broker import BrokerClient
from rmqkit.client.nameserver import NameServerClient
from rmqkit.client.protocol.messages import StoredMessage
from rmqkit.client.pull import pull_once
from rmqkit.cluster.cluster import Cluster
from rmqkit.errors import FaultError, RemoteError, RmqkitError, TransportError, WireError
from rmqkit.history import ClientEvent, Delay, EventKind, Outcome
from rmqkit.report.json_text import without_escapes
from rmqkit.services.delays import LEVEL_TOPIC, TIMER_TOPIC
from rmqkit.services.interceptor.deliveries import fields_of, identity_of
from rmqkit.settings import parse_duration
from rmqkit.waiting import Deadline

TIMEOUT_S: Final = 1.0
TRANSFERS: Final = frozenset({EventKind.SEND, EventKind.DELIVER})
_SEARCH_S: Final = 3.0
"""How long one search reads. The next search for the same text continues where it stopped."""
_KEPT_SEARCHES: Final = 4
Identity = tuple[str, int]
"""The id of a message and the checksum of its body."""


def identity(event: ClientEvent) -> Identity:
    return event.message_id, event.checksum


def may_be_stored(event: ClientEvent) -> bool:
    """Return whether an event is a delivery, or a send that was not refused."""
    return event.kind in TRANSFERS and (event.kind is EventKind.DELIVER or event.outcome is not Outcome.REFUSED)


def contains(text: str, body: str, *others: str) -> bool:
    """Return whether the casefolded ``text`` is in a body, as it was sent or as the page shows it, or in ``others``."""
    return any(text in part.casefold() for part in (body, without_escapes(body), *others))


class StoredMessages:
    """Finds the messages of events on the masters of a cluster. Any thread may use it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._levels_s: dict[str, list[float]] = {}
        self._searches: LRUCache[str, dict[Identity, bool]] = LRUCache(_KEPT_SEARCHES)
        self._lock = threading.Lock()

    def master(self, group: str) -> BrokerClient:
        """Return the client of a group's master. Raises FaultError if it has none."""
        pool = self._cluster.pool
        for address in self._cluster.nameservers:
            with suppress(TransportError):
                broker = NameServerClient(pool, address, timeout_s=TIMEOUT_S).cluster_info().brokers.get(group)
                if broker and broker.master:
                    return BrokerClient(pool, broker.master, timeout_s=TIMEOUT_S)
        raise FaultError(f"{group} has no master", hint="undo the fault, or wait for the failover")

    def delay_s(self, send: ClientEvent) -> float:
        """Return how long the broker holds a delayed message back. Raises RmqkitError if it cannot be asked."""
        if send.delay is Delay.TIMER:
            return send.timer_ms / 1000
        if send.broker_group not in self._levels_s:
            levels = self.master(send.broker_group).config()["messageDelayLevel"].split()
            self._levels_s[send.broker_group] = list(map(parse_duration, levels))
        return self._levels_s[send.broker_group][: send.delay_level][-1]  # a higher level counts as the highest

    def search(self, text: str, events: Sequence[ClientEvent]) -> dict[Identity, bool]:
        """Return whether each message has the casefolded ``text`` in its body or in a property, as ``name=value``.

        A message is left out if no broker returns it, or if the time ran out before it was read.
        """
        with self._lock:
            earlier = self._searches.get(text, {})
        results = {key: earlier[key] for key in map(identity, events) if key in earlier}
        deadline = Deadline.after(_SEARCH_S)
        with suppress(RmqkitError):
            for event, message in self.read(event for event in events if identity(event) not in earlier):
                with suppress(WireError):  # a compression that rmqkit cannot read
                    properties = map("=".join, message.properties.items())
                    results[identity(event)] = contains(text, message.body.decode(errors="replace"), *properties)
                if deadline.passed:
                    break
        with self._lock:
            self._searches[text] = results
        return results

    def read(self, events: Iterable[ClientEvent]) -> Iterator[tuple[ClientEvent, StoredMessage]]:
        """Yield each message that is still where one of its events saw it, once. Raises RmqkitError."""
        queues: defaultdict[tuple[str, str, int], list[ClientEvent]] = defaultdict(list)
        for event in filter(may_be_stored, events):
            queues[event.broker_group, *_queue_of(event)].append(event)
        masters = {group: self.master(group) for group in {group for group, _, _ in queues}}
        found = set()
        for (group, topic, queue), own in queues.items():
            missing = [event for event in own if identity(event) not in found]
            with suppress(RemoteError):  # a topic that was deleted, for example, must not hide the others
                for event, message in self._read_queue(masters[group], topic, queue, missing):
                    if identity(event) not in found:
                        found.add(identity(event))
                        yield event, message

    def _read_queue(
        self, master: BrokerClient, topic: str, queue: int, events: Sequence[ClientEvent]
    ) -> Iterator[tuple[ClientEvent, StoredMessage]]:
        pull = partial(pull_once, self._cluster.pool, master.address, topic=topic, queue_id=queue, timeout_s=TIMEOUT_S)
        end = master.max_offset(topic, queue) if events else 0  # a pull beyond it makes the broker store an event
        pulled: dict[int, StoredMessage] = {}
        for event in sorted(events, key=lambda event: event.offset):
            if event.offset < 0 and event.message_id:  # a send without a receipt, such as a one-way send
                indexed = master.query_messages(topic, event.message_id, unique=True)
                yield from ((event, message) for message in indexed if _is_of(event, message))
            if event.offset not in pulled and 0 <= event.offset < end:
                pulled = dict(enumerate(pull(offset=event.offset).messages, event.offset))
            if event.offset in pulled and _is_of(event, pulled[event.offset]):
                yield event, pulled[event.offset]


def _is_of(event: ClientEvent, message: StoredMessage) -> bool:
    message_id, checksum = identity_of(fields_of(message))
    return event.checksum == checksum and event.message_id in (message_id, "")  # RocketMQ 5 adds a missing id


def _queue_of(event: ClientEvent) -> tuple[str, int]:
    """Return the topic and the queue to which the offset of a send or a delivery refers."""
    if event.is_half:
        return "RMQ_SYS_TRANS_HALF_TOPIC", 0
    if event.delay is Delay.LEVEL:
        return LEVEL_TOPIC, event.delay_level - 1
    if event.delay is Delay.TIMER:
        return TIMER_TOPIC, 0
    return event.topic, event.queue

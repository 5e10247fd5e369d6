"""The built-in producer and consumer as a driver."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from rmqkit.client.consumer import GroupConsumer
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import SendOutcome
from rmqkit.client.producer import Producer
from rmqkit.client.protocol.messages import StoredMessage
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.drivers import BUILT_IN, Received, Target, message_id_of
from rmqkit.errors import ClusterError, NotFoundError, RemoteError, TransportError, UsageError
from rmqkit.resources import Closing

CLUSTER_ERRORS = (TransportError, RemoteError, NotFoundError, ClusterError)


class BuiltInProducer(Closing):
    """Sends with the built-in client: one request per send, without retries."""

    name = BUILT_IN
    client = "rmqkit"
    hidden_retries = False

    def __init__(self, target: Target, *, producer_group: str) -> None:
        self._pool = ChannelPool(security=target.security)
        self._cluster = target.cluster
        self._new_producer = partial(Producer, self._pool, target.nameservers, producer_group=producer_group)
        self._producer = self._new_producer()
        self._leader_epoch = 0

    def _current_producer(self) -> Producer:
        """Return a producer without routes from before the last fault."""
        if self._cluster is not None and self._cluster.leader_epoch != self._leader_epoch:
            self._producer = self._new_producer()
            self._leader_epoch = self._cluster.leader_epoch
        return self._producer

    def close(self) -> None:
        self._pool.close()

    def send(self, message: OutgoingMessage, *, timeout_s: float | None = None) -> SendOutcome:
        return self._current_producer().send_message(message, timeout_s=timeout_s)

    def send_oneway(self, message: OutgoingMessage, *, timeout_s: float | None = None) -> SendOutcome:
        return self._current_producer().send_oneway(message, timeout_s=timeout_s)


class BuiltInConsumer(Closing):
    """Receives as a member of a consumer group, which may also have members that use the Java client."""

    name = BUILT_IN
    client = "rmqkit"

    def __init__(self, target: Target, *, topic: str, consumer_group: str, expression: str = "*") -> None:
        consumer = GroupConsumer(
            target.nameservers, consumer_group, topics={topic: expression}, auto_commit=False, security=target.security
        )
        self._consumer = consumer.__enter__()  # joins the group; close() leaves it
        self._unacknowledged: dict[str, StoredMessage] = {}
        self._uncommitted = False

    def close(self) -> None:
        """Commit the offsets of acknowledged messages if the cluster accepts them, and leave the group."""
        with suppress(*CLUSTER_ERRORS):  # the next member gets the uncommitted messages again
            self._consumer.close()

    def poll(self, timeout_s: float) -> tuple[Received, ...]:
        """Return new messages, waiting up to ``timeout_s``. Raises a cluster error that has lasted for 30 s."""
        self._commit()
        received: list[Received] = []
        for message in self._consumer.poll(timeout_s):
            token = f"{message.broker_message_id} {message.queue_id}/{message.queue_offset}"
            self._unacknowledged[token] = message
            received.append(to_received(message, token=token))
        return tuple(received)

    def ack(self, messages: Sequence[Received]) -> None:
        """Mark the messages as consumed. Offsets are committed once all messages returned so far are marked."""
        for message in messages:
            self._unacknowledged.pop(message.token, None)
        self._uncommitted = True
        self._commit()

    def later(self, messages: Sequence[Received]) -> None:
        for message in messages:
            stored = self._unacknowledged.get(message.token)
            if stored is None:
                raise UsageError(f"message {message.message_id} has already been acknowledged or returned")
            self._consumer.send_back(stored)
        self.ack(messages)

    def _commit(self) -> None:
        if self._unacknowledged or not self._uncommitted:
            return
        with suppress(*CLUSTER_ERRORS):  # retried by the next poll, ack or close
            self._consumer.commit()
            self._uncommitted = False


def to_received(message: StoredMessage, *, token: str) -> Received:
    """Convert a stored message to the drivers' type."""
    return Received(
        topic=message.topic,
        body=message.body,
        message_id=message_id_of(message.properties),
        keys=message.keys,
        tags=message.tags,
        properties=message.properties,
        queue_id=message.queue_id,
        queue_offset=message.queue_offset,
        reconsume_times=message.reconsume_times,
        born_ms=message.born_ms,
        store_ms=message.store_ms,
        token=token,
    )

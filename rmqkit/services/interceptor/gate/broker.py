"""The requests that the gate answers in place of the broker. Routes, heartbeats and members stay with the cluster."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Final, cast

from rmqkit.client.message import RETRY_PREFIX
from rmqkit.client.protocol.bodies import TAG, Subscription, parse_heartbeat
from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command
from rmqkit.services.interceptor.connection import Connection, Frame
from rmqkit.services.interceptor.exchange import Exchange, is_internal
from rmqkit.services.interceptor.gate.model import Copy, CopyState, Message
from rmqkit.services.interceptor.gate.readers import Loan, PopReader, PullReader, Reader, queue_of
from rmqkit.services.interceptor.gate.records import Records
from rmqkit.services.interceptor.gate.sends import Sends, messages_of
from rmqkit.services.interceptor.groups import ConsumerGroup, ConsumerGroups
from rmqkit.services.interceptor.pop import PopGroup, named_places
from rmqkit.services.interceptor.producers import SendFields
from rmqkit.services.interceptor.retries import DEFAULT_MAX_RETRIES

_SENDS: Final = (RequestCode.SEND_MESSAGE, RequestCode.SEND_MESSAGE_V2, RequestCode.SEND_BATCH_MESSAGE)
_REMINDERS_S: Final = (0.5, 3.0)
_TRACE_GROUP: Final = "_INNER_TRACE_PRODUCER"
"""Part of the name of the producer of message traces. Their topic can have any name."""


def _is_gated(topic: str) -> bool:
    """Return whether the gate serves a topic. It puts retries in the original queue, so retry topics stay empty."""
    return not is_internal(topic) and not topic.startswith(RETRY_PREFIX)


class StandInBroker:
    """The state of a gate. It belongs to the interceptor's thread."""

    def __init__(self, groups: ConsumerGroups) -> None:
        self.shared = groups.shared
        self.records = Records(self.shared)
        self.sends = Sends(self.shared, self.records)
        self.has_seen_client = False
        self.java_consumers: dict[Connection, str] = {}
        """Each connection on which a Java client has ever pulled, with one of its groups."""
        self._groups = groups
        self._readers: dict[tuple[str, str, type], Reader] = {}
        self._answers: dict[int, Callable[[Exchange], None]] = {
            RequestCode.END_TRANSACTION: self.sends.on_decision,
            RequestCode.LOCK_BATCH_MQ: self._lock,
            RequestCode.PULL_MESSAGE: self._pull,
            RequestCode.LITE_PULL_MESSAGE: self._pull,
            RequestCode.QUERY_CONSUMER_OFFSET: self._stored_offset,
            RequestCode.UPDATE_CONSUMER_OFFSET: self._commit,
            RequestCode.GET_MAX_OFFSET: self._max_offset,
            RequestCode.CONSUMER_SEND_MSG_BACK: self._send_back,
            RequestCode.POP_MESSAGE: self._pop,
            RequestCode.ACK_MESSAGE: self._ack,
            RequestCode.BATCH_ACK_MESSAGE: self._ack,
            RequestCode.CHANGE_MESSAGE_INVISIBLETIME: self._invisible_time,
        }

    def readers(self) -> list[Reader]:
        """Return all readers that were ever seen, also those whose service is not running."""
        return sorted(self._readers.values(), key=lambda reader: (reader.group.name, reader.topic))

    def readers_of(self, message: Message) -> list[Reader]:
        """Return the readers whose topic and tags match. SQL92 filters are not applied."""
        readers = [reader for reader in self.readers() if reader.topic == message.topic]
        return [reader for reader in readers if not reader.subscription.tags or message.tag in reader.subscription.tags]

    def take(self, connection: Connection, request: Frame) -> bool:
        """Handle a request, or return False if it is for the cluster."""
        self.has_seen_client = True
        code = request.command.code
        exchange = Exchange(self.shared, connection, request)
        if code in _SENDS:
            return self._send(exchange)
        if code in self._answers and _is_gated(exchange.ext.get("topic", "")):
            self._answers[code](exchange)
            return True
        if code == RequestCode.HEART_BEAT:
            self._note_heartbeat(exchange)
        elif not connection.endpoint.group and request.language == "JAVA":
            self.sends.java_clients.add(connection)
        return False

    def _reader[R: Reader](self, kind: type[R], name: str, topic: str) -> R:
        if (name, topic, kind) not in self._readers:
            group = self._groups.get_as(PopGroup if kind is PopReader else ConsumerGroup, name)
            self._readers[name, topic, kind] = kind(group, topic, self.shared, self.records)
        return cast("R", self._readers[name, topic, kind])

    def _reader_for[R: Reader](self, kind: type[R], exchange: Exchange) -> R:
        return self._reader(kind, exchange.ext["consumerGroup"], exchange.ext["topic"])

    def _loans_to(self, group: str) -> list[Loan]:
        return [loan for reader in self.readers() if reader.group.name == group for loan in reader.loans]

    def _note_heartbeat(self, exchange: Exchange) -> None:
        for data in parse_heartbeat(exchange.request.command.body).consumers:
            name = data.consumer_group
            if not is_internal(name) and exchange.connection not in self._groups.get(name).members:
                self._note_new_member(exchange, name)
            for subscription in data.subscriptions:
                if not _is_gated(subscription.topic):
                    continue
                reader = self._reader(PullReader, name, subscription.topic)
                if data.is_push:  # the others name their filter in each pull
                    reader.subscription = subscription

    def _note_new_member(self, heartbeat: Exchange, group: str) -> None:
        for reader in self.readers():
            if reader.group.name == group:
                reader.forget_requests()  # the other members are about to give queues up
        # If two heartbeats overlap, Java puts its first rebalance off for 20 s (DefaultMQPushConsumerImpl.start).
        if heartbeat.request.language == "JAVA":
            request = Command.request(RequestCode.NOTIFY_CONSUMER_IDS_CHANGED, ext={"consumerGroup": group})
            for delay_s in _REMINDERS_S:
                heartbeat.call_later(delay_s, lambda: heartbeat.connection.notify(request))

    def _send(self, exchange: Exchange) -> bool:
        fields = SendFields(exchange.request)
        if is_internal(fields.topic) or _TRACE_GROUP in fields.get("producerGroup"):
            return False
        messages = messages_of(fields)
        message = messages[0]
        if fields.topic.startswith(RETRY_PREFIX):
            self._retry_send(message, fields)
        elif "REPLY_TO_CLIENT" in message.properties:
            for reader in self.readers_of(message):
                reader.answers_requests = True
                reader.deliver([Copy(reader.group.name, message, message.id)])
        else:
            self.sends.on_send(exchange, messages)
            return True
        self.sends.confirm(exchange, [self.records.first_position(message.id)])
        return True

    def _retry_send(self, message: Message, fields: SendFields) -> None:
        """Java sends a message to the retry topic if a send-back fails, or if an orderly consumer gives it up."""
        group = fields.topic.removeprefix(RETRY_PREFIX)
        retries = int(fields.get("reconsumeTimes") or 0)
        max_retries = int(fields.get("maxReconsumeTimes") or DEFAULT_MAX_RETRIES)
        is_last = retries > max_retries or self._groups.get(group).is_orderly
        for loan in self._loans_to(group):
            if loan.copy.message.body == message.body and loan.outcome is CopyState.ACKED:
                loan.outcome = CopyState.DEAD if is_last else CopyState.RETRY
                return

    def _send_back(self, exchange: Exchange) -> None:
        ext = exchange.ext
        max_retries = int(ext.get("maxReconsumeTimes", DEFAULT_MAX_RETRIES))
        for loan in self._loans_to(ext["group"]):
            if loan.position == int(ext["offset"]):
                is_last = int(ext["delayLevel"]) < 0 or loan.copy.attempt >= max_retries
                loan.outcome = CopyState.DEAD if is_last else CopyState.RETRY
        exchange.answer(ResponseCode.SUCCESS)

    def _lock(self, exchange: Exchange) -> None:
        """Grant every lock. A broker would keep those of a killed consumer for 60 s."""
        asked = json.loads(exchange.request.command.body)
        self._groups.get(asked["consumerGroup"]).is_orderly = True
        exchange.answer(ResponseCode.SUCCESS, body=json.dumps({"lockOKMQSet": asked["mqSet"]}).encode())

    def _pull(self, exchange: Exchange) -> None:
        ext = exchange.ext
        reader = self._reader_for(PullReader, exchange)
        self._groups.recognize_member(reader.group, exchange, queue_of(exchange))
        if ext.get("subscription") and not reader.group.is_push:
            reader.subscription = Subscription(reader.topic, ext["subscription"], kind=ext.get("expressionType") or TAG)
        if exchange.connection not in self.java_consumers and exchange.request.language == "JAVA":
            self.java_consumers[exchange.connection] = reader.group.name
        reader.on_pull(exchange)

    def _stored_offset(self, exchange: Exchange) -> None:
        offset = self._reader_for(PullReader, exchange).stored_offset(queue_of(exchange))
        exchange.answer(ResponseCode.SUCCESS, offset=offset)

    def _commit(self, exchange: Exchange) -> None:
        self._reader_for(PullReader, exchange).on_commit(queue_of(exchange), int(exchange.ext["commitOffset"]))
        exchange.answer(ResponseCode.SUCCESS)

    def _max_offset(self, exchange: Exchange) -> None:
        ends = [reader.ends[queue_of(exchange)] for reader in self.readers()]
        exchange.answer(ResponseCode.SUCCESS, offset=max(ends, default=0))

    def _pop(self, exchange: Exchange) -> None:
        ext = exchange.ext
        reader = self._reader_for(PopReader, exchange)
        reader.subscription = Subscription(reader.topic, ext.get("exp", ""), kind=ext.get("expType") or TAG)
        reader.on_pop(exchange)

    def _ack(self, exchange: Exchange) -> None:
        for group, place in named_places(exchange.connection, exchange.request):
            reader = self._readers.get((group, place.queue.topic, PopReader))
            if isinstance(reader, PopReader):
                reader.on_ack(place.queue, place.offset)
        exchange.answer(ResponseCode.SUCCESS)

    def _invisible_time(self, exchange: Exchange) -> None:
        reader = self._readers.get((exchange.ext["consumerGroup"], exchange.ext["topic"], PopReader))
        if isinstance(reader, PopReader):
            reader.on_invisible_time(exchange)
        else:  # the proxy returns the messages of a client that was killed before the gate opened
            exchange.proceed()

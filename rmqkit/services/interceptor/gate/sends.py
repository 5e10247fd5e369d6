"""The gate's side of producers: sends, transactions and check-backs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final, NamedTuple

from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.protocol.messages import FLAG_COMPRESSED, UNIQUE_KEY, decompress, inflate
from rmqkit.history import Delay, TransactionEnd
from rmqkit.services.interceptor.connection import Connection
from rmqkit.services.interceptor.exchange import Exchange, Shared
from rmqkit.services.interceptor.gate.model import Fate, Message, Send, Transaction, new_id
from rmqkit.services.interceptor.gate.records import Records
from rmqkit.services.interceptor.producers import DECISIONS, SendFields

_GZIP: Final = b"\x1f\x8b"
_BUSY: Final = "[REJECTREQUEST]system busy, start flow control for a while"
_UNSURE: Final = "[PC_SYNCHRONIZED]broker busy, start flow control for a while"
"""A real leader that steps down says this about a message that it may have stored."""
_JAVA_TIMEOUT_S: Final = 4.5
"""By default, Java waits for 3 s, and looks for overdue answers once a second (scanResponseTable)."""


def messages_of(fields: SendFields) -> tuple[Message, ...]:
    """Return the messages of a send. Raises WireError if a body cannot be decompressed."""
    messages = []
    for (body, properties), schedule in zip(fields.parts, fields.schedules(), strict=True):
        message = Message(
            fields.topic,
            _plain(body, fields),
            {name: value for name, value in properties.items() if name not in (UNIQUE_KEY, "WAIT")},
            producer_group=fields.get("producerGroup"),
            id=properties.get(UNIQUE_KEY) or new_id(),  # Go's batches have none
            is_delayed=schedule.delay.holds_back or schedule.delay is Delay.CLOUD_ONLY,
            flag=int(fields.get("flag") or 0),
        )
        messages.append(message)
    return tuple(messages)


def _plain(body: bytes, fields: SendFields) -> bytes:
    if not fields.sys_flag & FLAG_COMPRESSED:
        return body
    name = f"a message to {fields.topic}"
    if body.startswith(_GZIP):  # from a gRPC client
        return inflate(body, name, is_gzip=True)
    return decompress(body, fields.sys_flag, name)


class _Unanswered(NamedTuple):
    exchange: Exchange
    positions: list[int]


class Sends:
    """Answers sends in place of the broker, which therefore makes no check-backs and delivers no delayed messages."""

    def __init__(self, shared: Shared, records: Records) -> None:
        self.messages: list[Message] = []
        self.transactions: dict[int, Transaction] = {}
        """The open transactions by their positions."""
        self.rule: Callable[[Send], Fate] = lambda _send: Fate.STORE
        self.count = 0
        self.loses_decisions = False
        self.stored_unanswered: set[tuple[str, str, bytes]] = set()
        self.java_clients: set[Connection] = set()
        """The connections of Java clients to the NameServer."""
        self._shared = shared
        self._records = records
        self._unanswered: dict[Send, _Unanswered] = {}
        self._last_producers: dict[str, Connection] = {}
        """The connection of each group's last half message."""

    def on_send(self, exchange: Exchange, messages: tuple[Message, ...]) -> None:
        self.count += 1
        send = Send(messages)
        if send.message.is_transactional:
            self._last_producers[send.message.producer_group] = exchange.connection
        positions = [self._records.new_position(message.id) for message in messages]
        self._unanswered[send] = _Unanswered(exchange, positions)
        self.decide(send, self.rule(send))

    def decide(self, send: Send, fate: Fate) -> None:
        """Apply a fate to a send that is new or still held."""
        if send not in self._unanswered or fate is Fate.HOLD:
            return
        exchange, positions = self._unanswered[send]
        if self._must_store(send, fate):
            self._store(send, positions)
        send.fate = fate
        if fate is Fate.STORE_AND_HOLD:
            return
        del self._unanswered[send]
        if fate is Fate.STORE:
            self.confirm(exchange, positions)
        elif fate is Fate.LOSE:
            self.confirm(exchange, positions, ResponseCode.FLUSH_SLAVE_TIMEOUT)
        elif fate is Fate.REFUSE:
            exchange.answer(ResponseCode.SYSTEM_BUSY, _BUSY)
        else:
            self._fail(send, exchange)

    def _fail(self, send: Send, exchange: Exchange) -> None:
        def answer() -> None:
            exchange.answer(ResponseCode.SYSTEM_ERROR, _UNSURE)
            send.has_failed = True

        # Java's timeout covers a whole call. The others would wait as long for each attempt, and Go may even crash.
        is_java = exchange.request.language == "JAVA" and not send.message.is_from_grpc
        if is_java and _content_of(send) not in self.stored_unanswered:
            exchange.call_later(_JAVA_TIMEOUT_S, answer)
        else:
            answer()
        self.stored_unanswered.add(_content_of(send))

    def _must_store(self, send: Send, fate: Fate) -> bool:
        if send.fate is Fate.STORE_AND_HOLD:
            return False
        if fate is Fate.STORE_UNANSWERED:
            return _content_of(send) not in self.stored_unanswered
        return fate in (Fate.STORE, Fate.STORE_AND_HOLD)

    def _store(self, send: Send, positions: list[int]) -> None:
        if send.message.is_transactional:
            self.transactions[positions[0]] = Transaction(send.message)
        else:
            self.messages.extend(send.messages)

    def confirm(self, exchange: Exchange, positions: list[int], code: int = ResponseCode.SUCCESS) -> None:
        """Answer a send with a receipt."""
        fields = SendFields(exchange.request)
        ids = [self._records.offset_id(exchange.connection.endpoint, position) for position in positions]
        exchange.answer(
            code,
            msgId=",".join(ids),
            queueId=max(fields.queue_id, 0),
            queueOffset=len(self.messages),
            transactionId=fields.properties.get(UNIQUE_KEY, ""),
            MSG_REGION="DefaultRegion",
            TRACE_ON="false",
        )

    def on_decision(self, exchange: Exchange) -> None:
        exchange.answer(ResponseCode.SUCCESS)
        position = int(exchange.ext["commitLogOffset"])
        transaction = self.transactions.get(position)
        if transaction is None:
            return
        decision = DECISIONS.get(exchange.ext["commitOrRollback"], TransactionEnd.UNKNOWN)
        answers_check = exchange.ext.get("fromTransactionCheck") == "true"
        is_lost = self.loses_decisions and not answers_check
        if decision is not TransactionEnd.UNKNOWN and not is_lost:
            if decision is TransactionEnd.COMMIT:
                self.messages.append(transaction.message)
            del self.transactions[position]
            transaction.is_open = False
        if answers_check:
            transaction.answers += (decision,)
        else:
            transaction.decision = decision

    def check_back(self, transaction: Transaction) -> bool:
        message = transaction.message
        positions = [position for position, other in self.transactions.items() if other is transaction]
        position = positions[0] if positions else self._records.new_position(message.id)
        self.transactions[position] = transaction
        transaction.is_open = True

        broker = next(endpoint for endpoint in self._shared.endpoints if endpoint.group)
        added = {"REAL_TOPIC": message.topic, "TRANSACTION_CHECK_TIMES": str(len(transaction.answers) + 1)}
        half = replace(message, properties={**message.properties, **added})
        ext = {
            "commitLogOffset": position,
            "tranStateTableOffset": 0,
            "msgId": message.id,
            "transactionId": message.id,
            "offsetMsgId": self._records.offset_id(broker, position),
            "topic": message.topic,
            "bname": broker.group,
        }
        record = self._records.encode(half, broker, position=position)
        producers = self._producers_of(message)
        for producer in producers:
            producer.notify(Command.request(RequestCode.CHECK_TRANSACTION_STATE, ext=ext, body=record))
        return bool(producers)

    def _producers_of(self, message: Message) -> list[Connection]:
        announced = [other for other in self._shared.connections if message.producer_group in other.producer_groups]
        if message.is_from_grpc:  # the proxy takes check-backs only on the connection of its heartbeats
            return announced[-1:]
        last = self._last_producers[message.producer_group]
        if last.is_open:
            return [last]
        # After a timeout or a restart, Java may have no connection to a broker. But it takes a check-back on any
        # connection, and ignores those of other groups (ClientRemotingProcessor).
        return announced[-1:] or [other for other in self.java_clients if other.is_open]


def _content_of(send: Send) -> tuple[str, str, bytes]:
    """Return what the attempts of one call have in common. C++ gives each a new id."""
    return send.message.topic, send.message.tag, send.message.body

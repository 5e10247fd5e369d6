"""Transactional messages: invisible to consumers until a local transaction commits them or rolls them back.

A broker keeps a half message in its topic RMQ_SYS_TRANS_HALF_TOPIC until END_TRANSACTION copies it to the message's
topic or marks it as done. Without END_TRANSACTION, it asks a producer of the same group (CHECK_TRANSACTION_STATE, over
a connection with heartbeats): first when the message is transactionTimeOut old by the *producer's* clock (6 s), then
every transactionCheckInterval (60 s), up to 15 times. Then it drops the message
(TransactionalMessageServiceImpl.check). Only the leader asks; after a failover, the new leader does.
"""

import threading
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import partial
from typing import Self

from rmqkit.client.group import HEARTBEAT_INTERVAL_S, heartbeat_command, new_client_id, unregister_command
from rmqkit.client.message import PRODUCER_GROUP, TRANSACTION_PREPARED, OutgoingMessage
from rmqkit.client.outcomes import Acknowledged, OutcomeUnknown, Refused, RequestKind, SendOutcome
from rmqkit.client.producer import QueueSelector, QueueTarget, classify_attempt, exchange, send_to
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.protocol.messages import StoredMessage, decode_messages, encode_properties, physical_offset_of
from rmqkit.client.request import header_int
from rmqkit.client.transport.channel import Channel, read_any, report_uncaught
from rmqkit.client.transport.connect import NO_SECURITY, ClientSecurity
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.errors import RmqkitError, TransportError, UsageError, WireError
from rmqkit.history import Outcome
from rmqkit.waiting import Deadline

_PREPARED = 4  # MessageSysFlag.TRANSACTION_PREPARED_TYPE
_POLL_TIMEOUT_S = 0.1
_ROUTE_INTERVAL_S = 5.0
_MAX_KEPT_CHECKS = 10_000


class Decision(Enum):
    """The result of a local transaction, with the numbers of MessageSysFlag."""

    COMMIT = 8
    ROLLBACK = 12
    UNKNOWN = 0
    """Not decided yet. The broker asks again later."""


@dataclass(frozen=True, slots=True)
class TransactionOutcome:
    """The outcome of one transactional message.

    ``outcome`` is a receipt if the commit was carried out (with queue offset -1, because the broker does not return
    it), refused if no consumer will ever receive the message, and unknown if the broker still has to ask. ``decision``
    is None if the half message was not acknowledged: the local transaction is not started then.
    """

    half: SendOutcome
    decision: Decision | None
    outcome: SendOutcome


@dataclass(frozen=True, slots=True)
class CheckBack:
    """One check by a broker: the message and the decision. The broker does not confirm it.

    ``end_ns`` is when the check ended, on the monotonic clock.
    """

    address: str
    topic: str
    message_id: str
    decision: Decision
    end_ns: int = field(default_factory=time.monotonic_ns)


class TransactionProducer:
    """Sends transactional messages and answers the checks of brokers. Use it in a ``with`` block.

    ``check(message)`` is called when a broker asks for the result of the local transaction of ``message``. The message
    may be from another producer of the group, even from one that has died. The function runs in a background thread,
    which also sends heartbeats. The brokers of ``topics`` can ask before anything is sent, for example after a restart.
    :meth:`send` is thread-safe.
    """

    def __init__(
        self,
        nameservers: str | Sequence[str],
        *,
        producer_group: str,
        check: Callable[[StoredMessage], Decision],
        topics: Sequence[str] = (),
        timeout_s: float = 3.0,
        security: ClientSecurity = NO_SECURITY,
    ) -> None:
        self.producer_group = producer_group
        self.client_id = new_client_id()
        self._check = check
        self._timeout_s = timeout_s
        self._pool = ChannelPool(security=security)
        # Only for heartbeats and the checks that brokers send over the same connection, so that a send does not wake
        # the thread that waits for them.
        self._heartbeat_pool = ChannelPool(on_request=self._on_request, security=security)
        self._selector = QueueSelector(self._pool, nameservers, producer_group=producer_group, timeout_s=timeout_s)
        self._topics = dict.fromkeys(topics)
        self._requests: OrderedDict[tuple[str, str], Command] = OrderedDict()  # by broker and transaction
        self._requests_lock = threading.Lock()
        self._checks: deque[CheckBack] = deque(maxlen=_MAX_KEPT_CHECKS)
        self._heartbeat_due: dict[str, float] = {}  # when the next heartbeat of each broker is due
        self._channels: dict[str, Channel] = {}  # the connection over which each broker got its heartbeat
        self._stopping = threading.Event()
        self._open = False
        self._worker = threading.Thread(target=self._work, name=f"rmqkit-transactions-{producer_group}", daemon=True)

    def __enter__(self) -> Self:
        if self._open or self._stopping.is_set():
            raise UsageError("a transaction producer can only be opened once", hint="create a new one")
        self._open = True
        self._worker.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._open = False
        self._stopping.set()
        try:
            self._worker.join(timeout=self._timeout_s * 2 + 1)
        finally:
            self._heartbeat_pool.close()
            self._pool.close()

    @property
    def checks(self) -> tuple[CheckBack, ...]:
        """The last 10,000 checks by brokers."""
        return tuple(self._checks)

    def send(
        self,
        message: OutgoingMessage,
        local: Callable[[OutgoingMessage], Decision],
        *,
        queue_id: int | None = None,
    ) -> TransactionOutcome:
        """Store a half message, call ``local`` once it is acknowledged, and send the decision to the broker.

        An exception from ``local`` is raised here, and the broker asks later. Cluster problems never raise an
        exception. Raises :class:`UsageError` for a delayed message, because brokers ignore the delay.
        """
        if not self._open:
            raise UsageError("the transaction producer is not open", hint="use it inside its `with` block")
        if message.delay_level:
            raise UsageError(
                f"message {message.message_id} is transactional and has delay level {message.delay_level}",
                hint="use only one of them: RocketMQ would ignore the delay",
            )
        target = self._selector.choose(message, queue_id)
        if isinstance(target, Refused):
            self._selector.record_outcome(message.topic, target)
            return TransactionOutcome(half=target, decision=None, outcome=target)
        self._topics[message.topic] = None
        if target.address not in self._heartbeat_due:  # the broker may ask about this message
            self._send_heartbeat(target.address)
        half = send_to(
            self._pool,
            target,
            message,
            timeout_s=self._timeout_s,
            # When a 4.5 broker checks a compressed message, it stores it again, decompressed but still marked as
            # compressed, and nobody can read it after the commit (TransactionalMessageBridge.decodeMsgList).
            compress_over=None,
            extra_properties=encode_properties({TRANSACTION_PREPARED: "true", PRODUCER_GROUP: self.producer_group}),
            flags=_PREPARED,
        )
        if not isinstance(half, Acknowledged):
            self._selector.record_outcome(message.topic, half)
            return TransactionOutcome(half=half, decision=None, outcome=half)
        decision = _check_decision(local(message), f"the local transaction of message {message.message_id}")
        outcome = self._end(message.topic, target, half, decision)
        return TransactionOutcome(half=half, decision=decision, outcome=outcome)

    def _end(self, topic: str, target: QueueTarget, half: Acknowledged, decision: Decision) -> SendOutcome:
        """Send the decision, and return the outcome of the message."""
        unknown = partial(OutcomeUnknown, message_id=half.message_id, address=half.address)
        if decision is Decision.UNKNOWN:
            reason = "not decided: the broker will check the transaction later"
            return unknown(latency_ms=half.latency_ms, reason=reason, attempts=half.attempts)
        command = self._end_command(
            decision,
            fromTransactionCheck=False,
            tranStateTableOffset=half.queue_offset,
            commitLogOffset=physical_offset_of(half.broker_message_id),
            msgId=half.message_id,
            transactionId=half.message_id,
            bname=target.broker_name or None,
        )
        # Java's clients send this one-way, and never learn the result.
        answer, end_ms = exchange(self._pool, target.address, command, timeout_s=self._timeout_s)
        attempt = classify_attempt(target.address, target.queue_id, answer, end_ms, RequestKind.END_TRANSACTION)
        latency_ms = half.latency_ms + attempt.latency_ms
        attempts = (*half.attempts, attempt)
        if attempt.outcome is not Outcome.ACKNOWLEDGED:
            reason = (
                f"{decision.name.lower()} not confirmed, so the broker will check the transaction: {attempt.reason}"
            )
            outcome = unknown(
                latency_ms=latency_ms, code=attempt.code, remark=attempt.remark, reason=reason, attempts=attempts
            )
            self._selector.record_outcome(topic, outcome)
            return outcome
        if decision is Decision.COMMIT:
            return replace(half, queue_offset=-1, attempts=attempts, latency_ms=latency_ms)
        reason = "rolled back by the local transaction"
        return Refused(
            message_id=half.message_id, address=half.address, latency_ms=latency_ms, reason=reason, attempts=attempts
        )

    def _end_command(self, decision: Decision, **ext: object) -> Command:
        own = {"producerGroup": self.producer_group, "commitOrRollback": decision.value}
        return Command.request(RequestCode.END_TRANSACTION, ext=own | ext)

    # -- Checks by brokers

    def _on_request(self, address: str, command: Command) -> Command | None:
        if command.code != RequestCode.CHECK_TRANSACTION_STATE:
            return None
        # For each check, a broker stores a new copy of the half message. Only an answer about the newest one ends the
        # checks, and each commit of an older one stores a duplicate (TransactionalMessageServiceImpl.check).
        transaction = command.ext.get("msgId") or command.ext.get("commitLogOffset", "")
        with self._requests_lock:
            self._requests[address, transaction] = command
        return Command.answer(command)

    def _work(self) -> None:
        """Send heartbeats, and receive and answer the checks of all brokers, until the block ends."""
        find_at = 0.0
        while not self._stopping.is_set():
            if time.monotonic() >= find_at:
                self._find_brokers()
                find_at = time.monotonic() + _ROUTE_INTERVAL_S
            for address, due in tuple(self._heartbeat_due.items()):
                channel = self._channels.get(address)
                if channel is None or not channel.is_usable or time.monotonic() >= due:
                    self._send_heartbeat(address)
            self._receive_checks()
            if self._requests:
                with self._requests_lock:
                    (address, _), command = self._requests.popitem(last=False)
                try:
                    self._answer(address, command)
                except Exception as error:  # noqa: BLE001 - `check` is the user's; the broker asks again
                    error.add_note(f"while {address} checked a transaction of group {self.producer_group}")
                    report_uncaught(error)
        for address in tuple(self._heartbeat_due):
            with suppress(TransportError, WireError):  # the broker may be gone
                leave = unregister_command(self.client_id, producerGroup=self.producer_group)
                self._heartbeat_pool.oneway(address, leave, timeout_s=_POLL_TIMEOUT_S)

    def _receive_checks(self) -> None:
        """Wait briefly for a check, and then read all that have arrived, because they may replace waiting ones."""
        channels = tuple(self._channels.values())
        has_more = read_any(channels, timeout_s=0 if self._requests else _POLL_TIMEOUT_S)
        deadline = Deadline.after(_POLL_TIMEOUT_S)
        while has_more and not deadline.passed:
            has_more = read_any(channels, timeout_s=0)

    def _answer(self, address: str, command: Command) -> None:
        messages = decode_messages(command.body)
        if len(messages) != 1:
            raise WireError(f"{address} asked about {len(messages)} messages at once")
        message = messages[0]
        decision = _check_decision(self._check(message), f"the check of message {message.unique_key}")
        self._checks.append(CheckBack(address, message.topic, message.unique_key, decision))
        if decision is Decision.UNKNOWN:  # the broker asks again anyway
            return
        end = self._end_command(
            decision,
            fromTransactionCheck=True,
            tranStateTableOffset=header_int(command, "tranStateTableOffset", address=address),
            commitLogOffset=header_int(command, "commitLogOffset", address=address),
            msgId=message.unique_key or command.ext.get("msgId", ""),
            transactionId=command.ext.get("transactionId"),
            bname=command.ext.get("bname"),
        )
        # One-way, as in Java. To wait for the broker's writes would make the answers slower than the checks.
        with suppress(TransportError, WireError):  # the broker, or the next leader, asks again
            self._pool.oneway(address, end, timeout_s=self._timeout_s)

    # -- Heartbeats

    def _send_heartbeat(self, address: str) -> None:
        """Tell a broker that this producer can be asked about transactions of its group, over this connection."""
        self._heartbeat_due[address] = time.monotonic() + HEARTBEAT_INTERVAL_S
        command = heartbeat_command(self.client_id, producer_groups=[self.producer_group])
        with suppress(TransportError, WireError):  # tried again in the next round
            (ticket,) = self._heartbeat_pool.begin(address, [command], timeout_s=self._timeout_s)
            ticket.answer()
            self._channels[address] = ticket.channel

    def _find_brokers(self) -> None:
        """Add the masters of all topics, including new leaders, which ask about older messages."""
        for topic in tuple(self._topics):
            with suppress(RmqkitError):  # tried again in the next round
                for broker in self._selector.routes.refresh(topic).brokers:
                    if broker.master is not None:
                        self._heartbeat_due.setdefault(broker.master, 0.0)


def _check_decision(decision: object, origin: str) -> Decision:
    if not isinstance(decision, Decision):
        raise UsageError(f"{origin} returned {decision!r}", hint="return a Decision")
    return decision

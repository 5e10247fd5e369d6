"""Send messages: to a given queue of a broker, or to the masters of a topic's route."""

import itertools
import re
import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from rmqkit.client.broker import Capabilities
from rmqkit.client.group import check_client_group
from rmqkit.client.message import COMPRESS_OVER_BYTES, RETRY_PREFIX, OutgoingMessage, check_fits, pack_body
from rmqkit.client.nameserver import Routes
from rmqkit.client.outcomes import (
    NOT_IN_SYNC,
    Acknowledged,
    Attempt,
    OutcomeUnknown,
    Refused,
    RequestKind,
    SendOutcome,
    classify,
    combine_failures,
    refuse_not_in_sync,
    with_remark,
)
from rmqkit.client.protocol.bodies import TopicRoute
from rmqkit.client.protocol.codes import ResponseCode, response_name
from rmqkit.client.protocol.frames import Command, Request
from rmqkit.client.protocol.messages import SendHeader, SendRequest, encode_batch, java_hash
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.clock import unix_ns
from rmqkit.errors import NotFoundError, RemoteError, RmqkitError, TransportError, UsageError, WireError
from rmqkit.history import Cause, Outcome


@dataclass(frozen=True, slots=True)
class QueueTarget:
    """One queue of one broker, and the header that all requests to it share."""

    address: str
    broker_name: str
    queue_id: int
    header: SendHeader

    @classmethod
    def of(cls, address: str, producer_group: str, *, topic: str, queue_id: int, broker_name: str = "") -> QueueTarget:
        """Return the target for ``queue_id`` of ``topic`` at ``address``."""
        header = SendHeader.of(producer_group, topic=topic, queue_id=queue_id, broker_name=broker_name)
        return cls(address, broker_name, queue_id, header)


def send_to(
    pool: ChannelPool,
    target: QueueTarget,
    message: OutgoingMessage,
    *,
    timeout_s: float,
    compress_over: int | None = COMPRESS_OVER_BYTES,
    oneway: bool = False,
    extra_properties: str = "",
    flags: int = 0,
) -> SendOutcome:
    """Send ``message`` to a known queue with one request.

    Cluster and network problems are returned as outcomes. Raises :class:`UsageError` on misuse.
    The outcome of a ``oneway`` request, which the broker does not answer, is unknown if it was written, else refused.
    Transactions add ``extra_properties`` and ``flags``.
    """
    request = build_request(target, message, compress_over, extra_properties=extra_properties, flags=flags)
    answer, latency_ms = exchange(pool, target.address, request, timeout_s=timeout_s, oneway=oneway)
    return classify_outcomes(target, [message.message_id], answer, latency_ms)[0]


def build_request(
    target: QueueTarget,
    message: OutgoingMessage,
    compress_over: int | None,
    *,
    extra_properties: str = "",
    flags: int = 0,
) -> SendRequest:
    """Return the request that sends ``message``."""
    body, sys_flag = pack_body(message.body, over=compress_over)
    properties = message.encoded_properties + extra_properties
    return SendRequest(target.header, properties, body, sys_flag | flags, born_ms=unix_ns() // 1_000_000)


Answer = Command | RmqkitError | None
"""The result of a request: the answer, the error, or None for a one-way request that was written."""


def exchange(
    pool: ChannelPool, address: str, request: Request, *, timeout_s: float, oneway: bool = False
) -> tuple[Answer, float]:
    """Send a request and return its answer and the latency in milliseconds. Raises UsageError on misuse."""
    started = time.perf_counter()
    answer: Answer = None
    try:
        if oneway:
            pool.oneway(address, request, timeout_s=timeout_s)
        else:
            answer = pool.request(address, request, timeout_s=timeout_s)
    except UsageError:
        raise
    except RmqkitError as error:
        answer = error
    return answer, (time.perf_counter() - started) * 1000


def classify_attempt(
    address: str, queue_id: int, answer: Answer, latency_ms: float, request_kind: RequestKind = RequestKind.SEND
) -> Attempt:
    """Classify the answer to a request of the kind ``request_kind``."""
    code: int | None = None
    remark = ""
    if answer is None:
        outcome = Outcome.UNKNOWN
        reason = "sent one-way: written to the connection, and a broker never answers that"
    elif isinstance(answer, RmqkitError):
        # Misuse, such as a closed pool, is detected before anything is written.
        is_unsent = isinstance(answer, UsageError) or (isinstance(answer, TransportError) and not answer.request_sent)
        outcome = Outcome.REFUSED if is_unsent else Outcome.UNKNOWN
        reason = answer.what
    else:
        code = answer.code
        remark = answer.remark
        rule = classify(code, remark, request_kind)
        outcome = rule.outcome
        reason = with_remark(f"{response_name(code)}: {rule.reason}", remark)
    return Attempt(
        address=address,
        queue_id=queue_id,
        outcome=outcome,
        reason=reason,
        latency_ms=latency_ms,
        code=code,
        remark=remark,
    )


def classify_outcomes(
    target: QueueTarget,
    message_ids: Sequence[str],
    answer: Answer,
    latency_ms: float,
    request_kind: RequestKind = RequestKind.SEND,
) -> list[SendOutcome]:
    """Return the outcome of each message of a request.

    In DLedger mode, a broker answers a batch when its last entry has a quorum. The answer has the first queue offset
    and all message ids, joined with commas (DLedgerCommitLog.asyncPutMessages of 4.9.8 and 5.3.2).
    """
    attempt = classify_attempt(target.address, target.queue_id, answer, latency_ms, request_kind)
    if attempt.outcome is Outcome.ACKNOWLEDGED:
        assert isinstance(answer, Command)
        try:
            ids = answer.ext["msgId"].split(",")
            queue_id = int(answer.ext["queueId"])
            first = int(answer.ext["queueOffset"])
            return [
                Acknowledged(
                    message_id=message_id,
                    address=target.address,
                    latency_ms=latency_ms,
                    broker_message_id=broker_message_id,
                    queue_id=queue_id,
                    queue_offset=offset,
                    broker_name=target.broker_name,
                    attempts=(attempt,),
                )
                for offset, (message_id, broker_message_id) in enumerate(
                    zip(message_ids, ids, strict=True), start=first
                )
            ]
        except KeyError, ValueError:
            reason = f"the broker answered success without queueId, queueOffset and {len(message_ids)} msgId"
            attempt = replace(attempt, outcome=Outcome.UNKNOWN, reason=reason)
    return [combine_failures(message_id, (attempt,), latency_ms=latency_ms) for message_id in message_ids]


Place = tuple[str, int]
"""A queue: broker name and queue id."""


def random_queue_index() -> int:
    """Return a random start for the round robin over the queues, as in Java's clients (ThreadLocalIndex).

    Otherwise, many short-lived producers would all send to the first queue.
    """
    return secrets.randbelow(1 << 31)


class TopicTargets:
    """The queues of one topic according to one route, by broker name and queue id as in Java's clients.

    The round robin continues from ``before``, the targets of the previous route. Every failure renews the route, so a
    fresh start could lead back again and again to the queue whose leader hangs.
    Source: MQClientInstance.topicRouteData2TopicPublishInfo.
    """

    def __init__(self, topic: str, route: TopicRoute, producer_group: str, before: TopicTargets | None = None) -> None:
        self.route = route
        writable = sorted(
            (queue for queue in route.queues if queue.is_writable and queue.write_queues > 0),
            key=lambda queue: queue.broker_name,
        )
        self.places: tuple[Place, ...] = tuple(
            (queue.broker_name, number) for queue in writable for number in range(queue.write_queues)
        )
        self._by_place: dict[Place, QueueTarget] = {}
        for name, number in self.places:
            broker = route.broker(name)
            if broker is not None and broker.master is not None:
                target = QueueTarget.of(broker.master, producer_group, topic=topic, queue_id=number, broker_name=name)
                self._by_place[name, number] = target
        self._targets = tuple(self._by_place.values())
        self.turn: Iterator[int] = itertools.count(random_queue_index()) if before is None else before.turn

    def choose(
        self, *, queue_id: int | None = None, sharding_key: str = "", avoid: str = ""
    ) -> tuple[QueueTarget | None, str]:
        """Return a queue with a master and an empty string, or None and the reason.

        A sharding key always selects the same queue, even if that queue's group has no leader. Otherwise, the broker at
        the address ``avoid`` is only used if there is no other.
        """
        targets = self._targets
        if sharding_key:
            if queue_id is not None:
                raise UsageError(
                    f"both queue_id={queue_id} and a sharding key were given", hint="give only one of them"
                )
            return self._choose_by_key(sharding_key)
        if queue_id is not None:
            targets = tuple(target for target in targets if target.queue_id == queue_id)
        if avoid:
            targets = tuple(target for target in targets if target.address != avoid) or targets
        if targets:
            return targets[next(self.turn) % len(targets)], ""
        return None, self._no_route_reason("" if queue_id is None else f" with queue {queue_id}")

    @property
    def lacks_master(self) -> bool:
        """Whether the topic has writable queues, but none of them has a master."""
        return bool(self.places) and not self._targets

    def _choose_by_key(self, key: str) -> tuple[QueueTarget | None, str]:
        if not self.places:
            return None, self._no_route_reason("")
        place = self.places[abs(java_hash(key)) % len(self.places)]
        target = self._by_place.get(place)
        return target, "" if target else self._no_route_reason(f" {place[0]}, to which the sharding key belongs,")

    def _no_route_reason(self, condition: str) -> str:
        if not self.places:
            return "no route: the topic has no writable queue"
        brokers = ", ".join(f"{broker.name} {dict(broker.addresses)}" for broker in self.route.brokers) or "none"
        return f"no route: no broker{condition} has a master (broker id 0); registered: {brokers}"


def check_batch(messages: Sequence[OutgoingMessage]) -> None:
    """Raise :class:`UsageError` for a batch that Java's MessageBatch refuses, too, or that is empty.

    A batch may not contain a message twice, nor several sharding keys, because all its messages go to the same queue.
    """
    if not messages:
        raise UsageError("the batch is empty", hint="give at least one message")
    topics = dict.fromkeys(message.topic for message in messages)
    if len(topics) > 1:
        raise UsageError(
            f"the batch has messages for {len(topics)} topics: {', '.join(topics)}",
            hint="send one batch for each topic",
        )
    if first_delayed := next((message for message in messages if message.delay_level), None):
        raise UsageError(
            f"message {first_delayed.message_id} of a batch has delay level {first_delayed.delay_level}",
            hint="brokers do not accept delayed messages in batches: send it alone",
        )
    keys = {message.sharding_key for message in messages}
    if len(keys) > 1:
        raise UsageError(
            f"the batch has {len(keys)} different sharding keys: {', '.join(map(repr, sorted(keys)))}",
            hint="a batch goes to one queue: send one batch for each key",
        )
    if len({message.message_id for message in messages}) < len(messages):
        raise UsageError("the batch contains a message twice", hint="create a new OutgoingMessage for each")
    topic = messages[0].topic
    if topic.startswith(RETRY_PREFIX):
        raise UsageError(f"batches cannot be sent to the retry topic {topic}", hint="send the messages one by one")


def send_batch_to(
    pool: ChannelPool, target: QueueTarget, messages: Sequence[OutgoingMessage], producer_group: str, timeout_s: float
) -> list[SendOutcome]:
    """Send a valid batch to one queue with one request. Returns one outcome for each message, in their order.

    A batch is not atomic: the leader writes one log entry for each message, and if it dies, some of them may survive.
    So all messages of a batch that is not acknowledged have the same outcome, although only some may be stored.

    Bodies are never compressed, because the flag would apply to the whole batch.
    """
    body = encode_batch((message.body, message.encoded_properties) for message in messages)
    check_fits(len(body), what=f"a batch of {len(messages)} messages")
    header = SendHeader.of(
        producer_group, topic=messages[0].topic, queue_id=target.queue_id, broker_name=target.broker_name, batch=True
    )
    request = SendRequest(header, properties="", body=body, sys_flag=0, born_ms=unix_ns() // 1_000_000)
    answer, latency_ms = exchange(pool, target.address, request, timeout_s=timeout_s)
    message_ids = [message.message_id for message in messages]
    return classify_outcomes(target, message_ids, answer, latency_ms, RequestKind.BATCH)


_BUSY_LEADER = re.compile(r"\[(OVERLOAD|TIMEOUT_CLEAN_QUEUE|PCBUSY_CLEAN_QUEUE)\]")
"""Answers of a leader that is only busy. [PC_SYNCHRONIZED] and [REJECTREQUEST] may also come from a former leader."""


_MAX_REMEMBERED_FAILURES = 10_000


class QueueSelector:
    """Chooses a queue for each message by the current route. Thread-safe."""

    def __init__(self, pool: ChannelPool, nameservers: Sequence[str], *, producer_group: str, timeout_s: float) -> None:
        self.producer_group = check_client_group(producer_group)
        self.routes = Routes(pool, nameservers, timeout_s=timeout_s)
        self.capabilities = Capabilities(pool, timeout_s=timeout_s)
        self.checks_support = True
        self._targets: dict[str, TopicTargets] = {}
        self._failed_at: dict[str, str] = {}  # by message id: the address at which it last failed

    def choose(self, message: OutgoingMessage, queue_id: int | None) -> QueueTarget | Refused:
        """Return a queue for ``message``, or the outcome of its send if there is none.

        The broker at which the message has just failed is only used if there is no other. Raises :class:`UsageError`
        for a delay level that the broker does not have, or for both a queue id and a sharding key.
        """
        try:
            route = self.routes.get(message.topic)
        except (NotFoundError, TransportError, RemoteError, WireError) as error:
            is_about_tls = isinstance(error, TransportError) and error.tls_related
            causes = " (does it accept only TLS, or other TLS settings? Is this machine in RMQ_CLIENT_NETWORKS?)"
            tls_hint = causes if is_about_tls else ""
            problem = Cause.UNKNOWN_TOPIC if isinstance(error, NotFoundError) else Cause.OTHER
            return Refused(
                message_id=message.message_id, reason=f"no route: {error.what}{tls_hint}", route_problem=problem
            )
        targets = self._targets.get(message.topic)
        if targets is None or targets.route is not route:
            targets = TopicTargets(message.topic, route, self.producer_group, before=targets)
            self._targets[message.topic] = targets
        target, reason = targets.choose(
            queue_id=queue_id,
            sharding_key=message.sharding_key,
            avoid=self._failed_at.get(message.message_id, ""),
        )
        if target is None:
            problem = Cause.NO_MASTER if targets.lacks_master else Cause.OTHER
            return Refused(message_id=message.message_id, reason=reason, route_problem=problem)
        if message.delay_level and self.checks_support:
            facts = self.capabilities.of(target.address)
            if facts is not None:
                facts.check_delay_level(message.delay_level)
        return target

    def record_outcome(self, topic: str, outcome: SendOutcome) -> SendOutcome:
        """After a failure, request the route again before the next send, unless the leader is only busy.

        Returns the outcome. If a broker without DLedger has too few replicas in sync, it changes from unknown to
        refused.
        """
        if isinstance(outcome, Acknowledged):
            self._failed_at.pop(outcome.message_id, None)
            return outcome
        if len(self._failed_at) >= _MAX_REMEMBERED_FAILURES:
            self._failed_at.clear()
        self._failed_at[outcome.message_id] = outcome.address
        if outcome.code == ResponseCode.SYSTEM_BUSY and _BUSY_LEADER.match(outcome.remark):
            return outcome
        self.routes.forget(topic, failed=outcome.address)
        if not outcome.remark.startswith(NOT_IN_SYNC):
            self.capabilities.forget(outcome.address)
        elif isinstance(outcome, OutcomeUnknown):
            facts = self.capabilities.of(outcome.address)
            if facts is not None and not facts.is_dledger:
                return refuse_not_in_sync(outcome)
        return outcome


class Producer:
    """Sends messages to the masters of a topic. Thread-safe.

    Queues are used in turn, in the order of Java's clients and with a random start.

    A message with a sharding key goes to queue ``abs(String.hashCode(key)) % queues`` of all writable queues, as with
    Java's SelectMessageQueueByHash. Messages with the same key keep their order if one thread sends them one after the
    other and the number of queues does not change. If it changes, keys move to other queues, where a new message may
    overtake older ones that are not consumed yet. While the queue's group has no leader, the message is refused and
    never sent to another queue. (Java's client leaves out the queues of such a group, which moves the keys.)

    Bodies longer than ``compress_over`` bytes are compressed. None disables compression. With ``check_support``, each
    new master is asked whether it has batches and a delay level. A 5.x broker may take seconds to answer.
    """

    def __init__(
        self,
        pool: ChannelPool,
        nameservers: str | Sequence[str],
        *,
        producer_group: str = "rmqkit_producer",
        timeout_s: float = 3.0,
        compress_over: int | None = COMPRESS_OVER_BYTES,
        check_support: bool = True,
    ) -> None:
        self._pool = pool
        self._timeout_s = timeout_s
        self._compress_over = compress_over
        self._selector = QueueSelector(pool, nameservers, producer_group=producer_group, timeout_s=timeout_s)
        self._selector.checks_support = check_support

    def send(
        self,
        topic: str,
        body: bytes,
        *,
        keys: Sequence[str] = (),
        tags: str = "",
        properties: Mapping[str, str] | None = None,
        delay_level: int = 0,
        sharding_key: str = "",
        id_as_key: bool = True,
        queue_id: int | None = None,
        retries: int = 0,
    ) -> SendOutcome:
        """Send one message. If it is not acknowledged, send it up to ``retries`` more times.

        Each retry goes to a different broker than the previous attempt, if the topic has several, and carries the same
        message id. The outcome is a receipt if any attempt was acknowledged, unknown if any was unknown, and refused
        only if all were refused. Cluster problems never raise an exception. The receipt of a delayed message has
        the offset in the queue of its delay level, not in the topic.
        """
        message = OutgoingMessage(
            topic,
            body,
            tags=tags,
            keys=keys,
            properties=properties or {},
            delay_level=delay_level,
            sharding_key=sharding_key,
            id_as_key=id_as_key,
        )
        return self.send_message(message, queue_id=queue_id, retries=retries)

    def send_message(
        self,
        message: OutgoingMessage,
        *,
        queue_id: int | None = None,
        retries: int = 0,
        timeout_s: float | None = None,
    ) -> SendOutcome:
        """Send an :class:`OutgoingMessage`, as :meth:`send` does. ``timeout_s`` overrides the producer's timeout."""
        return self._repeat(lambda: [self._attempt(message, queue_id, timeout_s)], retries)[0]

    def send_oneway(
        self, message: OutgoingMessage, *, queue_id: int | None = None, timeout_s: float | None = None
    ) -> SendOutcome:
        """Send a message without requesting an answer.

        The outcome is :class:`OutcomeUnknown` if the message was written to the connection, else :class:`Refused`.
        """
        return self._attempt(message, queue_id, timeout_s, oneway=True)

    def send_batch(
        self, messages: Sequence[OutgoingMessage], *, queue_id: int | None = None, retries: int = 0
    ) -> tuple[SendOutcome, ...]:
        """Send messages of one topic to one queue with one request. Returns an outcome for each, in their order.

        Raises :class:`UsageError` for an invalid batch (see :func:`check_batch`), and :class:`NotSupportedError` if the
        broker's version refuses every batch. ``retries`` is as in :meth:`send`, for the whole batch: after an unknown
        outcome, messages may be stored twice.
        """
        check_batch(messages)
        return tuple(self._repeat(lambda: self._attempt_batch(messages, queue_id), retries))

    def _repeat(self, attempt: Callable[[], list[SendOutcome]], retries: int) -> list[SendOutcome]:
        """Repeat ``attempt`` until all messages are acknowledged. Each returned outcome lists all attempts."""
        started = time.perf_counter()
        rounds = [attempt()]
        for _ in range(retries):
            if all(isinstance(outcome, Acknowledged) for outcome in rounds[-1]):
                break
            try:
                rounds.append(attempt())
            except UsageError:  # the pool was closed, or the next leader's version has no batches
                break
        if len(rounds) == 1:
            return rounds[0]
        latency_ms = (time.perf_counter() - started) * 1000
        return [merge_outcomes(history, latency_ms=latency_ms) for history in zip(*rounds, strict=True)]

    def _attempt(
        self, message: OutgoingMessage, queue_id: int | None, timeout_s: float | None, *, oneway: bool = False
    ) -> SendOutcome:
        target = self._selector.choose(message, queue_id)
        if isinstance(target, Refused):
            return self._selector.record_outcome(message.topic, target)
        timeout_s = self._timeout_s if timeout_s is None else timeout_s
        outcome = send_to(
            self._pool, target, message, timeout_s=timeout_s, compress_over=self._compress_over, oneway=oneway
        )
        if oneway and isinstance(outcome, OutcomeUnknown):  # it was written
            return outcome
        return self._selector.record_outcome(message.topic, outcome)

    def _attempt_batch(self, messages: Sequence[OutgoingMessage], queue_id: int | None) -> list[SendOutcome]:
        target = self._selector.choose(messages[0], queue_id)
        if isinstance(target, Refused):
            outcomes: list[SendOutcome] = [replace(target, message_id=message.message_id) for message in messages]
        else:
            facts = self._selector.capabilities.of(target.address) if self._selector.checks_support else None
            if facts is not None:
                facts.check_batches()
            outcomes = send_batch_to(self._pool, target, messages, self._selector.producer_group, self._timeout_s)
        return [self._selector.record_outcome(messages[0].topic, outcome) for outcome in outcomes]


def merge_outcomes(outcomes: Sequence[SendOutcome], *, latency_ms: float) -> SendOutcome:
    """Combine the outcomes of several attempts into one that lists all attempts."""
    attempts = tuple(attempt for outcome in outcomes for attempt in outcome.attempts)
    decisive = next((outcome for outcome in outcomes if isinstance(outcome, Acknowledged)), None) or next(
        (outcome for outcome in reversed(outcomes) if isinstance(outcome, OutcomeUnknown)), outcomes[-1]
    )
    return replace(decisive, attempts=attempts, latency_ms=latency_ms)

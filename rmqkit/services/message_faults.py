"""Message faults: the interceptor changes single sends, deliveries and other requests of clients."""

from __future__ import annotations

import abc
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, ClassVar, Final, Self

from rmqkit.client.message import RETRY_PREFIX
from rmqkit.client.protocol.codes import ResponseCode
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.errors import NotSupportedError, UsageError, plural
from rmqkit.faults.fault import Category, CountedRevert, Fault, Revert, UnderTest
from rmqkit.history import TEST_PRODUCER, TransactionEnd
from rmqkit.history.traffic import Traffic
from rmqkit.services.interceptor.addresses import RouteQuery
from rmqkit.services.interceptor.consumers import OffsetQuery, Pull
from rmqkit.services.interceptor.deliveries import Delivery
from rmqkit.services.interceptor.exchange import Exchange
from rmqkit.services.interceptor.pacing import Delays, EachMessage, EachParty, FailedCalls, Failures, Pacing
from rmqkit.services.interceptor.producers import EndTransaction, Send
from rmqkit.services.interceptor.retries import SendBack
from rmqkit.services.interceptor.server import Interceptor
from rmqkit.services.interceptor.triggers import Stage, Trigger

_ANSWER_S: Final = 0.8
"""The longest delay of an answer by default. Some services shorten their timeout for sends to 1 s."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageFault(Fault):
    """A fault that hits ``times`` requests or messages, from the ``nth`` on. With 0, it hits all until it is undone.

    With None, its :meth:`pacing` chooses them. Only those of ``topic`` count; None stands for every topic.
    """

    in_all: ClassVar[tuple[UnderTest, ...]] = (UnderTest.SERVICE,)
    category: ClassVar[Category] = Category.OTHER
    needs_interceptor: ClassVar[bool] = True
    subject: ClassVar[type[Exchange]]
    """The kind of request that :meth:`hit` gets."""
    outlasts_block: ClassVar[bool] = False
    """Whether it hits after a call of the client has returned. If so, the revert waits for what was sent until then."""
    stage: ClassVar[Stage] = Stage.OUTCOME
    """Faults of different stages can hit the same request."""
    duplicates_take_s: ClassVar[float] = 0.0
    """Without ``times``, how long the answer to a send may wait until consumers have handled the duplicates."""
    topic: str | None = None
    nth: int = 1
    times: int | None = None

    def __post_init__(self) -> None:
        if self.nth < 1:
            raise UsageError(f"nth={self.nth} of fault {self.kind!r} is less than 1", hint="1 hits the next request")
        if self.times is not None and self.times < 0:
            hint = "0 hits every request until the fault is undone"
            raise UsageError(f"times={self.times} of fault {self.kind!r} is negative", hint=hint)

    @abc.abstractmethod
    def hit(self, exchange: Any, /) -> None:
        """Handle a request of the type ``subject``. The interceptor counts the hit.

        This runs in the interceptor's thread, and must not block; to wait, use ``exchange.call_later``.
        """

    def can_hit(self, _exchange: Any, /) -> bool:
        """Return whether a request of the type ``subject`` counts."""
        return True

    def _applies(self, exchange: Exchange) -> bool:
        """Failing or delaying the test's own send would test nothing. Its duplicate reaches the service."""
        is_bystander = exchange.client_group == TEST_PRODUCER and self.client_group is None
        return self.can_hit(exchange) and (self.category is Category.DUPLICATE or not is_bystander)

    def pacing(self) -> Pacing:
        """Return a new object that chooses the requests to hit if ``times`` is None. By default, these are all."""
        return Pacing()

    @property
    def client_group(self) -> str | None:
        """The producer or consumer group whose requests count; None for all."""
        return None

    def trigger(self) -> Trigger:
        """Return a new trigger, which applies this fault in an interceptor."""
        return Trigger(
            fault=self.kind,
            subject=self.subject,
            action=self.hit,
            applies=self._applies,
            topic=self.topic,
            client_group=self.client_group,
            nth=self.nth,
            times=self.times,
            pacing=self.pacing().is_due,
            waits_for_duplicates=Delays(per_burst=3).is_due,
            stage=self.stage,
            duplicates_take_s=self.duplicates_take_s if self.times is None else 0.0,
        )

    def unsupported_reason(self, cluster: Cluster) -> str:
        if cluster.is_disposable:
            return ""
        return Fault.unsupported_reason(self, cluster)

    def groups(self, cluster: Cluster) -> tuple[str, ...]:  # noqa: ARG002
        """Return none: no broker has to recover, and the fault can be combined with one that breaks a broker."""
        return ()

    def targets(self, cluster: Cluster) -> tuple[Peer, ...]:  # noqa: ARG002
        return ()

    def target_text(self, cluster: Cluster, targets: Sequence[Peer]) -> str:  # noqa: ARG002
        return ",".join(filter(None, (self.topic, self.client_group))) or "clients"

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:  # noqa: ARG002
        hint = "inject it into a sandbox: the fixture rmq_sandbox, or open_sandbox(cluster)"
        raise NotSupportedError(f"cannot {self}: there is no interceptor", hint=hint)

    def apply_in(self, interceptor: Interceptor, spares: Callable[[str, str], bool] | None = None) -> Revert:
        trigger = self.trigger()
        if spares is not None:
            trigger.spares = spares
        interceptor.add_trigger(trigger)
        return CountedRevert(
            hits=lambda: trigger.hits,
            is_used_up=trigger.is_used_up,
            wait=lambda: interceptor.finish_trigger(trigger) if self.outlasts_block else None,
            undo=lambda: interceptor.remove_trigger(trigger),
        )

    def describe(self) -> str:
        words = [f"inject {self.kind}"]
        if self.topic:
            words.append(f"in {self.topic}")
        if self.client_group:
            words.append(f"for {self.client_group}")
        if self.times:
            words.append(plural(self.times, "time"))
        if self.nth > 1:
            words.append(f"from number {self.nth} on")
        return " ".join(words)


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerFault(MessageFault):
    """A fault that hits consumers: those of ``consumer_group``, or all."""

    subject: ClassVar[type[Exchange]] = Delivery
    needs: ClassVar[str] = "a delivery"
    outlasts_block: ClassVar[bool] = True
    consumer_group: str | None = None

    @property
    def client_group(self) -> str | None:
        return self.consumer_group

    @classmethod
    def for_traffic(cls, traffic: Traffic) -> Self | None:
        return cls() if traffic.deliveries else None


@dataclass(frozen=True, slots=True, kw_only=True)
class ProducerFault(MessageFault):
    """A fault that hits producers: those of ``producer_group``, or all. A client's own retries count as sends."""

    subject: ClassVar[type[Exchange]] = Send
    needs: ClassVar[str] = "a send"
    producer_group: str | None = None

    @property
    def client_group(self) -> str | None:
        return self.producer_group


# After a failure, the faults of a round run alone, in this order. Duplicates delay answers, so slow-ack is first.
@dataclass(frozen=True, slots=True, kw_only=True)
class SlowAck(ProducerFault):
    """Store a message, and answer after ``delay_s`` seconds; by default, when its consumers have handled it."""

    kind: ClassVar[str] = "slow-ack"
    round: ClassVar[str] = "duplicates"
    category: ClassVar[Category] = Category.DELAY
    advice: ClassVar[str] = (
        "A consumer can get a message before its send returns. Commit your own data before you send, or use a "
        "transactional message or an outbox. Wait for asynchronous sends before you exit."
    )
    stage: ClassVar[Stage] = Stage.ANSWER
    delay_s: float | None = None

    def __post_init__(self) -> None:
        MessageFault.__post_init__(self)
        if self.delay_s is not None and not 0 < self.delay_s <= 60:
            hint = "clients time out after 3 s by default; lost-ack never answers"
            raise UsageError(f"delay_s={self.delay_s:g} of fault 'slow-ack' is not between 0 and 60", hint=hint)

    def can_hit(self, send: Send, /) -> bool:
        return not send.is_oneway

    def pacing(self) -> Pacing:
        return Delays(per_burst=3)

    def hit(self, send: Send, /) -> None:
        send.answer_late(min_s=self.delay_s or 0.1, max_s=self.delay_s or _ANSWER_S)


@dataclass(frozen=True, slots=True, kw_only=True)
class Redeliver(ConsumerFault):
    """Deliver a message a second time, after the consumer has committed it."""

    kind: ClassVar[str] = "redeliver"
    round: ClassVar[str] = "duplicates"
    category: ClassVar[Category] = Category.DUPLICATE
    advice: ClassVar[str] = (
        "RocketMQ delivers a message again after a rebalance or a failover. Make the handler idempotent."
    )
    stage: ClassVar[Stage] = Stage.LATER_DUPLICATE
    duplicates_take_s: ClassVar[float] = _ANSWER_S

    def pacing(self) -> Pacing:
        return EachMessage()

    def hit(self, delivery: Delivery, /) -> None:
        delivery.deliver_again_later()


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliverConcurrently(ConsumerFault):
    """Deliver a message twice at the same time. An orderly consumer usually drops the duplicate."""

    kind: ClassVar[str] = "deliver-concurrently"
    round: ClassVar[str] = "duplicates"
    category: ClassVar[Category] = Category.DUPLICATE
    advice: ClassVar[str] = (
        "During a rebalance, two handlers can have the same message at the same time. Check for a duplicate and do the "
        "work in one atomic step, for example with a unique key."
    )
    stage: ClassVar[Stage] = Stage.DUPLICATE
    duplicates_take_s: ClassVar[float] = _ANSWER_S

    def pacing(self) -> Pacing:
        return EachMessage()

    def hit(self, delivery: Delivery, /) -> None:
        delivery.deliver_with_duplicates()


@dataclass(frozen=True, slots=True, kw_only=True)
class DuplicateSend(ProducerFault):
    """Store a message twice, with the same id."""

    kind: ClassVar[str] = "duplicate-send"
    round: ClassVar[str] = "duplicates"
    covered_by: ClassVar[str] = "duplicate-send-new-id"
    category: ClassVar[Category] = Category.DUPLICATE
    needs: ClassVar[str] = "a send outside a transaction, and a consumer that gets it"
    advice: ClassVar[str] = (
        "A client sends again if an answer is lost or is an error, so a message can be stored twice. Make the handler "
        "idempotent."
    )
    stage: ClassVar[Stage] = Stage.DUPLICATE
    duplicates_take_s: ClassVar[float] = _ANSWER_S

    @classmethod
    def for_traffic(cls, traffic: Traffic) -> Self | None:
        return cls() if traffic.sends > traffic.half_messages else None

    def can_hit(self, send: Send, /) -> bool:
        return not send.is_half

    def pacing(self) -> Pacing:
        return EachMessage()

    def hit(self, send: Send, /) -> None:
        send.store_twice(new_ids=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class DuplicateSendNewId(DuplicateSend):
    """Store a message twice, with different ids."""

    kind: ClassVar[str] = "duplicate-send-new-id"
    covered_by: ClassVar[str] = ""
    advice: ClassVar[str] = (
        "If a service or the C++ client sends a message again, the duplicate has a new message id. Recognize it by "
        "a business key, such as the order number."
    )

    def unsupported_reason(self, cluster: Cluster) -> str:
        if cluster.security.credentials is not None:
            return "brokers with access control refuse a request whose id was changed; use a cluster without it"
        return MessageFault.unsupported_reason(self, cluster)

    def hit(self, send: Send, /) -> None:
        send.store_twice(new_ids=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class RedeliverStale(ConsumerFault):
    """Deliver a message again after a later one with the same generated id, such as a UUID, has been handled."""

    kind: ClassVar[str] = "redeliver-stale"
    round: ClassVar[str] = "duplicates"
    category: ClassVar[Category] = Category.DUPLICATE
    subject: ClassVar[type[Exchange]] = Pull
    needs: ClassVar[str] = "a push consumer, and two messages that contain the same generated id, such as a UUID"
    advice: ClassVar[str] = (
        "After a rebalance or a failover, an old message can come again when later ones are already handled. Compare "
        "versions before you overwrite anything, and remember a handled message even after its data is deleted."
    )
    stage: ClassVar[Stage] = Stage.STALE_DUPLICATE
    duplicates_take_s: ClassVar[float] = _ANSWER_S

    @classmethod
    def for_traffic(cls, traffic: Traffic) -> Self | None:
        return cls() if traffic.divides_queues else None

    def can_hit(self, pull: Pull, /) -> bool:
        return pull.group.commits_in_pulls

    def pacing(self) -> Pacing:
        return EachMessage()

    def hit(self, pull: Pull, /) -> None:
        pull.deliver_again_after_later_ones()


@dataclass(frozen=True, slots=True, kw_only=True)
class _HoldsDeliveries(ConsumerFault):
    pause_s: float = 0.32
    """The pause in the traffic that ends the wait. The default ends just after a test that polls has looked."""

    def __post_init__(self) -> None:
        MessageFault.__post_init__(self)
        if not 0 < self.pause_s <= 8:
            what = f"pause_s={self.pause_s:g} of fault {self.kind!r} is not between 0 and 8"
            raise UsageError(what, hint="a consumer gives up a request that takes much longer")

    def pacing(self) -> Pacing:
        return Delays()


@dataclass(frozen=True, slots=True, kw_only=True)
class Batch(_HoldsDeliveries):
    """Let a backlog form until the traffic pauses for ``pause_s`` seconds, and deliver it at once."""

    kind: ClassVar[str] = "batch"
    round: ClassVar[str] = "order"
    category: ClassVar[Category] = Category.BATCH
    needs: ClassVar[str] = "several messages for one handler in quick succession"
    advice: ClassVar[str] = (
        "After a pause or under load, a consumer gets many messages at once. Handle every message of the list, and "
        "expect other threads to handle their neighbours at the same time."
    )
    stage: ClassVar[Stage] = Stage.BATCH

    def hit(self, delivery: Delivery, /) -> None:
        delivery.deliver_with_later_ones(self.pause_s)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reorder(_HoldsDeliveries):
    """Hold deliveries until the traffic pauses for ``pause_s`` seconds, and deliver the newest first.

    Within a queue, only the messages of concurrent consumers change places.
    """

    kind: ClassVar[str] = "reorder"
    round: ClassVar[str] = "order"
    category: ClassVar[Category] = Category.ORDER
    needs: ClassVar[str] = "messages in quick succession whose order RocketMQ does not guarantee"
    advice: ClassVar[str] = (
        "RocketMQ keeps the order only within one queue, and only for an orderly consumer. Send related messages to "
        "one queue and consume it orderly, or let the handler compare versions and retry a message that is early."
    )
    stage: ClassVar[Stage] = Stage.ORDER

    def hit(self, delivery: Delivery, /) -> None:
        delivery.deliver_after_later_ones(self.pause_s)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReorderSends(ProducerFault):
    """Let the next sends overtake one whose answer the producer has not waited for."""

    kind: ClassVar[str] = "reorder-sends"
    round: ClassVar[str] = "order"
    category: ClassVar[Category] = Category.DELAY
    needs: ClassVar[str] = "a send that begins before the previous one is answered"
    advice: ClassVar[str] = (
        "Asynchronous and one-way sends can be stored in any order, even in one queue. Wait for the answer to each "
        "send before you send the next message with the same key."
    )
    stage: ClassVar[Stage] = Stage.ORDER

    def can_hit(self, send: Send, /) -> bool:
        return send.is_delivered_at_once and not send.overtakes()

    def pacing(self) -> Pacing:
        return Delays(per_burst=1)

    def hit(self, send: Send, /) -> None:
        send.store_after_later_ones(_ANSWER_S)


@dataclass(frozen=True, slots=True, kw_only=True)
class LostAck(ProducerFault):
    """Store a message, and drop the answer."""

    kind: ClassVar[str] = "lost-ack"
    round: ClassVar[str] = "timeout"
    covered_by: ClassVar[str] = "error-after-store"
    category: ClassVar[Category] = Category.TIMEOUT
    advice: ClassVar[str] = (
        "A send can time out although the message is stored. Do not treat a timeout as a refusal: send again, and make "
        "the handler idempotent. A rollback does not take a message back, so send after the commit, from an outbox."
    )

    def can_hit(self, send: Send, /) -> bool:
        return not send.is_oneway

    def pacing(self) -> Pacing:
        return Failures()

    def hit(self, send: Send, /) -> None:
        send.store(send.drop_answer)


@dataclass(frozen=True, slots=True, kw_only=True)
class Busy(ProducerFault):
    """Refuse a send with SYSTEM_BUSY. Clients that retry this make three attempts.

    The first message is refused ``times`` times even if other sends come in between, so there can be more hits.
    """

    kind: ClassVar[str] = "busy"
    round: ClassVar[str] = "refusal"
    category: ClassVar[Category] = Category.REFUSAL
    advice: ClassVar[str] = (
        "An overloaded broker refuses sends, and clients give up after at most three attempts. Send again after a "
        "pause, or let the handler fail before it marks its message as done. If the message belongs to a database "
        "write, store both in one transaction and send it from there (an outbox)."
    )

    def trigger(self) -> Trigger:
        return replace(MessageFault.trigger(self), follows_first_message=True)

    def pacing(self) -> Pacing:
        return FailedCalls()

    def hit(self, send: Send, /) -> None:
        send.answer(ResponseCode.SYSTEM_BUSY, "[TIMEOUT_CLEAN_QUEUE]broker busy, start flow control for a while")


@dataclass(frozen=True, slots=True, kw_only=True)
class ErrorAfterStore(ProducerFault):
    """Store a message, but answer with SYSTEM_BUSY. The send fails as with ``lost-ack``, without the wait."""

    kind: ClassVar[str] = "error-after-store"
    round: ClassVar[str] = "timeout"
    category: ClassVar[Category] = Category.TIMEOUT
    advice: ClassVar[str] = (
        "A send can fail or time out although the message is stored. Send it again with the same business key, and "
        "make the handler idempotent. A rollback does not take a message back, so send after the commit, from an "
        "outbox."
    )

    def can_hit(self, send: Send, /) -> bool:
        return not send.is_oneway

    def pacing(self) -> Pacing:
        return FailedCalls()

    def hit(self, send: Send, /) -> None:
        remark = "[PC_SYNCHRONIZED]broker busy, start flow control for a while"
        if send.own_retries:
            send.answer(ResponseCode.SYSTEM_BUSY, remark)
        else:
            send.store(lambda _receipt: send.answer(ResponseCode.SYSTEM_BUSY, remark))


@dataclass(frozen=True, slots=True, kw_only=True)
class FlushTimeout(ProducerFault):
    """Answer a send with the status FLUSH_DISK_TIMEOUT. With ``lost``, the message is gone, as after a crash."""

    kind: ClassVar[str] = "flush-timeout"
    round: ClassVar[str] = "timeout"
    covered_by: ClassVar[str] = "error-after-store"
    category: ClassVar[Category] = Category.TIMEOUT
    code: ClassVar[int] = ResponseCode.FLUSH_DISK_TIMEOUT
    advice: ClassVar[str] = (
        "A broker with a slow disk answers FLUSH_DISK_TIMEOUT, and usually keeps the message. Send again unless the "
        "status is SEND_OK, and make the handler idempotent."
    )
    lost: bool = False

    def can_hit(self, send: Send, /) -> bool:
        return self.lost or not send.is_oneway

    def pacing(self) -> Pacing:
        return Failures()

    def hit(self, send: Send, /) -> None:
        if self.lost:
            send.answer_with_receipt(self.code)
        else:
            send.store(lambda answer: send.reply(answer.changed(code=int(self.code))))


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaTimeout(FlushTimeout):
    """Answer a send with the status FLUSH_SLAVE_TIMEOUT. With ``lost``, the message is gone, as after a failover."""

    kind: ClassVar[str] = "replica-timeout"
    round: ClassVar[str] = "loss"
    covered_by: ClassVar[str] = ""
    category: ClassVar[Category] = Category.REFUSAL
    code: ClassVar[int] = ResponseCode.FLUSH_SLAVE_TIMEOUT
    advice: ClassVar[str] = (
        "A master that cannot reach its replicas answers FLUSH_SLAVE_TIMEOUT, and a failover then loses the message. "
        "The Java and Go clients report no error. Send again unless the status is SEND_OK, or keep the message in an "
        "outbox table until then."
    )
    lost: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class RefuseSendBack(ConsumerFault):
    """Refuse a consumer's request to retry a message whose handler failed."""

    kind: ClassVar[str] = "refuse-send-back"
    round: ClassVar[str] = "loss"
    category: ClassVar[Category] = Category.RETRY
    subject: ClassVar[type[Exchange]] = SendBack
    needs: ClassVar[str] = "a handler that fails"
    advice: ClassVar[str] = (
        "A broker can refuse to take a failed message back, and the Go and C++ clients then drop it. Retry inside the "
        "handler, or use a client without this bug (docs/known-bugs.md)."
    )

    @classmethod
    def for_traffic(cls, traffic: Traffic) -> Self | None:
        return cls() if traffic.send_backs else None

    def pacing(self) -> Pacing:
        return EachMessage()

    def hit(self, send_back: SendBack, /) -> None:
        send_back.answer(ResponseCode.SERVICE_NOT_AVAILABLE, "service not available now")


@dataclass(frozen=True, slots=True, kw_only=True)
class LostCommit(ProducerFault):
    """Drop the commit of a transaction. A producer of the group gets a check-back a second later."""

    kind: ClassVar[str] = "lost-commit"
    round: ClassVar[str] = "order"
    category: ClassVar[Category] = Category.COMMIT
    subject: ClassVar[type[Exchange]] = EndTransaction
    decision: ClassVar[TransactionEnd] = TransactionEnd.COMMIT
    needs: ClassVar[str] = "a committed transaction"
    outlasts_block: ClassVar[bool] = True
    advice: ClassVar[str] = (
        "A commit is never acknowledged, so it can be lost. The broker then asks any producer of the group. Answer "
        "that check-back from your database, and answer UNKNOWN while the transaction is running."
    )

    @classmethod
    def for_traffic(cls, traffic: Traffic) -> Self | None:
        return cls() if traffic.committed_transactions else None

    def can_hit(self, end: EndTransaction, /) -> bool:
        if end.decision is not self.decision or end.half is None or end.answers_check:
            return False
        outlasts_tests = (end.half.immunity_s or 0) > 3
        return self.times is not None or not outlasts_tests

    def hit(self, end: EndTransaction, /) -> None:
        end.lose()


@dataclass(frozen=True, slots=True, kw_only=True)
class LostRollback(LostCommit):
    """Drop the rollback of a transaction. A producer of the group gets one check-back at once."""

    kind: ClassVar[str] = "lost-rollback"
    decision: ClassVar[TransactionEnd] = TransactionEnd.ROLLBACK
    needs: ClassVar[str] = "a transaction that is rolled back"
    advice: ClassVar[str] = (
        "A rollback is never acknowledged, so it can be lost. The broker then asks any producer of the group. Answer "
        "COMMIT only if your database shows that the transaction succeeded, not merely that it ran."
    )

    @classmethod
    def for_traffic(cls, traffic: Traffic) -> Self | None:
        return cls() if traffic.rolled_back_transactions else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Rebalance(ConsumerFault):
    """Right after a delivery, take a group's queues away for a moment. It then gets that delivery again."""

    kind: ClassVar[str] = "rebalance"
    round: ClassVar[str] = "duplicates"
    covered_by: ClassVar[str] = "redeliver"
    category: ClassVar[Category] = Category.DUPLICATE
    needs: ClassVar[str] = "a group that divides its queues, and a delivery"
    advice: ClassVar[str] = (
        "Queues move whenever a member joins or leaves. Deliveries pause, and uncommitted messages come again. Make "
        "the handler idempotent, and keep no state for a queue in memory."
    )
    stage: ClassVar[Stage] = Stage.ANSWER
    duplicates_take_s: ClassVar[float] = 2.4

    @classmethod
    def for_traffic(cls, traffic: Traffic) -> Self | None:
        return cls() if traffic.divides_queues else None

    def can_hit(self, delivery: Delivery, /) -> bool:
        return delivery.can_rebalance

    def pacing(self) -> Pacing:
        return EachParty()

    def hit(self, pull: Pull, /) -> None:
        pull.deliver_and_rebalance()


@dataclass(frozen=True, slots=True, kw_only=True)
class NoRoute(MessageFault):
    """Answer that a topic has no route. A client that already has one keeps it."""

    kind: ClassVar[str] = "no-route"
    round: ClassVar[str] = "refusal"
    covered_by: ClassVar[str] = "busy"
    category: ClassVar[Category] = Category.REFUSAL
    subject: ClassVar[type[Exchange]] = RouteQuery
    needs: ClassVar[str] = "a topic that is sent to, but not consumed"
    advice: ClassVar[str] = (
        "A restarted NameServer has no routes for up to 30 s. The first sends of a new producer fail, and a new "
        "consumer starts late. Send again after a pause."
    )
    times: int | None = 5
    """Enough to fail a send of every client: Go asks four times for each, and C++ five times."""

    @classmethod
    def for_traffic(cls, traffic: Traffic) -> Self | None:
        """Spare consumers: they ask again only after 30 s, which would fail the tests of a correct service."""
        return cls(topic=traffic.unconsumed_topics[0]) if traffic.unconsumed_topics else None

    def can_hit(self, query: RouteQuery, /) -> bool:
        return not query.topic.startswith(RETRY_PREFIX)

    def hit(self, query: RouteQuery, /) -> None:
        query.answer(ResponseCode.TOPIC_NOT_EXIST, f"No topic route info in name server for the topic: {query.topic}")


@dataclass(frozen=True, slots=True, kw_only=True)
class NoOffset(ConsumerFault):
    """Tell a group, once for each queue, that it has no stored offset. It asks when a member gets the queue."""

    kind: ClassVar[str] = "no-offset"
    round: ClassVar[str] = "order"
    category: ClassVar[Category] = Category.BACKLOG
    subject: ClassVar[type[Exchange]] = OffsetQuery
    needs_disposable: ClassVar[bool] = True
    needs: ClassVar[str] = "a message that is sent before its consumer starts"
    advice: ClassVar[str] = (
        "A new or renamed group has no stored offset. By default, it then skips the backlog, unless the topic is as "
        "new as in a test. Consume from the first offset, or start the consumer before anything is sent."
    )

    @classmethod
    def for_traffic(cls, traffic: Traffic) -> Self | None:
        return cls() if traffic.divides_queues else None

    def can_hit(self, query: OffsetQuery, /) -> bool:
        return not query.topic.startswith(RETRY_PREFIX) and not query.was_hidden

    def hit(self, query: OffsetQuery, /) -> None:
        query.hide_offset()

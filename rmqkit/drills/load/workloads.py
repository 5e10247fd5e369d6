"""The kinds of messages that a run sends and receives. Their rules are in ``drills/checks/workload_rules.py``."""

import logging
import math
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import ClassVar, Final

from rmqkit.client.broker import BrokerClient
from rmqkit.client.consumer import GroupConsumer
from rmqkit.client.message import DLQ_PREFIX, TIMER_DELAY, OutgoingMessage, retry_topic
from rmqkit.client.nameserver import Routes
from rmqkit.client.outcomes import Acknowledged, SendOutcome
from rmqkit.client.pop import INVISIBLE_S, PopConsumer
from rmqkit.client.protocol.messages import StoredMessage
from rmqkit.client.pull import read_queue
from rmqkit.client.records import send_record
from rmqkit.client.transactions import Decision, TransactionProducer
from rmqkit.client.transport.connect import ClientSecurity
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.clock import unix_s
from rmqkit.drills.load.clients import Member, Sender, SteadyConsumer, SteadyTraffic, open_built_in_sender
from rmqkit.drills.load.plan import SendPlan
from rmqkit.drills.load.recording import ReceivedRow, property_id, record_transaction, unique_key
from rmqkit.drivers import BUILT_IN, DRIVERS, GRPC, JAVA, NATIVE
from rmqkit.errors import NotSupportedError, RmqkitError, UsageError, WaitTimeoutError
from rmqkit.history import Cause, History, Outcome, SendRecord, WorkloadRecord
from rmqkit.settings import parse_duration
from rmqkit.waiting import Deadline, Pending, wait_until

logger = logging.getLogger(__name__)


QUEUES: Final = 8
ALL: Final = "all"
_MAX_DUE_S: Final = 600.0
"""A run does not wait for longer delays or check intervals. Its verdict is then INCONCLUSIVE."""
WORKLOADS: Final[dict[str, type[Workload]]] = {}


@dataclass
class Clients:
    """Opens the producers and consumers of workloads with the built-in client."""

    nameservers: Sequence[str]
    security: ClientSecurity
    name: str = BUILT_IN
    hidden_attempts: int = 1
    """How often the client may transmit a message if it does not report its attempts."""
    recovery_s: float = 0.0
    """How much later a message may come if the client has to find a new leader, or returned the message unseen."""
    id_of: Callable[[StoredMessage], str] = unique_key
    client: str = ""
    """The name and version of an official client."""

    def group_settings(self, _workload: Workload, /) -> dict[str, object]:
        """Return the settings of a consumer that this client takes from the brokers (SubscriptionGroupConfig)."""
        return {}

    def wait_receiving(self, *, timeout_s: float) -> None:
        """Wait until each consumer group receives messages, if its start does not show that."""

    def sender(self, workload: Workload) -> AbstractContextManager[Sender]:
        """Open the sender of one thread."""
        return open_built_in_sender(
            self.nameservers, SendPlan(batch=workload.batch), security=self.security, check_support=False
        )

    def transactions(
        self, workload: Workload, check: Callable[..., Decision]
    ) -> AbstractContextManager[TransactionProducer]:
        """Open a producer for all threads. ``check`` gets the id of each message that a broker asks about."""
        return TransactionProducer(
            self.nameservers,
            producer_group=workload.topic,
            check=lambda message: check(message.unique_key),
            topics=[workload.topic],
            security=self.security,
        )

    def member(self, workload: Workload) -> AbstractContextManager[Member]:
        """Open a member of the workload's consumer group."""
        return GroupConsumer(
            self.nameservers,
            workload.consumer_group,
            topics={workload.topic: "*"},
            max_reconsume_times=workload.max_retries,
            security=self.security,
        )


class Workload:
    """One kind of message, with a topic and a consumer group of its own. A subclass is registered by its ``name``.

    ``broker_config`` is the live configuration of a broker.
    """

    name: ClassVar[str]
    since: ClassVar[tuple[int, ...]] = ()
    """The first release that supports it."""
    drivers: ClassVar[tuple[str, ...]] = DRIVERS
    message_type: ClassVar[str] = ""
    batch: ClassVar[int] = 1
    max_retries: ClassVar[int] = 16
    needs_consumer: ClassVar[bool] = True
    config: ClassVar[Mapping[str, str]] = {}
    """Keys of broker.conf for a new cluster."""
    fast_config: ClassVar[Mapping[str, str]] = {}
    """Keys that shorten RocketMQ's intervals with fast timing. The verdict names them."""

    def __init_subclass__(cls) -> None:
        WORKLOADS[cls.name] = cls

    def __init__(self, prefix: str, *, clients: Clients, history: History, broker_config: Mapping[str, str]) -> None:
        self.topic = f"{prefix}_{self.name}"
        self.consumer_group = f"{self.topic}_group"
        self.clients = clients
        self.history = history
        self.broker_config = broker_config
        self._promised: set[str] = set()
        self._finished: set[str] = set()
        self.finished_s = -math.inf
        """When a handler last finished a new message, on the monotonic clock."""

    @classmethod
    def unsupported_reason(cls, version: tuple[int, ...], config: Mapping[str, str]) -> str:  # noqa: ARG003 - for subclasses
        """Return what the workload needs that such a broker lacks, or an empty string."""
        return f"RocketMQ {'.'.join(map(str, cls.since))} or later" if version < cls.since else ""

    @property
    def topics(self) -> dict[str, int]:
        """The topics that a run creates, reads back and deletes, each with its number of queues."""
        return {self.topic: QUEUES}

    @property
    def due_s(self) -> float:
        """How long a healthy broker may hold a message back."""
        return 0.0

    @property
    def wait_s(self) -> float:
        """:attr:`due_s` and the delays of the client. Unless it is 0, a run waits for :attr:`outstanding`."""
        return self.due_s + self.clients.recovery_s

    @property
    def outstanding(self) -> set[str]:
        """The ids of the messages whose handling has not finished yet."""
        return self._promised - self._finished

    def type_of(self, topic: str) -> str:
        """Return a topic's message type. Only the proxy needs one, and it keeps 5.3.2 from copying topics (#9804)."""
        return self.message_type if topic == self.topic and self.clients.name == GRPC else ""

    def running(self) -> AbstractContextManager[object]:
        """Open what the workload needs from its first send until the replicas are read."""
        return nullcontext()

    def prepare(self, message: OutgoingMessage) -> OutgoingMessage:
        """Turn a plain message into one of this kind."""
        return message

    @contextmanager
    def open_sender(self, name: str) -> Iterator[Sender]:
        """Open the sender of one thread, which records its sends under ``name``."""

        def send(messages: Sequence[OutgoingMessage]) -> list[SendOutcome]:
            prepared = [self.prepare(message) for message in messages]
            start_ns = time.monotonic_ns()
            outcomes = list(sender(prepared))
            for message, outcome in zip(prepared, outcomes, strict=True):
                level = message.delay_level
                delay_s = self._delay_s(level) if level else int(message.properties.get(TIMER_DELAY, 0))
                attempts = len(outcome.attempts) or self.clients.hidden_attempts
                extra = {"attempts": attempts, "sharding_key": message.sharding_key, "delay_ms": delay_s * 1000}
                self.history.add_send(send_record(outcome, self.topic, start_ns, time.monotonic_ns(), name, **extra))
                if isinstance(outcome, Acknowledged) and self.wait_s:
                    self._promised.add(message.message_id)
            return outcomes

        with self.clients.sender(self) as sender:
            yield send

    def open_member(self) -> AbstractContextManager[Member]:
        """Open a member of the consumer group."""
        return self.clients.member(self)

    def open_consumers(self, *, members: int, seed: int) -> SteadyConsumer:
        """Return the consumer group, which has not started yet."""
        return SteadyConsumer(
            self.clients.nameservers,
            topic=self.topic,
            queues=QUEUES * max(1, len(set(self.history.peers.values()))),
            history=self.history,
            open_consumer=self.open_member,
            id_of=self.clients.id_of,
            handle=self.handle,
            members=members,
            seed=f"{seed}/{self.name}",
        )

    def handle(self, _message: StoredMessage, row: ReceivedRow, /) -> ReceivedRow:
        """Handle a delivery, and return its record. If that says ``failed``, the message is sent back."""
        if self.wait_s and row.message_id not in self._finished:
            self._finished.add(row.message_id)
            self.finished_s = time.monotonic()
        return row

    def _delay_s(self, level: int) -> int:
        delay = self.broker_config["messageDelayLevel"].split()[:level][-1]
        return int(parse_duration(delay))


def _number(message_id: str) -> int:
    """Return how many messages the same thread sent before this one; 0 for a message of another producer."""
    last = message_id.rpartition("-")[2]
    return int(last) if last.isdecimal() else 0


class Plain(Workload):
    """Single messages. None may be lost or stored twice."""

    name = "plain"
    needs_consumer = False


class Batch(Plain):
    """Several messages in each request, with the rules of plain messages."""

    name = "batch"
    drivers = (BUILT_IN, JAVA)
    since = (4, 8, 0)
    batch = 4

    @classmethod
    def unsupported_reason(cls, version: tuple[int, ...], config: Mapping[str, str]) -> str:
        """Only DLedger mode lacked batches (rocketmq #1304)."""
        return super().unsupported_reason(version, config) if config.get("enableDLegerCommitLog") == "true" else ""


class Ordered(Workload):
    """Messages with sharding keys. Rule: ``out-of-order``."""

    name = "ordered"
    message_type = "FIFO"

    def prepare(self, message: OutgoingMessage) -> OutgoingMessage:
        """Send four messages in a row with each key. The keys reach all queues of several groups."""
        return replace(message, sharding_key=f"key-{_number(message.message_id) // 4 * 7 % 100}")


class Delayed(Workload):
    """Messages with the first two delay levels. Rules: ``delayed-lost`` and ``delayed-early``."""

    name = "delayed"
    drivers = (BUILT_IN, JAVA, NATIVE)
    message_type = "DELAY"

    @property
    def due_s(self) -> float:
        return max(1, self._delay_s(1), self._delay_s(2))

    def prepare(self, message: OutgoingMessage) -> OutgoingMessage:
        return replace(message, delay_level=1 + _number(message.message_id) % 2)


class Timer(Workload):
    """Messages in the timer wheel for one to five seconds, with the rules of delayed messages."""

    name = "timer"
    since = (5, 0, 0)
    message_type = "DELAY"
    # RocketMQ's defaults. Other test clusters change them to save CPU time.
    config: ClassVar = {"timerWheelEnable": "true", "timerFlushIntervalMs": "1000"}
    due_s = 5

    @classmethod
    def unsupported_reason(cls, version: tuple[int, ...], config: Mapping[str, str]) -> str:
        is_off = config.get("timerWheelEnable") == "false"
        return super().unsupported_reason(version, config) or ("timerWheelEnable=true" if is_off else "")

    def prepare(self, message: OutgoingMessage) -> OutgoingMessage:
        return replace(message, properties={TIMER_DELAY: str(1 + _number(message.message_id) % self.due_s)})


class Transaction(Workload):
    """Three commits for each rollback. The broker has to ask for every fifth decision.

    Rules: ``transaction-unresolved``, ``uncommitted-delivered`` and ``phantom``.
    """

    name = "transaction"
    drivers = (BUILT_IN, JAVA, GRPC)
    message_type = "TRANSACTION"
    # All are scaled alike. Otherwise, 5.x checks transactions whose commits it has not written down yet, and brokers
    # give a transaction up during a fault.
    fast_config: ClassVar = {
        "transactionCheckInterval": "5000",
        "transactionOpBatchInterval": "250",
        "transactionCheckMax": "180",
    }

    @classmethod
    def unsupported_reason(cls, version: tuple[int, ...], config: Mapping[str, str]) -> str:  # noqa: ARG003
        return "rejectTransactionMessage=false" if config.get("rejectTransactionMessage") == "true" else ""

    @property
    def due_s(self) -> float:
        """Two checks, because the first may come before the producer has found a new leader."""
        config = self.broker_config
        return (int(config["transactionTimeOut"]) + 2 * int(config["transactionCheckInterval"])) / 1000

    @contextmanager
    def running(self) -> Iterator[None]:
        self._decisions: dict[str, Decision] = {}  # stands for the service's database
        with self.clients.transactions(self, self._check) as self._producer:
            yield

    @contextmanager
    def open_sender(self, name: str) -> Iterator[Sender]:
        yield partial(map, partial(self._send, name))

    def _send(self, sender: str, message: OutgoingMessage) -> SendOutcome:
        start_ns = time.monotonic_ns()
        result = self._producer.send(message, self._decide)
        record_transaction(self.history, result, topic=self.topic, start_ns=start_ns, sender=sender)
        return result.half

    @staticmethod
    def decisions_of(message_id: str) -> tuple[Decision, Decision]:
        """Return what a message's local transaction reports at first, and its final result."""
        final = Decision.ROLLBACK if _number(message_id) % 4 == 3 else Decision.COMMIT
        first = Decision.UNKNOWN if _number(message_id) % 5 == 1 else final
        return first, final

    def _decide(self, message: OutgoingMessage) -> Decision:
        key = message.message_id
        first, final = self.decisions_of(message.message_id)
        decision = self._decisions.setdefault(key, final)
        is_withheld = first is Decision.UNKNOWN
        if decision is Decision.COMMIT or is_withheld:
            self._promised.add(key)
        if decision is Decision.COMMIT and is_withheld:
            self._record(key, Outcome.REFUSED, "not sent: the broker has to ask")
        return Decision.UNKNOWN if is_withheld else decision

    def _check(self, key: str, answer: Decision = Decision.ROLLBACK, at_ns: int = 0) -> Decision:
        """Answer a broker. If the half message was not acknowledged, its local transaction never runs.

        An official client has answered by itself, and reports its ``answer``.
        """
        decision = self._decisions.setdefault(key, answer)
        self._record(key, Outcome.UNKNOWN, "check-back", at_ns, Cause.CHECK_BACK)
        if decision is Decision.ROLLBACK:
            self._finished.add(key)
        return decision

    def _record(self, key: str, outcome: Outcome, reason: str, at_ns: int = 0, cause: Cause = Cause.OTHER) -> None:
        now_ns = at_ns or time.monotonic_ns()
        step = self._decisions[key].name.lower()
        self.history.add_send(
            SendRecord(key, self.topic, now_ns, now_ns, outcome, -1, -1, "", reason, transaction=step, cause=cause)
        )


class Retry(Workload):
    """Of four messages, one fails once, and one always. Rules: ``retry-lost`` and ``dead-letter-early``."""

    name = "retry"
    max_retries = 2
    fast_config: ClassVar = {"messageDelayLevel": "1s 2s 3s 4s"}

    @property
    def topics(self) -> dict[str, int]:
        """A dead-letter topic that an older broker creates by itself cannot be read."""
        return {self.topic: QUEUES, retry_topic(self.consumer_group): 1, DLQ_PREFIX + self.consumer_group: 1}

    @property
    def due_s(self) -> float:
        """The first retry has delay level 3."""
        return max(1, sum(self._delay_s(3 + retry) for retry in range(self.max_retries)))

    @property
    def outstanding(self) -> set[str]:
        """A message is also finished when a master has it as a dead letter."""
        topic = DLQ_PREFIX + self.consumer_group
        if super().outstanding:
            with suppress(RmqkitError), ChannelPool(security=self.clients.security) as pool:
                brokers = Routes(pool, self.clients.nameservers).refresh(topic).brokers
                for master in filter(None, (broker.master for broker in brokers)):
                    self._finished.update(map(property_id, read_queue(pool, master, topic=topic, queue_id=0)))
        return super().outstanding

    def handle(self, message: StoredMessage, row: ReceivedRow, /) -> ReceivedRow:
        row = row._replace(retries=message.reconsume_times)
        planned_failures = (0, 1, 0, math.inf)[_number(row.message_id) % 4]
        if row.retries >= planned_failures:
            return super().handle(message, row)
        self._promised.add(row.message_id)
        return row._replace(failed=True)


class Pop(Workload):
    """Consumers in POP mode, which leave every fourth message unacknowledged once. Rule: ``retry-lost``."""

    name = "pop"
    drivers = (BUILT_IN, GRPC)
    config = Timer.config
    due_s = INVISIBLE_S + 10  # reviveScanTime

    @classmethod
    def unsupported_reason(cls, version: tuple[int, ...], config: Mapping[str, str]) -> str:
        """A broker keeps track of unacknowledged messages with timer messages."""
        return Timer.unsupported_reason(version, config)

    def open_member(self) -> AbstractContextManager[Member]:
        clients = self.clients
        if clients.name != BUILT_IN:
            return clients.member(self)
        return PopConsumer(clients.nameservers, self.consumer_group, topic=self.topic, security=clients.security)

    def handle(self, message: StoredMessage, row: ReceivedRow, /) -> ReceivedRow:
        if _number(row.message_id) % 4 != 1:
            return super().handle(message, row)
        if message.reconsume_times:  # only the first retry was asked for
            return super().handle(message, row._replace(retries=1))
        self._promised.add(row.message_id)
        return row._replace(failed=True)


def parse_workloads(names: str) -> list[type[Workload]]:
    """Return the workloads in a comma-separated list, or ``all``. Raises UsageError for an unknown name."""
    chosen = dict.fromkeys(WORKLOADS if names == ALL else map(str.strip, names.split(",")))
    for name in chosen:
        if name not in WORKLOADS:
            hint = f"choose from {', '.join(WORKLOADS)}; or use {ALL} alone"
            raise UsageError(f"there is no workload {name!r}", hint=hint)
    return [WORKLOADS[name] for name in chosen]


def supported_workloads(
    names: str,
    version: tuple[int, ...],
    config: Mapping[str, str],
    *,
    driver: str = BUILT_IN,
) -> list[type[Workload]]:
    """Return the workloads for such a broker. ``all`` leaves out unsupported ones; a named one is an error."""
    needs = Pop.unsupported_reason(version, config)
    if driver == GRPC and needs:
        raise NotSupportedError(f"the grpc driver needs {needs}")
    supported = []
    for kind in parse_workloads(names):
        other_driver = "" if driver in kind.drivers else f"--driver {' or '.join(kind.drivers)}"
        needs = other_driver or kind.unsupported_reason(version, config)
        if not needs:
            supported.append(kind)
        elif names == ALL:
            logger.warning("the workload %s is left out: it needs %s", kind.name, needs)
        else:
            raise NotSupportedError(f"the workload {kind.name} needs {needs}")
    return supported


class Workloads:
    """The clients of several workloads. ``timeout_s`` limits each wait."""

    def __init__(self, workloads: Sequence[Workload], *, timeout_s: float) -> None:
        self.workloads = workloads
        self.clients = workloads[0].clients
        self.topics = [topic for workload in workloads for topic in workload.topics]
        self._timeout_s = timeout_s
        self._senders: list[SteadyTraffic] = []
        self._consumers: list[SteadyConsumer] = []

    @contextmanager
    def running(self, *, members: int, seed: int) -> Iterator[None]:
        """Run everything but the senders. Each consumer group has up to ``members`` members, which may be 0."""
        with ExitStack() as stack:
            for workload in self.workloads:
                shortened = sorted(workload.fast_config.items() & workload.broker_config.items())
                record = WorkloadRecord(
                    workload.name,
                    topic=workload.topic,
                    overdue_ns=int((workload.wait_s + self._timeout_s / 2) * 1e9),
                    max_retries=workload.max_retries,
                    shortened=", ".join(map("=".join, shortened)),
                    client=workload.clients.client,
                    driver=workload.clients.name,
                )
                workload.history.workloads.append(record)
                stack.enter_context(workload.running())
                if members:
                    self._consumers.append(stack.enter_context(workload.open_consumers(members=members, seed=seed)))
            yield

    @contextmanager
    def sending(self, *, rate: float, threads: int) -> Iterator[None]:
        """Send during the block, then until every client is served again, so that the length of every outage is known.

        The workloads share ``rate`` and ``threads``.
        """
        with ExitStack() as stack:
            for workload in self.workloads:
                traffic = SteadyTraffic(
                    workload.clients.nameservers,
                    topic=workload.topic,
                    history=workload.history,
                    threads=math.ceil(threads / len(self.workloads)),
                    rate=rate / len(self.workloads),
                    batch=workload.batch,
                    open_sender=partial(self._open_sender, workload),
                )
                self._senders.append(stack.enter_context(traffic))
            try:
                yield
                deadline = Deadline.after(self._timeout_s)
                if not all(sender.wait_all_served(timeout_s=max(deadline.left_s, 1)) for sender in self._senders):
                    logger.info("some clients are still not served after %g s", self._timeout_s)
            finally:
                for sender in self._senders:
                    sender.stop()

    def _open_sender(self, workload: Workload, number: int) -> AbstractContextManager[Sender]:
        prefix = f"{workload.name}-" if len(self.workloads) > 1 else ""
        return workload.open_sender(f"{workload.clients.name}/{prefix}{number}")

    @property
    def acknowledged(self) -> int:
        """How many sends have been acknowledged so far."""
        return sum(sender.acknowledged for sender in self._senders)

    def wait_acknowledged(self, count: int, *, timeout_s: float) -> None:
        """Wait until each workload has its share of ``count`` further acknowledgements. Raises WaitTimeoutError."""
        goals = [sender.acknowledged + math.ceil(count / len(self._senders)) for sender in self._senders]
        for sender, goal in zip(self._senders, goals, strict=True):
            sender.wait_acknowledged(goal - sender.acknowledged, timeout_s=timeout_s)

    def wait_stored_in(self, groups: Collection[str], nameservers: Sequence[str]) -> None:
        """Wait until each of several broker groups has a new message of each workload. The verdict reports a timeout.

        This asks the masters, because some clients do not say where a message went.
        """
        if len(groups) < 2:
            return
        since_ms = unix_s() * 1000
        missing = {(item.topic, group) for item in self.workloads for group in groups}

        def has_new_message(topic: str, group: str) -> bool:
            with suppress(RmqkitError):
                brokers = Routes(pool, nameservers).refresh(topic).brokers
                return any(
                    message.born_ms >= since_ms
                    for master in (broker.master for broker in brokers if broker.name == group and broker.master)
                    for queue, offsets in BrokerClient(pool, master).topic_stats(topic).items()
                    for message in read_queue(pool, master, topic=topic, queue_id=queue, start=offsets.max_offset - 1)
                )
            return False

        def probe() -> bool | Pending:
            missing.difference_update([pair for pair in missing if has_new_message(*pair)])
            return not missing or Pending(str(missing))

        with suppress(WaitTimeoutError), ChannelPool(security=self.clients.security) as pool:
            wait_until(probe, label="every group has new messages", timeout_s=self._timeout_s, interval_s=0.5)
            for sender in self._senders:  # a message can be read before its acknowledgement arrives
                sender.wait_all_served(timeout_s=self._timeout_s)

    def run_for(self, seconds: float) -> None:
        """Let the traffic run for ``seconds``. Raises the first error of a thread."""
        for sender in self._senders:
            sender.run_for(seconds / len(self._senders))

    def settle(self) -> None:
        """Wait for delays, retries and the checks of transactions. The verdict reports what is still missing then."""

        def probe() -> bool | Pending:
            outstanding = {workload.name: workload.outstanding for workload in self.workloads}
            counts = [f"{name} {len(ids)}" for name, ids in outstanding.items() if ids]
            has_failed = any(consumer.threads.failure for consumer in self._consumers)  # drain raises it
            return not counts or has_failed or Pending(", ".join(counts))

        for _ in range(2):
            waiting = [workload for workload in self.workloads if self._consumers and workload.outstanding]
            if not waiting:
                return
            limit_s = min(max(workload.wait_s for workload in waiting), _MAX_DUE_S) + self._timeout_s
            logger.info("waiting up to %g s for the messages that the brokers hold back", limit_s)
            try:
                wait_until(probe, label="every message has arrived", timeout_s=limit_s, interval_s=1)
            except WaitTimeoutError as error:
                logger.info("messages that did not arrive: %s", error.last_seen)
            # An official client may be stuck for minutes. If it has only just come back, its retries are not due yet.
            if all(time.monotonic() - item.finished_s >= item.clients.recovery_s for item in waiting):
                return

    def drain(self) -> None:
        """Wait until the consumer groups have received every message that is now in their queues."""
        since_s = time.monotonic()
        deadline = Deadline.after(self._timeout_s)
        for consumer in self._consumers:
            if not consumer.drain(timeout_s=max(deadline.left_s, 1), since_s=since_s):
                logger.info("%s did not receive everything in time", consumer.consumer_group)

"""Record a run in the history: sends, deliveries, committed offsets, and the messages of every replica."""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from enum import IntEnum
from functools import cache, partial
from itertools import chain
from typing import Any, Final, NamedTuple

from rmqkit.client.broker import BrokerClient
from rmqkit.client.nameserver import Routes
from rmqkit.client.outcomes import Acknowledged, Refused, SendOutcome
from rmqkit.client.protocol.bodies import QueueRange
from rmqkit.client.protocol.messages import StoredMessage
from rmqkit.client.pull import OffsetGap, read_queue, retry_until_copied
from rmqkit.client.records import send_record
from rmqkit.client.transactions import CheckBack, Decision, TransactionOutcome
from rmqkit.client.transport.connect import NO_SECURITY, ClientSecurity
from rmqkit.client.transport.pool import ChannelPool, Requester
from rmqkit.cluster.samples import Sampler
from rmqkit.drills.load.plan import ReceivePlan
from rmqkit.drivers import message_id_of
from rmqkit.errors import RmqkitError, WaitTimeoutError, error_summary
from rmqkit.history import (
    COMMIT,
    HALF,
    ROLLBACK,
    History,
    OffsetRecord,
    Outcome,
    RangeRecord,
    ReadRecord,
    ReceiveRecord,
    SendRecord,
)
from rmqkit.waiting import Deadline, Pending, wait_until


class SendStatus(IntEnum):
    """How a send ended: one of the three outcomes, with answers that mean "busy" kept apart.

    FLOW_CONTROL counts as refused. UNKNOWN_BUSY counts as unknown, because 4.x gives the same answer for messages that
    it may have stored.
    """

    ACKNOWLEDGED = 0
    REFUSED = 1
    UNKNOWN = 2
    FLOW_CONTROL = 3
    UNKNOWN_BUSY = 4


def classify_send(outcome: SendOutcome) -> SendStatus:
    """Return how a send ended. :func:`~rmqkit.client.outcomes.is_flow_control` identifies flow control."""
    if isinstance(outcome, Acknowledged):
        return SendStatus.ACKNOWLEDGED
    if isinstance(outcome, Refused):
        return SendStatus.FLOW_CONTROL if outcome.is_flow_control else SendStatus.REFUSED
    return SendStatus.UNKNOWN_BUSY if outcome.is_flow_control else SendStatus.UNKNOWN


class SendRow(NamedTuple):
    """One finished send of a load. Times are in monotonic ns; ``due_ns`` is when it should have begun."""

    worker: int
    message_id: str
    due_ns: int
    start_ns: int
    end_ns: int
    status: SendStatus
    outcome: SendOutcome


class ReceivedRow(NamedTuple):
    """One message that a consumer received. ``at_ns`` is when the consumer got it, on the monotonic clock."""

    message_id: str
    member: int
    queue: int
    offset: int
    at_ns: int
    retried: bool = False
    retries: int = 0
    failed: bool = False


def record_received(history: History, plan: ReceivePlan, rows: Sequence[ReceivedRow]) -> None:
    """Append received messages to the history."""
    for row in rows:
        # A message redelivered from the retry topic is not at the place where it was first stored.
        queue, offset = (-1, -1) if row.retried else (row.queue, row.offset)
        consumer = f"{plan.consumer_group}/{row.member}"
        history.add_receive(
            ReceiveRecord(consumer, row.message_id, plan.topic, queue, offset, row.at_ns, row.retries, row.failed)
        )


_STEPS: Final = {Decision.COMMIT: COMMIT, Decision.ROLLBACK: ROLLBACK}


def record_transaction(
    history: History, result: TransactionOutcome, *, topic: str, start_ns: int, sender: str = ""
) -> None:
    """Record a transactional send that has just ended: its half message, and its commit or rollback if there was one.

    ``start_ns`` is the value of ``time.monotonic_ns()`` before the send.
    """
    end_ns = time.monotonic_ns()

    def record(send: SendOutcome, **fields: Any) -> SendRecord:
        # The receipt of a half message names a place in an internal topic.
        return replace(send_record(send, topic, start_ns, end_ns, sender, **fields), queue=-1, offset=-1)

    history.add_send(record(result.half, transaction=HALF, attempts=max(1, len(result.half.attempts))))
    if result.decision in _STEPS:
        step = record(result.outcome, transaction=_STEPS[result.decision], attempts=0)
        # If the broker confirmed a rollback, the message counts as refused, but the rollback itself was acknowledged.
        history.add_send(replace(step, outcome=Outcome.ACKNOWLEDGED) if step.outcome is Outcome.REFUSED else step)


def record_check_backs(history: History, checks: Iterable[CheckBack]) -> None:
    """Record the commits and rollbacks that answered checks. Their outcome is unknown: no broker confirms them."""
    for check in checks:
        if check.decision in _STEPS:
            fields = (history.start_ns, check.end_ns, Outcome.UNKNOWN, -1, -1, check.address, "")
            history.add_send(SendRecord(check.message_id, check.topic, *fields, transaction=_STEPS[check.decision]))


SAMPLE_INTERVAL_S = 1.0
_SAMPLE_TIMEOUT_S = 2.0


def sample_offsets(
    pool: Requester, leader: str, consumer_group: str, *, topic: str, history: History, group: str = ""
) -> Mapping[int, int]:
    """Record and return the offsets that ``consumer_group`` has committed for ``topic`` at the master ``leader``.

    Ask masters only: a follower's copy may be ten seconds old (SlaveSynchronize). Raises the same errors as
    BrokerClient. ``group`` is the master's broker group; by default, the history knows it.
    """
    asked_ns = time.monotonic_ns()
    committed = BrokerClient(pool, leader).consumer_offsets().get((topic, consumer_group), {})
    answered_ns = time.monotonic_ns()
    group = group or history.peers.get(leader, "")
    for queue, offset in committed.items():
        history.add_offset(
            OffsetRecord(consumer_group, topic, queue, offset, asked_ns, answered_ns, broker_group=group)
        )
    return committed


class CommittedOffsets(Sampler):
    """Records a group's committed offsets while the block runs, as reported by the masters of a topic.

    They are asked every ``interval_s`` seconds, and once at the end. A broker must itself be configured as master: a
    NameServer may name one that is not (rocketmq #1464), and a follower's offsets are outdated. Nothing is recorded
    while no master answers.
    """

    def __init__(
        self,
        nameservers: Sequence[str],
        consumer_group: str,
        *,
        topic: str,
        history: History,
        interval_s: float = SAMPLE_INTERVAL_S,
        security: ClientSecurity = NO_SECURITY,
    ) -> None:
        super().__init__(security, interval_s=interval_s)
        self._nameservers = nameservers
        self._consumer_group = consumer_group
        self._topic = topic
        self._history = history

    def sample(self, pool: ChannelPool) -> None:
        try:
            brokers = Routes(pool, self._nameservers, timeout_s=_SAMPLE_TIMEOUT_S).refresh(self._topic).brokers
        except RmqkitError:
            return
        record = partial(sample_offsets, pool, topic=self._topic, history=self._history)
        for broker in brokers:
            with suppress(RmqkitError):
                if broker.master and BrokerClient(pool, broker.master, timeout_s=_SAMPLE_TIMEOUT_S).leads():
                    record(broker.master, self._consumer_group, group=broker.name)


READ_TIMEOUT_S: Final = 20.0
"""A broker that has just started on a busy machine took longer than five seconds. A timeout prevents a verdict."""
CATCH_UP_TIMEOUT_S: Final = 3.0
"""How long a replica may take to catch up with the others before it is read."""


def unique_key(message: StoredMessage) -> str:
    """Return UNIQ_KEY, which holds rmqkit's message id if the built-in or the Java client sent the message."""
    return message.unique_key


def property_id(message: StoredMessage) -> str:
    """Return rmqkit's message id, whichever client sent the message."""
    return message_id_of(message.properties)


def read_back(
    pool: ChannelPool,
    replicas: Mapping[str, str],
    *,
    topic: str,
    history: History,
    id_of: Callable[[StoredMessage], str] = property_id,
    deadline: Deadline | None = None,
) -> dict[str, str]:
    """Read ``topic`` from each replica (name to address). Returns the reason for each one that was not read completely.

    Each replica is asked directly. From 5.0 on, a follower serves pulls only with ``slaveReadEnable=true``, which
    rmqkit's own clusters set (PullMessageProcessor.rejectRequest). If a replica returns no message for an offset in its
    range, the history has no message of that replica there; if it returns bytes that cannot be decoded, the history has
    a damaged message without an id. The first offset of each queue is recorded, too, and where the commit log begins:
    messages that a broker deleted by its retention rules are not lost.

    ``id_of`` returns a message's id as it is recorded in the history's sends. The default fits every driver.

    This reads every queue that the replica has or that an acknowledged send went to. So a replica that lacks such a
    queue counts as not read to its end, rather than as empty. Nothing more is read after ``deadline``. If a
    topic is read from a replica more than once, the verdict requires its messages in the last reading.
    """
    errors: dict[str, str] = {}
    ends_by_group: dict[str | None, dict[int, int]] = {}
    queues_sent_to = cache(history.sent_to)
    for name, address in replicas.items():
        group = history.peers.get(address)
        sent_to = queues_sent_to(group).get(topic, set())
        try:
            if group not in ends_by_group:
                peers = [other for other in replicas.values() if history.peers.get(other) == group]
                ends_by_group[group] = _end_offsets(pool, peers, topic, deadline)
            end_offsets = ends_by_group[group]
            broker = BrokerClient(pool, address, timeout_s=READ_TIMEOUT_S)
            ranges = _record_ranges(name, broker, topic, history, end_offsets, deadline=deadline)
            gaps: list[OffsetGap] = []
            missing: list[OffsetGap] = []
            read = partial(read_queue, pool, address, topic=topic, timeout_s=READ_TIMEOUT_S)
            queues = (read(queue_id=queue, on_gap=gaps.append) for queue in sorted(sent_to | ranges.keys()))
            # Gaps are read again afterwards: a message is only missing if it is not there the second time either.
            rereads = (read(queue_id=gap.queue_id, start=gap.start, end=gap.end, on_gap=missing.append) for gap in gaps)
            for messages in chain(queues, rereads):
                _check_time(deadline)
                for message in messages:
                    place = message.topic, message.queue_id, message.queue_offset
                    history.add_read(ReadRecord(name, id_of(message), *place, message.body_is_intact))
                    end_offsets[message.queue_id] = max(end_offsets.get(message.queue_id, 0), message.queue_offset + 1)
                    _check_time(deadline)
            for gap in missing:
                if gap.damage:
                    history.add_read(ReadRecord(name, "", topic, gap.queue_id, gap.start, intact=False))
            _record_deleted(ranges, broker, topic, history)
            with_gaps = ranges.keys() & {gap.queue_id for gap in missing}
            if with_gaps:
                _record_still_listed([ranges[queue] for queue in sorted(with_gaps)], broker, read, history)
        except RmqkitError as error:
            errors[name] = error_summary(error)
        except BaseException:  # such as Ctrl-C or a test's time limit: the unread messages must not count as lost
            history.incomplete = "reading the replicas was interrupted"
            raise
        history.add_read_end(
            name, reached_end=name not in errors, reason=errors.get(name, ""), address=address, topic=topic
        )
    return errors


def _end_offsets(pool: ChannelPool, addresses: Iterable[str], topic: str, deadline: Deadline | None) -> dict[int, int]:
    """Return the highest end of each queue, so that a follower can catch up even if it is read before its leader."""
    ends: dict[int, int] = {}
    for address in addresses:
        with suppress(RmqkitError):  # reported when the replica is read
            _check_time(deadline)
            for queue, offsets in BrokerClient(pool, address, timeout_s=CATCH_UP_TIMEOUT_S).topic_stats(topic).items():
                ends[queue] = max(ends.get(queue, 0), offsets.max_offset)
    return ends


def _check_time(deadline: Deadline | None) -> None:
    if deadline is not None and deadline.passed:
        raise RmqkitError("the read-back ran out of time")


def _record_ranges(
    replica: str,
    broker: BrokerClient,
    topic: str,
    history: History,
    end_offsets: Mapping[int, int],
    *,
    deadline: Deadline | None,
) -> dict[int, RangeRecord]:
    """Record and return the offsets that the replica still has, by queue.

    First wait up to :data:`CATCH_UP_TIMEOUT_S` for the replica to catch up with ``end_offsets``, the queues' ends on
    the others. If no further message arrives, followers show the last one a second later than their leader
    (DLedgerEntryPusher.doCommit).
    """
    asked_ns = 0
    ranges = dict[int, QueueRange]()

    def caught_up() -> bool | Pending:
        nonlocal asked_ns, ranges
        asked_ns = time.monotonic_ns()
        ranges = dict(retry_until_copied(lambda: broker.topic_stats(topic)))
        lagging = [queue for queue, end in end_offsets.items() if queue not in ranges or ranges[queue].max_offset < end]
        return Pending(f"queues {lagging}") if lagging else True

    wait_s = CATCH_UP_TIMEOUT_S if deadline is None else min(CATCH_UP_TIMEOUT_S, deadline.left_s)
    with suppress(WaitTimeoutError):  # the verdict judges any missing messages
        wait_until(caught_up, label=f"{replica} has caught up with the other replicas", timeout_s=wait_s)
    records = {}
    empty = RangeRecord(replica, topic, 0, 0, 0, asked_ns, _log_start(broker, ranges), history.read_count)
    for queue, offsets in ranges.items():
        first = max(offsets.min_offset, 0)
        records[queue] = replace(empty, queue=queue, first=first, end=max(offsets.max_offset, first))
        history.add_range(records[queue])
    if not records:  # without a range, the verdict would assume that the replica was never asked for this topic
        history.add_range(empty)
    return records


def _log_start(broker: BrokerClient, ranges: Mapping[int, QueueRange]) -> int:
    """Return where the commit log begins, or 0 if no queue lacks its beginning.

    Ask for ``ranges`` first: a broker deletes log files before it shortens its queues (DefaultMessageStore).
    """
    if all(offsets.min_offset <= 0 for offsets in ranges.values()):
        return 0
    return max(broker.runtime_info().min_position, 0)


def _record_deleted(ranges: Mapping[int, RangeRecord], broker: BrokerClient, topic: str, history: History) -> None:
    """Record the offsets that the replica deleted during the read, which may take minutes."""
    with suppress(RmqkitError):  # the replica has been read anyway
        now = retry_until_copied(lambda: broker.topic_stats(topic))
        log_start = _log_start(broker, now)
        for queue, offsets in now.items():
            if queue in ranges and (first := offsets.min_offset) > ranges[queue].first:
                end = max(ranges[queue].end, first)
                history.add_range(replace(ranges[queue], first=first, end=end, log_start=log_start))


def _record_still_listed(
    ranges: Sequence[RangeRecord], broker: BrokerClient, read: Callable[..., Iterator[StoredMessage]], history: History
) -> None:
    """Record where queues really begin if they still list messages whose log files were deleted.

    DLedger deletes files within a second, but a broker shortens its queues only every 10 s, and not in its first minute
    (DefaultMessageStore.cleanFilesPeriodically).
    """
    if broker.runtime_info().min_position <= 0:
        return
    for listed in ranges:
        oldest = next(read(queue_id=listed.queue, end=listed.end, on_gap=lambda _gap: None), None)
        first = listed.end if oldest is None else min(oldest.queue_offset, listed.end)
        if first > listed.first:
            history.add_range(replace(listed, first=first, log_start=broker.runtime_info().min_position))

"""The threads that send and receive messages, for every driver: a load's workers and a test's steady traffic."""

import math
import random
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, NamedTuple, Protocol, Self

from rmqkit.client.consumer import GroupConsumer, QueueLag
from rmqkit.client.message import MessageQueue, OutgoingMessage
from rmqkit.client.outcomes import Acknowledged, SendOutcome
from rmqkit.client.producer import Producer
from rmqkit.client.protocol.messages import StoredMessage
from rmqkit.client.records import send_record
from rmqkit.client.transport.connect import NO_SECURITY, ClientSecurity, parse_nameservers
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.drills.load.plan import END_TOLERANCE_S, Backoff, Pacer, ReceivePlan, SendPlan
from rmqkit.drills.load.recording import ReceivedRow, SendRow, SendStatus, classify_send, record_received, unique_key
from rmqkit.drivers import BUILT_IN
from rmqkit.errors import NotFoundError, RmqkitError, UsageError, WaitTimeoutError, error_summary
from rmqkit.history import History
from rmqkit.resources import Closing
from rmqkit.waiting import Deadline, Pending, ThreadGroup


def _take_all[T](rows: list[T]) -> list[T]:
    """Remove and return the rows of a list to which other threads append."""
    batch = rows[:]
    del rows[: len(batch)]
    return batch


# -- Receiving


POLL_TIMEOUT_S = 0.2
LAG_INTERVAL_S = 1.0
_RETRY_DELAY_S = 0.2
_JOIN_TIMEOUT_S = 30.0
_AWAY_S = (1.0, 6.0)
_STAY_S = (4.0, 15.0)


class Member(Protocol):
    """A member of a consumer group, with these methods of :class:`~rmqkit.client.consumer.GroupConsumer`."""

    @property
    def assignment(self) -> Sequence[MessageQueue]: ...
    def poll(self, timeout_s: float) -> Sequence[Any]: ...
    def send_back(self, message: Any) -> None: ...
    def lag(self) -> Sequence[QueueLag]: ...


OpenConsumer = Callable[[], AbstractContextManager[Member]]
Handler = Callable[[StoredMessage, ReceivedRow], ReceivedRow]


class _MemberView(NamedTuple):
    """A group member's view: its number of queues, and the lag of every queue by ``broker/queue``."""

    queues: int
    lag: Mapping[str, int]
    asked_s: float
    retries: int = 0


class Consumers:
    """The members of a load's consumer group; use it with ``with``. On exit each member commits once more and ends.

    ``record`` is called with the messages of each poll, by the member's thread. Without it, :meth:`take` returns them.
    ``open_consumer`` replaces the built-in client. If ``handle`` marks a row as failed, its message is sent back.
    With a ``seed``, all members but the first keep leaving and joining.
    """

    def __init__(
        self,
        plan: ReceivePlan,
        nameservers: Sequence[str],
        *,
        security: ClientSecurity = NO_SECURITY,
        id_of: Callable[[StoredMessage], str] = unique_key,
        record: Callable[[list[ReceivedRow]], None] | None = None,
        open_consumer: OpenConsumer | None = None,
        handle: Handler = lambda _message, row: row,
        seed: str = "",
    ) -> None:
        self.plan = plan
        self._handle = handle
        self._seed = seed
        self._open_consumer = open_consumer or partial(
            GroupConsumer, nameservers, plan.consumer_group, topics={plan.topic: plan.expression}, security=security
        )
        self._id_of = id_of
        self._received: list[ReceivedRow] = []
        self._record = record or self._received.extend
        self._views: dict[int, _MemberView] = {}
        self.threads = ThreadGroup(self._work, range(plan.threads), name="rmqkit-load-consumer")
        self._has_joined = False
        self.problem: str = ""

    def __enter__(self) -> Self:
        self.threads.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if not self.threads.stop.is_set():  # else finish() has already waited and reported
                self.finish()
        except RmqkitError:
            if kind is None:
                raise

    def take(self) -> list[ReceivedRow]:
        """Return the messages that were received since the last call."""
        return _take_all(self._received)

    def finish(self) -> None:
        """End all members; :meth:`take` then returns their last messages. Raises RmqkitError if one does not end."""
        self.threads.join(_JOIN_TIMEOUT_S)

    @property
    def lag(self) -> dict[str, int]:
        """The number of unconsumed messages by queue, about a second old.

        If members disagree, the lowest value counts: a member knows its own queues better than the broker does.
        """
        member_lags = [view.lag for view in tuple(self._views.values())]
        queues = sorted({queue for lags in member_lags for queue in lags}, key=_by_number)
        return {queue: min(lags[queue] for lags in member_lags if queue in lags) for queue in queues}

    def drained_since(self, moment_s: float) -> bool:
        """Return whether a member that was asked after ``moment_s`` (monotonic clock) saw no lag in any queue."""
        views = tuple(self._views.values())
        return any(
            view.lag and not any((view.retries, *view.lag.values())) for view in views if view.asked_s >= moment_s
        )

    def wait_assigned(self, queues: int, *, timeout_s: float, check: Callable[[], None] = lambda: None) -> None:
        """Wait until the members have all ``queues`` of the topic, and call ``check`` meanwhile."""

        def probe() -> bool | Pending:
            count = sum(view.queues for view in tuple(self._views.values()))
            return count >= queues or Pending(f"{count} of {queues} queues {self.problem}".strip())

        hint = "does the group have other members? Choose another group with --consumer-group"
        label = f"{self.plan.consumer_group} has every queue"
        self.threads.wait_until(probe, check=check, label=label, timeout_s=timeout_s, hint=hint)

    def _work(self, number: int, stop: threading.Event) -> None:
        turns = random.Random(f"{self._seed}/{number}") if self._seed and number else None
        while not stop.wait(turns.uniform(*_AWAY_S) if turns else 0):
            stay_s = turns.uniform(*_STAY_S) if turns else math.inf
            try:
                with self._open_consumer() as consumer:
                    self._has_joined = True
                    self._receive(consumer, number, stop, until_s=time.monotonic() + stay_s)
            except RmqkitError as error:
                # A load must survive a group without a leader, so a new member tries again.
                self._record_problem(error)
                stop.wait(_RETRY_DELAY_S)

    def _receive(self, consumer: Member, number: int, stop: threading.Event, *, until_s: float) -> None:
        asked_s = 0.0
        while not stop.is_set() and time.monotonic() < until_s:
            messages = consumer.poll(POLL_TIMEOUT_S)
            if messages:
                now_ns = time.monotonic_ns()
                rows = [self._handle(message, self._row(message, number, now_ns)) for message in messages]
                self._record(rows)
                for message, row in zip(messages, rows, strict=True):
                    if row.failed:  # after an error, nothing is committed, and the next member gets the messages
                        with suppress(UsageError):  # the queue has moved, with the same result
                            consumer.send_back(message)
            if time.monotonic() - asked_s >= LAG_INTERVAL_S:
                asked_s = time.monotonic()
                self._update_view(consumer, number, asked_s)

    def _update_view(self, consumer: Member, number: int, now_s: float) -> None:
        """Update the member's view. The group's retry queue is counted apart from the topic's own queues."""
        queues = sum(queue.topic == self.plan.topic for queue in consumer.assignment)
        before = self._views.get(number, _MemberView(0, {}, 0.0))
        self._views[number] = before._replace(queues=queues)
        try:
            every_lag = consumer.lag()
        except RmqkitError as error:  # expected while there is no leader
            self._record_problem(error)
            return
        self.problem = ""
        lags = [item for item in every_lag if item.queue.topic == self.plan.topic]
        retries = sum(item.behind for item in every_lag if item.queue.topic != self.plan.topic)
        lag = {f"{item.queue.broker_name}/{item.queue.queue_id}": item.behind for item in lags}
        self._views[number] = _MemberView(queues, lag, now_s, retries)

    def _record_problem(self, error: RmqkitError) -> None:
        """Keep a cluster problem in ``problem``; raise a usage error.

        A missing topic that was consumed before is not a usage error: a NameServer drops the routes of brokers that
        have been down for a long time.
        """
        if isinstance(error, UsageError) and not (self._has_joined and isinstance(error, NotFoundError)):
            raise error
        self.problem = error_summary(error)

    def _row(self, message: StoredMessage, member: int, now_ns: int) -> ReceivedRow:
        retried = message.reconsume_times > 0  # then queue and offset are those in the group's retry topic
        return ReceivedRow(self._id_of(message), member, message.queue_id, message.queue_offset, now_ns, retried)


def _by_number(queue: str) -> tuple[str, int]:
    broker, _, number = queue.rpartition("/")
    return broker, int(number)


# -- Sending


Sender = Callable[[Sequence[OutgoingMessage]], Iterable[SendOutcome]]
"""Sends the messages of one request, and returns the outcome of each."""


@contextmanager
def open_built_in_sender(
    nameservers: Sequence[str],
    plan: SendPlan,
    *,
    shared: ChannelPool | None = None,
    security: ClientSecurity = NO_SECURITY,
    check_support: bool = True,
) -> Iterator[Sender]:
    """Open a sender of the built-in client. Each thread has its own route and connections, as separate services do.

    With ``shared``, the threads share these connections, as in a service with one producer. A broker then
    handles more sends per second, because one packet carries several.
    """
    with nullcontext(shared) if shared else ChannelPool(security=security) as pool:
        # Compression would change the message size that the user asked for.
        producer = Producer(
            pool, nameservers, timeout_s=plan.timeout_s, compress_over=None, check_support=check_support
        )
        yield producer.send_batch if plan.batch > 1 else partial(map, producer.send_message)


@contextmanager
def open_new_client_sender(
    nameservers: Sequence[str], plan: SendPlan, *, security: ClientSecurity = NO_SECURITY
) -> Iterator[Sender]:
    """Open a sender that uses a new built-in client for each message, which first asks the NameServers for the route.

    A client that is being served keeps its route, so it does not notice that a NameServer has lost the leader.
    """
    with ChannelPool(security=security) as pool:

        def first_send(message: OutgoingMessage) -> SendOutcome:
            producer = Producer(pool, nameservers, timeout_s=plan.timeout_s, compress_over=None)
            return producer.send_message(message)

        yield partial(map, first_send)


MIN_RETRY_INTERVAL_S = 0.005
"""Minimum time between the starts of a failed send and of the next one in a closed loop.

A port that nothing listens on refuses a connection within microseconds. Ten threads that retry at once would take
processor time from the brokers whose election they measure, and 5 ms is shorter than any outage.
"""


class Worker:
    """Sends the messages of one thread from ``start_ns`` on, until the plan ends or it is stopped.

    Each message is sent once and has its own id, ``RUN-worker-sequence``. So the run's messages can be told from
    others, and a message that is stored twice is noticed. A failed send is not retried: the next message is the next
    probe of the service. ``record`` is called for each finished send. ``start_ns`` is on the monotonic clock.
    """

    def __init__(
        self,
        run: str,
        plan: SendPlan,
        number: int,
        *,
        start_ns: int,
        body: bytes,
        record: Callable[[SendRow], None],
        catch_up: bool = True,
    ) -> None:
        self._run = run
        self._plan = plan
        self._number = number
        self._body = body
        self._record = record
        self._backoff = Backoff(str(number))
        interval_s = plan.threads * plan.batch / plan.rate if plan.rate else 0.0
        first_s = start_ns / 1e9 + interval_s * number / plan.threads
        self._pace = Pacer(first_s, interval_s=interval_s, catch_up=catch_up)
        self._limit = plan.share(number)
        self._sequence = 0
        self._end_s = math.inf if plan.duration_s is None else start_ns / 1e9 + plan.duration_s
        self._backoff_from_s = self._backoff_until_s = 0.0
        self._retry_at_s = 0.0
        self.backed_off_s = 0.0
        """How long the worker waited because of flow control."""

    def count_overdue(self, until_ns: int) -> int:
        """Return the number of messages that were due by ``until_ns`` but not sent."""
        overdue = self._pace.count_overdue(min(until_ns / 1e9, self._end_s)) * self._plan.batch
        return overdue if self._limit is None else min(overdue, self._limit - self._sequence)

    def run(self, sender_context: AbstractContextManager[Sender], stop: threading.Event) -> None:
        """Send the messages. Returns when every send has an outcome."""
        with sender_context as sender:
            while self._sequence != self._limit and self._wait_turn(stop):
                self._send_next(sender)

    def _wait_turn(self, stop: threading.Event) -> bool:
        """Wait until the next message is due; return False if there is no next message."""
        now_s = time.monotonic()
        at_s = max(now_s + self._pace.left_s(now_s), self._backoff_until_s, self._retry_at_s)
        is_stopped = stop.wait(max(0.0, min(at_s, self._end_s) - now_s))
        self.backed_off_s += max(0.0, min(time.monotonic(), self._backoff_until_s) - self._backoff_from_s)
        self._backoff_from_s = self._backoff_until_s
        return not is_stopped and at_s < self._end_s - END_TOLERANCE_S

    def _send_next(self, sender: Sender) -> None:
        first = self._sequence
        plan = self._plan
        self._sequence += plan.batch if self._limit is None else min(plan.batch, self._limit - first)
        messages = [
            OutgoingMessage(plan.topic, self._body, tags=plan.tag, message_id=f"{self._run}-{self._number}-{number}")
            for number in range(first, self._sequence)
        ]
        start_ns = time.monotonic_ns()
        due_ns = min(int(self._pace.record_send(start_ns / 1e9) * 1e9), start_ns)
        for message, outcome in zip(messages, sender(messages), strict=True):
            self._on_done(due_ns, start_ns, message, outcome)

    def _on_done(self, due_ns: int, start_ns: int, message: OutgoingMessage, outcome: SendOutcome) -> None:
        status = classify_send(outcome)
        self._record(SendRow(self._number, message.message_id, due_ns, start_ns, time.monotonic_ns(), status, outcome))
        if status is SendStatus.ACKNOWLEDGED:
            self._backoff.reset()
        elif status is not SendStatus.FLOW_CONTROL:
            if not self._plan.rate:
                self._retry_at_s = start_ns / 1e9 + MIN_RETRY_INTERVAL_S
        elif start_ns / 1e9 >= self._backoff_until_s:  # later answers of the same batch do not extend the wait
            self._backoff_from_s = time.monotonic()
            self._backoff_until_s = self._backoff_from_s + self._backoff.next_wait_s()


def longest_end_s(nameservers: Sequence[str], timeout_s: float) -> float:
    """Return how long a thread may take to end: its last send may ask every NameServer for the route."""
    return (len(nameservers) + 2) * timeout_s + 5


class WorkerPool(Closing):
    """All senders of ``plan``. Call :meth:`start`, :meth:`take` while they run, and :meth:`finish`."""

    def __init__(
        self,
        run: str,
        plan: SendPlan,
        nameservers: Sequence[str],
        *,
        security: ClientSecurity = NO_SECURITY,
    ) -> None:
        self._run = run
        self.plan = plan
        self._nameservers = nameservers
        self._pool = ChannelPool(security=security)
        self._sends: list[SendRow] = []
        self.threads = ThreadGroup(self._work, range(plan.threads), name="rmqkit-load")
        self._workers: list[Worker] = []
        self.cpu_s = 0.0
        """The processor time of this process from :meth:`start` to :meth:`finish`."""
        self._stopped_ns = 0
        self.longest_end_s = longest_end_s(nameservers, plan.timeout_s)
        """How long the senders may take to end after :meth:`stop`."""

    def start(self, start_ns: int) -> None:
        """Begin at ``start_ns`` on the monotonic clock."""
        body = self.plan.body
        record = self._sends.append
        self._workers = [
            Worker(self._run, self.plan, number, start_ns=start_ns, body=body, record=record)
            for number in range(self.plan.threads)
        ]
        self.cpu_s = -time.process_time()
        self.threads.start()

    def stop(self) -> None:
        """Stop sending. :meth:`take` still returns the outcomes of pending sends."""
        self._stopped_ns = self._stopped_ns or time.monotonic_ns()
        self.threads.stop.set()

    def close(self) -> None:
        """Stop the threads without waiting for them."""
        self.stop()
        self._pool.close()

    def take(self) -> list[SendRow]:
        """Return the sends that finished since the last call. If a thread failed, stop the other threads."""
        if self.threads.failure is not None:
            self.stop()
        return _take_all(self._sends)

    def finish(self) -> None:
        """Stop and wait for all threads. Raises RmqkitError if one does not end."""
        self.stop()
        try:
            self.threads.join(self.longest_end_s)
        finally:
            self.cpu_s += time.process_time()

    @property
    def unsent(self) -> int:
        """How many messages were due but not sent."""
        return sum(worker.count_overdue(self._stopped_ns) for worker in self._workers)

    @property
    def backed_off_s(self) -> float:
        """How long all threads together waited because of flow control."""
        return sum(worker.backed_off_s for worker in self._workers)

    def _work(self, number: int, stop: threading.Event) -> None:
        self._workers[number].run(open_built_in_sender(self._nameservers, self.plan, shared=self._pool), stop)


# -- Steady traffic during a test


NEWCOMER = "newcomer"
"""Replaces the driver in the names of senders that use a new client for each message."""


class SteadyTraffic:
    """Sends ``rate`` messages per second to one topic from ``threads`` threads; use it with ``with``.

    Each thread has its own connections and route, as separate services do. A pause of the cluster is not followed by a
    burst. Every outcome is written to the history at once.

    With ``always_new`` each message is sent by a new client, like the first message of a service that has just started.
    Only such clients notice that a NameServer has lost the leader, because others keep their route. The history names
    them ``newcomer/0`` and so on. Senders of a second SteadyTraffic in the same history get their own names, such as
    ``built-in/1-0``, because outages are judged per sender.

    ``open_sender`` opens another kind of sender for a thread's number. That sender records its sends itself.

    Leaving the block ends the traffic and raises the first error of a thread. That is a bug in rmqkit: cluster problems
    are recorded as outcomes.
    """

    def __init__(
        self,
        nameservers: str | Sequence[str],
        *,
        topic: str,
        history: History,
        threads: int = 4,
        rate: float = 200.0,
        body: bytes = b"Test",
        timeout_s: float = 3.0,
        security: ClientSecurity = NO_SECURITY,
        always_new: bool = False,
        batch: int = 1,
        open_sender: Callable[[int], AbstractContextManager[Sender]] | None = None,
    ) -> None:
        if not rate > 0 or threads < 1:
            raise UsageError(
                f"rate={rate}, threads={threads}: both must be positive", hint="for example rate=200, threads=4"
            )
        self._nameservers = parse_nameservers(nameservers)
        self._security = security
        self._history = history
        self._body = body
        self._always_new = always_new
        self._open_sender = open_sender
        self.run = secrets.token_hex(4)
        self._plan = SendPlan(topic=topic, tag="", threads=threads, rate=rate, batch=batch, timeout_s=timeout_s)
        self._start_ns = 0
        self._threads = ThreadGroup(self._work, range(threads), name="rmqkit-load")
        self._lock = threading.Lock()
        self.acknowledged = 0
        """How many sends have been acknowledged so far."""
        self._served_ns: dict[int, int] = {}  # for each thread, when its last acknowledged send began
        self._name_prefix = ""

    def __enter__(self) -> Self:
        earlier_runs = len(self._history.run_prefixes)
        self._name_prefix = f"{earlier_runs}-" if earlier_runs else ""
        self._history.add_run_prefix(f"{self.run}-")
        self._history.under_way[id(self)] = [self._plan.topic] * self._plan.threads * self._plan.batch
        self._start_ns = time.monotonic_ns()
        self._threads.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            self._threads.join(longest_end_s(self._nameservers, self._plan.timeout_s))
        except RmqkitError:
            if kind is None and self._threads.failure is None:
                raise
        self._history.under_way.pop(id(self), None)
        if kind is None:
            self._threads.check()

    def stop(self) -> None:
        """Stop sending, without waiting for pending sends."""
        self._threads.stop.set()

    def wait_acknowledged(self, count: int, *, timeout_s: float) -> None:
        """Wait until ``count`` further sends are acknowledged. Raises WaitTimeoutError with the number so far."""
        goal = self.acknowledged + count
        self._threads.wait_until(
            lambda: self.acknowledged >= goal or Pending(f"{self.acknowledged} of {goal} acknowledged"),
            label=f"{count} more sends are acknowledged",
            timeout_s=timeout_s,
            hint="does the group have a leader? See `rmqkit status`",
            interval_s=0.02,
        )

    def wait_all_served(self, *, timeout_s: float) -> bool:
        """Wait until each thread has begun a send that was acknowledged; return False on timeout.

        Call this before the traffic ends if outages are limited (``Thresholds(max_outage_s=…)``): if a client is still
        without service at the end, the length of its outage is unknown.
        """
        since = time.monotonic_ns()

        def probe() -> bool | Pending:
            unserved = [number for number in range(self._plan.threads) if self._served_ns.get(number, 0) < since]
            return not unserved or Pending(f"threads {unserved} are not served yet")

        try:
            self._threads.wait_until(probe, label="every thread is served", timeout_s=timeout_s, interval_s=0.02)
        except WaitTimeoutError:
            return False
        return True

    def run_for(self, seconds: float) -> None:
        """Let the traffic run for ``seconds``, whatever the outcomes are. Raises the first error of a thread."""
        end = Deadline.after(seconds)
        self._threads.wait_until(
            lambda: end.passed or Pending(f"{self.acknowledged} sends acknowledged so far"),
            label=f"{seconds:g} s of traffic",
            timeout_s=seconds + 60,  # only matters if this process stops for a while
        )

    def _work(self, number: int, stop: threading.Event) -> None:
        worker = Worker(
            self.run, self._plan, number, start_ns=self._start_ns, body=self._body, record=self._record, catch_up=False
        )
        open_sender = open_new_client_sender if self._always_new else open_built_in_sender
        built_in = open_sender(self._nameservers, self._plan, security=self._security)
        worker.run(self._open_sender(number) if self._open_sender else built_in, stop)

    def _record(self, row: SendRow) -> None:
        sender = f"{NEWCOMER if self._always_new else BUILT_IN}/{self._name_prefix}{row.worker}"
        if self._open_sender is None:
            self._history.add_send(send_record(row.outcome, self._plan.topic, row.start_ns, row.end_ns, sender))
        if isinstance(row.outcome, Acknowledged):
            self._served_ns[row.worker] = row.start_ns
            with self._lock:
                self.acknowledged += 1


class SteadyConsumer(Consumers):
    """A consumer group that receives every message of ``topic``; use it with ``with``.

    Entering waits until the group has all ``queues`` of the topic. Call :meth:`drain` once nothing is sent any more.
    ``options`` are those of :class:`Consumers`.
    """

    def __init__(
        self,
        nameservers: Sequence[str],
        *,
        topic: str,
        queues: int,
        history: History,
        members: int = 1,
        **options: Any,
    ) -> None:
        self.consumer_group = f"{topic}_group"
        self._queues = queues
        self._history = history
        plan = ReceivePlan(topic=topic, consumer_group=self.consumer_group, threads=members)
        record = partial(record_received, history, plan)
        super().__init__(plan, nameservers, record=record, **options)

    def __enter__(self) -> Self:
        super().__enter__()
        try:
            self.wait_assigned(self._queues, timeout_s=60)
        except BaseException as error:
            self.__exit__(type(error))
            raise
        return self

    def drain(self, *, timeout_s: float, since_s: float = 0.0) -> bool:
        """Wait until the group has received every message now in the queues, record the result and return it.

        Call it once every replica has caught up: a message enters its queue shortly after its acknowledgement.
        ``since_s`` is that moment on the monotonic clock; by default, now.
        """
        since = since_s or time.monotonic()
        reason = ""

        def probe() -> bool | Pending:
            return self.drained_since(since) or Pending(self.problem or f"{sum(self.lag.values())} behind")

        try:
            self.threads.wait_until(probe, label=f"{self.consumer_group} has received everything", timeout_s=timeout_s)
        except WaitTimeoutError as error:
            reason = f"after {error.waited_s:.0f} s: {error.last_seen}"
        self._history.add_consumer_end(self.consumer_group, drained=not reason, topics=[self.plan.topic], reason=reason)
        return not reason

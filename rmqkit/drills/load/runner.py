"""Run one load from start to end. A load can be stopped gracefully at any time."""

import logging
import secrets
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial

from rmqkit.client.broker import BrokerClient
from rmqkit.client.nameserver import Routes
from rmqkit.client.pull import read_queue
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.consumer_groups import NO_MEMBER, Inspector
from rmqkit.drills.load.clients import Consumers, OpenConsumer, WorkerPool
from rmqkit.drills.load.plan import MAX_DURATION_S, ReceivePlan, SendPlan
from rmqkit.drills.load.preparation import consumer_group_for, prepare_load
from rmqkit.drills.load.statistics import (
    ConsumerSummary,
    DeliveryCounter,
    Ending,
    ProducerSummary,
    Statistics,
    Summary,
    without_duration,
)
from rmqkit.drivers import Target
from rmqkit.errors import ClusterError, RmqkitError, UsageError, WaitTimeoutError, error_summary, plural
from rmqkit.system.signals import INTERRUPTS, ignore_repeated_hangup, signals_handled, sigterm_as_exception
from rmqkit.waiting import Pending, wait_until

logger = logging.getLogger(__name__)

TICK_S = 0.1
PROGRESS_INTERVAL_S = 1.0
START_DELAY_NS = 20_000_000
ASSIGNMENT_TIMEOUT_S = 60.0
IDLE_TIMEOUT_S = 30.0
"""The drain ends if no message arrives for this long. It exceeds a change of leader plus a route refresh."""


class Load:
    """One load test, which sends, receives, or does both. ``open_consumer`` replaces the built-in client.

    Ctrl-C, SIGTERM and SIGHUP stop the traffic, but pending sends still get their outcome and are counted. A second
    signal ends the drain and the read-back, a third one raises KeyboardInterrupt. While the load still waits for its
    consumers to get their queues, a single signal raises KeyboardInterrupt. SIGHUP counts only once.
    """

    def __init__(
        self,
        target: Target,
        *,
        send: SendPlan | None = None,
        receive: ReceivePlan | None = None,
        open_consumer: OpenConsumer | None = None,
    ) -> None:
        plan = send or receive
        if plan is None:
            raise UsageError("the load neither sends nor receives", hint="give it a SendPlan, a ReceivePlan, or both")
        self.run_id = secrets.token_hex(4)
        self.failure: BaseException | None = None
        self.plan = plan
        """The plan whose duration or count ends the load."""
        self._target = target
        self._send = send
        self._workers: WorkerPool | None = None
        self._consumers: Consumers | None = None
        if receive is not None:
            self._consumers = Consumers(
                receive, target.nameservers, security=target.security, open_consumer=open_consumer
            )
        self._total = Statistics()
        self._recent = Statistics()  # since the last line of progress
        self._deliveries = DeliveryCounter(self.run_id)
        self._start_ns = 0
        self._shown_s = 0.0
        self._shown_problems: set[str] = set()
        self._received_until_s = 0.0
        self._stop_requests = 0
        self._drained = False

    def run(self) -> Summary:
        """Run the load and return its summary. Raises an error if it cannot start; later errors go to ``failure``."""
        target = self._target
        with sigterm_as_exception(), ChannelPool(security=target.security) as pool, ExitStack() as stack:
            queues = prepare_load(pool, target.nameservers, topic=self.plan.topic, plan=self._send)
            if self._consumers is not None:
                stack.enter_context(consumer_group_for(pool, target, self._consumers.plan))
            # The handler only counts the requests to end, so that no batch is lost halfway.
            with signals_handled(*INTERRUPTS, handler=self._on_signal):
                summary = self._run_traffic(queues)
                if summary.produced and summary.consumed:
                    summary = self._read_back(pool, summary, summary.consumed.consumer_group)
            problems = _delivery_problems(Inspector(pool, target.nameservers), summary)
        return replace(summary, notes=(*summary.notes, *problems))

    def stop(self) -> None:
        """Request the end, from any thread or signal handler. Each call counts like one more Ctrl-C."""
        self._stop_requests += 1

    def _on_signal(self, number: int, _frame: object) -> None:
        ignore_repeated_hangup(number)
        self.stop()

    def _run_traffic(self, queues: int) -> Summary:
        target = self._target
        with ExitStack() as stack:
            if self._consumers is not None:
                stack.enter_context(self._consumers)
                if self._send is not None:  # a new member may begin at a queue's end and miss messages
                    self._consumers.wait_assigned(queues, timeout_s=ASSIGNMENT_TIMEOUT_S, check=self._raise_if_stopped)
            self._start_ns = time.monotonic_ns() + START_DELAY_NS
            if self._send is not None:
                self._workers = WorkerPool(self.run_id, self._send, target.nameservers, security=target.security)
                stack.enter_context(self._workers)
                self._workers.start(self._start_ns)
            ending = wait_until(self._ending, label="the traffic ends", timeout_s=MAX_DURATION_S, interval_s=TICK_S)
            if self._workers is not None:
                self._stop_workers(self._workers)
            duration_s = max(0.0, self._elapsed_s())
            if self._consumers is not None:
                if self._workers is not None:
                    self._drain(self._consumers)
                self._finish(self._consumers)
        return Summary(
            run_id=self.run_id,
            topic=self.plan.topic,
            duration_s=duration_s,
            ended_by=ending,
            produced=self._production(duration_s),
            consumed=self._consumption(duration_s),
            notes=tuple(self._notes()),
        )

    def _read_back(self, pool: ChannelPool, summary: Summary, consumer_group: str) -> Summary:
        """Add the losses to a summary. The consumers miss nothing that they had received before it was lost."""
        logger.info("reading the messages back from the leaders")
        try:
            losses = [(count, text) for count, text in self._losses(pool, consumer_group) if count]
        except RmqkitError as error:
            return replace(summary, notes=(*summary.notes, f"the messages could not be read back: {error.what}"))
        notes = (*summary.notes, *(text for _, text in losses))
        return replace(summary, lost=sum(count for count, _ in losses), notes=notes)

    def _losses(self, pool: ChannelPool, consumer_group: str) -> Iterator[tuple[int, str]]:
        """Count and describe, for each queue, the acknowledged messages that a new consumer would not get."""
        topic = self.plan.topic
        route = Routes(pool, self._target.nameservers).refresh(topic)
        masters = {broker.name: broker.master for broker in route.brokers}
        readable = {queues.broker_name: queues.read_queues for queues in route.queues}
        read = partial(read_queue, pool, topic=topic, consumer_group=consumer_group, on_gap=lambda _gap: None)
        for (name, queue), offsets in sorted(self._deliveries.offsets.items()):
            lost = self._deliveries.acknowledged[name, queue]
            master = masters.get(name)
            if master is None:
                raise ClusterError(f"{name} has no master")
            if queue >= readable.get(name, 0):
                yield lost, f"the route of {name} hides {plural(lost, 'acknowledged message')} in queue {queue}"
                continue
            for message in read(master, queue_id=queue, start=offsets.start, end=offsets.stop):
                if self._stop_requests > 1:
                    raise RmqkitError("the load was interrupted")
                lost -= self._deliveries.add_stored(message.unique_key)
            if lost and BrokerClient(pool, master).min_offset(topic, queue) > offsets.start:
                raise ClusterError(f"{name} has deleted the oldest ones, perhaps because its disk was full")
            yield lost, f"the leader of {name} lacks {plural(lost, 'acknowledged message')} in queue {queue}"

    def _raise_if_stopped(self) -> None:
        if self._stop_requests:
            raise KeyboardInterrupt

    def _ending(self) -> Ending | Pending:
        # Asked first, so that all sends are counted.
        is_sending = self._workers is not None and bool(self._workers.threads.running)
        self._collect()
        if self._stop_requests:
            return Ending.INTERRUPT
        if self.failure is not None:
            return Ending.ERROR
        if is_sending:
            return Pending("senders are running")
        count = self._total.statuses.total() if self._workers else self._total.received
        if self.plan.count is not None and count >= self.plan.count:
            return Ending.COUNT
        if self.plan.duration_s is not None and self._elapsed_s() >= self.plan.duration_s:
            return Ending.DURATION
        return Pending("the duration has not passed")

    def _stop_workers(self, workers: WorkerPool) -> None:
        """Wait for pending sends in short steps, so that further signals are noticed."""

        def probe() -> bool | Pending:
            self._collect()
            return not workers.threads.running or Pending("senders are running")

        workers.stop()
        with suppress(WaitTimeoutError):  # finish() reports what is still running
            wait_until(probe, label="the senders end", timeout_s=workers.longest_end_s, interval_s=TICK_S)
        self._finish(workers)

    def _finish(self, clients: WorkerPool | Consumers) -> None:
        try:
            clients.finish()
        except RmqkitError as error:
            self.failure = self.failure or error
        self._collect()

    def _drain(self, consumers: Consumers) -> None:
        """Continue receiving until every acknowledged message has arrived."""
        began_s = time.monotonic()
        traffic_end_s = self._elapsed_s()
        earlier_requests = min(self._stop_requests, 1)  # only the first one was for the traffic

        def probe() -> bool | Pending:
            self._collect()
            missing = self._deliveries.missing
            # A lag from before the end of the traffic says nothing about the messages that are still missing.
            self._drained = consumers.drained_since(began_s) if missing else _is_empty(consumers.lag)
            if self._drained and not missing:
                return True
            idle_s = self._elapsed_s() - max(traffic_end_s, self._received_until_s)
            if idle_s > IDLE_TIMEOUT_S or self.failure is not None or self._stop_requests > earlier_requests:
                return True
            return Pending(f"{missing} missing")

        wait_until(probe, label="every acknowledged message is received", timeout_s=MAX_DURATION_S, interval_s=TICK_S)

    def _collect(self) -> None:
        """Count what was sent and received. Raises KeyboardInterrupt after the third signal."""
        if self._stop_requests > 2:
            raise KeyboardInterrupt
        if self._workers is not None:
            sends = self._workers.take()
            self._total.add_sends(sends)
            self._recent.add_sends(sends)
            if self._consumers is not None:
                self._deliveries.add_sent(sends)
            self.failure = self.failure or self._workers.threads.failure
        if self._consumers is not None:
            rows = self._consumers.take()
            self._total.received += len(rows)
            self._recent.received += len(rows)
            self._deliveries.add_received(row.message_id for row in rows)
            if rows:
                self._received_until_s = (rows[-1].at_ns - self._start_ns) / 1e9
            self.failure = self.failure or self._consumers.threads.failure
        interval_s = self._elapsed_s() - self._shown_s
        if interval_s >= PROGRESS_INTERVAL_S:
            logger.info("%s", "  ".join(self._progress(interval_s)))
            self._shown_s += interval_s
            self._recent = Statistics()

    def _elapsed_s(self) -> float:
        return (time.monotonic_ns() - self._start_ns) / 1e9

    def _progress(self, interval_s: float) -> Iterator[str]:
        if self._workers is not None:
            recent = self._recent.summarize_sends(interval_s)
            yield f"{recent.acked_per_s:.0f} acked/s"
            if recent.acknowledged:
                latency = recent.latency
                yield f"p50 {latency.p50_ms:.1f} p99 {latency.p99_ms:.1f} max {latency.max_ms:.1f} ms"
            if recent.errors:
                yield f"{recent.refused} refused, {recent.unknown} unknown"
        if self._consumers is not None:
            lag = "unknown" if self._consumers.problem else sum(self._consumers.lag.values())
            yield f"{self._recent.received / interval_s:.0f} received/s, lag {lag}"
            problem = without_duration(self._consumers.problem)
            if not problem:
                self._shown_problems.clear()
            elif problem not in self._shown_problems:
                self._shown_problems.add(problem)
                yield problem

    def _notes(self) -> Iterator[str]:
        if self.failure is not None:
            yield f"ended by an error: {error_summary(self.failure)}"
        if self._consumers is not None and self._consumers.problem:
            yield f"last error of a consumer: {self._consumers.problem}"

    def _production(self, duration_s: float) -> ProducerSummary | None:
        workers = self._workers
        if workers is None:
            return None
        return self._total.summarize_sends(
            duration_s, unsent=workers.unsent, backed_off_s=workers.backed_off_s, cpu_s=workers.cpu_s
        )

    def _consumption(self, duration_s: float) -> ConsumerSummary | None:
        consumers = self._consumers
        if consumers is None:
            return None
        received_s = max(duration_s, self._received_until_s)
        return ConsumerSummary(
            consumer_group=consumers.plan.consumer_group,
            members=consumers.plan.threads,
            received=self._total.received,
            unique=self._deliveries.unique,
            redelivered=self._deliveries.redelivered,
            missing=self._deliveries.missing if self._workers else None,
            received_per_s=self._total.received / received_s if received_s > 0 else 0.0,
            drained=self._drained if self._workers else _is_empty(consumers.lag),
            lag=consumers.lag,
        )


def _is_empty(lag: Mapping[str, int]) -> bool:
    """Return whether the lag is known, and 0 in every queue."""
    return bool(lag) and not any(lag.values())


def _delivery_problems(inspector: Inspector, summary: Summary) -> list[str]:
    """Describe what keeps messages from consumers: the topic's settings, and after a failure also the group's."""
    consumed = summary.consumed
    try:
        if consumed is not None and (consumed.missing or not consumed.received):
            problems = inspector.consumer_group(consumed.consumer_group, topics=[summary.topic]).problems
        else:
            problems = inspector.topic_problems([summary.topic])
    except RmqkitError as error:
        return [f"the settings of topic {summary.topic} were not checked: {error.what}"]
    # The load's members have left by now.
    return [line for problem in problems if problem.kind != NO_MEMBER for line in problem.lines()]

"""Run workloads with the official clients (``--driver``)."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Any, Final

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import Acknowledged, OutcomeUnknown, Refused
from rmqkit.client.pop import GroupProgress
from rmqkit.client.transactions import Decision, TransactionOutcome
from rmqkit.cluster.backends import features
from rmqkit.cluster.backends.backend import Backend
from rmqkit.cluster.cluster import Cluster
from rmqkit.drills.load.clients import Member, Sender
from rmqkit.drills.load.recording import property_id
from rmqkit.drills.load.workloads import Clients, Ordered, Retry, Transaction, Workload
from rmqkit.drivers import BUILT_IN, GRPC, JAVA, NATIVE, DriverConsumer, Received, Target, open_consumer, open_producer
from rmqkit.drivers.java import DEFAULT_RETRIES, JavaContainer, JavaProcess
from rmqkit.drivers.python_client import GRPC_ATTEMPTS, NATIVE_ATTEMPTS, check_installed
from rmqkit.errors import NotSupportedError
from rmqkit.waiting import Pending, wait_until

_ATTEMPTS: Final = {JAVA: 1 + DEFAULT_RETRIES, NATIVE: NATIVE_ATTEMPTS, GRPC: GRPC_ATTEMPTS}
_SEND_TIMEOUT_S: Final = 10.0
"""For the Python clients, whose attempts together take longer than a thread of a run may take to end."""
_RECOVERY_S: Final = 60.0
"""A route refresh and a heartbeat of 30 s each, or the invisible time of a gRPC consumer."""


def check_client(driver: str, connect: Callable[[], AbstractContextManager[Backend | None]]) -> None:
    """Raise DriverMissingError if a driver's client is missing, and NotSupportedError if the backend cannot run it."""
    if driver == JAVA:
        with connect() as backend:
            if backend is None or backend.unsupported_reason(features.CONTAINERS):
                raise NotSupportedError("the java driver runs in the cluster's image, so it needs --backend docker")
    elif driver != BUILT_IN:
        check_installed(driver)


@contextmanager
def open_clients(driver: str, cluster: Cluster, nameservers: Sequence[str]) -> Iterator[Clients]:
    """Yield the clients of a run. ``nameservers`` are those of the cluster, or of its interceptor."""
    with ExitStack() as stack:
        if driver == BUILT_IN:
            yield Clients(nameservers, cluster.security)
        elif cluster.security.credentials is not None:
            raise NotSupportedError(f"the {driver} driver does not sign requests, and this cluster requires accounts")
        else:
            yield _OfficialClients(driver, cluster, nameservers, stack)


class _OfficialClients(Clients):
    """One producer for all threads, as in a service, and one more for transactions. Java's clients share a JVM."""

    def __init__(self, driver: str, cluster: Cluster, nameservers: Sequence[str], stack: ExitStack) -> None:
        super().__init__(nameservers, cluster.security, driver, _ATTEMPTS[driver], _RECOVERY_S, id_of=property_id)
        self._target = Target(nameservers=nameservers, cluster=cluster)
        self._options: dict[str, Any] = {}
        self._timeout_s = None if driver == JAVA else _SEND_TIMEOUT_S
        self._has_received: dict[str, bool] = {}
        if driver == JAVA:
            check_client(driver, lambda: nullcontext(cluster.backend))
            is_intercepted = tuple(nameservers) != tuple(cluster.nameservers)
            place = JavaContainer.inside(cluster, network="host" if is_intercepted else None)
            self._options["process"] = stack.enter_context(JavaProcess(place, heap="256m"))
        self._producer: Any = stack.enter_context(open_producer(driver, self._target, **self._options))
        # A library's path would say nothing on another machine.
        self.client = f"{driver}, {self._producer.client.partition(' (')[0]}"

    def group_settings(self, workload: Workload) -> dict[str, object]:
        if self.name != JAVA and workload.name == Retry.name:  # by default, a gRPC consumer would take 100 s
            delays = {"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": [3000] * 18}}
            return {"retryMaxTimes": workload.max_retries, "groupRetryPolicy": delays}
        return {"consumeMessageOrderly": True} if self.name == GRPC and workload.name == Ordered.name else {}

    def sender(self, workload: Workload) -> AbstractContextManager[Sender]:
        send = partial(self._producer.send, timeout_s=self._timeout_s)
        return nullcontext(self._producer.send_batch if workload.batch > 1 else partial(map, send))

    @contextmanager
    def transactions(self, workload: Workload, check: Callable[..., Decision]) -> Iterator[Any]:
        def on_check(event: dict[str, Any]) -> None:
            if event["known"]:
                check(event["messageId"], Decision[event["answer"].upper()], event.get("at_ns", 0))

        options = self._options | ({"transactional": True} if self.name == JAVA else {"topics": [workload.topic]})
        producer: Any
        with open_producer(
            self.name, self._target, producer_group=workload.topic, on_check=on_check, **options
        ) as producer:
            yield _Transactions(partial(producer.send_transaction, timeout_s=self._timeout_s))

    @contextmanager
    def member(self, workload: Workload) -> Iterator[Member]:
        options = self._options | {"topic": workload.topic, "consumer_group": workload.consumer_group}
        if self.name != GRPC:
            options["orderly"] = workload.name == Ordered.name
        if self.name == JAVA:
            options["max_reconsume_times"] = workload.max_retries
        self._has_received.setdefault(workload.topic, False)
        with (
            open_consumer(self.name, self._target, **options) as consumer,
            _Member(workload, consumer, self._has_received) as member,
        ):
            yield member

    def wait_receiving(self, *, timeout_s: float) -> None:
        def probe() -> bool | Pending:
            silent = [topic for topic, has_received in self._has_received.items() if not has_received]
            return not silent or Pending(f"nothing from {', '.join(silent)}")

        hint = "allow more time with --timeout, or compare with --driver built-in"
        wait_until(probe, label=f"the {self.name} consumers receive messages", timeout_s=timeout_s, hint=hint)


class _Transactions:
    """Sends like ``TransactionProducer``. The client runs in another process, so it gets its decisions in advance."""

    def __init__(self, send: Callable[..., Any]) -> None:
        self._send = send

    def send(self, message: OutgoingMessage, local: Callable[[OutgoingMessage], Decision]) -> TransactionOutcome:
        first, final = Transaction.decisions_of(message.message_id)
        half = self._send(message, local=first.name.lower(), checks=[final.name.lower()])
        if isinstance(half, Acknowledged):
            local(message)
        # If the driver did not answer in time, its client may have gone on to the decision.
        outcome = OutcomeUnknown(message_id=message.message_id, latency_ms=0, reason="the client reports no answer")
        return TransactionOutcome(half, None if isinstance(half, Refused) else first, outcome)


class _Member(GroupProgress):
    """A driver's consumer. Its handlers return at the next :meth:`poll`, when their messages are in the history."""

    def __init__(self, workload: Workload, consumer: DriverConsumer, has_received: dict[str, bool]) -> None:
        clients = workload.clients
        super().__init__(clients.nameservers, workload.consumer_group, topic=workload.topic, security=clients.security)
        self._consumer = consumer
        self._has_received = has_received
        self._handling: dict[str, Received] = {}

    def close(self) -> None:
        super().close()
        self._consumer.ack(tuple(self._handling.values()))

    def poll(self, timeout_s: float) -> list[Received]:
        self._consumer.ack(tuple(self._handling.values()))
        self._handling = {message.token: message for message in self._consumer.poll(timeout_s)}
        if self._handling:
            self._has_received[self.topic] = True
        # Handlers run in parallel, so the order of offsets says nothing, and only Java names the group of a queue.
        return [replace(message, queue_id=-1, queue_offset=-1) for message in self._handling.values()]

    def send_back(self, message: Received) -> None:
        self._consumer.later([self._handling.pop(message.token)])

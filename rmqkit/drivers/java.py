"""The official Java client as a driver: the meaning of its answers, the process that it runs in, and the clients."""

from __future__ import annotations

import base64
import os
import queue
import re
import secrets
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath
from types import MappingProxyType
from typing import Any, Literal

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import (
    REFUSED,
    UNKNOWN,
    Acknowledged,
    Attempt,
    OutcomeUnknown,
    Refused,
    RequestKind,
    ResponseRule,
    SendOutcome,
    classify,
    combine_failures,
    with_remark,
)
from rmqkit.client.protocol.codes import ResponseCode, response_name
from rmqkit.cluster.backends.docker_command import LOCAL
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.ownership import OWNER_LABELS, Owner
from rmqkit.cluster.spec.layout import LABEL_ROLE
from rmqkit.cluster.spec.spec import NET_SERVICE
from rmqkit.drivers import JAVA, Received, Target, check_plain_text, message_id_of
from rmqkit.drivers.line_process import LineProcess, NotWrittenError
from rmqkit.errors import DriverError, DriverMissingError, EngineError, ReadOnlyClusterError, UsageError
from rmqkit.history import Outcome
from rmqkit.resources import Closing
from rmqkit.waiting import Deadline

# -- Outcomes of sends

STORED = "SEND_OK"
STATUS_CODES = {
    "FLUSH_DISK_TIMEOUT": ResponseCode.FLUSH_DISK_TIMEOUT,
    "FLUSH_SLAVE_TIMEOUT": ResponseCode.FLUSH_SLAVE_TIMEOUT,
    "SLAVE_NOT_AVAILABLE": ResponseCode.SLAVE_NOT_AVAILABLE,
}
"""The response code from which MQClientAPIImpl.processSendResponse makes each SendStatus."""


# The client retries by itself and reports only its last attempt, so its exception alone proves little: an earlier
# attempt may have been stored. Therefore the driver reports every attempt that reached the network, from the client's
# own hook (SendMessageHook, called by DefaultMQProducerImpl.sendKernelImpl around each request). A send is *refused*
# only if all of its attempts are. If the hook was never called, nothing was written.
RULES: tuple[ResponseRule, ...] = (
    # NettyRemotingClient.invokeSync throws it where there is no active channel, before the write
    ResponseRule("RemotingConnectException", "", REFUSED, "no connection to the broker: nothing was written"),
    # sendKernelImpl and MQClientAPIImpl.sendMessage: 'call timeout' before invokeSync; invokeOneway: too fast
    ResponseRule("RemotingTooMuchRequestException", "", REFUSED, "the time was over before the request was written"),
    # NettyRemotingClient.invokeSync: connecting used up the timeout; NettyRemotingAbstract: no permit in time
    ResponseRule(
        "RemotingTimeoutException",
        r"^(invokeSync call|invokeAsyncImpl|invokeOnewayImpl)\b",
        REFUSED,
        "the time was over before the request was written",
    ),
    # NettyRemotingAbstract.invokeSyncImpl: 'wait response on the channel', after the write
    ResponseRule("RemotingTimeoutException", "", UNKNOWN, "no answer in time"),
    # NettyRemotingAbstract.failFast and requestFail: a channel that closes fails every request that is under way
    ResponseRule(
        "RemotingSendRequestException",
        "",
        UNKNOWN,
        "the write failed, or the connection broke before the answer: the client has one exception for both",
    ),
    # NettyRemotingAbstract.invokeSyncImpl waits interruptibly, after the write
    ResponseRule("InterruptedException", "", UNKNOWN, "the client was closed while the answer was awaited"),
    ResponseRule(None, "", UNKNOWN, "an exception that rmqkit does not know"),
)


def classify_attempt(fields: Mapping[str, Any], request_kind: RequestKind = RequestKind.SEND) -> Attempt:
    """Convert an attempt reported by the driver's hook. The meaning of a broker's code depends on ``request_kind``."""
    outcome = UNKNOWN
    code = None
    remark = ""
    reason = "the client reported no result"
    error = fields.get("error")
    status = fields.get("status")
    if error is not None:
        name = str(error.get("class", ""))
        remark = str(error.get("message") or "")
        if name == "MQBrokerException":
            code = int(error["code"])
            rule = classify(code, remark, request_kind)
            name = response_name(code)
        else:
            rule = next(rule for rule in RULES if rule.matches(name, remark))
        outcome = rule.outcome
        reason = with_remark(f"{name}: {rule.reason}", "" if code is None else remark)
    elif status == STORED:
        outcome = Outcome.ACKNOWLEDGED
        code = 0
        reason = "a majority of the group has it"
    elif status is not None:
        code = STATUS_CODES.get(status)
        reason = f"unknown status {status}" if code is None else f"{status}: {classify(code, '').reason}"
    elif "endNanos" in fields:
        reason = "one-way: written, and never answered"
    return Attempt(
        address=str(fields.get("broker") or ""),
        queue_id=int(fields.get("queueId", -1)),
        outcome=outcome,
        code=code,
        remark=remark,
        reason=reason,
        latency_ms=_latency_ms(fields),
    )


def classify_outcomes(
    answer: Mapping[str, Any], message_ids: Sequence[str], request_kind: RequestKind = RequestKind.SEND
) -> tuple[SendOutcome, ...]:
    """Return the outcome of each message of a request. Latency is as measured by the Java process.

    Raises DriverError if the answer has no list of attempts: the driver did not try to send, because it does not know
    the producer.
    """
    if "attempts" not in answer:
        raise DriverError(
            f"the Java driver did not send {message_ids[0]}: {format_error(answer.get('error'))}",
            hint="was the producer closed?",
        )
    attempts = tuple(classify_attempt(item, request_kind) for item in answer["attempts"])
    latency_ms = _latency_ms(answer)
    outcome: Refused | OutcomeUnknown
    if answer.get("status") == STORED:
        # A batch has one id per message, joined by commas, and the queue offset of its first message.
        # TransactionSendResult has no id (DefaultMQProducerImpl.sendMessageInTransaction), but its attempt does.
        ids = str(answer.get("offsetMsgId") or answer["attempts"][-1].get("offsetMsgId") or "").split(",")
        if all(ids) and len(ids) == len(message_ids) and "queueOffset" in answer:
            return tuple(
                Acknowledged(
                    message_id=message_id,
                    address=attempts[-1].address if attempts else "",
                    latency_ms=latency_ms,
                    broker_message_id=broker_message_id,
                    queue_id=int(answer.get("queueId", -1)),
                    queue_offset=int(answer["queueOffset"]) + number,
                    broker_name=str(answer.get("brokerName", "")),
                    attempts=attempts,
                )
                for number, (message_id, broker_message_id) in enumerate(zip(message_ids, ids, strict=True))
            )
        reason = "the client said SEND_OK, but not where each message is"
        outcome = OutcomeUnknown(message_id="", latency_ms=latency_ms, code=0, reason=reason, attempts=attempts)
    elif attempts:
        outcome = combine_failures("", attempts, latency_ms=latency_ms)
    else:
        error = answer.get("error") or {}
        reason = f"the client wrote nothing: {format_error(error)}"
        remark = str(error.get("message") or "")
        outcome = Refused(message_id="", latency_ms=latency_ms, remark=remark, reason=reason)
    return tuple(replace(outcome, message_id=message_id) for message_id in message_ids)


def format_error(error: Mapping[str, Any] | None) -> str:
    """Format an exception and its causes as one line, without RocketMQ's links to its web pages."""
    parts = []
    while error:
        message = " ".join(
            re.sub(r"\s*(See|For more information).*", "", str(error.get("message") or ""), flags=re.S).split()
        )
        parts.append(f"{error.get('class', '?')}: {message}" if message else str(error.get("class", "?")))
        error = error.get("cause")
    return "; caused by ".join(parts) or "no reason given"


def _latency_ms(fields: Mapping[str, Any]) -> float:
    if "startNanos" not in fields or "endNanos" not in fields:
        return 0.0
    return float((fields["endNanos"] - fields["startNanos"]) / 1e6)


# -- The Java process

CLIENT_UID = 21900
"""Clients run as their own user, so that their traffic can be told from that of brokers and NameServers."""

_DATA = PurePosixPath("/var/lib/rocketmq")


@dataclass(frozen=True, slots=True, kw_only=True)
class JavaContainer:
    """The driver's container: an image built by rmqkit, a network (Docker's ``--network``) and labels."""

    image: str
    network: str
    labels: Mapping[str, str] = field(default_factory=dict)
    name: str = "rmqkit"

    @classmethod
    def inside(cls, cluster: Cluster, *, network: str | None = None) -> JavaContainer:
        """Run in the cluster's network, with its image and labels. Removing the cluster also removes the driver.

        ``network`` selects another network: ``host`` reaches a local cluster through its published ports. Raises
        ReadOnlyClusterError for a cluster that rmqkit did not start.
        """
        network = network or cluster.network_mode
        container = cluster.process_id_of((*cluster.services, NET_SERVICE)[0])
        assert cluster.backend is not None  # else process_id_of has raised
        if cluster.spec is None:
            raise ReadOnlyClusterError(
                "the image of a cluster that rmqkit did not start is unknown", hint="give image="
            )
        container_labels = cluster.backend.state(container).labels
        # Copy the owner, too: a cluster's owner is read from any of its containers.
        labels = {name: container_labels[name] for name in OWNER_LABELS if name in container_labels}
        return cls(
            image=cluster.spec.image_ref, network=network, labels={**labels, LABEL_ROLE: "client"}, name=cluster.name
        )

    @classmethod
    def of(cls, image: str, *, network: str = "host") -> JavaContainer:
        """Run anywhere, for clusters that rmqkit did not start."""
        name = f"rmqkit-java-{os.getpid()}-{secrets.token_hex(3)}"
        return cls(image=image, network=network, labels=Owner.current().labels(name, kept=False), name=name)

    def command(self, name: str, *, heap: str, java_options: str) -> list[str]:
        """Return the command to run. It has no log driver, which would store every line on disk a second time."""
        labels = [word for key, value in self.labels.items() for word in ("--label", f"{key}={value}")]
        return [
            *LOCAL.command("run", "--interactive", "--rm", "--pull=never", "--name", name, "--network", self.network),
            *("--user", f"{CLIENT_UID}:{CLIENT_UID}", "--tmpfs", f"{_DATA}:mode=1777,size=64m"),
            *("--cap-drop", "ALL", "--security-opt", "no-new-privileges", "--log-driver", "none", "--no-healthcheck"),
            *("--env", f"RMQ_HEAP={heap}", "--env", f"RMQ_JAVA_OPTS={java_options}", *labels, self.image, "driver"),
        ]


PROTOCOL = 1
EXIT_TIMEOUT_S = 12.0
"""The program takes up to 8 s to unregister its clients, then ends itself."""

QUICK_START = "-XX:TieredStopAtLevel=1"
"""Use only the JVM's quick compiler, which makes short tests start faster. Not suitable for measuring throughput."""


_IMAGE_ERRORS = ("No such image", "Unable to find image", "has no Java driver")
"""Messages from Docker or the image if the image is missing, or has no Java driver."""


class JavaProcess(LineProcess, Closing):
    """The running program. The constructor starts it and waits for its first line; ``with`` or :meth:`close` ends it.

    It runs as ``docker run -i --rm``. If this process is killed, the pipe closes, the program ends and Docker removes
    the container. Several threads may use this object.

    Raises DriverMissingError if Docker, the image or the driver in it is missing, and DriverError if the program does
    not start or uses another protocol version.
    """

    def __init__(
        self, place: JavaContainer, *, heap: str = "128m", java_options: str = QUICK_START, timeout_s: float = 60.0
    ) -> None:
        self.place = place
        self.container = f"{place.name}-java-{secrets.token_hex(3)}"
        self.listeners: dict[str, Callable[[dict[str, Any]], None]] = {}
        """Called with each event of the consumer or producer of that name, like :meth:`on_event`."""
        command = place.command(self.container, heap=heap, java_options=java_options)
        try:
            super().__init__(command, name=self.container, environment=LOCAL.environment(), grace_s=EXIT_TIMEOUT_S)
        except FileNotFoundError as error:
            raise DriverMissingError(
                "the Java driver runs in a container, and `docker` is not in the PATH",
                hint="install Docker's command line (Debian: docker.io or docker-cli)",
            ) from error
        try:
            hello = self._wait(self.hello, timeout_s=timeout_s, what="`docker run`")
            if hello.get("protocol") != PROTOCOL:
                raise DriverMissingError(
                    f"the Java driver in {place.image} speaks protocol {hello.get('protocol')}, not {PROTOCOL}",
                    hint=self._rebuild_hint(),
                )
        except BaseException:
            self.kill()
            raise

    @property
    def client(self) -> str:
        """The Java client and its version, such as ``rocketmq-client 4.9.8 (Java 1.8.0_504)``."""
        hello = self.hello.result()
        version = str(hello.get("client", "?")).removeprefix("V").replace("_", ".")
        return f"rocketmq-client {version} (Java {hello.get('java', '?')})"

    def call(self, verb: str, *, timeout_s: float, **fields: Any) -> dict[str, Any]:
        """Send a command and wait for its answer. Raises DriverError with the Java client's message if it fails."""
        answer = self.request(verb, timeout_s=timeout_s, **fields)
        if not answer.get("ok"):
            raise DriverError(
                f"the Java client refused {verb}: {format_error(answer.get('error'))}",
                hint="this is the client's own message",
            )
        return answer

    def request(self, verb: str, *, timeout_s: float, **fields: Any) -> dict[str, Any]:
        """Send a command and return its answer, even one that reports an error. Raises DriverError if none comes."""
        return self._wait(self.send({"do": verb, **fields}), timeout_s=timeout_s, what=verb)

    def _wait(self, future: Future[dict[str, Any]], *, timeout_s: float, what: str) -> dict[str, Any]:
        try:
            return future.result(timeout=timeout_s)
        except TimeoutError as error:
            raise DriverError(
                f"the Java driver gave no answer to {what} within {timeout_s:g} s",
                hint=f"`docker top {self.container}` shows whether it runs; is the machine overloaded?",
                details=self.last_lines,
            ) from error

    def close(self) -> None:
        """Let the program unregister its clients and end; kill it if it does not. May be called twice."""
        self._closing = True
        self.close_input()
        try:
            self._process.wait(EXIT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.kill()
        self.release()

    def terminate(self) -> None:
        """Kill the program with SIGKILL. Its clients do not unregister from the brokers."""
        # By name, because the container may exist even if ``docker run`` was interrupted while starting it. If Docker
        # does not answer, the program ends by itself when its input is closed.
        with suppress(EngineError):
            LOCAL.try_run("rm", "--force", "--volumes", self.container)
        super().terminate()

    def _rebuild_hint(self) -> str:
        return f"build the image again with this version of rmqkit: rmqkit build {self.place.image.rpartition(':')[2]}"

    def on_event(self, event: dict[str, Any]) -> None:
        """Pass an event to the listener of its consumer or producer."""
        if event["event"] == "hello":
            self.hello.set_result(event)
        listener = self.listeners.get(str(event.get("consumer") or event.get("producer")))
        if listener is not None:
            listener(event)

    def end_error(self) -> DriverError | DriverMissingError:
        """Return the error for a program that has ended. If it never wrote a line, the image is usually the reason."""
        if self._closing:
            return DriverError("the Java driver was closed")
        code = self._process.poll()
        if self.hello.done():
            return DriverError(
                f"the Java driver exited unexpectedly with exit code {code}",
                details=self.last_lines,
                hint="137 means that it was killed, 3 that the JVM ran out of memory (increase heap)",
            )
        if any(text in line for line in self.last_lines for text in _IMAGE_ERRORS):
            return DriverMissingError(
                f"the image {self.place.image} is missing or has no Java driver",
                details=self.last_lines[-3:],
                hint=self._rebuild_hint(),
            )
        return DriverMissingError(
            f"the Java driver did not start: exit code {code}",
            details=self.last_lines,
            hint="the lines above come from Docker or Java; check that `docker info` works",
        )


# -- Producer and consumer

DEFAULT_TIMEOUT_S = 3.0
"""The default of DefaultMQProducer.sendMsgTimeout."""
DEFAULT_RETRIES = 2
"""The default of DefaultMQProducer.retryTimesWhenSendFailed: up to three attempts per send."""
QUEUE_MEGABYTES = 4
"""How much the consumer prefetches per queue. With its default of 100 MiB, eight queues overflow a small heap."""
HEARTBEAT_INTERVAL_S = 5.0
"""How often a consumer sends heartbeats to its brokers (the client's default: 30 s).

When a consumer's queues change, it gives its subscription a new version and tells the brokers at once
(RebalancePushImpl.messageQueueChanged). But if another heartbeat is being sent at that moment, this one is skipped
(MQClientInstance: "lock heartBeat, but failed"), and every pull is answered with 25 SUBSCRIPTION_NOT_LATEST until the
next one. This happens at some starts, and would delay a test by 30 s.
"""
CALL_TIMEOUT_S = 30.0
TIMEOUT_MARGIN_S = 4.0
"""The client's timeout does not cover its requests to a NameServer (3 s each, MQClientAPIImpl)."""

LocalDecision = Literal["commit", "rollback", "unknown", "throw"]
CheckDecision = Literal["commit", "rollback", "unknown"]


class _Client(Closing):
    """One client in a Java process, which it either owns or shares with others.

    ``process`` is a JVM that several clients share. Otherwise the client gets its own, with ``heap``. ``image`` (made
    by ``rmqkit build``) and ``network`` are needed for a cluster that rmqkit did not start.
    """

    name = JAVA

    def __init__(
        self,
        target: Target,
        kind: str,
        fields: Mapping[str, Any],
        on_event: Callable[[dict[str, Any]], None],
        *,
        process: JavaProcess | None = None,
        image: str | None = None,
        network: str | None = None,
        heap: str = "128m",
    ) -> None:
        check_plain_text(target, driver=JAVA)
        self._owns_process = process is None
        if process is None:
            if image is not None:
                place = JavaContainer.of(image, network=network or "host")
            elif target.cluster is not None:
                place = JavaContainer.inside(target.cluster, network=network)
            else:
                raise UsageError(
                    "the Java driver runs in a container, but its image and network are unknown",
                    hint="give the cluster (Target.of(cluster)), or image= (made by `rmqkit build`) and network=",
                )
            process = JavaProcess(place, heap=heap)
        self.process = process
        self.handle = f"{type(self).__name__}-{secrets.token_hex(4)}"
        self._open = True
        process.listeners[self.handle] = on_event
        try:
            process.call(
                kind, timeout_s=CALL_TIMEOUT_S, name=self.handle, namesrv=";".join(target.nameservers), **fields
            )
        except BaseException:
            self._open = False  # there is nothing to close but the process
            self.close()
            raise

    @property
    def client(self) -> str:
        return self.process.client

    def close(self) -> None:
        """End the client, and its process unless that is shared. Pending sends end as unknown."""
        was_open = self._open
        self._open = False
        if self._owns_process:
            self.process.close()
        elif was_open and self.process.alive:
            with suppress(DriverError):  # the process has ended in the meantime
                self.process.call("close", timeout_s=CALL_TIMEOUT_S, name=self.handle)
        self.process.listeners.pop(self.handle, None)


class JavaProducer(_Client):
    """Sends through DefaultMQProducer, or TransactionMQProducer if ``transactional``. Several threads may use it.

    ``retries`` is the client's own setting (its default: 2); the outcome lists every attempt. Bodies longer than
    ``compress_over`` bytes are compressed (the client's default: 4096). Up to ``threads`` sends may be pending.
    ``route_refresh_s`` is how often the client asks for routes (its default: every 30 s, which is the largest part of
    its outage after a failover). ``options`` are ``process``, ``image``, ``network`` and ``heap`` of
    :class:`_Client`. ``on_check`` gets each transaction check: ``messageId``, the client's ``answer``, ``known`` and
    ``nanos``. Raises the errors of :class:`JavaProcess`.
    """

    def __init__(
        self,
        target: Target,
        *,
        producer_group: str = "rmqkit_producer",
        retries: int = DEFAULT_RETRIES,
        timeout_s: float = DEFAULT_TIMEOUT_S,
        compress_over: int = 4096,
        threads: int = 32,
        transactional: bool = False,
        route_refresh_s: float | None = None,
        on_check: Callable[[dict[str, Any]], None] = lambda _event: None,
        **options: Any,
    ) -> None:
        self.hidden_retries = retries > 0
        self._timeout_s = timeout_s
        fields = {
            "group": producer_group,
            "retries": retries,
            "timeoutMs": _ms(timeout_s),
            "compressOver": compress_over,
            "threads": threads,
            "transactional": transactional,
        }
        if route_refresh_s is not None:
            fields["routeRefreshMs"] = _ms(route_refresh_s)
        super().__init__(target, "producer", fields, on_check, **options)

    def send(
        self, message: OutgoingMessage, *, timeout_s: float | None = None, queue_id: int | None = None
    ) -> SendOutcome:
        """Send one message, with the client's own retries.

        A message with a ``queue_id`` or a sharding key is not retried (DefaultMQProducerImpl.sendSelectImpl).
        """
        fields = _fields(message) if queue_id is None else {**_fields(message), "queueId": queue_id}
        return self._send("send", fields, [message], timeout_s)[0]

    def send_oneway(self, message: OutgoingMessage, *, timeout_s: float | None = None) -> SendOutcome:
        return self._send("oneway", _fields(message), [message], timeout_s)[0]

    def send_batch(
        self, messages: Sequence[OutgoingMessage], *, timeout_s: float | None = None
    ) -> tuple[SendOutcome, ...]:
        """Send several messages of one topic in one request, and return one outcome for each.

        4.5.1 refuses all batches in DLedger mode.
        """
        if not messages:
            raise UsageError("the batch is empty", hint="give at least one message")
        return self._send("batch", {"messages": [_fields(message) for message in messages]}, messages, timeout_s)

    def send_transaction(
        self,
        message: OutgoingMessage,
        *,
        local: LocalDecision,
        checks: Sequence[CheckDecision] = (),
        timeout_s: float | None = None,
    ) -> SendOutcome:
        """Send a half message, then end its local transaction with ``local``. Returns the outcome of the half message.

        ``checks`` are the answers to the broker's transaction checks, one each; the last one is repeated. The commit is
        sent one-way, so only the message's delivery or a transaction check shows whether it arrived.
        """
        fields = {**_fields(message), "local": local, "checks": list(checks)}
        return self._send("transaction", fields, [message], timeout_s)[0]

    def _send(
        self, verb: str, fields: dict[str, Any], messages: Sequence[OutgoingMessage], timeout_s: float | None
    ) -> tuple[SendOutcome, ...]:
        if not self._open:
            raise DriverError("the Java producer was closed")
        timeout = self._timeout_s if timeout_s is None else timeout_s
        ids = [message.message_id for message in messages]
        began = time.perf_counter()
        try:
            fields = {"producer": self.handle, **fields, "timeoutMs": _ms(timeout)}
            answer = self.process.request(verb, timeout_s=timeout + TIMEOUT_MARGIN_S, **fields)
        except DriverError as error:
            kind = Refused if isinstance(error, NotWrittenError) else OutcomeUnknown
            latency_ms = (time.perf_counter() - began) * 1000
            return tuple(kind(message_id=message_id, latency_ms=latency_ms, reason=error.what) for message_id in ids)
        return classify_outcomes(answer, ids, RequestKind.BATCH if verb == "batch" else RequestKind.SEND)


class JavaConsumer(_Client):
    """Receives through DefaultMQPushConsumer. Only one thread may use it.

    Up to ``threads`` messages are returned before the first must be acknowledged. ``from_where`` applies to a new
    group; the default is the topic's first message. ``orderly`` consumes each queue in order. ``options`` are as
    for :class:`JavaProducer`.
    """

    def __init__(
        self,
        target: Target,
        *,
        topic: str,
        consumer_group: str,
        expression: str = "*",
        from_where: Literal["first", "last"] = "first",
        orderly: bool = False,
        max_reconsume_times: int | None = None,
        threads: int = 64,
        heartbeat_s: float = HEARTBEAT_INTERVAL_S,
        **options: Any,
    ) -> None:
        self.topic = topic
        self.consumer_group = consumer_group
        self._messages: queue.SimpleQueue[dict[str, Any]] = queue.SimpleQueue()
        fields = {
            "group": consumer_group,
            "topics": [{"topic": topic, "expression": expression}],
            "from": from_where,
            "orderly": orderly,
            "queueMegabytes": QUEUE_MEGABYTES,
            "threads": threads,
            "heartbeatMs": _ms(heartbeat_s),
        }
        if max_reconsume_times is not None:
            fields["maxReconsumeTimes"] = max_reconsume_times
        super().__init__(target, "consumer", fields, self._messages.put, **options)

    def poll(self, timeout_s: float) -> tuple[Received, ...]:
        """Return new messages, waiting up to ``timeout_s`` for the first. Raises DriverError if the process ended."""
        deadline = Deadline.after(timeout_s)
        while True:
            with suppress(queue.Empty):
                first = self._messages.get(timeout=min(deadline.left_s, 0.2))
                rest = [self._messages.get() for _ in range(self._messages.qsize())]
                return tuple(map(to_received, (first, *rest)))
            if deadline.passed:
                return ()
            if not self.process.alive:
                raise DriverError(f"the consumer of {self.topic} in {self.consumer_group} is gone: its process ended")

    def ack(self, messages: Sequence[Received]) -> None:
        """Mark the messages as consumed. The client commits offsets every 5 s and when it is closed."""
        self._answer(messages, later=False)

    def later(self, messages: Sequence[Received]) -> None:
        self._answer(messages, later=True)

    def _answer(self, messages: Sequence[Received], *, later: bool) -> None:
        if messages:
            tokens = [message.token for message in messages]
            self.process.call("ack", timeout_s=10, consumer=self.handle, tokens=tokens, later=later)


def to_received(line: Mapping[str, Any]) -> Received:
    """Convert a message line of the program to the drivers' type."""
    properties = MappingProxyType({str(key): str(text) for key, text in line.get("properties", {}).items()})
    return Received(
        topic=str(line["topic"]),
        body=base64.b64decode(line["body"]),
        message_id=message_id_of(properties),
        keys=tuple(line.get("keys", ())),
        tags=str(line.get("tags", "")),
        properties=properties,
        queue_id=int(line["queueId"]),
        queue_offset=int(line["queueOffset"]),
        reconsume_times=int(line["reconsumeTimes"]),
        born_ms=int(line["bornTimestamp"]),
        store_ms=int(line["storeTimestamp"]),
        broker_name=str(line.get("brokerName", "")),
        token=str(line.get("token", "")),
    )


def _fields(message: OutgoingMessage) -> dict[str, Any]:
    optional_fields = {
        "tags": message.tags,
        "keys": list(message.keys),
        "properties": dict(message.properties),
        "delayLevel": message.delay_level,
        "shardingKey": message.sharding_key,
    }
    return {
        "topic": message.topic,
        "body": base64.b64encode(message.body).decode("ascii"),
        "messageId": message.message_id,
        **{name: value for name, value in optional_fields.items() if value},
    }


def _ms(seconds: float) -> int:
    return max(1, round(seconds * 1000))

"""Clients behind one interface: the built-in one, librocketmq (native), and the official Java and gRPC clients.

:func:`open_producer` and :func:`open_consumer` import the client that they need.

Rules for a driver:

- A problem in the cluster or the client process is an *outcome* of a send. For a consumer it is an empty poll or an
  :class:`~rmqkit.errors.RmqkitError`, after which the caller may poll again.
- Misuse raises a :class:`~rmqkit.errors.UsageError`. If the client is not installed, the constructor
  raises :class:`~rmqkit.errors.DriverMissingError`.
- The constructor starts the client, so every object is ready for use.
- ``close`` has a time limit, may be called twice, and leaves no process, container, thread or file behind.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Protocol, Self, runtime_checkable

from rmqkit.client.broker import BrokerClient
from rmqkit.client.group import check_subscriptions
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.nameserver import Routes
from rmqkit.client.outcomes import SendOutcome
from rmqkit.client.protocol.bodies import Subscription
from rmqkit.client.protocol.messages import UNIQUE_KEY
from rmqkit.client.transport.connect import NO_SECURITY, ClientSecurity, parse_nameservers
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.spec.security import TlsMode
from rmqkit.errors import ClusterError, NotFoundError, RemoteError, TransportError, UsageError, WireError

if TYPE_CHECKING:
    from rmqkit.cluster.cluster import Cluster

BUILT_IN = "built-in"
NATIVE = "native"
JAVA = "java"
GRPC = "grpc"
_CLASSES = {
    BUILT_IN: ("builtin", "BuiltInProducer", "BuiltInConsumer"),
    NATIVE: ("python_client", "NativeProducer", "NativeConsumer"),
    JAVA: ("java", "JavaProducer", "JavaConsumer"),
    GRPC: ("python_client", "GrpcProducer", "GrpcConsumer"),
}
"""The module of each driver, and its producer and consumer classes.

A module is imported only when its driver is used, so that one client does not require the others.
"""
DRIVERS = tuple(_CLASSES)

_TIMEOUT_S = 2.0

RMQKIT_ID = "rmqkit-id"
"""The property that carries rmqkit's message id if the client sets UNIQ_KEY itself."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """The cluster that a driver talks to.

    ``nameservers`` is ``"a:9876;b:9876"`` or a sequence of addresses, and is stored as a tuple.
    ``cluster`` is for drivers that run inside it (java); it is None if only the NameServers' addresses are known.
    ``security`` holds credentials and TLS settings; the default is that of ``cluster``.
    """

    nameservers: Sequence[str]
    cluster: Cluster | None = None
    security: ClientSecurity = NO_SECURITY

    def __post_init__(self) -> None:
        object.__setattr__(self, "nameservers", parse_nameservers(self.nameservers))
        if self.cluster is not None and self.security == NO_SECURITY:
            object.__setattr__(self, "security", self.cluster.security)

    @classmethod
    def of(cls, cluster: Cluster) -> Target:
        """Return the target for a running cluster."""
        return cls(nameservers=cluster.nameservers, cluster=cluster)


@dataclass(frozen=True, slots=True, kw_only=True)
class Received:
    """One message as a consumer received it.

    ``message_id`` is rmqkit's id (``message_id_of``); it is empty if the message has none. ``queue_id`` and
    ``queue_offset`` are None if the client does not report them. ``token`` identifies the message for the driver's
    ``ack`` and ``later``.
    """

    topic: str
    body: bytes
    message_id: str
    keys: tuple[str, ...] = ()
    tags: str = ""
    properties: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))
    queue_id: int | None = None
    queue_offset: int | None = None
    reconsume_times: int = 0
    born_ms: int | None = None
    store_ms: int | None = None
    broker_name: str = ""
    token: str = field(default="", compare=False, repr=False)

    @property
    def unique_key(self) -> str:
        """The message's UNIQ_KEY: rmqkit's id, unless a client with hidden retries sent the message."""
        return self.properties.get(UNIQUE_KEY, "")


def message_id_of(properties: Mapping[str, str]) -> str:
    """Return rmqkit's id of a message: the property rmqkit-id if there is one, else UNIQ_KEY, else ""."""
    return properties.get(RMQKIT_ID) or properties.get(UNIQUE_KEY, "")


def check_plain_text(target: Target, *, driver: str) -> None:
    """Raise UsageError if the cluster's NameServers only accept TLS, because this client does not support it."""
    spec = target.cluster.spec if target.cluster is not None else None
    if spec is not None and spec.tls is not None and spec.tls.nameserver_tls_mode is TlsMode.ENFORCING:
        raise UsageError(
            f"the {driver} driver uses plain text, but this cluster's NameServers only accept TLS",
            hint="use the built-in driver, or TlsSpec(nameserver_mode='permissive')",
        )


@runtime_checkable
class DriverClient(Protocol):
    """The interface that producers and consumers share."""

    @property
    def name(self) -> str:
        """One of :data:`DRIVERS`."""

    @property
    def client(self) -> str:
        """The client and its version, such as ``rocketmq-client-python 2.0.0``."""

    def close(self) -> None:
        """End the client within a limited time.

        Pending sends end as unknown. Messages that were not acknowledged are delivered again to other or future members
        of the group.
        """

    def __enter__(self) -> Self: ...

    def __exit__(self, *_: object) -> None: ...


@runtime_checkable
class DriverProducer(DriverClient, Protocol):
    """Sends through one client. Several threads may use it.

    The constructor of a driver's class takes ``(target, *, producer_group: str, ...)``.
    """

    hidden_retries: bool
    """Whether the client retries by itself, so that one send may be stored several times."""

    def send(self, message: OutgoingMessage, *, timeout_s: float | None = None) -> SendOutcome:
        """Send one message, including the client's own retries.

        The call ends within ``timeout_s`` (None: the client's default) plus a few seconds. ``queue_id`` and
        ``queue_offset`` are -1 if the client does not report them.
        """

    def send_oneway(self, message: OutgoingMessage, *, timeout_s: float | None = None) -> SendOutcome:
        """Send without an answer: OutcomeUnknown if the request may have been sent, Refused if it certainly was not."""


@runtime_checkable
class DriverConsumer(DriverClient, Protocol):
    """Receives one topic through one client. Only one thread may use it.

    The constructor of a driver's class takes ``(target, *, topic, consumer_group, expression="*", ...)``. A new
    group begins at the topic's first message.
    """

    def poll(self, timeout_s: float) -> tuple[Received, ...]:
        """Return new messages, waiting up to ``timeout_s`` for the first; empty if none arrived.

        Messages count as consumed once they are passed to :meth:`ack`; a client may return no others until then. If a
        problem lasts for the whole time, the result is empty, or an RmqkitError is raised if the client reports the
        reason.
        """

    def ack(self, messages: Sequence[Received]) -> None:
        """Mark the messages as consumed. The group's offset is committed some time later."""

    def later(self, messages: Sequence[Received]) -> None:
        """Have the messages delivered again (RECONSUME_LATER): after 10 s at first, with a longer delay each time."""


def check_group_subscription(target: Target, *, topic: str, consumer_group: str, expression: str) -> None:
    """Raise :class:`~rmqkit.errors.OtherSubscriptionError` if ``consumer_group`` is online with another subscription.

    If no broker answers, nothing is raised: the client that starts next reports the problem.
    """
    with (
        suppress(TransportError, RemoteError, WireError, ClusterError, NotFoundError),
        ChannelPool(connect_timeout_s=_TIMEOUT_S, security=target.security) as pool,
    ):
        route = Routes(pool, target.nameservers, timeout_s=_TIMEOUT_S).get(topic)
        masters = [BrokerClient(pool, broker.master, timeout_s=_TIMEOUT_S) for broker in route.brokers if broker.master]
        check_subscriptions(masters, "", consumer_group, (Subscription(topic, expression),))


def open_producer(
    driver: str, target: Target, *, producer_group: str = "rmqkit_producer", **options: Any
) -> DriverProducer:
    """Open a producer of the named driver. ``options`` are passed to the driver.

    Raises UsageError for an unknown driver and DriverMissingError if its client is not installed.
    """
    producer_class, _ = _import_classes(driver)
    return producer_class(target, producer_group=producer_group, **options)


def open_consumer(
    driver: str, target: Target, *, topic: str, consumer_group: str, expression: str = "*", **options: Any
) -> DriverConsumer:
    """Open a consumer of the named driver and subscribe it. ``options`` are passed to the driver.

    Raises the same errors as :func:`open_producer`, and OtherSubscriptionError if the group is online with another
    subscription.
    """
    _, consumer_class = _import_classes(driver)
    subscription = {"topic": topic, "consumer_group": consumer_group, "expression": expression}
    if driver != BUILT_IN:  # the built-in consumer checks this itself
        check_plain_text(target, driver=driver)
        check_group_subscription(target, **subscription)
    return consumer_class(target, **subscription, **options)


def check_driver(name: str) -> str:
    """Return ``name`` if it is a driver. Otherwise raises UsageError with a list of drivers."""
    if name not in DRIVERS:
        raise UsageError(f"there is no driver {name!r}", hint=f"use one of {', '.join(DRIVERS)}")
    return name


def _import_classes(driver: str) -> tuple[Callable[..., DriverProducer], Callable[..., DriverConsumer]]:
    module_name, producer, consumer = _CLASSES[check_driver(driver)]
    module = importlib.import_module(f"rmqkit.drivers.{module_name}")
    return getattr(module, producer), getattr(module, consumer)

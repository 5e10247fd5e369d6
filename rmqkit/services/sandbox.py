"""A sandbox for the user's service: a cluster with its topics, behind the interceptor."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, fields, replace
from typing import Annotated, Any, Final, Self

from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.interception import intercept
from rmqkit.cluster.start import start_cluster
from rmqkit.cluster.topics import create_topic, parse_topic
from rmqkit.faults import Fault, MessageFault
from rmqkit.faults.process import NameServerFault
from rmqkit.history import History
from rmqkit.replication import mode_of
from rmqkit.runs.options import BACKEND, NamespaceFaultOptions, Option, broker_keys, reject_cluster_options
from rmqkit.settings import Settings
from rmqkit.spec.layout import LOOPBACK
from rmqkit.timing import FAST, heartbeat_ms

VERSION: Final = "4.9.7"
PROXY_VERSION: Final = "5.5.1"
"""The default versions without and with the proxy. Their jars are published, so they need no compiling."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SandboxPlan(NamespaceFaultOptions):
    """The cluster that a service is tested with. Raises UsageError for an invalid value.

    For a field that is None, its ``RMQKIT_*`` environment variable or its default applies.
    """

    version: Annotated[
        str | None,
        Option(f"RocketMQ version, such as 4.9.8 (default {VERSION}; with --proxy {PROXY_VERSION})", new_cluster=True),
    ] = None
    backend: Annotated[str | None, replace(BACKEND, new_cluster=True)] = None
    mode: Annotated[
        str | None,
        Option(
            "replication mode: single (default), dledger (default for a broker fault), controller or master-slave",
            new_cluster=True,
        ),
    ] = None
    config: Annotated[
        tuple[str, ...], Option("set a key of broker.conf; repeatable", metavar="KEY=VALUE", new_cluster=True)
    ] = ()
    timing: Annotated[
        str | None,
        Option(
            "failover speed: fast (default, with a stable master address) or stock (as in production)", new_cluster=True
        ),
    ] = None
    topic: Annotated[
        tuple[str, ...],
        Option("create this topic; repeatable. TYPE is DELAY, FIFO or TRANSACTION (RocketMQ 5)", metavar="NAME[:TYPE]"),
    ] = ()
    proxy: Annotated[bool, Option("add RocketMQ's proxy for gRPC clients", new_cluster=True)] = False
    advertise: Annotated[
        str, Option("IPv4 address of this machine for clients, if they run in containers", metavar="ADDRESS")
    ] = LOOPBACK
    timeout_s: Annotated[float | None, Option(f"longest wait for the cluster (default {Settings().timeout_s:g} s)")] = (
        None
    )

    def __post_init__(self) -> None:
        for name in ("config", "topic"):
            object.__setattr__(self, name, tuple(getattr(self, name)))
        NamespaceFaultOptions.__post_init__(self)
        if self.namespace:
            reject_cluster_options(SandboxPlan, self.changed(), "--namespace names a running cluster")
        broker_keys(self.config)
        for topic in self.topic:
            parse_topic(topic)
        heartbeat_ms(self.timing or FAST)
        mode_of(self.mode or "single")

    def changed(self) -> dict[str, Any]:
        """Return the fields that differ from their defaults."""
        return {item.name: value for item in fields(self) if (value := getattr(self, item.name)) != item.default}

    def complete(self) -> Self:
        """Return a copy with the values that the environment sets, for a command that repeats a run elsewhere."""
        if self.namespace:
            return self
        settings, names = self.settings(), ("version", "backend", "mode", "timing", "proxy")
        return replace(self, **{name: getattr(settings, name) for name in names if os.getenv(f"RMQKIT_{name.upper()}")})

    def settings(self, faults: Sequence[Fault] = ()) -> Settings:
        """Return the settings of the environment, overridden by this plan. Faults of brokers get a DLedger group."""
        options = {name: value for name, value in self.changed().items() if hasattr(Settings, name)}
        defaults = {
            "version": PROXY_VERSION if Settings.read(environ=os.environ, options=options).proxy else VERSION,
            "mode": "single" if all(isinstance(each, MessageFault | NameServerFault) for each in faults) else "dledger",
            "timing": FAST,
        }
        return Settings.read(environ=os.environ, options=options, ini=defaults)


@contextmanager
def start_sandbox(
    plan: SandboxPlan,
    *,
    faults: Sequence[Fault] = (),
    history: History | None = None,
) -> Iterator[Cluster]:
    """Start a cluster with the plan's topics and an interceptor, and remove it at the end of the block.

    ``faults`` are not injected: they choose the default mode, and the disks and clocks of the brokers. As in
    production, brokers do not create topics by themselves. The interceptor records in ``history``. Raises the errors of
    ``start_cluster``. If the plan names a namespace, its cluster is used instead, and stays with its topics.
    """
    settings = plan.settings(faults)
    starting: AbstractContextManager[Cluster] = start_cluster(
        settings=settings,
        if_supported={name: value for fault in faults for name, value in fault.spec_overrides.items()},
        config={"autoCreateTopicEnable": "false", **broker_keys(plan.config)},
    )
    if plan.namespace:
        starting = plan.attach(allow_faults=plan.allow_faults, settings=settings)
    with starting as cluster:
        for wait in (False, True):  # all topics are created first, so that the followers copy them in one round
            for topic in plan.topic:
                create_topic(cluster, topic, wait=wait)
        # A single broker has no timing profiles, so the settings decide for a new cluster.
        is_fast = (cluster.timing if plan.namespace else settings.timing) == FAST
        with intercept(cluster, history=history, stable_address=is_fast, advertise=plan.advertise, grpc=settings.proxy):
            yield cluster

"""Plans for sending and receiving, the pace of a load, and the checks before it starts."""

from __future__ import annotations

import math
import random
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from rmqkit.client.broker import BrokerClient, Capabilities
from rmqkit.client.group import check_client_group
from rmqkit.client.message import check_topic
from rmqkit.client.nameserver import NameServerClient, no_nameserver_error
from rmqkit.drivers import BUILT_IN, DRIVERS
from rmqkit.errors import NoLeaderError, NotFoundError, RmqkitError, UsageError
from rmqkit.protocol.bodies import ClusterInfo
from rmqkit.transport.connect import parse_address
from rmqkit.transport.pool import Requester
from rmqkit.waiting import Pending, wait_until

FIRST_BACKOFF_S = 0.01
MAX_BACKOFF_S = 1.0
END_TOLERANCE_S = 1e-6
"""Tolerance for the end of a run: a message due this close to the end counts as due at the end (rounding errors)."""


class Pacer:
    """Computes when each message of one thread is due, in seconds of the monotonic clock.

    With ``catch_up`` the schedule is fixed (open loop): after a slow answer the messages behind it are sent at once,
    and their delay counts as latency (no coordinated omission). Without it the schedule restarts after a slow answer,
    so there is no burst. Without an interval a message is due when the previous one has ended (closed loop).
    """

    def __init__(self, first_due_s: float, *, interval_s: float = 0.0, catch_up: bool = False) -> None:
        self._first_s = self._due_s = first_due_s
        self._interval_s = interval_s
        self._catch_up = catch_up and interval_s > 0
        self._number = 0

    def left_s(self, now_s: float) -> float:
        """Return how long to wait for the next message; 0 if it is due."""
        return max(0.0, self._due_s - now_s)

    def record_send(self, now_s: float) -> float:
        """Record that the next message is sent now, and return when it was due: ``now_s`` itself in a closed loop."""
        due_s = self._due_s if self._catch_up else now_s
        self._number += 1
        if self._catch_up:
            # Computed from the first message, so that rounding errors do not add up.
            self._due_s = self._first_s + self._number * self._interval_s
        else:
            self._due_s = max(self._due_s + self._interval_s, now_s)
        return due_s

    def count_overdue(self, end_s: float) -> int:
        """Return how many messages were due before ``end_s`` but not sent; 0 without a fixed schedule."""
        if not self._catch_up:
            return 0
        return max(0, math.ceil((end_s - self._due_s - END_TOLERANCE_S) / self._interval_s))


class Backoff:
    """The wait after flow control: doubled each time up to a limit, with jitter from the seed.

    The jitter prevents threads that were refused together from retrying together.
    """

    def __init__(self, seed: str) -> None:
        self._random = random.Random(seed)
        self._next_s = FIRST_BACKOFF_S

    def next_wait_s(self) -> float:
        """Return the seconds to wait after another refusal: between half of the current step and all of it."""
        wait_s = self._next_s * (0.5 + self._random.random() / 2)
        self._next_s = min(self._next_s * 2, MAX_BACKOFF_S)
        return wait_s

    def reset(self) -> None:
        """Start again with the shortest wait, because a send was accepted."""
        self._next_s = FIRST_BACKOFF_S


DEFAULT_TOPIC = "TopicTest"
DEFAULT_TAG = "TagA"
DEFAULT_BODY = b"Test"
DEFAULT_GROUP = "test_consumer_group"

MAX_THREADS = 1000
MAX_DURATION_S = 30 * 86_400.0


@dataclass(frozen=True, slots=True, kw_only=True)
class SendPlan:
    """The settings of the sending side. Raises UsageError with the name of an invalid option.

    Each driver has ``threads`` threads.
    ``rate`` is in messages per second for all threads together; None sends as fast as answers arrive. Each thread keeps
    up to ``window`` sends pending, or puts ``batch`` messages into one request. The load ends after ``duration_s`` or
    ``count`` messages, whichever comes first; without either it runs until it is stopped. ``size`` is the length of the
    body; None sends "Test", as RocketMQ's tutorial does.
    """

    topic: str = DEFAULT_TOPIC
    tag: str = DEFAULT_TAG
    threads: int = 10
    rate: float | None = None
    size: int | None = None
    batch: int = 1
    window: int = 0
    duration_s: float | None = None
    count: int | None = None
    drivers: tuple[str, ...] = (BUILT_IN,)
    timeout_s: float = 3.0
    seed: int = 0

    def __post_init__(self) -> None:
        check_topic(self.topic)
        _check_count("--threads", self.threads, maximum=MAX_THREADS)
        _check_count("--batch", self.batch, maximum=10_000)
        _check_count("--window", self.window, minimum=0, maximum=100_000)
        if self.size is not None:
            _check_count("--size", self.size, maximum=16_777_216)
        _check_limits(self.duration_s, self.count)
        if self.rate is not None and not (math.isfinite(self.rate) and self.rate > 0):
            raise UsageError(
                f"--rate {self.rate:g} is out of range",
                hint="give messages per second, for example 500; without --rate there is no limit",
            )
        if self.tag != self.tag.strip() or "|" in self.tag:
            raise UsageError(
                f"--tag {self.tag!r} is not a tag", hint="give one tag, without | and without surrounding whitespace"
            )
        self._check_combination()

    def _check_combination(self) -> None:
        if self.batch > 1 and self.window:
            raise UsageError("--batch and --window cannot be combined", hint="both speed up sending: choose one")
        if self.count is not None and self.count < self.batch:
            raise UsageError(
                f"--count {self.count} is less than one --batch {self.batch}", hint="raise --count, or lower --batch"
            )
        unknown = [name for name in self.drivers if name not in DRIVERS]
        if unknown or not self.drivers:
            raise UsageError(
                f"there is no driver {', '.join(unknown) or 'named'}", hint=f"use one of {', '.join(DRIVERS)}"
            )
        if len(set(self.drivers)) < len(self.drivers):
            raise UsageError(
                f"a driver is named twice: {', '.join(self.drivers)}",
                hint="name each driver once; for more load, raise --threads",
            )
        other_drivers = [name for name in self.drivers if name != BUILT_IN]
        if other_drivers and (self.batch > 1 or self.window):
            option = "--window" if self.window else "--batch"
            raise UsageError(
                f"{option} only works with the built-in driver, but --driver {other_drivers[0]} was requested",
                hint="other drivers only send one message at a time",
            )

    @property
    def body(self) -> bytes:
        """The body of every message: "Test", or ``size`` random bytes from the seed, which do not compress."""
        return DEFAULT_BODY if self.size is None else random.Random(self.seed).randbytes(self.size)

    @property
    def senders(self) -> int:
        return self.threads * len(self.drivers)

    def driver_of(self, worker: int) -> str:
        """Return the driver of the sender ``worker``. Workers are numbered driver by driver."""
        return self.drivers[worker // self.threads]

    def share(self, worker: int) -> int | None:
        """Return how many of the ``count`` messages the sender ``worker`` sends; None if there is no limit."""
        if self.count is None:
            return None
        quota, rest = divmod(self.count, self.senders)
        return quota + (worker < rest)

    def as_dict(self) -> dict[str, Any]:
        """Return the options as the summary shows them."""
        options = {**asdict(self), "size": len(self.body), "drivers": list(self.drivers)}
        return {name: value for name, value in options.items() if name not in ("timeout_s", "seed")}


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceivePlan:
    """Settings of the receiving side: ``threads`` members of a group, until ``count`` messages or ``duration_s``."""

    topic: str = DEFAULT_TOPIC
    consumer_group: str = DEFAULT_GROUP
    expression: str = "*"
    threads: int = 1
    duration_s: float | None = None
    count: int | None = None

    def __post_init__(self) -> None:
        check_topic(self.topic)
        check_client_group(self.consumer_group)
        if not all(tag.strip() for tag in self.expression.split("||")):
            raise UsageError(
                f"invalid --expression {self.expression!r}", hint='use "*", or tags such as "TagA || TagB"'
            )
        _check_count("--members", self.threads, maximum=MAX_THREADS)
        _check_limits(self.duration_s, self.count)


def _check_limits(duration_s: float | None, count: int | None) -> None:
    if duration_s is not None and not 0 < duration_s <= MAX_DURATION_S:
        raise UsageError(
            f"--duration {duration_s:g} is out of range",
            hint="give seconds, for example 60, or leave it out and stop with Ctrl-C",
        )
    if count is not None:
        _check_count("--count", count)


def _check_count(option: str, value: int, *, minimum: int = 1, maximum: int | None = None) -> None:
    if value < minimum or (maximum is not None and value > maximum):
        limits = f"{minimum} or more" if maximum is None else f"{minimum} to {maximum}"
        raise UsageError(f"{option} {value} is out of range", hint=f"give a whole number, {limits}")


ROUTE_TIMEOUT_S = 30.0
_STOCK_QUEUES = 8


@dataclass(frozen=True, slots=True)
class ClusterFacts:
    """The cluster that a load uses.

    ``brokers`` has the address and the version of each group's master, ``queues`` the number of the topic's queues on
    each, and ``peers`` the group of every broker address.
    """

    nameservers: tuple[str, ...]
    brokers: Mapping[str, Mapping[str, str]]
    queues: Mapping[str, int]
    topic_created: bool
    peers: Mapping[str, str]

    def as_dict(self) -> dict[str, Any]:
        """Return the part that the summary includes."""
        return {name: value for name, value in asdict(self).items() if name != "peers"}


def prepare_load(pool: Requester, nameservers: Sequence[str], *, topic: str, plan: SendPlan | None) -> ClusterFacts:
    """Reject a load that cannot work, and create its topic if necessary. ``plan`` is None if nothing is sent.

    Raises ClusterError (no NameServer answers), NoLeaderError (no master is registered), NotFoundError (the topic does
    not exist and is not created automatically) or NotSupportedError (the brokers' version has no batches).
    """
    if not nameservers:
        raise UsageError("no NameServer was given", hint="name one or more: host:port;host:port (stock port 9876)")
    for address in nameservers:
        parse_address(address)
    info = _cluster_info(pool, nameservers)
    masters = {broker.name: BrokerClient(pool, broker.master) for broker in info.brokers.values() if broker.master}
    if not masters:
        brokers = {broker.name: dict(broker.addresses) for broker in info.brokers.values()}
        raise NoLeaderError(
            f"no master is registered at {', '.join(nameservers)}; registered: {brokers or 'nothing'}",
            hint="wait for a leader: `rmqkit status --watch`",
        )
    if plan is not None and plan.batch > 1:
        capabilities = Capabilities(pool)
        for master in masters.values():
            if (facts := capabilities.of(master.address)) is not None:
                facts.check_batches()
    queues = _queues(pool, nameservers, topic)
    created = False
    if not queues:
        if plan is None:
            raise NotFoundError(
                f"there is no topic {topic!r}", hint="name an existing topic, or send to this topic first"
            )
        # The brokers may have a topic that the NameServers do not know yet. Creating it again would change its queues.
        owners = {name for name, master in masters.items() if topic in master.topic_configs()}
        if not owners:
            _create_topic(masters, topic)
            created = True
        queues = _wait_routed(pool, nameservers, topic, owners or set(masters))
    return ClusterFacts(
        nameservers=tuple(nameservers),
        brokers={
            name: {"address": master.address, "version": master.runtime_info().version}
            for name, master in masters.items()
        },
        queues=queues,
        topic_created=created,
        peers={address: broker.name for broker in info.brokers.values() for address in broker.addresses.values()},
    )


def _cluster_info(pool: Requester, nameservers: Sequence[str]) -> ClusterInfo:
    errors = {}
    for address in nameservers:
        try:
            return NameServerClient(pool, address).cluster_info()
        except RmqkitError as error:
            errors[address] = error
    raise no_nameserver_error(errors)


def _queues(pool: Requester, nameservers: Sequence[str], topic: str) -> dict[str, int]:
    """Return the number of queues by master; empty if no NameServer has a route."""
    for address in nameservers:
        try:
            route = NameServerClient(pool, address).topic_route(topic)
        except RmqkitError:
            continue
        return {queue.broker_name: queue.read_queues for queue in route.queues}
    return {}


def _create_topic(masters: Mapping[str, BrokerClient], topic: str) -> None:
    configs = {name: master.config() for name, master in masters.items()}
    for name, config in configs.items():
        if config.get("autoCreateTopicEnable", "true") != "true":
            raise NotFoundError(
                f"there is no topic {topic!r}, and {name} at {masters[name].address} does not create topics "
                "automatically (autoCreateTopicEnable=false)",
                hint=f"create it first: rmqkit create-topic {topic}, with the same --namesrv or --cluster",
            )
    for name, config in configs.items():
        masters[name].create_topic(topic, queues=int(config.get("defaultTopicQueueNums", _STOCK_QUEUES)))


def _wait_routed(pool: Requester, nameservers: Sequence[str], topic: str, masters: set[str]) -> dict[str, int]:
    def probe() -> dict[str, int] | Pending:
        for address in nameservers:
            queues = _queues(pool, [address], topic)
            if not masters.issubset(queues):
                return Pending(f"NameServer {address} routes to {', '.join(sorted(queues)) or 'nothing'}")
        return _queues(pool, nameservers, topic)

    return wait_until(probe, label=f"topic {topic} has a route", timeout_s=ROUTE_TIMEOUT_S, interval_s=0.02)

"""The interface of faults, the selection of their targets, and how they are reverted."""

import abc
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
from random import Random
from typing import Any, ClassVar, Final, Self

from rmqkit.cluster.backends import features
from rmqkit.cluster.backends.backend import Backend, Feature
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.errors import NotFoundError, RmqkitError, UsageError, plural
from rmqkit.history.traffic import Traffic
from rmqkit.system.signals import signals_deferred

Features = tuple[Feature[Backend], ...]


class Category(StrEnum):
    """A group of faults with a similar effect. Each is a column in the table of senders and handlers."""

    DUPLICATE = "duplicate"
    ORDER = "order"
    BATCH = "batch"
    RETRY = "retry"
    BACKLOG = "backlog"
    REFUSAL = "refusal"
    TIMEOUT = "timeout"
    DELAY = "delay"
    COMMIT = "commit"
    OUTAGE = "outage"
    OTHER = "other"

    @property
    def tests_senders(self) -> bool:
        return self in _OF_SENDERS or self in _OF_BOTH

    @property
    def tests_handlers(self) -> bool:
        return self not in _OF_SENDERS


_OF_SENDERS: Final = (Category.REFUSAL, Category.TIMEOUT, Category.DELAY, Category.COMMIT)
_OF_BOTH: Final = (Category.OUTAGE, Category.OTHER)


class UnderTest(Enum):
    """What faults put to the test: RocketMQ, as in ``rmqkit chaos``, or a user's service."""

    CLUSTER = auto()
    SERVICE = auto()


class Reaction(Enum):
    """A broker has reacted to the fault."""

    SEEN = auto()


Revert = Callable[[], int | Reaction | None]
"""Reverts a fault. Returns the number of affected packets, a :class:`Reaction`, or None if neither is known.

It must return quickly, because signals are deferred meanwhile, and be harmless if nothing is left to revert.
"""


@dataclass(frozen=True, slots=True)
class CountedRevert:
    """The :data:`Revert` of a fault that counts its ``hits``. ``wait`` waits for those that are under way."""

    hits: Callable[[], int]
    is_used_up: Callable[[], bool]
    wait: Callable[[], None]
    undo: Callable[[], None]

    def __call__(self) -> None:
        self.undo()


ROLES: Final = ("leader", "follower", "minority", "majority", "all")
ROLE_TEXT: Final = {
    "leader": "the leader",
    "follower": "a follower",
    "minority": "a minority",
    "majority": "a majority",
    "all": "all peers",
}
HOST: Final = "host:"
"""The prefix of a target that is a whole host."""
ALL_GROUPS: Final = "all"

AUTO_REVERT_S: Final = 300.0


class Fault(abc.ABC):
    """Base class of all faults. :func:`~rmqkit.faults.injection.inject` applies and reverts a fault.

    Concrete faults are frozen dataclasses. Their fields are plain values with defaults, so that a schedule can be
    written to a file. ``kind`` names the fault in that file, on the command line and in the history.
    """

    __slots__ = ()
    kind: ClassVar[str]
    in_all: ClassVar[tuple[UnderTest, ...]] = (UnderTest.CLUSTER,)
    """The tests in which ``all`` includes this fault."""
    applies_quickly: ClassVar[bool] = True
    """Whether ``apply`` takes a few seconds at most. If so, signals wait until it returns. A fault that takes longer
    counts as injected from its start, and has to revert its changes itself if it fails."""
    targets_stay_available: ClassVar[bool] = False
    """Whether the targets still count towards a majority, as with ``Latency``. Then the fault may hit all peers."""
    targets_are_cut_off: ClassVar[bool] = False
    """Whether the targets still run but are excluded from the quorum, as with ``Isolate``. Later faults treat them as
    down. Set neither variable if the processes are dead or frozen, as with ``Kill``."""
    requires: ClassVar[Features] = (features.FAULTS,)
    """What the fault needs from the cluster's backend."""
    category: ClassVar[Category] = Category.OUTAGE
    """Its column in the table of senders and handlers."""
    advice: ClassVar[str] = (
        "While a server is down or slow, sends fail and messages come again. Make the handler idempotent, and retry "
        "sends for a minute: in production, clients need 30 s or more to find a new master."
    )
    """The real situation, and what a correct service does."""
    needs: ClassVar[str] = "a send, and a test that lasts until the fault is noticed"
    """What a service's clients must do so that the fault can hit them."""
    round: ClassVar[str] = ""
    """With ``all``, the faults of a round share one run of a service's tests. None may hide the effect of another."""
    covered_by: ClassVar[str] = ""
    """A stronger fault of the same round. If ``all`` tries that one, it leaves this one out."""
    needs_disposable: ClassVar[bool] = False
    """Whether nothing undoes what a service does under this fault. Then ``all`` chooses it only on a test cluster."""
    needs_interceptor: ClassVar[bool] = False
    """Whether it changes the requests of clients, and is therefore applied with :meth:`apply_in`."""
    spec_overrides: ClassVar[Mapping[str, Any]] = {}
    """Arguments of ``ClusterSpec.local`` that a cluster needs for this fault."""

    def unsupported_reason(self, cluster: Cluster) -> str:
        """Return why this cluster does not support the fault, and what to do; "" if it does. Changes nothing."""
        for feature in self.requires:
            if reason := cluster.unsupported_reason(feature, *self.candidates(cluster)):
                return reason
        return ""

    def candidates(self, cluster: Cluster) -> Sequence[str]:
        """Return the services that may become targets, and must therefore have the features in ``requires``."""
        return [peer.service for peer in cluster.peers]

    def groups(self, cluster: Cluster) -> tuple[str, ...]:
        """Return the groups that must be healthy before the fault and recover after it. By default all."""
        return cluster.peer_set.groups

    @abc.abstractmethod
    def targets(self, cluster: Cluster) -> tuple[Peer, ...]:
        """Return the target peers, or none for NameServer faults. Called once, right before the injection.

        Raises NotFoundError for an unknown name, and UsageError if the fault makes no sense for these targets.
        """

    def out_of_service(self, targets: Sequence[Peer]) -> Iterable[Sequence[Peer]]:
        """Return the sets of peers that are out of service at the same time. None of them may be a majority."""
        return (targets,) if targets and not self.targets_stay_available else ()

    def target_text(self, cluster: Cluster, targets: Sequence[Peer]) -> str:
        """Return the targets as people see them in results."""
        return ",".join(cluster.peer_set.name_of(peer.group, peer.id) for peer in targets)

    @abc.abstractmethod
    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        """Apply the fault and return the function that reverts it.

        On failure, revert any partial changes before raising.
        """

    def apply_in(self, interceptor: Any, spares: Callable[[str, str], bool] | None = None) -> Revert:
        """Apply the fault to the clients of an interceptor, except for the groups and topics that it ``spares``."""
        raise NotImplementedError

    def wait_before_revert(self, cluster: Cluster, targets: Sequence[Peer]) -> None:  # noqa: B027 - most need not wait
        """Wait until the fault can be reverted, for example until a shutdown is complete. Skipped after an error."""

    def wait_for_reaction(self, cluster: Cluster, targets: Sequence[Peer], *, lasted_s: float) -> Reaction | None:  # noqa: ARG002
        """Give the targets time to react before the revert, and return whether they did. Skipped after an error."""
        return None

    def min_duration_s(self, cluster: Cluster) -> float:  # noqa: ARG002 - for faults that depend on the cluster
        """Return how long the fault must last until a broker or client is certain to notice it."""
        return 0.0

    def is_noticeable(self, cluster: Cluster, *, lasted_s: float, topics_read: Collection[str]) -> bool:  # noqa: ARG002
        """Return whether a broker or client could notice the fault. If not, the verdict does not count it as survived.

        ``topics_read`` are the topics that were read back from a target during the fault. Network faults count their
        packets instead (:data:`Revert`).
        """
        return lasted_s >= self.min_duration_s(cluster)

    @abc.abstractmethod
    def describe(self) -> str:
        """Return a short description, for example "kill the leader"."""

    @classmethod
    def random(cls, rng: Random) -> Self:  # noqa: ARG003 - for faults with a choice
        """Return a fault for a random schedule. It must leave a healthy group of three with a majority."""
        return cls()

    @classmethod
    def for_traffic(cls, traffic: Traffic) -> Self | None:
        """Return the fault to try on a service that had this traffic without a fault; None if it could not hit it."""
        return cls() if traffic.sends else None

    def __str__(self) -> str:
        return self.describe()


@dataclass(frozen=True, slots=True)
class PeerFault(Fault):
    """A fault that targets peers. ``target`` selects them, as described in :func:`select`.

    ``group`` is required if a cluster has several groups and ``target`` names none. With ``all`` or a list such as
    ``a,b``, the fault hits its target in each of these groups at once. ``seed`` determines the choice if several peers
    match. The target ``host:0`` is a whole host (:func:`hosts_of`); with ``group``, only its brokers of these groups.
    """

    random_targets: ClassVar[tuple[str, ...]] = ("leader", "follower")
    """The targets that :meth:`random` chooses from; if there are none, it takes the default."""
    random_values: ClassVar[Mapping[str, Sequence[Any]]] = {}
    """The values that :meth:`random` chooses from, for other fields."""
    verb: ClassVar[str] = ""
    """The first words of its description, if ``kind`` is not a verb."""
    scopes: ClassVar[tuple[str, ...]] = ("group", "groups")
    """What the fault can hit: one ``group``, several ``groups`` at once, or a ``host``."""
    target: str = "leader"
    group: str | None = field(default=None, kw_only=True)
    seed: int = field(default=0, kw_only=True)

    def groups(self, cluster: Cluster) -> tuple[str, ...]:
        if self.group == ALL_GROUPS or (self.group is None and self.target.startswith(HOST)):
            return cluster.peer_set.groups
        names = dict.fromkeys(self.group.split(",")) if self.group else [None]
        return tuple(group_of(cluster, self.target, group=name) for name in names)

    def targets(self, cluster: Cluster) -> tuple[Peer, ...]:
        groups = self.groups(cluster)
        rng = Random(self.seed)
        if self.target.startswith(HOST):
            scope = "host"
        elif len(groups) > 1:
            scope = "groups"
        else:
            scope = "group"
        if scope not in self.scopes:
            what = "a whole host" if scope == "host" else "several groups at once"
            raise UsageError(f"{self.kind} cannot hit {what}", hint="name one group and its peers; see docs/chaos.md")
        if scope != "host":
            return tuple(peer for name in groups for peer in select(cluster, self.target, group=name, rng=rng))
        if peers := tuple(item for item in self._host(cluster) if isinstance(item, Peer) and item.group in groups):
            return peers
        raise NotFoundError(f"{self.target} has no broker of {self.group}", hint="leave the group out")

    def nameservers(self, cluster: Cluster) -> list[str]:
        """Return the NameServers that are hit together with the peers."""
        is_host = self.target.startswith(HOST) and self.group is None
        return [item for item in self._host(cluster) if isinstance(item, str)] if is_host else []

    def _host(self, cluster: Cluster) -> list[Peer | str]:
        hosts = hosts_of(cluster)
        for number, (name, processes) in enumerate(hosts.items()):
            if self.target.removeprefix(HOST) in (name, str(number)):
                return processes
        raise NotFoundError(f"there is no {self.target}", hint=f"hosts: {', '.join(HOST + name for name in hosts)}")

    def target_text(self, cluster: Cluster, targets: Sequence[Peer]) -> str:
        return ",".join([Fault.target_text(self, cluster, targets), *self.nameservers(cluster)])

    def describe(self) -> str:
        group = "every group" if self.group == ALL_GROUPS else self.group
        suffix = f" of {group}" if group else ""
        target = self.target.replace(HOST, "the broker on host " if self.group else "host ")
        return f"{self.verb or self.kind} {ROLE_TEXT.get(target, target)}{suffix}"

    @classmethod
    def random(cls, rng: Random) -> Self:
        """Choose from ``random_targets`` and ``random_values``."""
        values: dict[str, Any] = {"target": rng.choice(cls.random_targets)} if cls.random_targets else {}
        values["seed"] = rng.randrange(2**32)
        return cls(**values, **{name: rng.choice(choices) for name, choices in cls.random_values.items()})


# -- Targets


def hosts_of(cluster: Cluster) -> dict[str, list[Peer | str]]:
    """Return the brokers and NameServers of each host that has a broker, by its address or its node's name.

    If all brokers share one machine, host "0" has the first broker of every group and the first NameServer, and so on.
    """
    hosts: dict[str, list[Peer | str]] = {}
    places = {peer: cluster.host_of(peer) for peer in cluster.peers if peer.address}
    is_local = len(set(places.values())) == 1
    for peer, host in places.items():
        key = str(cluster.peer_set.of(peer.group).index(peer)) if is_local else host
        hosts.setdefault(key, []).append(peer)
    for number, name in enumerate(cluster.nameserver_services):
        key = str(number) if is_local else cluster.host_of(name)
        if key in hosts:
            hosts[key].append(name)
    return hosts


def group_of(cluster: Cluster, target: str, *, group: str | None = None) -> str:
    """Return the group of ``target``: the part before the slash, else ``group``, else the cluster's only group.

    Raises NotFoundError for an unknown group, or if there are several and none is named; UsageError for two groups.
    """
    prefix, slash, _ = target.partition("/")
    if slash and group is not None and prefix != group:
        raise UsageError(f"target {target!r} and group {group!r} name two groups", hint="name only one group")
    return cluster.peer_set.of(prefix if slash else group)[0].group


def select(cluster: Cluster, target: str, *, group: str | None = None, rng: Random | None = None) -> tuple[Peer, ...]:
    """Return the peers of one group that match ``target`` now, in the group's order.

    * ``leader``: the leader, if all views agree on one; otherwise raises NoLeaderError.
    * ``follower``: one of the others.
    * ``minority``: as many peers as can fail while a majority still runs; ``majority``: one more than half. The leader
      may be among them. Raises UsageError if a group of one or two has no minority.
    * ``all``: the whole group.
    * ``n1``, ``n0,n1``, ``RaftNode00/n1``: these peers. ``RaftNode00/leader`` works too.

    ``rng`` chooses if several peers match; without it, the first matches are used. Raises NotFoundError for an unknown
    name.
    """
    name = group_of(cluster, target, group=group)
    peers = cluster.peer_set.of(name)
    selector = target.rpartition("/")[2]
    if selector == "all":
        return peers
    if selector == "leader":
        return (cluster.leader(name),)
    if selector == "follower":
        followers = cluster.followers(name)
        if not followers:
            raise NotFoundError(
                f"group {name} has no follower: it has only one peer", hint="start a group of three or more"
            )
        return (rng.choice(followers) if rng else followers[0],)
    if selector in ("minority", "majority"):
        count = (len(peers) - 1) // 2 if selector == "minority" else len(peers) // 2 + 1
        if not count:
            raise UsageError(
                f"group {name} has no minority that could fail: it has only {plural(len(peers), 'peer')}",
                hint="start a group of three or more",
            )
        sample = rng.sample(peers, count) if rng else peers[:count]
        return tuple(peer for peer in peers if peer in sample)
    ids = selector.split(",")
    if unknown := set(ids) - {peer.id for peer in peers}:
        raise NotFoundError(
            f"there is no peer {min(unknown)!r} in group {name}",
            hint=f"peers of this group: {', '.join(peer.id for peer in peers)}; or by role: {', '.join(ROLES)}",
        )
    return tuple(peer for peer in peers if peer.id in ids)


# -- Reverting


@contextmanager
def reverted_on_error(revert: Callable[[], object], *, what: str = "undoing the fault") -> Iterator[None]:
    """Call ``revert`` if the block fails. Signals wait until it returns.

    If ``revert`` also fails, its error is added as a note to the original error.
    """
    try:
        yield
    except BaseException as error:
        with signals_deferred():
            try:
                revert()
            except RmqkitError as second:
                error.add_note(f"{what} also failed: {second}")
        raise


@contextmanager
def ensure_reverted(revert: Callable[[], object], *, what: str) -> Iterator[None]:
    """Call ``revert`` at the end, whatever happens."""
    with reverted_on_error(revert, what=what):
        yield
    with signals_deferred():
        revert()


def apply_to_all[T](items: Iterable[T], apply: Callable[[T], None], revert: Callable[[T], None]) -> Revert:
    """Call ``apply`` for each item. Returns a function that reverts all items in reverse order.

    An item that fails is reverted together with the earlier items, because the backend may have applied the change even
    though its response was lost. Every revert is tried, even if another one fails.
    """
    reverts = ExitStack()
    with reverted_on_error(reverts.close):
        for item in items:
            reverts.callback(revert, item)
            apply(item)
    return reverts.close


@dataclass(frozen=True, slots=True)
class SidecarFault(PeerFault):
    """A fault that sidecars inject. It ends by itself after ``auto_revert_s`` seconds, even if rmqkit was killed."""

    requires: ClassVar[Features] = (features.SIDECARS,)
    auto_revert_s: float = field(default=AUTO_REVERT_S, kw_only=True)

    def __post_init__(self) -> None:
        if not 0 < self.auto_revert_s < 1e6:
            raise UsageError(
                f"auto_revert_s={self.auto_revert_s:g} is not a valid time limit for a fault",
                hint=f"use a limit longer than the fault, such as {AUTO_REVERT_S:g}",
            )

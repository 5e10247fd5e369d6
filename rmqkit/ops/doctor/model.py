"""The doctor's input, its checks, and the problems that they find."""

from __future__ import annotations

import ipaddress
import posixpath
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partialmethod
from typing import TypeVar

from rmqkit.spec.versions import DLEDGER_BRANCH, release

T = TypeVar("T")

CONF_VIEW = "plain"
"""Brokers as configuration files describe them."""
COMPOSE_VIEW = "docker"
"""Brokers as a Compose file and its `.env`, or a Kubernetes manifest, describe them."""
BROKER = "dLeger"
"""The prefix of the keys of a broker's Raft group."""
CONTROLLER = "controllerDLeger"
"""The prefix of the keys of a controller's Raft group."""
NAMESERVER = ""
"""A NameServer has no Raft group."""
TRIMS_SINCE = (5, 3, 0)
"""MixAll.properties2Object of 5.3.2 trims spaces around a text value; 4.9.8 does not."""


@dataclass(frozen=True, slots=True)
class Setting:
    """One value and its location, ``file:line``."""

    value: str
    where: str


@dataclass(frozen=True, slots=True)
class RaftPeer:
    """One entry of dLegerPeers."""

    id: str
    host: str
    port: int

    @property
    def address(self) -> str:
        """The address as ``host:port``."""
        return f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class ContainerNetwork:
    """The network of a container or pod that ``file`` runs.

    ``names`` are the host names and addresses at which the other containers of a Compose file reach it. ``hosts`` maps
    names to the addresses that only this container has for them (``extra_hosts``).
    """

    file: str
    name: str
    names: frozenset[str] = frozenset()
    hosts: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Member:
    """The configuration of one broker, controller or NameServer.

    ``settings`` are keys of its file; ``process`` are settings of its container. ``source`` is the file from which
    it was read, and ``view`` separates two descriptions of the same broker. ``host`` is the machine to which the file
    belongs, and ``version`` is what the broker runs; both are None if they are unknown. ``container`` is None if the
    broker uses the network of its host. ``line`` is where its description begins. ``raft`` is the prefix of its Raft
    keys, which also tells its role. ``files`` are those beside its file, or mounted into its container.
    """

    name: str
    source: str
    view: str
    settings: Mapping[str, Setting]
    process: Mapping[str, Setting] = field(default_factory=dict)
    host: str | None = None
    version: str | None = None
    container: ContainerNetwork | None = None
    line: int = 1
    raft: str = BROKER
    files: tuple[str, ...] = ()

    def get(self, key: str, default: str = "") -> str:
        """Return a text value as RocketMQ reads it: releases before 5.3 keep trailing spaces."""
        setting = self.settings.get(key)
        if setting is None:
            return default
        return setting.value.strip() if (self.release or (0,)) >= TRIMS_SINCE else setting.value

    @property
    def release(self) -> tuple[int, ...] | None:
        """The release number of its version, or of the release from which its branch was made; None if unknown."""
        return (4, 5, 1) if self.version == DLEDGER_BRANCH else release(self.version or "")

    def flag(self, key: str) -> bool:
        """Return a flag as Boolean.parseBoolean reads it: case is ignored, but a trailing space makes it false."""
        setting = self.settings.get(key)
        return setting is not None and setting.value.lower() == "true"

    def where(self, key: str) -> str:
        """Return the location of a key, or the beginning of the broker's description if the key is not set."""
        setting = self.settings.get(key)
        return setting.where if setting is not None else f"{self.source}:{self.line}"

    def found(self, key: str) -> Occurrence:
        """Return the location of a key, and its value or "not set"."""
        return self.where(key), f"{key}={self.get(key)}" if key in self.settings else f"{key} is not set"

    def number(self, key: str, default: int) -> int:
        """Return a whole number, or the default if the value is not one, as in RocketMQ."""
        text = self.get(key)
        return int(text) if text.isascii() and text.removeprefix("-").isdigit() and len(text) < 10 else default

    @property
    def listen_port(self) -> int:
        """The value of listenPort; 0 if the file of a NameServer is missing."""
        return self.number("listenPort", 10911 if self.raft == BROKER else 9876)

    @property
    def peers(self) -> tuple[RaftPeer, ...] | None:
        """The entries of dLegerPeers; None if it is missing or malformed."""
        return parse_peers(self.get(f"{self.raft}Peers"))

    @property
    def nameservers(self) -> tuple[str, ...]:
        """The addresses in namesrvAddr."""
        text = self.get("namesrvAddr")
        return entries(text) if text else ()

    @property
    def own_peer(self) -> RaftPeer | None:
        """The member's own entry in dLegerPeers."""
        return next((peer for peer in self.peers or () if peer.id == self.get(f"{self.raft}SelfId")), None)

    @property
    def machine(self) -> str | None:
        """The identity of the machine or container in which the member runs; None if the files do not say.

        Two broker.conf files with one address may still be for two containers, unless their peers use loopback.
        Controllers in different folders that use loopback addresses are alternatives, as in RocketMQ's examples.
        """
        if self.container:
            return f"{self.host}/{self.container.file}/{self.container.name}"
        own = self.own_peer.host if self.own_peer else ""
        if self.host is not None or not is_loopback(own):
            return self.host
        return own if self.raft == BROKER else f"localhost of {posixpath.dirname(self.source)}"

    @property
    def compose_file(self) -> str | None:
        """The Compose file or manifest that runs its container; None if it uses the network of its host."""
        return self.container.file if self.container else None

    @property
    def group(self) -> str:
        """The value of dLegerGroup, or else of brokerName."""
        return self.get("dLegerGroup") or self.get("brokerName")

    @property
    def address(self) -> str:
        """The member's address in dLegerPeers, or else brokerIP1."""
        return self.own_peer.host if self.own_peer else self.get("brokerIP1")

    @property
    def store(self) -> Setting | None:
        """The directory or volume of its store; None if it is unknown, or inside a container."""
        inside = self.view == COMPOSE_VIEW or self.container
        return self.process.get("@store") or (None if inside else self.settings.get("storePathRootDir"))

    @property
    def spans_hosts(self) -> bool:
        """Whether dLegerPeers has the addresses of several machines."""
        return len({"localhost" if is_loopback(peer.host) else peer.host for peer in self.peers or ()}) > 1


@dataclass(frozen=True, slots=True)
class ParseNote:
    """A problem that is detected while a file is read."""

    finding: str
    where: str
    detail: str


@dataclass(frozen=True, slots=True)
class HostSize:
    """The size of a machine in a specification; memory in MiB."""

    name: str
    memory_mb: int
    where: str


@dataclass(frozen=True, slots=True)
class StoreFacts:
    """The file system of a store; sizes in bytes."""

    fstype: str
    total: int
    free: int


@dataclass(frozen=True, slots=True)
class MachineFacts:
    """The addresses, limits, ports and disks of one machine."""

    name: str
    addresses: frozenset[str]
    memory_mb: int
    nofile_hard: int
    engine_nofile: int | None
    ephemeral: tuple[int, int]
    reserved: frozenset[int]
    listening: frozenset[int]
    stores: Mapping[str, StoreFacts]
    clock_synchronised: bool | None


@dataclass(frozen=True, slots=True)
class NetworkFacts:
    """The results of connecting to brokers and NameServers.

    ``failures`` maps each address that was not reached to the reason. ``clock_offsets`` maps a broker's address to how
    far its clock is ahead of ours, at least and at most, in seconds.
    """

    failures: Mapping[str, str] = field(default_factory=dict)
    clock_offsets: Mapping[str, tuple[float, float]] = field(default_factory=dict)


@dataclass(slots=True)
class ConfigSnapshot:
    """All input of the checks: brokers (``members``), NameServers, controllers, and notes from the parsers.

    ``here`` are the brokers on ``machine`` that use its network.
    """

    members: list[Member] = field(default_factory=list)
    servers: list[Member] = field(default_factory=list)
    controllers: list[Member] = field(default_factory=list)
    hosts: list[HostSize] = field(default_factory=list)
    notes: list[ParseNote] = field(default_factory=list)
    staging: bool = False
    machine: MachineFacts | None = None
    here: Sequence[Member] = ()
    network: NetworkFacts = field(default_factory=NetworkFacts)

    @property
    def processes(self) -> list[Member]:
        """The brokers and NameServers."""
        return [*self.members, *self.servers]

    @property
    def raft_members(self) -> list[Member]:
        """The brokers and controllers."""
        return [*self.members, *self.controllers]

    def add(self, other: ConfigSnapshot) -> None:
        """Add the processes, hosts and notes of another snapshot."""
        for name in ("members", "servers", "controllers", "hosts", "notes"):
            getattr(self, name).extend(getattr(other, name))
        self.staging |= other.staging

    def clusters(self) -> list[list[Member]]:
        """Return the members that run together, as far as the files tell.

        Compose files and manifests in one folder may be alternatives. So containers of two files are not one cluster.
        """
        return grouped(self.members, lambda member: (member.view, member.compose_file or ""))

    def groups(self) -> list[list[Member]]:
        """Return the members of each cluster by their group."""
        return [group for members in self.clusters() for group in grouped(members, lambda member: member.group)]

    def raft_groups(self) -> list[list[Member]]:
        """Return the groups of brokers, and those of controllers.

        Controllers in different folders that use loopback addresses are alternatives, as in RocketMQ's examples.
        """

        def group_of(controller: Member) -> Hashable:
            example = any(is_loopback(peer.host) for peer in controller.peers or ())
            folder = posixpath.dirname(controller.source) if example else ""
            return controller.view, controller.compose_file or folder, controller.get("controllerDLegerGroup")

        return [*self.groups(), *grouped(self.controllers, group_of)]


def grouped(items: Iterable[T], key: Callable[[T], Hashable]) -> list[list[T]]:
    """Return a list for each value of ``key``, in the order of their first occurrence."""
    groups: dict[Hashable, list[T]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return list(groups.values())


def entries(text: str) -> tuple[str, ...]:
    """Split a list at each ';' as Java's ``String.split`` does: separators at the end add no entries."""
    return tuple(text.rstrip(";").split(";"))


def parse_peers(text: str) -> tuple[RaftPeer, ...] | None:
    """Parse dLegerPeers as DLedger's MemberState does; None if that would fail or give wrong addresses."""
    peers = []
    for entry in entries(text):
        peer_id, dash, address = entry.partition("-")
        host, colon, port = address.rpartition(":")
        if not (peer_id and dash and host and colon and port.isascii() and port.isdigit()):
            return None
        if peer_id != peer_id.strip() or address != address.strip() or not 0 < int(port) < 65536 or ":" in host:
            return None
        peers.append(RaftPeer(peer_id, host, int(port)))
    return tuple(peers)


def is_loopback(host: str) -> bool:
    """Return whether a host is localhost or a loopback address."""
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def is_bridge(host: str) -> bool:
    """Return whether a host is on Docker's default bridge, is 0.0.0.0, or is a name that Docker gives its host."""
    if host in ("host.docker.internal", "gateway.docker.internal") or host.startswith("docker.for."):
        return True
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    # The whole network is 172.17.0.0/16, which some companies use for their machines, too.
    return address in ipaddress.ip_network("172.17.0.0/24") or address.is_unspecified


class Level(StrEnum):
    """``ERROR``: this will fail or lose data. ``UNCHECKED``: the doctor cannot judge it. ``WARNING``: a risk.

    ``ADVICE``: nothing is wrong, but another setting may suit you better.
    """

    ERROR = "error"
    UNCHECKED = "not checked"
    WARNING = "warning"
    ADVICE = "advice"


Occurrence = tuple[str, str]
"""The location, and what was found there."""
Detector = Callable[[ConfigSnapshot], Iterable[Occurrence]]


def wrong_value(key: str) -> Callable[[Callable[[Member], bool]], Detector]:
    """Return a decorator for a function that says whether ``key`` is wrong, or missing, in the file of a broker."""

    def decorate(is_wrong: Callable[[Member], bool]) -> Detector:
        return lambda snapshot: (member.found(key) for member in snapshot.members if is_wrong(member))

    return decorate


@dataclass(frozen=True, slots=True, eq=False)
class Check:
    """A kind of problem, with its detectors. ``why`` names its source: a class of RocketMQ, or an issue."""

    name: str
    severity: Level
    what: str
    why: str
    fix: str
    detectors: list[Detector] = field(default_factory=list)
    """Empty if the problem is only noted while files are read."""


@dataclass(frozen=True, slots=True)
class Problem:
    """A place where a check failed, and what was found there."""

    check: Check
    where: str
    detail: str


class Checks(dict[str, Check]):
    """The checks of one module by name, in the order of their definition."""

    def add(self, severity: Level, name: str, *, what: str, why: str, fix: str) -> Callable[[Detector], Detector]:
        """Register a check, and return a decorator that adds a detector to it."""
        check = self[name] = Check(name, severity, what, why, fix)

        def add_detector(detector: Detector) -> Detector:
            check.detectors.append(detector)
            return detector

        return add_detector

    error = partialmethod(add, Level.ERROR)
    unchecked = partialmethod(add, Level.UNCHECKED)
    warning = partialmethod(add, Level.WARNING)
    advice = partialmethod(add, Level.ADVICE)

"""The doctor's input, its checks, and their findings."""

from __future__ import annotations

import ipaddress
import posixpath
import re
import unicodedata
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partialmethod
from typing import Final, TypeVar

from rmqkit.errors import installed_paths
from rmqkit.spec.versions import DLEDGER_BRANCH, release

T = TypeVar("T")
DEFAULT_LISTEN_PORT: Final = 10911
PROXY_PORTS: Final[Mapping[str, int]] = {"grpcServerPort": 8081, "remotingListenPort": 8080}
"""The ports in rmq-proxy.json, with their defaults (ProxyConfig)."""


class Role(StrEnum):
    BROKER = "broker"
    NAMESERVER = "nameserver"
    CONTROLLER = "controller"
    PROXY = "proxy"

    def raft_key(self, suffix: str) -> str:
        """Return the name of a Raft key: for "Peers", dLegerPeers or controllerDLegerPeers. A NameServer has none."""
        return {Role.BROKER: "dLeger", Role.CONTROLLER: "controllerDLeger"}.get(self, "") + suffix


class Source(StrEnum):
    """Where a process is defined. A rendered folder defines each process in both ways."""

    FILE = "broker.conf, namesrv.conf or controller.conf"
    CONTAINER = "Compose file or Kubernetes manifest"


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
        return f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class ContainerNetwork:
    """The network of a container or pod. The other containers in ``file`` reach it under its ``hostnames``."""

    file: str
    name: str
    hostnames: frozenset[str] = frozenset()
    extra_hosts: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ProcessConfig:
    """The configuration of one broker, controller, NameServer or proxy.

    ``settings`` are its RocketMQ keys, and ``runtime`` has the settings of its container, such as ``@heap``. ``host``
    and ``version`` are None if unknown. ``own_network`` is None if the process uses the network of its host.
    """

    name: str
    filename: str
    source: Source
    settings: Mapping[str, Setting]
    runtime: Mapping[str, Setting] = field(default_factory=dict)
    host: str | None = None
    version: str | None = None
    own_network: ContainerNetwork | None = None
    line: int = 1
    role: Role = Role.BROKER
    files: tuple[str, ...] = ()
    """The other files that it can read: those beside its configuration file, or those mounted into its container."""
    acl: Setting | None = field(default=None, repr=False)
    """The text of its plain_acl.yml, if that was found."""

    def get(self, key: str, default: str = "") -> str:
        """Return a text value as RocketMQ reads it: releases before 5.3 keep trailing spaces."""
        setting = self.settings.get(key)
        if setting is None:
            return default
        return setting.value.strip() if self.trims_values else setting.value

    @property
    def trims_values(self) -> bool:
        """MixAll.properties2Object of 5.3.2 trims spaces around a text value; 4.9.8 does not."""
        return (self.release or (0,)) >= (5, 3, 0)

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
        return setting.where if setting is not None else f"{self.filename}:{self.line}"

    def occurrence(self, key: str) -> Occurrence:
        """Return the location of a key, and ``key=value`` or ``key is not set``."""
        return self.where(key), f"{key}={self.get(key)}" if key in self.settings else f"{key} is not set"

    def number(self, key: str, default: int) -> int:
        """Return a whole number, or the default if the value is not one, as in RocketMQ."""
        text = self.get(key)
        return int(text) if text.isascii() and text.removeprefix("-").isdigit() and len(text) < 10 else default

    @property
    def listen_port(self) -> int:
        """The value of listenPort; 0 if the file of a NameServer is missing."""
        return self.number("listenPort", DEFAULT_LISTEN_PORT if self.role is Role.BROKER else 9876)

    @property
    def peers(self) -> tuple[RaftPeer, ...] | None:
        """The entries of dLegerPeers; None if it is missing or malformed."""
        return parse_peers(self.get(self.role.raft_key("Peers")))

    @property
    def nameservers(self) -> tuple[str, ...]:
        text = self.get("namesrvAddr")
        return split_list(text) if text else ()

    @property
    def own_peer(self) -> RaftPeer | None:
        """The entry of this process in dLegerPeers."""
        return next((peer for peer in self.peers or () if peer.id == self.get(self.role.raft_key("SelfId"))), None)

    @property
    def machine_id(self) -> str | None:
        """The identity of the machine or container in which the process runs; None if the files do not say.

        An address identifies a machine only if it is a loopback address, because containers may share any other one.
        Controllers with loopback addresses get one identity per folder, because RocketMQ's examples are alternatives.
        """
        if self.own_network:
            return f"{self.host}/{self.own_network.file}/{self.own_network.name}"
        own = self.own_peer.host if self.own_peer else ""
        if self.host is not None or not is_loopback(own):
            return self.host
        return own if self.role is Role.BROKER else f"localhost of {posixpath.dirname(self.filename)}"

    @property
    def network_file(self) -> str | None:
        """The Compose file or manifest that defines its own network; None if it uses the network of its host."""
        return self.own_network.file if self.own_network else None

    @property
    def group(self) -> str:
        """The value of dLegerGroup, or else of brokerName."""
        return self.get("dLegerGroup") or self.get("brokerName")

    @property
    def address(self) -> str:
        """The host of its entry in dLegerPeers, or else brokerIP1."""
        return self.own_peer.host if self.own_peer else self.get("brokerIP1")

    @property
    def store(self) -> Setting | None:
        """The directory or volume of its store; None if it is unknown, or inside a container."""
        inside = self.source is Source.CONTAINER or self.own_network
        return self.runtime.get("@store") or (None if inside else self.settings.get("storePathRootDir"))

    @property
    def spans_hosts(self) -> bool:
        """Whether dLegerPeers has the addresses of several machines."""
        return len({"localhost" if is_loopback(peer.host) else peer.host for peer in self.peers or ()}) > 1


@dataclass(frozen=True, slots=True)
class ParseNote:
    """A failed check that a parser detects while it reads a file."""

    check_name: str
    where: str
    detail: str


@dataclass(frozen=True, slots=True)
class Omission:
    """Something that the doctor did not look at. ``subject`` is short enough for the summary line."""

    subject: str
    detail: str


@dataclass(frozen=True, slots=True)
class WritableFolder:
    """A folder of the host in which a container writes as the user ``uid``. ``relative``: it is beside the files."""

    path: Setting
    uid: int
    relative: bool


@dataclass(frozen=True, slots=True)
class Ownership:
    uid: int
    gid: int
    mode: int


@dataclass(frozen=True, slots=True)
class HostSize:
    name: str
    memory_mb: int
    where: str


@dataclass(frozen=True, slots=True)
class StoreFacts:
    fstype: str
    total_bytes: int
    free_bytes: int


@dataclass(frozen=True, slots=True)
class MachineFacts:
    """The addresses, limits, ports and disks of one machine."""

    name: str
    addresses: frozenset[str]
    memory_mb: int
    nofile_hard: int
    engine_nofile: int | None
    ephemeral_ports: tuple[int, int]
    reserved_ports: frozenset[int]
    listening_ports: frozenset[int]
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
    """All input of the checks. ``local_brokers`` run on the examined ``machine`` and use its network.

    ``containers`` are those that run RocketMQ's own scripts, even if their configuration is unknown; they have only a
    version and runtime settings. ``owners`` has the ``folders`` that were examined, with None for a missing one.
    ``fragments`` are files of brokers and controllers that a container may use, complete or ignore.
    """

    brokers: list[ProcessConfig] = field(default_factory=list)
    nameservers: list[ProcessConfig] = field(default_factory=list)
    controllers: list[ProcessConfig] = field(default_factory=list)
    proxies: list[ProcessConfig] = field(default_factory=list)
    containers: list[ProcessConfig] = field(default_factory=list)
    fragments: list[ProcessConfig] = field(default_factory=list)
    folders: list[WritableFolder] = field(default_factory=list)
    owners: Mapping[str, Ownership | None] = field(default_factory=dict)
    omissions: list[Omission] = field(default_factory=list)
    given_version: str | None = None
    hosts: list[HostSize] = field(default_factory=list)
    notes: list[ParseNote] = field(default_factory=list)
    staging: bool = False
    machine: MachineFacts | None = None
    local_brokers: Sequence[ProcessConfig] = ()
    network: NetworkFacts = field(default_factory=NetworkFacts)

    @property
    def brokers_and_nameservers(self) -> list[ProcessConfig]:
        return [*self.brokers, *self.nameservers]

    @property
    def brokers_and_controllers(self) -> list[ProcessConfig]:
        return [*self.brokers, *self.controllers]

    @property
    def processes(self) -> list[ProcessConfig]:
        return [*self.nameservers, *self.brokers, *self.controllers, *self.proxies]

    @property
    def has_unread_container(self) -> bool:
        """Whether a container may run a broker whose configuration is unknown."""
        return any(
            note.check_name in ("broker-not-read", "command-unknown", "operator-resource") for note in self.notes
        )

    def machine_of(self, process: ProcessConfig) -> str | None:
        """Return the ``machine_id`` of a process. Brokers on the examined machine have one even without an address."""
        return process.machine_id or ("this machine" if process in self.local_brokers else None)

    def add(self, other: ConfigSnapshot) -> None:
        """Add everything that another snapshot read from its files."""
        processes = ("brokers", "nameservers", "controllers", "proxies", "containers", "fragments")
        for name in (*processes, "folders", "omissions", "hosts", "notes"):
            getattr(self, name).extend(getattr(other, name))
        self.staging |= other.staging

    def clusters(self) -> list[list[ProcessConfig]]:
        """Return the brokers that run together, as far as the files tell.

        Compose files and manifests in one folder may be alternatives. So containers of two files are not one cluster.
        """
        return group_by(self.brokers, lambda broker: (broker.source, broker.network_file or ""))

    def groups(self) -> list[list[ProcessConfig]]:
        """Return the brokers of each cluster by their group."""
        return [group for brokers in self.clusters() for group in group_by(brokers, lambda broker: broker.group)]

    def raft_groups(self) -> list[list[ProcessConfig]]:
        """Return the groups of brokers, and those of controllers.

        Controllers in different folders that use loopback addresses are alternatives, as in RocketMQ's examples.
        """

        def group_of(controller: ProcessConfig) -> Hashable:
            example = any(is_loopback(peer.host) for peer in controller.peers or ())
            folder = posixpath.dirname(controller.filename) if example else ""
            return controller.source, controller.network_file or folder, controller.get("controllerDLegerGroup")

        return [*self.groups(), *group_by(self.controllers, group_of)]


def group_by(items: Iterable[T], key: Callable[[T], Hashable]) -> list[list[T]]:
    """Return a list for each value of ``key``, in the order of their first occurrence."""
    groups: dict[Hashable, list[T]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return list(groups.values())


def split_list(text: str) -> tuple[str, ...]:
    """Split a list at each ';' as Java's ``String.split`` does: separators at the end add no entries."""
    return tuple(text.rstrip(";").split(";"))


def parse_peers(text: str) -> tuple[RaftPeer, ...] | None:
    """Parse dLegerPeers as DLedger's MemberState does; None if that would fail or give wrong addresses."""
    peers = []
    for entry in split_list(text):
        peer_id, dash, address = entry.partition("-")
        host, colon, port = address.rpartition(":")
        if not (peer_id and dash and host and colon and port.isascii() and port.isdigit()):
            return None
        if peer_id != peer_id.strip() or address != address.strip() or not 0 < int(port) < 65536 or ":" in host:
            return None
        peers.append(RaftPeer(peer_id, host, int(port)))
    return tuple(peers)


_BLANK_GLYPHS = re.compile(r"[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u2800\u3164\ufe00-\ufe0f\uffa0]")


def is_invisible(character: str) -> bool:
    """Return whether an editor shows a character as nothing or as a space, although it is no ordinary white space."""
    return character not in "\t\n\r\f" and (not character.isprintable() or bool(_BLANK_GLYPHS.match(character)))


def without_invisible(text: str) -> str:
    return text.translate({ord(character): None for character in set(text) if is_invisible(character)})


def reveal(text: str) -> str:
    """Replace each invisible character with its code, such as ``<U+00A0>``."""
    return text.translate({ord(each): f"<U+{ord(each):04X}>" for each in set(text) if is_invisible(each)})


def character_name(character: str) -> str:
    name = "byte order mark" if character == "\ufeff" else unicodedata.name(character, "control character").lower()
    return f"U+{ord(character):04X} ({name})"


def is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def is_docker_internal(host: str) -> bool:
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


def wrong_value(key: str) -> Callable[[Callable[[ProcessConfig], bool]], Detector]:
    """Return a decorator that turns a test of one broker into a detector, which reports the broker's ``key``."""

    def decorate(is_wrong: Callable[[ProcessConfig], bool]) -> Detector:
        return lambda snapshot: (broker.occurrence(key) for broker in snapshot.brokers if is_wrong(broker))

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
    """Empty if only the parsers detect the problem (see :class:`ParseNote`)."""


@dataclass(frozen=True, slots=True)
class ConfigFinding:
    """A place where a check failed, and what was found there."""

    check: Check
    where: str
    detail: str


class Checks(dict[str, Check]):
    """The checks of one module by name, in the order of their definition."""

    def add(self, severity: Level, name: str, *, what: str, why: str, fix: str) -> Callable[[Detector], Detector]:
        """Register a check, and return a decorator that adds a detector to it."""
        check = self[name] = Check(name, severity, what, why, installed_paths(fix))

        def add_detector(detector: Detector) -> Detector:
            check.detectors.append(detector)
            return detector

        return add_detector

    error = partialmethod(add, Level.ERROR)
    unchecked = partialmethod(add, Level.UNCHECKED)
    warning = partialmethod(add, Level.WARNING)
    advice = partialmethod(add, Level.ADVICE)

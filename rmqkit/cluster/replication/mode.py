"""The interface of a replication mode, and the values that it returns."""
# ruff: noqa: ARG002 - a mode does not need every argument of the interface

import abc
from collections.abc import Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field
from typing import ClassVar, Final

from rmqkit.client.broker import Capabilities
from rmqkit.client.protocol.codes import DLedgerCode, RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.transport.pool import Requester
from rmqkit.errors import NotSupportedError, TransportError
from rmqkit.timing import HEARTBEATS_MS, STOCK, heartbeat_ms, timing_of
from rmqkit.waiting import Pending, wait_until

_LEADER_QUERIES: Final = (
    DLedgerCode.METADATA,
    DLedgerCode.HEART_BEAT,
    RequestCode.CONTROLLER_GET_METADATA_INFO,
    RequestCode.CONTROLLER_GET_SYNC_STATE_DATA,
)
TRANSFER_TIMEOUT_S: Final = 20.0


@dataclass(frozen=True, slots=True)
class Peer:
    """One broker process of a group.

    ``address`` is the address for clients; None if the peer of an attached cluster has not registered. ``service`` is
    its Compose service; empty if rmqkit cannot act on its process. ``leadership_address`` is where rmqkit asks who
    leads: the peer's Raft port, its controllers (separated by ``;``), or a broker's own address. ``nameservers`` are
    those of its configuration. ``has_detour`` is true if it reports that it supports a :class:`Detour`.
    """

    group: str
    id: str
    address: str | None
    leadership_address: str
    service: str = ""
    nameservers: str = field(default="", repr=False, compare=False)
    has_detour: bool = field(default=False, repr=False, compare=False)

    def __str__(self) -> str:
        return self.id


@dataclass(frozen=True, slots=True)
class Detour:
    """Asks ``client_ports[address]`` who leads, because a deployment admits only its own hosts to a Raft port.

    The client port of the same process answers that, and no other request for the Raft port (``LeaderQueries`` in
    ``images/rocketmq/java/guard``). Unless that ``is_known``, it is asked after the Raft port has closed a connection.
    """

    pool: Requester
    client_ports: Mapping[str, str | None]
    is_known: bool

    def request(self, address: str, command: Command, *, timeout_s: float) -> Command:
        if self.is_known:
            answer = self._ask_client_port(address, command, timeout_s)
            return answer or self.pool.request(address, command, timeout_s=timeout_s)
        try:
            return self.pool.request(address, command, timeout_s=timeout_s)
        except TransportError as error:
            with suppress(TransportError):
                if error.tls_related and (answer := self._ask_client_port(address, command, timeout_s)):
                    return answer
            raise

    def _ask_client_port(self, address: str, command: Command, timeout_s: float) -> Command | None:
        client_port = self.client_ports.get(address) if command.code in _LEADER_QUERIES else None
        answer = self.pool.request(client_port, command, timeout_s=timeout_s) if client_port else None
        return answer if answer and answer.code != ResponseCode.REQUEST_CODE_NOT_SUPPORTED else None


@dataclass(frozen=True, slots=True)
class Membership:
    """A broker's place in its group. ``peers`` maps each id to its ``leadership_address``, in the group's order."""

    group: str
    id: str
    peers: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class LeaderView:
    """The state of a group as one peer sees it, or as its controller sees that peer.

    ``leader_id`` is None if there is no leader. ``term`` is None if it was not requested or is unavailable. A peer
    that is not ``in_sync`` may lack acknowledged messages, and is not elected; None if the mode has no in-sync set.
    """

    leader_id: str | None
    term: int | None = None
    in_sync: bool | None = None
    is_heard: bool | None = None
    """Whether the leading controller gets the peer's heartbeats; None if that is unknown."""


class Replication(abc.ABC):
    """A replication mode: its configuration, who leads a group, and what an acknowledgement means."""

    name: ClassVar[str]
    """The value of ``--mode``."""
    title: ClassVar[str]
    """The words that follow "Apache RocketMQ" in Compose files."""
    failover: ClassVar[str]
    """What happens to a dead leader with RocketMQ's own timers."""
    default_peers: ClassVar[int] = 3
    """The usual number of brokers in a group. If it is 1, a group cannot have more."""
    has_raft: ClassVar[bool] = False
    """Whether brokers run DLedger, with Raft ports."""
    has_controllers: ClassVar[bool] = False
    """Whether NameServers have controllers inside."""
    authority: ClassVar[str]
    """The component that chooses the leader, as named in messages."""
    no_leader: ClassVar[str]
    """The message for a group whose peers name no leader."""
    no_election_reason: ClassVar[str] = ""
    """Why a dead leader is not replaced; empty if it is."""
    extra_failover_s: ClassVar[float] = 0.0
    """How much longer than the usual time limit a failover may take."""
    visible_after_s: ClassVar[float] = 0.0
    """How long a peer that has the whole log may still hide the last messages from consumers."""

    @abc.abstractmethod
    def broker_config(self, own: Membership, *, host: str, controllers: Sequence[str]) -> dict[str, str]:
        """Return the keys of ``broker.conf`` that put a broker in this mode.

        ``host`` is the address at which the other peers reach the broker. ``controllers`` are host:port addresses.
        """

    def local_broker_config(self) -> dict[str, str]:
        """Return keys of broker.conf that save time in local test clusters, but are not safe for production."""
        return {}

    def nameserver_config(self, controller: str, controllers: Sequence[str], *, timing: str) -> dict[str, str]:
        """Return the keys of ``namesrv.conf`` for a NameServer with the controller at the address ``controller``."""
        return {}

    @abc.abstractmethod
    def membership(self, config: Mapping[str, str]) -> Membership | None:
        """Read the group from a broker's live configuration; None if the broker is not in this mode."""

    def registered(self, pool: Requester, peer: Peer, *, timeout_s: float) -> Set[str]:
        """Return the client addresses of all peers of the group; empty in modes that keep no such list."""
        return frozenset()

    def effective_timing(self, timing: str) -> str:
        """Return the name of the profile that applies if ``timing`` is chosen: ``stock`` without elections."""
        profile = timing_of(heartbeat_ms(timing))
        return STOCK if self.no_election_reason else profile

    def timing(self, config: Mapping[str, str]) -> str:
        """Return the timing profile with which a broker was started.

        Only brokers started by rmqkit's launcher (images/rocketmq/java/launcher) report their interval. RocketMQ has no
        such setting.
        """
        return timing_of(int(config.get("heartBeatTimeIntervalMs", HEARTBEATS_MS[STOCK])))

    def describe_timing(self, timing: str) -> str:
        """Explain a timing profile for output, so that nobody expects the same failover time in production."""
        return f"{STOCK} (RocketMQ's own: {self.failover})"

    def voters(self, group: Sequence[Peer]) -> Mapping[str, Peer]:
        """Map the name of each voter in an election to the peer whose :meth:`view` shows its opinion."""
        return {peer.id: peer for peer in group}

    def controllers(self, pool: Requester, group: Sequence[Peer], *, timeout_s: float) -> Mapping[str, str]:
        """Return the address of each controller, with the controller leader that it reports ("" for none).

        A controller that does not answer names none. The result is empty in modes without controllers.
        """
        return {}

    @abc.abstractmethod
    def view(
        self, pool: Requester, peer: Peer, group: Sequence[Peer], *, term: bool = False, timeout_s: float
    ) -> LeaderView:
        """Return the leader according to ``peer`` and, with ``term``, the term or epoch. Never writes."""

    def transfer_unsupported_reason(self, known: Capabilities, peers: Iterable[Peer]) -> str:
        """Return why leadership cannot be transferred between ``peers``; "" if it can, or if no peer answers."""
        return self.no_election_reason

    def transfer_leadership(
        self, pool: Requester, target: Peer, group: Sequence[Peer], *, timeout_s: float = TRANSFER_TIMEOUT_S
    ) -> None:
        """Transfer leadership to ``target`` and wait until it leads.

        Raises WaitTimeoutError with the last state, or RemoteError for an error that a retry cannot fix.
        """
        wait_until(
            lambda: self.try_transfer(pool, target, group),
            label=f"{target} leads {target.group}",
            timeout_s=timeout_s,
            interval_s=0.2,
            tolerate=(TransportError,),
        )

    def try_transfer(self, pool: Requester, target: Peer, group: Sequence[Peer]) -> bool | Pending:
        """Ask for the transfer, unless ``target`` leads already."""
        raise NotSupportedError(f"{target} cannot become the master: {self.no_election_reason}")

    def single_copy_setting(self, config: Mapping[str, str]) -> str:
        """Return the setting with which a failover may lose what only the old leader had; "" if there is none."""
        return ""

    @abc.abstractmethod
    def acknowledged_copies(self, peers: int) -> int:
        """Return how many of a group's peers have stored a message when it is acknowledged."""

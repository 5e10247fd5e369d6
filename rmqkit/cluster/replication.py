"""Replication modes: who leads a group, when a replica has caught up, and what an acknowledgement means.

The ports and ``broker.conf`` keys of each mode are in ``rmqkit.spec``: see ``MODES`` and ``MODE_CONFIG``.
"""
# ruff: noqa: ARG002 - not every mode needs every argument

from __future__ import annotations

import abc
from collections.abc import Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass
from typing import ClassVar, Final

from rmqkit.client.broker import BrokerClient, Capabilities
from rmqkit.client.leadership import NOT_LEADING, ControllerClient, RaftClient
from rmqkit.errors import NotSupportedError, RemoteError, RmqkitError, TransportError
from rmqkit.protocol.codes import DLedgerResponseCode
from rmqkit.spec.timing import HEARTBEATS_MS, STOCK, timing_of
from rmqkit.transport.pool import Requester
from rmqkit.waiting import Pending, wait_until

TRANSFER_WITHIN_S: Final = 20.0


@dataclass(frozen=True, slots=True)
class Peer:
    """One broker process of a group.

    ``address`` is the address for clients; None if the peer of an attached cluster has not registered. ``service`` is
    its Compose service; empty if rmqkit cannot act on its process.
    """

    group: str
    id: str
    address: str | None
    raft_address: str
    service: str = ""

    def __str__(self) -> str:
        return self.id


@dataclass(frozen=True, slots=True)
class Membership:
    """A broker's group according to its live configuration. ``peers`` maps each id to its ``raft_address``."""

    group: str
    id: str
    peers: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class LeaderView:
    """The state of a group as one replica sees it, or as its controller sees that replica.

    ``leader_id`` is None if there is no leader. ``term`` is None if it was not requested or is unavailable. A replica
    that is not ``in_sync`` may lack acknowledged messages, and is not elected; None if the mode has no in-sync set.
    """

    leader_id: str | None
    term: int | None = None
    in_sync: bool | None = None


class Replication(abc.ABC):
    """A replication mode in a running cluster. ``name`` is its key in ``rmqkit.spec.layout.MODES``."""

    name: ClassVar[str]
    authority: ClassVar[str] = "Raft"
    """The component that chooses the leader, as named in messages."""
    no_leader: ClassVar[str] = "no majority names a Raft leader"
    """The message for a group whose replicas name no leader."""
    no_election_reason: ClassVar[str] = ""
    """Why a dead leader is not replaced; empty if it is."""
    extra_failover_s: ClassVar[float] = 0.0
    """How much longer than the usual time limit a failover may take."""
    visible_after_s: ClassVar[float] = 0.0
    """How long a replica that has the whole log may still hide the last messages from consumers."""
    transfer_loses: ClassVar[bool] = False
    """Whether a transfer of leadership can lose messages that are being sent.

    It does in Controller mode from 5.4.0 on (docs/known-bugs.md, test_unreported_lost_by_a_late_acknowledgement.py).
    """

    @abc.abstractmethod
    def membership(self, config: Mapping[str, str]) -> Membership | None:
        """Read the group from a broker's live configuration; None if the broker is not in this mode."""

    def registered(self, pool: Requester, replica: Peer, *, timeout_s: float) -> Set[str]:
        """Return the client addresses of all replicas of the group; empty in modes that keep no such list."""
        return frozenset()

    def timing(self, config: Mapping[str, str]) -> str:
        """Return the timing profile with which a broker was started. Only DLedger has more than one."""
        return STOCK

    def voters(self, group: Sequence[Peer]) -> Mapping[str, Peer]:
        """Map the name of each voter in an election to the replica whose :meth:`view` shows its opinion."""
        return {replica.id: replica for replica in group}

    def controllers(self, pool: Requester, group: Sequence[Peer], *, timeout_s: float) -> Mapping[str, str]:
        """Return the address of each controller, with the controller leader that it reports ("" for none).

        A controller that does not answer names none. The result is empty in modes without controllers.
        """
        return {}

    @abc.abstractmethod
    def view(
        self, pool: Requester, replica: Peer, group: Sequence[Peer], *, term: bool = False, timeout_s: float
    ) -> LeaderView:
        """Return the leader according to ``replica`` and, with ``term``, the term or epoch. Never writes."""

    def transfer_unsupported_reason(self, known: Capabilities, replicas: Iterable[Peer]) -> str:
        """Return why leadership cannot be transferred between ``replicas``; "" if it can, or if no replica answers."""
        return self.no_election_reason

    def transfer_leadership(
        self, pool: Requester, leader: Peer, target: Peer, *, timeout_s: float = TRANSFER_WITHIN_S
    ) -> None:
        """Transfer leadership to ``target`` and wait until it leads.

        Raises WaitTimeoutError with the last state, or RemoteError for an error that a retry cannot fix.
        """
        wait_until(
            lambda: self.try_transfer(pool, leader, target),
            label=f"{target} leads {target.group}",
            timeout_s=timeout_s,
            every_s=0.2,
            tolerate=(TransportError,),
        )

    def try_transfer(self, pool: Requester, leader: Peer, target: Peer) -> bool | Pending:
        """Ask for the transfer, unless ``target`` leads already."""
        raise NotSupportedError(f"{target} cannot become the master: {self.no_election_reason}")

    @abc.abstractmethod
    def acknowledged_copies(self, replicas: int) -> int:
        """Return how many of a group's replicas have stored a message when it is acknowledged."""


RETRYABLE: Final = frozenset(
    {
        DLedgerResponseCode.FALL_BEHIND_TOO_MUCH,
        DLedgerResponseCode.TAKE_LEADERSHIP_FAILED,
        DLedgerResponseCode.LEADER_TRANSFERRING,
        DLedgerResponseCode.INCONSISTENT_TERM,
        DLedgerResponseCode.EXPIRED_TERM,
        DLedgerResponseCode.INTERNAL_ERROR,
        DLedgerResponseCode.NETWORK_ERROR,
        DLedgerResponseCode.NOT_LEADER,
    }
)
"""Errors of a leadership transfer that are worth a retry: the follower was behind, or another election was in progress.
DLedgerLeaderElector.TakeLeadershipTask answers INTERNAL_ERROR if it checks before the term has risen."""


class DLedger(Replication):
    """Each broker is a Raft peer that listens at its address in ``dLegerPeers``."""

    name: ClassVar[str] = "dledger"

    def membership(self, config: Mapping[str, str]) -> Membership | None:
        group, peer_id = config.get("dLegerGroup") or config.get("brokerName", ""), config.get("dLegerSelfId", "")
        if config.get("enableDLegerCommitLog") != "true" or not peer_id:
            return None
        entries = (entry.partition("-") for entry in config.get("dLegerPeers", "").split(";"))
        return Membership(group, peer_id, {name: address for name, _, address in entries if name and address})

    def timing(self, config: Mapping[str, str]) -> str:
        """Return the profile of the heartbeats.

        Only brokers started by rmqkit's launcher (images/rocketmq/launcher) report their interval. RocketMQ has no
        such setting.
        """
        return timing_of(int(config.get("heartBeatTimeIntervalMs", HEARTBEATS_MS[STOCK])))

    def view(
        self, pool: Requester, replica: Peer, group: Sequence[Peer], *, term: bool = False, timeout_s: float
    ) -> LeaderView:
        """Return the leader that the replica names in its METADATA.

        A paused leader still names itself after it resumes. The term is the one with which the replica rejects an
        outdated heartbeat, sent in the name of another replica.
        """
        raft = _raft(pool, replica, timeout_s=timeout_s)
        other = next((member.id for member in group if member.id != replica.id), None)
        leader_id = raft.metadata().leader_id
        return LeaderView(leader_id, raft.term(other_peer_id=other) if term and other is not None else None)

    def transfer_unsupported_reason(self, known: Capabilities, replicas: Iterable[Peer]) -> str:
        """Return why leadership cannot be transferred; "" if it can.

        RocketMQ supports it since 4.8.0 (DLedger 0.2), but has no tool for it. Never send the request to a follower
        that does not support it: dledger 0.1 answers "not supported", and the leader (0.3.1.2,
        handleLeadershipTransfer) then never leaves its transferring state and rejects every append.
        """
        for replica in replicas:
            facts = known.of(replica.address) if replica.address else None
            if facts is not None and facts.has_old_dledger:
                version = ".".join(map(str, facts.version))
                return f"{replica} runs RocketMQ {version}, whose DLedger has no leadership transfer"
        return ""

    def try_transfer(self, pool: Requester, leader: Peer, target: Peer) -> bool | Pending:
        current_id = _raft(pool, target).metadata().leader_id
        if current_id == target.id:
            return True
        if current_id != leader.id:
            return Pending(f"{target} says that {current_id or 'nobody'} leads")
        client = _raft(pool, leader)
        try:
            client.transfer_leadership(target.id, term=client.term(other_peer_id=target.id))
        except RemoteError as error:
            if error.code not in RETRYABLE:
                raise
            return Pending(f"{leader}: {error.remark}")
        return Pending(f"{target} took leadership, but does not report it yet")

    def acknowledged_copies(self, replicas: int) -> int:
        return replicas // 2 + 1


def _raft(pool: Requester, replica: Peer, *, timeout_s: float = 2.0) -> RaftClient:
    return RaftClient(pool, replica.raft_address, group=replica.group, peer_id=replica.id, timeout_s=timeout_s)


NO_CANDIDATE: Final = frozenset({2004, 2012})
"""The controller cannot elect this broker now, because it is not in the SyncStateSet yet."""


class Controller(Replication):
    """The ``raft_address`` of a replica lists the controllers. They report the master and the SyncStateSet."""

    name: ClassVar[str] = "controller"
    transfer_loses: ClassVar[bool] = True
    authority: ClassVar[str] = "the controller"
    no_leader: ClassVar[str] = "the controller names no master"
    extra_failover_s: ClassVar[float] = 30.0
    """On 5.3.2, a slave that has more messages than the new master may need 90 s to remove them (rocketmq #9811)."""
    visible_after_s: ClassVar[float] = 1.0
    """A slave learns with the master's next transfer or heartbeat that the last messages are confirmed. In rmqkit's
    clusters, heartbeats come every 0.5 s."""

    def membership(self, config: Mapping[str, str]) -> Membership | None:
        """Read ``brokerName`` and ``controllerAddr``.

        rmqkit's own brokers have their id in ``dLegerSelfId``. The others are named after their address, because the
        ``brokerId`` of a broker changes when it becomes the master.
        """
        if config.get("enableControllerMode") != "true":
            return None
        peer_id = config.get("dLegerSelfId") or f"{config.get('brokerIP1')}:{config.get('listenPort')}"
        return Membership(config.get("brokerName", ""), peer_id, {peer_id: config.get("controllerAddr", "")})

    def registered(self, pool: Requester, replica: Peer, *, timeout_s: float) -> Set[str]:
        """Return the addresses of the replicas that have ever registered with the controllers."""
        state = _controllers(pool, replica, timeout_s=timeout_s).state(replica.group)
        return {replica.address for replica in state.replicas}

    def voters(self, group: Sequence[Peer]) -> Mapping[str, Peer]:
        """Return the controllers as one voter: only their leader answers."""
        return {"controller": group[0]}

    def controllers(self, pool: Requester, group: Sequence[Peer], *, timeout_s: float) -> Mapping[str, str]:
        leaders = {address: "" for replica in group for address in replica.raft_address.split(";")}
        for address in leaders:
            with suppress(RmqkitError):
                leaders[address] = ControllerClient(pool, [address], timeout_s=timeout_s).leader()
        return leaders

    def view(
        self, pool: Requester, replica: Peer, group: Sequence[Peer], *, term: bool = False, timeout_s: float
    ) -> LeaderView:
        state = _controllers(pool, replica, timeout_s=timeout_s).state(replica.group)
        member = state.replica(replica.address)
        master_id = next((peer.id for peer in group if state.master and peer.address == state.master), None)
        return LeaderView(master_id, state.epoch if term else None, member is not None and member.in_sync)

    def try_transfer(self, pool: Requester, leader: Peer, target: Peer) -> bool | Pending:
        assert leader.address is not None
        controllers = _controllers(pool, target)
        try:
            state = controllers.state(target.group)
            member = state.replica(target.address)
            if state.master == target.address:
                return True
            if member is None:
                return Pending(f"{target} has not registered with the controller")
            cluster = BrokerClient(pool, leader.address).config().get("brokerClusterName", "")
            controllers.elect(target.group, member.number, cluster=cluster)
        except RemoteError as error:
            if error.code not in (*NO_CANDIDATE, NOT_LEADING):
                raise
            return Pending(error.what)
        return Pending(f"{target} was elected, but the controller does not report it yet")

    def acknowledged_copies(self, replicas: int) -> int:
        """Return ``minInSyncReplicas`` of rmqkit's clusters: each member of the SyncStateSet has the message."""
        return 2 if replicas > 2 else 1


def _controllers(pool: Requester, replica: Peer, *, timeout_s: float = 2.0) -> ControllerClient:
    return ControllerClient(pool, replica.raft_address.split(";"), timeout_s=timeout_s)


class FixedMaster(Replication):
    """The first replica of a group is its master. The ``raft_address`` of a replica is its address for clients."""

    name: ClassVar[str] = "master-slave"
    authority: ClassVar[str] = "the configuration"
    no_leader: ClassVar[str] = "the master does not answer"
    no_election_reason: ClassVar[str] = "its replication mode has no elections, so no other broker becomes the master"

    def membership(self, config: Mapping[str, str]) -> Membership | None:
        """Read ``brokerName`` and ``brokerId``. This mode applies if no other replication mode does."""
        if "brokerRole" not in config:
            return None
        peer_id = f"n{config.get('brokerId', '0')}"
        address = f"{config.get('brokerIP1')}:{config.get('listenPort')}"
        return Membership(config.get("brokerName", ""), peer_id, {peer_id: address})

    def voters(self, group: Sequence[Peer]) -> Mapping[str, Peer]:
        return {group[0].id: group[0]}

    def view(
        self, pool: Requester, replica: Peer, group: Sequence[Peer], *, term: bool = False, timeout_s: float
    ) -> LeaderView:
        BrokerClient(pool, group[0].raft_address, timeout_s=timeout_s).config()
        return LeaderView(group[0].id)

    def acknowledged_copies(self, replicas: int) -> int:
        """Return ``inSyncReplicas`` of rmqkit's clusters: the master and one slave."""
        return min(replicas, 2)


DLEDGER: Final = DLedger()
CONTROLLER: Final = Controller()
REPLICATIONS: Final[tuple[Replication, ...]] = (DLEDGER, CONTROLLER, FixedMaster())
"""The replication modes, in the order in which :func:`detect_replication` tries them."""


def detect_replication(config: Mapping[str, str]) -> tuple[Replication, Membership] | None:
    """Return the replication mode of a broker and its group, or None if its configuration shows neither."""
    return next(((mode, own) for mode in REPLICATIONS if (own := mode.membership(config)) is not None), None)

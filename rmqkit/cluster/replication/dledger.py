"""DLedger mode: the brokers of a group elect their leader with Raft.

Sources: DLedgerServer.handleMetadata and DLedgerLeaderElector.handleHeartBeat, which are equivalent in dledger 0.1 and
0.3.1.2.
"""
# ruff: noqa: ARG002 - a mode does not need every argument of the interface

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from rmqkit.client.broker import Capabilities
from rmqkit.client.protocol.bodies import RaftAnswer, parse_raft_answer
from rmqkit.client.protocol.codes import DLedgerCode, DLedgerResponseCode, dledger_name, request_name
from rmqkit.client.protocol.frames import Command
from rmqkit.client.request import refusal_error
from rmqkit.client.transport.pool import Requester
from rmqkit.cluster.replication.mode import Detour, LeaderView, Membership, Peer, Replication
from rmqkit.errors import RemoteError, UsageError
from rmqkit.timing import STOCK, describe_profile
from rmqkit.waiting import Pending

_STALE_TERM = -2
"""Lower than every term (a new peer starts at -1), so that a heartbeat with it is always refused.

Never send an equal or higher term: an equal one may set the peer's leader, and a higher one makes it a candidate."""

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

    name = "dledger"
    title = "with DLedger (Raft)"
    failover = "a dead leader is detected after 4 to 6 s"
    has_raft = True
    authority = "Raft"
    no_leader = "no majority names a Raft leader"

    def broker_config(self, own: Membership, *, host: str, controllers: Sequence[str]) -> dict[str, str]:
        """Return the keys that make a broker a DLedger peer of its group."""
        return {
            "enableDLegerCommitLog": "true",
            "dLegerGroup": own.group,
            "dLegerPeers": ";".join(f"{name}-{address}" for name, address in own.peers.items()),
            "dLegerSelfId": own.id,
            # Without this key, killed brokers of 5.2.0 and later do not deliver their last messages (rocketmq #9084).
            # Earlier versions do not need it, and ignore it.
            "recheckReputOffsetFromCq": "true",
            # Every broker starts as a slave until it is elected. Otherwise, a leader that is killed and restarted
            # before the others notice accepts messages before it has counted its queues. It then assigns offsets twice,
            # and the second message is never delivered (docs/known-bugs.md). Before 4.6, a starting broker would also
            # replace the leader at the NameServer (rocketmq #1464).
            "brokerRole": "SLAVE",
            "brokerId": str(follower_broker_id(own.id)),
        }

    def membership(self, config: Mapping[str, str]) -> Membership | None:
        group = config.get("dLegerGroup") or config.get("brokerName", "")
        peer_id = config.get("dLegerSelfId", "")
        if config.get("enableDLegerCommitLog") != "true" or not peer_id:
            return None
        entries = (entry.partition("-") for entry in config.get("dLegerPeers", "").split(";"))
        return Membership(group, peer_id, {name: address for name, _, address in entries if name and address})

    def describe_timing(self, timing: str) -> str:
        return super().describe_timing(timing) if timing == STOCK else describe_profile(timing)

    def view(
        self, pool: Requester, peer: Peer, group: Sequence[Peer], *, term: bool = False, timeout_s: float
    ) -> LeaderView:
        """Return the leader that the peer names in its METADATA.

        A paused leader still names itself after it resumes. The term is the one with which the peer rejects an
        outdated heartbeat, sent in the name of another peer.
        """
        raft = raft_client(pool, peer, timeout_s=timeout_s)
        other = next((each.id for each in group if each.id != peer.id), None)
        leader_id = raft.metadata().leader_id
        return LeaderView(leader_id, raft.term(other_peer_id=other) if term and other is not None else None)

    def transfer_unsupported_reason(self, known: Capabilities, peers: Iterable[Peer]) -> str:
        """Return why leadership cannot be transferred; "" if it can.

        RocketMQ supports it since 4.8.0 (DLedger 0.2), but has no tool for it. Never send the request to a follower
        that does not support it: dledger 0.1 answers "not supported", and the leader (0.3.1.2,
        handleLeadershipTransfer) then never leaves its transferring state and rejects every append.
        """
        for peer in peers:
            facts = known.of(peer.address) if peer.address else None
            if facts is not None and facts.has_old_dledger:
                version = ".".join(map(str, facts.version))
                return f"{peer} runs RocketMQ {version}, whose DLedger has no leadership transfer"
        return ""

    def try_transfer(self, pool: Requester, target: Peer, group: Sequence[Peer]) -> bool | Pending:
        current_id = raft_client(pool, target).metadata().leader_id
        if current_id == target.id:
            return True
        # The leader can change between two attempts: a third peer can win the election that a transfer starts.
        leader = next((peer for peer in group if peer.id == current_id), None)
        if leader is None:
            return Pending(f"{target} says that {current_id or 'nobody'} leads")
        client = raft_client(pool, leader)
        try:
            client.transfer_leadership(target.id, term=client.term(other_peer_id=target.id))
        except RemoteError as error:
            if error.code not in RETRYABLE:
                raise
            return Pending(f"{leader}: {error.remark}")
        return Pending(f"{target} took leadership, but does not report it yet")

    def acknowledged_copies(self, peers: int) -> int:
        return peers // 2 + 1


def raft_client(pool: Requester, peer: Peer, *, timeout_s: float = 2.0) -> RaftClient:
    """Return a client for the Raft port of a peer."""
    detour = Detour(pool, {peer.leadership_address: peer.address}, peer.has_detour)
    return RaftClient(detour, peer.leadership_address, group=peer.group, peer_id=peer.id, timeout_s=timeout_s)


def follower_broker_id(peer_id: str) -> int:
    """Return the brokerId of a peer while it is a follower (BrokerController.changeToSlave). A leader's is 0."""
    return int(peer_id[1:]) + 1


class RaftClient:
    """One peer of a DLedger group. ``address`` uses its port in dLegerPeers, not its listenPort.

    Methods raise :class:`~rmqkit.errors.RemoteError` if the peer has another ``group`` or ``peer_id``.
    """

    def __init__(self, pool: Requester, address: str, *, group: str, peer_id: str, timeout_s: float = 2.0) -> None:
        self.address = address
        self.group = group
        self.peer_id = peer_id
        self._pool = pool
        self._timeout_s = timeout_s

    def metadata(self) -> RaftAnswer:
        """Return the leader and the peers of the group according to this peer.

        A leader that was paused or is cut off continues to name itself for 6 s.
        """
        return self._request(DLedgerCode.METADATA, expect=DLedgerResponseCode.SUCCESS)

    def term(self, *, other_peer_id: str) -> int:
        """Return the peer's current term, from its refusal of an outdated heartbeat. This changes nothing on the peer.

        ``other_peer_id`` is any other configured peer of the group. The heartbeat is sent in its name.
        """
        if other_peer_id == self.peer_id:
            raise UsageError(
                f"other_peer_id is {other_peer_id!r}, the peer itself", hint="name another peer of the group"
            )
        answer = self._request(
            DLedgerCode.HEART_BEAT,
            expect=DLedgerResponseCode.EXPIRED_TERM,
            localId=other_peer_id,
            leaderId=other_peer_id,
            term=_STALE_TERM,
        )
        return answer.term

    def transfer_leadership(self, to_peer_id: str, *, term: int) -> None:
        """Transfer leadership from this peer, the leader in ``term``, to ``to_peer_id``, and wait for the result.

        Raises RemoteError with the DLedger code of the peer that refused: this peer (it is not the leader, has another
        term, or the target is 1,000 entries behind) or the target. Raises RequestTimeoutError before dledger 0.2
        (RocketMQ 4.8.0), which does not answer this request. Source: DLedgerServer.handleLeadershipTransfer of 0.3.1.2.
        """
        self._request(
            DLedgerCode.LEADERSHIP_TRANSFER,
            expect=DLedgerResponseCode.SUCCESS,
            transferId=self.peer_id,
            transfereeId=to_peer_id,
            term=term,
        )

    def _request(self, code: DLedgerCode, *, expect: DLedgerResponseCode, **fields: object) -> RaftAnswer:
        body = json.dumps({"group": self.group, "remoteId": self.peer_id, **fields}).encode()
        request = Command.request(code, body=body)
        frame = self._pool.request(self.address, request, timeout_s=self._timeout_s)
        if not frame.body:
            raise refusal_error(
                self.address, code, frame, hint="is this the DLedger port of the peer, not its listenPort?"
            )
        answer = parse_raft_answer(frame.body)
        if answer.code != expect:
            raise self._error(code, answer, fields)
        return answer

    def _error(self, code: DLedgerCode, answer: RaftAnswer, fields: Mapping[str, object]) -> RemoteError:
        hint = ""
        if answer.code == DLedgerResponseCode.UNKNOWN_GROUP:
            hint = f"the peer is not in group {self.group!r}: compare dLegerGroup in its configuration"
        elif answer.code == DLedgerResponseCode.UNKNOWN_MEMBER and (answer.group or "leaderId" not in fields):
            hint = f"the peer's own id is not {self.peer_id!r}: compare dLegerSelfId in its configuration"
        elif answer.code == DLedgerResponseCode.UNKNOWN_MEMBER:
            # DLedgerLeaderElector refused it: its answer has no group, unlike that of DLedgerServer above.
            hint = f"{fields['leaderId']!r} is not in the peer's dLegerPeers"
        return RemoteError(
            f"peer {self.peer_id} at {self.address} refused {request_name(code)}: {dledger_name(answer.code)}",
            address=self.address,
            code=answer.code,
            remark=dledger_name(answer.code),
            hint=hint,
        )

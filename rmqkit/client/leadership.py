"""Ask a DLedger peer or the controllers for the leader of a group, and transfer leadership.

Sources: DLedgerServer.handleMetadata and DLedgerLeaderElector.handleHeartBeat, which are equivalent in dledger 0.1 and
0.3.1.2; ControllerRequestProcessor and ReplicasInfoManager of 5.3.2.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from rmqkit.client.request import refusal_error, send_request
from rmqkit.errors import RemoteError, RmqkitError, UsageError
from rmqkit.protocol.bodies import RaftAnswer, parse_json, parse_raft_answer
from rmqkit.protocol.codes import DLedgerCode, DLedgerResponseCode, RequestCode, dledger_name, request_name
from rmqkit.protocol.frames import Command
from rmqkit.transport.pool import Requester

_STALE_TERM = -2
"""Lower than every term (a new peer starts at -1), so that a heartbeat with it is always refused.

Never send an equal or higher term: an equal one may set the peer's leader, and a higher one makes it a candidate."""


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


NOT_LEADING: Final = 2007
"""The answer of a controller that is not the leader (CONTROLLER_NOT_LEADER)."""


@dataclass(frozen=True, slots=True)
class BrokerReplica:
    """A broker that has registered with the controllers. ``number`` is its broker id there, which never changes."""

    address: str
    number: int
    in_sync: bool


@dataclass(frozen=True, slots=True)
class SyncState:
    """A group according to the controllers. ``master`` is the address of its master, or None."""

    master: str | None = None
    epoch: int | None = None
    replicas: tuple[BrokerReplica, ...] = ()

    def replica(self, address: str | None) -> BrokerReplica | None:
        """Return the broker at ``address``, or None if it has not registered."""
        return next((replica for replica in self.replicas if replica.address == address), None)


class ControllerClient:
    """The controllers of a cluster. They are asked in turn, because most requests need their leader."""

    def __init__(self, pool: Requester, addresses: Sequence[str], *, timeout_s: float = 2.0) -> None:
        self._pool = pool
        self._addresses = addresses
        self._timeout_s = timeout_s

    def state(self, group: str) -> SyncState:
        """Return the master of ``group`` and its replicas. Both are empty if none of its brokers has registered."""
        answer = self._request(RequestCode.CONTROLLER_GET_SYNC_STATE_DATA, body=json.dumps([group]).encode())
        body = parse_json(answer.body)
        info = body.get("replicasInfoTable", {}).get(group)
        if info is None:
            return SyncState()
        replicas = [
            # Before 5.1.1, the address was called "address".
            BrokerReplica(item.get("brokerAddress") or item["address"], int(item["brokerId"]), in_sync)
            for in_sync, key in ((True, "inSyncReplicas"), (False, "notInSyncReplicas"))
            for item in info.get(key) or ()
        ]
        return SyncState(info.get("masterAddress") or None, info.get("masterEpoch"), tuple(replicas))

    def leader(self) -> str:
        """Return the address of the leading controller, or "" if the responding controller knows no leader."""
        return self._request(RequestCode.CONTROLLER_GET_METADATA_INFO).ext.get("controllerLeaderAddress") or ""

    def elect(self, group: str, number: int, *, cluster: str) -> None:
        """Make the broker with this number the master of its group (request 1002, as ``mqadmin electMaster`` does).

        Raises RemoteError if the broker is not in the SyncStateSet.
        """
        self._request(
            RequestCode.CONTROLLER_ELECT_MASTER,
            clusterName=cluster,
            brokerName=group,
            brokerId=number,
            designateElect="true",
        )

    def _request(self, code: RequestCode, *, body: bytes = b"", **ext: object) -> Command:
        errors: list[RmqkitError] = []
        for address in self._addresses:
            try:
                return send_request(self._pool, address, code, ext=ext, body=body, timeout_s=self._timeout_s)
            except RmqkitError as error:
                if isinstance(error, RemoteError) and error.code != NOT_LEADING:
                    raise
                errors.append(error)
        raise errors[-1]

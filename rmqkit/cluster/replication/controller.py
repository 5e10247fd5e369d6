"""Controller mode: controllers inside the NameServers choose the master of each group.

Sources: ControllerRequestProcessor and ReplicasInfoManager of 5.3.2.
"""
# ruff: noqa: ARG002 - a mode does not need every argument of the interface

import json
from collections.abc import Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from rmqkit.client.broker import BrokerClient
from rmqkit.client.protocol.bodies import parse_json
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.request import send_request
from rmqkit.client.transport.connect import host_of
from rmqkit.client.transport.pool import Requester
from rmqkit.cluster.replication.mode import Detour, LeaderView, Membership, Peer, Replication
from rmqkit.errors import RemoteError, RmqkitError
from rmqkit.timing import FAST, STOCK, heartbeat_ms
from rmqkit.waiting import Pending

CONTROLLER_NOT_LEADER: Final = 2007
"""The answer of a controller that is not the leader (CONTROLLER_NOT_LEADER)."""
NO_CANDIDATE: Final = frozenset({2004, 2012})
"""The controller cannot elect this broker now, because it is not in the SyncStateSet yet."""


class Controller(Replication):
    """The ``leadership_address`` of a peer lists the controllers. They report the master and the SyncStateSet."""

    name = "controller"
    title = "in Controller mode"
    failover = "a dead master is replaced at once, but sends wait until a slave finds the new one"
    has_controllers = True
    authority = "the controller"
    no_leader = "the controller names no master"
    extra_failover_s = 30.0
    """On 5.3.2, a slave that has more messages than the new master may need 90 s to remove them (rocketmq #9811)."""
    visible_after_s = 1.0
    """A slave learns with the master's next transfer or heartbeat that the last messages are confirmed. In rmqkit's
    clusters, heartbeats come every 0.5 s."""

    def broker_config(self, own: Membership, *, host: str, controllers: Sequence[str]) -> dict[str, str]:
        """Return the keys that let the controllers choose the master of a group, and protect acknowledged messages.

        The controllers assign roles and broker ids. With RocketMQ's own values, ``allAckInSyncStateSet=false`` and
        ``minInSyncReplicas=1``, the master acknowledges messages that no other broker has. They are lost if it dies.
        """
        return {
            "enableControllerMode": "true",
            "controllerAddr": ";".join(controllers),
            # RocketMQ does not use this key without DLedger. It lets rmqkit recognize a peer by its configuration.
            "dLegerSelfId": own.id,
            # Peers copy the log from this address. Its default is the first network interface, as for brokerIP1.
            "brokerIP2": host,
            "allAckInSyncStateSet": "true",
            # Two copies, so that a new master does not acknowledge a message that only it has. A group of two would
            # accept no message while one of them is down.
            "minInSyncReplicas": "2" if len(own.peers) > 2 else "1",
            # How soon a restarted peer is in sync again, and sees the last messages. The default is 5000.
            "haSendHeartbeatInterval": "500",
            # Sends fail until a slave finds the new master, usually when it next registers. This is the lowest value
            # that brokers accept. The default is 30000.
            "registerNameServerPeriod": "10000",
            # Since 5.4.0, slaves copy topics in pages by default, and may miss the newest one (rocketmq #11041).
            "enableSplitMetadata": "false",
        }

    def local_broker_config(self) -> dict[str, str]:
        # How long a frozen peer holds up all messages. Production keeps the default of 20000, because an isolated
        # master begins to acknowledge messages alone after this time (docs/guarantees.md).
        return {"haHousekeepingInterval": "3000"}

    def nameserver_config(self, controller: str, controllers: Sequence[str], *, timing: str) -> dict[str, str]:
        config = {
            "enableControllerInNamesrv": "true",
            "controllerDLegerGroup": "controllers",
            "controllerDLegerPeers": ";".join(f"n{number}-{address}" for number, address in enumerate(controllers)),
            "controllerDLegerSelfId": f"n{controllers.index(controller)}",
            "mappedFileSize": "16777216",
        }
        if heartbeat_ms(timing) <= heartbeat_ms(FAST):
            # How often the controller looks for brokers without heartbeats. The default is 5000.
            config["scanNotActiveBrokerInterval"] = "200"
        return config

    def describe_timing(self, timing: str) -> str:
        if timing == STOCK:
            return super().describe_timing(timing)
        return f"{timing} (slaves follow a new master at once; RocketMQ's own timers take several seconds)"

    def membership(self, config: Mapping[str, str]) -> Membership | None:
        """Read ``brokerName`` and ``controllerAddr``.

        rmqkit's own brokers have their id in ``dLegerSelfId``. The others are named after their address, because the
        ``brokerId`` of a broker changes when it becomes the master.
        """
        if config.get("enableControllerMode") != "true":
            return None
        peer_id = config.get("dLegerSelfId") or f"{config.get('brokerIP1')}:{config.get('listenPort')}"
        return Membership(config.get("brokerName", ""), peer_id, {peer_id: config.get("controllerAddr", "")})

    def registered(self, pool: Requester, peer: Peer, *, timeout_s: float) -> Set[str]:
        """Return the addresses of the peers that have ever registered with the controllers."""
        state = _controllers(pool, peer, timeout_s=timeout_s).state(peer.group)
        return {replica.address for replica in state.replicas}

    def voters(self, group: Sequence[Peer]) -> Mapping[str, Peer]:
        """Return the controllers as one voter: only their leader answers."""
        return {"controller": group[0]}

    def controllers(self, pool: Requester, group: Sequence[Peer], *, timeout_s: float) -> Mapping[str, str]:
        known_to = {address: peer for peer in group for address in peer.leadership_address.split(";")}
        leaders = dict.fromkeys(known_to, "")
        for address, peer in known_to.items():
            with suppress(RmqkitError):
                leaders[address] = ControllerClient(_detour(pool, peer), [address], timeout_s=timeout_s).leader()
        return leaders

    def view(
        self, pool: Requester, peer: Peer, group: Sequence[Peer], *, term: bool = False, timeout_s: float
    ) -> LeaderView:
        state = _controllers(pool, peer, timeout_s=timeout_s).state(peer.group)
        replica = state.replica(peer.address)
        master_id = next((each.id for each in group if state.master and each.address == state.master), None)
        epoch = state.epoch if term else None
        if replica is None:
            return LeaderView(master_id, epoch, in_sync=False)
        return LeaderView(master_id, epoch, replica.in_sync, replica.is_heard)

    def try_transfer(self, pool: Requester, target: Peer, group: Sequence[Peer]) -> bool | Pending:
        assert target.address is not None
        controllers = _controllers(pool, target)
        try:
            state = controllers.state(target.group)
            replica = state.replica(target.address)
            if state.master == target.address:
                return True
            if replica is None:
                return Pending(f"{target} has not registered with the controller")
            cluster = BrokerClient(pool, target.address).config().get("brokerClusterName", "")
            controllers.elect(target.group, replica.number, cluster=cluster)
        except RemoteError as error:
            if error.code not in (*NO_CANDIDATE, CONTROLLER_NOT_LEADER):
                raise
            return Pending(error.what)
        return Pending(f"{target} was elected, but the controller does not report it yet")

    def single_copy_setting(self, config: Mapping[str, str]) -> str:
        is_asynchronous = config.get("allAckInSyncStateSet") == "false" and config.get("inSyncReplicas", "1") == "1"
        return "allAckInSyncStateSet=false" if is_asynchronous else ""

    def acknowledged_copies(self, peers: int) -> int:
        """Return ``minInSyncReplicas`` of rmqkit's clusters: each replica in the SyncStateSet has the message."""
        return 2 if peers > 2 else 1


def _controllers(pool: Requester, peer: Peer, *, timeout_s: float = 2.0) -> ControllerClient:
    return ControllerClient(_detour(pool, peer), peer.leadership_address.split(";"), timeout_s=timeout_s)


def _detour(pool: Requester, peer: Peer) -> Detour:
    """A controller runs inside the NameServer of its host."""
    on_host = {host_of(server): server for server in peer.nameservers.split(";")}
    client_ports = {address: on_host.get(host_of(address)) for address in peer.leadership_address.split(";")}
    return Detour(pool, client_ports, peer.has_detour)


@dataclass(frozen=True, slots=True)
class BrokerReplica:
    """A broker that has registered with the controllers. ``number`` is its broker id there, which never changes."""

    address: str
    number: int
    in_sync: bool
    is_heard: bool | None = None
    """Whether the leading controller gets its heartbeats; None if this version does not say."""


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
        answer = self._ask_leader(RequestCode.CONTROLLER_GET_SYNC_STATE_DATA, json.dumps([group]).encode())
        body = parse_json(answer.body)
        info = body.get("replicasInfoTable", {}).get(group)
        if info is None:
            return SyncState()
        replicas = [
            # Before 5.1.1, the address was called "address".
            BrokerReplica(
                item.get("brokerAddress") or item["address"], int(item["brokerId"]), in_sync, item.get("alive")
            )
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

    def _ask_leader(self, code: RequestCode, body: bytes) -> Command:
        """Send a request to the leading controller, even if a broker's controllerAddr does not list it."""
        try:
            return self._request(code, body=body)
        except RemoteError as error:
            leader = self.leader() if error.code == CONTROLLER_NOT_LEADER else ""
            if not leader or leader in self._addresses:
                raise
        return send_request(self._pool, leader, code, body=body, timeout_s=self._timeout_s)

    def _request(self, code: RequestCode, *, body: bytes = b"", **ext: object) -> Command:
        errors: list[RmqkitError] = []
        for address in self._addresses:
            try:
                return send_request(self._pool, address, code, ext=ext, body=body, timeout_s=self._timeout_s)
            except RmqkitError as error:
                if isinstance(error, RemoteError) and error.code != CONTROLLER_NOT_LEADER:
                    raise
                errors.append(error)
        raise errors[-1]

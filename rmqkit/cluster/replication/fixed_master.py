"""The modes without elections: a master with slaves, and single brokers."""
# ruff: noqa: ARG002 - a mode does not need every argument of the interface

from collections.abc import Mapping, Sequence

from rmqkit.client.broker import BrokerClient
from rmqkit.client.transport.pool import Requester
from rmqkit.cluster.replication.mode import LeaderView, Membership, Peer, Replication


class FixedMaster(Replication):
    """The first peer of a group is its master. The ``leadership_address`` of a peer is its address for clients."""

    name = "master-slave"
    title = "with a fixed master"
    failover = "a dead master is not replaced"
    default_peers = 2
    authority = "the configuration"
    no_leader = "the master does not answer"
    no_election_reason = "its replication mode has no elections, so no other broker becomes the master"

    def broker_config(self, own: Membership, *, host: str, controllers: Sequence[str]) -> dict[str, str]:
        """Return the keys of a group whose first peer is always the master. The others copy its log."""
        number = list(own.peers).index(own.id)
        is_alone = len(own.peers) == 1
        role = "SYNC_MASTER" if number == 0 else "SLAVE"
        if is_alone:
            role = "ASYNC_MASTER"  # before 5.0, a SYNC_MASTER without slaves reports an error for each message
        return {
            "brokerRole": role,
            "brokerId": str(number),
            "brokerIP2": host,
            # Since 5.0, the default is 1: a SYNC_MASTER then waits for no slave.
            "inSyncReplicas": "1" if is_alone else "2",
            "haSendHeartbeatInterval": "500",
        }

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
        self, pool: Requester, peer: Peer, group: Sequence[Peer], *, term: bool = False, timeout_s: float
    ) -> LeaderView:
        BrokerClient(pool, group[0].leadership_address, timeout_s=timeout_s).config()
        return LeaderView(group[0].id)

    def acknowledged_copies(self, peers: int) -> int:
        """Return ``inSyncReplicas`` of rmqkit's clusters: the master and one slave."""
        return min(peers, 2)


class Single(FixedMaster):
    """A master without slaves. A running broker in this mode is detected as :class:`FixedMaster`."""

    name = "single"
    title = "with single brokers"
    failover = "a dead broker is not replaced"
    default_peers = 1

"""Builds the views of a group of three peers, for tests that combine them into a status."""

from __future__ import annotations

from rmqkit.cluster.peers import Peer, PeerSet
from rmqkit.cluster.replication.dledger import follower_broker_id
from rmqkit.cluster.status import GroupStatus, NameServerStatus, PeerStatus, join_views

GROUP = "RaftNode00"
N0, N1, N2 = PEERS = tuple(
    Peer(GROUP, f"n{i}", f"127.0.0.1:{30911 + 10 * i}", f"127.0.0.1:{40911 + i}", f"n{i}") for i in range(3)
)
PEER_SET = PeerSet(PEERS)
NAMESRV, NAMESRV2 = "127.0.0.1:9876", "127.0.0.1:9877"


def leader(peer: Peer, *, reports: str | None = None) -> PeerStatus:
    """A peer that serves as master. It reports itself as the leader unless ``reports`` is given."""
    return PeerStatus(peer, reported_leader=reports or peer.id, broker_id=0, role="SYNC_MASTER")


def follower(peer: Peer, *, reports: str | None) -> PeerStatus:
    """A peer that serves as slave."""
    return PeerStatus(peer, reported_leader=reports, broker_id=follower_broker_id(peer.id), role="SLAVE")


def silent(peer: Peer) -> PeerStatus:
    """A dead or frozen peer, which answers on neither port."""
    return PeerStatus(peer, leadership_error="no answer", broker_error="no answer")


def table(master: Peer | None, *slaves: Peer, address: str = NAMESRV) -> NameServerStatus:
    """A NameServer that names ``master`` as broker 0 and the slaves under their own ids."""
    ids: dict[int, str] = {} if master is None else {0: str(master.address)}
    ids |= {follower_broker_id(slave.id): str(slave.address) for slave in slaves}
    return NameServerStatus(address, {GROUP: ids})


def joined(views: tuple[PeerStatus, ...], *tables: NameServerStatus) -> GroupStatus:
    """Combine these views into the group's status."""
    return join_views(GROUP, views, tables, PEER_SET)

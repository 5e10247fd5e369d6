"""Create and delete topics and consumer groups in a whole cluster."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from rmqkit.errors import NoLeaderError, NotFoundError, RmqkitError
from rmqkit.waiting import Pending, wait_until

if TYPE_CHECKING:
    from rmqkit.cluster.cluster import Cluster


def create_topic(
    cluster: Cluster, name: str, *, queues: int | None = 8, group: str | None = None, message_type: str = ""
) -> int:
    """Create a topic on the leader of ``group`` (None: of every group), and wait until every NameServer has its route.

    During an election, this waits for the next leader. ``message_type``: see ``BrokerClient.create_topic``. Returns the
    number of queues; if ``queues`` is None, an existing topic keeps its queues; a new topic gets 8.
    """
    groups = cluster.peer_set.groups if group is None else (group,)
    leaders = [
        wait_until(
            partial(cluster.leader, group_name),
            label=f"group {group_name} has a leader",
            timeout_s=cluster.timeout_s,
            tolerate=(NoLeaderError,),
        )
        for group_name in groups
    ]
    if queues is None:  # fewer queues would cut off the messages in the others
        configs = [cluster.broker(leader).topic_configs().get(name) for leader in leaders]
        queues = max((config.write_queues for config in configs if config is not None), default=8)
    for leader in leaders:
        cluster.broker(leader).create_topic(name, queues=queues, message_type=message_type)

    def routed() -> bool | Pending:
        for index, address in enumerate(cluster.nameservers):
            try:
                route = cluster.nameserver(index).topic_route(name)
            except NotFoundError:
                return Pending(f"NameServer {address} has no route for the topic")
            routed_to = {queue.broker_name for queue in route.queues}
            if not routed_to.issuperset(groups):
                return Pending(f"NameServer {address} routes only to {', '.join(sorted(routed_to))}")
        return True

    wait_until(routed, label=f"topic {name} has a route", timeout_s=cluster.timeout_s, interval_s=0.02)
    return queues


def wait_topic_everywhere(
    cluster: Cluster, name: str, *, group: str | None = None, timeout_s: float | None = None
) -> None:
    """Wait until every peer, including followers, has the topic with the same queues.

    Followers copy topics from their leader every 10 s (SlaveSynchronize). If a follower becomes the leader before it
    has copied a topic, it rejects messages for it or creates it again with fewer queues. Messages in the other queues
    can then not be consumed.
    """
    peers = cluster.peers if group is None else cluster.peer_set.of(group)

    def everywhere() -> bool | Pending:
        shapes = {}
        for peer in peers:
            config = cluster.broker(peer).topic_configs().get(name)
            if config is None:
                return Pending(f"not on {peer.group}/{peer.id}")
            shapes[f"{peer.group}/{peer.id}"] = (config.read_queues, config.write_queues)
        return True if len(set(shapes.values())) == 1 else Pending(f"read and write queues differ: {shapes}")

    wait_until(
        everywhere,
        label=f"topic {name} is on every peer",
        timeout_s=timeout_s or cluster.timeout_s,
        interval_s=0.2,
        hint="followers copy topics from the address that their leader advertises (brokerIP1): can they reach it?",
    )


def delete_topic(cluster: Cluster, name: str, *, group: str | None = None) -> None:
    """Delete a topic from every leader and NameServer that answers; skip the others."""
    for group_name in cluster.peer_set.groups if group is None else (group,):
        with suppress(RmqkitError):
            cluster.broker(cluster.leader(group_name)).delete_topic(name)
    for index in range(len(cluster.nameservers)):
        with suppress(RmqkitError):
            cluster.nameserver(index).delete_topic(name)


def delete_consumer_group(cluster: Cluster, name: str, *, group: str | None = None) -> None:
    """Delete a consumer group from each peer of ``group`` (None: of every group) that answers.

    Brokers from 4.9 on also delete its committed offsets.
    """
    for peer in cluster.peers if group is None else cluster.peer_set.of(group):
        with suppress(RmqkitError):
            cluster.broker(peer).delete_subscription_group(name)


def wait_deleted(cluster: Cluster, names: Collection[str]) -> None:
    """Delete topics until no peer that answers has any of them.

    A follower rejects deletions and keeps a deleted topic until it copies its leader's topics, every 10 s. If it
    becomes the leader before that, the topic is back.
    """

    def probe() -> bool | Pending:
        left: set[str] = set()
        for peer in cluster.peers:
            with suppress(RmqkitError):
                left |= cluster.broker(peer).topic_configs().keys() & set(names)
        for name in left:
            delete_topic(cluster, name)
        return Pending(f"topics {', '.join(sorted(left))}") if left else True

    wait_until(probe, label="deleted topics are gone from every peer", timeout_s=60, interval_s=1)

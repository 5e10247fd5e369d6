"""Ways to make real brokers lose the messages of a topic. A check that claims to detect a loss must fail in each."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic, wait_leaders


@contextmanager
def no_survivor(cluster: Cluster) -> Iterator[None]:
    """Kill every broker that still runs, and start it again after the block."""
    survivors = [peer for peer in cluster.peers if cluster.state(peer).running]
    for peer in survivors:
        cluster.kill(peer)
    try:
        yield
    finally:
        for peer in survivors:
            cluster.start_process(peer)
            cluster.mark_recovering(peer.group)


def empty_the_leader(cluster: Cluster, topic: str) -> None:
    """Make the leader lack every message of the topic. A broker deletes the consume queues with their topic."""
    for leader in map(cluster.broker, wait_leaders(cluster, cluster.peer_set.groups)):
        queues = leader.topic_configs()[topic].read_queues
        leader.delete_topic(topic)
        leader.create_topic(topic, queues=queues)


def hide_queues(cluster: Cluster, topic: str) -> None:
    """Leave the topic only one queue, like a new leader that creates it again with too few."""
    create_topic(cluster, topic, queues=1, force=True)


def skip_messages(cluster: Cluster, topic: str, consumer_group: str) -> None:
    """Move a group without members to the end of every queue."""
    for leader in map(cluster.broker, wait_leaders(cluster, cluster.peer_set.groups)):
        leader.create_subscription_group(consumer_group)
        for queue, offsets in leader.topic_stats(topic).items():
            leader.update_consumer_offset(topic, queue, offsets.max_offset, consumer_group=consumer_group)

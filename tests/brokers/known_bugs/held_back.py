"""Waits for the scenarios with messages that a broker holds back: delayed messages, timer messages and retries."""

from __future__ import annotations

import secrets
from typing import Any

from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.producer import Producer
from rmqkit.client.pull import pull_once, read_topic_from
from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.waiting import Pending, wait_until


def wait_successor(cluster: Cluster, old: Peer) -> Peer:
    """Wait until another broker is the master, and return it."""

    def successor() -> Peer | Pending:
        group = cluster.status().groups[0]
        return next((peer for peer in group.serving if peer != old), Pending(group.summary))

    return wait_until(successor, label=f"{old} is replaced", timeout_s=90, interval_s=0.2)


def read_when_due(cluster: Cluster, leader: Peer, topic: str, **delay: Any) -> set[str]:
    """Send one more message with this delay, and return the ids in the topic once it has arrived after all others."""

    def send() -> str | Pending:
        outcome = Producer(cluster.pool, cluster.nameservers).send(topic, b"last", **delay)
        return outcome.message_id if isinstance(outcome, Acknowledged) else Pending(str(outcome))

    last = wait_until(send, label="a message is acknowledged", timeout_s=90, interval_s=0.5)

    def arrived() -> set[str] | Pending:
        ids = {message.unique_key for message in read_topic_from(cluster.pool, leader.address, topic)}
        return ids if last in ids else Pending(f"{len(ids)} others have")

    return wait_until(arrived, label="the last message has arrived", timeout_s=90, interval_s=0.5)


def wait_copied_by_followers(cluster: Cluster, topic: str) -> None:
    """Wait until every follower has copied the leader's state again. Groups come last (SlaveSynchronize.syncAll)."""
    leader = cluster.leader()
    assert leader.address is not None
    group = f"marker-{secrets.token_hex(4)}"
    pull_once(cluster.pool, leader.address, topic=topic, queue_id=0, offset=0, consumer_group=group)

    def copied() -> bool | Pending:
        lacking = [peer.id for peer in cluster.peers if group not in cluster.broker(peer).subscription_groups()]
        return not lacking or Pending(f"not by {', '.join(lacking)}")

    wait_until(copied, label=f"group {group} is copied by every follower", timeout_s=60, interval_s=0.2)

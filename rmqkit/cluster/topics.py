"""Create and delete topics and consumer groups in a whole cluster."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from rmqkit.client.broker import BrokerClient
from rmqkit.client.group import check_client_group
from rmqkit.client.message import DLQ_PREFIX, retry_topic
from rmqkit.client.nameserver import Routes
from rmqkit.client.request import CREATE_GROUP_HINT
from rmqkit.errors import NoLeaderError, NotFoundError, RmqkitError, TransportError, UsageError, plural
from rmqkit.protocol.bodies import QueueRange
from rmqkit.waiting import Pending, wait_until

if TYPE_CHECKING:
    from rmqkit.cluster.cluster import Cluster
    from rmqkit.cluster.peers import Peer
    from rmqkit.transport.pool import Requester


def create_topic(
    cluster: Cluster,
    name: str,
    *,
    queues: int | None = 8,
    group: str | None = None,
    message_type: str = "",
    force: bool = False,
) -> int:
    """Create a topic on the leader of ``group`` (None: of every group), and wait until every NameServer has its route.

    During an election, this waits for the next leader. ``message_type``: see ``BrokerClient.create_topic``. Returns the
    number of queues; if ``queues`` is None, an existing topic keeps its queues; a new topic gets 8.

    Raises UsageError, and changes nothing, if fewer queues would hide unread messages, unless ``force`` is true.
    """
    groups = cluster.peer_set.groups if group is None else (group,)
    leaders = dict(zip(groups, map(cluster.broker, wait_leaders(cluster, groups)), strict=True))
    existing = {key: config for key, leader in leaders.items() if (config := leader.topic_configs().get(name))}
    counts = {key: max(config.read_queues, config.write_queues) for key, config in existing.items()}
    if queues is None:
        queues = max(counts.values(), default=8)
        if not message_type:  # its permissions and both numbers of queues stay, too
            leaders = {key: leader for key, leader in leaders.items() if key not in existing}
    elif not force:
        unread = [
            f"{key} has {existing[key].read_queues} read and {existing[key].write_queues} write queues; {line}"
            for key, count in counts.items()
            for line in _unread_in(leaders[key], name, range(queues, count))
        ]
        if unread:
            raise UsageError(
                f"{plural(queues, 'queue')} would hide unread messages of topic {name} from its consumers",
                details=unread,
                hint=f"stop the producers, or lower only the write queues (mqadmin updateTopic -w {queues} -r "
                f"{max(counts.values())}). Then wait for the consumers, and try again. To hide the messages anyway, "
                "add --force (in Python: force=True)",
            )
    for leader in leaders.values():
        leader.create_topic(name, queues=queues, message_type=message_type)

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


def wait_leaders(cluster: Cluster, groups: Iterable[str]) -> list[Peer]:
    """Return the leader of each group. During an election, wait for the next one."""
    return [
        wait_until(
            partial(cluster.leader, group),
            label=f"group {group} has a leader",
            timeout_s=cluster.timeout_s,
            tolerate=(NoLeaderError,),
        )
        for group in groups
    ]


def queue_ranges(broker: BrokerClient, topic: str, queue_ids: Iterable[int]) -> dict[int, QueueRange]:
    """Return the offsets of the queues that the broker lists, and of ``queue_ids``. 4.x lists only write queues."""
    ranges = dict(broker.topic_stats(topic))
    for queue in queue_ids:
        if queue not in ranges:
            ranges[queue] = QueueRange(max(broker.min_offset(topic, queue), 0), broker.max_offset(topic, queue))
    return ranges


def _unread_in(broker: BrokerClient, topic: str, queue_ids: range) -> list[str]:
    """Describe the messages in these queues that a consumer group of the topic has not read, or that none has."""
    if not queue_ids:
        return []
    offsets = broker.consumer_offsets()
    ranges = {queue: extent for queue, extent in queue_ranges(broker, topic, queue_ids).items() if queue in queue_ids}
    readers = {f"{key[1]} has not read": committed for key, committed in offsets.items() if key[0] == topic}
    lines = []
    for reader, committed in (readers or {"no consumer group has read": {}}).items():
        unread = {
            queue: count
            for queue, extent in ranges.items()
            if (count := extent.max_offset - max(extent.min_offset, committed.get(queue, 0))) > 0
        }
        if unread:
            lines.append(f"{reader} {plural(sum(unread.values()), 'message')} in {name_queues(unread)}")
    return lines


def name_queues(queue_ids: Collection[int]) -> str:
    """Return a text such as "queue 4", "queues 4, 6" or "queues 4 to 7"."""
    ids = sorted(queue_ids)
    if len(ids) > 2 and ids[-1] - ids[0] == len(ids) - 1:
        return f"queues {ids[0]} to {ids[-1]}"
    return f"queue{'s' if len(ids) > 1 else ''} {', '.join(map(str, ids))}"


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


def create_consumer_group(cluster: Cluster, name: str) -> bool:
    """Create a consumer group on every leader that lacks it, and wait until the followers have copied it.

    An existing group keeps its settings. Returns whether a leader lacked it.
    """
    check_client_group(name)
    leaders = map(cluster.broker, wait_leaders(cluster, cluster.peer_set.groups))
    lacking = [leader for leader in leaders if name not in leader.subscription_groups()]
    for leader in lacking:
        leader.create_subscription_group(name)
    wait_consumer_group_everywhere(cluster, name)
    return bool(lacking)


def creates_consumer_groups(config: Mapping[str, str]) -> bool:
    """Return whether a broker with this configuration creates a consumer group when a member joins it."""
    return config.get("autoCreateSubscriptionGroup", "true") == "true"


def masters_without_consumer_group(
    pool: Requester, nameservers: Sequence[str], name: str, *, topic: str
) -> dict[str, BrokerClient]:
    """Return the masters of ``topic`` that neither have a consumer group nor create it, by their broker group.

    This skips a topic without a route and masters that do not answer: the consumer reports those.
    """
    lacking = {}
    with suppress(RmqkitError):
        for broker in Routes(pool, nameservers).refresh(topic).brokers:
            if broker.master is not None:
                master = BrokerClient(pool, broker.master)
                with suppress(RmqkitError):
                    if not creates_consumer_groups(master.config()) and name not in master.subscription_groups():
                        lacking[broker.name] = master
    return lacking


def require_consumer_group(pool: Requester, nameservers: Sequence[str], name: str, *, topic: str) -> None:
    """Raise NotFoundError if a master of ``topic`` would not serve a consumer group."""
    if lacking := masters_without_consumer_group(pool, nameservers, name, topic=topic):
        addresses = ", ".join(master.address for master in lacking.values())
        raise NotFoundError(f"there is no consumer group {name!r} on {addresses}", hint=CREATE_GROUP_HINT)


def prepare_consumer_group(cluster: Cluster, name: str, *, topic: str, wait: bool = True) -> None:
    """Create a consumer group on the masters of ``topic`` that would not serve it, and ``wait`` for their followers."""
    lacking = masters_without_consumer_group(cluster.pool, cluster.nameservers, name, topic=topic)
    for master in lacking.values():
        master.create_subscription_group(name)
    for group in cluster.peer_set.groups:
        if wait and group in lacking:
            wait_consumer_group_everywhere(cluster, name, group=group)


def wait_consumer_group_everywhere(cluster: Cluster, name: str, *, group: str | None = None) -> None:
    """Wait until every peer of ``group`` (None: of every group) that answers has the consumer group.

    Most versions refuse to create a group on a follower. It copies the groups together with the topics.
    """

    def everywhere() -> bool | Pending:
        for peer in cluster.peers if group is None else cluster.peer_set.of(group):
            with suppress(TransportError):
                if peer.address is not None and name not in cluster.broker(peer).subscription_groups():
                    return Pending(f"not on {peer.group}/{peer.id}")
        return True

    wait_until(
        everywhere,
        label=f"consumer group {name} is on every peer",
        timeout_s=cluster.timeout_s,
        interval_s=0.2,
        hint="followers copy groups from the address that their leader advertises (brokerIP1): can they reach it?",
    )


def delete_consumer_group(cluster: Cluster, name: str, *, group: str | None = None) -> None:
    """Delete a consumer group, its retries and its dead letters from each peer of ``group`` that answers.

    None stands for every group. Brokers from 4.9 on also delete its committed offsets.
    """
    delete_topic(cluster, retry_topic(name), group=group)
    with suppress(RmqkitError):
        cluster.nameserver().topic_route(DLQ_PREFIX + name)  # most groups have none
        delete_topic(cluster, DLQ_PREFIX + name, group=group)
    _delete_subscription_group(cluster, name, group=group)


def _delete_subscription_group(cluster: Cluster, name: str, *, group: str | None) -> None:
    for peer in cluster.peers if group is None else cluster.peer_set.of(group):
        with suppress(RmqkitError):
            cluster.broker(peer).delete_subscription_group(name)


def delete_created_consumer_group(cluster: Cluster, name: str, groups: Collection[str]) -> None:
    """Delete a consumer group from the broker groups on which it was created, and leave it intact on the others.

    If another broker group may have it, its retry and dead-letter topics stay: a NameServer deletes only whole routes.
    """
    others = [group for group in cluster.peer_set.groups if group not in groups]
    try:
        is_shared = any(name in cluster.broker(cluster.leader(group)).subscription_groups() for group in others)
    except RmqkitError:
        is_shared = True
    delete = _delete_subscription_group if is_shared else delete_consumer_group
    for group in groups:
        delete(cluster, name, group=group)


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

"""Ways to make real brokers lose the messages of a topic. A check that claims to detect a loss must fail in each."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from unittest.mock import patch

from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.request import send_request
from rmqkit.cluster import Cluster
from rmqkit.cluster.cluster import kill_if_running
from rmqkit.cluster.replication.mode import Peer
from rmqkit.cluster.topics import create_topic, wait_leaders, wait_topic_everywhere
from rmqkit.errors import RmqkitError
from rmqkit.services.interceptor.connection import Connection, Frame
from rmqkit.services.interceptor.consumers import Pull
from rmqkit.waiting import Pending, wait_until

NO_SURVIVOR = "no-survivor"
EMPTY_LEADER = "empty-leader"
HIDDEN_QUEUE = "hidden-queue"
SKIPPING_GROUP = "skipping-group"
SENDS = (RequestCode.SEND_MESSAGE, RequestCode.SEND_MESSAGE_V2, RequestCode.SEND_BATCH_MESSAGE)


@contextmanager
def no_survivor(cluster: Cluster) -> Iterator[None]:
    """Kill every broker that still runs, and start it again after the block. A test may be killing one just now."""

    def revive(peer: Peer) -> None:
        if not cluster.state(peer).running:
            cluster.start_process(peer)
        cluster.mark_recovering(peer.group)

    with ExitStack() as stack:
        for peer in cluster.peers:
            if cluster.state(peer).running:
                stack.callback(revive, peer)
                kill_if_running(cluster, peer)
        yield


def empty_the_leader(cluster: Cluster, topic: str) -> None:
    """Make the leader lack every message of the topic. A broker deletes the consume queues with their topic.

    No send to the topic may be under way, or a broker without the fixes can crash.
    """
    for leader in map(cluster.broker, wait_leaders(cluster, cluster.peer_set.groups)):
        queues = leader.topic_configs()[topic].read_queues
        leader.wait_dispatched()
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


def update_topic(cluster: Cluster, topic: str, *, read: int = 8, write: int = 8, perm: int = 6) -> None:
    """Do what ``mqadmin updateTopic`` does, and wait for the route."""
    ext = {"topic": topic, "defaultTopic": "TBW102", "readQueueNums": read, "writeQueueNums": write, "perm": perm}
    ext |= {"topicFilterType": "SINGLE_TAG", "topicSysFlag": 0, "order": False}
    address = cluster.broker(cluster.leader()).address
    send_request(cluster.pool, address, RequestCode.UPDATE_AND_CREATE_TOPIC, ext=ext, timeout_s=10)

    def routed() -> bool | Pending:
        (data,) = cluster.nameserver().topic_route(topic).queues
        return (data.read_queues, data.write_queues, data.perm) == (read, write, perm) or Pending(str(data))

    wait_until(routed, label="the route has changed", timeout_s=60)


def skip_under_traffic(cluster: Cluster, topic: str, consumer_group: str) -> None:
    """Let a running group fall behind, and move it to the end, as ``mqadmin resetOffsetByTime`` does."""
    leader = cluster.broker(cluster.leader())

    def stored() -> int:
        return sum(offsets.max_offset for offsets in leader.topic_stats(topic).values())

    skip_messages(cluster, topic, consumer_group)  # a broker resets only offsets that it has
    leader.create_subscription_group(consumer_group, consumeEnable=False)
    goal = stored() + 30
    wait_until(lambda: stored() >= goal or Pending("too few messages"), label="the group is behind", timeout_s=60)
    ext = {"topic": topic, "group": consumer_group, "timestamp": -1, "isForce": True}
    send_request(cluster.pool, leader.address, RequestCode.INVOKE_BROKER_TO_RESET_OFFSET, ext=ext, timeout_s=10)
    leader.create_subscription_group(consumer_group)


@contextmanager
def losing_stored_messages(world: str, cluster: Cluster, topic: str) -> Iterator[None]:
    """Lose messages that the topic has now, even if a consumer has received them."""
    if world == NO_SURVIVOR:
        with no_survivor(cluster):
            yield
    else:
        {EMPTY_LEADER: empty_the_leader, HIDDEN_QUEUE: hide_queues}[world](cluster, topic)
        yield


def awaits_send(connection: Connection) -> bool:
    return any(request.command.code in SENDS for request, _ in connection._waiting.values())


@contextmanager
def losing_new_messages(world: str, cluster: Cluster, topic: str) -> Iterator[None]:
    """Lose each message of the topic before a consumer in a sandbox gets it.

    A running consumer would win any race. So the answer to its pull is dropped, as if it had come too late.
    """
    on_answer = Pull._on_answer

    def lose(pull: Pull, answer: Frame) -> None:
        if pull.topic != topic or answer.command.code != ResponseCode.SUCCESS:
            on_answer(pull, answer)
        elif world == SKIPPING_GROUP:  # what a broker answers if it filters by the subscription of another member
            on_answer(pull, answer.changed(code=int(ResponseCode.PULL_RETRY_IMMEDIATELY), body=b""))
        elif world == EMPTY_LEADER and any(map(awaits_send, pull.shared.connections)):
            pull.end_wait()  # the next pull tries again; while this function runs, the interceptor forwards nothing
        else:
            with suppress(RmqkitError):  # if the test kills the leader just now, the next pull meets its successor
                stack.enter_context(losing_stored_messages(world, cluster, topic))
            pull.end_wait()

    if world == HIDDEN_QUEUE:
        update_topic(cluster, topic, read=0)
        wait_topic_everywhere(cluster, topic)
        yield
    else:
        with ExitStack() as stack, patch.object(Pull, "_on_answer", lose):
            yield

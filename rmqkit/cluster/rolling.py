"""The checks of a rolling change, for ``rmqkit status --wait``."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from rmqkit.client.broker import BrokerClient
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.problems import fetch_and_examine
from rmqkit.cluster.status import BrokerProblem, ClusterStatus, GroupStatus
from rmqkit.errors import ClusterError, RemoteError, TransportError, plural
from rmqkit.transport.pool import Requester
from rmqkit.waiting import Deadline

POLL_INTERVAL_S: Final = 1.0
"""The answers take processor time from the brokers that are starting."""
_AUTOMATIC_TOPIC: Final = re.compile(
    r"(rmq_sys_|RMQ_SYS_|%RETRY%).*|.*_REPLY_TOPIC|SCHEDULE_TOPIC_XXXX|TBW102|BenchmarkTest|OFFSET_MOVED_EVENT"
)
"""Each broker creates these itself (TopicConfigManager), so they may differ for good between versions or settings."""


def poll_until_in_sync(pool: Requester, fetch: Callable[[], ClusterStatus], deadline: Deadline) -> ClusterStatus:
    """Wait until the cluster is in sync, and return the last status. It is not ``healthy`` if the time ran out.

    Every broker must follow its leader, have its messages and topics, and be registered at every NameServer. Every
    controller must have joined the others, and nothing may refuse clients. ``fetch`` must include the metrics.
    """

    def check() -> ClusterStatus:
        return _with_uncopied_topics(pool, fetch_and_examine(pool, fetch))

    while not deadline.passed:
        with suppress(ClusterError):  # no NameServer answers yet, or no broker has registered
            status = check()
            if status.healthy or deadline.passed:
                return status
        time.sleep(min(POLL_INTERVAL_S, deadline.left_s))
    return check()


def _with_uncopied_topics(pool: Requester, status: ClusterStatus) -> ClusterStatus:
    """Add a problem to a healthy status for each follower that lacks topics of its leader.

    Topics are not in the log. Followers copy them every 10 s (SlaveSynchronize), and a failover before that loses them.
    """
    if not status.healthy:
        return status
    problems = [problem for group in status.groups for problem in _uncopied_topics(pool, group)]
    return status.with_problems(problems, status.not_checked)


def _uncopied_topics(pool: Requester, group: GroupStatus) -> Iterator[BrokerProblem]:
    def problem(peer: Peer, cause: str) -> BrokerProblem:
        remedy = "wait 10 s; with access control, every host must be in globalWhiteRemoteAddresses"
        return BrokerProblem(group.name, "topics-not-copied", peer.id, cause, remedy)

    assert group.leader is not None
    topics = {}
    for view in group.peers:
        assert view.peer.address is not None
        try:
            topics[view.peer] = set(BrokerClient(pool, view.peer.address).topic_configs())
        except (RemoteError, TransportError) as error:
            yield problem(view.peer, f"{view.peer.id} did not list its topics: {error.what}")
            return
    for peer, names in topics.items():
        missing = [name for name in topics[group.leader] - names if not _AUTOMATIC_TOPIC.fullmatch(name)]
        if missing:
            yield problem(peer, f"{peer.id} lacks {plural(len(missing), 'topic')}, such as {min(missing)}")


def describe_obstacles(status: ClusterStatus) -> list[str]:
    """Return the reasons why a cluster is not in sync."""
    lines = status.failure_lines()
    lines += [status.summary_of(group) for group in status.groups if not group.healthy]
    lines += [str(problem) for problem in status.problems]
    return lines


def quorum_objections(group: str, size: int, *, stopping: int) -> list[str]:
    """Object if a group of ``size`` replicas has no majority while ``stopping`` of them are down."""
    if stopping * 2 < size:
        return []
    return [f"{group} has {plural(size, 'replica')}: stopping {stopping} would lose the quorum"]

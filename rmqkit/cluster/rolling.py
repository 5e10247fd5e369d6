"""The checks of a rolling change, for ``rmqkit status --wait`` and ``rmqkit rehearse``."""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from rmqkit.client.broker import BrokerClient, Capabilities
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.problems import fetch_and_examine
from rmqkit.cluster.status import BrokerProblem, ClusterStatus, GroupStatus
from rmqkit.errors import ClusterError, RemoteError, TransportError, WaitTimeoutError, plural
from rmqkit.replication import Replication
from rmqkit.spec.versions import BATCH_PUSH, supports_transfer
from rmqkit.transport.pool import Requester
from rmqkit.waiting import Deadline

POLL_INTERVAL_S: Final = 1.0
"""The answers take processor time from the brokers that are starting."""
_AUTOMATIC_TOPIC: Final = re.compile(
    r"(rmq_sys_|RMQ_SYS_|%RETRY%).*|.*_REPLY_TOPIC|SCHEDULE_TOPIC_XXXX|TBW102|BenchmarkTest|OFFSET_MOVED_EVENT"
)
"""Each broker creates these itself (TopicConfigManager), so they may differ for good between versions or settings."""

logger = logging.getLogger(__name__)


def poll_until_in_sync(
    pool: Requester, fetch: Callable[[], ClusterStatus], deadline: Deadline, *, alive: Callable[[], None] = lambda: None
) -> ClusterStatus:
    """Wait until the cluster is in sync, and return the last status. It is not ``healthy`` if the time ran out.

    Every broker must follow its leader, have its messages and topics, and be registered at every NameServer. Every
    controller must have joined the others, and nothing may refuse clients. ``fetch`` must include the metrics.
    ``alive`` may raise an error to end the wait.
    """

    def check() -> ClusterStatus:
        return _with_uncopied_topics(pool, fetch_and_examine(pool, fetch))

    while not deadline.passed:
        alive()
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
    lines = [f"NameServer {server.address}: {server.error}" for server in status.nameservers if server.error]
    lines += status.stray_controllers.values()
    lines += [group.summary for group in status.groups if not group.healthy]
    lines += [str(problem) for problem in status.problems]
    return lines


def quorum_objections(group: str, size: int, *, stopping: int = 1) -> list[str]:
    """Object if a group of ``size`` replicas has no majority while ``stopping`` of them are down."""
    if stopping * 2 < size:
        return []
    return [f"{group} has {plural(size, 'replica')}: stopping {stopping} would lose the quorum"]


def batch_push_objections(versions: Sequence[str], configs: Mapping[str, Mapping[str, str]]) -> list[str]:
    """Object to batch pushes if a version has DLedger 0.1, which would never store the batches of DLedger 0.2."""
    old = next((version for version in versions if supports_transfer(version) is False), "")
    names = ", ".join(name for name, config in configs.items() if config.get(BATCH_PUSH, "").lower() == "true")
    return [f"brokers of {old} do not accept batches: unset {BATCH_PUSH} first ({names})"] if old and names else []


def transfer_targets(group: GroupStatus, *, stopping: Collection[str], changed: Collection[str]) -> list[Peer]:
    """Return the peers that can take over leadership, best first.

    Peers in ``changed`` come first, because they are not stopped again. The result is empty if the leader is unknown or
    not in ``stopping``.
    """
    if group.reported_leader is None or group.reported_leader.id not in stopping:
        return []
    candidates = [
        v.peer for v in group.peers if v.peer.id not in stopping and not v.leadership_error and not v.broker_error
    ]
    return sorted(candidates, key=lambda peer: peer.id not in changed)


def try_leadership_transfer(
    pool: Requester,
    group: GroupStatus,
    successors: Sequence[Peer],
    *,
    replication: Replication,
) -> None:
    """Transfer leadership to the first of ``successors`` that can take it.

    A transfer that fails is not an error: the group elects a new leader when the old one stops.
    """
    leader = group.reported_leader
    assert leader is not None
    # Not cached between calls: a peer that was changed may run another version.
    capabilities = Capabilities(pool)
    obstacle = ""
    for successor in successors:
        if reason := replication.transfer_unsupported_reason(capabilities, (leader, successor)):
            obstacle = obstacle or reason
            continue
        began = time.monotonic()
        try:
            replication.transfer_leadership(pool, successor, [status.peer for status in group.peers])
        except (WaitTimeoutError, RemoteError, TransportError) as error:
            obstacle = error.what
            break
        logger.info(
            "%s: %s transferred leadership to %s in %.1f s", group.name, leader, successor, time.monotonic() - began
        )
        return
    logger.info(
        "%s: stopping %s without a leadership transfer, so an election follows: %s", group.name, leader, obstacle
    )

"""``rmqkit status --prometheus``: the status as metrics. A value that is unknown has no sample."""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Sequence
from functools import partial

from prometheus_client import CollectorRegistry, Gauge, generate_latest

from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.consumer_groups import Backlog, fetch_backlogs
from rmqkit.cluster.peers import PeerSet, discover
from rmqkit.cluster.status import ClusterStatus, GroupStatus, PeerStatus, fetch_and_compare, fetch_status
from rmqkit.deployments.copies import compare_copies, count_differences
from rmqkit.deployments.overdue import find_overdue
from rmqkit.deployments.problems import examine
from rmqkit.errors import ClusterError, RmqkitError, printable

logger = logging.getLogger(__name__)

HELP = {
    "status_timestamp_seconds": "When these metrics were collected.",
    "nameserver_up": "Whether the NameServer answers.",
    "controller_up": "Whether the controller answers and follows the leading controller.",
    "group_has_quorum": "Whether enough processes answer to elect a leader and acknowledge messages.",
    "group_has_leader": "Whether the brokers and the NameServers agree on the elected leader.",
    "group_problems": "Problems found, by kind.",
    "group_blocking_problems": "Problems found that keep clients from sending or receiving.",
    "group_differences": "Differences from the leader's queues, topics, groups and offsets, in replicas and routes.",
    "group_hidden_messages": "Unread messages in queues that consumers cannot see.",
    "certificate_expiry_timestamp_seconds": "When the server's certificate expires.",
    "replica_up": "Whether the broker answers.",
    "replica_in_sync": "Whether the broker follows the leader and keeps up.",
    "replica_lag_bytes": "How much of the group's log the broker lacks.",
    "replica_disk_used_ratio": "The used fraction of the store's disk.",
    "replica_repairs": "Repairs of the store since the broker started.",
    "consumer_check_success": "Whether the leader reported its consumer groups.",
    "consumer_members": "Members of the consumer group that are online.",
    "consumer_lag_messages": "Messages after the committed offsets.",
    "consumer_committed_messages": "The sum of the committed offsets.",
    "consumer_dead_letters": "Dead letters that the broker still stores.",
}


def collect_metrics(pool: ChannelPool, peer_set: PeerSet, nameservers: Sequence[str]) -> list[str]:
    """Return the lines of the metrics, even if nothing answers. Without peers, they are discovered."""
    if not peer_set.peers:
        try:
            peer_set = discover(pool, nameservers)
        except ClusterError as error:
            logger.warning("%s", error)
    # One look is enough, because the alert rules decide whether a problem lasts.
    status = examine(pool, fetch_and_compare(partial(fetch_status, pool, peer_set, nameservers)), topics=False)
    status = find_overdue(pool, compare_copies(pool, status))
    metrics = _Metrics()
    for address, end in pool.certificate_ends.items():
        metrics.set("certificate_expiry_timestamp_seconds", end, address=address)
    metrics.add_servers(status)
    for group in status.groups:
        metrics.add_group(status, group)
        backlogs, hidden = _fetch_backlogs(pool, group) or (None, None)
        metrics.add_consumers(group.name, backlogs)
        metrics.set("group_hidden_messages", hidden, broker_group=group.name)
    metrics.set("status_timestamp_seconds", time.time())
    return generate_latest(metrics.registry).decode().removesuffix("\n").split("\n")


def _fetch_backlogs(pool: ChannelPool, group: GroupStatus) -> tuple[list[Backlog], int] | None:
    leader = group.reported_leader
    if leader is None or leader.address is None or leader not in group.serving:
        return None
    try:
        return fetch_backlogs(pool, group.name, leader.address)
    except RmqkitError as error:
        logger.warning("the consumer groups of %s were not checked: %s", group.name, error)
        return None


class _Metrics:
    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        self._gauges: dict[str, Gauge] = {}

    def set(self, name: str, value: float | None, **labels: str) -> None:
        if value is None:
            return
        if name not in self._gauges:
            self._gauges[name] = Gauge(f"rmqkit_{name}", HELP[name], list(labels), registry=self.registry)
        gauge = self._gauges[name]
        if labels:
            gauge = gauge.labels(**{label: printable(text) for label, text in labels.items()})
        gauge.set(value)

    def add_servers(self, status: ClusterStatus) -> None:
        for server in status.nameservers:
            self.set("nameserver_up", not server.error, address=server.address)
        for address in status.controllers:
            self.set("controller_up", address not in status.stray_controllers, address=address)
        # A registered group of which no broker answers has only problems.
        for name in sorted({group.name for group in status.groups} | {problem.group for problem in status.problems}):
            blocking = [problem for problem in status.problems if problem.group == name and problem.blocks]
            self.set("group_blocking_problems", len(blocking), broker_group=name)
        for (name, kind), count in Counter((problem.group, problem.kind) for problem in status.problems).items():
            self.set("group_problems", count, broker_group=name, kind=kind)

    def add_group(self, status: ClusterStatus, group: GroupStatus) -> None:
        self.set("group_has_quorum", status.has_quorum(group), broker_group=group.name)
        self.set("group_has_leader", group.leader is not None, broker_group=group.name)
        self.set("group_differences", count_differences(status, group), broker_group=group.name)
        for view in group.peers:
            # The label must survive the broker's death. Controllers then know only its address, and Raft only its id.
            peer = str(view.peer.address) if status.controllers else view.peer.id
            labels = {"broker_group": group.name, "peer": peer}
            self.set("replica_up", not view.broker_error, **labels)
            self.set("replica_repairs", view.repairs, **labels)
            if view.runtime is not None:
                self.set("replica_disk_used_ratio", view.runtime.fullest_disk_ratio, **labels)
            if group.reported_leader in group.serving and view.usable_position is not None:
                self.set("replica_lag_bytes", group.end - view.usable_position, **labels)
                self.set("replica_in_sync", _is_in_sync(view, group), **labels)

    def add_consumers(self, broker_group: str, backlogs: Sequence[Backlog] | None) -> None:
        self.set("consumer_check_success", backlogs is not None, broker_group=broker_group)
        for backlog in backlogs or ():
            labels = {"broker_group": broker_group, "consumer_group": backlog.consumer_group}
            self.set("consumer_members", backlog.members, **labels)
            self.set("consumer_dead_letters", backlog.dead_letters, **labels)
            for topic, queues in backlog.queues.items():
                lag = sum(queue.lag or 0 for queue in queues)
                committed = sum(queue.committed or 0 for queue in queues)
                self.set("consumer_lag_messages", lag, topic=topic, **labels)
                self.set("consumer_committed_messages", committed, topic=topic, **labels)


def _is_in_sync(view: PeerStatus, group: GroupStatus) -> bool | None:
    if view.reported_leader != str(group.reported_leader) or view.in_sync is False or view.waiting:
        return False
    if any(problem.subject == view.peer.id and problem.kind.endswith("-differ") for problem in group.problems):
        return False
    if None in group.behind.values():  # a replica did not report its position, so none was compared
        return None
    if any(problem.kind == "not-compared" for problem in group.problems):
        return None
    return view.peer.id not in group.behind

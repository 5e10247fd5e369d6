"""The steps of ``rmqkit rehearse``: replace one process with another version."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import ClassVar, Final

from rmqkit.cluster.backends import features
from rmqkit.cluster.cluster import Cluster, kill_if_running, wait_exited
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.readiness import METRICS_TIMEOUT_S
from rmqkit.cluster.rolling import describe_obstacles, poll_until_in_sync, transfer_targets, try_leadership_transfer
from rmqkit.cluster.status import ClusterStatus, GroupStatus
from rmqkit.errors import BrokerExitedError, EngineError, FaultError, NotReadyError, ReplacementError
from rmqkit.faults.fault import Fault, Revert
from rmqkit.faults.injection import wait_healthy
from rmqkit.history.history import REPLACEMENT_FAILED, ROLLBACK, UPGRADE, History
from rmqkit.waiting import Deadline

_USUAL: Final = re.compile(r"DISK_ERROR.* pos 0 != |RemotingConnectException")
"""Healthy brokers log these, too: at the end of their log (DLedgerMmapFileStore.recover), and while a peer is down."""


@dataclass(frozen=True, slots=True)
class Upgrade(Fault):
    """Replace the next process that does not run ``version``, and wait until the cluster is healthy again.

    The step is not reverted, unless the process fails with that version. It never builds a version.
    """

    kind: ClassVar[str] = UPGRADE
    is_reverted: ClassVar[bool] = False
    applies_quickly: ClassVar[bool] = False
    version: str = ""

    def unsupported_reason(self, cluster: Cluster) -> str:
        if cluster.ready_after_s is None:
            return "the step is not reverted, so it needs a new cluster"
        builder = cluster.require(features.BUILDS, to=self.describe())
        if not self.version or not builder.is_built(self.version):
            return f"version {self.version!r} is not built; if you trust its code, build it with `rmqkit build`"
        return ""

    def targets(self, cluster: Cluster) -> tuple[Peer, ...]:
        service = self._next_service(cluster)
        return tuple(peer for peer in cluster.peers if peer.service == service)

    def target_text(self, cluster: Cluster, targets: Sequence[Peer]) -> str:
        names = [cluster.peer_set.name_of(peer.group, peer.id) for peer in targets] or [self._next_service(cluster)]
        return f"{names[0]} ({self.version})"

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        """Raise ReplacementError if the process fails with the other version. It then gets its own version back."""
        service = targets[0].service if targets else self._next_service(cluster)
        if not service:
            raise FaultError(f"every process already runs {self.version}", hint="remove this step from the schedule")
        before = cluster.version_of(service)
        group = cluster.wait_caught_up(targets[0].group) if targets else None
        kill = group is not None and self._hand_over(cluster, targets[0], group)
        if problem := _replace(cluster, service, self.version, kill=kill):
            outcome = "it does not recover" if _replace(cluster, service, before) else "it works again"
            raise ReplacementError(f"{service} does not work with {self.version} (with {before}, {outcome}): {problem}")
        if group is not None:
            self._verify_version(cluster, targets[0], before=group)
        return lambda: None

    @property
    def installed_version(self) -> str:
        return self.version

    def describe(self) -> str:
        return f"{self.kind} of the next process to {self.version}"

    def _next_service(self, cluster: Cluster) -> str:
        """Return the process whose turn it is: NameServers first, leaders last. "" if all run this version."""
        assert cluster.spec is not None
        leaders = {wait_healthy(cluster, group).service for group in cluster.peer_set.groups}
        ports = {address.rpartition(":")[2] for address in cluster.status().controllers.values()}
        leaders |= {server.name for server in cluster.spec.nameservers if str(server.controller_port) in ports}
        brokers = [peer.service for peer in cluster.peers]
        left = [name for name in (*cluster.nameserver_services, *brokers) if cluster.version_of(name) != self.version]
        return min(left, key=lambda name: (name in brokers, name in leaders), default="")

    def _hand_over(self, cluster: Cluster, peer: Peer, group: GroupStatus) -> bool:
        """Move the leadership away from a peer. Return True if it must be killed instead: a transfer is unsafe."""
        replication = cluster.peer_set.replication
        changed = [view.peer.id for view in group.peers if cluster.version_of(view.peer.service) == self.version]
        successors = transfer_targets(group, stopping={peer.id}, changed=changed)
        if successors and not replication.lossy_transfer:
            try_leadership_transfer(cluster.pool, group, successors, replication=replication)
            cluster.wait_caught_up(peer.group)
        return bool(successors and replication.lossy_transfer)

    def _verify_version(self, cluster: Cluster, peer: Peer, *, before: GroupStatus) -> None:
        """Raise FaultError if a broker reports the same release as before, and that is not the expected one."""
        builder = cluster.require(features.BUILDS, to=self.describe())
        expected = builder.build_info(self.version).rocketmq_version
        views = (*before.peers, *cluster.wait_caught_up(peer.group).peers)  # a busy broker misses a single request
        reported_before, reported = (view.runtime.version for view in views if view.peer == peer and view.runtime)
        if reported == reported_before and re.findall(r"\d+", reported) != re.findall(r"\d+", expected)[:3]:
            what = f"{peer} should run RocketMQ {expected} now, but it still reports {reported}"
            raise FaultError(what, hint=f"build {self.version} again with `rmqkit build`")


@dataclass(frozen=True, slots=True)
class Rollback(Upgrade):
    """The same step on the way back."""

    kind: ClassVar[str] = ROLLBACK


def record_exit(cluster: Cluster, service: str, history: History) -> None:
    """Record that the latest step failed, because a process has exited by itself. Does nothing before the first step.

    A process that still has its old version counts too: its replaced peers may have made it crash.
    """
    steps = [event for event in history.fault_events if event.kind in (UPGRADE, ROLLBACK)]
    if not steps:
        return
    what = f"{service} exited by itself with {cluster.version_of(service)} (code {cluster.state(service).exit_code})"
    line = error_line(cluster.logs(service, tail=50))
    history.add_fault_event(steps[-1].kind, REPLACEMENT_FAILED, target=f"{what}; its log says: {line}")


def _replace(cluster: Cluster, service: str, version: str, *, kill: bool = False) -> str:
    """Stop a process, and start it with ``version``. Return why the cluster is not healthy afterwards; "" if it is."""
    if not kill:
        with suppress(EngineError):  # it has exited
            cluster.terminate(service)
        wait_exited(cluster, service)
    kill_if_running(cluster, service)
    earlier_lines = len(cluster.logs(service, tail=None))
    cluster.set_version(service, version)
    cluster.start_process(service)

    def alive() -> None:
        state = cluster.state(service)
        if not state.running:
            raise BrokerExitedError(f"it exited with code {state.exit_code}")

    def fetch() -> ClusterStatus:
        return cluster.status(timeout_s=METRICS_TIMEOUT_S, metrics=True)

    try:
        for group in cluster.peer_set.groups:
            cluster.wait_caught_up(group, alive=alive)  # also helps replicas that are stuck
        status = poll_until_in_sync(cluster.pool, fetch, Deadline.after(cluster.timeout_s), alive=alive)
    except (BrokerExitedError, NotReadyError) as error:
        problem = error.what
    else:
        if status.healthy:
            return ""
        problem = "; ".join(describe_obstacles(status))
    return f"{problem}; its log says: {error_line(cluster.logs(service, tail=None)[earlier_lines:])}"


def error_line(lines: Sequence[str]) -> str:
    """Return the line of a log that best explains a failure: the first exception or error, or else the last line."""
    patterns = (r"^(Exception in .* )?[\w.$]+(Exception|Error)\b", r"\bERROR\b")
    found = (line for pattern in patterns for line in lines if re.search(pattern, line) and not _USUAL.search(line))
    return next(found, lines[-1] if lines else "nothing").strip()[:300]

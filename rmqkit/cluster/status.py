"""The status of a cluster: three views of who leads, side by side.

The views are what each peer believes (DLedger METADATA), what each broker believes (its live configuration), and what
each NameServer lists (the address of broker 0). They differ for seconds during a failover, and for longer because of
bugs: in 4.5.x a broker without brokerRole=SLAVE claims to be broker 0 when it starts (#1464). Status queries never
write.

A single query cannot tell whether a replica is behind, because under traffic every follower lacks the last messages.
:class:`LagTracker` compares several.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Final

from rmqkit.client.broker import MASTER_ROLES, BrokerClient, RuntimeInfo
from rmqkit.client.nameserver import NameServerClient
from rmqkit.client.transport.connect import host_of
from rmqkit.client.transport.pool import ChannelPool, Requester
from rmqkit.cluster.peers import Peer, PeerSet
from rmqkit.cluster.replication import DLEDGER, mode_of
from rmqkit.errors import RemoteError, RmqkitError, error_summary, plural

BEHIND_AFTER_S: Final = 3.0
"""A replica is behind if it still lacks what another replica had committed this long ago.

Followers normally learn within a second what was committed (DLedgerEntryPusher.doCommit).
"""


@dataclass(frozen=True, slots=True)
class BrokerProblem:
    """Something that is wrong with a group although its processes run; :mod:`rmqkit.deployments.problems` finds them.

    ``kind`` is a fixed name for programs, and ``subject`` is a peer id or an address. ``blocks`` has "send" and
    "receive" if clients cannot do that; without them, the group works at least in part.
    """

    group: str
    kind: str
    subject: str
    cause: str
    remedy: str
    blocks: tuple[str, ...] = ()

    @property
    def key(self) -> tuple[str, str, str]:
        """Identifies the problem while the numbers in its cause change."""
        return self.group, self.kind, self.subject

    def __str__(self) -> str:
        effect = f"CLIENTS CANNOT {' OR '.join(self.blocks).upper()}: " if self.blocks else ""
        return f"{self.group}: {effect}{self.cause}"


@dataclass(frozen=True, slots=True)
class BrokerWarning:
    """A risk of some brokers, such as a dangerous version or a disk that is filling up. They still count as healthy."""

    kind: str
    brokers: tuple[str, ...]
    cause: str
    remedy: str

    def __str__(self) -> str:
        return f"warning: {', '.join(self.brokers)}: {self.cause}. {self.remedy}"


Findings = Iterable[BrokerProblem | BrokerWarning | str]
"""Problems, warnings, and descriptions of what could not be checked."""


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """The status that one peer reports. ``leadership_error`` and ``broker_error`` are empty if it answered."""

    peer: Peer
    reported_leader: str | None = None
    term: int | None = None
    leadership_error: str = ""
    broker_id: int | None = None
    role: str = ""
    runtime: RuntimeInfo | None = None
    position: int | None = None
    """The end of the log that the peer knows to be replicated, in bytes; None if not reported."""
    broker_error: str = ""
    timing: str = ""
    """The timing profile with which its broker was started; empty if the broker did not answer."""
    in_sync: bool | None = None
    """Whether the peer is in the SyncStateSet of its group; None outside Controller mode."""
    config: Mapping[str, str] = field(default_factory=dict, repr=False, compare=False)
    """The live configuration of its broker. It may contain passwords."""
    refuses_requests: bool = False
    """Whether ``broker_error`` is the broker's own answer, as with access control."""
    is_heard: bool | None = None
    """Whether the leading controller gets its heartbeats; None if that is unknown."""

    @property
    def host(self) -> str:
        """The peer's host. Without its address for clients, it is the host of its Raft port."""
        return host_of(self.peer.address or self.peer.leadership_address)

    @property
    def fixes(self) -> list[str]:
        """The names of rmqkit's fixes that its broker runs with."""
        return self.config.get("rmqkitFixes", "").replace(",", " ").split()

    @property
    def waiting(self) -> str:
        """Why a broker with rmqkit's fixes waits for an operator, as ``KIND: CAUSE``; "" if it does not."""
        return self.config.get("rmqkitWaiting", "").strip()

    @property
    def repairs(self) -> int | None:
        """How often a broker with rmqkit's fixes has repaired its store since it started; None for other brokers."""
        count = self.config.get("rmqkitRepairs", "")
        return int(count) if count.isdecimal() else None

    @property
    def silence(self) -> str:
        """The error of a peer that gave no answer at all, else ""."""
        if self.peer.address is None:
            return self.leadership_error
        return "" if self.config or self.refuses_requests else self.broker_error

    @property
    def leads(self) -> bool:
        """Whether its broker considers itself the master that serves clients."""
        return self.role in MASTER_ROLES and self.broker_id == 0

    @property
    def usable_position(self) -> int | None:
        """The part of ``position`` that consumers can read, because it is in the consume queues too."""
        if self.position is None or self.runtime is None:
            return None
        return self.position - self.runtime.dispatch_behind_bytes


@dataclass(frozen=True, slots=True)
class NameServerStatus:
    """The status that one NameServer reports. ``error`` is empty if it answered.

    ``table`` maps each group to its broker ids and their addresses, and ``clusters`` each cluster to its groups.
    """

    address: str
    table: Mapping[str, Mapping[int, str]] = field(default_factory=dict)
    error: str = ""
    clusters: Mapping[str, Sequence[str]] = field(default_factory=dict)

    def clusters_of(self, group: str) -> list[str]:
        return sorted(cluster for cluster, groups in self.clusters.items() if group in groups)


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """The combined views of one group. ``disagreements`` is empty if all agree on one leader that serves clients.

    ``behind`` maps the ids of replicas that lack messages to the missing bytes, or to None if a replica did not report
    its position. It is empty unless several queries were compared (:class:`LagTracker`).
    """

    name: str
    peers: tuple[PeerStatus, ...]
    reported_leader: Peer | None
    serving: tuple[Peer, ...]
    registered: Mapping[str, str | None]
    disagreements: tuple[str, ...]
    absent: tuple[str, ...]
    behind: Mapping[str, int | None] = field(default_factory=dict)
    problems: tuple[BrokerProblem, ...] = ()

    @property
    def leader(self) -> Peer | None:
        """The leader on which all views agree, or None."""
        return None if self.disagreements else self.reported_leader

    @property
    def healthy(self) -> bool:
        """Whether all views agree on one leader, and every peer answers, is registered, follows it and keeps up."""
        return not self.disagreements and not self.absent and not self.behind and not self.problems

    @property
    def in_sync(self) -> tuple[str, ...]:
        """The peers in the SyncStateSet; empty outside Controller mode."""
        return tuple(view.peer.id for view in self.peers if view.in_sync)

    @property
    def end(self) -> int:
        """The end of the log, in bytes: the highest position of a replica."""
        return max((view.position for view in self.peers if view.position is not None), default=0)

    @property
    def ahead(self) -> list[str]:
        """The peers that report a longer log than the leader. Under traffic, they may only have answered later."""
        own = next((view.position for view in self.peers if view.peer == self.reported_leader), None)
        return [view.peer.id for view in self.peers if own is not None and (view.position or 0) > own]

    @property
    def write_risk(self) -> str:
        """Why a write could erase messages, and what to do instead; "" if the leader is known to have them all.

        At its next write, a leader makes each follower's log equal to its own (DLedgerEntryPusher.doCompare).
        """
        if waiting := "; ".join(view.waiting for view in self.peers if view.waiting):
            return waiting
        if ahead := " and ".join(self.ahead):
            return (
                f"the leader {self.reported_leader} reports a shorter log than {ahead}. "
                f"If that lasts, stop the producers and save the store of {ahead}"
            )
        if unknown := " and ".join(view.peer.id for view in self.peers if view.position is None):
            return f"{unknown} may have messages that the others lack. Keep every store, and wait for every position"
        return "" if self.leader else "the group has no agreed leader"

    @property
    def summary(self) -> str:
        """A line that says whether the views agree."""
        if self.disagreements:
            return f"{self.name}: DISAGREE: " + "; ".join(self.disagreements)
        problems = [*self.absent, *describe_behind(self.behind)]
        tail = f"; but {'; '.join(problems)}" if problems else ""
        if any(problem.blocks for problem in self.problems):
            return f"{self.name}: {'; '.join([f'{self.reported_leader} leads', *problems])}"
        return f"{self.name}: all agree, {self.reported_leader} leads{tail}"


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """The answers of all peers, brokers and NameServers, from about the same time.

    ``controllers`` maps the address of each controller to the controller leader that it reports, or to "". It is
    empty outside Controller mode. ``mode`` is the replication mode. ``problems`` and ``not_checked`` are empty unless
    the status was examined (:mod:`rmqkit.deployments.problems`).
    """

    groups: tuple[GroupStatus, ...]
    nameservers: tuple[NameServerStatus, ...]
    controllers: Mapping[str, str] = field(default_factory=dict)
    mode: str = DLEDGER.name
    problems: tuple[BrokerProblem, ...] = ()
    not_checked: tuple[str, ...] = ()
    warnings: tuple[BrokerWarning, ...] = ()

    def with_problems(self, problems: Sequence[BrokerProblem]) -> ClusterStatus:
        """Return the status with these problems. Some may be about groups of which no broker answers."""
        groups = (replace(g, problems=tuple(p for p in problems if p.group == g.name)) for g in self.groups)
        return replace(self, groups=tuple(groups), problems=tuple(problems))

    def with_findings(self, checks: Iterable[Findings]) -> ClusterStatus:
        """Run the checks, which may be generators, at the same time, and add what they find."""
        with ThreadPoolExecutor(64, thread_name_prefix="rmqkit-ask") as threads:
            found = [finding for findings in threads.map(lambda check: [*check], checks) for finding in findings]
        return replace(
            self.with_problems([*self.problems, *(each for each in found if isinstance(each, BrokerProblem))]),
            warnings=(*self.warnings, *(each for each in found if isinstance(each, BrokerWarning))),
            not_checked=(*self.not_checked, *(each for each in found if isinstance(each, str))),
        )

    @property
    def stray_controllers(self) -> Mapping[str, str]:
        """A description of each controller that does not follow the majority's leader, by address."""
        named = Counter(leader for leader in self.controllers.values() if leader)
        majority = next((leader for leader, count in named.items() if count * 2 > len(self.controllers)), None)
        return {
            address: f"the controller at {address} follows {leader or 'nobody'}"
            for address, leader in self.controllers.items()
            if leader != majority
        }

    @property
    def timing(self) -> str:
        """The timing profile of the brokers that answered, such as ``stock``. If they differ, it lists all."""
        return " and ".join(sorted({view.timing for group in self.groups for view in group.peers if view.timing}))

    @property
    def healthy(self) -> bool:
        """Whether every group is healthy, every NameServer answers, and all controllers follow one leader."""
        degraded = self.problems or self.stray_controllers or any(nameserver.error for nameserver in self.nameservers)
        return bool(self.groups) and all(group.healthy for group in self.groups) and not degraded

    @property
    def dead_hosts(self) -> Mapping[str, str]:
        """A description of each host on which no known process answers, by host."""
        processes: dict[str, dict[str, str]] = defaultdict(dict)
        for server in self.nameservers:
            processes[host_of(server.address)][f"NameServer at {server.address}"] = server.error
        for group in self.groups:
            for view in group.peers:
                processes[view.host][f"{group.name}/{view.peer.id}"] = view.silence
        dead = {}
        for host, errors in sorted(processes.items()):
            if all(errors.values()):
                details = f"({', '.join(errors)}): {next(iter(errors.values()))}"
                dead[host] = f"nothing answers on {host} {details.replace(f'{host}:', 'port ')}"
        return dead

    @property
    def headline(self) -> str:
        """One short sentence about the worst finding."""
        return next(self._headlines(), "The cluster is healthy.")

    def _headlines(self) -> Iterator[str]:
        """Yield a sentence for each finding, the worst first."""
        if all(server.error for server in self.nameservers):
            yield "No NameServer answers."
        if not self.groups:
            yield "No registered broker can be used."
        for group in self.groups:
            if self.has_quorum(group) is False:
                yield f"Group {group.name} has lost its quorum."
        for problem in self.problems:
            if problem.blocks:
                yield self._describe_block(problem)
        yield from (self._describe_leaderless(group) for group in self.groups if group.leader is None)
        if self.dead_hosts:
            yield f"Every group has a leader, but nothing answers on {plural(len(self.dead_hosts), 'host')}."
        if not self.healthy:
            yield "Every group has a leader, but the cluster is degraded."

    def _describe_leaderless(self, group: GroupStatus) -> str:
        if group.reported_leader is None and mode_of(self.mode).has_raft:
            return f"Group {group.name} has no agreed leader: an election is under way."
        return f"Group {group.name} has no agreed leader."

    def _describe_block(self, problem: BrokerProblem) -> str:
        """Say what clients cannot do. A problem of one NameServer affects only the clients that ask it."""
        answering = {server.address for server in self.nameservers if not server.error}
        blocking = {other.subject for other in self.problems if other.group == problem.group and other.blocks}
        clients = "Some clients" if blocking < answering else "Clients"
        return f"{clients} of group {problem.group} cannot {' or '.join(problem.blocks)}."

    def summary_of(self, group: GroupStatus) -> str:
        """Return the summary of a group without the errors that :meth:`failure_lines` describes."""
        dead_hosts = self.dead_hosts
        dead = [view.peer.id for view in group.peers if view.host in dead_hosts]
        nameservers = [server for server in self.nameservers if not server.error]
        absent = [f"{peer} does not answer" for peer in dead]
        absent += [text for peer, text in find_group_problems(group.name, group.peers, nameservers) if peer not in dead]
        return replace(group, absent=tuple(absent)).summary

    def failure_lines(self) -> list[str]:
        """Describe each dead host, and each NameServer or controller that has failed on another host."""
        dead_hosts = self.dead_hosts
        failed = {ns.address: f"NameServer {ns.address}: {ns.error}" for ns in self.nameservers if ns.error}
        failed.update(self.stray_controllers)
        return [*dead_hosts.values(), *(text for at, text in failed.items() if host_of(at) not in dead_hosts)]

    def group(self, name: str) -> GroupStatus:
        return next(group for group in self.groups if group.name == name)

    def has_quorum(self, group: GroupStatus) -> bool | None:
        """Return whether enough processes answer to elect a leader and acknowledge messages; None without elections."""
        mode = mode_of(self.mode)
        if mode.has_raft:
            return sum(not view.silence for view in group.peers) * 2 > len(group.peers)
        if mode.has_controllers:
            following = len(self.controllers) - len(self.stray_controllers)
            running = sum(not view.silence for view in group.peers)
            required = max(int(view.config.get("minInSyncReplicas", "1")) for view in group.peers)
            return following * 2 > len(self.controllers) and running >= required
        return None

    def cluster_of(self, group: str) -> str:
        """Return the cluster to which a group belongs, according to the NameServers; empty if none of them knows it."""
        return next((cluster for ns in self.nameservers for cluster in ns.clusters_of(group)), "")

    def lines(self) -> list[str]:
        """Return a line for each peer, NameServer and group, for errors and plain logs."""
        lines = []
        for group in self.groups:
            for view in group.peers:
                term = "" if view.term is None else f" term={view.term}"
                raft = view.leadership_error or f"leader={view.reported_leader}{term}"
                broker = view.broker_error or f"id={view.broker_id} {view.role}"
                lines.append(f"{group.name}/{view.peer.id} {view.peer.address}: raft {raft}; broker {broker}")
            lines += [f"{group.name}: {view.waiting}" for view in group.peers if view.waiting]
        for nameserver in self.nameservers:
            state = nameserver.error or "; ".join(
                f"{name} {dict(sorted(ids.items()))}" for name, ids in nameserver.table.items()
            )
            lines.append(f"NameServer {nameserver.address}: {state or 'nothing registered'}")
        return [*lines, *self.stray_controllers.values(), *(group.summary for group in self.groups)]

    def as_dict(self) -> dict[str, Any]:
        """Return plain values for ``--json``."""
        return {
            "healthy": self.healthy,
            "mode": self.mode,
            "timing": self.timing or None,
            "problems": [asdict(problem) for problem in self.problems],
            "warnings": [asdict(warning) for warning in self.warnings],
            "not_checked": list(self.not_checked) or ["sending, receiving, versions and settings: run `rmqkit status`"],
            "groups": [
                {
                    "name": group.name,
                    "broker_cluster_name": self.cluster_of(group.name) or None,
                    "healthy": group.healthy,
                    "leader": group.leader.id if group.leader else None,
                    "reported_leader": group.reported_leader.id if group.reported_leader else None,
                    "serving": [peer.id for peer in group.serving],
                    "registered": dict(group.registered),
                    "disagreements": list(group.disagreements),
                    "absent": list(group.absent),
                    "behind_bytes": dict(group.behind),
                    "peers": [_peer_dict(view) for view in group.peers],
                }
                for group in self.groups
            ],
            "nameservers": [
                {
                    "address": ns.address,
                    "error": ns.error or None,
                    "brokers": {name: {str(k): v for k, v in ids.items()} for name, ids in ns.table.items()},
                }
                for ns in self.nameservers
            ],
            "controllers": {address: leader or None for address, leader in self.controllers.items()},
        }


def describe_behind(behind: Mapping[str, int | None]) -> list[str]:
    return [
        f"{peer} did not report its position" if missing is None else f"{peer} is {missing:,} bytes behind"
        for peer, missing in behind.items()
    ]


def refill_hint(group: GroupStatus, behind: Collection[str], nameservers: Sequence[str]) -> str:
    """Return a hint for replicas in ``behind`` that do not catch up. It advises a write only if that is safe."""
    if group.write_risk:
        return f"send nothing to fill a replica: {group.write_risk} (docs/operations.md)"
    where = f"--namesrv '{';'.join(nameservers)}'"
    hint = (
        f"if {' and '.join(behind)} {'stays' if len(behind) == 1 else 'stay'} behind, write something to this group: "
        f"`rmqkit create-topic rmqkit_refill {where}`, then "
        f"`rmqkit load produce {where} --topic rmqkit_refill --count 100`"
    )
    leader = next((view for view in group.peers if view.peer == group.reported_leader), None)
    begin = leader.runtime.min_position if leader is not None and leader.runtime is not None else 0
    lacking = [v.peer.id for v in group.peers if v.peer.id in behind and (v.usable_position or 0) < begin]
    if lacking:
        hint += (
            f". If that does not help, restart {group.reported_leader}, so that another replica leads. It has deleted "
            f"messages that are missing on {' and '.join(lacking)}, and RocketMQ up to 4.9.2 may then copy nothing"
        )
    else:
        hint += ". If the lag still does not shrink, see docs/operations.md"
    return hint


def _peer_dict(view: PeerStatus) -> dict[str, Any]:
    return {
        "id": view.peer.id,
        "address": view.peer.address,
        "leadership_address": view.peer.leadership_address,
        "reported_leader": view.reported_leader,
        "term": view.term,
        "in_sync": view.in_sync,
        "leadership_error": view.leadership_error or None,
        "broker_id": view.broker_id,
        "role": view.role or None,
        "committed_position": view.position,
        "version": view.runtime.version if view.runtime else None,
        "fixes": view.fixes if view.config else None,
        "broker_error": view.broker_error or None,
    }


def fetch_peer_status(
    pool: ChannelPool, peer: Peer, peer_set: PeerSet, *, timeout_s: float, metrics: bool = True
) -> PeerStatus:
    """Ask one peer for its view. Errors are part of the result, never raised."""
    view = _fetch_leader_view(pool, peer, peer_set, timeout_s=timeout_s, metrics=metrics)
    return replace(_fetch_broker_status(pool, peer, peer_set, timeout_s=timeout_s, metrics=metrics), **view)


def _fetch_leader_view(
    pool: ChannelPool, peer: Peer, peer_set: PeerSet, *, timeout_s: float, metrics: bool
) -> dict[str, Any]:
    """Return the fields of :class:`PeerStatus` that tell who leads according to a peer."""
    try:
        view = peer_set.replication.view(pool, peer, peer_set.of(peer.group), term=metrics, timeout_s=timeout_s)
    except RmqkitError as error:
        return {"leadership_error": error_summary(error)}
    return {"reported_leader": view.leader_id, "term": view.term, "in_sync": view.in_sync, "is_heard": view.is_heard}


def _fetch_broker_status(
    pool: ChannelPool, peer: Peer, peer_set: PeerSet, *, timeout_s: float, metrics: bool
) -> PeerStatus:
    if peer.address is None:
        return PeerStatus(peer, broker_error="not registered at any NameServer")
    status = PeerStatus(peer)
    try:
        broker = BrokerClient(pool, peer.address, timeout_s=timeout_s)
        config = broker.config()
        status = PeerStatus(
            peer,
            broker_id=int(config.get("brokerId", "-1")),
            role=config.get("brokerRole", ""),
            timing=peer_set.replication.timing(config),
            config=config,
        )
        if metrics:
            # Not needed for health, so do not wait for a broker that has just started.
            with suppress(RemoteError):
                runtime = broker.runtime_info(wait=False)
                return replace(status, runtime=runtime, position=runtime.committed_position)
    except RmqkitError as error:
        return replace(status, broker_error=error_summary(error), refuses_requests=isinstance(error, RemoteError))
    return status


def fetch_nameserver_status(pool: Requester, address: str, *, timeout_s: float) -> NameServerStatus:
    """Ask one NameServer for its table. Errors are part of the result, never raised."""
    try:
        info = NameServerClient(pool, address, timeout_s=timeout_s).cluster_info()
    except RmqkitError as error:
        return NameServerStatus(address, error=error_summary(error))
    table = {name: dict(broker.addresses) for name, broker in info.brokers.items()}
    return NameServerStatus(address, table, clusters=info.clusters)


def fetch_status(
    pool: ChannelPool, peer_set: PeerSet, nameservers: Sequence[str], *, timeout_s: float = 2.0, metrics: bool = True
) -> ClusterStatus:
    """Ask all peers and NameServers at once, so several that do not answer cost one ``timeout_s`` together."""
    options: dict[str, Any] = {"peer_set": peer_set, "timeout_s": timeout_s, "metrics": metrics}
    with ThreadPoolExecutor(2 * len(peer_set.peers) + len(nameservers) + 1, thread_name_prefix="rmqkit-ask") as threads:
        controllers = threads.submit(peer_set.replication.controllers, pool, peer_set.peers, timeout_s=timeout_s)
        leaders = threads.map(lambda peer: _fetch_leader_view(pool, peer, **options), peer_set.peers)
        brokers = threads.map(lambda peer: _fetch_broker_status(pool, peer, **options), peer_set.peers)
        tables = list(
            threads.map(lambda address: fetch_nameserver_status(pool, address, timeout_s=timeout_s), nameservers)
        )
        views = [replace(broker, **leader) for broker, leader in zip(brokers, leaders, strict=True)]
    groups = tuple(
        join_views(name, tuple(view for view in views if view.peer.group == name), tables, peer_set)
        for name in peer_set.groups
    )
    return ClusterStatus(groups, tuple(tables), controllers.result(), peer_set.replication.name)


class LagTracker:
    """Compares the replicas of each group with the end that the group's log had at the first query.

    This works under traffic, too, when followers always lack the last messages.
    """

    def __init__(self) -> None:
        self._marks: dict[str, tuple[int, float]] = {}
        """The mark of each group: the position that its replicas must reach, and when it was set."""

    def behind(self, group: GroupStatus) -> dict[str, int | None]:
        """Return the replicas that answer but have not reached the group's mark, with the missing bytes.

        If some did not report their position, return only those, each with None.
        """
        positions = {v.peer.id: v.usable_position for v in group.peers if not v.leadership_error and not v.broker_error}
        if not positions:
            return {}
        mark, since = self._marks.get(group.name, (0, time.monotonic()))
        silent: dict[str, int | None] = {peer: None for peer, position in positions.items() if position is None}
        if silent or not mark:
            mark = group.end  # the replica with the most messages may have been silent before
        self._marks[group.name] = mark, since
        return silent or {peer: mark - at for peer, at in positions.items() if at is not None and at < mark}

    def is_overdue(self, group: str) -> bool:
        """Return whether the group's mark was set at least :data:`BEHIND_AFTER_S` ago."""
        return group in self._marks and time.monotonic() - self._marks[group][1] >= BEHIND_AFTER_S

    def mark_behind(self, status: ClusterStatus) -> ClusterStatus:
        """Return the status with the replicas that are behind. Groups that have caught up get a new mark."""
        groups = []
        for group in status.groups:
            behind = self.behind(group)
            if not behind:
                self._marks.pop(group.name, None)
            groups.append(replace(group, behind=behind) if self.is_overdue(group.name) else group)
        return replace(status, groups=tuple(groups))


def fetch_and_compare(fetch: Callable[[], ClusterStatus]) -> ClusterStatus:
    """Call ``fetch``, and again for up to :data:`BEHIND_AFTER_S` while a replica lacks what another had at first."""
    lag_tracker = LagTracker()
    while True:
        status = fetch()
        groups = [replace(group, behind=lag_tracker.behind(group)) for group in status.groups]
        if all(lag_tracker.is_overdue(group.name) for group in groups if group.behind):
            return replace(status, groups=tuple(groups))
        time.sleep(0.1)


def join_views(
    name: str, views: tuple[PeerStatus, ...], nameservers: Sequence[NameServerStatus], peer_set: PeerSet
) -> GroupStatus:
    """Compare the views of one group and list the differences."""
    reported_leader = majority_leader(views)
    serving = tuple(view.peer for view in views if view.leads)
    registered = {ns.address: ns.table.get(name, {}).get(0) for ns in nameservers if not ns.error}
    problems: list[str] = []
    if reported_leader is None:
        leaders = ", ".join(
            f"{v.peer.id}→{v.reported_leader or ('?' if v.leadership_error else 'none')}" for v in views
        )
        reason = peer_set.replication.no_leader
        if peer_set.replication.has_controllers and any(view.leadership_error for view in views):
            reason = "no leading controller answers at the controllerAddr of some brokers"
        problems.append(f"{reason} ({leaders})")
    if not serving:
        problems.append("no broker serves as master (SYNC_MASTER with brokerId 0)")
    elif len(serving) > 1:
        problems.append(f"{' and '.join(map(str, serving))} both serve as master")
    elif reported_leader is not None and serving[0] != reported_leader:
        problems.append(
            f"{peer_set.replication.authority} says {reported_leader} leads, but {serving[0]} serves as master"
        )
    problems += _wrong_masters(registered, reported_leader or (serving[0] if len(serving) == 1 else None), peer_set)
    absent = [text for _, text in find_group_problems(name, views, nameservers)]
    return GroupStatus(name, views, reported_leader, serving, registered, tuple(problems), tuple(absent))


def _wrong_masters(registered: Mapping[str, str | None], leader: Peer | None, peer_set: PeerSet) -> list[str]:
    problems = [] if registered else ["no NameServer answers"]
    for address, master in registered.items():
        if master is None:
            problems.append(f"NameServer {address} has no broker 0")
        elif leader is not None and leader.address not in (None, master):
            name = next((peer.id for peer in peer_set.peers if peer.address == master), master)
            problems.append(f"NameServer {address} names {name} as broker 0, not {leader}")
    return problems


def find_group_problems(
    name: str, views: Sequence[PeerStatus], nameservers: Sequence[NameServerStatus]
) -> list[tuple[str, str]]:
    """List the problems of a group, as pairs of a peer id (empty for a NameServer) and a description.

    This includes peers that answer but do not follow the leader, because they are cut off from it or have just started.
    They do not count for a quorum.
    """
    absent = [
        (view.peer.id, f"{view.peer.id} does not answer ({view.leadership_error or view.broker_error})")
        for view in views
        if view.leadership_error or view.broker_error
    ]
    for ns in nameservers:
        if ns.error:
            absent.append(("", f"NameServer {ns.address} does not answer ({ns.error})"))
            continue
        listed = set(ns.table.get(name, {}).values())
        absent += [
            (view.peer.id, f"{view.peer.id} is not registered at {ns.address}")
            for view in views
            if view.peer.address not in listed and not view.broker_error
        ]
    leader = majority_leader(views)
    if leader is not None:
        term = next(view.term for view in views if view.peer == leader)
        absent += [
            (view.peer.id, _describe_stray(view, leader, term))
            for view in views
            if not view.leadership_error and view.reported_leader != leader.id
        ]
        absent += [
            (view.peer.id, f"{view.peer.id} is not in the SyncStateSet")
            for view in views
            if not view.leadership_error and not view.broker_error and view.in_sync is False
        ]
    return absent


def is_term_ahead(view: PeerStatus, leader_term: int | None) -> bool:
    """Return whether a peer follows nobody because its term is higher than the leader's."""
    if view.term is None or leader_term is None:
        return False
    return view.reported_leader is None and view.term > leader_term


def _describe_stray(view: PeerStatus, leader: Peer, term: int | None) -> str:
    """Describe a peer that does not follow ``leader``, the leader of ``term``."""
    if not is_term_ahead(view, term):
        return f"{view.peer.id} follows {view.reported_leader or 'nobody'}"
    # It rejects the leader's heartbeats. If its log is shorter, the others reject its requests for votes without
    # looking at the term, so that nothing changes until they elect another leader (dledger #325).
    return (
        f"{view.peer.id} is in term {view.term} and cannot follow {leader}, the leader of term {term} "
        f"(if this lasts, stop {leader} until another broker leads; a restart of {view.peer.id} does not help)"
    )


def majority_leader(views: Sequence[PeerStatus]) -> Peer | None:
    """Return the peer that a majority of *all* peers names as leader.

    One peer is not enough, because a resumed leader still names itself.
    """
    votes = Counter(view.reported_leader for view in views if view.reported_leader)
    for leader_id, count in votes.most_common(1):
        if count * 2 > len(views):
            return next((view.peer for view in views if view.peer.id == leader_id), None)
    return None

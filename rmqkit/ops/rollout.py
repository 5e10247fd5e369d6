"""Deploy to hosts: check them, distribute the image, then change the processes one step at a time."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from rmqkit.cluster.backends.docker_command import last_lines
from rmqkit.cluster.peers import Peer, PeerSet, from_spec
from rmqkit.cluster.readiness import METRICS_TIMEOUT_S, trigger_replication, wait_ready
from rmqkit.cluster.rolling import transfer_targets, try_leadership_transfer
from rmqkit.cluster.security import redact, secret_keys, verify_access_control
from rmqkit.cluster.status import (
    ClusterStatus,
    GroupStatus,
    LagTracker,
    describe_behind,
    fetch_nameserver_status,
    fetch_status,
    find_group_problems,
    refill_hint,
)
from rmqkit.errors import (
    ClusterError,
    MachineError,
    NotReadyError,
    PortInUseError,
    RmqkitError,
    UsageError,
    WaitTimeoutError,
    plural,
)
from rmqkit.ops.changes import Action, Batch, Change, RolloutPlan, compare, order_changes, refusals
from rmqkit.ops.deployment import Environment, read_text
from rmqkit.ops.diagnosis import engine_facts
from rmqkit.ops.doctor import Document, FileKind, build_snapshot, diagnose, group_by_check
from rmqkit.ops.doctor.model import ConfigFinding, ConfigSnapshot, Level, MachineFacts, NetworkFacts, Role, parse_peers
from rmqkit.ops.engine import NAMESERVER_GROUP, Container, Engine, Process, ProcessKey
from rmqkit.ops.site import (
    HostInventory,
    HostState,
    Site,
    common_nameservers,
    fetch_inventory,
    find_orphaned_brokers,
    leadership_addresses,
    peer_set_of,
    plan_image_transfer,
    pull_image,
    transfer_image,
)
from rmqkit.resources import program
from rmqkit.signals import signals_deferred
from rmqkit.spec.layout import HA_OFFSET, VIP_OFFSET
from rmqkit.transport.pool import ChannelPool
from rmqkit.waiting import Pending, wait_until

logger = logging.getLogger(__name__)


LEADER_TIMEOUT_S: Final = 30.0
"""Longer than an election takes."""

UNHEALTHY_AFTER_S: Final = 10.0
"""A process counts as unhealthy if it does not answer, or is behind its leader, for this long."""

ProcessKeys = Collection[ProcessKey]


@dataclass
class HealthMonitor:
    """Checks the health of a cluster before and after each step of a deploy."""

    site: Site
    pool: ChannelPool
    inventory: HostInventory
    changes: Sequence[Change]
    timeout_s: float
    serving_at_start: Collection[str] = ()
    """The groups that had a leader before the first step."""

    def __post_init__(self) -> None:
        plan = self.site.plan
        self.may_send = plan.deployment.environment is Environment.STAGING
        self.peer_set = from_spec(plan.spec)
        self.nameservers = {server.address: server.name for server in plan.spec.nameservers}
        """The address of each NameServer, and its name."""
        with_controller = [server for server in plan.spec.nameservers if server.controller_port is not None]
        self.controllers = {f"{server.host}:{server.controller_port}": server.name for server in with_controller}
        """The address of each controller, and its NameServer."""
        self.pending = {change.key for change in self.changes if change.action is not Action.KEEP}
        """The processes that the deploy has not changed yet."""
        self.removals = self.pending - {change.key for change in self.changes if change.desired}
        """The processes that are no longer in the specification, on any host."""

    def find_leaders(self) -> dict[str, str]:
        """Return the leader of each group that serves now, according to its brokers, not to the NameServers.

        A group without a leader may be stopped at once, so a late answer must not hide a leader. This method therefore
        waits for the leader of each group that the deploy interrupts. It raises ClusterError if none appears although
        Docker reports most brokers of the group as healthy.
        """
        present = self.inventory.present
        running = [container for container in present if container.is_broker and container.status == "running"]
        if not running:
            return {}
        peer_set, nameservers = peer_set_of(present), common_nameservers(running)
        affected = {change.group for change in self.changes if change.interrupts}
        affected |= {*peer_set.groups} if NAMESERVER_GROUP in affected else set()  # every group needs the NameServers
        expected = [name for name in peer_set.groups if name in affected and self._is_majority(name, running)]
        leader_ids: dict[str, str] = {}
        views: list[str] = []

        def probe() -> bool | Pending:
            nonlocal leader_ids, views
            status = fetch_status(self.pool, peer_set, nameservers, metrics=False)
            views = status.lines()
            leader_ids = {group.name: leader.id for group in status.groups if (leader := _serving_leader(group))}
            silent = [status.group(name).summary for name in expected if name not in leader_ids]
            return Pending("; ".join(silent)) if silent else True

        try:
            wait_until(probe, label="every group has a leader", timeout_s=LEADER_TIMEOUT_S, interval_s=0.5)
        except WaitTimeoutError as error:
            healthy = [container for container in running if container.up]
            if any(self._is_majority(name, healthy) for name in expected if name not in leader_ids):
                raise ClusterError(
                    f"Docker reports running brokers, but no leader is visible from here: {error.last_seen}",
                    details=views,
                    hint="deploy from a machine that reaches the hosts' listen and Raft ports. If a group cannot elect "
                    "a leader, run `docker stop` on its brokers there, then deploy",
                ) from error
        self.serving_at_start = frozenset(leader_ids)
        return leader_ids

    def leading_controller(self) -> str:
        """Return the NameServer whose controller leads the others; "" if it is unknown, or in DLedger mode."""
        leaders = self.peer_set.replication.controllers(self.pool, self.peer_set.peers, timeout_s=2.0)
        return next((self.controllers.get(leader, "") for leader in leaders.values() if leader), "")

    def _is_majority(self, group: str, containers: Sequence[Container]) -> bool:
        """Return whether most peers of a group are among ``containers``. Peers without a container count, too."""
        size = sum(name == group for name, _ in leadership_addresses(self.inventory.present))
        return sum(container.group == group for container in containers) * 2 > size

    def find_unhealthy(self) -> frozenset[ProcessKey]:
        """Return the running processes that will be stopped and are not healthy.

        These are brokers that do not follow their leader or are behind it, and NameServers that do not answer.
        """
        stopped = {change.key for change in self.changes if change.interrupts}
        peer_set, nameservers = peer_set_of(self.inventory.present), common_nameservers(self.inventory.present)
        if not stopped or not peer_set.peers:
            return frozenset()
        lag_tracker, keys = LagTracker(), set[ProcessKey]()

        def probe() -> bool | Pending:
            nonlocal keys
            status = fetch_status(self.pool, peer_set, nameservers)
            silent = [self.nameservers.get(server.address, "") for server in status.nameservers if server.error]
            keys = {ProcessKey(NAMESERVER_GROUP, name) for name in silent}
            for group in status.groups:
                absent = [peer for peer, _ in find_group_problems(group.name, group.peers, status.nameservers)]
                keys |= {ProcessKey(group.name, peer) for peer in (*absent, *lag_tracker.behind(group))}
            keys &= stopped
            return Pending(", ".join(key.name for key in keys)) if keys else True

        with suppress(WaitTimeoutError):
            wait_until(probe, label="all running processes are healthy", timeout_s=UNHEALTHY_AFTER_S, interval_s=0.2)
        return frozenset(keys)

    def wait_before(self, batch: Batch) -> ClusterStatus | None:
        """Wait until all processes that ``batch`` does not stop are healthy. Return the status of its groups, if any.

        A leader must be healthy even if the batch stops it.
        """
        return self._wait_healthy(batch.changes, excused={change.key for change in batch.changes})

    def wait_before_removal(self, batch: Batch) -> None:
        """Wait until the remaining processes are healthy, if ``batch`` removes one that runs.

        A group is skipped if it cannot become healthy before the removal: see :func:`_conflicts_with`.
        """
        running = [c.before for c in batch.changes if c.before is not None and c.before.status == "running"]
        if not running:
            return
        remaining = [change for change in self.changes if change.action is not Action.REMOVE]
        blocked = {c.group for c in remaining if any(_conflicts_with(old, c.process) for old in running)}
        checked = [change for change in remaining if change.group not in blocked]
        self._wait_healthy(checked, excused={change.key for change in batch.changes}, skipped_groups=blocked)

    def verify_access_control(self, changes: Sequence[Change]) -> None:
        """Raise ClusterError if one of these brokers should require an account, but serves clients without one."""
        site, services = self.site, [change.service for change in changes if change.desired is not None]
        verify_access_control(site.plan.spec, site.security, services=services, timeout_s=self.timeout_s)

    def wait_after(self, batch: Batch) -> None:
        """Wait until the groups of ``batch`` are healthy, except for peers that their leader cannot reach yet."""
        self._wait_healthy(batch.changes)

    def wait_for_leaders(self, batch: Batch) -> None:
        """Wait until the groups of ``batch`` have a leader that the joining brokers can follow."""
        groups = {change.group for change in batch.changes}
        peer_set, _ = self._current_peers(groups)

        def find_problems() -> list[str]:
            status = fetch_status(self.pool, peer_set, (), metrics=False)
            return [group.disagreements[0] for group in status.groups if group.reported_leader is None]

        self._wait_until_resolved(
            find_problems,
            label=f"{', '.join(sorted(groups))} led by a broker that has a store",
            hint="the other brokers have empty stores and start later, because on their own they would "
            "elect a leader that has no messages. Repair the brokers that have stores, and deploy again; "
            "`rmqkit status` shows all views",
        )

    def _wait_until_resolved(self, find_problems: Callable[[], list[str]], *, label: str, hint: str) -> None:
        def probe() -> bool | Pending:
            return Pending("; ".join(problems)) if (problems := find_problems()) else True

        wait_until(
            probe, label=label, timeout_s=self.timeout_s, interval_s=0.2, hint=hint, details=self.describe_failures
        )

    def wait_for_nameservers(self, batch: Batch) -> None:
        """Wait until the NameServers that ``batch`` started answer.

        A broker that finds no NameServer when it starts registers half a minute later.
        """
        started = {change.service for change in batch.changes if change.desired}
        addresses = [address for address, name in self.nameservers.items() if name in started]

        def find_problems() -> list[str]:
            answers = [fetch_nameserver_status(self.pool, address, timeout_s=2.0) for address in addresses]
            return [f"{answer.address}: {answer.error}" for answer in answers if answer.error]

        hint = "is their port open between this machine and the hosts?"
        self._wait_until_resolved(find_problems, label="NameServers answer", hint=hint)

    def wait_until_healthy(self) -> ClusterStatus:
        """Wait until every group has a leader on which all views agree, and every replica has all messages.

        In staging, a test message must be acknowledged, too, if anything was changed.
        """
        if self.may_send and any(change.action is not Action.KEEP for change in self.changes):
            try:
                wait_ready(
                    self.pool,
                    self.peer_set,
                    list(self.nameservers),
                    timeout_s=self.timeout_s,
                    write=True,
                    describe=self.describe_failures,
                )
            except NotReadyError as error:
                error.hint = (
                    "the processes were left as they are: see `rmqkit status` on the specification, and `docker logs` "
                    "on the hosts. Fix the problem and deploy again; a slow machine needs a longer --timeout"
                )
                raise
        status = self._wait_healthy(self.changes)
        assert status is not None, "a deployment has brokers"
        return status  # not asked again: on a busy host, a healthy broker may be late once

    def describe_failures(self) -> list[str]:
        """Describe each process that is not healthy, with the last lines of its log, without secret keys."""
        secrets, lines = secret_keys(self.site.plan.spec, self.site.security), []
        for host in fetch_inventory(self.site).hosts:
            if host.error is not None:
                lines.append(host.error.what)
            for container in host.containers:
                if container.up and container.health in ("", "healthy"):
                    continue
                where = f"{host.engine.host}: {container.service}"
                lines.append(f"{where} is {container.status} {container.health}, exit code {container.exit_code}")
                log = host.engine.logs(container.id, tail=2)
                lines += [f"{where} last logged: {redact(secrets, line)}" for line in log]
        return lines

    def _current_peers(self, groups: Collection[str], removed: ProcessKeys = ()) -> tuple[PeerSet, list[str]]:
        """Return the peers of ``groups`` that exist, at their present addresses, and the NameServers they all know.

        Brokers that were not changed yet may have other addresses, and do not know a new NameServer.

        ``removed`` are brokers to include although they are no longer in the specification. Without DLedger, a group
        can shrink, and one of them may be its master.
        """
        before = {(peer.group, peer.id): peer for peer in peer_set_of(self.inventory.present).peers}
        peers = (
            before.get((peer.group, peer.id)) if (peer.group, peer.id) in self.pending else peer
            for peer in self.peer_set.peers
            if peer.group in groups
        )
        leaving = [peer for key, peer in before.items() if key in removed and peer.group in groups]
        known = self.nameservers if self.pending <= self.removals else common_nameservers(self.inventory.present)
        nameservers = [address for address in self.nameservers if address in known]
        return replace(self.peer_set, peers=(*filter(None, peers), *leaving)), nameservers

    def _without_unreachable(self, group: GroupStatus) -> GroupStatus:
        """Leave out the peers that cannot be healthy, because their leader knows them by another address.

        Until it is changed, a leader has the old address of a moved broker, and afterwards only the new one. In
        Controller mode, brokers find each other through the controllers.
        """
        if group.reported_leader is None:
            return group
        leader = (group.name, group.reported_leader.id)
        if leader in self.pending:
            known = leadership_addresses([container for container in self.inventory.present if container.key == leader])
        else:
            known = {(peer.group, peer.id): peer.leadership_address for peer in self.peer_set.peers}
        # If only the leader is left, an earlier deploy may have moved any of the others.
        only_leader_left = {key for key in self.pending if key.group == group.name} == {leader}
        maybe_moved = {c.key for c in self.changes if only_leader_left or c.action in (Action.CREATE, Action.MOVE)}

        def is_reachable(peer: Peer) -> bool:
            key = (peer.group, peer.id)
            return key not in maybe_moved or key not in known or known[key] == peer.leadership_address

        return replace(group, peers=tuple(view for view in group.peers if is_reachable(view.peer)))

    def _wait_healthy(
        self, changes: Sequence[Change], *, excused: ProcessKeys = (), skipped_groups: Collection[str] = ()
    ) -> ClusterStatus | None:
        """Wait until the groups of ``changes`` are healthy, except for the ``excused``, and return their status.

        If only NameServers change, wait until they know the leaders of all but the ``skipped_groups``.
        """
        groups = dict.fromkeys(change.group for change in changes if change.is_broker)
        peer_set, nameservers = self._current_peers(groups or self.peer_set.groups, self.removals & {*excused})
        if not groups:
            self._wait_registered(peer_set, nameservers, excused=excused, skipped_groups=skipped_groups)
            return None
        if not peer_set.peers:
            return None
        lag_tracker, hints, views = LagTracker(), dict[str, str](), list[str]()

        def handle_lag(group: GroupStatus) -> list[str]:
            """Describe the replicas that are behind. If they stay behind, send a message to restart the copying."""
            behind = {p: gap for p, gap in lag_tracker.behind(group).items() if not _is_excused(group, p, excused)}
            if behind and lag_tracker.is_overdue(group.name) and group.name not in hints:
                hint = f"{group.name}: {refill_hint(group, behind, list(self.nameservers))}"
                if not self.may_send:
                    logger.info(hint)
                if not self.may_send or trigger_replication(self.pool, group):  # a new leader may refuse it at first
                    hints[group.name] = hint
            return [f"{group.name}: {line}" for line in describe_behind(behind)]

        def probe() -> ClusterStatus | Pending:
            nonlocal views
            status, problems = self._fetch_problems(peer_set, nameservers, excused)
            views = status.lines()
            problems = problems or [line for group in status.groups for line in handle_lag(group)]
            return Pending("; ".join(problems)) if problems else status

        try:
            # Not more often: on a busy host, the answers take processor time from the broker that is starting there.
            return wait_until(probe, label="all processes are healthy", timeout_s=self.timeout_s, interval_s=0.5)
        except WaitTimeoutError as error:
            raise NotReadyError(
                f"{', '.join(groups)} not healthy after {error.waited_s:.0f} s: {error.last_seen}",
                details=[*views, *hints.values(), *self.describe_failures()],
                hint="see `rmqkit status` on the specification, and `docker logs` on the hosts; a slow machine, or "
                "a large store, needs a longer --timeout",
            ) from error

    def _fetch_problems(
        self, peer_set: PeerSet, nameservers: Sequence[str], excused: ProcessKeys
    ) -> tuple[ClusterStatus, list[str]]:
        """Return the status and its problems. Brokers are asked for their metrics only if there is no problem."""
        for metrics in (False, True):
            status = fetch_status(
                self.pool, peer_set, nameservers, timeout_s=METRICS_TIMEOUT_S if metrics else 2.0, metrics=metrics
            )
            status = replace(status, groups=tuple(self._without_unreachable(group) for group in status.groups))
            problems = [line for group in status.groups for line in self._describe_group(group, status, excused)]
            problems += self._stray_controllers(status, excused)
            if problems:
                break
        return status, problems

    @staticmethod
    def _describe_group(group: GroupStatus, status: ClusterStatus, excused: ProcessKeys) -> list[str]:
        absent = find_group_problems(group.name, group.peers, status.nameservers)
        # If all NameServers get new addresses, there is none to ask until the last broker was changed.
        lines = [] if _serving_leader(group) and not status.nameservers else list(group.disagreements)
        lines += [line for peer, line in absent if not _is_excused(group, peer, excused)]
        return [f"{group.name}: {line}" for line in lines]

    def _wait_registered(
        self, peer_set: PeerSet, nameservers: Sequence[str], *, excused: ProcessKeys, skipped_groups: Collection[str]
    ) -> None:
        """Wait until every NameServer knows the leader of each group that serves, and every controller knows its own.

        Brokers register with a restarted NameServer within half a minute (registerNameServerPeriod).
        """
        excused_nameservers = {key.name for key in excused if key.group == NAMESERVER_GROUP}
        nameservers = [address for address in nameservers if self.nameservers[address] not in excused_nameservers]

        def find_problems() -> list[str]:
            status = fetch_status(self.pool, peer_set, nameservers, timeout_s=2.0, metrics=False)
            silent = [f"{server.address}: {server.error}" for server in status.nameservers if server.error]
            # A group may be without a leader only if it had none before the first step.
            serving = [group for group in status.groups if group.reported_leader or group.name in self.serving_at_start]
            checked = [group for group in serving if group.name not in skipped_groups]
            unknown = [group.summary for group in checked if group.disagreements and nameservers]
            return [*self._stray_controllers(status, excused), *silent, *unknown]

        hint = "`rmqkit status` on the specification shows all views"
        self._wait_until_resolved(find_problems, label="every NameServer knows every leader", hint=hint)

    def _stray_controllers(self, status: ClusterStatus, excused: ProcessKeys) -> list[str]:
        """Describe the controllers that do not follow the same leader as the others.

        A NameServer listens seconds before the controller inside it has joined the others again. If the next one is
        stopped in this time, the controllers have no majority, and nobody replaces a master that dies.
        """
        # Brokers that were not changed yet still list a controller that has moved.
        leaders = {address: leader for address, leader in status.controllers.items() if address in self.controllers}
        strays = replace(status, controllers=leaders).stray_controllers.items()
        return [text for address, text in strays if (NAMESERVER_GROUP, self.controllers[address]) not in excused]


def _serving_leader(group: GroupStatus) -> Peer | None:
    return group.reported_leader if group.reported_leader in group.serving else None


def _conflicts_with(old: Container, new: Process) -> bool:
    """Return whether ``old`` has the peer id of ``new``, or is a broker that holds one of its ports."""
    return old.key == new.key or bool(old.is_broker and old.host == new.host and ports_of(old) & ports_of(new))


def _is_excused(group: GroupStatus, peer: str, excused: ProcessKeys) -> bool:
    """Return whether a peer may be unhealthy: it is in ``excused`` and does not lead."""
    leads = group.reported_leader is not None and group.reported_leader.id == peer
    return (group.name, peer) in excused and not leads


def create_stores(site: Site, changes: Iterable[Change]) -> frozenset[ProcessKey]:
    """Create missing store directories, and return all processes that start with an empty store.

    Hosts on which every store stays where it is are not asked. Raises MachineError if a directory belongs to another
    user.
    """
    starting = []
    for change in changes:
        before = change.before.store if change.before and change.action is not Action.MOVE else ""
        if change.desired and change.action is not Action.KEEP and change.desired.store != before:
            starting.append(change.desired)
    empty: set[ProcessKey] = set()
    for host in site.plan.deployment.hosts:
        places = {process.store: process for process in starting if process.host == host.name}
        if not places:
            continue
        engine = site.engines[host.name]
        if host.store == "volume":
            new = set(places) - engine.volumes(site.project)
        else:
            users = {store: int(process.user) for store, process in places.items()}
            new = set(prepare_stores(engine, users, image=site.plan.spec.image_ref))
            for store in sorted(new):
                logger.info("%s: %s starts empty", host.name, store)
        empty.update(places[store].key for store in new)
    return frozenset(empty)


def prepare_stores(engine: Engine, stores: Mapping[str, int], *, image: str) -> list[str]:
    """Create missing store directories, give them to the users of their processes, and return the empty ones.

    ``stores`` maps a directory of the host to a uid. Raises MachineError if a directory belongs to another user; only
    empty directories of root are given away.
    """
    paths = {f"/stores/{number}": path for number, path in enumerate(stores)}
    mounts = [word for target, path in paths.items() for word in ("--volume", f"{path}:{target}")]
    arguments = [word for target, path in paths.items() for word in (target, str(stores[path]))]
    result = engine.try_run(
        *("run", "--rm", "--network", "none", "--pull", "never", "--user", "0:0"),
        *("--cap-drop", "ALL", "--cap-add", "CHOWN", "--cap-add", "DAC_READ_SEARCH", *mounts, "--entrypoint", "sh"),
        *(image, "-c", program("prepare-stores.sh"), "prepare", *arguments),
    )
    lines = [line.split() for line in result.stdout.splitlines()]
    if taken := [(paths[words[1]], words[2]) for words in lines if words[0] == "taken"]:
        raise MachineError(
            f"{engine}: a store directory belongs to another user",
            details=[f"{path}: owner {owner}, wanted {stores[path]}" for path, owner in taken],
            hint="if it is this broker's own store, change its owner there with `chown -R UID PATH`; if not, set "
            "another `store` for that host",
        )
    if result.returncode != 0:
        raise MachineError(
            f"{engine}: could not create the store directories {', '.join(stores)}",
            details=last_lines(result.stderr),
            hint="the lines above come from docker; by hand: `install -d -o UID PATH` on that host",
        )
    return [paths[words[1]] for words in lines if words[0] == "empty"]


def abandoned_stores(order: Iterable[Batch], empty: ProcessKeys, group_sizes: Mapping[str, int]) -> tuple[str, ...]:
    """Describe the stores that are lost because one batch gives a majority of their group new, empty stores."""
    lines: list[str] = []
    for batch in order:
        for group, size in group_sizes.items():
            leaving = [
                f"{change.host}: {change.service} has its store in {change.before.store}"
                for change in batch.changes
                if change.group == group and change.key in empty and change.before is not None
            ]
            lines += leaving if len(leaving) * 2 > size else ()
    return tuple(lines)


def split_for_empty_stores(
    order: Sequence[Batch], empty: ProcessKeys, group_sizes: Mapping[str, int]
) -> tuple[Batch, ...]:
    """Split batches so that brokers with empty stores cannot elect a leader among themselves.

    If two of three brokers have empty stores, they can elect one of themselves, whatever the third has stored. The
    third then truncates its log to theirs, which is empty (DLedgerLeaderElector.maintainAsCandidate counts only the
    votes that it receives). So only as many of them start as the brokers with stores need for a majority. The others
    start when there is a leader. ``rolling`` batches are not split, because their groups have a leader.
    """
    result = []
    for batch in order:
        late: list[Change] = []
        for group, size in group_sizes.items():
            starting = [change for change in batch.changes if change.group == group and change.key in empty]
            majority, with_store = size // 2 + 1, size - len(starting)
            if with_store > 0 and not batch.rolling:
                late += starting[max(0, majority - with_store) :]
        result.append(replace(batch, changes=tuple(change for change in batch.changes if change not in late)))
        result.append(Batch(tuple(late), needs_leader=True))
    return tuple(batch for batch in result if batch.changes)


def examine_hosts(
    site: Site, snapshot: ConfigSnapshot, states: Sequence[HostState], changes: Sequence[Change], *, where: str
) -> list[str]:
    """Return the doctor's warnings about the hosts, without those that the specification alone causes.

    Raises PortInUseError if another program uses a port that a process needs, and UsageError if the doctor finds an
    error; both name the host.
    """
    by_host = {state.engine.host: state for state in states}
    brokers = {host: [broker for broker in snapshot.brokers if broker.host == host] for host in site.engines}

    def examine(engine: Engine) -> MachineFacts:
        state = by_host[engine.host]
        assert state.facts is not None
        running = [container for container in state.containers if container.status == "running"]
        ports = {port for container in running for port in ports_of(container)}
        return engine_facts(engine, state.facts, brokers[engine.host], image=site.plan.spec.image_ref, own_ports=ports)

    machines = dict(zip(site.engines, site.map_engines(examine), strict=True))
    _check_ports(machines, changes)
    offsets = {
        peer.address: facts.ahead_s
        for host in site.plan.deployment.hosts
        for _, peer in site.plan.brokers_on(host)
        if (facts := by_host[host.name].facts) is not None
    }
    snapshots = (
        replace(snapshot, machine=machine, local_brokers=brokers[name], network=NetworkFacts(clock_offsets=offsets))
        for name, machine in machines.items()
    )
    known = set(diagnose(snapshot))
    findings = dict.fromkeys(finding for on_host in snapshots for finding in diagnose(on_host) if finding not in known)
    return _warnings_or_raise(findings, where=f"{where} on its hosts")


def ports_of(process: Process) -> set[int]:
    """Return the ports that a process opens, according to its configuration."""
    config = process.config
    listen = int(config.get("listenPort") or 0)
    ports = {listen}
    for role in (Role.BROKER, Role.CONTROLLER):
        peers = parse_peers(config.get(role.raft_key("Peers"), "")) or ()
        ports |= {peer.port for peer in peers if peer.id == config.get(role.raft_key("SelfId"))}
    if process.is_broker and ports == {listen}:
        ports.add(listen + HA_OFFSET)  # without Raft, followers copy messages from their master's HA port
    return ports | {listen - VIP_OFFSET} if process.is_broker else ports


def _check_ports(machines: Mapping[str, MachineFacts], changes: Sequence[Change]) -> None:
    taken = [
        (change.host, port, change.service)
        for change in changes
        if change.desired and change.action is not Action.KEEP
        for port in sorted(ports_of(change.desired) & machines[change.host].listening_ports)
    ]
    if taken:
        details = [f"{host}: port {port}, which {service} needs" for host, port, service in taken]
        host, port, _ = taken[0]
        raise PortInUseError(
            f"{host}: port {port} is in use by a program that is not part of this deployment",
            details=details if len(details) > 1 else (),
            hint=f"see which process listens there: `ss -ltnp 'sport = :{port}'`; stop it, or choose other `ports` in "
            "the specification",
        )


def _warnings_or_raise(findings: Collection[ConfigFinding], *, where: str) -> list[str]:
    """Return the warnings as lines. Raises UsageError if there is an error."""
    errors = [finding for finding in findings if finding.check.severity is Level.ERROR]
    if errors:
        lines = [f"{e.check.name}: {e.check.what}: {e.where}: {e.detail}. Fix: {e.check.fix}" for e in errors[:8]]
        if len(errors) > len(lines):
            lines.append(f"and {len(errors) - len(lines)} more")
        raise UsageError(
            f"the doctor found {plural(len(errors), 'error')} in {where}; nothing was started",
            details=lines,
            hint="fix them; `rmqkit doctor` on the specification explains each one",
        )
    return [
        f"doctor warns: {check.name}: {'; '.join(dict.fromkeys(place.detail for place in places))}"
        for check, places in group_by_check(findings).items()
        if check.severity is not Level.ADVICE
    ]


STEP_TIMEOUT_S: Final = 180.0
"""A broker with a large store takes a long time to start."""


@dataclass(frozen=True, slots=True)
class DeployResult:
    """The actual or planned changes of a deploy. ``status`` is the cluster's final status, None for a dry run."""

    changes: tuple[Change, ...]
    image_targets: tuple[str, ...]
    status: ClusterStatus | None
    not_removed: tuple[Change, ...] = ()
    """Containers that are no longer in the specification, but were kept because ``remove`` was not set."""

    @property
    def updates(self) -> tuple[Change, ...]:
        """All changes except those that keep a process as it is."""
        return tuple(change for change in self.changes if change.action is not Action.KEEP)


def roll_out(
    site: Site,
    spec_file: Path,
    *,
    pull: bool = False,
    remove: bool = False,
    dry_run: bool = False,
    timeout_s: float = STEP_TIMEOUT_S,
    spec_text: str | None = None,
    review: Callable[[RolloutPlan], str] | None = None,
) -> DeployResult:
    """Make every host run what the specification defines, and wait until all views agree.

    Nothing starts before every engine answers and the doctor finds no error. A group that serves keeps its quorum: see
    :func:`~rmqkit.ops.changes.order_changes`.

    ``pull`` takes the image from a registry, and ``timeout_s`` bounds each wait. ``spec_text`` replaces the
    content of ``spec_file``. ``review`` is called with the planned changes before any process is changed, in a dry
    run, too. It returns rollback instructions for error messages, or raises to stop the deploy.

    Raises UsageError (errors of the doctor, refused changes), EngineError, ImageError, PortInUseError or ComposeError,
    all naming the host, or NotReadyError with the view of each peer.
    """
    text = read_text(spec_file) if spec_text is None else spec_text
    snapshot = build_snapshot([Document(str(spec_file), FileKind.SPEC, text)])
    for line in _warnings_or_raise(diagnose(snapshot), where=str(spec_file)):
        logger.info(line)
    inventory = fetch_inventory(site).require_all()
    inventory.refuse_foreign(site.project)
    logger.info("connected to %s: %s", plural(len(site.engines), "engine"), ", ".join(site.engines))
    image, engines = site.plan.spec.image_ref, list(site.engines.values())
    transfer = None
    images: Mapping[str, str] = {}
    if not pull:
        transfer = plan_image_transfer(image, engines)
        images = transfer.image_ids
    elif not dry_run:
        images = pull_image(image, engines)
    all_changes = compare(inventory.desired, inventory.present, images)
    not_removed = tuple(change for change in all_changes if change.action is Action.REMOVE and not remove)
    changes = tuple(change for change in all_changes if change not in not_removed)
    image_targets = tuple(engine.host for engine in transfer.targets) if transfer is not None else ()
    with ChannelPool(security=site.security) as pool:
        orphans = find_orphaned_brokers(pool, site.plan.spec, all_changes)
        if reasons := refusals(all_changes, remove=remove) + orphans:
            raise UsageError(
                "the running deployment cannot be changed to this specification; nothing was changed",
                details=reasons,
                hint="a broker stays where it is if `on` of its group names that host, and moves with --remove; for "
                "a different number of peers, create a new group and let clients drain the old one",
            )
        monitor = HealthMonitor(site, pool, inventory, changes, timeout_s=timeout_s)
        rollback = "deploy the specification as it was before" if review is None else review(plan_rollout(monitor))
        if dry_run:
            return DeployResult(changes, image_targets, None, not_removed)
        if transfer is not None:
            transfer_image(transfer)
        if image_targets or pull:
            _check_nothing_started(site, since=inventory)
        for line in examine_hosts(site, snapshot, inventory.hosts, changes, where=str(spec_file)):
            logger.info(line)
        return DeployResult(changes, image_targets, _apply_batches(monitor, rollback=rollback), not_removed)


def _check_nothing_started(site: Site, *, since: HostInventory) -> None:
    """Raise ClusterError if a process has started since the inventory. The plan would stop it without precautions."""
    running = {container.id for container in since.present if container.status == "running"}
    new = [c for c in fetch_inventory(site).require_all().present if c.id not in running]
    if started := [f"{c.service} on {c.host}" for c in new if c.status == "running" and c.health == "healthy"]:
        raise ClusterError(
            f"{', '.join(started)} started while the image was copied; no process was changed",
            hint="run the same command again, unless somebody else is deploying",
        )


def plan_rollout(monitor: HealthMonitor) -> RolloutPlan:
    """Find leaders and unhealthy processes, and order the changes accordingly. Changes nothing."""
    leaders = monitor.find_leaders()
    unhealthy = monitor.find_unhealthy() if leaders else frozenset()
    controller, hosts = monitor.leading_controller(), list(monitor.site.engines)
    # The NameServer of the leading controller is changed last, like a leader, unless it is unhealthy.
    last = leaders if (NAMESERVER_GROUP, controller) in unhealthy else {**leaders, NAMESERVER_GROUP: controller}
    order = order_changes(monitor.changes, serving=set(leaders), leaders=last, hosts=hosts, unhealthy=unhealthy)
    return RolloutPlan(tuple(monitor.changes), tuple(order), leaders, unhealthy)


def _apply_batches(monitor: HealthMonitor, *, rollback: str) -> ClusterStatus:
    """Make the changes batch by batch, and wait until the cluster is healthy."""
    planned = plan_rollout(monitor).batches
    for change in monitor.changes:
        if change.action is not Action.KEEP:
            logger.info(str(change))
    empty = create_stores(monitor.site, monitor.changes)
    group_sizes = {group.name: len(group.peers) for group in monitor.site.plan.spec.groups}
    if abandoned := abandoned_stores(planned, empty, group_sizes):
        raise UsageError(
            "brokers would start with empty stores instead of their own, and no replica could "
            "fill them; no process was changed",
            details=abandoned,
            hint="`rmqkit down` on the specification, copy those stores to their new places, and deploy; without a "
            "copy the brokers start empty. A serving group of three refills its stores automatically",
        )
    order = split_for_empty_stores(planned, empty, group_sizes)
    for number, batch in enumerate(order):
        if len(order) > 1:
            logger.info("step %s of %s: %s", number + 1, len(order), batch)
        try:
            _apply_batch(monitor, batch)
        except RmqkitError as error:
            finished, rest = ("; ".join(map(str, part)) or "nothing" for part in (order[:number], order[number + 1 :]))
            error.add_note(f"Stopped in step {number + 1} of {len(order)} ({batch}). Done: {finished}. Left: {rest}.")
            if any(change.interrupts for attempted in order[: number + 1] for change in attempted.changes):
                error.add_note(f"To roll back, {rollback}. A rollback also changes one host at a time.")
            raise
    began = time.monotonic()
    status = monitor.wait_until_healthy()
    try:
        monitor.verify_access_control(monitor.changes)
    except ClusterError as error:
        error.add_note("The brokers are still running. To stop them, run `rmqkit down` on the specification.")
        raise
    logger.info("all views agree, %.1f s after the last step", time.monotonic() - began)
    return status


def _apply_batch(monitor: HealthMonitor, batch: Batch) -> None:
    """Apply the changes of a batch. Hosts start their services in parallel."""
    site, masters = monitor.site, []
    if batch.rolling:
        # Stop no process while another replica of its group, or another NameServer, is down.
        masters = _replace_leaders(monitor, batch, monitor.wait_before(batch))
    if any(change.action is Action.REMOVE for change in batch.changes):
        monitor.wait_before_removal(batch)
    if batch.needs_leader:
        monitor.wait_for_leaders(batch)

    def start(engine: Engine) -> None:
        if services := [c.service for c in batch.changes if c.desired is not None and c.host == engine.host]:
            site.up(engine.host, services)

    # Docker does not restart a container that was killed or stopped. Ctrl-C must wait until it has been replaced.
    with signals_deferred():
        for master in masters:
            logger.info(f"{master.group}: kill {master.key.name}, so that another master is elected at once")
            site.engines[master.host].run("kill", master.id, doing=f"kill {master.service}")
        for change in batch.changes:
            if change.action in (Action.MOVE, Action.REMOVE) and (old := change.before) is not None:
                site.engines[old.host].run("stop", "--time", "30", old.id, doing=f"stop {old.service}")
                site.engines[old.host].run("rm", old.id, doing=f"remove {old.service}")
        site.map_engines(start)
    monitor.pending -= {change.key for change in batch.changes}
    monitor.wait_for_nameservers(batch)
    if batch.rolling:
        monitor.wait_after(batch)
        monitor.verify_access_control(batch.changes)  # before the other hosts lose their access control, too


def _replace_leaders(monitor: HealthMonitor, batch: Batch, status: ClusterStatus | None) -> list[Container]:
    """Move leadership away from the brokers that ``batch`` stops, preferably to brokers that no later batch stops.

    Returns the leaders that must be killed instead, because a transfer can lose messages in their mode. A killed leader
    is replaced at once, whereas one that stops cleanly is replaced only after it has exited.

    ``status`` is the one that passed the health check. In a new one, a late answer could hide the leader or its
    successors, and the leader would be stopped without a leadership transfer.
    """
    replication, to_kill = monitor.peer_set.replication, []
    for name in dict.fromkeys(change.group for change in batch.changes if change.is_broker and change.interrupts):
        assert status is not None, "the batch stops a broker"
        group = status.group(name)
        stopping = {change.key.name: change.before for change in batch.changes if change.group == name}
        changed = {view.peer.id for view in group.peers if (name, view.peer.id) not in monitor.pending}
        successors = transfer_targets(group, stopping=stopping, changed=changed)
        if not successors or group.reported_leader is None:
            continue
        if not replication.lossy_transfer:
            try_leadership_transfer(monitor.pool, group, successors, replication=replication)
            status = monitor.wait_before(batch)  # also if it failed: the reason may be that the successor has died
        elif master := stopping[group.reported_leader.id]:
            to_kill.append(master)
    return to_kill

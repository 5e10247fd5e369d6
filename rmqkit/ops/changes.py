"""Compare a deployment with its specification, and order the changes of a deploy or an upgrade."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from rmqkit.cluster.rolling import batch_push_objections, first_without_transfer, quorum_objections, rolling_stage
from rmqkit.errors import without_secrets
from rmqkit.ops.engine import NAMESERVER_GROUP, Container, Process, ProcessKey
from rmqkit.replication import CONTROLLER, detect_replication
from rmqkit.spec.broker_conf import CONF
from rmqkit.spec.layout import LABEL_VERSION
from rmqkit.spec.security import SECRET_NAME
from rmqkit.spec.versions import VersionCompatibility, version_compatibility

_CONTROLLERS_KEY: Final = "controllerDLegerPeers"


class Action(StrEnum):
    CREATE = "create"
    RECREATE = "recreate"
    START = "start"
    MOVE = "move"
    REMOVE = "remove"
    KEEP = "keep"


@dataclass(frozen=True, slots=True, kw_only=True)
class DesiredProcess(Process):
    image: str


@dataclass(frozen=True, slots=True)
class Change:
    """The planned action for one process, and its reasons.

    ``desired`` is None if the process is removed. ``before`` is None if it has no container.
    """

    action: Action
    desired: DesiredProcess | None
    before: Container | None = None
    reasons: tuple[str, ...] = ()
    changed_settings: tuple[str, ...] = ()
    """The reasons for a new container other than its image and version. An upgrade allows none."""

    @property
    def process(self) -> Process:
        """The process after the change, or the one that is removed."""
        process = self.desired or self.before
        assert process is not None
        return process

    @property
    def host(self) -> str:
        """The host on which the process runs after the change."""
        return self.process.host

    @property
    def service(self) -> str:
        """The name of the process in the Compose file."""
        return self.process.service

    @property
    def group(self) -> str:
        return self.process.group

    @property
    def is_broker(self) -> bool:
        return self.process.is_broker

    @property
    def key(self) -> ProcessKey:
        return self.process.key

    @property
    def interrupts(self) -> bool:
        """Whether the change stops a running process.

        This includes containers that Docker calls unhealthy: on a busy host, a health check may only be late.
        """
        running = self.before is not None and self.before.status == "running"
        return running and self.action in (Action.RECREATE, Action.MOVE)

    def __str__(self) -> str:
        moved = f" from {self.before.host}" if self.action is Action.MOVE and self.before else ""
        reasons = f": {'; '.join(self.reasons)}" if self.reasons else ""
        return f"{self.host}: {self.action} {self.service}{moved}{reasons}"


@dataclass(frozen=True, slots=True)
class Batch:
    """Changes that are made at the same time.

    A ``rolling`` batch stops processes that serve: all others must be healthy before it, and all processes after it.
    With ``needs_leader``, its groups must have a leader before it starts.
    """

    changes: tuple[Change, ...]
    rolling: bool = False
    needs_leader: bool = False

    def __str__(self) -> str:
        return ", ".join(f"{change.service} on {change.host}" for change in self.changes)


def compare(
    processes: Iterable[DesiredProcess], present: Iterable[Container], images: Mapping[str, str]
) -> list[Change]:
    """Return the change of every process. ``images`` maps a host to the id of the image that it should run."""
    unmatched = {(container.host, container.service): container for container in present}
    pairs = [(desired, unmatched.pop((desired.host, desired.service), None)) for desired in processes]
    changes = []
    for desired, before in pairs:
        # A process that is missing on its host, but exists on another one, has moved.
        elsewhere = [place for place, container in unmatched.items() if container.key == desired.key]
        if before is None and elsewhere and desired.key.name:
            reasons = ("its store is not moved: the other replicas fill a new one",) if desired.is_broker else ()
            changes.append(Change(Action.MOVE, desired, unmatched.pop(elsewhere[0]), reasons))
        else:
            changes.append(_change(desired, before, images.get(desired.host, "")))
    for container in unmatched.values():
        reasons = (f"no longer in the specification ({container.status}); its volume stays",)
        changes.append(Change(Action.REMOVE, None, container, reasons))
    return changes


def _change(desired: DesiredProcess, before: Container | None, image_id: str) -> Change:
    if before is None:
        return Change(Action.CREATE, desired)
    upgrade, settings = _differences(desired, before, image_id)
    if upgrade or settings:
        return Change(Action.RECREATE, desired, before, (*upgrade, *settings), tuple(settings))
    if before.status != "running":
        return Change(Action.START, desired, before, (f"it is {before.status}, exit code {before.exit_code}",))
    return Change(Action.KEEP, desired, before)


def _differences(desired: DesiredProcess, container: Container, image_id: str) -> tuple[list[str], list[str]]:
    """Return the differences in image and version, and those in all other settings."""
    upgrade = []
    if image_id and container.image_id != image_id:
        old, new = (digest.removeprefix("sha256:")[:12] for digest in (container.image_id, image_id))
        upgrade.append(f"image {old} → {new} ({desired.image})")
    if container.hash == desired.hash:
        return upgrade, []
    settings = list(_changed_keys(desired.environment, container.environment))
    places = (("store", container.store, desired.store), ("user", container.user, desired.user))
    settings += [f"{name}: {before} → {after}" for name, before, after in places if before != after]
    old, new = container.labels.get(LABEL_VERSION, ""), desired.labels.get(LABEL_VERSION, "")
    if old != new:
        return [*upgrade, f"version {old} → {new}"], settings
    return upgrade, settings or ["settings of its container differ (limits, mounted files, labels)"]


def _changed_keys(desired: Mapping[str, str], actual: Mapping[str, str]) -> Iterable[str]:
    for key, value in desired.items():
        before = actual.get(key)
        if before != value:
            name = key.removeprefix(CONF)
            change = f"{name}: {before if before is not None else 'not set'} → {value}"
            yield f"{name} changed" if SECRET_NAME.search(change) or without_secrets(change) != change else change
    for key in actual:
        if key.startswith(CONF) and key not in desired:
            yield f"{key.removeprefix(CONF)} is no longer set"


def refusals(changes: Sequence[Change], *, remove: bool) -> list[str]:
    """Return the reasons why these changes cannot be made; empty if there are none.

    DLedger cannot change the number of peers of a running group, and stores are not copied to another host.
    """
    reasons: list[str] = []
    for change in changes:
        if change.desired is None or change.before is None:
            continue
        if change.action is Action.MOVE:
            reasons += _move_refusals(change.desired, change.before, remove=remove)
        elif change.action is Action.RECREATE:
            reasons += _recreate_refusals(change.desired, change.before)
    for group in dict.fromkeys(change.group for change in changes if change.action is Action.MOVE):
        # With an even number of NameServers, one of them has no controller.
        processes = [change for change in changes if change.desired and change.group == group]
        voters = [change for change in processes if change.is_broker or _CONTROLLERS_KEY in change.process.config]
        empty = [change.service for change in voters if change.action in (Action.CREATE, Action.MOVE)]
        if len(empty) * 2 > len(voters):
            owner = "the controllers" if group == NAMESERVER_GROUP else group
            loss = "their records of masters are" if group == NAMESERVER_GROUP else "its messages are"
            reasons.append(
                f"{', '.join(empty)} would begin with empty stores: a majority of {owner}. If they elect one of "
                f"themselves, {loss} gone. Move them one at a time"
            )
    return list(dict.fromkeys(reasons))


def _move_refusals(desired: DesiredProcess, before: Container, *, remove: bool) -> Iterable[str]:
    if before.host == desired.host:
        yield (
            f"{desired.host}: {before.service} would be renamed to {desired.service}: its volume has the old "
            "name, and would no longer be used"
        )
    elif not remove:
        yield f"{desired.service} runs on {before.host} but should run on {desired.host} (use --remove)"
    elif _mode(before) == CONTROLLER.name:
        yield f"{desired.service} would leave {before.host}, and the controllers would still list it there"


def _recreate_refusals(desired: DesiredProcess, before: Container) -> Iterable[str]:
    if desired.is_broker:
        if before.user != desired.user and before.store == desired.store:
            yield (
                f"{desired.service} runs as user {before.user}, which owns its store, but would run as {desired.user}: "
                "add and remove groups only at the end of the list"
            )
        if (before_mode := _mode(before)) != (after_mode := _mode(desired)):
            yield (
                f"{desired.group} is in {before_mode} mode, and its stores cannot be read in {after_mode} mode: "
                "create a new group"
            )
    owner = desired.group if desired.is_broker else "the group of controllers"
    key = "dLegerPeers" if desired.is_broker else _CONTROLLERS_KEY
    # Each entry is id-host:port.
    old, new = (
        [entry for entry in process.config.get(key, "").split(";") if "-" in entry] for process in (before, desired)
    )
    old_ids, new_ids = ({entry.partition("-")[0] for entry in entries} for entries in (old, new))
    if old and old_ids != new_ids:
        yield (
            f"{owner} has the peers {', '.join(sorted(old_ids))}, and would have {', '.join(sorted(new_ids))}: "
            "DLedger cannot change the peers of a group"
        )
    elif before.status == "running" and [e.rpartition(":")[2] for e in old] != [e.rpartition(":")[2] for e in new]:
        yield (
            f"{owner} would get other Raft ports, and its peers could not reach each other meanwhile: run `rmqkit "
            "down` on the specification first"
        )


def _mode(process: Process) -> str:
    match = detect_replication(process.config)
    return match[0].name if match else "an unknown"


def order_changes(
    changes: Sequence[Change],
    *,
    serving: Collection[str],
    leaders: Mapping[str, str],
    hosts: Sequence[str],
    unhealthy: Collection[ProcessKey] = (),
) -> list[Batch]:
    """Return the changes in the order in which they are made.

    1. NameServers, because Compose starts those of a host together with its brokers. Changes that interrupt nothing are
       made at once, the others one by one, and the one whose controller leads the others last.
    2. At once, brokers whose change interrupts nothing, and groups that do not serve now.
    3. Brokers of ``serving`` groups, one host at a time and never two replicas of a group together: followers first,
       the leader last.
    4. Removals.

    ``leaders`` maps a group to its leader's peer id, and ``NAMESERVER_GROUP`` to the NameServer whose controller leads.
    ``unhealthy`` processes run, but failed their checks. They come first, because no healthy process may be stopped
    while another one is unhealthy. If Docker reports one as unhealthy, too, it counts as stopped, unless it leads.
    """
    updates = [change for change in changes if change.action not in (Action.KEEP, Action.REMOVE)]
    down = set(unhealthy) - set(leaders.items())

    def serves(change: Change) -> bool:
        healthy = change.before is not None and change.before.up
        group_serves = not change.is_broker or change.group in serving
        return change.interrupts and (healthy or change.key not in down) and group_serves

    def stage(change: Change) -> tuple[bool, int]:
        leads, moves = change.key in leaders.items(), change.action is Action.MOVE
        return rolling_stage(is_broker=change.is_broker, leads=leads, unhealthy=change.key in unhealthy, moves=moves)

    rolling = sorted(filter(serves, updates), key=stage) if serving else []
    immediate = [change for change in updates if change not in rolling]
    steps: dict[tuple[tuple[bool, int], int, int], list[Change]] = {}
    replicas: Counter[tuple[tuple[bool, int], str, str]] = Counter()
    for change in (change for change in rolling if change.is_broker):
        # Replicas of one group on the same host come one after the other.
        replicas[stage(change), change.host, change.group] += 1
        number = replicas[stage(change), change.host, change.group]
        steps.setdefault((stage(change), hosts.index(change.host), number), []).append(change)
    order = [
        Batch(tuple(change for change in immediate if not change.is_broker)),
        *(Batch((change,), rolling=True) for change in rolling if not change.is_broker),
        Batch(tuple(change for change in immediate if change.is_broker)),
        *(Batch(tuple(steps[place]), rolling=True) for place in sorted(steps)),
        Batch(tuple(change for change in changes if change.action is Action.REMOVE)),
    ]
    return [batch for batch in order if batch.changes]


@dataclass(frozen=True, slots=True)
class RolloutPlan:
    """The state before the first step of a deploy, and the changes in the order of ``batches``.

    ``leaders`` maps each group that serves to the peer id of its leader. ``unhealthy`` are running processes that
    failed their checks.
    """

    changes: tuple[Change, ...]
    batches: tuple[Batch, ...]
    leaders: Mapping[str, str]
    unhealthy: Collection[ProcessKey] = ()


@dataclass(frozen=True, slots=True)
class UpgradePlan:
    """An upgrade of a whole deployment to ``version``."""

    name: str
    version: str
    rollout: RolloutPlan

    @property
    def old_versions(self) -> tuple[str, ...]:
        """The versions that run now, without the new one."""
        versions = dict.fromkeys(_version_of(change) for change in self.rollout.changes if change.before)
        return tuple(version for version in versions if version and version != self.version)

    @property
    def updates(self) -> tuple[Change, ...]:
        return tuple(change for batch in self.rollout.batches for change in batch.changes)

    @property
    def version_pairs(self) -> tuple[VersionCompatibility, ...]:
        """Every pair of versions that run in one group during the upgrade."""
        brokers = dict.fromkeys(_version_of(change) for change in self.rollout.changes if change.is_broker)
        return tuple(version_compatibility(old, self.version) for old in brokers if old in self.old_versions)

    def lines(self) -> list[str]:
        """Return the plan for output: the steps, and what is known about mixing the versions."""
        if not self.updates:
            return [f"{self.name}: all {len(self.rollout.changes)} processes run {self.version}"]
        now = " and ".join(self.old_versions) or "another image of the same version"
        number = len(self.rollout.changes)
        lines = [f"{self.name}: {now} → {self.version}: {len(self.updates)} of {number} processes, one host at a time"]
        width = len(str(len(self.rollout.batches)))
        for place, batch in enumerate(self.rollout.batches, 1):
            lines.append(f"  {place:>{width}}  {batch}{''.join(self._remarks(batch))}")
        return lines + [str(pair) for pair in self.version_pairs]

    def objections(self, *, group_sizes: Mapping[str, int], allow_untested: bool, production: bool) -> list[str]:
        """Return the reasons against the upgrade; empty if there are none."""
        reasons = []
        for change in self.rollout.changes:
            if change.action in (Action.CREATE, Action.MOVE):
                reasons.append(
                    f"{change.service} does not run on {change.host}: before an upgrade, all processes must be in place"
                )
            if change.changed_settings:
                reasons.append(f"{change.service} has other changes, too: {'; '.join(change.changed_settings)}")
        stopped = dict.fromkeys(change.group for change in self.updates if change.is_broker and change.interrupts)
        for group in stopped:
            if group not in self.rollout.leaders:
                reasons.append(f"{group} has no working leader: an upgrade cannot keep it available")
            else:
                reasons += quorum_objections(group, group_sizes[group])
        if self.version_pairs:
            configs = {c.before.service: c.before.config for c in self.updates if c.before and c.is_broker}
            reasons += batch_push_objections((*self.old_versions, self.version), configs)
        if production and not allow_untested:
            reasons += [
                f"{pair}; use --allow-untested to upgrade anyway" for pair in self.version_pairs if not pair.tested
            ]
        return list(dict.fromkeys(reasons))

    def _remarks(self, batch: Batch) -> Iterable[str]:
        for change in batch.changes:
            if change.key in self.rollout.unhealthy:
                yield f"; {change.service} is unhealthy, so it comes first"
            if not change.interrupts or change.key not in self.rollout.leaders.items():
                continue
            if version := first_without_transfer(_version_of(change), self.version):
                reason = f"{version} does not support leadership transfer"
                yield f"; it leads {change.group}, and {reason}: about 10 s without service"
            else:
                yield f"; it leads {change.group}: another broker takes over first"


def _version_of(change: Change) -> str:
    """Return the version that runs now, from the container's label; empty without a container."""
    return change.before.labels.get(LABEL_VERSION, "") if change.before else ""


def rollback_command(plan: UpgradePlan, spec: str, preferred: Sequence[str] = (), engines: Sequence[str] = ()) -> str:
    """Return the command that restores the current version; empty if only the image changes.

    It uses the same ``engines`` and allows the same mix of versions. If several versions run now, it restores one
    that is ``preferred``.
    """
    old = plan.old_versions
    before = next((version for version in old if version in preferred), old[0] if old else "")
    if not before:
        return ""
    words = ["rmqkit", "upgrade", spec, "--version", before]
    words += [word for engine in engines for word in ("--engine", engine)]
    return shlex.join(words + (["--allow-untested"] if any(not pair.tested for pair in plan.version_pairs) else []))

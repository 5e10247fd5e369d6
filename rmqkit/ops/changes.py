"""Compare a deployment with its specification, and order the changes of a deploy or an upgrade."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from rmqkit.cluster.backends.docker_command import Container, Process
from rmqkit.cluster.peers import recognize
from rmqkit.spec.broker_conf import CONF
from rmqkit.spec.layout import CONTROLLER, LABEL_VERSION
from rmqkit.spec.security import SECRET_NAME
from rmqkit.spec.versions import BATCH_PUSH, Mixing, mixing, supports_transfer

_CONTROLLERS: Final = "controllerDLegerPeers"
_OF_VERSION: Final = ("version ", "image ")
"""Prefixes of the reasons that an upgrade has. Any other reason means that something else changes, too."""


class Act(StrEnum):
    """What is done with a process."""

    CREATE = "create"
    RECREATE = "recreate"
    START = "start"
    MOVE = "move"
    REMOVE = "remove"
    KEEP = "keep"


@dataclass(frozen=True, slots=True, kw_only=True)
class Desired(Process):
    """A process that a host should run."""

    image: str


@dataclass(frozen=True, slots=True)
class Change:
    """What is done with one process, and why.

    ``want`` is None if it is removed, and ``before`` if it has no container.
    """

    act: Act
    want: Desired | None
    before: Container | None = None
    why: tuple[str, ...] = ()

    @property
    def process(self) -> Process:
        """The process after the change, or the one that is removed."""
        found = self.want or self.before
        assert found is not None
        return found

    @property
    def host(self) -> str:
        """Where it runs after the change."""
        return self.process.host

    @property
    def service(self) -> str:
        """Its name in the Compose file."""
        return self.process.service

    @property
    def group(self) -> str:
        """Its group; empty for a NameServer."""
        return self.process.group

    @property
    def key(self) -> tuple[str, str]:
        """Its group and its id there; for a NameServer, "" and its name."""
        return self.process.key

    @property
    def interrupts(self) -> bool:
        """Whether a running process is stopped for it.

        This includes containers that Docker calls unhealthy: on a busy host, a health check may only be late.
        """
        return self.before is not None and self.before.status == "running" and self.act in (Act.RECREATE, Act.MOVE)

    def __str__(self) -> str:
        moved = f" from {self.before.host}" if self.act is Act.MOVE and self.before else ""
        return f"{self.host}: {self.act} {self.service}{moved}{': ' if self.why else ''}{'; '.join(self.why)}"


@dataclass(frozen=True, slots=True)
class Batch:
    """Changes that are made at the same time.

    ``careful``: all other processes must be healthy before the batch, and all processes after it. ``led``: its groups
    must have a leader before the batch.
    """

    changes: tuple[Change, ...]
    careful: bool = False
    led: bool = False

    def __str__(self) -> str:
        return ", ".join(f"{change.service} on {change.host}" for change in self.changes)


def compare(wanted: Iterable[Desired], present: Iterable[Container], images: Mapping[str, str]) -> list[Change]:
    """Return the change of every process. ``images`` maps a host to the id of the image that it should run."""
    rest = {(each.host, each.service): each for each in present}
    pairs = [(want, rest.pop((want.host, want.service), None)) for want in wanted]
    found = []
    for want, before in pairs:
        # A process that is missing on its host, but exists on another one, has moved.
        elsewhere = [place for place, each in rest.items() if before is None and each.key == want.key and want.key[1]]
        if elsewhere:
            why = ("the store does not come along: it is filled again by the others",) if want.group else ()
            found.append(Change(Act.MOVE, want, rest.pop(elsewhere[0]), why))
        else:
            found.append(_change(want, before, images.get(want.host, "")))
    for left in rest.values():
        why = (f"not in the specification any more ({left.status}); its volume stays",)
        found.append(Change(Act.REMOVE, None, left, why))
    return found


def _change(want: Desired, before: Container | None, image_id: str) -> Change:
    if before is None:
        return Change(Act.CREATE, want)
    if why := tuple(_differences(want, before, image_id)):
        return Change(Act.RECREATE, want, before, why)
    if before.status != "running":
        return Change(Act.START, want, before, (f"it is {before.status}, exit code {before.exit_code}",))
    return Change(Act.KEEP, want, before)


def _differences(want: Desired, container: Container, image_id: str) -> Iterable[str]:
    if image_id and container.image_id != image_id:
        old, new = (each.removeprefix("sha256:")[:12] for each in (container.image_id, image_id))
        yield f"image {old} → {new} ({want.image})"
    if container.hash == want.hash:
        return
    versions = container.labels.get(LABEL_VERSION, ""), want.labels.get(LABEL_VERSION, "")
    why = [f"version {versions[0]} → {versions[1]}"] if versions[0] != versions[1] else []
    why += _keys(want.environment, container.environment)
    places = (("store", container.store, want.store), ("user", container.user, want.user))
    why += [f"{name}: {before} → {after}" for name, before, after in places if before != after]
    yield from why or ["settings of its container differ (limits, mounted files, labels)"]


def _keys(wanted: Mapping[str, str], there: Mapping[str, str]) -> Iterable[str]:
    for key, value in wanted.items():
        before = there.get(key)
        if before != value:
            name = key.removeprefix(CONF)
            change = f"{name}: {before if before is not None else 'not set'} → {value}"
            yield f"{name} changed" if SECRET_NAME.search(change) else change
    for key in there:
        if key.startswith(CONF) and key not in wanted:
            yield f"{key.removeprefix(CONF)} is not set any more"


def refusals(changes: Sequence[Change], *, remove: bool) -> list[str]:
    """Return the reasons why these changes cannot be made; empty if there are none.

    DLedger cannot change the number of members of a running group, and stores are not copied to another host.
    """
    found: list[str] = []
    for change in changes:
        if change.want is None or change.before is None:
            continue
        if change.act is Act.MOVE:
            found += _against_move(change.want, change.before, remove=remove)
        elif change.act is Act.RECREATE:
            found += _against_other_settings(change.want, change.before)
    for group in dict.fromkeys(change.group for change in changes if change.act is Act.MOVE):
        # An even number of NameServers has one without a controller.
        members = [
            change
            for change in changes
            if change.want and change.group == group and (group or _CONTROLLERS in change.want.config)
        ]
        empty = [change.service for change in members if change.act in (Act.CREATE, Act.MOVE)]
        if len(empty) * 2 > len(members):
            whose, what = (group, "its messages are") if group else ("the controllers", "what they know of masters is")
            found.append(
                f"{', '.join(empty)} would begin with empty stores: a majority of {whose}, which elects one of itself, "
                f"and {what} gone. Move one after the other"
            )
    return list(dict.fromkeys(found))


def _against_move(want: Desired, before: Container, *, remove: bool) -> Iterable[str]:
    if before.host == want.host:
        yield (
            f"{want.host}: {before.service} would be renamed to {want.service}: its volume has the old name, and would "
            "not be used any more"
        )
    elif not remove:
        yield f"{want.service} runs on {before.host} and is to run on {want.host} (--remove)"
    elif _mode(before) == CONTROLLER:
        yield f"{want.service} would leave {before.host}, and the controllers would go on listing it there"


def _against_other_settings(want: Desired, before: Container) -> Iterable[str]:
    if want.group:
        if before.user != want.user and before.store == want.store:
            yield (
                f"{want.service} runs as user {before.user}, which owns its store, but would run as {want.user}: "
                "add and remove groups only at the end of the list"
            )
        if (now := _mode(before)) != (then := _mode(want)):
            yield f"{want.group} is in {now} mode, and its stores cannot be read in {then} mode: make a new group"
    whose, key = (want.group, "dLegerPeers") if want.group else ("the group of controllers", _CONTROLLERS)
    # Each entry is id-host:port.
    old, new = ([entry for entry in each.config.get(key, "").split(";") if "-" in entry] for each in (before, want))
    members, wanted = ({entry.partition("-")[0] for entry in entries} for entries in (old, new))
    if old and members != wanted:
        yield (
            f"{whose} has the members {', '.join(sorted(members))}, and would have {', '.join(sorted(wanted))}: "
            "DLedger cannot change the members of a group"
        )
    elif before.status == "running" and [e.rpartition(":")[2] for e in old] != [e.rpartition(":")[2] for e in new]:
        yield (
            f"{whose} would get other Raft ports, and its members could not reach each other meanwhile: run `rmqkit "
            "down` on the specification first"
        )


def _mode(process: Process) -> str:
    found = recognize(process.config)
    return found[0].name if found else "an unknown"


def batches(
    changes: Sequence[Change],
    *,
    serving: Collection[str],
    leaders: Mapping[str, str],
    hosts: Sequence[str],
    ailing: Collection[tuple[str, str]] = (),
) -> list[Batch]:
    """Return the changes in the order in which they are made.

    1. NameServers, because Compose starts those of a host together with its brokers. Changes that interrupt nothing are
       made at once, the others one by one, and the one whose controller leads the others last.
    2. At once, brokers whose change interrupts nothing, and groups that do not serve now.
    3. Brokers of ``serving`` groups, one host at a time and never two replicas of a group together: followers first,
       the leader last (``leaders`` maps a group to its peer id, and "" to the NameServer whose controller leads).
    4. Removals.

    ``ailing`` are running processes that are not healthy, as (group, peer id), with an empty group for a NameServer.
    They come before healthy ones, because no healthy process may be stopped while another one is unhealthy. One that
    Docker calls unhealthy, too, is treated as if it did not run, unless it leads.
    """
    acts = [change for change in changes if change.act not in (Act.KEEP, Act.REMOVE)]
    down = set(ailing) - set(leaders.items())

    def serves(change: Change) -> bool:
        healthy = change.before is not None and change.before.up
        return (
            change.interrupts and (healthy or change.key not in down) and (not change.group or change.group in serving)
        )

    def stage(change: Change) -> int:
        if change.key in leaders.items():
            return 3
        if change.key in ailing:
            return 0
        # Only brokers that were changed reach a moved one, so the other followers come before it.
        return 2 if change.act is Act.MOVE else 1

    careful = sorted(filter(serves, acts), key=stage) if serving else []
    free = [change for change in acts if change not in careful]
    steps: dict[tuple[int, int, int], list[Change]] = {}
    replicas: Counter[tuple[int, str, str]] = Counter()
    for change in (change for change in careful if change.group):
        # Replicas of one group on the same host come one after the other.
        replicas[stage(change), change.host, change.group] += 1
        number = replicas[stage(change), change.host, change.group]
        steps.setdefault((stage(change), hosts.index(change.host), number), []).append(change)
    found = [
        Batch(tuple(change for change in free if not change.group)),
        *(Batch((change,), careful=True) for change in careful if not change.group),
        Batch(tuple(change for change in free if change.group)),
        *(Batch(tuple(steps[place]), careful=True) for place in sorted(steps)),
        Batch(tuple(change for change in changes if change.act is Act.REMOVE)),
    ]
    return [batch for batch in found if batch.changes]


@dataclass(frozen=True, slots=True)
class Standing:
    """The state before the first step of a deploy, and the changes in the order of ``batches``.

    ``leaders`` maps each group that serves to the peer id of its leader. ``ailing`` are running processes that are not
    healthy, as (group, peer id).
    """

    changes: tuple[Change, ...]
    batches: tuple[Batch, ...]
    leaders: Mapping[str, str]
    ailing: Collection[tuple[str, str]] = ()


@dataclass(frozen=True, slots=True)
class UpgradePlan:
    """An upgrade of a whole deployment to ``version``."""

    name: str
    version: str
    standing: Standing

    @property
    def before(self) -> tuple[str, ...]:
        """The versions that run now, without the new one."""
        found = dict.fromkeys(_version_of(change) for change in self.standing.changes if change.before)
        return tuple(version for version in found if version and version != self.version)

    @property
    def acts(self) -> tuple[Change, ...]:
        """The processes that are changed."""
        return tuple(change for batch in self.standing.batches for change in batch.changes)

    @property
    def mixes(self) -> tuple[Mixing, ...]:
        """Every pair of versions that run in one group during the upgrade."""
        old = dict.fromkeys(_version_of(c) for c in self.standing.changes if c.before and c.group)
        return tuple(mixing(each, self.version) for each in old if each and each != self.version)

    def lines(self) -> list[str]:
        """Return the plan for output: the steps, and what is known about mixing the versions."""
        if not self.acts:
            return [f"{self.name}: all {len(self.standing.changes)} processes run {self.version}"]
        now = " and ".join(self.before) or "another image of the same version"
        number = len(self.standing.changes)
        lines = [f"{self.name}: {now} → {self.version}: {len(self.acts)} of {number} processes, one host at a time"]
        width = len(str(len(self.standing.batches)))
        for place, batch in enumerate(self.standing.batches, 1):
            lines.append(f"  {place:>{width}}  {batch}{''.join(self._remarks(batch))}")
        return lines + [str(mix) for mix in self.mixes]

    def objections(self, *, replicas: Mapping[str, int], untried: bool, production: bool) -> list[str]:
        """Return the reasons against the upgrade; empty if there are none.

        ``replicas`` maps each group to its number of replicas.
        """
        found = []
        for change in self.standing.changes:
            if change.act in (Act.CREATE, Act.MOVE):
                found.append(
                    f"{change.service} does not run on {change.host}: before an upgrade, all processes must be in place"
                )
            others = [reason for reason in change.why if not reason.startswith(_OF_VERSION)]
            if change.act is Act.RECREATE and others:
                found.append(f"{change.service} would change otherwise, too: {'; '.join(others)}")
        stopped = dict.fromkeys(change.group for change in self.acts if change.group and change.interrupts)
        for group in stopped:
            if group not in self.standing.leaders:
                found.append(f"{group} has no working leader: an upgrade cannot keep it available")
            elif (members := replicas[group]) < 3:
                found.append(f"{group} has {members} replicas: without one of them it has no quorum")
        found += self._batches_that_are_not_understood()
        if production and not untried:
            found += [f"{mix}; use --untried to upgrade anyway" for mix in self.mixes if not mix.tried]
        return list(dict.fromkeys(found))

    def _remarks(self, batch: Batch) -> list[str]:
        found = []
        for change in batch.changes:
            if change.key in self.standing.ailing:
                found.append(f"; {change.service} is unhealthy, so it comes first")
            if not change.interrupts or change.key not in self.standing.leaders.items():
                continue
            running = _version_of(change)
            if supports_transfer(running) is False or supports_transfer(self.version) is False:
                who = running if supports_transfer(running) is False else self.version
                found.append(
                    f"; it leads {change.group}, and {who} does not support leadership transfer: about 10 s "
                    "without service"
                )
            else:
                found.append(f"; it leads {change.group}: another broker takes over first")
        return found

    def _batches_that_are_not_understood(self) -> list[str]:
        """DLedger 0.1 takes one entry per push. It would never store the batches of a leader with DLedger 0.2."""
        without = [each for each in (*self.before, self.version) if supports_transfer(each) is False]
        if not without or not self.mixes:
            return []
        before = [change.before for change in self.acts if change.before and change.before.group]
        keyed = [each.service for each in before if each.config.get(BATCH_PUSH, "").lower() == "true"]
        advice = f"brokers of {without[0]} take no batches: unset {BATCH_PUSH} first"
        return [f"{advice} ({', '.join(keyed)})"] if keyed else []


def _version_of(change: Change) -> str:
    """Return the version that runs now, from the container's label; empty without a container."""
    return change.before.labels.get(LABEL_VERSION, "") if change.before else ""


def way_back(plan: UpgradePlan, spec: str, known: Sequence[str] = (), engines: Sequence[str] = ()) -> str:
    """Return the command that restores the current version; empty if only the image changes.

    It uses the same ``engines`` and allows the same mix of versions. If several versions run now, it restores the one
    that the specification names (``known``).
    """
    before = next((each for each in plan.before if each in known), plan.before[0] if plan.before else "")
    if not before:
        return ""
    words = ["rmqkit", "upgrade", spec, "--version", before]
    words += [word for engine in engines for word in ("--engine", engine)]
    return shlex.join(words + (["--untried"] if any(not mix.tried for mix in plan.mixes) else []))

"""All faults by name, and schedules of faults: generated from a seed, or read from JSON."""

from __future__ import annotations

import json
import math
import reprlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from difflib import get_close_matches
from itertools import groupby
from pathlib import Path
from random import Random
from types import ModuleType
from typing import Any, Final, cast

from rmqkit.cluster.cluster import Cluster
from rmqkit.errors import FaultError, ImpossibleScheduleError, NotFoundError, UsageError
from rmqkit.faults import disk_clock, message, network, pods, process, upgrade
from rmqkit.faults.fault import ALL_GROUPS, HOST, ROLES, Fault, PeerFault, hosts_of
from rmqkit.faults.injection import check_quorum

_SEED_ORDER: Final = (
    "kill stop restart pause power-cut isolate minority-partition ring cut-link cut-nameserver cut-clients "
    "packet-loss slow-network latency damage disk-full slow-disk clock-skew rolling-restart transfer "
    "nameserver-kill nameserver-pause"
)
"""The schedule of a seed depends on the order of the faults. A new fault needs no entry here: it comes after these."""


def _find_faults(*modules: ModuleType, first: str = "") -> dict[str, Any]:
    found = {
        item.kind: item
        for module in modules
        for item in vars(module).values()
        if isinstance(item, type) and issubclass(item, Fault) and "kind" in vars(item)
    }
    return {kind: found[kind] for kind in (*first.split(), *found)}


FAULTS: Final[Mapping[str, type[Fault]]] = _find_faults(process, network, disk_clock, first=_SEED_ORDER)
"""Every cluster fault by its kind: the classes in ``process``, ``network`` and ``disk_clock`` that set ``kind``."""
MESSAGE_FAULTS: Final[Mapping[str, type[message.MessageFault]]] = _find_faults(message)
POD_FAULTS: Final[Mapping[str, type[Fault]]] = _find_faults(pods)
"""These need Kubernetes and further permissions, so ``all`` does not include them."""
_REPLACEMENTS: Final = _find_faults(upgrade)
"""These are never reverted, so only a schedule can name them."""
ALIASES: Final = {"partition": network.Isolate.kind}
ALL_FAULTS: Final = "all"
NAMES: Final = (*sorted({*FAULTS, *MESSAGE_FAULTS, *POD_FAULTS, *ALIASES}),)

FORMAT: Final = 1
STEP_KEYS: Final = ("fault", "gap_s", "hold_s", "failover", "allow_quorum_loss")
"""The keys of a step in JSON. All other keys are fields of its fault."""
EXAMPLE: Final = 'for example {"steps": [{"fault": "kill", "target": "leader", "gap_s": 5, "hold_s": 10}]}'


# -- Faults by name


def parse_kind(name: str) -> type[Fault]:
    """Return the class of a fault by name. Raises UsageError, which suggests the most similar name."""
    if name not in NAMES:
        matches = get_close_matches(name, NAMES, n=1, cutoff=0.8)
        suggestion = f"did you mean {matches[0]}? " if matches else ""
        raise UsageError(f"there is no fault {name!r}", hint=f"{suggestion}faults: {', '.join(NAMES)}")
    return MESSAGE_FAULTS.get(name) or POD_FAULTS.get(name) or FAULTS[ALIASES.get(name, name)]


def parse_kinds(names: str | Iterable[type[Fault] | str]) -> Sequence[type[Fault]]:
    """Return the faults of a list such as "kill,pause", without duplicates; "all" stands for every fault.

    Raises UsageError for an unknown name, or if there is none.
    """
    kinds: dict[type[Fault], None] = {}
    for name in _split(names) if isinstance(names, str) else names:
        if name == ALL_FAULTS:
            kinds |= dict.fromkeys(FAULTS.values())
        else:
            kinds[name if isinstance(name, type) else parse_kind(name)] = None
    if not kinds:
        raise UsageError("no fault is named", hint=f"faults: {', '.join(NAMES)}; or all")
    return list(kinds)


def create_fault(kind: str, /, **values: object) -> Fault:
    """Create a fault from plain values, as a schedule has them.

    Raises UsageError for an unknown kind or field, and for a value whose type differs from the default's.
    """
    return _create(parse_kind(kind), values)


def _create(fault: type[Fault], values: Mapping[str, object]) -> Fault:
    kind, defaults = fault.kind, _defaults(fault)
    unknown = sorted(set(values) - set(defaults))
    if unknown:
        raise UsageError(
            f"fault {kind!r} has no field {', '.join(map(repr, unknown))}",
            hint=f"fields: {', '.join(defaults) or 'none'}; a schedule step also has {', '.join(STEP_KEYS[1:])}",
        )
    _check_types(f"fault {kind!r}", values, defaults)
    return fault(**values)


def _check_types(owner: str, values: Mapping[str, object], defaults: Mapping[str, Any]) -> None:
    for name, value in values.items():
        default = defaults[name]
        expected = str if default is None else type(default)
        allowed = (int, float) if expected is float else (expected,)
        if type(value) not in allowed and not (value is None and default is None):
            raise UsageError(
                f"{name}={reprlib.repr(value)} of {owner} is not of type {expected.__name__}",
                hint=f"for example {name}={default!r}",
            )
        if isinstance(value, int | float) and not abs(value) < 2**64:
            raise UsageError(
                f"{name}={reprlib.repr(value)} of {owner} is out of range", hint=f"for example {name}={default!r}"
            )


def changed_fields(fault: Fault) -> dict[str, Any]:
    """Return the parameters of :func:`create_fault` for this fault: all fields that differ from their defaults."""
    defaults = _defaults(type(fault))
    values = {name: getattr(fault, name) for name in defaults}
    return {name: value for name, value in values.items() if value != defaults[name]}


def _defaults(kind: type) -> dict[str, Any]:
    return {field.name: field.default for field in fields(kind)}


def _split(text: str) -> list[str]:
    return [name.strip() for name in text.split(",") if name.strip()]


# -- Schedules


@dataclass(frozen=True, slots=True)
class Step:
    """Leave the cluster alone for ``gap_s`` seconds, then inject ``fault`` for ``hold_s`` seconds.

    With ``failover`` the ``hold_s`` seconds start when a new leader has acknowledged a message.
    """

    fault: Fault
    gap_s: float = 5.0
    hold_s: float = 10.0
    failover: bool = False
    allow_quorum_loss: bool = False

    def __post_init__(self) -> None:
        if not isinstance(self.fault, Fault):
            raise UsageError(
                f"fault={self.fault!r} of a step is not a fault", hint='for example Kill(), or create_fault("kill")'
            )
        if self.failover and isinstance(self.fault, message.MessageFault):
            raise UsageError(f"{self.fault.kind} causes no failover", hint="leave failover out")
        for name, value in (("gap_s", self.gap_s), ("hold_s", self.hold_s)):
            if not 0 <= value < 1e6:
                what = f"{name}={reprlib.repr(value)} of {self.fault} is not a number of seconds"
                raise UsageError(what, hint="use 0 or more, and less than 1000000")

    def __str__(self) -> str:
        before = f"after {self.gap_s:g} s: " if self.gap_s else ""
        if isinstance(self.fault, upgrade.Upgrade):
            return f"{before}{self.fault}"
        holds = ["until a new leader serves"] if self.failover else []
        holds += [f"for {self.hold_s:g} s"] if self.hold_s or not self.failover else []
        allowed = ", even without a quorum" if self.allow_quorum_loss else ""
        return f"{before}{self.fault}, {' and then '.join(holds)}{allowed}"

    def as_dict(self) -> dict[str, Any]:
        flags = {name: True for name in ("failover", "allow_quorum_loss") if getattr(self, name)}
        return {
            "fault": self.fault.kind,
            **changed_fields(self.fault),
            "gap_s": self.gap_s,
            "hold_s": self.hold_s,
            **flags,
        }

    def in_group(self, group: str) -> Step:
        """Return this step for ``group``, unless it says what it hits."""
        is_placed = getattr(self.fault, "group", None) or getattr(self.fault, "target", "").startswith(HOST)
        return self if is_placed else replace(self, fault=_with_group(self.fault, group))

    def narrower(self, groups: Sequence[str]) -> list[Step]:
        """Return variants that hit fewer of a cluster's ``groups``, or the brokers of a host without its NameServer."""
        if not isinstance(fault := self.fault, PeerFault) or not (fault.group or fault.target.startswith(HOST)):
            return []
        hit = groups if fault.group is None or fault.group == ALL_GROUPS else fault.group.split(",")
        fewer = [*hit, *(",".join(name for name in hit if name != spared) for spared in hit)] if len(hit) > 1 else []
        fewer += [] if fault.group else [ALL_GROUPS]
        return [replace(self, fault=replace(fault, group=group)) for group in dict.fromkeys(fewer)]

    def unsupported_reason(self, cluster: Cluster) -> str:
        """Return why this step is not possible on the cluster in its present state; "" if it is.

        Raises NotFoundError for an unknown name.
        """
        auto_revert_s = getattr(self.fault, "auto_revert_s", math.inf)
        if self.hold_s >= auto_revert_s:
            return (
                f"hold_s is {self.hold_s:g}, but the fault ends by itself after {auto_revert_s:g} s; "
                "set a longer auto_revert_s"
            )
        if reason := unsupported_in_run(self.fault, cluster):
            return reason
        try:
            targets = self.fault.targets(cluster)
            for peers in self.fault.out_of_service(targets):
                check_quorum(cluster, peers, allow_quorum_loss=self.allow_quorum_loss)
        except NotFoundError:
            raise
        except (FaultError, UsageError) as error:
            return error.what
        return ""


@dataclass(frozen=True, slots=True)
class Schedule:
    """Faults that are injected one after the other. ``seed`` is None unless the schedule was generated.

    After the last step, the traffic goes on for ``quiet_s`` seconds. A control run has only that time, and no step.
    """

    steps: tuple[Step, ...]
    seed: int | None = None
    quiet_s: float = 0.0

    def __post_init__(self) -> None:
        if type(self.quiet_s) not in (int, float) or not 0 <= self.quiet_s < 1e6:
            raise UsageError(f"quiet_s={reprlib.repr(self.quiet_s)} is not a number of seconds", hint="for example 30")
        if not self.steps and not self.quiet_s:
            raise UsageError("a schedule without a step tests nothing", hint="add at least one step")

    @classmethod
    def random(
        cls,
        seed: int,
        *,
        duration_s: float,
        kinds: Sequence[type[Fault] | str],
        group: str | None = None,
        gap_s: tuple[float, float] = (3.0, 8.0),
        hold_s: tuple[float, float] = (5.0, 15.0),
    ) -> Schedule:
        """Choose random faults of ``kinds`` until their gaps and holds fill ``duration_s`` seconds; at least one.

        The time that the cluster needs to recover is not included. Each kind is used once before any is repeated.
        ``kinds`` are classes, or names as in ``--faults``. ``group`` is for faults of peers if the cluster has several
        groups. Raises UsageError if ``kinds`` is empty.
        """
        if not 0 < duration_s < float("inf"):
            raise UsageError(f"duration_s={duration_s} is not positive", hint="for example 60")
        choices = parse_kinds(kinds)
        rng = Random(seed)
        steps: list[Step] = []
        bag: list[type[Fault]] = []
        total_s = 0.0
        while True:
            bag = bag or rng.sample(choices, len(choices))
            fault = _with_group(bag.pop().random(rng), group)
            step = Step(fault, round(rng.uniform(*gap_s), 1), round(rng.uniform(*hold_s), 1))
            total_s += step.gap_s + step.hold_s
            if steps and total_s > duration_s:
                return cls(tuple(steps), seed)
            steps.append(step)

    @property
    def has_message_fault(self) -> bool:
        """Whether the traffic must go through an interceptor."""
        return any(isinstance(step.fault, message.MessageFault) for step in self.steps)

    def check(self, cluster: Cluster) -> None:
        """Raise FaultError with every step that is not possible on this cluster, before any is injected.

        Raises NotFoundError for an unknown name. The cluster must be healthy, because its leaders are looked up.
        """
        problems = []
        for number, step in enumerate(self.steps, 1):
            try:
                reason = step.unsupported_reason(cluster)
            except NotFoundError as error:
                what = f"step {number} of the schedule, {step.fault}: {error.what}"
                raise NotFoundError(what, hint=error.hint, details=error.details) from error
            if reason:
                problems.append(f"step {number}, {step.fault}: {reason}")
        if problems:
            raise ImpossibleScheduleError(
                f"{len(problems)} of {len(self.steps)} steps of the schedule are not possible on this cluster",
                details=problems,
                hint="remove them; if losing the quorum is intended, set allow_quorum_loss in the step",
            )

    def check_affects(self, cluster: Cluster, group: str) -> None:
        """Raise UsageError if no step affects ``group``, which receives the traffic: the run would test nothing."""
        if not self.has_message_fault and not any(group in step.fault.groups(cluster) for step in self.steps):
            raise UsageError(
                f"no step of the schedule affects {group}, which receives the traffic: nothing would be tested",
                hint="name that group in a step's target, or send the traffic to another group (--group)",
            )

    def lines(self) -> list[str]:
        """Return the steps as text, with one line for equal steps in a row."""
        lines, first = [], 1
        for step, repeats in groupby(self.steps):
            last = first + len(list(repeats)) - 1
            lines.append(f"{first}. {step}" if first == last else f"{first}. to {last}., each {step}")
            first = last + 1
        return lines

    def as_dict(self) -> dict[str, Any]:
        quiet = {"quiet_s": self.quiet_s} if self.quiet_s else {}
        return {"format": FORMAT, "seed": self.seed, "steps": [step.as_dict() for step in self.steps], **quiet}

    def to_json(self) -> str:
        """Return the schedule as JSON, which :meth:`parse` reads."""
        return json.dumps(self.as_dict(), indent=2) + "\n"

    @classmethod
    def parse(cls, text: str, *, where: str = "the schedule") -> Schedule:
        """Read a schedule from JSON. Raises UsageError, which names the invalid step."""
        try:
            data = json.loads(text)
        except (ValueError, RecursionError) as error:
            raise UsageError(f"{where} is not JSON: {error}", hint=EXAMPLE) from error
        if not isinstance(data, dict) or not isinstance(data.get("steps"), list):
            raise UsageError(f"{where} has no list of steps", hint=EXAMPLE)
        if data.get("format", FORMAT) != FORMAT:
            raise UsageError(f"{where} uses format {data['format']!r}; this release reads format {FORMAT}")
        unknown = sorted(set(data) - {"format", "seed", "steps", "quiet_s"})
        if unknown:
            raise UsageError(f"{where} has unknown keys: {', '.join(map(repr, unknown))}", hint=EXAMPLE)
        seed = data.get("seed")
        if seed is not None and type(seed) is not int:
            raise UsageError(f"{where}: seed {seed!r} is not a whole number", hint="leave it out")
        steps = (_parse_step(step, f"{where}, step {number}") for number, step in enumerate(data["steps"], 1))
        return cls(tuple(steps), seed, data.get("quiet_s", 0.0))


def read_schedule(path: Path) -> Schedule:
    """Read a schedule from a JSON file. Raises UsageError."""
    try:
        text = path.read_text(encoding="utf-8")
    except (OSError, UnicodeDecodeError) as error:
        raise UsageError(f"{path} cannot be read: {error}", hint="see docs/faults.md for a schedule") from error
    return Schedule.parse(text, where=str(path))


def random_schedule(
    cluster: Cluster,
    seed: int,
    *,
    duration_s: float,
    kinds: Sequence[type[Fault]],
    group: str | None = None,
    scopes: Sequence[str] = ("group",),
) -> Schedule:
    """Return :meth:`Schedule.random` for this cluster, adapted if its master is never replaced.

    The faults take turns with the ``scopes`` that they support (:attr:`PeerFault.scopes`). Otherwise, they hit
    ``group``, by default a random one.
    A fault that was drawn too short to count is held for its :meth:`Fault.min_duration_s`, beyond ``duration_s``.
    """
    peer_set, rng = cluster.peer_set, Random(f"{seed}/scope")

    def place(number: int, step: Step) -> Step:
        fault, scope = step.fault, scopes[number % len(scopes)]
        if isinstance(fault, PeerFault) and scope in fault.scopes:
            if scope == "host":
                host = f"{HOST}{rng.randrange(len(hosts_of(cluster)))}"
                return replace(step, fault=replace(fault, target=host, group=group))
            if scope == "groups":
                return step.in_group(ALL_GROUPS)
        return step.in_group(group or rng.choice(peer_set.groups)) if len(peer_set.groups) > 1 else step

    schedule = Schedule.random(seed, duration_s=duration_s, kinds=kinds)
    placed = (place(number, step) for number, step in enumerate(schedule.steps))
    held = (replace(step, hold_s=max(step.hold_s, step.fault.min_duration_s(cluster))) for step in placed)
    schedule = replace(schedule, steps=tuple(held))
    if not peer_set.replication.no_election_reason:
        return schedule
    alone = len(peer_set.of(group or peer_set.groups[0])) == 1

    def adapt(step: Step) -> Step:
        fault = step.fault
        if alone and isinstance(fault, PeerFault) and not fault.target.startswith(HOST):
            fault = replace(fault, target="leader")
        return replace(step, fault=fault, allow_quorum_loss=not isinstance(fault, message.MessageFault))

    return replace(schedule, steps=tuple(map(adapt, schedule.steps)))


def split_supported(
    cluster: Cluster, kinds: Iterable[type[Fault]], seed: int = 0, *, group: str | None = None, messages: float = 0
) -> tuple[list[type[Fault]], list[str]]:
    """Return the kinds that this cluster supports in a run of so many messages, and a line for each of the others."""

    def unsupported_reason(kind: type[Fault]) -> str:
        if reason := unsupported_in_run(_with_group(kind.random(Random(0)), cluster.peer_set.groups[0]), cluster):
            return reason
        if kind is disk_clock.DiskFull and messages > disk_clock.MAX_MESSAGES_KEPT:
            return (
                "brokers delete old messages when a disk is full, and may keep only the last "
                f"{disk_clock.MAX_MESSAGES_KEPT} of about {messages:.0f}; use a shorter --duration or a lower --rate"
            )
        if cluster.peer_set.replication.no_election_reason:  # some faults need two or three brokers
            step = random_schedule(cluster, seed, duration_s=1, kinds=[kind], group=group).steps[0]
            return step.unsupported_reason(cluster)
        return ""

    reasons = {kind: unsupported_reason(kind) for kind in kinds}
    left_out = [f"{kind.kind} is left out: {reason}" for kind, reason in reasons.items() if reason]
    return [kind for kind, reason in reasons.items() if not reason], left_out


def unsupported_in_run(fault: Fault, cluster: Cluster) -> str:
    """Like :meth:`Fault.unsupported_reason`, but before a run, which starts the interceptor for its message faults."""
    return "" if isinstance(fault, message.MessageFault) else fault.unsupported_reason(cluster)


def _with_group(fault: Fault, group: str | None) -> Fault:
    if group is None or "group" not in _defaults(type(fault)):
        return fault
    return cast("Fault", replace(cast("Any", fault), group=group))


def _parse_step(data: Any, where: str) -> Step:
    if not isinstance(data, dict) or not isinstance(data.get("fault"), str):
        raise UsageError(f"{where} names no fault", hint=EXAMPLE)
    kind: str = data["fault"]
    options = {name: data[name] for name in STEP_KEYS[1:] if name in data}
    values = {name: value for name, value in data.items() if name not in STEP_KEYS}
    try:
        _check_types("a step", options, _defaults(Step))
        return Step(_create(_REPLACEMENTS.get(kind) or parse_kind(kind), values), **options)
    except UsageError as error:
        raise UsageError(f"{where}: {error.what}", hint=error.hint, details=error.details) from error


# -- One step by name, for example "leader-kill"


def parse_step_names(text: str) -> tuple[str, ...]:
    """Return the names of a list for :func:`named_step`, without duplicates; "all" stands for every fault.

    Raises UsageError for an unknown name.
    """
    names = [kind for name in _split(text) for kind in (FAULTS if name == ALL_FAULTS else [name])]
    if not names:
        raise UsageError("no fault is named", hint="for example leader-kill,pause,partition; or all")
    for name in names:
        named_step(name)
    return tuple(dict.fromkeys(names))


def named_step(name: str, *, gap_s: float = 5.0, hold_s: float = 10.0) -> Step:
    """Return the step for a name: a kind of fault, optionally prefixed with the role of its target.

    ``majority-`` and ``all-`` allow the loss of the quorum. ``leaders-`` hits the leader of every group, and
    ``host-`` the first host. Raises UsageError for an unknown name.
    """
    role, _, rest = name.partition("-")
    roles = {item: {"target": item} for item in ROLES}
    roles |= {"leaders": {"target": "leader", "group": ALL_GROUPS}, "host": {"target": f"{HOST}0"}}
    kind, target = (rest, roles[role]) if role in roles and rest in NAMES else (name, {})
    if kind not in NAMES:
        choices = f"{', '.join(NAMES)}; optionally prefixed with {', '.join(roles)}, as in leader-kill"
        raise UsageError(f"there is no fault {name!r}", hint=f"faults: {choices}")
    if target and not issubclass(parse_kind(kind), PeerFault):
        raise UsageError(f"fault {name!r}: {kind} does not target peers", hint=f"remove the prefix {role}-")
    allow_quorum_loss = bool(target) and role in ("majority", "all")
    # Nothing would look at the default damage.
    options = {"part": "log", "restart": True} if kind == disk_clock.Damage.kind else {}
    return Step(
        create_fault(kind, **target, **options), gap_s=gap_s, hold_s=hold_s, allow_quorum_loss=allow_quorum_loss
    )

"""Schedules of faults: generated from a seed, or read from JSON."""

import json
import math
import reprlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from pathlib import Path
from random import Random
from typing import Any, Final, cast

from rmqkit.cluster.cluster import Cluster
from rmqkit.errors import FaultError, NotFoundError, NotSupportedError, UsageError
from rmqkit.faults import disk_clock
from rmqkit.faults.fault import ALL_GROUPS, HOST, Fault, PeerFault, hosts_of
from rmqkit.faults.injection import check_quorum
from rmqkit.faults.registry import FaultChoice, UnderTest, create_fault, parse_faults
from rmqkit.fields import changed_fields, defaults_of, read_fields
from rmqkit.user_files import DATA_MB, parse_json, read_text

FORMAT: Final = 1
STEP_KEYS: Final = ("fault", "gap_s", "hold_s", "failover", "allow_quorum_loss")
"""The keys of a step in JSON. All other keys are fields of its fault."""
EXAMPLE: Final = 'for example {"steps": [{"fault": "kill", "target": "leader", "gap_s": 5, "hold_s": 10}]}'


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
        if self.failover and self.fault.needs_interceptor:
            raise UsageError(f"{self.fault.kind} causes no failover", hint="leave failover out")
        for name, value in (("gap_s", self.gap_s), ("hold_s", self.hold_s)):
            if not 0 <= value < 1e6:
                what = f"{name}={reprlib.repr(value)} of {self.fault} is not a number of seconds"
                raise UsageError(what, hint="use 0 or more, and less than 1000000")

    def __str__(self) -> str:
        before = f"after {self.gap_s:g} s: " if self.gap_s else ""
        hold = f"for {self.hold_s:g} s"
        if self.failover:
            hold = f"and wait {self.hold_s:g} s after the election" if self.hold_s else "and wait for a new leader"
        allowed = ", even without a quorum" if self.allow_quorum_loss else ""
        return f"{before}{self.fault}, {hold}{allowed}"

    def as_dict(self) -> dict[str, Any]:
        flags = {name: True for name in ("failover", "allow_quorum_loss") if getattr(self, name)}
        values = {**changed_fields(self.fault), "gap_s": self.gap_s, "hold_s": self.hold_s}
        return {"fault": self.fault.kind, **_whole_numbers(values), **flags}

    def in_group(self, group: str) -> Step:
        """Return this step for ``group``, unless it says what it hits."""
        target = getattr(self.fault, "target", "")
        is_placed = getattr(self.fault, "group", None) or target.startswith(HOST) or "/" in target
        return self if is_placed else replace(self, fault=_with_group(self.fault, group))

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
        if reason := self.fault.unsupported_reason(cluster):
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
        if not 0 <= self.quiet_s < 1e6:
            raise UsageError(f"quiet_s={reprlib.repr(self.quiet_s)} is not a number of seconds", hint="for example 30")
        if not self.steps and not self.quiet_s:
            raise UsageError("a schedule without a step tests nothing", hint="add at least one step")

    @classmethod
    def random(cls, seed: int, *, duration_s: float, faults: str | Sequence[FaultChoice]) -> Schedule:
        """Choose from ``faults`` at random until their gaps and holds fill ``duration_s`` seconds; at least one.

        The time that the cluster needs to recover is not included. Each kind is used once before any is repeated.
        ``faults`` is a list as in ``--faults``. Raises UsageError if the list is empty or invalid.
        """
        if not 0 < duration_s < float("inf"):
            raise UsageError(f"duration_s={duration_s} is not positive", hint="for example 60")
        choices = parse_faults(faults, UnderTest.CLUSTER) if isinstance(faults, str) else faults
        if not choices:
            raise UsageError("no fault is named", hint="for example kill,pause")
        rng = Random(seed)
        steps: list[Step] = []
        bag: list[FaultChoice] = []
        total_s = 0.0
        while True:
            if not bag:
                bag = rng.sample(choices, len(choices))
            choice = bag.pop()
            step = Step(choice.random(rng), gap_s=round(rng.uniform(3, 8), 1), hold_s=round(rng.uniform(5, 15), 1))
            if choice.hold_s is not None:
                step = replace(step, hold_s=choice.hold_s)
            total_s += step.gap_s + step.hold_s
            if steps and total_s > duration_s:
                return cls(tuple(steps), seed)
            steps.append(step)

    @property
    def has_message_fault(self) -> bool:
        """Whether the traffic must go through an interceptor."""
        return any(step.fault.needs_interceptor for step in self.steps)

    def check(self, cluster: Cluster) -> None:
        """Raise NotSupportedError with every step that is not possible on this cluster, before any is injected.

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
            raise NotSupportedError(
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
        lines = []
        first = 1
        for step, repeats in groupby(self.steps):
            last = first + len(list(repeats)) - 1
            lines.append(f"{first}. {step}" if first == last else f"{first}. to {last}., each {step}")
            first = last + 1
        return lines

    def as_dict(self) -> dict[str, Any]:
        quiet = _whole_numbers({"quiet_s": self.quiet_s}) if self.quiet_s else {}
        return {"format": FORMAT, "seed": self.seed, "steps": [step.as_dict() for step in self.steps], **quiet}

    def to_json(self) -> str:
        """Return the schedule as JSON, which :meth:`parse` reads."""
        return json.dumps(self.as_dict(), indent=2) + "\n"

    @classmethod
    def parse(cls, text: str, *, where: str = "the schedule") -> Schedule:
        """Read a schedule from JSON. Raises UsageError, which names the invalid step."""
        try:
            data = parse_json(text)
        except ValueError as error:
            raise UsageError(f"{where} is not JSON: {error}", hint=EXAMPLE) from error
        if not isinstance(data, dict) or not isinstance(data.get("steps"), list):
            raise UsageError(f"{where} has no list of steps", hint=EXAMPLE)
        if data.get("format", FORMAT) != FORMAT:
            raise UsageError(f"{where} uses format {data['format']!r}; this release reads format {FORMAT}")
        options = {name: value for name, value in data.items() if name not in ("format", "steps")}
        steps = (_parse_step(step, f"{where}, step {number}") for number, step in enumerate(data["steps"], 1))
        return cls(tuple(steps), **read_fields(cls, options, owner=where, exclude=("steps",)))


def read_schedule(path: Path) -> Schedule:
    """Read a schedule from a JSON file. Raises UsageError."""
    text = read_text(path, limit_mb=DATA_MB, hint="see docs/chaos.md for a schedule")
    return Schedule.parse(text, where=str(path))


def random_schedule(
    cluster: Cluster,
    seed: int,
    *,
    duration_s: float,
    faults: str | Sequence[FaultChoice],
    group: str | None = None,
    scopes: Sequence[str] = ("group",),
) -> Schedule:
    """Return :meth:`Schedule.random` for this cluster, adapted if its master is never replaced.

    The faults take turns with the ``scopes`` that they support (:attr:`PeerFault.scopes`). Otherwise, they hit
    ``group``, by default a random one.
    A fault that was drawn too short to count is held for its :meth:`Fault.min_duration_s`, beyond ``duration_s``.
    """
    peer_set = cluster.peer_set
    rng = Random(f"{seed}/scope")

    def place(number: int, step: Step) -> Step:
        fault = step.fault
        scope = scopes[number % len(scopes)]
        if isinstance(fault, PeerFault) and scope in fault.scopes:
            if scope == "host":
                host = f"{HOST}{rng.randrange(len(hosts_of(cluster)))}"
                return replace(step, fault=replace(fault, target=host, group=group))
            if scope == "groups":
                return step.in_group(ALL_GROUPS)
        if len(peer_set.groups) == 1:
            return step
        return step.in_group(group or rng.choice(peer_set.groups))

    schedule = Schedule.random(seed, duration_s=duration_s, faults=faults)
    placed = (place(number, step) for number, step in enumerate(schedule.steps))
    held = (replace(step, hold_s=max(step.hold_s, step.fault.min_duration_s(cluster))) for step in placed)
    schedule = replace(schedule, steps=tuple(held))
    if not peer_set.replication.no_election_reason:
        return schedule
    alone = len(peer_set.of(group or peer_set.groups[0])) == 1

    def adapt(step: Step) -> Step:
        fault = step.fault
        if alone and isinstance(fault, PeerFault) and not fault.target.startswith(HOST):
            prefix, slash, _ = fault.target.rpartition("/")
            fault = replace(fault, target=f"{prefix}{slash}leader")
        return replace(step, fault=fault, allow_quorum_loss=not fault.needs_interceptor)

    return replace(schedule, steps=tuple(map(adapt, schedule.steps)))


def split_supported(
    cluster: Cluster, choices: Iterable[FaultChoice], seed: int = 0, *, group: str | None = None, messages: float = 0
) -> tuple[list[FaultChoice], list[str]]:
    """Return the faults that this cluster supports in a run of so many messages, and a line for each other one."""

    def unsupported_reason(choice: FaultChoice) -> str:
        sample = Step(choice.random(Random(0))).in_group(cluster.peer_set.groups[0]).fault
        if reason := sample.unsupported_reason(cluster):
            return reason
        if choice.kind is disk_clock.DiskFull and messages > disk_clock.MAX_MESSAGES_KEPT:
            return (
                "brokers delete old messages when a disk is full, and may keep only the last "
                f"{disk_clock.MAX_MESSAGES_KEPT} of about {messages:.0f}; use a shorter --duration or a lower --rate"
            )
        if cluster.peer_set.replication.no_election_reason:  # some faults need two or three brokers
            step = random_schedule(cluster, seed, duration_s=1, faults=[choice], group=group).steps[0]
            return step.unsupported_reason(cluster)
        return ""

    supported = []
    left_out = []
    for choice in choices:
        reason = unsupported_reason(choice)
        if reason:
            left_out.append(f"{choice.name} is left out: {reason}")
        else:
            supported.append(choice)
    return supported, left_out


def _with_group(fault: Fault, group: str | None) -> Fault:
    if group is None or "group" not in defaults_of(type(fault)):
        return fault
    return cast("Fault", replace(cast("Any", fault), group=group))


def _whole_numbers(values: dict[str, Any]) -> dict[str, Any]:
    """Replace numbers such as 30.0 with 30, so that equal schedules have the same text."""
    return {
        name: int(value) if isinstance(value, float) and value.is_integer() else value for name, value in values.items()
    }


def _parse_step(data: Any, where: str) -> Step:
    if not isinstance(data, dict) or not isinstance(data.get("fault"), str):
        raise UsageError(f"{where} names no fault", hint=EXAMPLE)
    options = {name: data[name] for name in STEP_KEYS[1:] if name in data}
    values = {name: value for name, value in data.items() if name not in STEP_KEYS}
    try:
        fault = create_fault(data["fault"], **values)
        return Step(fault, **read_fields(Step, options, owner="a step", exclude=("fault",)))
    except UsageError as error:
        raise UsageError(f"{where}: {error.what}", hint=error.hint, details=error.details) from error

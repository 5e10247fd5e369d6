"""``drill``, ``chaos`` and ``replay``: break a cluster under traffic, and judge what it did to the messages."""

from __future__ import annotations

import math
import secrets
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from types import MappingProxyType
from typing import Annotated, Any, Final

import typer

from rmqkit import scenario
from rmqkit.artifacts.collect import SCHEDULE, SPEC
from rmqkit.artifacts.run_folder import SavedRun, load
from rmqkit.checks import Verdict
from rmqkit.cli.options import (
    AsJson,
    BackendName,
    HistoryFile,
    MaxOutage,
    ReportFolder,
    RunOptions,
    Timeout,
    Verbose,
    broker_keys,
    check_max_outage,
    check_new,
    duration,
    settings,
)
from rmqkit.cli.output import detail_lines, result_lines, say, show_json, show_text, steps
from rmqkit.cli.recording import RunReport, export_history
from rmqkit.cli.target import backend_of, own_cluster
from rmqkit.cluster.backends.backend import Feature
from rmqkit.cluster.backends.choice import build_if_missing
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.ownership import reserve_block, sigterm_as_exception
from rmqkit.errors import FaultError, SpecError, UsageError
from rmqkit.faults import Fault, Schedule
from rmqkit.faults.disk_clock import MESSAGES_KEPT, DiskFull
from rmqkit.faults.fault import PeerFault
from rmqkit.faults.schedule import Step as ScheduleStep
from rmqkit.faults.schedule import parse_kinds, split_supported
from rmqkit.history import History
from rmqkit.scenario import DrillPlan, RunResult
from rmqkit.settings import DEFAULT_ACKED, DEFAULT_MODE, DEFAULT_VERSION, Settings
from rmqkit.spec.layout import MASTER_SLAVE, SINGLE
from rmqkit.spec.rules import check_mode
from rmqkit.spec.spec import ClusterSpec
from rmqkit.spec.timing import STOCK, describe_timing

Step = Callable[[str], None]
DEFAULT_SECONDS: Final = 60.0
DEFAULT_FAULTS: Final = "kill,stop,restart,pause"


# ---- drill -----------------------------------------------------------------------------------------------------------


def drill(
    *,
    options: RunOptions,
    acked: Annotated[
        int, typer.Option(help="messages that must be acknowledged before the leader is killed, and again afterwards")
    ] = DEFAULT_ACKED,
) -> int:
    """Sends messages while the leader is killed, then reads every replica. With --run it uses a cluster that is already
    running. Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE.
    """
    if acked < 1:
        raise UsageError("--acked must be positive", hint="for example --acked 200")
    if options.run is None and (mode := settings(mode=options.mode).mode) in {MASTER_SLAVE, SINGLE}:
        raise UsageError(
            f"a drill needs an election, and there is none in the mode {mode}",
            hint=f"break such a cluster with `rmqkit chaos --mode {mode}`",
        )
    return _run(options, _Source(), command="drill", acked=acked)


# ---- chaos -----------------------------------------------------------------------------------------------------------


def chaos(
    *,
    seed: Annotated[int | None, typer.Option(help="repeat the faults of this seed (default: a new seed)")] = None,
    duration: Annotated[
        float | None,
        typer.Option(parser=duration, help="time for faults and the pauses between them, such as 10m (default 60s)"),
    ] = None,
    faults: Annotated[
        str | None,
        typer.Option(help=f"faults to choose from, or all (default {DEFAULT_FAULTS}); see docs/faults.md"),
    ] = None,
    schedule: Annotated[Path | None, typer.Option(help="inject the faults of this JSON file instead")] = None,
    options: RunOptions,
) -> int:
    """Sends messages while it injects one random fault after the other, then reads every
    replica. The same --seed gives the same faults. Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE.
    """
    return _run(options, _source(seed=seed, duration_s=duration, faults=faults, schedule=schedule), command="chaos")


def _run(
    options: RunOptions,
    source: _Source,
    *,
    command: str,
    acked: int = DEFAULT_ACKED,
    spec: ClusterSpec | None = None,
    again: str = "",
) -> int:
    """``spec`` describes the new cluster, if it is not the usual one. ``again`` is the command for a repetition."""
    chosen = _check_options(options)
    if acked / options.rate > chosen.timeout_s / 2:
        raise UsageError(
            f"{acked} messages at --rate {options.rate:g} take {acked / options.rate:.0f} s; a wait ends after "
            f"{chosen.timeout_s:g} s",
            hint="send faster, or allow more time with --timeout",
        )
    step, history = steps(), History()

    def repeat() -> str:
        """What the cluster does not support is left out of the command later."""
        return again or shlex.join(
            ["rmqkit", command, *option_words({**source.options(), **_changed_options(options, chosen)})]
        )

    with ExitStack() as stack:
        report = stack.enter_context(_record_run(options, chosen, history, command=command, source=source, acked=acked))
        if command == "chaos":
            step(f"to repeat this run: {repeat()}")
            # Errors have it, too.
            stack.push(lambda _, error, __: error.add_note(f"To repeat this run: {repeat()}") if error else None)
        cluster, group = stack.enter_context(_target(options, chosen, step, spec=spec, pod=source.pod()))
        planned = source.schedule or _draw_schedule(source, cluster, group, rate=options.rate, step=step)
        if command == "chaos":
            for line in planned.lines():
                say(f"  {line}")
        result = report.run(cluster, planned, group=group, plan=_plan(options, acked), on_step=step)
        _print_result(options, cluster, result, step)
        if command == "chaos":
            say(f"to repeat this run: {repeat()}")
    return result.verdict.exit_code


@dataclass(slots=True)
class _Source:
    """Where the faults come from: the ``schedule`` of a ``file``, or a ``seed`` and the ``kinds`` to choose from.

    Without any of them, the leader is killed once.
    """

    seed: int = 0
    seconds: float = DEFAULT_SECONDS
    kinds: Sequence[type[Fault]] = ()
    file: Path | None = None
    schedule: Schedule | None = None

    def options(self) -> dict[str, object]:
        """The options that give the same faults again."""
        if self.file is not None:
            return {"schedule": self.file}
        if not self.kinds:
            return {}
        return {"seed": self.seed, "duration": self.seconds, "faults": ",".join(kind.kind for kind in self.kinds)}

    def pod(self) -> dict[str, Any]:
        """What a new cluster needs for these faults: arguments of ``ClusterSpec.pod``."""
        faults = self.kinds if self.schedule is None else [step.fault for step in self.schedule.steps]
        return {name: value for fault in faults for name, value in fault.pod.items()}


def _source(*, seed: int | None, duration_s: float | None, faults: str | None, schedule: Path | None) -> _Source:
    """Raises UsageError for options that do not go together."""
    if schedule is not None:
        if (seed, duration_s, faults) != (None, None, None):
            raise UsageError("--seed, --duration and --faults do not go with --schedule", hint="leave them out")
        return _Source(file=schedule, schedule=_read_schedule(schedule))
    seconds = DEFAULT_SECONDS if duration_s is None else duration_s
    if not 0 < seconds < 1e6:
        raise UsageError(f"--duration {seconds:g} is not between 0 and 1000000 seconds", hint="for example 60s or 10m")
    seed = secrets.randbelow(2**31) if seed is None else seed
    return _Source(seed=seed, seconds=seconds, kinds=parse_kinds(DEFAULT_FAULTS if faults is None else faults))


def _read_schedule(path: Path) -> Schedule:
    try:
        text = path.read_text(encoding="utf-8")
    except (OSError, UnicodeDecodeError) as error:
        raise UsageError(f"{path} cannot be read: {error}", hint="see docs/faults.md for a schedule") from error
    return Schedule.parse(text, where=str(path))


def _draw_schedule(source: _Source, cluster: Cluster, group: str, *, rate: float, step: Step) -> Schedule:
    """A random schedule of the faults that this cluster supports, or the leader kill of a drill.

    Raises FaultError if it supports none of the faults.
    """
    if not source.kinds:
        return scenario.leader_kill(cluster, group)
    can, left_out = split_supported(cluster, source.kinds)
    if DiskFull in can and (sent := rate * source.seconds) > MESSAGES_KEPT:
        can.remove(DiskFull)
        left_out.append(
            f"{DiskFull.kind} is left out: brokers delete old messages when a disk is full, and are only sure to keep "
            f"the last {MESSAGES_KEPT} of about {sent:.0f}; use a shorter --duration or a lower --rate"
        )
    members = cluster.members
    alone = len(members.of(group)) == 1

    def draw(kinds: Sequence[type[Fault]], seconds: float) -> Schedule:
        drawn = Schedule.random(
            source.seed, duration_s=seconds, kinds=kinds, group=group if len(members.groups) > 1 else None
        )
        return _without_elections(drawn, alone=alone) if members.replication.no_successor else drawn

    if members.replication.no_successor:
        for kind in tuple(can):  # some faults need two or three brokers
            if reason := draw([kind], 1).steps[0].unsupported_reason(cluster):
                can.remove(kind)
                left_out.append(f"{kind.kind} is left out: {reason}")
    for line in left_out:
        step(line)
    if not can:
        raise FaultError(
            "this cluster supports none of the chosen faults", details=left_out, hint="choose others with --faults"
        )
    # The kinds decide what a seed draws: without those that are left out, the run is the same on any cluster.
    source.kinds = can
    return draw(can, source.seconds)


def _without_elections(drawn: Schedule, *, alone: bool) -> Schedule:
    """Adapt a schedule to a group in which nobody replaces the master. ``alone``: it has no slave."""

    def adapt(step: ScheduleStep) -> ScheduleStep:
        fault = replace(step.fault, target="leader") if alone and isinstance(step.fault, PeerFault) else step.fault
        return replace(step, fault=fault, allow_quorum_loss=True)

    return replace(drawn, steps=tuple(map(adapt, drawn.steps)))


def _changed_options(options: RunOptions, chosen: Settings) -> dict[str, object]:
    """The other options that make a run what it is, without those that have their default value."""
    usual = RunOptions()
    names = ("backend", "config", "run", "group", "rate", "threads", "max_outage", "timeout", "no_consume")
    changed = {name: getattr(options, name) for name in names if getattr(options, name) != getattr(usual, name)}
    if options.run is not None:
        return changed
    # Those of a new cluster may also come from the environment.
    of_cluster = (("version", DEFAULT_VERSION), ("mode", DEFAULT_MODE), ("timing", None))
    return {name: getattr(chosen, name) for name, default in of_cluster if getattr(chosen, name) != default} | changed


def option_words(options: Mapping[str, object]) -> Iterator[str]:
    """Options as on a command line: None is not given, True has no value, a list is repeated."""
    for name, given in options.items():
        for value in given if isinstance(given, list) else [given]:
            if value is None:
                continue
            yield f"--{name.replace('_', '-')}"
            if value is not True:
                yield f"{value:.15g}" if isinstance(value, float) else str(value)


# ---- replay ----------------------------------------------------------------------------------------------------------


def replay(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="folder that a drill or chaos run has written")],
    *,
    backend: BackendName = None,
    max_outage: MaxOutage = None,
    timeout: Timeout = None,
    history: HistoryFile = None,
    report: ReportFolder = None,
    verbose: Verbose = False,
    as_json: AsJson = False,
) -> int:
    """Injects the same faults in the same order, on a cluster of the same version and size. The verdict and the exit
    code are those of the new run.
    """
    recorded = recorded_run(directory, backend=backend)
    options = recorded.options
    words = option_words({"max-outage": max_outage, "timeout": timeout, "backend": backend})
    with recorded.on_free_ports() as spec:
        return _run(
            replace(
                options,
                max_outage=max_outage if max_outage is not None else options.max_outage,
                timeout=timeout if timeout is not None else options.timeout,
                history=history,
                report=report,
                verbose=verbose,
                as_json=as_json,
            ),
            _Source(file=directory / SCHEDULE, schedule=recorded.schedule),
            command=recorded.command,
            acked=recorded.acked,
            spec=spec,
            again=shlex.join(["rmqkit", "replay", str(directory), *words]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordedRun:
    """A finished run, with everything that is needed to repeat it."""

    command: str
    options: RunOptions
    acked: int
    spec: ClusterSpec
    schedule: Schedule

    @contextmanager
    def on_free_ports(self) -> Iterator[ClusterSpec]:
        """The specification of its cluster with other ports, which are reserved during the block."""
        lowest = min(self.spec.ports()) // 10 * 10
        with reserve_block(max(self.spec.ports()) - lowest + 10) as block:
            yield self.spec.shifted(block.base - lowest)

    def repeat(self, schedule: Schedule, *, on_step: Step) -> tuple[Verdict, Path | None]:
        """Run it again with the faults of ``schedule``. Returns the verdict, and the folder of a run that did not pass.

        Prints no result.
        """
        history, chosen, source = History(), _check_options(self.options), _Source(schedule=schedule)
        with (
            _record_run(self.options, chosen, history, command=self.command, source=source, acked=self.acked) as report,
            self.on_free_ports() as spec,
            _target(self.options, chosen, on_step, spec=spec) as (cluster, group),
        ):
            plan = _plan(self.options, self.acked)
            result = report.run(cluster, schedule, group=group, plan=plan, on_step=on_step)
        return result.verdict, report.folder


def recorded_run(directory: Path, *, backend: str | None = None) -> RecordedRun:
    """Read the folder of a finished run. Raises UsageError if it does not say how to repeat the run."""
    saved = load(directory, history=History())  # its operations are not needed, and may be millions
    command = str(saved.summary["command"])
    if command not in ("drill", "chaos"):
        raise UsageError(
            f"{directory} is from `{command}`, which cannot be replayed", hint="name a folder of a drill or chaos run"
        )
    for name in (SPEC, SCHEDULE):
        if not (directory / name).is_file():
            raise UsageError(
                f"{directory} has no {name}: its cluster did not start",
                hint=f"the command that wrote it: {shlex.join(saved.command)}",
            )
    try:
        spec = ClusterSpec.from_json((directory / SPEC).read_text(encoding="utf-8"))
    except SpecError as error:
        raise UsageError(
            f"{directory / SPEC} is not the specification of a cluster: {error.what}", hint=error.hint
        ) from error
    options, acked = _recorded_options(directory, saved)
    _say_what_differs(saved, spec, backend)
    return RecordedRun(
        command=command,
        options=replace(options, version=spec.version, backend=backend),
        acked=acked,
        spec=spec,
        schedule=_read_schedule(directory / SCHEDULE),
    )


def _recorded_options(directory: Path, saved: SavedRun) -> tuple[RunOptions, int]:
    """The recorded options, and how many messages had to be acknowledged."""
    max_outage_s = saved.thresholds.max_outage_s if saved.thresholds else 0.0
    try:
        options = saved.summary["options"]
        return RunOptions(
            group=saved.summary["cluster"]["group"],
            rate=float(options["rate"]),
            threads=int(options["threads"]),
            no_consume=not options["consume"],
            max_outage=max_outage_s or None,
            timeout=float(options["timeout_s"]),
        ), int(options["acked"])
    except (KeyError, TypeError, ValueError) as error:
        raise UsageError(
            f"{directory}: the options in its summary cannot be used: {error!r}",
            hint=f"the command that wrote it: {shlex.join(saved.command)}",
        ) from error


def _say_what_differs(saved: SavedRun, spec: ClusterSpec, backend: str | None) -> None:
    """The same name may mean another commit now. Raises ImageError or DistributionError if it is not built."""
    with backend_of(settings(backend=backend)).connected(spec.version) as engine:
        what, info = engine.artifact, engine.build_info(spec.version, image=spec.image_ref)
    recorded = (saved.summary.get("cluster") or {}).get("build")
    if recorded and str(info) != recorded:
        say(f"rmqkit: the run was recorded with {recorded}; this {what} is {info}")


# ---- what they have in common ----------------------------------------------------------------------------------------


def _check_options(options: RunOptions) -> Settings:
    """The settings. Raises UsageError for options that no run can have, before anything starts."""
    if not 0 < options.rate < math.inf or options.threads < 1:
        raise UsageError("--rate and --threads must be positive", hint="for example --rate 200 --threads 4")
    check_max_outage(options.max_outage)
    broker_keys(options.config)
    for name, value in (("timing", options.timing), ("mode", options.mode), ("config", options.config)):
        if value is not None and options.run is not None:
            raise UsageError(
                f"--{name} is for a new cluster, but --run names one that is running",
                hint="leave one of them out; `rmqkit status` shows what the cluster has",
            )
    if options.history is not None:
        check_new(options.history)
    return settings(
        version=options.version,
        mode=options.mode,
        timing=options.timing,
        timeout_s=options.timeout,
        backend=options.backend,
    )


def _plan(options: RunOptions, acked: int) -> DrillPlan:
    """The traffic of a run, and the limits for its verdict."""
    return DrillPlan(
        rate=options.rate,
        threads=options.threads,
        acked_before=acked,
        acked_after=acked,
        max_outage_s=options.max_outage or 0.0,
        consume=not options.no_consume,
    )


@contextmanager
def _record_run(
    options: RunOptions, chosen: Settings, history: History, *, command: str, source: _Source, acked: int
) -> Iterator[RunReport]:
    """Write ``history`` and a report where the options say so, even if the run fails."""
    recorded = {
        "faults": " ".join(option_words(source.options())),
        "version": chosen.version,
        "rate": options.rate,
        "threads": options.threads,
        "acked": acked,
        "timeout_s": chosen.timeout_s,
        "consume": not options.no_consume,
    }
    fault = "Leader kill" if command == "drill" else "Scheduled faults"
    with ExitStack() as stack:
        stack.enter_context(sigterm_as_exception())
        report = stack.enter_context(
            RunReport(directory=options.report, history=history, options=recorded, command=command, fault=fault)
        )
        if options.history is not None:
            stack.callback(export_history, history, options.history)
        yield report


@contextmanager
def _target(
    options: RunOptions,
    chosen: Settings,
    step: Step,
    *,
    spec: ClusterSpec | None = None,
    pod: Mapping[str, Any] = MappingProxyType({}),
) -> Iterator[tuple[Cluster, str]]:
    """The chosen group of a new cluster, or of the running one that ``--run`` names. Raises NotFoundError."""
    with ExitStack() as stack:
        if options.run is not None:
            cluster = stack.enter_context(own_cluster(options.run, chosen))
        else:
            keys = broker_keys(options.config)
            cluster = stack.enter_context(new_cluster(chosen, step, spec=spec, pod=pod, config=keys))
        group = cluster.members.of(options.group)[0].group
        step(f"{cluster.status().group(group).summary} ({cluster.build_info()})")
        yield cluster, group


@contextmanager
def new_cluster(
    chosen: Settings,
    step: Step,
    *,
    spec: ClusterSpec | None = None,
    pod: Mapping[str, Any] = MappingProxyType({}),
    config: Mapping[str, str] = MappingProxyType({}),
) -> Iterator[Cluster]:
    """Start a cluster and take it down at the end. It has RocketMQ's own timers, unless another timing was chosen.

    ``pod`` has what the faults need of the cluster (``Fault.pod``): arguments of ``ClusterSpec.pod``. ``config`` has
    more keys of broker.conf.
    """
    if spec is None:
        check_mode(chosen.mode, version=chosen.version)  # now, and not after the minutes of a build
    with ExitStack() as stack:
        engine = stack.enter_context(backend_of(chosen).connected(chosen.version))
        if spec is None:  # a specification may name an image of its own
            build_if_missing(chosen, backend=engine, say=say)
        step(f"starting a cluster of {engine.describe(chosen.version)}")
        # Processes have no clocks of their own, and disks only as root. The faults that need them say so themselves.
        needs = {"store": Feature.DISKS}
        made_with = {
            name: value
            for name, value in pod.items()
            if not engine.unsupported_reason(needs.get(name, Feature.CONTAINERS))
        }
        cluster = stack.enter_context(
            Cluster.start(
                spec,
                version=chosen.version,
                backend=engine,
                timeout_s=chosen.timeout_s,
                pod={**made_with, "mode": chosen.mode, "config": config, "timing": chosen.timing or STOCK},
            )
        )
        if note := engine.exposure_warning(cluster.run):
            step(note)
        yield cluster


def _print_result(options: RunOptions, cluster: Cluster, result: RunResult, step: Step) -> None:
    """Print the result, before the cluster is taken down."""
    timing, mode = cluster.timing, cluster.members.replication.name
    if options.as_json:
        show_json({"build": str(cluster.build_info()), "timing": timing, **result.as_dict()})
    else:
        lines = [*result_lines(result.verdict, result.timelines), "", f"timing: {describe_timing(timing, mode)}"]
        if options.verbose:
            lines.append(f"build: {cluster.build_info()}")
            lines += detail_lines(
                result.verdict, result.timelines, result.outages, places=result.places, unread=result.unread
            )
        show_text(lines)
    step("taking the cluster down" if options.run is None else "done; the cluster is still running")

"""``drill``, ``chaos`` and ``replay``: break a cluster under traffic, and check whether messages were lost."""

from __future__ import annotations

import secrets
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from types import MappingProxyType
from typing import Annotated, Any, Final

import typer

from rmqkit.artifacts.collect import SCHEDULE, SPEC
from rmqkit.artifacts.run_folder import SavedRun, load
from rmqkit.checks import Verdict
from rmqkit.cli.clusters import attach_own_cluster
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
    check_new,
    check_traffic,
    duration,
    read_settings,
)
from rmqkit.cli.output import progress_printer, say, show, show_json
from rmqkit.cli.results import RunRecorder, detail_lines, result_lines, write_history
from rmqkit.cluster.backends.choice import connect_backend
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.ports import on_free_ports
from rmqkit.cluster.start import start_cluster
from rmqkit.errors import FaultError, SpecError, UsageError
from rmqkit.faults import Fault, Schedule, Step
from rmqkit.faults.disk_clock import MAX_MESSAGES_KEPT, DiskFull
from rmqkit.faults.fault import PeerFault
from rmqkit.faults.schedule import parse_kinds, split_supported
from rmqkit.history import History, export_jsonl
from rmqkit.replication import mode_of
from rmqkit.runs import execution
from rmqkit.runs.execution import RunPlan, RunResult
from rmqkit.settings import BUILD_NEVER, DEFAULT_ACKED, DEFAULT_MODE, DEFAULT_VERSION, Settings
from rmqkit.signals import sigterm_as_exception
from rmqkit.spec.spec import ClusterSpec
from rmqkit.timing import FAST, STOCK

OnProgress = Callable[[str], None]
DEFAULT_DURATION_S: Final = 60.0
DEFAULT_FAULTS: Final = "kill,stop,restart,pause"


# ---- drill -----------------------------------------------------------------------------------------------------------


def drill(
    *,
    options: RunOptions,
    acked: Annotated[
        int, typer.Option(help="number of acknowledged messages to wait for, both before and after the kill")
    ] = DEFAULT_ACKED,
) -> int:
    """Sends messages, kills the leader, restarts it, and reads every replica.
    Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE.
    """
    if acked < 1:
        raise UsageError("--acked must be positive", hint="for example --acked 200")
    if options.cluster is None and mode_of(mode := read_settings(mode=options.mode).mode).no_election_reason:
        raise UsageError(
            f"a drill needs an election, and there is none in the mode {mode}",
            hint=f"break such a cluster with `rmqkit chaos --mode {mode}`",
        )
    return _run(options, _FaultSource(), command="drill", acked=acked)


# ---- chaos -----------------------------------------------------------------------------------------------------------


def chaos(
    *,
    seed: Annotated[int | None, typer.Option(help="seed for the random faults (default: a new one)")] = None,
    duration: Annotated[
        float | None,
        typer.Option(parser=duration, help="total time of the faults and the gaps between them (default 60s)"),
    ] = None,
    faults: Annotated[
        str | None,
        typer.Option(help=f"comma-separated faults, or all (default {DEFAULT_FAULTS}); see docs/faults.md"),
    ] = None,
    schedule: Annotated[
        Path | None, typer.Option(help="JSON file with faults to inject instead of random ones")
    ] = None,
    options: RunOptions,
) -> int:
    """Sends messages, injects one fault at a time, and then reads every replica. A run prints the command that repeats
    its faults. Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE.
    """
    if schedule is not None:
        if (seed, duration, faults) != (None, None, None):
            raise UsageError("--seed, --duration and --faults cannot be used with --schedule", hint="leave them out")
        return _run(options, _FaultSource(file=schedule, schedule=_read_schedule(schedule)), command="chaos")
    seconds = DEFAULT_DURATION_S if duration is None else duration
    if not 0 < seconds < 1e6:
        raise UsageError(f"--duration {seconds:g} is not between 0 and 1000000 seconds", hint="for example 60s or 10m")
    seed = secrets.randbelow(2**31) if seed is None else seed
    kinds = parse_kinds(DEFAULT_FAULTS if faults is None else faults)
    return _run(options, _FaultSource(seed=seed, seconds=seconds, kinds=kinds), command="chaos")


def _run(
    options: RunOptions,
    source: _FaultSource,
    *,
    command: str,
    acked: int = DEFAULT_ACKED,
    spec: ClusterSpec | None = None,
    again: str = "",
) -> int:
    """Run a drill or a chaos run, print its result, and return the exit code.

    ``spec`` describes the new cluster if it is not the default one. ``again`` is the command that repeats the run.
    """
    settings = _check_options(options)
    if acked / options.rate > settings.timeout_s / 2:
        raise UsageError(
            f"{acked} messages at --rate {options.rate:g} take {acked / options.rate:.0f} s, but the timeout is "
            f"{settings.timeout_s:g} s",
            hint="send faster, or allow more time with --timeout",
        )
    progress = progress_printer()

    def repeat() -> str:
        """Return the command that repeats the run. It changes when unsupported faults are left out."""
        changed = {**source.options(), **_changed_options(options, settings)}
        return again or shlex.join(["rmqkit", command, *format_options(changed)])

    with _record_run(options, settings, command=command, source=source, acked=acked) as report, ExitStack() as stack:
        if command == "chaos":
            progress(f"to repeat this run: {repeat()}")
            # Errors show this command, too.
            stack.push(lambda _, error, __: error.add_note(f"To repeat this run: {repeat()}") if error else None)
        cluster, group = stack.enter_context(
            _open_cluster(options, settings, progress, spec=spec, spec_overrides=source.spec_overrides())
        )
        schedule = source.schedule or _draw_schedule(source, cluster, group, rate=options.rate, progress=progress)
        if command == "chaos":
            for line in schedule.lines():
                say(f"  {line}")
        result = report.run(cluster, schedule, group=group, plan=_plan(options, acked), on_progress=progress)
        _print_result(options, cluster, result, progress)
        if command == "chaos":
            say(f"to repeat this run: {repeat()}")
    return result.verdict.exit_code


@dataclass(slots=True)
class _FaultSource:
    """The source of the faults: the ``schedule`` of a ``file``, or a ``seed`` and the ``kinds`` to choose from.

    Without any of them, the leader is killed once.
    """

    seed: int = 0
    seconds: float = DEFAULT_DURATION_S
    kinds: Sequence[type[Fault]] = ()
    file: Path | None = None
    schedule: Schedule | None = None

    def options(self) -> dict[str, object]:
        """Return the options that select the same faults again."""
        if self.file is not None:
            return {"schedule": self.file}
        if not self.kinds:
            return {}
        return {"seed": self.seed, "duration": self.seconds, "faults": ",".join(kind.kind for kind in self.kinds)}

    def spec_overrides(self) -> dict[str, Any]:
        """Return the arguments of ``ClusterSpec.local`` that a new cluster needs for these faults."""
        faults = self.kinds if self.schedule is None else [step.fault for step in self.schedule.steps]
        return {name: value for fault in faults for name, value in fault.spec_overrides.items()}


def _read_schedule(path: Path) -> Schedule:
    try:
        text = path.read_text(encoding="utf-8")
    except (OSError, UnicodeDecodeError) as error:
        raise UsageError(f"{path} cannot be read: {error}", hint="see docs/faults.md for a schedule") from error
    return Schedule.parse(text, where=str(path))


def _draw_schedule(
    source: _FaultSource, cluster: Cluster, group: str, *, rate: float, progress: OnProgress
) -> Schedule:
    """Return a random schedule of the faults that this cluster supports, or the leader kill of a drill.

    Raises FaultError if it supports none of the faults.
    """
    if not source.kinds:
        return execution.drill_schedule(cluster, group)
    supported, left_out = split_supported(cluster, source.kinds)
    if DiskFull in supported and (message_count := rate * source.seconds) > MAX_MESSAGES_KEPT:
        supported.remove(DiskFull)
        left_out.append(
            f"{DiskFull.kind} is left out: brokers delete old messages when a disk is full, and may keep only "
            f"the last {MAX_MESSAGES_KEPT} of about {message_count:.0f}; use a shorter --duration or a lower --rate"
        )
    peer_set = cluster.peer_set
    alone = len(peer_set.of(group)) == 1

    def draw(kinds: Sequence[type[Fault]], seconds: float) -> Schedule:
        schedule = Schedule.random(
            source.seed, duration_s=seconds, kinds=kinds, group=group if len(peer_set.groups) > 1 else None
        )
        return _without_elections(schedule, alone=alone) if peer_set.replication.no_election_reason else schedule

    if peer_set.replication.no_election_reason:
        for kind in tuple(supported):  # some faults need two or three brokers
            if reason := draw([kind], 1).steps[0].unsupported_reason(cluster):
                supported.remove(kind)
                left_out.append(f"{kind.kind} is left out: {reason}")
    for line in left_out:
        progress(line)
    if not supported:
        raise FaultError(
            "this cluster supports none of the chosen faults",
            details=left_out,
            hint="choose other faults with --faults",
        )
    # A seed's schedule depends on the kinds. Keep only supported kinds, so the run repeats on any cluster.
    source.kinds = supported
    return draw(supported, source.seconds)


def _without_elections(schedule: Schedule, *, alone: bool) -> Schedule:
    """Adapt a schedule to a group whose master is never replaced. If it is ``alone``, it has no slave."""

    def adapt(step: Step) -> Step:
        fault = replace(step.fault, target="leader") if alone and isinstance(step.fault, PeerFault) else step.fault
        return replace(step, fault=fault, allow_quorum_loss=True)

    return replace(schedule, steps=tuple(map(adapt, schedule.steps)))


def _changed_options(options: RunOptions, settings: Settings) -> dict[str, object]:
    """Return the options that affect a run and differ from their defaults, except those for faults."""
    defaults = RunOptions()
    names = ("backend", "config", "cluster", "group", "rate", "threads", "max_outage", "timeout", "no_consume")
    changed = {name: getattr(options, name) for name in names if getattr(options, name) != getattr(defaults, name)}
    if options.cluster is not None:
        return changed
    # The options of a new cluster may also come from the environment.
    usual = {"version": DEFAULT_VERSION, "mode": DEFAULT_MODE, "timing": None}
    return {name: getattr(settings, name) for name in usual if getattr(settings, name) != usual[name]} | changed


def format_options(options: Mapping[str, object]) -> Iterator[str]:
    """Format options for a command line: None is left out, True has no value, and a list is repeated."""
    for name, values in options.items():
        for value in values if isinstance(values, list) else [values]:
            if value is None:
                continue
            yield f"--{name.replace('_', '-')}"
            if value is not True:
                yield f"{value:.15g}" if isinstance(value, float) else str(value)


# ---- replay ----------------------------------------------------------------------------------------------------------


def replay(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="folder of a saved drill or chaos run")],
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
    recorded = read_replay_plan(directory, backend=backend)
    given: dict[str, Any] = {"max_outage": max_outage, "timeout": timeout, "backend": backend}
    overrides = {name: value for name, value in given.items() if value is not None}
    options = replace(recorded.options, history=history, report=report, verbose=verbose, as_json=as_json, **overrides)
    source = _FaultSource(file=directory / SCHEDULE, schedule=recorded.schedule)
    again = shlex.join(["rmqkit", "replay", str(directory), *format_options(overrides)])
    with on_free_ports(recorded.spec) as spec:
        return _run(options, source, command=recorded.command, acked=recorded.acked, spec=spec, again=again)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplayPlan:
    """A finished run, with everything that is needed to repeat it."""

    command: str
    options: RunOptions
    acked: int
    spec: ClusterSpec
    schedule: Schedule

    def repeat(self, schedule: Schedule, *, on_progress: OnProgress) -> tuple[Verdict, Path | None]:
        """Run it again with the faults of ``schedule``. Returns the verdict, and the folder of a run that did not pass.

        Prints no result.
        """
        settings, source = _check_options(self.options), _FaultSource(schedule=schedule)
        with (
            _record_run(self.options, settings, command=self.command, source=source, acked=self.acked) as report,
            on_free_ports(self.spec) as spec,
            _open_cluster(self.options, settings, on_progress, spec=spec) as (cluster, group),
        ):
            result = report.run(
                cluster, schedule, group=group, plan=_plan(self.options, self.acked), on_progress=on_progress
            )
        return result.verdict, report.folder


def read_replay_plan(directory: Path, *, backend: str | None = None) -> ReplayPlan:
    """Read the folder of a finished run. Raises UsageError if it does not say how to repeat the run."""
    saved = load(directory, history=History())  # its operations are not needed, and may be millions
    command = str(saved.summary["command"])
    if command not in ("drill", "chaos"):
        raise UsageError(
            f"{directory} is from `{command}`, which cannot be replayed", hint="name a folder of a drill or chaos run"
        )
    hint = f"the command that wrote it: {shlex.join(saved.command)}"
    for name in (SPEC, SCHEDULE):
        if not (directory / name).is_file():
            raise UsageError(f"{directory} has no {name}: its cluster did not start", hint=hint)
    try:
        spec = ClusterSpec.from_json((directory / SPEC).read_text(encoding="utf-8"))
    except SpecError as error:
        raise UsageError(
            f"{directory / SPEC} is not the specification of a cluster: {error.what}", hint=error.hint
        ) from error
    try:
        recorded = saved.summary["options"]
        options = RunOptions(
            version=spec.version,
            backend=backend,
            group=saved.summary["cluster"]["group"],
            rate=float(recorded["rate"]),
            threads=int(recorded["threads"]),
            no_consume=not recorded["consume"],
            max_outage=(saved.thresholds.max_outage_s or None) if saved.thresholds else None,
            timeout=float(recorded["timeout_s"]),
        )
        acked = int(recorded["acked"])
    except (KeyError, TypeError, ValueError) as error:
        raise UsageError(f"{directory}: the options in its summary cannot be used: {error!r}", hint=hint) from error
    _warn_if_build_differs(saved, spec, backend)
    schedule = _read_schedule(directory / SCHEDULE)
    return ReplayPlan(command=command, options=options, acked=acked, spec=spec, schedule=schedule)


def _warn_if_build_differs(saved: SavedRun, spec: ClusterSpec, backend: str | None) -> None:
    """Warn if the version is now built from another commit than in the recorded run.

    Raises ImageError or DistributionError if it is not built.
    """
    with connect_backend(read_settings(backend=backend), spec.version) as connected:
        artifact, info = connected.artifact, connected.build_info(spec.version, image=spec.image_ref)
    recorded_build = saved.about_cluster("build")
    if recorded_build and str(info) != recorded_build:
        say(f"rmqkit: the run was recorded with {recorded_build}; this {artifact} is {info}")


# ---- shared helpers --------------------------------------------------------------------------------------------------


def _check_options(options: RunOptions) -> Settings:
    """Check the options before anything starts, and return the settings. Raises UsageError."""
    check_traffic(options.rate, options.threads)
    broker_keys(options.config)
    for name, value in (("timing", options.timing), ("mode", options.mode), ("config", options.config)):
        if value is not None and options.cluster is not None:
            raise UsageError(
                f"--{name} is for a new cluster, but --cluster names a running cluster",
                hint="leave one of them out; `rmqkit status` shows the cluster's settings",
            )
    if options.history is not None:
        check_new(options.history)
    return read_settings(
        version=options.version,
        mode=options.mode,
        timing=options.timing,
        timeout_s=options.timeout,
        backend=options.backend,
    )


def _plan(options: RunOptions, acked: int) -> RunPlan:
    return RunPlan(
        rate=options.rate,
        threads=options.threads,
        acked=acked,
        max_outage_s=options.max_outage or 0.0,
        consume=not options.no_consume,
    )


@contextmanager
def _record_run(
    options: RunOptions, settings: Settings, *, command: str, source: _FaultSource, acked: int
) -> Iterator[RunRecorder]:
    """Write the history and a report where the options say so, even if the run fails."""
    recorded = {
        "faults": " ".join(format_options(source.options())),
        "version": settings.version,
        "rate": options.rate,
        "threads": options.threads,
        "acked": acked,
        "timeout_s": settings.timeout_s,
        "consume": not options.no_consume,
    }
    fault = "Leader kill" if command == "drill" else "Scheduled faults"
    report = RunRecorder(directory=options.report, history=History(), options=recorded, command=command, fault=fault)
    with sigterm_as_exception(), report:
        try:
            yield report
        finally:
            if options.history is not None and report.history.send_count:
                write_history(report.history, options.history, write=export_jsonl, name="history.jsonl")


@contextmanager
def _open_cluster(
    options: RunOptions,
    settings: Settings,
    progress: OnProgress,
    *,
    spec: ClusterSpec | None = None,
    spec_overrides: Mapping[str, Any] = MappingProxyType({}),
) -> Iterator[tuple[Cluster, str]]:
    """Start a cluster, or attach to ``--cluster``. Yields the cluster and the name of the chosen group."""
    if options.cluster is not None:
        opening = attach_own_cluster(options.cluster, settings)
    else:
        opening = new_cluster(
            settings, progress, spec=spec, spec_overrides=spec_overrides, config=broker_keys(options.config)
        )
    with opening as cluster:
        group = cluster.peer_set.group_name(options.group)
        progress(f"{cluster.status().group(group).summary} ({cluster.build_info()})")
        yield cluster, group


@contextmanager
def new_cluster(
    settings: Settings,
    progress: OnProgress,
    *,
    spec: ClusterSpec | None = None,
    spec_overrides: Mapping[str, Any] = MappingProxyType({}),
    config: Mapping[str, str] = MappingProxyType({}),
) -> Iterator[Cluster]:
    """Start a cluster and take it down at the end. It has RocketMQ's own timers, unless another timing was chosen.

    ``spec_overrides`` has the arguments of ``ClusterSpec.local`` that the faults need. ``config`` has more keys of
    broker.conf.
    """
    options: dict[str, Any] = {}
    if spec is not None:
        settings = replace(settings, build=BUILD_NEVER)  # a saved run must not choose code to download and run
    else:
        # A run sends no timed messages, and the timer wheel takes a fifth of the CPU time of a 5.x broker.
        defaults = {"timerWheelEnable": "false"} if settings.timing == FAST else {}
        options = {"config": {**defaults, **config}, "timing": settings.timing or STOCK, "if_supported": spec_overrides}
    with start_cluster(spec, settings=settings, say=say, on_progress=progress, **options) as cluster:
        yield cluster


def _print_result(options: RunOptions, cluster: Cluster, result: RunResult, progress: OnProgress) -> None:
    """Print the result, before the cluster is taken down."""
    timing, mode = cluster.timing, cluster.peer_set.replication.name
    if options.as_json:
        show_json({"build": str(cluster.build_info()), "timing": timing, **result.as_dict()})
    else:
        lines = [
            *result_lines(result.verdict, result.timelines),
            "",
            f"timing: {mode_of(mode).describe_timing(timing)}",
        ]
        if options.verbose:
            lines.append(f"build: {cluster.build_info()}")
            lines += detail_lines(
                result.verdict, result.timelines, result.outages, locations=result.locations, unread=result.unread
            )
        show(lines)
    progress("taking the cluster down" if options.cluster is None else "done; the cluster is still running")

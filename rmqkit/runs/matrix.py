"""Run the same faults on several versions, replication modes and backends, and keep the results in one folder."""

from __future__ import annotations

import errno
import json
import os
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from itertools import product
from pathlib import Path
from typing import Any, Final, Self

from rmqkit.artifacts.run_folder import check_format, check_target, environment, read_json, write_files
from rmqkit.cluster.backends.backend import AUTO, PROCESS, Backend
from rmqkit.cluster.backends.choice import build_if_missing, connect_backend
from rmqkit.cluster.build import ignore, image_name
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.locks import try_lock
from rmqkit.cluster.peers import from_spec
from rmqkit.cluster.ports import FIRST_PORT
from rmqkit.cluster.start import print_to_stderr
from rmqkit.errors import MachineError, NotSupportedError, RmqkitError, UsageError, plural
from rmqkit.faults import Schedule, Step
from rmqkit.faults.schedule import named_step, parse_step_names, unsupported_in_run
from rmqkit.resources import Closing, refuse_links
from rmqkit.runs.execution import RunResult, measure_throughput
from rmqkit.runs.metrics import RunMetrics, compute_metrics
from rmqkit.runs.options import command_line, option_name, option_words
from rmqkit.runs.plan import LiveProgress, OnProgress, RunPlan
from rmqkit.runs.recorder import RunRecorder, timestamped_name, unused_folder, write_with_fallback
from rmqkit.runs.start import new_cluster
from rmqkit.settings import DEFAULT_MODE, Settings
from rmqkit.signals import signals_deferred, sigterm_as_exception
from rmqkit.spec.security import HIDDEN, hide_secrets
from rmqkit.spec.spec import ClusterSpec
from rmqkit.timing import STOCK

DEFAULT_HOLD_S: Final = 20.0
"""How long each fault lasts: a frozen leader is replaced after 13 s."""
SPEED_THREADS: Final = 10
WARM_UP_S: Final = 1.0
"""Seconds of traffic between the first acknowledged messages and the fault."""
_ESTIMATED_RUN_S: Final = 75.0
"""Estimated duration of a run, before the first one has ended."""

FORMAT: Final = 1
FAILED, ERROR, INCONCLUSIVE, PASSED, IMPOSSIBLE = "FAILED", "ERROR", "INCONCLUSIVE", "PASSED", "NOT POSSIBLE"
STATUSES: Final = (FAILED, ERROR, INCONCLUSIVE, PASSED, IMPOSSIBLE)
"""How a run can end, from the worst to the best. ERROR means that it failed before a verdict, NOT POSSIBLE that the
version or the backend does not support the fault."""


@dataclass(frozen=True, slots=True, order=True)
class Cell:
    """One combination to compare. ``config`` has further keys of ``broker.conf``, each as ``KEY=VALUE``.

    Cells are saved and shown, so their secrets are hidden.
    """

    fault: str
    version: str
    backend: str
    mode: str = DEFAULT_MODE
    config: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.fault} on {self.version} ({self.backend}, {self.replication})"

    @classmethod
    def parse(cls, data: Mapping[str, Any]) -> Self:
        """Read the plain values of ``matrix.json``."""
        return cls(**{**data, "config": tuple(data["config"])})

    @property
    def replication(self) -> str:
        """The replication mode with its configuration."""
        return ", ".join((self.mode, *self.config))

    @property
    def has_secret(self) -> bool:
        """Whether a part of ``config`` is hidden, so that equal cells may have different configurations."""
        return any(HIDDEN in setting for setting in self.config)

    def plan(self, common: RunPlan) -> RunPlan:
        """Return the plan of this cell's runs. ``common`` has the configuration with its secrets."""
        return replace(common, version=self.version, backend=self.backend, mode=self.mode)

    @property
    def cluster(self) -> tuple[object, ...]:
        """A key that is equal for cells that can share a cluster."""
        return self.version, self.backend, self.mode, self.config


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """The result of one run of a cell.

    ``status``: one of :data:`STATUSES`. ``exit_code``: the exit code of the command line for it.
    ``reason``: what went wrong, in one sentence. ``error``: the whole message of an error.
    ``known_bugs``: the known bugs that the run matches, as ``rmqkit check`` prints them.
    ``driver``: the official client and its version, if one was used.
    ``build``: what the version was built from. ``label``: the same in short (``store_with_dledger=4.5.1``).
    ``fingerprint``: the commits and checksums of that build.
    ``artifacts``: the folder with the run's data, relative to that of the matrix, if there is one.
    ``sends_per_s``: acknowledged sends per second at full speed after the fault.
    ``load``: the machine's load average over one minute when the run started.
    """

    cell: Cell
    number: int
    status: str
    exit_code: int
    reason: str = ""
    error: str = ""
    known_bugs: str = ""
    driver: str = ""
    build: str = ""
    label: str = ""
    fingerprint: str = ""
    artifacts: str = ""
    metrics: RunMetrics | None = None
    sends_per_s: float | None = None
    load: float | None = None
    lasted_s: float = 0.0

    @property
    def done(self) -> bool:
        """Whether the run is complete: it has a verdict, or is not possible."""
        return self.status != ERROR

    def ended_by(self, error: RmqkitError) -> Self:
        return replace(self, exit_code=error.exit_code, reason=error.what, error=str(error))


@dataclass(frozen=True, slots=True, kw_only=True)
class Matrix:
    """The requested ``cells`` in order, and the results of their ``runs`` so far.

    ``plan`` and ``hold_s``, the duration of each fault, are common to all runs. Each cell has ``repeat`` runs.
    """

    cells: tuple[Cell, ...]
    repeat: int
    plan: RunPlan
    hold_s: float
    runs: tuple[Run, ...] = ()
    environment: Mapping[str, str] = field(default_factory=dict)
    written_at: str = ""

    def commands(self) -> Iterator[str]:
        """Yield the commands that repeat all runs: one for each replication mode with its configuration."""
        for mode, config in dict.fromkeys((cell.mode, cell.config) for cell in self.cells):
            cells = [cell for cell in self.cells if (cell.mode, cell.config) == (mode, config)]
            options = {
                "versions": ",".join(dict.fromkeys(cell.version for cell in cells)),
                "faults": ",".join(dict.fromkeys(cell.fault for cell in cells)),
                "backend": ",".join(dict.fromkeys(cell.backend for cell in cells)),
                "repeat": None if self.repeat == 1 else self.repeat,
                "hold_s": None if self.hold_s == DEFAULT_HOLD_S else self.hold_s,
            }
            yield command_line("matrix", **options, **replace(self.plan, mode=mode, config=config).changed())

    def of(self, cell: Cell) -> tuple[Run, ...]:
        """Return the runs of a cell, in order."""
        return tuple(sorted((run for run in self.runs if run.cell == cell), key=lambda run: run.number))

    def fingerprints_of(self, cell: Cell) -> set[str]:
        """Return the fingerprints of the builds that the finished runs of a cell's version and backend used."""
        runs = (run for run in self.runs if (run.cell.version, run.cell.backend) == (cell.version, cell.backend))
        return {run.fingerprint for run in runs if run.done and run.fingerprint}

    def leader_changes(self, cell: Cell) -> list[RunMetrics]:
        """Return the numbers of those runs of a cell in which the leader changed."""
        return [run.metrics for run in self.of(cell) if run.metrics is not None and run.metrics.phases]

    def missing(self) -> Iterator[tuple[Cell, int]]:
        """Return the runs that are still to be done: first one of each cell, then the second of each, and so on.

        This way, an early end or a change of the machine's speed affects all cells equally. Cells that can use the same
        cluster follow one another.
        """
        finished = {(run.cell, run.number) for run in self.runs if run.done}
        never = {run.cell for run in self.runs if run.status == IMPOSSIBLE}
        clusters = list(dict.fromkeys(cell.cluster for cell in self.cells))
        cells = sorted(self.cells, key=lambda cell: clusters.index(cell.cluster))
        for number, cell in product(range(1, self.repeat + 1), cells):
            if cell not in never and (cell, number) not in finished:
                yield cell, number

    def with_run(self, run: Run) -> Self:
        """Return a copy with ``run``, which replaces an earlier attempt."""
        others = [other for other in self.runs if (other.cell, other.number) != (run.cell, run.number)]
        return replace(self, runs=(*others, run))

    def retry_impossible(self, cells: Sequence[Cell]) -> Self:
        """Return a copy in which runs of ``cells`` that were not possible can be tried again."""
        return replace(self, runs=tuple(r for r in self.runs if r.status != IMPOSSIBLE or r.cell not in cells))

    def exit_code(self, cells: Sequence[Cell]) -> int:
        """Return the exit code of the worst run of ``cells``, or 3 if there is no verdict."""
        runs = [run for run in self.runs if run.cell in cells]
        for status in (FAILED, ERROR, INCONCLUSIVE):
            if codes := [run.exit_code for run in runs if run.status == status]:
                return max(codes)
        return 0 if any(run.status == PASSED for run in runs) else 3

    def as_dict(self) -> dict[str, Any]:
        """Return plain values for ``matrix.json`` and ``--json``."""
        return {"format": FORMAT, **asdict(self), "commands": list(self.commands())}

    @classmethod
    def parse(cls, data: Any, *, where: str) -> Self:
        """Read the result of :meth:`as_dict` back. Raises UsageError if it is invalid."""
        check_format(data, FORMAT, where=where, hint="name another folder")
        try:
            values = {name: value for name, value in data.items() if name not in ("format", "commands")}
            cells, runs = tuple(map(Cell.parse, values["cells"])), tuple(map(_parse_run, values["runs"]))
            return cls(**{**values, "cells": cells, "runs": runs, "plan": RunPlan.parse(values["plan"])})
        except (KeyError, TypeError, ValueError, AttributeError, UsageError) as error:
            raise UsageError(
                f"{where} is damaged or was not written by rmqkit: {error!r}", hint="name another folder"
            ) from error


def _parse_run(data: Mapping[str, Any]) -> Run:
    metrics = data["metrics"]
    if data["status"] not in STATUSES:
        raise ValueError(f"status {data['status']!r}")
    if metrics is not None:
        metrics = RunMetrics(**{**metrics, "other_outages_s": tuple(metrics["other_outages_s"])})
    return Run(**{**data, "cell": Cell.parse(data["cell"]), "metrics": metrics})


# ---- the folder ------------------------------------------------------------------------------------------------------

RESULTS_FILE: Final = "matrix.json"
"""All results. The page and the plots are created from this file."""
ARTIFACTS: Final = "artifacts"
"""Contains a folder for each run. Git ignores them, because they are large."""


def open_matrix(directory: Path, wanted: Matrix) -> Matrix:
    """Read the matrix in ``directory`` and add the cells of ``wanted``, or return ``wanted``. Writes nothing.

    Raises UsageError if the folder contains something else, or runs with different options, which cannot be compared.
    """
    path = directory / RESULTS_FILE
    if not path.exists():
        check_target(directory)
        return wanted
    refuse_links(directory)
    matrix = Matrix.parse(read_json(path, hint="name another folder"), where=str(path))
    if not matrix.runs:
        return wanted
    # The timeout does not change what is measured, nor does the name of the only group.
    ignored = {"timeout_s": None} | ({"group": None} if wanted.plan.groups == 1 else {})
    old, new = (asdict(m.plan) | {"hold_s": m.hold_s} | ignored for m in (matrix, wanted))
    if other := [f"{_option(key, old[key])}, not {_option(key, new[key])}" for key in new if old[key] != new[key]]:
        raise UsageError(
            f"the runs in {directory} were made with {'; '.join(other)}",
            hint="give the same options to continue them, or name a new folder with --report",
        )
    if any(run.done and run.cell.has_secret and run.cell in wanted.cells for run in matrix.runs):
        raise UsageError(
            f"the runs in {directory} cannot be resumed: a secret in --config was not saved, and may have changed",
            hint="name a new folder with --report",
        )
    cells = tuple(dict.fromkeys((*matrix.cells, *wanted.cells)))
    return replace(
        matrix, cells=cells, repeat=max(wanted.repeat, matrix.repeat), plan=wanted.plan, hold_s=wanted.hold_s
    )


def _option(name: str, value: object) -> str:
    return f"no limit for {option_name(name)}" if value is None else " ".join(option_words(name, value))


def save(matrix: Matrix, directory: Path) -> None:
    """Write ``matrix.json`` atomically."""
    text = json.dumps(matrix.as_dict(), indent=1, ensure_ascii=False) + "\n"
    write_files(directory, {RESULTS_FILE: text.encode(errors="backslashreplace")})


def artifacts_folder(directory: Path, cell: Cell, number: int) -> Path:
    """Return an unused path for the data of a run."""
    words = [cell.version, cell.backend, cell.mode, *cell.config, cell.fault, str(number)]
    name = re.sub(r"[^\w.=-]+", "_", "-".join(filter(None, words)))
    with suppress(MachineError):  # for example if the disk is full: the run then saves its data elsewhere
        write_files(directory / ARTIFACTS, {".gitignore": b"*\n"})
    return unused_folder(directory / ARTIFACTS / name)


# ---- the runs --------------------------------------------------------------------------------------------------------


def run_matrix(
    folder: Path,
    plan: RunPlan = RunPlan(),
    *,
    faults: Sequence[str],
    versions: Sequence[str],
    backends: Sequence[str] = (),
    modes: Sequence[str] = (),
    repeat: int = 1,
    hold_s: float = DEFAULT_HOLD_S,
    argv: Sequence[str] = (),
    say: OnProgress = print_to_stderr,
    live: LiveProgress = lambda _name: nullcontext(ignore),
    on_end: Callable[[Matrix, Path], object] = lambda _matrix, _folder: None,
) -> tuple[Matrix, int]:
    """Inject each fault for ``hold_s`` seconds on every combination of version, backend and mode, ``repeat`` times.

    ``faults`` are names such as ``leader-kill``. ``backends`` and ``modes`` default to those of ``plan``. Every run is
    saved in ``folder`` as soon as it ends, and runs that are already there are not repeated. An error ends only its own
    run. ``on_end`` is called with the results and their folder, even after Ctrl-C.

    Returns all results of the folder, and the exit code of the worst requested run. Raises UsageError for invalid
    arguments, an unknown version, or a folder that is in use or has runs of another build, and BackendError if the
    backend is ``auto`` and none works.
    """
    if not 1 <= hold_s <= 250:
        hint = "20 s is enough to elect a new leader"
        raise UsageError(f"--hold {hold_s:g} is not between 1 and 250 seconds", hint=hint)
    if not 1 <= repeat <= 1000:
        raise UsageError(f"--repeat {repeat} is not between 1 and 1000", hint="for example --repeat 5")
    if not versions:
        raise UsageError("a matrix needs at least one version", hint="for example 4.9.8")
    plan = replace(plan, version=versions[0])
    plans = [replace(plan, backend=name) for name in backends] or [plan]
    names, modes = parse_step_names(",".join(faults)), modes or re.split(" *, *", plans[0].settings().mode)
    plan = replace(plans[0], mode=modes[0]).complete()
    for version, mode in product(versions, modes):
        size: dict[str, Any] = {"groups": plan.groups, "nameservers": plan.nameservers}
        spec = ClusterSpec.local(base_port=FIRST_PORT, version=version, image=image_name(version), mode=mode, **size)
        from_spec(spec).named(plan.group)  # an unknown group would end every run with the same error
    with sigterm_as_exception(), _lock(folder):
        combinations = product(names, versions, [_backend_name(item.settings()) for item in plans], modes)
        config = tuple(map(hide_secrets, plan.config))
        cells = tuple(dict.fromkeys(Cell(*values, config=config) for values in combinations))
        common = replace(plan, version=None, backend=None, mode=None, config=(), timing=plan.timing or STOCK)
        matrix = open_matrix(folder, Matrix(cells=cells, repeat=repeat, plan=common, hold_s=hold_s))
        matrix = matrix.retry_impossible(cells)
        _check_builds(matrix, cells, common, say=say)
        runner = _Runner(matrix, replace(common, config=plan.config), folder, argv, say, live)
        try:
            with runner:
                runner.run_missing(cells)
        except KeyboardInterrupt:
            if finished := sum(run.done for run in runner.matrix.runs):
                resume = "" if any(cell.has_secret for cell in cells) else "; repeat the command to resume"
                say(f"{runner.folder} has {plural(finished, 'run')}{resume}")
            raise
        finally:
            on_end(runner.matrix, runner.folder)
    return runner.matrix, runner.matrix.exit_code(cells)


def _lock(folder: Path) -> AbstractContextManager[object]:
    """Keep other commands from overwriting the results in ``folder``."""
    try:
        return try_lock(f"matrix {os.path.realpath(folder)!a}")
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise MachineError(f"{folder} cannot be locked: {error}", hint="check the limit on open files") from error
        hint = "wait for it to finish, or name another folder with --report"
        raise UsageError(f"another rmqkit matrix is writing to {folder}", hint=hint) from error


def _check_builds(matrix: Matrix, cells: Sequence[Cell], plan: RunPlan, *, say: OnProgress) -> None:
    """Check the builds of ``cells`` that have finished runs, and name those that are not available."""
    for cell in {(cell.version, cell.backend): cell for cell in cells if matrix.fingerprints_of(cell)}.values():
        with suppress(MachineError), connect_backend(cell.plan(plan).settings(), cell.version) as backend:
            if backend.is_built(cell.version):
                _check_build(matrix, cell, backend)
                continue
        say(f"the finished runs of {cell.version} ({cell.backend}) used a build that is not available here")


def _check_build(matrix: Matrix, cell: Cell, backend: Backend) -> None:
    """Raise UsageError if the version of ``cell`` was rebuilt from different sources: its results no longer apply."""
    if (earlier := matrix.fingerprints_of(cell)) and backend.build_info(cell.version).fingerprint not in earlier:
        raise UsageError(
            f"the finished runs of {cell.version} used a build from different sources",
            hint="name a new folder with --report",
        )


def _backend_name(settings: Settings) -> str:
    """Return the backend of the settings; for ``auto`` the one that works here."""
    if settings.backend != AUTO:
        return settings.backend
    with connect_backend(settings, settings.version) as connected:
        return connected.name


@dataclass
class _Runner(Closing):
    """Does the runs of a matrix. The next run reuses the cluster if it is healthy and has the right configuration."""

    matrix: Matrix
    plan: RunPlan
    folder: Path
    argv: Sequence[str]
    say: OnProgress
    live: LiveProgress
    _stack: ExitStack = field(default_factory=ExitStack)
    _healthy: dict[object, Cluster] = field(default_factory=dict)
    """The cluster that the last run left healthy, if there is one, by its configuration."""

    def close(self) -> None:
        """Take the cluster down, if there is one."""
        self._healthy.clear()
        self._stack.close()

    def run_missing(self, cells: Sequence[Cell]) -> None:
        """Do each missing run of ``cells`` once."""
        tried: set[tuple[Cell, int]] = set()

        def missing() -> list[tuple[Cell, int]]:
            return [pending for pending in self.matrix.missing() if pending[0] in cells and pending not in tried]

        todo = missing()
        finished = sum(run.done for run in self.matrix.runs)
        prefix = f"{self.folder} already has {plural(finished, 'run')}; " if finished else ""
        self.say(prefix + (f"{len(todo)} to do" if todo else "nothing to do; to measure again, name another folder"))
        if not self.matrix.runs:
            self._save()  # so that the command can continue if the first run is interrupted
        while todo:
            cell, number = todo[0]
            tried.add(todo[0])
            name = f"{cell}" + (f", run {number}" if self.matrix.repeat > 1 else "")
            self._run(cell, number, label=f"[{len(tried)}/{len(tried) + len(todo) - 1}] {name}")
            run = self.matrix.runs[-1]
            todo = missing()
            time_left = _time_left(self.matrix, len(todo))
            self.say(f"[{len(tried)}/{len(tried) + len(todo)}] {name}: {_outcome(run)}{time_left}")

    def _add(self, run: Run) -> None:
        """Save the result of a run."""
        with signals_deferred():
            now = f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC"
            self.matrix = replace(self.matrix.with_run(run), environment=environment(), written_at=now)
            self._save()

    def _save(self) -> None:
        """Save the matrix. If that fails, it moves to another folder."""
        name = timestamped_name("matrix")
        if written := write_with_fallback(lambda to: save(self.matrix, to), self.folder, name=name, say=self.say):
            self.folder = written[0]

    def _run(self, cell: Cell, number: int, *, label: str) -> None:
        """Do one run, and save its data and its result, which may be an error of the cluster or the machine."""
        folder = artifacts_folder(self.folder, cell, number)
        step = named_step(cell.fault, gap_s=WARM_UP_S, hold_s=self.matrix.hold_s)
        run = Run(cell=cell, number=number, status=ERROR, exit_code=0)
        if cell.backend == PROCESS and (reason := step.fault.unsupported_by_processes()):
            self._add(replace(run, status=IMPOSSIBLE, reason=reason))
            return
        settings = cell.plan(self.plan).settings()
        try:
            with connect_backend(settings, cell.version) as backend:
                build_if_missing(settings, backend=backend, say=self.say)
                _check_build(self.matrix, cell, backend)
        except MachineError as error:  # a UsageError, such as a mistyped version, ends the matrix
            self._add(run.ended_by(error))
            return
        started, run = time.monotonic(), replace(run, load=round(os.getloadavg()[0], 1))

        def finish(run: Run) -> None:
            artifacts = f"{folder.parent.name}/{folder.name}" if folder.exists() else ""
            self._add(replace(run, artifacts=artifacts, lasted_s=round(time.monotonic() - started, 1)))

        try:
            with self.live(label) as on_progress:
                try:
                    self._run_step(run, step, folder, on_progress, finish)
                finally:
                    if not self._healthy:
                        on_progress("taking the cluster down")
                        self.close()
        except RmqkitError as error:
            if any(other.number == number and other.done for other in self.matrix.of(cell)):
                self.say(f"rmqkit: {error}")  # an error after the verdict does not replace it
            elif isinstance(error, NotSupportedError):  # such as a workload that this version lacks
                finish(replace(run, status=IMPOSSIBLE, reason=error.what))
            else:
                finish(run.ended_by(error))

    def _run_step(
        self, run: Run, step: Step, folder: Path, on_progress: OnProgress, finish: Callable[[Run], None]
    ) -> None:
        plan, key = run.cell.plan(self.plan), (run.cell.cluster, *step.fault.spec_overrides.items())
        is_new = key not in self._healthy
        if (cluster := self._healthy.pop(key, None)) is None:
            self.close()
            starting = new_cluster(plan, Schedule((step,)), say=self.say, on_progress=on_progress)
            cluster = self._stack.enter_context(starting)
        if info := cluster.build_info():
            run = replace(run, build=str(info), label=info.short, fingerprint=info.fingerprint)
        step = step.in_group(plan.group or cluster.peer_set.groups[0]) if plan.groups > 1 else step
        if reason := unsupported_in_run(step.fault, cluster):
            finish(replace(run, status=IMPOSSIBLE, reason=reason))
            return
        if cluster.peer_set.replication.no_election_reason:
            step = replace(step, allow_quorum_loss=True)  # the point is to measure this outage

        def measure(cluster: Cluster, result: RunResult) -> None:
            """Measure after the fault, because brokers are slower just after their start."""
            nonlocal run
            if is_new and not result.unread:
                on_progress("measuring throughput")
                with suppress(RmqkitError):
                    speed = measure_throughput(cluster, group=plan.group, threads=SPEED_THREADS)
                    run = replace(run, sends_per_s=speed)

        recorder = RunRecorder(
            plan,
            Schedule((step,)),
            self.say,
            on_progress,
            folder,
            argv=self.argv,
            watch=lambda _recorder: nullcontext(measure),
            title=run.cell.fault.capitalize(),
        )
        try:
            result = recorder.run(nullcontext(cluster))
        finally:
            # Also after a signal or an error. If the run were repeated, another verdict could replace a FAILED one.
            with signals_deferred():
                if recorder.result is not None:
                    run = _judged(run, recorder.result)
                    try:
                        run = replace(run, metrics=_metrics(recorder.result))
                    finally:
                        finish(run)
        if "transaction" in result.verdict.workloads:
            return  # on 4.x, the deletion of this run's topics can damage the queues of transactions
        if result.verdict.status != INCONCLUSIVE and not result.unread:  # a FAILED run may leave a replica down, too
            self._healthy[key] = cluster


def _judged(run: Run, result: RunResult) -> Run:
    return replace(
        run,
        status=str(result.verdict.status),
        exit_code=result.verdict.exit_code,
        driver=result.verdict.driver,
        known_bugs="\n".join(result.known_bugs.lines()),
        reason="; ".join(finding.text for finding in (*result.verdict.violations, *result.verdict.doubts)),
    )


def _metrics(result: RunResult) -> RunMetrics | None:
    # The numbers of a fault that nothing noticed would look like a failover without an outage.
    unnoticed = any(doubt.kind == "fault-without-effect" for doubt in result.verdict.doubts)
    return None if unnoticed else compute_metrics(result.history, result.verdict)


def _outcome(run: Run) -> str:
    outage = f", {run.metrics.outage_s:.2f} s without service" if run.metrics is not None else ""
    return f"{run.status}{outage}" + (f": {run.error or run.reason}" if run.reason else "")


def _time_left(matrix: Matrix, runs_left: int) -> str:
    if not runs_left:
        return ""
    lasted = [run.lasted_s for run in matrix.runs if run.metrics is not None] or [_ESTIMATED_RUN_S]
    return f"; about {max(1, round(runs_left * sum(lasted) / len(lasted) / 60))} min to go"

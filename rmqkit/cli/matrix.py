"""``rmqkit matrix``: the same faults on several versions, replication modes and backends, and one page."""

from __future__ import annotations

import os
import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import product
from pathlib import Path
from typing import Annotated, Final

import typer

from rmqkit.artifacts.run_folder import environment
from rmqkit.cli.options import (
    AsJson,
    BrokerConfig,
    MaxOutage,
    Rate,
    Threads,
    Timeout,
    Timing,
    broker_keys,
    check_traffic,
    duration,
    read_settings,
)
from rmqkit.cli.output import exit_code, live, say, show, show_json, table
from rmqkit.cli.results import RunRecorder, timestamped_name, write_with_fallback
from rmqkit.cli.runs import format_options, new_cluster
from rmqkit.cluster.backends.backend import AUTO, PROCESS
from rmqkit.cluster.backends.choice import build_if_missing, connect_backend
from rmqkit.cluster.cluster import Cluster
from rmqkit.errors import MachineError, RmqkitError, UsageError, plural
from rmqkit.faults import Schedule, Step
from rmqkit.faults.schedule import parse_scenarios, scenario_step
from rmqkit.history import History
from rmqkit.report import matrix as matrix_report
from rmqkit.report.matrix import ERROR, FAILED, IMPOSSIBLE, PASSED, Cell, Matrix, Run
from rmqkit.resources import Closing
from rmqkit.runs.execution import RunPlan, measure_throughput
from rmqkit.settings import DEFAULT_HOLD_S, DEFAULT_MODE, DEFAULT_RATE, DEFAULT_THREADS, MODE_NAMES, Settings
from rmqkit.signals import sigterm_as_exception
from rmqkit.spec.rules import check_mode
from rmqkit.timing import STOCK

SPEED_THREADS: Final = 10
WARM_UP_S: Final = 1.0
"""Seconds of traffic between the first acknowledged messages and the fault."""
_ESTIMATED_RUN_S: Final = 75.0
"""Estimated duration of a run, before the first one has ended."""


def matrix(
    *,
    versions: Annotated[
        str, typer.Option("--versions", help="RocketMQ versions to compare; missing ones are built")
    ] = "4.5.1,4.9.8,5.3.2",
    scenario: Annotated[
        str, typer.Option(help="comma-separated faults, or all; see docs/faults.md")
    ] = "leader-kill,pause,partition",
    backend: Annotated[
        str | None, typer.Option(help="auto (default), docker, process, or docker,process to compare both")
    ] = None,
    repeat: Annotated[
        int, typer.Option(help="number of runs for each combination; the page shows medians and ranges")
    ] = 1,
    hold: Annotated[
        float, typer.Option(parser=duration, show_default=False, help="duration of each fault (default 20s)")
    ] = DEFAULT_HOLD_S,
    rate: Rate = DEFAULT_RATE,
    threads: Threads = DEFAULT_THREADS,
    max_outage: MaxOutage = None,
    mode: Annotated[
        str | None,
        typer.Option(help=f"replication modes to compare, with commas: {MODE_NAMES}"),
    ] = None,
    config: BrokerConfig = None,
    timing: Timing = None,
    timeout: Timeout = None,
    report: Annotated[Path, typer.Option(help="folder for the results; finished runs in it are not repeated")] = Path(
        "matrix"
    ),
    as_json: AsJson = False,
) -> int:
    """Writes one page with the outage of every combination. To resume after an interruption, repeat the command."""
    options = MatrixOptions(
        hold_s=hold,
        rate=rate,
        threads=threads,
        max_outage_s=max_outage or 0.0,
        timing=read_settings(timing=timing).timing or STOCK,
        timeout_s=timeout,
    )
    names, version_names = parse_scenarios(scenario), _split_option("--versions", versions)
    modes, keys = _split_option("--mode", read_settings(mode=mode).mode), tuple(config or ())
    check_traffic(rate, threads)
    if not 1 <= hold <= 250:
        raise UsageError(
            f"--hold {hold:g} is not between 1 and 250 seconds", hint="20 s is enough to elect a new leader"
        )
    if not 1 <= repeat <= 1000:
        raise UsageError(f"--repeat {repeat} is not between 1 and 1000", hint="for example --repeat 5")
    broker_keys(keys)
    for version, mode_name in product(version_names, modes):
        check_mode(mode_name, version=version)
    with sigterm_as_exception():
        backends = _backends(backend, version_names[0])
        cells = tuple(Cell(*values, config=keys) for values in product(names, version_names, backends, modes))
        results = matrix_report.open_matrix(report, cells=cells, repeat=repeat, options=options.as_dict())
        results = _run_missing(results.retry_impossible(cells), cells, options, report)
    if as_json:
        show_json(results.as_dict())
    else:
        for part in matrix_report.tables(results):
            show(["", *table([part.columns, *part.rows], text_columns=part.text_columns)])
        if remarks := list(matrix_report.remarks(results)):
            show(["", *remarks])
    return results.exit_code(cells)


@dataclass(frozen=True, slots=True, kw_only=True)
class MatrixOptions:
    """The options that all runs of a matrix have in common."""

    hold_s: float
    rate: float
    threads: int
    max_outage_s: float
    timing: str
    timeout_s: float | None

    def settings(self, cell: Cell) -> Settings:
        """Return the settings of a cell's cluster."""
        return read_settings(
            version=cell.version, mode=cell.mode, timing=self.timing, timeout_s=self.timeout_s, backend=cell.backend
        )

    def as_dict(self) -> dict[str, float | str]:
        """Return the options that must be equal for runs to be comparable."""
        return {
            "hold_s": self.hold_s,
            "rate": self.rate,
            "threads": self.threads,
            "max_outage_s": self.max_outage_s,
            "speed_threads": SPEED_THREADS,
            "timing": self.timing,
        }


def _split_option(option: str, text: str) -> tuple[str, ...]:
    words = tuple(dict.fromkeys(filter(None, (word.strip() for word in text.split(",")))))
    if not words:
        raise UsageError(f"{option} is empty", hint="for example 4.5.1,4.9.8")
    return words


def _backends(option: str | None, version: str) -> tuple[str, ...]:
    """Return the chosen backends; ``auto`` is the one that works here. Raises BackendError if none does."""
    backends = []
    for name in _split_option("--backend", option) if option is not None else (None,):
        settings = read_settings(backend=name)
        if settings.backend == AUTO:
            with connect_backend(settings, version) as connected:
                backends.append(connected.name)
        else:
            backends.append(settings.backend)
    return tuple(dict.fromkeys(backends))


def _run_missing(matrix: Matrix, cells: Sequence[Cell], options: MatrixOptions, directory: Path) -> Matrix:
    """Do each missing run once. Every run is saved as soon as it ends, and the page is drawn even after an error."""
    tried: set[tuple[Cell, int]] = set()

    def missing() -> list[tuple[Cell, int]]:
        return [pending for pending in matrix.missing() if pending[0] in cells and pending not in tried]

    todo = missing()
    finished = sum(run.done for run in matrix.runs)
    prefix = f"{directory} already has {plural(finished, 'run')}; " if finished else ""
    say(f"{prefix}{len(todo)} to do" if todo else f"{prefix}nothing to do; to measure again, name another folder")
    if not matrix.runs:
        directory = _save(matrix, directory)  # so that the command can continue if the first run is interrupted
    try:
        with SharedCluster() as shared:
            while todo:
                cell, number = todo[0]
                tried.add(todo[0])
                name = f"{cell}" + (f", run {number}" if matrix.repeat > 1 else "")
                label = f"[{len(tried)}/{len(tried) + len(todo) - 1}] {name}"
                run = _run(cell, number, options, directory=directory, shared=shared, label=label)
                matrix = replace(
                    matrix.with_run(run),
                    commands=tuple(_commands(matrix, options)),
                    environment=environment(),
                    written_at=f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC",
                )
                directory = _save(matrix, directory)
                todo = missing()
                say(f"[{len(tried)}/{len(tried) + len(todo)}] {name}: {_outcome(run)}{_time_left(matrix, len(todo))}")
    except KeyboardInterrupt:
        if finished := sum(run.done for run in matrix.runs):
            say(f"{directory} has {plural(finished, 'run')}; repeat the command to resume")
        raise
    finally:
        if matrix.runs:
            _draw(matrix, directory)
    return matrix


def _save(matrix: Matrix, directory: Path) -> Path:
    """Save the matrix in ``directory``, or elsewhere if that fails. Returns the folder for the next runs."""

    def save(folder: Path) -> Path:
        matrix_report.save(matrix, folder)
        return folder

    return write_with_fallback(save, directory, name=timestamped_name("matrix", time.time())) or directory


def _draw(matrix: Matrix, directory: Path) -> None:
    try:
        say(f"the page is {matrix_report.draw(matrix, directory)}")
    except MachineError as error:
        say(f"rmqkit: the page could not be drawn: {error.what}; the same command draws it again")


def _commands(matrix: Matrix, options: MatrixOptions) -> Iterator[str]:
    """Yield the commands that repeat all runs: one for each replication mode with its configuration."""
    common = (
        ("repeat", matrix.repeat, 1),
        ("hold", options.hold_s, DEFAULT_HOLD_S),
        ("rate", options.rate, DEFAULT_RATE),
        ("threads", options.threads, DEFAULT_THREADS),
        ("max-outage", options.max_outage_s, 0.0),
        ("timing", options.timing, STOCK),
    )
    for mode, config in dict.fromkeys((cell.mode, cell.config) for cell in matrix.cells):
        cells = [cell for cell in matrix.cells if (cell.mode, cell.config) == (mode, config)]
        values = {
            "versions": ",".join(dict.fromkeys(cell.version for cell in cells)),
            "scenario": ",".join(dict.fromkeys(cell.scenario for cell in cells)),
            "backend": ",".join(dict.fromkeys(cell.backend for cell in cells)),
            **{name: value for name, value, default in common if value != default},
            "mode": mode if mode != DEFAULT_MODE else None,
            "config": list(config),
        }
        yield shlex.join(["rmqkit", "matrix", *format_options(values)])


def _ensure_built(version: str, *, backend: str) -> None:
    settings = read_settings(version=version, backend=backend)
    with connect_backend(settings, version) as connected:
        build_if_missing(settings, backend=connected, say=say)


def _outcome(run: Run) -> str:
    outage = f", {run.metrics.outage_s:.2f} s without service" if run.metrics is not None else ""
    return f"{run.status}{outage}" + (f": {run.error or run.why}" if run.why else "")


def _time_left(matrix: Matrix, runs_left: int) -> str:
    if not runs_left:
        return ""
    lasted = [run.lasted_s for run in matrix.runs if run.metrics is not None] or [_ESTIMATED_RUN_S]
    return f"; about {max(1, round(runs_left * sum(lasted) / len(lasted) / 60))} min to go"


# ---- one run ---------------------------------------------------------------------------------------------------------


class SharedCluster(Closing):
    """The cluster of a run. The next run reuses the cluster if it is healthy and has the right configuration."""

    def __init__(self) -> None:
        self._stack = ExitStack()
        self._key: tuple[object, ...] = ()
        self._cluster: Cluster | None = None
        self.used = False
        """Whether a run has finished on this cluster with every replica fully read."""

    def close(self) -> None:
        """Take the cluster down, if there is one."""
        self._cluster, self.used = None, False
        self._stack.close()

    def start(self, cell: Cell, step: Step, options: MatrixOptions, *, on_progress: Callable[[str], None]) -> Cluster:
        """Return the running cluster if it is the right one, or start another."""
        key = (cell.cluster, step.fault.spec_overrides)
        if self._cluster is None or key != self._key:
            self.close()
            starting = new_cluster(
                options.settings(cell),
                on_progress,
                spec_overrides=step.fault.spec_overrides,
                config=broker_keys(cell.config),
            )
            self._cluster = self._stack.enter_context(starting)
            self._key = key
        return self._cluster


def _run(cell: Cell, number: int, options: MatrixOptions, *, directory: Path, shared: SharedCluster, label: str) -> Run:
    """Do one run and keep its data below ``directory``. An error of the cluster or the machine is part of the result.

    On KeyboardInterrupt, the run is discarded.
    """
    try:
        _ensure_built(cell.version, backend=cell.backend)  # before live(): a build has a progress bar of its own
    except MachineError as error:
        return Run(cell=cell, number=number, status=ERROR, exit_code=exit_code(error), why=error.what, error=str(error))
    folder = matrix_report.artifacts_folder(directory, cell, number)
    step = scenario_step(cell.scenario, gap_s=WARM_UP_S, hold_s=options.hold_s)
    started = time.monotonic()
    run = Run(cell=cell, number=number, status=ERROR, exit_code=0, load=round(os.getloadavg()[0], 1))
    if cell.backend == PROCESS and (reason := step.fault.unsupported_by_processes()):
        return replace(run, status=IMPOSSIBLE, why=reason)
    try:
        with live(label) as on_progress:
            try:
                run = _run_on_cluster(run, step, options, shared=shared, folder=folder, on_progress=on_progress)
            finally:
                shared.used = run.status in (PASSED, FAILED)
                if not shared.used:
                    on_progress("taking the cluster down")
                    shared.close()
    except RmqkitError as error:
        run = replace(run, exit_code=exit_code(error), why=error.what, error=str(error))
    artifacts = f"{folder.parent.name}/{folder.name}" if folder.exists() else ""
    return replace(run, artifacts=artifacts, lasted_s=round(time.monotonic() - started, 1))


def _run_on_cluster(
    run: Run,
    step: Step,
    options: MatrixOptions,
    *,
    shared: SharedCluster,
    folder: Path,
    on_progress: Callable[[str], None],
) -> Run:
    cell, history = run.cell, History()
    recorded = {"version": cell.version, **options.as_dict(), "timeout_s": options.settings(cell).timeout_s}
    fault = cell.scenario.capitalize()
    report = RunRecorder(directory=folder, history=history, options=recorded, command="chaos", fault=fault, page=False)
    with report:
        cluster = shared.start(cell, step, options, on_progress=on_progress)
        group = cluster.peer_set.groups[0]
        if info := cluster.build_info():
            run = replace(run, build=str(info), label=info.short)
        if reason := step.fault.unsupported_reason(cluster):
            return replace(run, status=IMPOSSIBLE, why=reason)
        if cluster.peer_set.replication.no_election_reason:
            step = replace(step, allow_quorum_loss=True)  # the point is to measure this outage
        plan = RunPlan(rate=options.rate, threads=options.threads, max_outage_s=options.max_outage_s)
        result = report.run(cluster, Schedule((step,)), group=group, plan=plan, on_progress=on_progress)
        if not shared.used:
            on_progress("measuring throughput")
            # After the fault, because brokers are slower just after their start.
            with suppress(RmqkitError):
                run = replace(run, sends_per_s=measure_throughput(cluster, group=group, threads=SPEED_THREADS))
        return replace(
            run,
            status=str(result.verdict.status),
            exit_code=result.verdict.exit_code,
            why="; ".join(finding.text for finding in (*result.verdict.violations, *result.verdict.doubts)),
            metrics=matrix_report.compute_metrics(history, result.verdict),
        )

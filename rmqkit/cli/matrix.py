"""``rmqkit matrix``: the same faults on several versions, replication modes and backends, and one page."""

from __future__ import annotations

import os
import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import product
from pathlib import Path
from typing import Annotated, Final

import typer

from rmqkit.artifacts.run_folder import environment
from rmqkit.checks import Verdict
from rmqkit.cli.options import (
    AsJson,
    BrokerConfig,
    MaxOutage,
    Rate,
    Threads,
    Timeout,
    Timing,
    broker_keys,
    check_max_outage,
    duration,
    settings,
)
from rmqkit.cli.output import columns, exit_code, live, say, show, show_json, show_text
from rmqkit.cli.recording import RunReport, stamped, write_anywhere
from rmqkit.cli.runs import new_cluster, option_words
from rmqkit.cli.target import backend_of
from rmqkit.cluster.backends.backend import DOCKER, PROCESS
from rmqkit.cluster.backends.choice import build_if_missing
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.ownership import sigterm_as_exception
from rmqkit.errors import MachineError, RmqkitError, UsageError
from rmqkit.faults import Schedule, Step
from rmqkit.faults.schedule import parse_scenarios, scenario_step
from rmqkit.history import History
from rmqkit.report import matrix as matrix_folder
from rmqkit.report.matrix import (
    ERROR,
    FAILED,
    IMPOSSIBLE,
    PASSED,
    Cell,
    Matrix,
    Run,
    costs,
    figures_of,
    phases,
    remarks,
    speeds,
)
from rmqkit.resources import Closing
from rmqkit.scenario import DrillPlan, full_speed
from rmqkit.settings import DEFAULT_HOLD_S, DEFAULT_MODE, DEFAULT_RATE, DEFAULT_THREADS, Settings
from rmqkit.spec.rules import check_mode
from rmqkit.spec.timing import STOCK

SPEED_THREADS: Final = 10
GAP_S: Final = 1.0
"""Traffic before the fault, beside the messages that are waited for."""
_USUAL_S: Final = 75.0
"""Estimated duration of a run, before the first one has ended."""


def matrix(
    *,
    versions: Annotated[
        str, typer.Option("--versions", help="RocketMQ versions to compare; missing ones are built")
    ] = "4.5.1,4.9.8,5.3.2",
    scenario: Annotated[
        str, typer.Option(help="faults to compare, such as pause or follower-kill, or all")
    ] = "leader-kill,pause,partition",
    backend: Annotated[
        str | None, typer.Option(help="docker or process, or docker,process to compare them (default auto)")
    ] = None,
    repeat: Annotated[int, typer.Option(help="runs of each combination; several give medians and ranges")] = 1,
    hold: Annotated[
        float, typer.Option(parser=duration, show_default=False, help="duration of each fault (default 20s)")
    ] = DEFAULT_HOLD_S,
    rate: Rate = DEFAULT_RATE,
    threads: Threads = DEFAULT_THREADS,
    max_outage: MaxOutage = None,
    mode: Annotated[
        str | None,
        typer.Option(help="replication modes to compare: dledger (default), controller, master-slave, single"),
    ] = None,
    config: BrokerConfig = None,
    timing: Timing = None,
    timeout: Timeout = None,
    report: Annotated[Path, typer.Option(help="folder for the results; finished runs in it are not repeated")] = Path(
        "matrix"
    ),
    as_json: AsJson = False,
) -> int:
    """Writes one page with the outage of every combination. If it is interrupted, the same command continues."""
    check_max_outage(max_outage)
    how = How(
        hold_s=hold,
        rate=rate,
        threads=threads,
        max_outage_s=max_outage or 0.0,
        timing=settings(timing=timing).timing or STOCK,
        timeout_s=timeout,
    )
    names, wanted = parse_scenarios(scenario), _words("--versions", versions)
    modes, keys = _words("--mode", settings(mode=mode).mode), tuple(config or ())
    _check(how, repeat)
    broker_keys(keys)
    for version, each in product(wanted, modes):
        check_mode(each, version=version)
    with sigterm_as_exception():
        backends = _backends(backend, wanted[0])
        cells = tuple(Cell(*each, config=keys) for each in product(names, wanted, backends, modes))
        found = matrix_folder.open_matrix(report, cells=cells, repeat=repeat, options=how.as_dict())
        found = _carry_out(found.retry_impossible(cells), cells, how, report)
    if as_json:
        show_json(found.as_dict())
    else:
        _show(found)
    return found.exit_code(cells)


@dataclass(frozen=True, slots=True, kw_only=True)
class How:
    """The options that all runs of a matrix have in common."""

    hold_s: float
    rate: float
    threads: int
    max_outage_s: float
    timing: str
    timeout_s: float | None

    def settings(self, cell: Cell) -> Settings:
        """The settings of a cell's cluster."""
        return settings(
            version=cell.version, mode=cell.mode, timing=self.timing, timeout_s=self.timeout_s, backend=cell.backend
        )

    def as_dict(self) -> dict[str, float | str]:
        """What must be the same for runs to be comparable."""
        return {
            "hold_s": self.hold_s,
            "rate": self.rate,
            "threads": self.threads,
            "max_outage_s": self.max_outage_s,
            "speed_threads": SPEED_THREADS,
            "timing": self.timing,
        }


def _words(option: str, text: str) -> tuple[str, ...]:
    words = tuple(dict.fromkeys(filter(None, (word.strip() for word in text.split(",")))))
    if not words:
        raise UsageError(f"{option} names nothing", hint="for example 4.5.1,4.9.8")
    return words


def _check(how: How, repeat: int) -> None:
    """Raise UsageError for options that no run can have."""
    if not how.rate > 0 or how.threads < 1:
        raise UsageError("--rate and --threads must be positive", hint="for example --rate 200 --threads 4")
    if not 1 <= how.hold_s <= 250:
        raise UsageError(
            f"--hold {how.hold_s:g} is not between 1 and 250 seconds", hint="20 s are enough for a new leader"
        )
    if not 1 <= repeat <= 1000:
        raise UsageError(f"--repeat {repeat} is not between 1 and 1000", hint="for example --repeat 5")


def _backends(asked: str | None, version: str) -> tuple[str, ...]:
    """The chosen backends; ``auto`` is the one that works here. Raises BackendError if none does."""
    found = []
    for name in _words("--backend", asked) if asked is not None else (None,):
        chosen = settings(backend=name)
        if chosen.backend not in (DOCKER, PROCESS):
            with backend_of(chosen).connected(version) as engine:
                found.append(engine.name)
        else:
            found.append(chosen.backend)
    return tuple(dict.fromkeys(found))


def _carry_out(matrix: Matrix, cells: Sequence[Cell], how: How, directory: Path) -> Matrix:
    """Do each missing run once. Every run is saved as soon as it ends, and the page is drawn even after an error."""
    tried: set[tuple[Cell, int]] = set()

    def missing() -> list[tuple[Cell, int]]:
        return [each for each in matrix.missing() if each[0] in cells and each not in tried]

    left = missing()
    there = sum(run.done for run in matrix.runs)
    said = f"{there} runs are in {directory} already; " if there else ""
    say(f"{said}{len(left)} to do" if left else f"{said}nothing to do; to measure again, name another folder")
    if not matrix.runs:
        directory = _save(matrix, directory)  # the folder is the matrix's, even if the first run is interrupted
    try:
        with SharedCluster() as shared:
            while left:
                cell, number = left[0]
                tried.add(left[0])
                name = f"{cell}" + (f", run {number}" if matrix.repeat > 1 else "")
                shown = f"[{len(tried)}/{len(tried) + len(left) - 1}] {name}"
                done = _run(cell, number, how, directory=directory, shared=shared, name=shown)
                matrix = replace(
                    matrix.with_run(done),
                    commands=tuple(_commands(matrix, how)),
                    environment=environment(),
                    written_at=f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC",
                )
                directory = _save(matrix, directory)
                left = missing()
                say(f"[{len(tried)}/{len(tried) + len(left)}] {name}: {_outcome(done)}{_to_go(matrix, len(left))}")
    except KeyboardInterrupt:
        if there := sum(run.done for run in matrix.runs):
            say(f"{there} runs are in {directory}; the same command continues")
        raise
    finally:
        if matrix.runs:
            _draw(matrix, directory)
    return matrix


def _save(matrix: Matrix, directory: Path) -> Path:
    """Save it to ``directory``, or elsewhere if that fails; returns the folder, which the next runs use, too."""

    def save(folder: Path) -> Path:
        matrix_folder.save(matrix, folder)
        return folder

    return write_anywhere(save, directory, name=stamped("matrix", time.time())) or directory


def _draw(matrix: Matrix, directory: Path) -> None:
    try:
        say(f"the page is {matrix_folder.draw(matrix, directory)}")
    except MachineError as error:
        say(f"rmqkit: the page could not be drawn: {error.what}; the same command draws it again")


def _commands(matrix: Matrix, how: How) -> Iterator[str]:
    """The commands that do all of these runs: one for each replication mode with its configuration."""
    common = (
        ("repeat", matrix.repeat, 1),
        ("hold", how.hold_s, DEFAULT_HOLD_S),
        ("rate", how.rate, DEFAULT_RATE),
        ("threads", how.threads, DEFAULT_THREADS),
        ("max-outage", how.max_outage_s, 0.0),
        ("timing", how.timing, STOCK),
    )
    for mode, config in dict.fromkeys((cell.mode, cell.config) for cell in matrix.cells):
        cells = [cell for cell in matrix.cells if (cell.mode, cell.config) == (mode, config)]
        options = {
            "versions": ",".join(dict.fromkeys(cell.version for cell in cells)),
            "scenario": ",".join(dict.fromkeys(cell.scenario for cell in cells)),
            "backend": ",".join(dict.fromkeys(cell.backend for cell in cells)),
            **{name: value for name, value, usual in common if value != usual},
            "mode": mode if mode != DEFAULT_MODE else None,
            "config": list(config),
        }
        yield shlex.join(["rmqkit", "matrix", *option_words(options)])


def _ensure_built(version: str, *, backend: str) -> None:
    """Build the version if it is missing. Raises what a build raises."""
    chosen = settings(version=version, backend=backend)
    with backend_of(chosen).connected(version) as engine:
        build_if_missing(chosen, backend=engine, say=say)


def _run(cell: Cell, number: int, how: How, *, directory: Path, shared: SharedCluster, name: str) -> Run:
    try:
        # Before live(): a build has a progress bar of its own.
        _ensure_built(cell.version, backend=cell.backend)
    except MachineError as error:
        return Run(cell=cell, number=number, status=ERROR, exit_code=exit_code(error), why=error.what, error=str(error))
    with live(name) as on_step:
        folder = matrix_folder.artifacts_folder(directory, cell, number)
        return do_run(cell, number, how, shared=shared, folder=folder, on_step=on_step)


def _outcome(run: Run) -> str:
    """How a run ended, in one line."""
    figures = run.figures
    away = f", {figures.away_s:.2f} s without service" if figures is not None else ""
    return f"{run.status}{away}" + (f": {run.error or run.why}" if run.why else "")


def _to_go(matrix: Matrix, left: int) -> str:
    if not left:
        return ""
    lasted = [run.lasted_s for run in matrix.runs if run.figures is not None] or [_USUAL_S]
    return f"; about {max(1, round(left * sum(lasted) / len(lasted) / 60))} min to go"


def _show(matrix: Matrix) -> None:
    """The page's tables on a terminal."""
    for found in (costs(matrix), phases(matrix), speeds(matrix)):
        if found is not None:
            show(["", *columns([found.columns, *found.rows], words=found.words)])
    if said := list(remarks(matrix)):
        show_text(["", *said])


# ---- one run ---------------------------------------------------------------------------------------------------------


class SharedCluster(Closing):
    """The cluster of a run. The next run uses it too if it needs the same one, and if this one left it healthy."""

    def __init__(self) -> None:
        self._stack = ExitStack()
        self._key: tuple[object, ...] = ()
        self._cluster: Cluster | None = None
        self.used = False
        """Whether a run on it has ended with every replica read to its end."""

    def close(self) -> None:
        """Take the cluster down, if there is one."""
        self._cluster, self.used = None, False
        self._stack.close()

    def start(self, cell: Cell, step: Step, how: How, *, on_step: Callable[[str], None]) -> Cluster:
        """Return the running cluster if it is the right one, or start another."""
        key = (cell.cluster, step.fault.pod)
        if self._cluster is None or key != self._key:
            self.close()
            chosen = how.settings(cell)
            self._cluster = self._stack.enter_context(
                new_cluster(chosen, on_step, pod=step.fault.pod, config=broker_keys(cell.config))
            )
            self._key = key
        return self._cluster


def do_run(
    cell: Cell, number: int, how: How, *, shared: SharedCluster, folder: Path, on_step: Callable[[str], None]
) -> Run:
    """Do one run and keep its data in ``folder``. An error of the cluster or the machine is part of the result.

    Raises KeyboardInterrupt, which leaves nothing of the run.
    """
    step = scenario_step(cell.scenario, gap_s=GAP_S, hold_s=how.hold_s)
    began = time.monotonic()
    run = Run(cell=cell, number=number, status=ERROR, exit_code=0, load=round(os.getloadavg()[0], 1))
    try:
        if cell.backend == PROCESS and (why := step.fault.unsupported_by_processes()):
            return replace(run, status=IMPOSSIBLE, why=why)
        try:
            run = _on_a_cluster(run, step, how, shared=shared, folder=folder, on_step=on_step)
        finally:
            shared.used = run.status in (PASSED, FAILED)
            if not shared.used:
                on_step("taking the cluster down")
                shared.close()
    except RmqkitError as error:
        run = replace(run, exit_code=exit_code(error), why=error.what, error=str(error))
    artifacts = f"{folder.parent.name}/{folder.name}" if folder.exists() else ""
    return replace(run, artifacts=artifacts, lasted_s=round(time.monotonic() - began, 1))


def _on_a_cluster(
    run: Run, step: Step, how: How, *, shared: SharedCluster, folder: Path, on_step: Callable[[str], None]
) -> Run:
    cell, record = run.cell, History()
    options = {"version": cell.version, **how.as_dict(), "timeout_s": how.settings(cell).timeout_s}
    with RunReport(
        directory=folder,
        history=record,
        options=options,
        command="chaos",
        fault=cell.scenario.capitalize(),
        page=False,
    ) as report:
        cluster = shared.start(cell, step, how, on_step=on_step)
        group = cluster.members.groups[0]
        if info := cluster.build_info():
            run = replace(run, build=str(info), label=info.short)
        if why := step.fault.unsupported_reason(cluster):
            return replace(run, status=IMPOSSIBLE, why=why)
        if cluster.members.replication.no_successor:
            step = replace(step, allow_quorum_loss=True)  # how long the service is away is what is measured
        plan = DrillPlan(rate=how.rate, threads=how.threads, max_outage_s=how.max_outage_s)
        result = report.run(cluster, Schedule((step,)), group=group, plan=plan, on_step=on_step)
        if not shared.used:
            on_step("measuring how fast it takes messages")
            run = replace(run, sends_per_s=_speed(cluster, group))
        return replace(
            run,
            status=str(result.verdict.status),
            exit_code=result.verdict.exit_code,
            why=_against(result.verdict),
            figures=figures_of(record, result.verdict),
        )


def _speed(cluster: Cluster, group: str) -> float | None:
    """Measured after the fault, because brokers are slower just after their start. None if it fails."""
    try:
        return full_speed(cluster, group=group, threads=SPEED_THREADS)
    except RmqkitError:
        return None


def _against(verdict: Verdict) -> str:
    """The reasons of a verdict that is not PASSED."""
    return "; ".join(each.text for each in (*verdict.violations, *verdict.doubts))

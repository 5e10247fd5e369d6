"""Save a matrix of faults and versions, and create its figures and Markdown page.

Import this module only to draw something, because it needs matplotlib (extra ``report``).
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from itertools import product
from pathlib import Path
from statistics import median
from typing import Any, Final, Self

from matplotlib.figure import Figure

from rmqkit.artifacts.run_folder import check_format, check_target, escape_markdown, write_files
from rmqkit.checks import LOST, AckGap, Outage, Timeline, Verdict, lost_ids, outages, timelines
from rmqkit.errors import MachineError, UsageError
from rmqkit.history import Event, History
from rmqkit.history.history import CAUGHT_UP, ELECTED, FAULT_UNDONE, FIRST_ACK, LEADER_LOST, SERVING
from rmqkit.replication import DLEDGER
from rmqkit.report import require_report_libraries
from rmqkit.report.analysis import NO_VALUE, TextTable, format_count, format_milliseconds, format_rate
from rmqkit.report.figures import colour, fixed_settings, legend, row_panel, save_figure, series_colour
from rmqkit.report.page import templates

FORMAT: Final = 1
FAILED, ERROR, INCONCLUSIVE, PASSED, IMPOSSIBLE = "FAILED", "ERROR", "INCONCLUSIVE", "PASSED", "NOT POSSIBLE"
STATUSES: Final = (FAILED, ERROR, INCONCLUSIVE, PASSED, IMPOSSIBLE)
"""How a run can end, from the worst to the best. ERROR means that it failed before a verdict, NOT POSSIBLE that the
version or the backend does not support the fault."""
JUDGED: Final = (FAILED, INCONCLUSIVE, PASSED)

PHASES: Final[Mapping[str, str]] = {
    LEADER_LOST: "leader missed",
    ELECTED: "successor elected",
    SERVING: "it serves",
    "registered": "NameServers name it",
    FIRST_ACK: "client served",
}
"""The phases of a leader change, by their names in ``checks.timelines``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RunMetrics:
    """The numbers of one run.

    ``outage_s``: the longest time without an acknowledgement around the fault, for the slowest client.
    ``other_outages_s``: all other such times of 1 s or more, for example because a returning peer disturbs the service.
    ``phases``: the seconds from the fault to each of :data:`PHASES` of the first leader change, if there was one.
    ``precision_s``: the precision of the phases that were polled. None if it is unknown.
    ``recovery_s``: the time from the end of the fault until every peer had caught up. None if that was not observed.
    """

    outage_s: float
    other_outages_s: tuple[float, ...] = ()
    phases: Mapping[str, float] = field(default_factory=dict)
    precision_s: float | None = None
    recovery_s: float | None = None
    acknowledged: int = 0
    refused: int = 0
    unknown: int = 0
    lost: int = 0
    duplicated: int = 0


def compute_metrics(history: History, verdict: Verdict) -> RunMetrics:
    """Return the numbers of a run with one fault."""
    fault_outages = outages(history, each_sender=True)
    fault = next(iter(timelines(history)), None)
    events = _first_leader_change(fault) if fault is not None else {}
    longest = max(fault_outages, key=lambda outage: outage.gap_s, default=None)
    counts = verdict.counts
    return RunMetrics(
        outage_s=round(longest.gap_s, 3) if longest is not None else 0.0,
        other_outages_s=tuple(
            round(gap.lasted_s, 3)
            for gap in verdict.ack_gaps
            if gap.kind == "client" and gap.open_at != "start" and not _belongs_to(longest, gap)
        ),
        phases={name: round(fault.since_s(event) or 0.0, 3) for name, event in events.items()} if fault else {},
        # 0 means that the precision was not recorded.
        precision_s=max((event.within_ns for name, event in events.items() if name != FIRST_ACK), default=0) / 1e9
        or None,
        recovery_s=_recovery_s(fault) if fault is not None else None,
        acknowledged=counts["acknowledged"],
        refused=counts["refused"],
        unknown=counts["unknown"],
        lost=len(lost_ids(history)) if any(finding.kind in LOST for finding in verdict.violations) else 0,
        # Each replica has its own finding, and the same message may be duplicated on all of them.
        duplicated=max((finding.count for finding in verdict.violations if finding.kind == "duplicated"), default=0),
    )


def _belongs_to(outage: Outage | None, gap: AckGap) -> bool:
    """Return whether a gap belongs to this outage, for the same or another client."""
    if outage is None or outage.first_ack_ns is None:
        return False
    return gap.start_ns < outage.first_ack_ns and gap.end_ns > (outage.last_ack_ns or 0)


def _first_leader_change(fault: Timeline) -> dict[str, Event]:
    """Return the events of the first leader change after the injection. Empty if the leader did not change."""
    events: dict[str, Event] = {}
    for event in fault.events:
        if event.step in PHASES and (fault.since_s(event) or 0) > 0:
            events.setdefault(event.step, event)
    return {name: events[name] for name in PHASES if name in events} if ELECTED in events else {}


def _recovery_s(fault: Timeline) -> float | None:
    times_ns = {event.step: event.at_ns for event in fault.events}
    if FAULT_UNDONE not in times_ns or CAUGHT_UP not in times_ns:
        return None
    return round((times_ns[CAUGHT_UP] - times_ns[FAULT_UNDONE]) / 1e9, 3)


@dataclass(frozen=True, slots=True, order=True)
class Cell:
    """One combination to compare. ``config`` has further keys of ``broker.conf``, each as ``KEY=VALUE``."""

    scenario: str
    version: str
    backend: str
    mode: str = DLEDGER.name
    config: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.scenario} on {self.version} ({self.backend}, {self.replication})"

    @classmethod
    def parse(cls, data: Mapping[str, Any]) -> Self:
        """Read the plain values of ``matrix.json``."""
        return cls(**{**data, "config": tuple(data.get("config", ()))})

    @property
    def replication(self) -> str:
        """The replication mode with its configuration."""
        return ", ".join((self.mode, *self.config))

    @property
    def cluster(self) -> tuple[object, ...]:
        """A key that is equal for cells that can share a cluster."""
        return self.version, self.backend, self.mode, self.config


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """The result of one run of a cell.

    ``status``: one of :data:`STATUSES`. ``exit_code``: the exit code of the command line for it.
    ``why``: what went wrong, in one sentence. ``error``: the whole message of an error.
    ``build``: what the version was built from. ``label``: the same in short (``store_with_dledger=4.5.1``).
    ``artifacts``: the folder with the run's data, relative to that of the matrix, if there is one.
    ``sends_per_s``: acknowledged sends per second at full speed after the fault.
    ``load``: the machine's load average over one minute when the run started.
    """

    cell: Cell
    number: int
    status: str
    exit_code: int
    why: str = ""
    error: str = ""
    build: str = ""
    label: str = ""
    artifacts: str = ""
    metrics: RunMetrics | None = None
    sends_per_s: float | None = None
    load: float | None = None
    lasted_s: float = 0.0

    @property
    def done(self) -> bool:
        """Whether the run is complete: it has a verdict, or is not possible."""
        return self.status in (*JUDGED, IMPOSSIBLE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Matrix:
    """The requested ``cells`` in order, and the results of their ``runs`` so far.

    ``options`` are common to all runs. ``repeat`` is the number of runs of each cell.
    """

    cells: tuple[Cell, ...]
    repeat: int
    options: Mapping[str, Any]
    runs: tuple[Run, ...] = ()
    commands: tuple[str, ...] = ()
    environment: Mapping[str, str] = field(default_factory=dict)
    written_at: str = ""

    def of(self, cell: Cell) -> tuple[Run, ...]:
        """Return the runs of a cell, in order."""
        return tuple(sorted((run for run in self.runs if run.cell == cell), key=lambda run: run.number))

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
        return {"format": FORMAT, **asdict(self)}

    @classmethod
    def parse(cls, data: Any, *, where: str) -> Self:
        """Read the result of :meth:`as_dict` back. Raises UsageError if it is invalid."""
        check_format(data, FORMAT, where=where, hint="name another folder")
        try:
            values = {name: value for name, value in data.items() if name != "format"}
            cells, runs = tuple(map(Cell.parse, values["cells"])), tuple(map(_parse_run, values["runs"]))
            return cls(**{**values, "cells": cells, "runs": runs, "commands": tuple(values["commands"])})
        except (KeyError, TypeError, ValueError, AttributeError) as error:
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


NOT_RUN = "not run"
_BUSY_LOAD = 4
"""The load per processor above which the machine counts as busy. After another run it is up to 2."""


def drop_none(values: Iterable[float | None]) -> list[float]:
    return [value for value in values if value is not None]


def format_durations(values: Iterable[float | None]) -> str:
    """Format a time, for example as ``6.37 s``. Several runs give the median and the range: ``6.37 s (6.20–7.01)``."""
    times_s = drop_none(values)
    if not times_s:
        return NO_VALUE
    return f"{median(times_s):.2f} s" + (f" ({min(times_s):.2f}–{max(times_s):.2f})" if len(times_s) > 1 else "")


def impact_table(matrix: Matrix) -> TextTable:
    """Return a table with the effects of each fault on each version: outages, lost messages and recovery times."""
    rows = []
    for cell in matrix.cells:
        runs = matrix.of(cell)
        metrics = [run.metrics for run in runs if run.metrics is not None]
        again = [sum(item.other_outages_s) for item in metrics]
        # An INCONCLUSIVE run may not have read every replica.
        read = [run.metrics for run in runs if run.metrics is not None and run.status in (PASSED, FAILED)]
        rows.append(
            [
                *_cell_names(matrix, cell).values(),
                _verdicts(runs),
                format_durations(item.outage_s for item in metrics),
                format_durations(again if any(again) else ()),
                format_count(sum(item.lost for item in read) if read else None),
                format_count(sum(item.duplicated for item in read) if read else None),
                format_durations(item.recovery_s for item in metrics),
            ]
        )
    names = list(_cell_names(matrix, matrix.cells[0]))
    columns = ["verdict", "without service", "again later", "lost", "duplicated", "all back after"]
    return TextTable([*names, *columns], rows, text_columns=len(names) + 1)


def _verdicts(runs: Sequence[Run]) -> str:
    """Summarize the verdicts of runs, for example as ``PASSED`` or ``2 PASSED, 1 FAILED``."""
    numbers = Counter(run.status for run in runs)
    if len(numbers) < 2:
        return next(iter(numbers), NOT_RUN)
    order = (PASSED, INCONCLUSIVE, FAILED, ERROR, IMPOSSIBLE)
    return ", ".join(f"{numbers[status]} {status}" for status in order if numbers[status])


def phase_table(matrix: Matrix) -> TextTable | None:
    """Return a table with the seconds from the fault to each phase of a leader change, and their precision.

    Returns None if no leader changed.
    """
    rows = []
    for cell in matrix.cells:
        if changes := matrix.leader_changes(cell):
            times = [format_durations(item.phases.get(name) for item in changes) for name in PHASES]
            precision_s = max(drop_none(item.precision_s for item in changes), default=None)
            precision = format_milliseconds(None if precision_s is None else 1000 * precision_s)
            rows.append([*_cell_names(matrix, cell).values(), *times, precision])
    names = list(_cell_names(matrix, matrix.cells[0]))
    return TextTable([*names, *PHASES.values(), "precision"], rows, text_columns=len(names)) if rows else None


def throughput_table(matrix: Matrix) -> TextTable | None:
    """Return a table with the acknowledged sends per second of each version after the fault.

    Returns None if no run has a verdict, because this is measured afterwards.
    """
    rows = []
    for name, runs in _series(matrix).items():
        rates = drop_none(run.sends_per_s for run in runs)
        if rates or any(run.metrics is not None for run in runs):
            spread = f"{format_rate(min(rates))}–{format_rate(max(rates))}" if len(rates) > 1 else NO_VALUE
            rows.append([name, format_rate(median(rates) if rates else None), spread, str(len(rates))])
    return TextTable(["version", "sends per second", "range", "runs"], rows) if rows else None


def tables(matrix: Matrix) -> list[TextTable]:
    """Return all tables for which there is data, in the order of the page."""
    return [
        table for table in (impact_table(matrix), phase_table(matrix), throughput_table(matrix)) if table is not None
    ]


def remarks(matrix: Matrix) -> Iterator[str]:
    """Return a sentence for each problem and for missing runs."""
    for cell in matrix.cells:
        runs, name = matrix.of(cell), _name(matrix, cell)
        problems: dict[str, list[int]] = {}
        for run in runs:
            if run.why:
                problems.setdefault(f"{run.status}: {run.why}", []).append(run.number)
        for text, numbers in problems.items():
            which = f", run {', '.join(map(str, numbers))} of {matrix.repeat}" if len(runs) > 1 else ""
            yield f"{name}{which}: {text}"
        left = sum(1 for other, _ in matrix.missing() if other == cell) - sum(run.status == ERROR for run in runs)
        if left > 0:
            yield f"{name}: " + (f"{left} of {matrix.repeat} runs have not been done" if runs else "not run yet")
    loads = drop_none(run.load for run in matrix.runs)
    processors = matrix.environment.get("processors", "")
    if loads and processors.isdigit() and max(loads) > _BUSY_LOAD * int(processors):
        yield (
            f"the machine was busy with other work: load {min(loads):g} to {max(loads):g} on {processors} processors "
            "when runs began; times are upper bounds, and differences between versions may be noise"
        )


def _cell_names(matrix: Matrix, cell: Cell) -> dict[str, str]:
    """Return what identifies a cell, by column: backend and mode only if the cells differ in them.

    The version includes the release it was built from if its name does not show it.
    """
    labels = (run.label for run in matrix.runs if run.cell.version == cell.version and run.label)
    names = {"scenario": cell.scenario, "version": next(labels, cell.version)}
    if len({other.backend for other in matrix.cells}) > 1:
        names["backend"] = cell.backend
    if {other.replication for other in matrix.cells} != {DLEDGER.name}:
        names["mode"] = cell.replication
    return names


def _name(matrix: Matrix, cell: Cell) -> str:
    return " ".join(_cell_names(matrix, cell).values())


def _series(matrix: Matrix) -> dict[str, list[Run]]:
    """Return the runs of each version, separately for each backend and replication mode, by name."""
    series: dict[str, list[Run]] = {}
    for cell in matrix.cells:
        series.setdefault(_name(matrix, cell).removeprefix(f"{cell.scenario} "), []).extend(matrix.of(cell))
    return series


def figures(matrix: Matrix) -> dict[str, Figure]:
    """Draw each figure for which there is data."""
    plots = {}
    if any(run.metrics is not None for run in matrix.runs):
        plots["outage"] = _outages(matrix)
    if any(map(matrix.leader_changes, matrix.cells)):
        plots["phases"] = _phase_times(matrix)
    speeds = {name: drop_none(run.sends_per_s for run in runs) for name, runs in _series(matrix).items()}
    bars = [(name, n, rates, f"{median(rates):,.0f}") for n, (name, rates) in enumerate(speeds.items()) if rates]
    if bars:
        plots["speed"] = _bars("Sends at full speed", bars, unit="messages per second")
    return plots


def _outages(matrix: Matrix) -> Figure:
    """Draw the time without service in each cell."""
    versions = list(_series(matrix))
    bars = []
    for cell in matrix.cells:
        runs, name = matrix.of(cell), _name(matrix, cell)
        times_s = [run.metrics.outage_s for run in runs if run.metrics is not None]
        if times_s:
            text = f"{median(times_s):.1f} s"
        elif not runs:
            text = NOT_RUN
        else:
            text = "not possible" if {run.status for run in runs} == {IMPOSSIBLE} else "failed before a verdict"
        bars.append((name, versions.index(name.removeprefix(f"{cell.scenario} ")), times_s, text))
    return _bars("Time without service", bars)


def _bars(title: str, bars: Sequence[tuple[str, int, Sequence[float], str]], *, unit: str = "seconds") -> Figure:
    """Draw a row for each name: a bar in the colour of its series up to the median, a dot for each run, and a text."""
    figure, axes = row_panel(title, [name for name, *_ in bars], unit=unit)
    for place, (_, series, values, text) in enumerate(bars):
        if values:
            axes.barh(place, median(values), height=0.6, color=series_colour(series), alpha=0.8)
        if len(values) > 1:
            places = [place] * len(values)
            axes.plot(values, places, linestyle="none", marker="o", markersize=3, color=colour("ink"), clip_on=False)
        end = (max(values, default=0), place)
        axes.annotate(text, end, xytext=(5, 0), textcoords="offset points", va="center", size=8)
    axes.set_xlim(left=0)
    return figure


def _phase_times(matrix: Matrix) -> Figure:
    """Draw the phases of leader changes, from the fault to the client's first acknowledgement."""
    changes = {_name(matrix, cell): runs for cell in matrix.cells if (runs := matrix.leader_changes(cell))}
    figure, axes = row_panel("Since the fault", list(changes))
    for series, (phase, label) in enumerate(PHASES.items()):
        times_s = [drop_none(run.phases.get(phase) for run in runs) for runs in changes.values()]
        places = [place for place, times in enumerate(times_s) if times]
        lowest, medians, highest = ([pick(times_s[place]) for place in places] for pick in (min, median, max))
        axes.hlines(places, lowest, highest, color=series_colour(series))
        marker = "osD^v"[series]
        axes.plot(
            medians, places, linestyle="none", marker=marker, color=series_colour(series), label=label, clip_on=False
        )
    axes.set_xlim(left=0)
    legend(axes)
    return figure


def page(matrix: Matrix, *, plots: Collection[str]) -> str:
    """Return the Markdown page. ``plots`` are the names of the existing figures."""
    environment = templates()
    environment.filters["text"] = escape_markdown
    return environment.get_template("matrix.md.jinja").render(
        matrix=matrix,
        plots=plots,
        versions=dict.fromkeys(_cell_names(matrix, cell)["version"] for cell in matrix.cells),
        costs=impact_table(matrix),
        phases=phase_table(matrix),
        speeds=throughput_table(matrix),
        remarks=list(remarks(matrix)),
    )


RESULTS_FILE: Final = "matrix.json"
"""All results. The page and the plots are created from this file."""
ARTIFACTS: Final = "artifacts"
"""Contains a folder for each run. Git ignores them, because they are large."""


def open_matrix(directory: Path, *, cells: tuple[Cell, ...], repeat: int, options: Mapping[str, Any]) -> Matrix:
    """Read the matrix in ``directory`` and add these cells, or return a new matrix. Writes nothing.

    Raises UsageError if the folder contains something else, or runs with different options, which cannot be compared.
    """
    require_report_libraries()
    path = directory / RESULTS_FILE
    if not path.exists():
        check_target(directory)
        return Matrix(cells=cells, repeat=repeat, options=options)
    try:
        matrix = Matrix.parse(json.loads(path.read_text(encoding="utf-8")), where=str(path))
    except ValueError as error:
        raise UsageError(
            f"{path} is damaged or was not written by rmqkit: {error}", hint="name another folder"
        ) from error
    except OSError as error:
        raise MachineError(
            f"{path} cannot be read: {error.strerror}", hint="check its owner and permissions"
        ) from error
    other = [f"{name} {matrix.options.get(name)}, not {value}" for name, value in options.items()
             if matrix.options.get(name) != value]  # fmt: skip
    if other and matrix.runs:
        raise UsageError(
            f"the runs in {directory} were made with {'; '.join(other)}",
            hint="give the same options to continue them, or name a new folder with --report",
        )
    cells = tuple(dict.fromkeys((*matrix.cells, *cells)))
    return replace(matrix, cells=cells, repeat=max(repeat, matrix.repeat), options=options)


def save(matrix: Matrix, directory: Path) -> None:
    """Write ``matrix.json`` atomically."""
    write_files(directory, {RESULTS_FILE: (json.dumps(matrix.as_dict(), indent=1, ensure_ascii=False) + "\n").encode()})


def draw(matrix: Matrix, directory: Path) -> Path:
    """Write the page and its plots, and replace old ones. Returns the path of the page."""
    files: dict[str, bytes] = {}
    with fixed_settings():
        plots = figures(matrix)
        for name, figure in plots.items():
            files |= save_figure(f"plots/{name}", figure)
    write_files(directory, {**files, "README.md": page(matrix, plots=plots).encode()})
    return directory / "README.md"


def artifacts_folder(directory: Path, cell: Cell, number: int) -> Path:
    """Return an unused path for the data of a run."""
    words = [cell.version, cell.backend, cell.mode, *cell.config, cell.scenario, str(number)]
    name = re.sub(r"[^\w.=-]+", "_", "-".join(filter(None, words)))
    with suppress(MachineError):  # for example if the disk is full: the run then saves its data elsewhere
        write_files(directory / ARTIFACTS, {".gitignore": b"*\n"})
    tries = (directory / ARTIFACTS / (name if again == 1 else f"{name}-{again}") for again in range(1, 1000))
    return next(path for path in tries if not path.exists())

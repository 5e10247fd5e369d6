"""The tables, figures and Markdown page of a matrix of faults and versions.

Import this module only to draw something, because it needs matplotlib (extra ``report``).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from statistics import median

from matplotlib.figure import Figure

from rmqkit.artifacts.run_folder import escape_markdown, write_files
from rmqkit.errors import marked_breaks, printable
from rmqkit.replication import DLEDGER
from rmqkit.report.analysis import NO_VALUE, TextTable, format_count, format_milliseconds, format_rate
from rmqkit.report.figures import colour, fixed_settings, legend, row_panel, save_figure, series_colour
from rmqkit.report.page import templates
from rmqkit.runs.matrix import ERROR, FAILED, IMPOSSIBLE, INCONCLUSIVE, PASSED, SPEED_THREADS, Cell, Matrix, Run
from rmqkit.runs.metrics import PHASES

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
            if run.reason:
                problems.setdefault(f"{run.status}: {run.reason}", []).append(run.number)
            if run.known_bugs:
                text = "; ".join(line.strip(" .") for line in run.known_bugs.splitlines())
                problems.setdefault(text, []).append(run.number)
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
    names = {"fault": cell.fault, "version": next(labels, cell.version)}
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
        series.setdefault(_name(matrix, cell).removeprefix(f"{cell.fault} "), []).extend(matrix.of(cell))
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
        bars.append((name, versions.index(name.removeprefix(f"{cell.fault} ")), times_s, text))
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
    environment.filters["code"] = lambda text: marked_breaks(printable(text))  # no line can end its code block
    return environment.get_template("matrix.md.jinja").render(
        matrix=matrix,
        plots=plots,
        speed_threads=SPEED_THREADS,
        versions=dict.fromkeys(_cell_names(matrix, cell)["version"] for cell in matrix.cells),
        costs=impact_table(matrix),
        phases=phase_table(matrix),
        speeds=throughput_table(matrix),
        remarks=list(remarks(matrix)),
    )


def draw(matrix: Matrix, directory: Path) -> Path:
    """Write the page and its plots, and replace old ones. Returns the path of the page."""
    files: dict[str, bytes] = {}
    with fixed_settings():
        plots = figures(matrix)
        for name, figure in plots.items():
            files |= save_figure(f"plots/{name}", figure)
    write_files(directory, {**files, "README.md": page(matrix, plots=plots).encode(errors="backslashreplace")})
    return directory / "README.md"

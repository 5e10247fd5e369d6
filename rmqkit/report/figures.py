"""Draw the figures of a run, each with a table of its numbers.

Without pyplot and with fixed settings, equal data gives equal bytes. Text from the run is never parsed as markup.
"""

import io
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

import matplotlib as mpl
import numpy as np
from matplotlib.axes import Axes
from matplotlib.axis import Axis
from matplotlib.figure import Figure
from matplotlib.ticker import EngFormatter, FuncFormatter, MaxNLocator, NullLocator

from rmqkit.drills.checks import Outage
from rmqkit.errors import plural
from rmqkit.history.history import CAUGHT_UP, FAULT_UNDONE
from rmqkit.report.analysis import (
    CLOSEUPS,
    KINDS_SHOWN,
    UNNAMED,
    Analysis,
    Curve,
    Floats,
    NumberedEvent,
    TextTable,
    distribution,
    format_count,
    format_milliseconds,
    format_rate,
    format_seconds,
    quantile,
    rate_curve,
    steps_between,
)
from rmqkit.report.templating import COLOURS, sanitize_text

DASHES = ("-", (0, (5, 2)), (0, (1.5, 1.5)), (0, (7, 2, 1.5, 2)), (0, (3, 3)), "-")
"""Line styles, so that lines can be distinguished without colours."""
WIDTH = 8.0
"""The width of all figures in inches of 72 units."""
NARROW_WIDTH = 4.0
"""Their width on a phone, where the wide ones would shrink until nobody could read them."""
_MIN_EVENT_SPACING = 4.0
"""The minimum average distance of fault events, in units of the drawing. If they are closer, only faults are shown."""
_LATE_STEPS = (FAULT_UNDONE, CAUGHT_UP)
"""Steps that come long after the service is back."""


def colour(name: str) -> str:
    """Return a colour for light mode by its name."""
    return COLOURS[name][0]


def series_colour(place: int) -> str:
    """Return the colour of the curve or bar with this index."""
    return colour(f"s{place % 6 + 1}")


@contextmanager
def fixed_settings(width: float = WIDTH) -> Iterator[None]:
    """Use the same matplotlib settings on every machine during the block, and restore the old ones afterwards."""
    with mpl.rc_context(), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about characters that the font lacks: they work in SVG and are boxes in PNG
        mpl.rcdefaults()
        mpl.rcParams.update(
            {
                "figure.figsize": (width, 2.9),
                "svg.fonttype": "none",
                "font.family": ["DejaVu Sans", "sans-serif"],
                "font.size": 9,
                "text.parse_math": False,
                "text.color": colour("ink"),
                "figure.facecolor": colour("surface"),
                "axes.facecolor": "none",
                "axes.edgecolor": colour("muted"),
                "axes.labelcolor": colour("muted"),
                "axes.labelsize": 8.5,
                "axes.unicode_minus": False,
                "axes.autolimit_mode": "round_numbers",
                "axes.xmargin": 0,
                "axes.ymargin": 0,
                "axes.spines.top": False,
                "axes.spines.right": False,
                "axes.spines.left": False,
                "axes.axisbelow": True,
                "grid.color": colour("grid"),
                "xtick.color": colour("muted"),
                "ytick.color": colour("muted"),
                "ytick.major.size": 0,
                "legend.frameon": False,
                "legend.fontsize": 8.5,
                "legend.handlelength": 1.5,
                "legend.handletextpad": 0.5,
                "legend.columnspacing": 1.0,
            }
        )
        yield


def svg_of(name: str, figure: Figure) -> bytes:
    """Return a figure as SVG, without metadata. Call it within :func:`fixed_settings`."""
    svg = io.BytesIO()
    mpl.rcParams["svg.hashsalt"] = name  # no two drawings of a page may have the same ids
    figure.savefig(svg, format="svg", metadata={"Date": None, "Creator": None, "Format": None, "Type": None})
    return svg.getvalue()


def save_figure(name: str, figure: Figure) -> dict[str, bytes]:
    """Return a figure as ``NAME.svg`` and ``NAME.png``, without metadata. Call it within :func:`fixed_settings`."""
    svg = svg_of(name, figure)
    png = io.BytesIO()
    figure.set_layout_engine("none")  # it was laid out for the first file, which takes as long as drawing it
    figure.savefig(png, format="png", metadata={"Software": None}, dpi=160)
    return {f"{name}.svg": svg, f"{name}.png": png.getvalue()}


def _width() -> float:
    return float(mpl.rcParams["figure.figsize"][0])


def panel(title: str, *, height: float = 2.9, above: float = 24) -> tuple[Figure, Axes]:
    """Return a figure with one axes and a title, which is ``above`` points above them."""
    figure = Figure(figsize=(_width(), height), layout="constrained")
    axes = figure.add_subplot()
    if _width() < WIDTH:
        figure.suptitle(title, x=0, ha="left", weight="bold", size=9.5)
    else:
        axes.set_title(title, loc="left", weight="bold", size=9.5, pad=above)
    axes.grid(axis="y")
    return figure, axes


def row_panel(title: str, names: Sequence[str], *, unit: str = "seconds") -> tuple[Figure, Axes]:
    """Return a figure with a horizontal row for each name."""
    figure, axes = panel(title, height=1.1 + len(names) * 0.3, above=12)
    axes.set_yticks(range(len(names)), [sanitize_text(name, 44) for name in names], color=colour("ink"), size=8.5)
    axes.set_ylim(len(names) - 0.45, -0.55)
    axes.grid(visible=False, axis="y")
    axes.grid(axis="x")
    axes.set_xlabel(unit)
    return figure, axes


def legend(axes: Axes) -> None:
    """Add a legend in one row to the right of the title, or below a narrow figure."""
    _, names = axes.get_legend_handles_labels()
    if _width() < WIDTH:
        axes.figure.legend(loc="outside lower left", ncols=2)
    else:
        axes.legend(loc="lower right", bbox_to_anchor=(1, 1.08), ncols=len(names))


def over_time(run: Analysis, title: str, *, begin_s: float = 0.0, end_s: float | None = None) -> tuple[Figure, Axes]:
    """Return a figure with a time axis, on which each fault is shaded, and its steps have numbers."""
    figure, axes = panel(title)
    end_s = run.lasted_s if end_s is None else end_s
    length_s = end_s - begin_s
    unit_s, unit = _time_unit(length_s)
    locator = MaxNLocator(round(10 * _width() / WIDTH), steps=[1, 2, 5, 10])
    ticks = np.array(locator.tick_values(begin_s / unit_s, end_s / unit_s))
    axes.set_xticks(ticks * unit_s, [f"{tick:g}" for tick in ticks])
    axes.set_xlabel(f"{unit} since the first send")
    axes.set_xlim(begin_s, end_s)
    mark_faults(axes, run)
    return figure, axes


def _time_unit(length_s: float) -> tuple[int, str]:
    if length_s <= 180:
        return 1, "seconds"
    if length_s <= 7200:
        return 60, "minutes"
    return 3600, "hours"


def mark_faults(axes: Axes, run: Analysis) -> None:
    """Shade each fault from its injection until service was back, and number its steps above the plot."""
    low, high = axes.get_xlim()
    unit_s = (high - low) / (_width() * 72)
    # Draw all faults as one artist: adding hundreds of artists is slow, because each is compared with all others.
    full_height = axes.get_xaxis_transform()
    spans = [
        (max(fault.start_s, low), min(fault.end_s, high) - max(fault.start_s, low))
        for fault in run.faults
        if fault.start_s <= high and fault.end_s >= low
    ]
    axes.broken_barh(spans, (0, 1), transform=full_height, facecolor=colour("fault"), edgecolor="none", zorder=0)
    events = [event for event in run.events if low <= event.at_s <= high]
    if len(events) * _MIN_EVENT_SPACING * unit_s > high - low:
        return
    axes.vlines(
        [event.at_s for event in events], 0, 1, transform=full_height, color=colour("edge"), linewidth=0.7, zorder=0.5
    )
    for at_s, name in labels(events, unit_s):
        axes.text(
            at_s, 1.055, name, transform=full_height, ha="center", va="center", size=8.5, weight="bold",
            color=colour("surface"), bbox={"boxstyle": "round,pad=0.3", "color": colour("edge")},
        )  # fmt: skip


def labels(events: Sequence[NumberedEvent], unit_s: float) -> list[tuple[float, str]]:
    """Return the positions (in seconds) and labels of events. Those that are too close share a label such as ``2–5``.

    ``unit_s`` is how many seconds one unit of the drawing's width represents.
    """
    groups: list[tuple[NumberedEvent, NumberedEvent]] = []
    for event in events:
        if groups and event.at_s - groups[-1][1].at_s < 24 * unit_s:
            groups[-1] = (groups[-1][0], event)
        else:
            groups.append((event, event))
    return [
        ((first.at_s + last.at_s) / 2, str(first.number) if first is last else f"{first.number}–{last.number}")
        for first, last in groups
    ]


@dataclass(frozen=True, slots=True)
class FigureBlock:
    """A figure of the page, and a table with its numbers."""

    name: str
    title: str
    note: str
    table: TextTable
    figure: Figure


def figures(run: Analysis) -> Iterator[FigureBlock]:
    """Return every figure for which there is data, in the order of the page."""
    if run.empty:
        return
    yield from _phases(run)
    if run.drivers or len(run.received_s):  # a failed test may have recorded only its faults
        yield _throughput(run)
    if run.drivers:
        yield from (_closeup(run, *closeup) for closeup in run.closeups())
    if run.acked.any():
        yield _latency(run)
        yield _latency_cdf(run)
    if run.errors:
        yield _errors(run)
    if run.lag:
        yield _lag(run)


def _phases(run: Analysis) -> Iterator[FigureBlock]:
    """Draw the phases of the first faults: when each was observed, and the time in which it may have begun."""
    for number, timeline in enumerate(run.timelines[:CLOSEUPS], start=1):
        steps = [step for step in run.events if step.fault == number - 1 and step.event.step not in _LATE_STEPS]
        events = [(step.since_fault_s, step) for step in steps if step.since_fault_s is not None]
        if len(events) < 2:
            continue
        names = [f"{step.number}  {sanitize_text(f'{step.event.step} {step.event.target}', 26)}" for _, step in events]
        figure, axes = row_panel("When each phase was observed", names, unit="seconds since the fault")
        places = range(len(events))
        at_s = [at_s for at_s, _ in events]
        earliest_s = [at_s - step.event.within_ns / 1e9 for at_s, step in events]
        axes.hlines(places, earliest_s, at_s, color=series_colour(0), alpha=0.35, linewidth=10)
        axes.plot(at_s, places, marker="o", markersize=4.5, color=series_colour(0), linestyle="none", clip_on=False)
        axes.axvline(0.0, color=colour("edge"), linewidth=0.9, zorder=0.5)
        yield FigureBlock(
            f"phases-{number}",
            f"Phases of fault {number}" if len(run.timelines) > 1 else "Phases of the fault",
            f"{sanitize_text(timeline.fault)} of {sanitize_text(timeline.target)}. A dot marks when a phase was "
            f"observed; it began "
            "within the bar before the dot.",
            TextTable([], []),
            figure,
        )


def _draw_rates(axes: Axes, curves: Mapping[str, Curve]) -> None:
    """Draw messages per second. A pale band shows the lowest and highest rate in each step."""
    for place, (name, series) in enumerate(curves.items()):
        if np.any(series.low != series.high):
            axes.stairs(
                series.high, series.edges_s, baseline=series.low, fill=True, color=series_colour(place), alpha=0.25
            )
        _draw_line(axes, series.edges_s, series.mean, place, name)
    axes.set_ylim(bottom=0)
    legend(axes)


def _draw_line(axes: Axes, edges_s: Floats, values: Floats, place: int, name: str) -> None:
    axes.stairs(
        values, edges_s, baseline=None, color=series_colour(place), linestyle=DASHES[place % 6], linewidth=1.5,
        label=sanitize_text(name, 24),
    )  # fmt: skip
    axes.yaxis.set_major_formatter("{x:,.10g}")


def _throughput(run: Analysis) -> FigureBlock:
    figure, axes = over_time(run, "Messages per second")
    curves = {"acknowledged": rate_curve(run.edges_s, run.ended_s[run.acked])} if run.drivers else {}
    if len(run.received_s):
        curves["received"] = rate_curve(run.edges_s, run.received_s)
    _draw_rates(axes, curves)
    at_s, gap_s = run.longest_gap or (0.0, 0.0)
    if run.outages and gap_s > run.lasted_s / 8:  # else the text does not fit into the gap
        label = f"outage\n{format_seconds(gap_s, 1)}"
        axes.text(at_s + gap_s / 2, axes.get_ylim()[1] / 2, label, ha="center", va="center", weight="bold")
    parts = list(run.parts(run.ended_s.max(initial=0)))
    lines = [
        ["sends ended", *(format_count(int(part.ended.sum())) for part in parts)],
        *_rate_rows("acknowledged", [(int((part.ended & run.acked).sum()), part.lasted_s) for part in parts]),
    ]
    if len(run.received_s):
        counts = [(int(part.received.sum()), part.lasted_s) for part in run.parts(run.received_s.max())]
        lines += _rate_rows("received", counts)
    note = "Each send is counted when it ends. The table leaves out the time after the last send or delivery."
    if len(run.edges_s) > len(next(iter(curves.values())).edges_s):
        note += " The pale band spans from the slowest to the fastest second of each step."
    table = TextTable(["", *(part.name for part in parts)], lines)
    return FigureBlock("throughput", "Throughput", note + _shading_note(run), table, figure)


def _rate_rows(name: str, counts: Sequence[tuple[int, float]]) -> list[list[str]]:
    """Return the rows of a table for numbers of messages, each with the seconds that they took."""
    return [
        [name, *(format_count(count) for count, _ in counts)],
        ["within", *(format_seconds(time_s, 1) for _, time_s in counts)],
        ["per second", *(format_rate(count / time_s if time_s > 1e-6 else None) for count, time_s in counts)],
    ]


def _closeup(run: Analysis, number: int, begin_s: float, end_s: float) -> FigureBlock:
    """Draw each driver's acknowledgement rate around one fault."""
    fault = run.faults[number - 1]
    figure, axes = over_time(run, "Messages acknowledged per second", begin_s=begin_s, end_s=end_s)
    edges_s = steps_between(begin_s, end_s)
    acked_s = {name: run.ended_s[run.acked & (run.driver == place)] for place, name in enumerate(run.drivers)}
    _draw_rates(axes, {name: rate_curve(edges_s, times_s) for name, times_s in acked_s.items()})
    table = [
        [
            sanitize_text(outage.sender) or UNNAMED,
            format_seconds(outage.gap_s),
            format_count(outage.refused),
            format_count(outage.unknown),
        ]
        for outage in run.outages
        if run.at_s(outage.injected_ns) == fault.start_s
    ]
    return FigureBlock(
        f"fault-{number}",
        f"Close-up of fault {number}" if len(run.faults) > 1 else "Close-up of the fault",
        f"{sanitize_text(fault.name)}, by driver.{_shading_note(run)}",
        TextTable(["driver", "gap seen", "refused", "unknown"], table),
        figure,
    )


def _latency(run: Analysis) -> FigureBlock:
    """Draw percentiles of the latency of acknowledged sends, by the time of the acknowledgement."""
    figure, axes = over_time(run, "Latency of acknowledged sends")
    edges_s, curves = run.latency_over_time()
    axes.set_yscale("log")
    for place, (name, values) in enumerate(curves.items()):
        _draw_line(axes, edges_s, values / 1000, place if name != "max" else 5, name)
    _show_times(axes.yaxis)
    legend(axes)
    note = "The time from request to answer, on a logarithmic scale. Only acknowledged sends are included."
    table = _distributions({part.name: run.latency_ms[part.ended & run.acked] for part in run.parts(run.lasted_s)})
    return FigureBlock("latency", "Latency over time", note + _shading_note(run), table, figure)


def _show_times(axis: Axis) -> None:
    """Label a logarithmic axis of seconds with times such as ``20 ms``."""
    axis.set_major_formatter(EngFormatter("s"))
    axis.set_minor_locator(NullLocator())


def _distributions(latencies: Mapping[str, Floats]) -> TextTable:
    """Return a table with a row for each percentile and a column for each name."""
    columns = [distribution(values) for values in latencies.values()]
    numbers = [[name, *(format_milliseconds(column[name]) for column in columns)] for name in columns[0]]
    return TextTable(
        ["", *latencies], [["sends", *(format_count(len(values)) for values in latencies.values())], *numbers]
    )


def _latency_cdf(run: Analysis) -> FigureBlock:
    """Draw the cumulative distribution of latencies with logarithmic axes."""
    latencies = {}
    for place, driver in enumerate(run.drivers):
        values = run.latency_ms[run.acked & (run.driver == place)]
        name = "all sends" if run.drivers == [UNNAMED] else sanitize_text(driver)
        if len(values):
            latencies[name] = values
    figure, axes = panel("Share of acknowledged sends within each latency")
    for place, (name, values) in enumerate(latencies.items()):
        # The slowest send has no slower ones, and no logarithm: it is drawn half a rank lower.
        slower = np.geomspace(1, 0.5 / len(values), 240)
        times_s = quantile(values, 1 - slower) / 1000
        axes.loglog(
            times_s, slower, color=series_colour(place), linestyle=DASHES[place % 6], label=sanitize_text(name, 24)
        )
    _show_times(axes.xaxis)
    axes.yaxis.set_major_formatter(FuncFormatter(lambda slower, _: f"{100 * (1 - slower):.10g} %"))
    axes.yaxis.set_minor_locator(NullLocator())
    axes.invert_yaxis()
    axes.grid(axis="x")
    axes.set_xlabel("from request to answer")
    legend(axes)
    note = "Both axes are logarithmic: each grid line upwards leaves a tenth as many slower sends."
    return FigureBlock("latency-cdf", "Latency distribution", note, _distributions(latencies), figure)


def outage_table(run: Analysis) -> TextTable:
    """Return a table with the bounds of each driver's outage in each fault."""
    several = len(run.faults) > 1
    table = [
        [
            sanitize_text(outage.sender) or UNNAMED,
            *([sanitize_text(f"{outage.fault} of {outage.target}")] if several else []),
            format_seconds(outage.lower_s),
            format_seconds(outage.gap_s) if outage.upper_s is not None else f"> {format_seconds(outage.gap_s)}",
            format_seconds(outage.upper_s) if outage.upper_s is not None else _unbounded_reason(outage),
            format_count(outage.refused),
            format_count(outage.unknown),
        ]
        for outage in run.outages
    ]
    columns = ["driver", *(["fault"] if several else []), "at least", "gap seen", "at most", "refused", "unknown"]
    return TextTable(columns, table, text_columns=2 if several else 1)


OUTAGE_NOTE = (
    "“At least” is the time between the first and the last refused send; a send without an answer proves nothing. "
    "“At most” is the time from the last successful request before the outage to the first acknowledgement after it. "
    "“Gap seen” is the time between two acknowledgements."
)


def _unbounded_reason(outage: Outage) -> str:
    return "not back" if outage.first_ack_ns is None else "no service before"


def _errors(run: Analysis) -> FigureBlock:
    """Draw sends that were not acknowledged as stacked areas: the most frequent kinds, and all others together."""
    kinds = run.errors[:KINDS_SHOWN]
    others = run.errors[KINDS_SHOWN:]
    if others:
        kinds.append(
            ("others", plural(len(others), "more reason"), np.concatenate([ended_s for *_, ended_s in others]))
        )
    figure, axes = over_time(run, "Unacknowledged sends per second")
    table = []
    total: Floats | float = 0.0
    for place, (letter, (outcome, reason, ended_s)) in enumerate(zip("abcdef", kinds, strict=False)):
        series = rate_curve(run.edges_s, ended_s)
        axes.stairs(
            total + series.mean, series.edges_s, baseline=total, fill=True, color=series_colour(place + 1),
            label=f"{letter} {outcome}",
        )  # fmt: skip
        total = total + series.mean
        first_s, last_s = (format_seconds(float(at_s), 1) for at_s in (ended_s.min(), ended_s.max()))
        table.append([letter, outcome, sanitize_text(reason), format_count(len(ended_s)), first_s, last_s])
    legend(axes)
    return FigureBlock(
        "errors",
        "Sends that were not acknowledged",
        "Refused: certainly not stored. Unknown: may be stored." + _shading_note(run),
        TextTable(["", "outcome", "reason", "sends", "first", "last"], table, text_columns=3),
        figure,
    )


def _lag(run: Analysis) -> FigureBlock:
    """Draw how many acknowledged messages each consumer group has not received yet."""
    figure, axes = over_time(run, "Messages acknowledged and not yet received")
    table = []
    for place, (name, lag) in enumerate(run.lag.items()):
        _draw_line(axes, lag.edges_s, lag.high, place, name)
        most = int(lag.high.argmax())
        table.append(
            [
                sanitize_text(name),
                format_count(lag.high[most]),
                format_seconds(lag.edges_s[most + 1], 1),
                format_count(lag.last),
            ]
        )
    axes.set_ylim(bottom=0)
    legend(axes)
    return FigureBlock(
        "lag",
        "Consumer lag",
        "A message of the group's topics counts from its acknowledgement, or the commit of its transaction, until its "
        "first delivery to the group." + _shading_note(run),
        TextTable(["group", "highest", "at", "at the end"], table),
        figure,
    )


def _shading_note(run: Analysis) -> str:
    note = " A fault is shaded until a new leader serves or the fault is undone. The numbers refer to the timeline."
    return note if run.events else ""

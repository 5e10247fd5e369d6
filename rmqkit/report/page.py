"""Create the HTML page of a run."""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from markupsafe import Markup

from rmqkit.drills.artifacts.run_folder import SavedRun
from rmqkit.drills.checks import Verdict
from rmqkit.report.analysis import (
    CLOSEUPS,
    NO_VALUE,
    Analysis,
    TextTable,
    distribution,
    format_count,
    format_milliseconds,
    format_rate,
    format_seconds,
)
from rmqkit.report.figures import (
    NARROW_WIDTH,
    OUTAGE_NOTE,
    figures,
    fixed_settings,
    outage_table,
    save_figure,
    svg_of,
)
from rmqkit.report.overview import FAULT_COLUMNS, MIN_OUTAGE_S, fault_row, reasons
from rmqkit.report.templating import COLOURS, prepare_value, sanitize_text, style, templates
from rmqkit.system.platforms import join_command


def key_figures(run: Analysis) -> Iterator[tuple[str, str, str]]:
    """Return the key figures at the top of the page, each as label, value and note."""
    latencies = run.latency_ms[run.acked]
    sent = len(run.acked)
    acked = len(latencies)
    at_s, gap_s = run.longest_gap or (0.0, 0.0)
    if gap_s >= MIN_OUTAGE_S:
        yield "longest gap", format_seconds(gap_s), f"between two acknowledgements, at {format_seconds(at_s, 1)}"
    if sent:
        failed = {"refused": 0, "unknown": 0}
        for outcome, _, times in run.errors:
            failed[outcome] += len(times)
        others = ", ".join(f"{format_count(number)} {name}" for name, number in failed.items())
        percent = 1000 * acked // sent / 10  # rounded down, so that 100 % means every send
        yield (
            "acknowledged",
            format_count(acked),
            f"{percent} % of {format_count(sent)} send{'s' * (sent != 1)}; {others}",
        )
    if acked:
        texts = {name: format_milliseconds(value) for name, value in distribution(latencies).items()}
        yield "p99 latency", texts["p99"], f"half within {texts['p50']}, slowest {texts['max']}"
        lasted_s = float(run.ended_s.max())
        rate = format_rate(acked / lasted_s if lasted_s else None)
        yield "acknowledged per second", rate, f"over {format_seconds(lasted_s, 1)}"
    if len(run.received_s):
        yield "received", format_count(len(run.received_s)), "deliveries, including redeliveries"


def facts(saved: SavedRun, run: Analysis) -> Iterator[tuple[str, Mapping[str, str]]]:
    """Return facts about the run, the cluster, the options and the machine, each with a heading."""
    summary = saved.summary
    names = {"seed": "seed", "started_at": "started (UTC)", "ended_by": "ended by"}
    about = {label: _format_value(summary[key]) for key, label in names.items() if summary.get(key) not in (None, "")}
    if isinstance(summary.get("duration_s"), int | float):
        about["lasted"] = format_seconds(summary["duration_s"], 1)
    yield "Run", {**about, "recorded": f"{format_seconds(run.lasted_s, 1)} from the first send to the last event"}
    for heading in ("Cluster", "Options"):
        section = summary.get(heading.lower())
        if isinstance(section, Mapping) and section:
            yield heading, {name.replace("_", " "): _format_value(value) for name, value in section.items()}
    yield "Machine", {**saved.environment, "written (UTC)": saved.written_at}


def _format_value(value: Any) -> str:
    """Format a JSON value for readers."""
    if value is None:
        return NO_VALUE
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list):
        return ", ".join(map(_format_value, value)) or NO_VALUE
    if isinstance(value, dict):
        return ", ".join(f"{name} {_format_value(item)}" for name, item in value.items()) or NO_VALUE
    return f"{value:g}" if isinstance(value, float) else str(value)


def phases_table(run: Analysis) -> TextTable | None:
    """Return a table with the phases of every fault, numbered like in the figures."""
    if not run.events:
        return None
    several = len({step.event.kind for step in run.events}) > 1 or len(run.faults) > 1
    rows = [
        [
            str(step.number),
            *([step.event.kind] if several else []),
            step.event.meaning,
            format_seconds(step.since_fault_s, 3),
            NO_VALUE if step.since_step_s is None else f"+{step.since_step_s:.3f} s",
            step.event.precision.removeprefix("±") or NO_VALUE,
            format_seconds(step.at_s, 1),
        ]
        for step in run.events
    ]
    names = ["what was seen", "since the fault", "step", "precision", "in the run"]
    return TextTable(["", *(["fault"] if several else []), *names], rows, text_columns=3 if several else 2)


def render_files(saved: SavedRun, verdict: Verdict | None, remark: str) -> dict[str, bytes]:
    """Create the page and its figures. Returns the content of each file by name."""
    run = Analysis(saved.history)
    files: dict[str, bytes] = {}
    drawings = []
    with fixed_settings(NARROW_WIDTH):
        narrow = {block.name: svg_of(f"narrow/{block.name}", block.figure) for block in figures(run)}
    with fixed_settings():
        for block in figures(run):
            files |= save_figure(f"plots/{block.name}", block.figure)
            sizes = (files[f"plots/{block.name}.svg"], narrow[block.name])
            drawings.append((block, [inline_svg(drawing.decode(), label=block.title) for drawing in sizes]))
    template = templates(finalize=prepare_value).get_template("page.html.jinja")
    html = template.render(
        style=Markup(style()),  # noqa: S704 - our own file
        saved=saved,
        verdict=verdict,
        reason=reasons(verdict)[0] if verdict else "",
        faults=TextTable(FAULT_COLUMNS, list(map(fault_row, run.timelines)), text_columns=2),
        moves=[line for timeline in run.timelines for line in timeline.move_lines()],
        min_outage_s=MIN_OUTAGE_S,
        remark=remark,
        known_bugs=saved.known_bugs(verdict).lines() if verdict else [],
        tiles=list(key_figures(run)),
        facts=list(facts(saved, run)),
        build=saved.about_cluster("build"),
        command=join_command(map(sanitize_text, saved.command)),
        notes=saved.notes,
        phases=phases_table(run),
        figures=drawings,
        closeups=CLOSEUPS,
        outages=outage_table(run) if run.outages else None,
        outage_note=OUTAGE_NOTE,
    )
    return files | {"index.html": html.encode(errors="backslashreplace")}


def inline_svg(document: str, *, label: str) -> Markup:
    """Prepare an SVG document for use in the page: remove what is only for files, and use the page's colours."""
    head, _, body = document.partition("<svg ")[2].partition(">")
    head = re.sub(r' ?(?:xmlns(?::xlink)?|version|width|height)="[^"]*"', "", head)
    body = re.sub(r'<g id="[^"]*"', "<g", body).replace("xlink:href=", "href=")
    for name, (light, _) in COLOURS.items():
        body = body.replace(f": {light}", f": var(--{name})")
    return Markup(f'<svg {head} role="img" aria-label="{Markup.escape(label)}">{body.strip()}')  # noqa: S704 - matplotlib escapes its text

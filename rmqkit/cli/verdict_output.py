"""Print the result of a run, and draw its page."""

import logging
from collections.abc import Mapping, Sequence
from pathlib import Path

from rmqkit.cli.output import show, show_json, show_unwrapped, table, terminal_width
from rmqkit.cluster.options import command_line
from rmqkit.drills.artifacts.locate import LocationReport
from rmqkit.drills.artifacts.saved_runs import RunFolder
from rmqkit.drills.bugs.matching import BugMatches
from rmqkit.drills.checks import Outage, Timeline, Verdict
from rmqkit.errors import UsageError, marked_breaks, plural
from rmqkit.report import render_report, trials
from rmqkit.report.assessment import abridged, render_markdown, terminal_lines
from rmqkit.report.overview import FAULT_COLUMNS, fault_row, reasons
from rmqkit.services.assessment import Assessment

logger = logging.getLogger(__name__)


def result_lines(verdict: Verdict, timelines: Sequence[Timeline]) -> list[str]:
    """Summarize a run: the verdict and its reason, a row for each fault, and any further reasons."""
    first, *others = reasons(verdict)
    faults = ["", *table([FAULT_COLUMNS, *map(fault_row, timelines)])] if timelines else []
    return [
        f"{verdict.status}: {first}",
        *(f"  {line}" for line in verdict.workload_lines),
        *faults,
        *(line for timeline in timelines if timeline.moves for line in ("", *timeline.move_lines())),
        *([""] if others else []),
        *(f"also: {text}" for text in others),
    ]


def bug_lines(bugs: BugMatches) -> list[str]:
    """Return the paragraph about known bugs, if there is anything to say."""
    lines = bugs.lines()
    return ["", *lines] if lines else []


def detail_lines(
    verdict: Verdict,
    timelines: Sequence[Timeline],
    outages: Sequence[Outage],
    *,
    locations: LocationReport | None = None,
    unread: Mapping[str, str] | None = None,
) -> list[str]:
    """Describe a run in detail: the phases of each fault, the traffic, the findings, and lost messages."""
    counts = verdict.counts
    phases = ", ".join(f"{counts[f'acknowledged_{when}_fault']} {when}" for when in ("before", "during", "after"))
    return [
        *(line for timeline in timelines for line in ("", *timeline.lines())),
        "",
        (
            f"{plural(counts['sent'], 'send')}: {counts['acknowledged']} acknowledged ({phases} the faults), "
            f"{counts['refused']} refused, {counts['unknown']} unknown"
        ),
        *map(_describe_outage, outages),
        f"{plural(counts['read'], 'message')} read back from {plural(counts['replicas'], 'replica')}",
        *(f"{replica} was not read to its end: {reason}" for replica, reason in (unread or {}).items()),
        "",
        *str(verdict).split("\n"),
        *(["", *locations.lines()] if locations is not None else []),
    ]


def _describe_outage(outage: Outage) -> str:
    fault = f"{outage.fault} of {outage.target}"
    if outage.upper_s is None:
        return f"{fault}: too few messages were sent, so the length of the outage is unknown"
    sends = f"{plural(outage.refused, 'send')} refused in between, {outage.unknown} with unknown outcome"
    return f"{fault}: the service was unavailable for {outage.lower_s:.2f} to {outage.upper_s:.2f} s ({sends})"


def show_results(
    results: trials.ServiceResults,
    assessment: Assessment,
    *,
    as_json: bool,
    markdown: Path | None,
    tails: bool = True,
    all_notes: bool = True,
    is_saved: bool = False,
) -> None:
    """Print the result of ``run`` or ``audit``. ``tails`` adds the end of the output to unexplained failures."""
    if markdown is not None:
        append_markdown(markdown, render_markdown(assessment))
    if as_json:
        show_json(trials.result_json(results, assessment))
        return
    lines = terminal_lines(assessment if all_notes else abridged(assessment), width=terminal_width(), tails=tails)
    if is_saved:  # a command of several lines can be copied as it is, but a saved one could fake a line of the result
        lines = [marked_breaks(line) for line in lines]
    show_unwrapped(lines)


def show_marked(lines: Sequence[str]) -> None:
    """Print lines with text from elsewhere, which must not begin a line of its own."""
    show([marked_breaks(line) for line in lines])


def check_markdown_file(markdown: Path | None) -> None:
    """Raise UsageError for an invalid ``--markdown``."""
    if markdown is not None and (markdown.is_dir() or not markdown.parent.is_dir()):
        raise UsageError(f"--markdown {markdown} is not a file in a folder that exists", hint="name a file")


def append_markdown(markdown: Path, text: str) -> None:
    """Append to the file, because the steps of a CI job share it. Never raises: the exit code is the verdict."""
    try:
        with markdown.open("a", encoding="utf-8", errors="replace") as file:
            file.write(text)
    except OSError as error:
        logger.warning("rmqkit: %s cannot be written: %s", markdown, error.strerror)


def draw_page(run: RunFolder | None) -> None:
    """Draw the HTML page of a run, unless it could not be saved. Never raises: the exit code is the verdict."""
    if run is None:
        return
    try:
        render_report(run)
    except Exception as error:  # noqa: BLE001 - the data is safe, and `rmqkit report` raises the same again
        logger.warning("rmqkit: the page could not be drawn: %s", error)
        logger.warning("the data is in %s; to draw the page: %s", run.directory, command_line("report", run.directory))
    else:
        logger.warning("report: %s", run.page)

"""Save the results of trials, and draw their page."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from rmqkit.artifacts.run_folder import FORMAT, TRIALS, RenderedVerdict, SavedRun
from rmqkit.artifacts.saved_runs import RunFolder
from rmqkit.artifacts.saving import save_run, timestamped_name
from rmqkit.history import History
from rmqkit.report.assessment import render_markdown, untested_reasons
from rmqkit.report.message_path import path_of
from rmqkit.services.assessment import Assessment
from rmqkit.services.judgement import assess
from rmqkit.services.results import TrialResults
from rmqkit.services.runner import MAX_TRACES, OUTPUT


def result_json(results: TrialResults, assessment: Assessment) -> dict[str, Any]:
    """Return the assessment and the trials, as plain values."""
    return {**assessment.as_dict(), **results.as_dict(messages=False)}


def save_results(
    results: TrialResults, assessment: Assessment, attempts: Path, *, preferred: Path | None, argv: Sequence[str]
) -> RunFolder | None:
    """Save results like any other run, with the folders below ``attempts``."""
    return save_run(
        timestamped_name("run"),
        preferred=preferred,
        argv=argv,
        summary={"format": FORMAT, "command": "run", "cluster": {"build": results.build}, TRIALS: results.as_dict()},
        beside=attempts,
        history=History(),
        rendered=RenderedVerdict(assessment.status, result_json(results, assessment), render_markdown(assessment)),
        title=results.command,
    )


def saved_results(saved: SavedRun) -> TrialResults:
    """Return the results that :func:`save_results` wrote. Raises UsageError if they are invalid."""
    return TrialResults.from_dict(saved.summary[TRIALS])


def render_page(results: TrialResults) -> str:
    """Return the page, which also has the events of each message. Needs the extra ``report``."""
    from rmqkit.report.page import escape_controls, style, templates  # noqa: PLC0415 - Markdown needs no extra

    template = templates(finalize=escape_controls).get_template("trials.html.jinja")
    functions = {"path_of": path_of, "untested_reasons": untested_reasons}
    return template.render(
        functions, results=results, assessment=assess(results), style=style(), max_traces=MAX_TRACES, output=OUTPUT
    )

"""Save the results of trials or of an audit, and draw their page."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from pydantic import TypeAdapter

from rmqkit.drills.artifacts.run_folder import FORMAT, SERVICE_RESULTS, RenderedVerdict, SavedRun
from rmqkit.drills.artifacts.saved_runs import RunFolder
from rmqkit.drills.artifacts.saving import save_run, timestamped_name
from rmqkit.history import History
from rmqkit.report.assessment import (
    ANSWERS_CAPTION,
    render_markdown,
    untested_reasons,
    with_short_commands,
)
from rmqkit.report.message_path import path_of
from rmqkit.services.assessment import Assessment
from rmqkit.services.audit.results import AuditSummary
from rmqkit.services.judgement import assess
from rmqkit.services.results import TrialResults, read_results
from rmqkit.services.runner import MAX_TRACES, OUTPUT

type ServiceResults = TrialResults | AuditSummary
_COMMANDS: Final = {TrialResults: "run", AuditSummary: "audit"}


def assessment_of(results: ServiceResults) -> Assessment:
    """Judge trials. An audit keeps its assessment, because it does not save the databases."""
    return results.assessment if isinstance(results, AuditSummary) else assess(results)


def result_json(results: ServiceResults, assessment: Assessment) -> dict[str, Any]:
    """Return the assessment and the trials, as plain values."""
    if isinstance(results, AuditSummary):
        return {**assessment.as_dict(), "format": FORMAT, "command": results.command, "build": results.build}
    return {**assessment.as_dict(), **results.as_dict(messages=False)}


def save_results(
    results: ServiceResults,
    assessment: Assessment,
    files: Path,
    *,
    preferred: Path | None = None,
    root: Path | None = None,
    argv: Sequence[str],
) -> RunFolder | None:
    """Save results like any other run, with everything in the folder ``files``."""
    command = _COMMANDS[type(results)]
    return save_run(
        timestamped_name(command),
        preferred=preferred,
        root=root,
        argv=argv,
        summary={
            "format": FORMAT,
            "command": command,
            "cluster": {"build": results.build},
            SERVICE_RESULTS: results.as_dict(),
        },
        beside=files,
        history=History(),
        rendered=RenderedVerdict(assessment.status, result_json(results, assessment), render_markdown(assessment)),
        title=results.command,
    )


def saved_results(saved: SavedRun) -> ServiceResults:
    """Return the results that :func:`save_results` wrote. Raises UsageError if they are invalid."""
    data = saved.summary[SERVICE_RESULTS]
    if saved.summary["command"] == _COMMANDS[AuditSummary]:
        return read_results(TypeAdapter(AuditSummary), data)
    return TrialResults.from_dict(data)


def render_page(results: ServiceResults) -> str:
    """Return the page, which for trials also has the events of each message."""
    from rmqkit.report.bodies import is_plain_text  # noqa: PLC0415 - slow to import
    from rmqkit.report.templating import prepare_value, style, templates  # noqa: PLC0415 - slow to import

    template = templates(finalize=prepare_value).get_template("trials.html.jinja")
    functions = {each.__name__: each for each in (is_plain_text, path_of, untested_reasons, with_short_commands)}
    return template.render(
        functions,
        results=results,
        command=_COMMANDS[type(results)],
        assessment=assessment_of(results),
        answers_caption=ANSWERS_CAPTION,
        style=style(),
        max_traces=MAX_TRACES,
        output=OUTPUT,
    )

"""The result of ``rmqkit run`` as Markdown and as an HTML page."""

from __future__ import annotations

from rmqkit.artifacts.run_folder import escape_markdown
from rmqkit.errors import printable
from rmqkit.services.results import COLUMNS, TrialResults
from rmqkit.services.trials import MAX_TRACES, OUTPUT


def render_markdown(results: TrialResults) -> str:
    """Return the verdict, the table of faults and the details of each failure."""
    lines = [f"## {results.status}: {escape_markdown(results.reason)}", ""]
    rows = [COLUMNS, ("---", "--:", "---"), *(trial.row for trial in results.trials)]
    lines += [f"| {' | '.join(map(escape_markdown, row))} |" for row in rows]
    for trial in results.trials:
        if trial.details:
            lines += ["", escape_markdown(trial.heading), "", *(f"- {escape_markdown(line)}" for line in trial.details)]
        for title, code in (("End of the output:", trial.tail), ("To repeat:", trial.repeat.split("\n"))):
            if code and trial.new_failures:
                lines += ["", title, "", *(f"    {printable(line)}" for line in code)]
    lines += ["", "### About the run", "", *(f"- {escape_markdown(note)}" for note in results.notes)]
    return "\n".join(lines) + "\n"


def render_page(results: TrialResults) -> str:
    """Return the page, which also has the events of each message. Needs the extra ``report``."""
    from rmqkit.report.page import escape_controls, style, templates  # noqa: PLC0415 - Markdown needs no extra

    template = templates(finalize=escape_controls).get_template("trials.html.jinja")
    return template.render(results=results, style=style(), columns=COLUMNS, max_traces=MAX_TRACES, output=OUTPUT)

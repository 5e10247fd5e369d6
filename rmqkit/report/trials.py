"""The results of trials for people: the texts of the terminal, Markdown, and an HTML page."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from rmqkit.artifacts.run_folder import FORMAT, TRIALS, RenderedVerdict, SavedRun, escape_markdown
from rmqkit.artifacts.saved_runs import RunFolder
from rmqkit.artifacts.saving import save_run, timestamped_name
from rmqkit.errors import printable
from rmqkit.history import History
from rmqkit.services.results import EXIT_CODE, FAILED, NO_FAULT, PASSED, TIME_LIMIT, Trial, TrialResults, explain
from rmqkit.services.runner import MAX_TRACES, OUTPUT

COLUMNS: Final = ("Fault", "Hits", "Your tests")
_NAMES_IN_ROW: Final = 2


def row(trial: Trial) -> tuple[str, str, str]:
    """Return the cells below :data:`COLUMNS`."""
    names = trial.new_failures or list(trial.failures)
    tests = f"{_outcome(trial)}  {', '.join(names[:_NAMES_IN_ROW])}".strip()
    if len(names) > _NAMES_IN_ROW:
        tests += f" and {len(names) - _NAMES_IN_ROW} more"
    hits = "-" if trial.hits is None else str(trial.hits)
    return trial.fault, hits, tests


def _outcome(trial: Trial) -> str:
    if trial.status is FAILED:
        return "FAILED"
    if trial.status is PASSED:
        return "accepted" if trial.failures else "passed"
    if trial.missed:
        return "no hit"
    return "FLAKY" if trial.is_flaky else "INCONCLUSIVE"


def heading(trial: Trial) -> str:
    """Return the fault, with its advice if it made a test fail."""
    name = "without a fault" if trial.fault == NO_FAULT else trial.fault
    advice = trial.advice if trial.new_failures and not trial.missed else ""
    return f"{name}: {advice}".strip()


def details(trial: Trial) -> list[str]:
    """Return the new failures with their messages, the doubts, and the notes on the clients that may explain those."""
    lines = [f"{name}: {trial.failures[name] or 'failed'}" for name in trial.new_failures]
    lines += map(explain, trial.doubts)
    if trial.attempts and (trial.new_failures or trial.fault == NO_FAULT):
        lines += [f"note: {explain(note)}" for note in trial.attempts[0].clients.notes]
    bugs = [attempt.known_bugs for attempt in trial.attempts if attempt.known_bugs]
    if trial.new_failures and bugs:
        lines += max(bugs, key=lambda found: len(found.matches)).lines()
    return lines


def tail(trial: Trial) -> Sequence[str]:
    """Return the end of the command's output, if there is a failure that no message explains."""
    unexplained = {name for name in trial.new_failures if name in (EXIT_CODE, TIME_LIMIT) or not trial.failures[name]}
    for attempt in trial.attempts:
        if unexplained & attempt.failures.keys():
            return attempt.tail
    return ()


def notes(results: TrialResults) -> list[str]:
    """Return the lines about the whole run."""
    left_out: dict[str, list[str]] = {}
    for fault, reason in results.left_out.items():
        left_out.setdefault(reason, []).append(fault)
    lines = [f"left out: {', '.join(faults)} ({reason})" for reason, faults in left_out.items()]
    lines += [f"accepted, but did not fail; remove the line if it is fixed: {line}" for line in results.stale]
    if len(results.trials) > 3 and all(trial.new_failures for trial in results.trials[1:]):
        lines.append("your tests passed only the first time; do they leave data behind, such as in a database?")
    if results.build:
        lines += [f"build: {results.build}", f"master address: {results.addressing}"]
    return lines


def render_markdown(results: TrialResults) -> str:
    """Return the verdict, the table of faults and the details of each failure."""
    lines = [f"## {results.status}: {escape_markdown(results.reason)}", ""]
    rows = [COLUMNS, ("---", "--:", "---"), *map(row, results.trials)]
    lines += [f"| {' | '.join(map(escape_markdown, cells))} |" for cells in rows]
    for trial in results.trials:
        if details(trial):
            lines += ["", escape_markdown(heading(trial)), "", *_bullets(details(trial))]
        if tail(trial):
            lines += ["", "End of the output:", "", *_code(tail(trial))]
        if trial.new_failures:
            lines += ["", "To repeat:", "", *_code([trial.repeat])]
    lines += ["", "### About the run", "", *_bullets(notes(results))]
    return "\n".join(lines) + "\n"


def _bullets(texts: Sequence[str]) -> list[str]:
    return [f"- {escape_markdown(text)}" for text in texts]


def _code(texts: Sequence[str]) -> list[str]:
    return [f"    {printable(line)}" for text in texts for line in text.split("\n")]


def save_results(
    results: TrialResults, attempts: Path, *, preferred: Path | None, argv: Sequence[str]
) -> RunFolder | None:
    """Save results like any other run, with the folders below ``attempts``."""
    return save_run(
        timestamped_name("run"),
        preferred=preferred,
        argv=argv,
        summary={"format": FORMAT, "command": "run", "cluster": {"build": results.build}, TRIALS: results.as_dict()},
        beside=attempts,
        history=History(),
        rendered=RenderedVerdict(results.status, results.as_dict(traces=False), render_markdown(results)),
        title=results.command,
    )


def saved_results(saved: SavedRun) -> TrialResults:
    """Return the results that :func:`save_results` wrote. Raises UsageError if they are invalid."""
    return TrialResults.from_dict(saved.summary[TRIALS])


def render_page(results: TrialResults) -> str:
    """Return the page, which also has the events of each message. Needs the extra ``report``."""
    from rmqkit.report.page import escape_controls, style, templates  # noqa: PLC0415 - Markdown needs no extra

    template = templates(finalize=escape_controls).get_template("trials.html.jinja")
    functions = {"row": row, "details": details, "tail": tail, "notes": notes}
    return template.render(
        functions, results=results, style=style(), columns=COLUMNS, max_traces=MAX_TRACES, output=OUTPUT
    )

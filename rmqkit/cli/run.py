"""``run``: run the user's tests against a new cluster, and repeat them under faults."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

import typer

from rmqkit.api import serve_api
from rmqkit.artifacts.collect import artifact_folder
from rmqkit.artifacts.run_folder import TRIALS, VERDICT_TEXT, write_files
from rmqkit.cli.options import AsJson
from rmqkit.cli.output import (
    EXIT_FAILED,
    EXIT_INCONCLUSIVE,
    EXIT_OK,
    say,
    show,
    show_json,
    show_unwrapped,
    table,
)
from rmqkit.cli.progress import showing_details
from rmqkit.cli.verdict_output import append_markdown, check_markdown_file
from rmqkit.errors import MachineError, marked_breaks
from rmqkit.report import prepare_report, require_report_libraries
from rmqkit.report.trials import COLUMNS, details, heading, notes, render_markdown, render_page, row, tail
from rmqkit.runs.recorder import timestamped_name, unused_folder, write_with_fallback
from rmqkit.services.results import FAILED, PASSED, TrialResults
from rmqkit.services.runner import CommandRunner, TrialPlan
from rmqkit.services.sandbox import Sandbox, SandboxPlan, start_sandbox
from rmqkit.signals import signals_deferred, sigterm_as_exception


def run(
    command: Annotated[
        list[str], typer.Argument(metavar="COMMAND...", help="your tests, after two dashes: -- mvn -q test")
    ],
    *,
    plan: TrialPlan,
    sandbox_plan: SandboxPlan,
    report: Annotated[Path | None, typer.Option(help="write an HTML report and all data to this new folder")] = None,
    markdown: Annotated[
        Path | None, typer.Option(help="append the result to this Markdown file, such as $GITHUB_STEP_SUMMARY")
    ] = None,
    as_json: AsJson = False,
    verbose: Annotated[bool, typer.Option("--verbose", "-v", help="with --faults: show the command's output")] = False,
) -> int:
    """Starts a cluster, and passes its address in NAMESRV_ADDR and ROCKETMQ_NAME_SERVER. See docs/run.md.
    Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE.
    """
    check_markdown_file(markdown)
    if report is not None:
        report = prepare_report(report)
    shows_output = verbose or not plan.faults
    # The files go to their folder at the end, because the command may delete it, as `mvn clean` does.
    with (
        sigterm_as_exception(),
        artifact_folder() as files,
        showing_details("rmqkit.services.command", enabled=shows_output),
    ):
        runner = CommandRunner(
            argv=command,
            sandbox_plan=sandbox_plan,
            plan=plan,
            folder=files.folder,
            start_sandbox=start_sandbox,
            serve=_serve,
        )
        results = runner.results
        try:
            runner.run()
        finally:
            if results.build:  # a cluster has started
                with signals_deferred():
                    if as_json:
                        show_json(results.as_dict(traces=False))
                    else:
                        _show(results, tails=not shows_output)
                    if markdown is not None:
                        append_markdown(markdown, render_markdown(results))
                    if report is not None or results.status is not PASSED:
                        _save(results, files.folder, report)
    return {PASSED: EXIT_OK, FAILED: EXIT_FAILED}.get(results.status, EXIT_INCONCLUSIVE)


@contextmanager
def _serve(sandbox: Sandbox) -> Iterator[Mapping[str, str]]:
    with serve_api(sandbox) as api:
        yield api.environment()


def _show(results: TrialResults, *, tails: bool) -> None:
    rows = [(fault, hits.rjust(4), tests) for fault, hits, tests in map(row, results.trials)]
    show([marked_breaks(f"{results.status}: {results.reason}"), "", *table([COLUMNS, *rows])])
    for trial in results.trials:
        if details(trial):
            show(["", heading(trial), *(f"  {marked_breaks(line)}" for line in details(trial))])
        if trial.new_failures:
            show_unwrapped([*(f"  | {line}" for line in tail(trial) if tails), f"to repeat: {trial.repeat}"])
    show(["", *notes(results)])


def _save(results: TrialResults, attempts: Path, preferred: Path | None) -> None:
    texts = {TRIALS: json.dumps(results.as_dict(), indent=2) + "\n", VERDICT_TEXT: render_markdown(results)}
    try:
        require_report_libraries()
        texts["index.html"] = render_page(results)
    except MachineError as error:
        say(f"for a page that shows what happened to each message: {error.hint}")

    def write(folder: Path) -> Path:
        folder = unused_folder(folder)
        write_files(folder, {name: text.encode(errors="backslashreplace") for name, text in texts.items()})
        for attempt in attempts.iterdir():
            shutil.copytree(attempt, folder / attempt.name)
        return folder / list(texts)[-1]

    if written := write_with_fallback(write, preferred, name=timestamped_name(f"run-{os.getpid()}")):
        say(f"report: {written[1]}")

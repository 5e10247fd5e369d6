"""``run``: run the user's tests against a new cluster, and repeat them under faults."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Annotated

import typer

from rmqkit.cli.options import AsJson, MarkdownFile, ReportFolder
from rmqkit.cli.options_file import read_options_file, with_file_options
from rmqkit.cli.progress import showing_details, showing_time_left
from rmqkit.cli.verdict_output import check_markdown_file, draw_page, show_results
from rmqkit.drills.artifacts.collect import artifact_folder
from rmqkit.drills.artifacts.run_folder import check_target
from rmqkit.report.trials import save_results
from rmqkit.services.api import serve_api
from rmqkit.services.api.server import require_api_libraries
from rmqkit.services.judgement import assess
from rmqkit.services.results import PASSED
from rmqkit.services.runner import CommandRunner, TrialPlan, without_passwords
from rmqkit.services.sandbox import Sandbox, SandboxPlan
from rmqkit.system.signals import signals_deferred, sigterm_as_exception


def run(
    command: Annotated[
        list[str], typer.Argument(metavar="COMMAND...", help="your tests, after two dashes: -- mvn -q test")
    ],
    *,
    context: typer.Context,
    plan: TrialPlan,
    sandbox_plan: SandboxPlan,
    report: ReportFolder = None,
    markdown: MarkdownFile = None,
    as_json: AsJson = False,
    verbose: Annotated[bool, typer.Option("--verbose", "-v", help="show the command's output and all notes")] = False,
) -> int:
    """Starts a cluster, and passes its address in NAMESRV_ADDR and ROCKETMQ_NAME_SERVER. See docs/run.md.
    Reads options from rmqkit.toml. Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE.
    """
    require_api_libraries()
    from_file = read_options_file(new_cluster=not sandbox_plan.namespace)
    plan = with_file_options(plan, from_file, context)
    sandbox_plan = with_file_options(sandbox_plan, from_file, context)
    sandbox_plan.check_ports()
    check_markdown_file(markdown)
    if report is not None:
        report = check_target(report)
    shows_output = verbose or not plan.choices()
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
            from_file=from_file,
            folder=files.folder,
            serve=_serve,
        )
        results = runner.results
        try:
            with showing_time_left():
                runner.run()
        finally:
            with signals_deferred():
                assessment = assess(results)
                if results.build:  # a cluster has started
                    show_results(
                        results,
                        assessment,
                        as_json=as_json,
                        markdown=markdown,
                        tails=not shows_output,
                        all_notes=verbose,
                    )
                    if report is not None or assessment.status is not PASSED:
                        argv = without_passwords(context.obj)
                        draw_page(save_results(results, assessment, files.folder, preferred=report, argv=argv))
    return assessment.status.exit_code


@contextmanager
def _serve(sandbox: Sandbox) -> Iterator[Mapping[str, str]]:
    with serve_api(sandbox) as api:
        yield api.environment()

"""``audit``: check that consumers are idempotent, and that sends are atomic with database writes."""

from typing import Annotated, Final

import typer

from rmqkit.cli.options import AsJson, MarkdownFile, ReportFolder, Without
from rmqkit.cli.options_file import read_options_file, with_file_options
from rmqkit.cli.progress import showing_details, showing_time_left
from rmqkit.cli.verdict_output import check_markdown_file, draw_page, show_results
from rmqkit.drills.artifacts.run_folder import check_target
from rmqkit.report.trials import save_results
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.runner import Auditor
from rmqkit.services.results import PASSED
from rmqkit.services.sandbox import SandboxPlan, start_sandbox
from rmqkit.system.processes import guarded_folder
from rmqkit.system.signals import signals_deferred, sigterm_as_exception

_UNUSED: Final = Without(("namespace", "kube_context", "selector", "allow_faults", "mode", "timing", "shortcuts"))
"""An audit breaks no broker, and decides by itself when a message is delivered."""


def audit(
    command: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[COMMAND]...", help="generates the traffic, after two dashes: -- curl -f localhost:8080/buy"
        ),
    ] = None,
    *,
    context: typer.Context,
    plan: AuditPlan,
    sandbox_plan: Annotated[SandboxPlan, _UNUSED],
    report: ReportFolder = None,
    markdown: MarkdownFile = None,
    as_json: AsJson = False,
    verbose: Annotated[bool, typer.Option("--verbose", "-v", help="show each experiment")] = False,
) -> int:
    """Your handlers run many times, so name what they connect to with --db or --allow-address. See docs/audit.md.
    Reads options from rmqkit.toml. Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE.
    """
    from_file = {name: value for name, value in read_options_file(new_cluster=True).items() if name not in _UNUSED}
    plan = with_file_options(plan, from_file, context)
    sandbox_plan = with_file_options(sandbox_plan, from_file, context)
    sandbox_plan.check_ports()
    check_markdown_file(markdown)
    if report is not None:
        report = check_target(report)
    with (
        sigterm_as_exception(),
        guarded_folder() as folder,
        showing_details("rmqkit.services.audit", enabled=verbose),
    ):
        auditor = Auditor(plan=plan, argv=command or (), folder=folder, advertise=sandbox_plan.host())
        try:
            with showing_time_left():
                auditor.run(start_sandbox(sandbox_plan))
        finally:
            with signals_deferred():
                summary = auditor.summary()
                assessment = summary.assessment
                if auditor.has_result:
                    show_results(summary, assessment, as_json=as_json, markdown=markdown)
                if summary.logs and (report is not None or assessment.status is not PASSED):
                    draw_page(save_results(summary, assessment, folder, preferred=report, argv=["rmqkit", "audit"]))
    return assessment.status.exit_code

"""``report``: print the verdict of a saved run, and draw its page."""

import logging
import os
from pathlib import Path
from typing import Annotated

import typer

from rmqkit.cli.options import AsJson, Verbose
from rmqkit.cli.output import EXIT_OK, show, show_json
from rmqkit.cli.verdict_output import bug_lines, detail_lines, result_lines, show_marked, show_results
from rmqkit.drills.artifacts.locate import LocationReport
from rmqkit.drills.artifacts.run_folder import MANIFEST, SERVICE_RESULTS, SavedRun
from rmqkit.drills.artifacts.saved_runs import RecheckResult, RunFolder, recheck_run
from rmqkit.errors import MachineError, marked_breaks
from rmqkit.report import load_report, render_report
from rmqkit.report.trials import assessment_of, saved_results

logger = logging.getLogger(__name__)


def report(
    path: Annotated[Path, typer.Argument(metavar="DIR", help="folder of a run or a failed test, or only its history")],
    *,
    verbose: Verbose = False,
    as_json: AsJson = False,
) -> int:
    """Needs no cluster. Writes index.html into the folder of a run; for drill and chaos, that needs the report extra.
    Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE.
    """
    if not os.path.isfile(path / MANIFEST):  # noqa: PTH113 - Path.is_file raises for a folder that cannot be read
        return _show_verdict(recheck_run(path), verbose=verbose, as_json=as_json)
    run = load_report(path)
    exit_code = _show_run(run, verbose=verbose, as_json=as_json)
    try:
        render_report(run)
    except MachineError as error:
        logger.warning("rmqkit: the page could not be drawn: %s", error)
    else:
        logger.warning("report: %s", run.page)
    return exit_code


def _show_run(run: RunFolder, *, verbose: bool, as_json: bool) -> int:
    """Print the result in a folder, and return its exit code."""
    if SERVICE_RESULTS in run.saved.summary:
        results = saved_results(run.saved)
        assessment = assessment_of(results)
        show_results(results, assessment, as_json=as_json, markdown=None, is_saved=True)
        return assessment.status.exit_code
    if run.verdict is not None:
        return _show_verdict(RecheckResult(run.directory, run.saved, run.verdict), verbose=verbose, as_json=as_json)
    if as_json:
        show_json({"title": run.saved.title, "verdict": None})
    else:
        show(["measured, without a verdict"])
    return EXIT_OK


def _show_verdict(checked: RecheckResult, *, verbose: bool, as_json: bool) -> int:
    if as_json:
        show_json(checked.as_dict())
    else:
        lines = result_lines(checked.verdict, checked.timelines)
        lines += bug_lines(checked.known_bugs)
        if verbose:
            locations = _recorded_locations(checked.saved)
            lines += ["", checked.saved.title, *checked.saved.notes]
            lines += detail_lines(checked.verdict, checked.timelines, checked.outages, locations=locations)
        show_marked(lines)
    for remark in checked.remarks:
        logger.warning("rmqkit: %s", marked_breaks(remark))
    return checked.verdict.exit_code


def _recorded_locations(saved: SavedRun) -> LocationReport | None:
    """Return where the run found its lost messages, or None if it did not search for any."""
    try:
        return LocationReport.from_dict(saved.summary["lost"])
    except KeyError, TypeError, ValueError:
        return None

"""``rmqkit matrix``: the same faults on several versions, replication modes and backends, and one page."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from rmqkit.cli.options import AsJson, duration
from rmqkit.cli.output import live, say, show, show_json, table
from rmqkit.errors import MachineError, UsageError
from rmqkit.report import matrix as matrix_report
from rmqkit.runs.matrix import DEFAULT_HOLD_S, Matrix, run_matrix
from rmqkit.runs.plan import RunPlan
from rmqkit.settings import MODE_NAMES


def matrix(
    context: typer.Context,
    *,
    version: Annotated[
        str, typer.Option("--versions", help="RocketMQ versions to compare; missing ones are built")
    ] = "4.5.1,4.9.8,5.3.2",
    faults: Annotated[
        str, typer.Option(help="comma-separated faults, or all; see docs/faults.md")
    ] = "leader-kill,pause,partition",
    backend: Annotated[
        str | None, typer.Option(help="auto (default), docker, process, or docker,process to compare both")
    ] = None,
    mode: Annotated[str | None, typer.Option(help=f"replication modes to compare, with commas: {MODE_NAMES}")] = None,
    repeat: Annotated[
        int, typer.Option(help="number of runs for each combination; the page shows medians and ranges")
    ] = 1,
    hold: Annotated[
        float, typer.Option(parser=duration, show_default=False, help="duration of each fault (default 20s)")
    ] = DEFAULT_HOLD_S,
    plan: RunPlan,
    report: Annotated[Path, typer.Option(help="folder for the results; finished runs in it are not repeated")] = Path(
        "matrix"
    ),
    as_json: AsJson = False,
) -> int:
    """Writes one page with the outage of every combination. To resume after an interruption, repeat the command."""
    results, exit_code = run_matrix(
        report,
        plan,
        faults=_split("--faults", faults),
        versions=_split("--versions", version),
        backends=_split("--backend", backend),
        modes=_split("--mode", mode),
        repeat=repeat,
        hold_s=hold,
        argv=context.obj,
        say=say,
        live=live,
        on_end=_draw,
    )
    if as_json:
        show_json(results.as_dict())
    else:
        for part in matrix_report.tables(results):
            show(["", *table([part.columns, *part.rows], text_columns=part.text_columns)])
        if remarks := list(matrix_report.remarks(results)):
            show(["", *remarks])
    return exit_code


def _split(option: str, text: str | None) -> list[str]:
    words = [word.strip() for word in (text or "").split(",") if word.strip()]
    if text is not None and not words:
        raise UsageError(f"{option} is empty", hint="name one or more values, separated by commas")
    return words


def _draw(results: Matrix, folder: Path) -> None:
    try:
        if results.runs:
            say(f"the page is {matrix_report.draw(results, folder)}")
    except MachineError as error:
        say(f"rmqkit: the page could not be drawn: {error.what}; the same command draws it again")

"""``rmqkit shrink``: repeat a failed run with fewer and shorter faults, to find out which of them it needs."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from rmqkit.cli.options import AsJson, BackendName, Trust, duration
from rmqkit.cli.output import EXIT_INCONCLUSIVE, EXIT_OK, show, show_json
from rmqkit.cli.progress import showing_outline
from rmqkit.errors import marked_breaks, plural
from rmqkit.runs.options import command_line
from rmqkit.runs.shrink import DEFAULT_MAX_RUNS, DEFAULT_MAX_TIME_S, DEFAULT_REPEAT, ShrinkResult, shrink_run


def shrink(
    context: typer.Context,
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="folder of a saved run that did not pass")],
    *,
    repeat: Annotated[int, typer.Option(help="try each set of faults up to this many times")] = DEFAULT_REPEAT,
    max_runs: Annotated[int, typer.Option(help="start at most this many runs")] = DEFAULT_MAX_RUNS,
    max_time: Annotated[
        float,
        typer.Option(parser=duration, show_default=False, help="do not start new runs after this time (default 2h)"),
    ] = DEFAULT_MAX_TIME_S,
    backend: BackendName = None,
    trust: Trust = False,
    as_json: AsJson = False,
) -> int:
    """Repeats the run with fewer faults, then with shorter ones, each time on a new cluster. Prints the smallest
    set of faults that causes the same failure, and how often that set failed. Exit code: 0 if the failure occurred
    again, 3 if not.
    """

    def show_result(result: ShrinkResult) -> None:
        if as_json:
            show_json({**asdict(result), "schedule": result.schedule.as_dict()})
            return
        how_often = f" in {result.failures} of {plural(result.runs, 'run')}" if result.runs else ""
        size = f"{len(result.schedule.steps)} of {plural(result.original_steps, 'fault')}"
        lines = [f"{result.finding}{how_often} with {size}:", *(f"  {line}" for line in result.schedule.lines())]
        lines += map(marked_breaks, result.known_bugs.lines())
        if result.runs_without_result:
            lines.append(f"not counted: {plural(result.runs_without_result, 'run')} with an error or INCONCLUSIVE")
        if result.folder is not None:
            lines.append(f"to repeat it: {command_line('replay', result.folder, trust=trust or None)}")
            again = command_line("shrink", result.folder, repeat=repeat, backend=backend, trust=trust or None)
            if not result.finished:
                lines.append(f"not finished; to continue: {again}")
        show(lines)

    results: list[ShrinkResult] = []
    try:
        with showing_outline("rmqkit.runs.shrink"):
            result = shrink_run(
                directory,
                repeat=repeat,
                max_runs=max_runs,
                max_time_s=max_time,
                backend=backend,
                trust=trust,
                argv=context.obj,
                on_end=results.append,
            )
    finally:
        if results:  # also after Ctrl-C, because the runs took a long time
            show_result(results[0])
    return EXIT_OK if result.failures else EXIT_INCONCLUSIVE

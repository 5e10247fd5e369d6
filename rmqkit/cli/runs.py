"""``drill``, ``chaos`` and ``replay``: break a cluster under traffic, and check whether messages were lost."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any

import typer

from rmqkit.checks import VerdictStatus
from rmqkit.cli.options import BackendName, MaxOutage, OutputOptions, Timeout, Verbose
from rmqkit.cli.output import progress_printer, say, show, show_json
from rmqkit.cli.results import detail_lines, draw_page, result_lines
from rmqkit.cli.running import attach_own_cluster
from rmqkit.cluster.cluster import Cluster
from rmqkit.errors import UsageError
from rmqkit.faults.schedule import read_schedule
from rmqkit.replication import mode_of
from rmqkit.runs.execution import RunResult
from rmqkit.runs.options import command_line
from rmqkit.runs.plan import Faults, RandomFaults, RunPlan
from rmqkit.runs.recorder import RunRecorder
from rmqkit.runs.replay import read_replay_plan
from rmqkit.runs.start import new_cluster

RunningCluster = Annotated[
    str | None, typer.Option("--cluster", help="use this running rmqkit cluster instead of a new one")
]


def drill(*, plan: RunPlan, cluster: RunningCluster = None, output: OutputOptions, verbose: Verbose = False) -> int:
    """Sends messages, kills the leader, restarts it, and reads every replica.
    Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE.
    """
    return _run_plan(plan, None, cluster=cluster, output=output, verbose=verbose)


def chaos(
    *,
    random: RandomFaults,
    schedule: Annotated[
        Path | None, typer.Option(help="JSON file with faults to inject instead of random ones")
    ] = None,
    plan: RunPlan,
    cluster: RunningCluster = None,
    output: OutputOptions,
    verbose: Verbose = False,
) -> int:
    """Sends messages, injects one fault at a time, and then reads every replica. A run prints the command that repeats
    its faults. Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE.
    """
    if schedule is not None and random != RandomFaults():
        raise UsageError("--seed, --duration and --faults cannot be used with --schedule", hint="leave them out")
    faults = random if schedule is None else read_schedule(schedule)
    return _run_plan(plan, faults, schedule=schedule, cluster=cluster, output=output, verbose=verbose)


def replay(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="folder of a saved run of drill, chaos or matrix")],
    *,
    backend: BackendName = None,
    max_outage: MaxOutage = None,
    timeout: Timeout = None,
    output: OutputOptions,
    verbose: Verbose = False,
) -> int:
    """Injects the same faults in the same order, with the same options, on a cluster of the same version and size.
    The verdict and the exit code are those of the new run.
    """
    changes: dict[str, Any] = {"max_outage_s": max_outage, "timeout_s": timeout, "backend": backend}
    saved = read_replay_plan(directory, **changes)
    recorder = saved.recorder(**_recorder_options(output))
    opening = saved.cluster(say=say, on_progress=recorder.on_progress)
    return _run(recorder, opening, lambda: command_line("replay", directory, **changes), output, verbose=verbose)


def _run_plan(
    plan: RunPlan,
    faults: Faults,
    *,
    schedule: Path | None = None,
    cluster: str | None,
    output: OutputOptions,
    verbose: bool,
) -> int:
    recorder = RunRecorder(plan.complete(new_cluster=cluster is None), faults, **_recorder_options(output))
    if cluster is None:
        opening = new_cluster(plan, faults, say=say, on_progress=recorder.on_progress)
    else:
        plan.reject_cluster_options("--cluster names a running cluster")
        opening = attach_own_cluster(cluster, plan.settings())

    def repeat() -> str:
        chosen = asdict(recorder.faults) if isinstance(recorder.faults, RandomFaults) else {"schedule": schedule}
        return command_line(recorder.command, **chosen, **recorder.plan.changed(), cluster=cluster)

    return _run(recorder, opening, repeat, output, verbose=verbose, takes_down=cluster is None)


def _recorder_options(output: OutputOptions) -> dict[str, Any]:
    return {"folder": output.report, "history_folder": output.history, "say": say, "on_progress": progress_printer()}


def _run(
    recorder: RunRecorder,
    opening: AbstractContextManager[Cluster],
    repeat: Callable[[], str],
    output: OutputOptions,
    *,
    verbose: bool,
    takes_down: bool = True,
) -> int:
    """Do a run, print its result, and return the exit code.

    ``repeat`` returns the command that repeats the run. A drill prints it only if it does not pass.
    """
    is_chaos = recorder.command == "chaos"

    def on_result(cluster: Cluster, result: RunResult) -> None:
        _show_result(cluster, result, as_json=output.as_json, verbose=verbose)
        if is_chaos or result.verdict.status is not VerdictStatus.PASSED:
            say(f"to repeat this run: {repeat()}")
        recorder.on_progress("taking the cluster down" if takes_down else "done; the cluster is still running")

    if is_chaos:
        recorder.on_progress(f"to repeat this run: {repeat()}")
    try:
        return recorder.run(opening, on_result).verdict.exit_code
    except Exception as error:
        if is_chaos:
            error.add_note(f"To repeat this run: {repeat()}")
        raise
    finally:
        if output.report is not None:
            draw_page(recorder.saved)


def _show_result(cluster: Cluster, result: RunResult, *, as_json: bool, verbose: bool) -> None:
    timing, mode = cluster.timing, cluster.peer_set.replication.name
    if as_json:
        show_json({"build": str(cluster.build_info()), "timing": timing, **result.as_dict()})
    else:
        lines = [
            *result_lines(result.verdict, result.timelines),
            "",
            f"timing: {mode_of(mode).describe_timing(timing)}",
        ]
        if verbose:
            lines.append(f"build: {cluster.build_info()}")
            lines += detail_lines(
                result.verdict, result.timelines, result.outages, locations=result.locations, unread=result.unread
            )
        show(lines)

"""``drill`` and ``chaos``: break a cluster under traffic, and look for lost messages."""

import logging
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from rmqkit.cli.options import OutputOptions, Verbose
from rmqkit.cli.output import show, show_json
from rmqkit.cli.progress import showing_details
from rmqkit.cli.verdict_output import bug_lines, detail_lines, draw_page, result_lines
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.options import NamespaceFaultOptions, Option, command_line, reject_cluster_options
from rmqkit.deployments.attach import attach
from rmqkit.drills.artifacts.collect import SCHEDULE
from rmqkit.drills.checks import VerdictStatus
from rmqkit.drills.runs.execution import RunResult
from rmqkit.drills.runs.plan import Faults, RandomFaults, RunPlan
from rmqkit.drills.runs.recorder import OnResult, RunRecorder
from rmqkit.drills.runs.start import run_plan
from rmqkit.errors import UsageError
from rmqkit.faults.schedule import read_schedule

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningCluster(NamespaceFaultOptions):
    """The options that replace the new cluster of a run."""

    cluster: Annotated[str | None, Option("use this running rmqkit cluster instead of a new one")] = None

    def open(self, plan: RunPlan) -> AbstractContextManager[Cluster] | None:
        if self.namespace is None and self.cluster is None:
            return None
        if self.namespace is not None and self.cluster is not None:
            raise UsageError("--cluster and --namespace name two clusters", hint="give one of them")
        option = "--namespace" if self.namespace else "--cluster"
        reject_cluster_options(RunPlan, plan.changed(), f"{option} names a running cluster")
        self.require_consent()
        return attach(plan.settings(), self, name=self.cluster, allow_faults=self.allow_faults, revert_faults=True)


def drill(*, plan: RunPlan, running: RunningCluster, output: OutputOptions, verbose: Verbose = False) -> int:
    """Sends messages, kills the leader, restarts it, and reads every replica.
    Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE.
    """
    return _run_plan(plan, None, running, output, verbose=verbose)


def chaos(
    *,
    random: RandomFaults,
    schedule: Annotated[
        Path | None, typer.Option(help="JSON file with the faults to inject, such as a saved run's schedule.json")
    ] = None,
    plan: RunPlan,
    running: RunningCluster,
    output: OutputOptions,
    verbose: Verbose = False,
) -> int:
    """Sends messages, injects one fault at a time, and then reads every replica. A run prints the command that repeats
    its faults. Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE.
    """
    if schedule is not None and any(_is_given(name, output) for name in asdict(random)):
        raise UsageError(
            "--scope, --seed, --duration and --faults cannot be used with --schedule", hint="leave them out"
        )
    faults = random if schedule is None else read_schedule(schedule)
    return _run_plan(plan, faults, running, output, schedule=schedule, verbose=verbose)


def _is_given(name: str, output: OutputOptions) -> bool:
    source = output.context.get_parameter_source(name)
    return source is not None and source.name == "COMMANDLINE"


def _run_plan(
    plan: RunPlan,
    faults: Faults,
    running: RunningCluster,
    output: OutputOptions,
    *,
    verbose: bool,
    schedule: Path | None = None,
) -> int:
    """Run a plan, print its result, and return the exit code. ``schedule`` is the file that ``faults`` came from."""
    attached = running.open(plan)
    is_chaos = faults is not None

    def on_result(cluster: Cluster, result: RunResult) -> None:
        _show_result(cluster, result, as_json=output.as_json, verbose=verbose)
        logger.info("taking the cluster down" if attached is None else "done; the cluster is still running")

    @contextmanager
    def watch(recorder: RunRecorder) -> Iterator[OnResult]:
        repeat = partial(_repeat_command, recorder, running, schedule)
        if is_chaos:
            logger.info("to repeat this run: %s", repeat())
        try:
            yield on_result
        except Exception as error:
            if is_chaos and recorder.result is None:
                error.add_note(f"To repeat this run: {repeat()}")
            raise
        finally:
            if recorder.result is not None and (is_chaos or recorder.result.verdict.status is not VerdictStatus.PASSED):
                logger.warning("to repeat this run: %s", repeat())
            if output.report is not None:
                draw_page(recorder.saved)

    saving: dict[str, Any] = {"folder": output.report, "history_folder": output.history, "argv": output.context.obj}
    with showing_details("rmqkit", enabled=verbose):
        return run_plan(plan, faults, cluster=attached, watch=watch, **saving).verdict.exit_code


def _repeat_command(recorder: RunRecorder, running: RunningCluster, schedule: Path | None) -> str:
    """Return the command that repeats a run. It has every option, because a saved file chooses only the faults."""
    options = recorder.plan.changed() | {name: value for name, value in asdict(running).items() if value}
    if recorder.saved is not None and (recorder.saved.directory / SCHEDULE).is_file():
        return command_line("chaos", schedule=recorder.saved.directory / SCHEDULE, **options)
    chosen = asdict(recorder.faults) if isinstance(recorder.faults, RandomFaults) else {"schedule": schedule}
    return command_line(recorder.command, **chosen, **options)


def _show_result(cluster: Cluster, result: RunResult, *, as_json: bool, verbose: bool) -> None:
    if as_json:
        show_json({"build": cluster.describe_build(), "timing": cluster.timing, **result.as_dict()})
        return
    timing = cluster.peer_set.replication.describe_timing(cluster.timing)
    lines = [*result_lines(result.verdict, result.timelines), *bug_lines(result.known_bugs), "", f"timing: {timing}"]
    if verbose:
        lines.append(f"build: {cluster.describe_build()}")
        lines += detail_lines(
            result.verdict, result.timelines, result.outages, locations=result.locations, unread=result.unread
        )
    show(lines)

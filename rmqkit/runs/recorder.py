"""Record a run and save it, in another folder if the first one cannot be written."""

from __future__ import annotations

import secrets
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import asdict, replace
from datetime import UTC, datetime
from itertools import chain, count
from pathlib import Path
from typing import Any, Final, TypeVar

from rmqkit.artifacts.collect import ArtifactCollector, artifact_folder, collecting_artifacts
from rmqkit.artifacts.run_folder import check_target
from rmqkit.artifacts.saved_runs import RunFolder, write_artifacts
from rmqkit.checks import VerdictStatus
from rmqkit.cluster.cluster import Cluster
from rmqkit.errors import MachineError, RmqkitError
from rmqkit.history import History, record_history, save_history
from rmqkit.runs.execution import RunResult, drill_schedule, run_schedule
from rmqkit.runs.plan import Faults, OnProgress, RandomFaults, RunPlan
from rmqkit.signals import sigterm_as_exception

T = TypeVar("T")

RUNS_FOLDER: Final = Path("rmqkit-runs")
"""The default folder for results."""


class RunRecorder:
    """Does one run, and saves it in ``folder``, even after an error. Raises UsageError unless that is new or empty.

    Without a ``folder``, only a run that did not pass is kept, below :data:`RUNS_FOLDER`. An interrupted run is kept
    only in a ``folder``, and with ``keep_interrupted``. ``history_folder`` gets the history while it grows.
    ``title`` says what is done to the cluster.
    """

    def __init__(
        self,
        plan: RunPlan,
        faults: Faults,
        *,
        say: OnProgress,
        on_progress: OnProgress,
        folder: Path | None = None,
        history_folder: Path | None = None,
        command: str = "",
        title: str = "",
        keep_interrupted: bool = True,
    ) -> None:
        if isinstance(faults, RandomFaults) and faults.seed is None:
            faults = replace(faults, seed=secrets.randbelow(2**31))
        self.plan = plan
        self.faults = faults
        """Random faults have a seed here. Once the cluster runs, those that it does not support are left out."""
        self.command = command or ("drill" if faults is None else "chaos")
        self.on_progress = on_progress
        self.saved: RunFolder | None = None
        """The saved run, once :meth:`run` has returned or raised."""
        self._say = say
        self._folder = check_target(folder) if folder is not None else None
        self._history_folder = history_folder
        self._title = title or ("Leader kill" if self.command == "drill" else "Scheduled faults")
        self._keep_interrupted = keep_interrupted
        self._history = History()
        self._cluster: dict[str, Any] = {}
        self._result: RunResult | None = None
        self._error: BaseException | None = None

    def run(
        self,
        opening: AbstractContextManager[Cluster],
        on_result: Callable[[Cluster, RunResult], object] = lambda _cluster, _result: None,
    ) -> RunResult:
        """Open a cluster, inject the faults under traffic, judge the run, close the cluster, and save the run.

        ``on_result`` is called before the cluster is closed, which takes a while and may fail.
        """
        began, began_s = time.time(), time.monotonic()
        with sigterm_as_exception(), artifact_folder() as collector:
            try:
                with opening as cluster:
                    result = self._run_on(cluster, collector)
                    on_result(cluster, result)
            except BaseException as error:
                self._error = error
                raise
            finally:
                if self._is_kept():
                    self._save(collector, began=began, duration_s=time.monotonic() - began_s)
        return replace(result, folder=self.saved.directory if self.saved else None)

    def _run_on(self, cluster: Cluster, collector: ArtifactCollector) -> RunResult:
        group, info = cluster.peer_set.group_name(self.plan.group), cluster.build_info()
        self.on_progress(f"{cluster.status().group(group).summary} ({info})")
        self._title += f" on {info.short}" if info else ""
        self._cluster = {
            "version": info.version if info else "unknown",
            "build": str(info) if info else "",
            "timing": cluster.timing,
            "name": cluster.name,
            "group": group,
            "peers": [f"{peer.id} {peer.address}" for peer in cluster.peer_set.of(group)],
            "nameservers": list(cluster.nameservers),
        }
        if isinstance(self.faults, RandomFaults):
            self.faults, schedule = self.faults.draw(cluster, self.plan, on_progress=self.on_progress)
        else:
            schedule = self.faults or drill_schedule(cluster, group)
        for line in schedule.lines() if self.command == "chaos" else ():
            self.on_progress(f"  {line}")
        with ExitStack() as stack:
            if self._history_folder is not None:
                self._history = stack.enter_context(recording_history(self._history_folder, say=self._say))
            stack.enter_context(collecting_artifacts(cluster, collector, schedule=schedule, logs_wanted=self._is_kept))
            try:
                self._result = run_schedule(
                    cluster, schedule, plan=self.plan, history=self._history, on_progress=self.on_progress
                )
            except BaseException as error:
                self._error = error  # decides whether the logs are wanted
                self._history.incomplete = self._unfinished()
                raise
        return self._result

    def _is_kept(self) -> bool:
        """Return whether this run will be saved, given its current state."""
        if self._history.send_count == 0:
            return False
        if isinstance(self._error, KeyboardInterrupt):
            return self._folder is not None and self._keep_interrupted
        passed = self._result is not None and self._result.verdict.status is VerdictStatus.PASSED
        return self._folder is not None or not passed

    def _unfinished(self) -> str:
        error = self._error
        reason = "interrupted" if isinstance(error, KeyboardInterrupt) else str(error) or type(error).__name__
        return f"the {self.command} did not finish: {reason}"

    def _save(self, collector: ArtifactCollector, *, began: float, duration_s: float) -> None:
        facts = self._result.summary() if self._result is not None else {}
        notes = [] if self._error is None else [self._unfinished()]
        notes += [f"Lost: {count} {kind}" for kind, count in facts.get("lost", {}).get("kinds", {}).items()]
        # The verdict is not in the summary: it is computed from the history, so that the two cannot differ.
        summary = {
            "format": 1,
            "command": self.command,
            "started_at": datetime.fromtimestamp(int(began), tz=UTC).isoformat(),
            "duration_s": round(duration_s, 3),
            "ended_by": "verdict" if self._error is None else type(self._error).__name__,
            "options": asdict(self.plan),
            "cluster": self._cluster,
            "notes": [note[:1].upper() + note[1:] for note in (*notes, *collector.problems)],
            **facts,
        }
        self.saved = save_run(
            self._folder,
            name=timestamped_name(self._cluster["name"] or self.command, began),
            say=self._say,
            history=self._history,
            summary=summary,
            thresholds=self.plan.thresholds(len(self._cluster["peers"])),
            verdict=self._result.verdict if self._result is not None else None,
            title=self._title,
            beside=collector.folder,
        )


@contextmanager
def recording_history(folder: Path, *, say: OnProgress) -> Iterator[History]:
    """Record a history in ``folder`` during the block. If that disk is full, save it elsewhere at the end."""
    with ExitStack() as stack:
        history = stack.enter_context(record_history(folder))
        try:
            yield history
        finally:
            try:
                stack.close()
                say(f"history saved to {folder}")
            except MachineError as error:
                say(f"rmqkit: {error.what}")
                name = timestamped_name("history", time.time())
                if other := write_with_fallback(lambda to: save_history(history, to), None, name=name, say=say):
                    say(f"history saved to {other[0]}")


def save_run(preferred: Path | None, *, name: str, say: OnProgress, **artifacts: Any) -> RunFolder | None:
    """Save a run as :func:`write_with_fallback` does. ``artifacts`` are passed to ``write_artifacts``."""
    program = Path(sys.argv[0])
    command = [program.parent.name if program.name == "__main__.py" else program.name, *sys.argv[1:]]
    written = write_with_fallback(
        lambda folder: write_artifacts(_unused_folder(folder), command=command, **artifacts),
        preferred,
        name=name,
        say=say,
    )
    if written is None:
        return None
    if preferred is None:
        say(f"the run is kept in {written[1].directory}; for details: rmqkit check -v {written[1].directory}")
    return written[1]


def write_with_fallback(
    write: Callable[[Path], T], preferred: Path | None, *, name: str, say: OnProgress
) -> tuple[Path, T] | None:
    """Call ``write`` with ``preferred``, else with ``name`` in :data:`RUNS_FOLDER`, else in a temporary folder.

    Returns the path and the result of the first call that succeeds, None if none does. Never raises: the exit code of a
    run is its verdict, even if the disk is full.
    """

    def in_runs() -> Path:
        RUNS_FOLDER.mkdir(exist_ok=True)
        return RUNS_FOLDER / name

    def in_temporary_folder() -> Path:
        return Path(tempfile.mkdtemp(prefix="rmqkit-artifacts-")) / name

    failed = False
    for place in (*([] if preferred is None else [lambda: preferred]), in_runs, in_temporary_folder):
        path = None
        try:
            path = place()
            written = write(path)
        except (RmqkitError, OSError) as error:
            failed = True
            if path is not None and path != preferred:
                with suppress(OSError):  # it is not empty
                    path.parent.rmdir()
            say(f"rmqkit: {error.what if isinstance(error, RmqkitError) else error}")
        else:
            if failed:
                say(f"rmqkit: kept in {path} instead")
            return path, written
    say("rmqkit: the run could not be written anywhere")
    return None


def timestamped_name(name: str, began: float) -> str:
    """Return ``name`` with the time ``began`` (in seconds since the epoch) as a prefix."""
    return f"{datetime.fromtimestamp(int(began), tz=UTC):%Y%m%dT%H%M%SZ}-{name}"


def _unused_folder(folder: Path) -> Path:
    """Return ``folder``, or ``folder-2`` and so on if another run has written to it meanwhile."""
    numbered = (folder.with_name(f"{folder.name}-{number}") for number in count(2))
    return next(path for path in chain([folder], numbered) if not path.exists() or not any(path.iterdir()))

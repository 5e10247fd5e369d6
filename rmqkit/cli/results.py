"""Print the result of a run, and save its report and history, in another folder if the first one is full."""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import chain, count
from pathlib import Path
from typing import Any, Final, Self, TypeVar

from rmqkit.artifacts.collect import artifact_folder, collecting_artifacts
from rmqkit.artifacts.locate import LocationReport
from rmqkit.artifacts.saved_runs import write_artifacts
from rmqkit.checks import Outage, Thresholds, Timeline, Verdict, VerdictStatus
from rmqkit.cli.output import say, table
from rmqkit.cluster.cluster import Cluster
from rmqkit.errors import RmqkitError, plural
from rmqkit.faults import Schedule
from rmqkit.history import History
from rmqkit.report import prepare_report, render_report
from rmqkit.report.overview import FAULT_COLUMNS, fault_row, reasons
from rmqkit.runs import execution
from rmqkit.runs.execution import RunPlan, RunResult

T = TypeVar("T")

RUNS_FOLDER: Final = Path("rmqkit-runs")
"""The default folder for results."""


# ---- printing --------------------------------------------------------------------------------------------------------


def result_lines(verdict: Verdict, timelines: Sequence[Timeline]) -> list[str]:
    """Summarize a run: the verdict and its reason, a row for each fault, and any further reasons."""
    first, *others = reasons(verdict)
    faults = ["", *table([FAULT_COLUMNS, *map(fault_row, timelines)])] if timelines else []
    return [f"{verdict.status}: {first}", *faults, *([""] if others else []), *(f"also: {text}" for text in others)]


def detail_lines(
    verdict: Verdict,
    timelines: Sequence[Timeline],
    outages: Sequence[Outage],
    *,
    locations: LocationReport | None = None,
    unread: Mapping[str, str] | None = None,
) -> list[str]:
    """Describe a run in detail: the phases of each fault, the traffic, the findings, and lost messages."""
    counts = verdict.counts
    phases = ", ".join(f"{counts[f'acknowledged_{when}_fault']} {when}" for when in ("before", "during", "after"))
    return [
        *(line for timeline in timelines for line in ("", *timeline.lines())),
        "",
        (
            f"{plural(counts['sent'], 'send')}: {counts['acknowledged']} acknowledged ({phases} the faults), "
            f"{counts['refused']} refused, {counts['unknown']} unknown"
        ),
        *map(_describe_outage, outages),
        f"{plural(counts['read'], 'message')} read back from {plural(counts['replicas'], 'replica')}",
        *(f"{replica} was not read to its end: {reason}" for replica, reason in (unread or {}).items()),
        "",
        *str(verdict).splitlines(),
        *(["", *locations.lines()] if locations is not None else []),
    ]


def _describe_outage(outage: Outage) -> str:
    fault = f"{outage.fault} of {outage.target}"
    if outage.upper_s is None:
        return f"{fault}: too few messages were sent, so the length of the outage is unknown"
    sends = f"{plural(outage.refused, 'send')} refused in between, {outage.unknown} with unknown outcome"
    return f"{fault}: the service was unavailable for {outage.lower_s:.2f} to {outage.upper_s:.2f} s ({sends})"


# ---- saving ----------------------------------------------------------------------------------------------------------


def write_with_fallback(write: Callable[[Path], T], preferred: Path | None, *, name: str) -> T | None:
    """Call ``write`` with ``preferred``, else with ``name`` in :data:`RUNS_FOLDER`, else in a temporary folder.

    Returns the result of the first call that succeeds, None if none does. Never raises: the exit code of a run is its
    verdict, even if the disk is full.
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
            return written
    say("rmqkit: the run could not be written anywhere")
    return None


def write_run(preferred: Path | None, *, name: str, page: bool, **artifacts: Any) -> Path | None:
    """Write the data of a run, and its HTML ``page``. Never raises.

    Returns the folder, or None if the data could not be written. ``preferred`` and ``name`` are passed to
    :func:`write_with_fallback`, ``artifacts`` to :func:`~rmqkit.artifacts.saved_runs.write_artifacts`.
    """
    report = write_with_fallback(
        lambda folder: write_artifacts(_unused_folder(folder), **artifacts), preferred, name=name
    )
    if report is None:
        return None
    if page:
        try:
            render_report(report)
        except Exception as error:  # noqa: BLE001 - the artifacts are safe, and `rmqkit report` raises the same again
            say(f"rmqkit: the page could not be drawn: {error}")
            say(f"the data is in {report.directory}; to draw the page: rmqkit report {report.directory}")
        else:
            say(f"report: {report.page}")
    elif preferred is None:
        say(f"the run is kept in {report.directory}; for details: rmqkit check -v {report.directory}")
    return report.directory


def timestamped_name(name: str, began: float) -> str:
    """Return ``name`` with the time ``began`` (in seconds since the epoch) as a prefix."""
    return f"{datetime.fromtimestamp(int(began), tz=UTC):%Y%m%dT%H%M%SZ}-{name}"


def _unused_folder(folder: Path) -> Path:
    """Return ``folder``, or ``folder-2`` and so on if another run has written to it meanwhile."""
    numbered = (folder.with_name(f"{folder.name}-{number}") for number in count(2))
    return next(path for path in chain([folder], numbered) if not path.exists() or not any(path.iterdir()))


def write_history(history: History, path: Path | None, *, write: Callable[[History, Path], None], name: str) -> None:
    """Save a history to ``path`` with ``write``, or elsewhere as ``name`` if that fails."""

    def save(to: Path) -> None:
        write(history, to)
        say(f"history saved to {to}")

    write_with_fallback(save, path, name=timestamped_name(name, time.time()))


@dataclass(kw_only=True)
class RunRecorder:
    """Collects the data of a run and writes it to ``directory`` when the ``with`` block ends, even after an error.

    Without a ``directory``, only a run that did not pass is kept, in a new folder below ``rmqkit-runs``. ``fault`` says
    what was done to the cluster. With ``page=False``, there is no HTML report, and an interrupted run is discarded.
    """

    directory: Path | None
    history: History
    options: Mapping[str, Any]
    command: str = "drill"
    fault: str = "Leader kill"
    page: bool = True
    folder: Path | None = field(default=None, init=False)
    """The folder to which the run was written after the block, or None."""
    _title: str = field(default="", init=False)
    _cluster: Mapping[str, Any] = field(default_factory=dict, init=False)
    _thresholds: Thresholds = field(default_factory=Thresholds, init=False)
    _verdict: Verdict | None = field(default=None, init=False)
    _facts: Mapping[str, Any] = field(default_factory=dict, init=False)
    _interrupted: bool = field(default=False, init=False)
    _stack: ExitStack = field(default_factory=ExitStack, init=False)

    def __enter__(self) -> Self:
        if self.directory is not None:
            self.directory = prepare_report(self.directory)
        self._collector = self._stack.enter_context(artifact_folder())
        self._began = time.time()
        self._began_s = time.monotonic()
        return self

    def run(
        self, cluster: Cluster, schedule: Schedule, *, group: str, plan: RunPlan, on_progress: Callable[[str], None]
    ) -> RunResult:
        """Inject the faults of ``schedule`` into a cluster under traffic, and judge the run."""
        info = cluster.build_info()
        peers = cluster.peer_set.of(group)
        self._cluster = {
            "version": info.version if info else "unknown",
            "build": str(info) if info else "",
            "timing": cluster.timing,
            "run": cluster.name or "",
            "group": group,
            "peers": [f"{peer.id} {peer.address}" for peer in peers],
            "nameservers": list(cluster.nameservers),
        }
        self._thresholds = plan.thresholds(len(peers))
        self._title = f"{self.fault} on {info.short}" if info else self.fault
        with self.watching(cluster, schedule=schedule):
            result = execution.run_schedule(
                cluster, schedule, group=group, plan=plan, history=self.history, on_progress=on_progress
            )
            self.ended(
                result.verdict,
                seed=schedule.seed,
                chaos=result.faults_dict(),
                timelines=[timeline.as_dict() for timeline in result.timelines],
                lost=result.locations.as_dict() if result.locations is not None else None,
            )
        return result

    @contextmanager
    def watching(self, cluster: Cluster, *, schedule: Schedule | None = None) -> Iterator[None]:
        """Collect the logs and the status of the cluster during the run.

        If the run does not reach its verdict, its history says why.
        """
        try:
            with collecting_artifacts(cluster, self._collector, schedule=schedule, logs_wanted=lambda: self._is_kept):
                try:
                    yield
                except KeyboardInterrupt:
                    self._interrupted = True  # must be set before logs_wanted() is called
                    raise
        except BaseException as error:
            if self._verdict is None:
                self.history.incomplete = self._unfinished(error)
            raise

    def _unfinished(self, error: BaseException) -> str:
        reason = "interrupted" if isinstance(error, KeyboardInterrupt) else str(error) or type(error).__name__
        return f"the {self.command} did not finish: {reason}"

    def ended(self, verdict: Verdict, **facts: Any) -> None:
        """Record the verdict of the finished run, and ``facts`` for its summary."""
        self._verdict = verdict
        self._facts = {name: fact for name, fact in facts.items() if fact is not None}

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        with self._stack:
            self._interrupted = self._interrupted or isinstance(error, KeyboardInterrupt)
            if self._is_kept:
                self.folder = write_run(
                    self.directory,
                    name=timestamped_name(self._cluster.get("run") or self.command, self._began),
                    page=self.page and self.directory is not None,
                    history=self.history,
                    summary=self._summary(error),
                    thresholds=self._thresholds,
                    verdict=self._verdict,
                    title=self._title or self.command.capitalize(),
                    command=["rmqkit", *sys.argv[1:]],
                    beside=self._collector.folder,
                )

    @property
    def _is_kept(self) -> bool:
        """Whether this run will be saved, given its current state."""
        if self.history.send_count == 0:
            return False
        if self._interrupted:
            return self.directory is not None and self.page
        passed = self._verdict is not None and self._verdict.status is VerdictStatus.PASSED
        return self.directory is not None or not passed

    def _summary(self, error: BaseException | None) -> dict[str, Any]:
        notes = [] if error is None else [self._unfinished(error)]
        notes += [f"Lost: {count} {kind}" for kind, count in self._facts.get("lost", {}).get("kinds", {}).items()]
        # The verdict is not saved here: it is computed from the history, so that the two cannot differ.
        return {
            "format": 1,
            "command": self.command,
            "started_at": datetime.fromtimestamp(int(self._began), tz=UTC).isoformat(),
            "duration_s": round(time.monotonic() - self._began_s, 3),
            "ended_by": "verdict" if error is None else type(error).__name__,
            "options": self.options,
            "cluster": self._cluster,
            "notes": [note[:1].upper() + note[1:] for note in (*notes, *self._collector.problems)],
            **self._facts,
        }

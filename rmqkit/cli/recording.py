"""Write the report and the history of a run to disk, to another folder if the first one is full."""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import chain, count
from pathlib import Path
from typing import Any, Final, Self, TypeVar

from rmqkit import scenario
from rmqkit.artifacts.collect import artifact_folder, collecting_artifacts
from rmqkit.checks import Thresholds, Verdict, VerdictStatus
from rmqkit.cli.output import say
from rmqkit.cluster.cluster import Cluster
from rmqkit.errors import RmqkitError
from rmqkit.faults import Schedule
from rmqkit.history import History, export_jsonl
from rmqkit.report import prepare_report, render_report, write_artifacts
from rmqkit.scenario import DrillPlan, RunResult

T = TypeVar("T")

RUNS: Final = Path("rmqkit-runs")
"""The folder for results that were not given another one."""


def write_anywhere(write: Callable[[Path], T], wanted: Path | None, *, name: str) -> T | None:
    """Call ``write`` with ``wanted``, or if that fails with ``name`` in :data:`RUNS`, or else in a temporary folder.

    Returns the result of the first call that succeeds, None if none does. Never raises: the exit code of a run is its
    verdict, even if the disk is full.
    """

    def in_runs() -> Path:
        RUNS.mkdir(exist_ok=True)
        return RUNS / name

    def in_temporary_folder() -> Path:
        return Path(tempfile.mkdtemp(prefix="rmqkit-artifacts-")) / name

    failed = False
    for place in (*([] if wanted is None else [lambda: wanted]), in_runs, in_temporary_folder):
        path = None
        try:
            path = place()
            written = write(path)
        except (RmqkitError, OSError) as error:
            failed = True
            if path is not None and path != wanted:
                with suppress(OSError):  # it has something else in it
                    path.parent.rmdir()
            say(f"rmqkit: {error.what if isinstance(error, RmqkitError) else error}")
        else:
            if failed:
                say(f"rmqkit: kept in {path} instead")
            return written
    say("rmqkit: the run could not be written anywhere")
    return None


def write_run(wanted: Path | None, *, name: str, page: bool, **artifacts: Any) -> Path | None:
    """Write the data of a run, and its HTML ``page``. Never raises.

    Returns the folder, or None if the data could not be written. ``wanted`` and ``name``: see :func:`write_anywhere`.
    ``artifacts``: see :func:`~rmqkit.report.write_artifacts`.
    """
    report = write_anywhere(lambda folder: write_artifacts(_free(folder), **artifacts), wanted, name=name)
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
    elif wanted is None:
        say(f"the run is kept in {report.directory}; for details: rmqkit check -v {report.directory}")
    return report.directory


def stamped(name: str, began: float) -> str:
    """A folder name: the time at which the run began (in seconds since the epoch) and ``name``."""
    return f"{datetime.fromtimestamp(int(began), tz=UTC):%Y%m%dT%H%M%SZ}-{name}"


def _free(folder: Path) -> Path:
    """``folder``, or ``folder-2`` and so on if another run has written to it meanwhile."""
    beside = (folder.with_name(f"{folder.name}-{number}") for number in count(2))
    return next(each for each in chain([folder], beside) if not each.exists() or not any(each.iterdir()))


def export_history(history: History, path: Path) -> None:
    """Write every operation as JSON lines to ``path``, or elsewhere if that fails. Nothing if nothing was sent."""

    def export(to: Path) -> None:
        export_jsonl(history, to)
        say(f"every operation is in {to}")

    if history.send_count:
        write_anywhere(export, path, name=stamped("history.jsonl", time.time()))


@dataclass(kw_only=True)
class RunReport:
    """Collects what a run does, and writes it to ``directory`` when the ``with`` block ends, even after an error.

    Without a ``directory``, only a run that did not pass is kept, in a new folder below ``rmqkit-runs``. ``fault`` says
    what was done to the cluster. Without a ``page`` only the data is written: the run is one of many, and leaves
    nothing if it is interrupted.
    """

    directory: Path | None
    history: History
    options: Mapping[str, Any]
    command: str = "drill"
    fault: str = "Leader kill"
    page: bool = True
    folder: Path | None = field(default=None, init=False)
    """Where the run was written after the block. None if it was not."""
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
        self._clock = time.monotonic()
        return self

    def run(
        self,
        cluster: Cluster,
        schedule: Schedule,
        *,
        group: str,
        plan: DrillPlan,
        on_step: Callable[[str], None],
    ) -> RunResult:
        """Inject the faults of ``schedule`` into a cluster under traffic, and judge the run."""
        info = cluster.build_info()
        members = cluster.members.of(group)
        self._cluster = {
            "version": info.version if info else "unknown",
            "build": str(info) if info else "",
            "timing": cluster.timing,
            "run": cluster.run or "",
            "group": group,
            "peers": [f"{peer.id} {peer.address}" for peer in members],
            "nameservers": list(cluster.nameservers),
        }
        self._thresholds = plan.thresholds(len(members))
        self._title = f"{self.fault} on {info.short}" if info else self.fault
        with self.watching(cluster, schedule=schedule):
            result = scenario.chaos(cluster, schedule, group=group, plan=plan, history=self.history, on_step=on_step)
            facts = result.as_dict()
            self.ended(
                result.verdict,
                seed=schedule.seed,
                chaos={name: facts[name] for name in ("schedule", "faults", "unread")},
                timelines=facts["timelines"],
                lost=facts["lost"],
            )
        return result

    @contextmanager
    def watching(self, cluster: Cluster, *, schedule: Schedule | None = None) -> Iterator[None]:
        """Collect the logs and the status of the cluster during the run.

        If the run does not reach its verdict, its history says why.
        """
        try:
            with ExitStack() as stack:
                stack.enter_context(
                    collecting_artifacts(cluster, self._collector, schedule=schedule, logs_wanted=lambda: self._is_kept)
                )
                try:
                    yield
                except KeyboardInterrupt:
                    self._interrupted = True  # before it is decided whether logs are copied
                    raise
        except BaseException as error:
            if self._verdict is None:
                self.history.incomplete = self._unfinished(error)
            raise

    def _unfinished(self, error: BaseException) -> str:
        why = "interrupted" if isinstance(error, KeyboardInterrupt) else str(error) or type(error).__name__
        return f"the {self.command} did not finish: {why}"

    def ended(self, verdict: Verdict, **facts: Any) -> None:
        """The run is finished. ``facts`` go into the summary beside the verdict."""
        self._verdict = verdict
        self._facts = {name: fact for name, fact in facts.items() if fact is not None}

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        with self._stack:
            self._interrupted = self._interrupted or isinstance(error, KeyboardInterrupt)
            if self._is_kept:
                self.folder = write_run(
                    self.directory,
                    name=stamped(self._cluster.get("run") or self.command, self._began),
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
        """Whether this run is written to disk, as far as is known by now."""
        if self.history.send_count == 0:
            return False
        if self._interrupted:
            return self.directory is not None and self.page
        passed = self._verdict is not None and self._verdict.status is VerdictStatus.PASSED
        return self.directory is not None or not passed

    def _summary(self, error: BaseException | None) -> dict[str, Any]:
        summary: dict[str, Any] = {
            "format": 1,
            "command": self.command,
            "started_at": datetime.fromtimestamp(int(self._began), tz=UTC).isoformat(),
            "duration_s": round(time.monotonic() - self._clock, 3),
            "ended_by": "verdict" if error is None else type(error).__name__,
            "options": self.options,
            "cluster": self._cluster,
            "notes": [] if error is None else [_sentence(self._unfinished(error))],
        }
        # The verdict is not among it: it is judged from the history, so that the two cannot differ.
        summary.update(self._facts)
        if lost := summary.get("lost"):
            summary["notes"] += [f"Lost: {count} {kind}" for kind, count in lost["kinds"].items()]
        summary["notes"] += map(_sentence, self._collector.problems)
        return summary


def _sentence(text: str) -> str:
    return text[:1].upper() + text[1:]

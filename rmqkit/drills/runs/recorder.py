"""Record a run and save it."""

import logging
import secrets
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

from rmqkit.clock import unix_s
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.options import command_line
from rmqkit.cluster.spec.security import hide_secrets
from rmqkit.drills.artifacts.collect import ArtifactCollector, artifact_folder, collecting_artifacts
from rmqkit.drills.artifacts.run_folder import HISTORY, check_target, ignore_in_git
from rmqkit.drills.artifacts.saved_runs import RunFolder
from rmqkit.drills.artifacts.saving import save_run, timestamped_name, write_with_fallback
from rmqkit.drills.checks import VerdictStatus
from rmqkit.drills.runs.execution import RunResult, drill_schedule, run_schedule
from rmqkit.drills.runs.plan import Faults, RandomFaults, RunPlan
from rmqkit.errors import MachineError, error_summary
from rmqkit.history import History, record_history, save_history
from rmqkit.system.signals import signals_deferred, sigterm_as_exception

logger = logging.getLogger(__name__)


OnResult = Callable[[Cluster, RunResult], object]
Watch = Callable[["RunRecorder"], AbstractContextManager[OnResult | None]]
"""Wraps a run. The function that it yields gets the result before the cluster is closed, which is slow and may fail."""


@dataclass
class RunRecorder:
    """Executes one run and saves it. Raises UsageError if ``folder`` is neither new nor empty.

    A run is saved even after an error or a signal, unless nothing was sent. Without a ``folder``, only a run that did
    not pass is kept, below ``rmqkit-runs``. Once the replicas are read, nothing changes the verdict.
    ``run_plan`` describes the other arguments.
    """

    plan: RunPlan
    faults: Faults
    """Random faults get a seed here. Once the cluster runs, those that it does not support are left out."""
    folder: Path | None = None
    history_folder: Path | None = None
    argv: Sequence[str] = ()
    watch: Watch | None = None

    def __post_init__(self) -> None:
        if isinstance(self.faults, RandomFaults) and self.faults.seed is None:
            self.faults = replace(self.faults, seed=secrets.randbelow(2**31))
        self.command = "drill" if self.faults is None else "chaos"
        if self.folder is not None:
            self.folder = check_target(self.folder)
        self.title = "Leader kill" if self.faults is None else "Scheduled faults"
        self.saved: RunFolder | None = None
        self._history = History()
        self._is_recorded = False
        self._has_faults = True
        self._cluster: dict[str, Any] = {}
        self.result: RunResult | None = None
        self._error: BaseException | None = None

    def run(self, opening: AbstractContextManager[Cluster]) -> RunResult:
        """Open a cluster, inject the faults under traffic, judge the run, close the cluster, and save the run."""
        began = unix_s()
        began_s = time.monotonic()
        watching = self.watch(self) if self.watch else nullcontext()
        with sigterm_as_exception(), watching as on_result, artifact_folder() as collector:
            try:
                with opening as cluster:
                    result = self._run_on(cluster, collector)
                    if on_result:
                        on_result(cluster, result)
            except BaseException as error:
                self._error = error
                raise
            finally:
                with signals_deferred():
                    if self._is_kept():
                        self._save(collector, began=began, duration_s=time.monotonic() - began_s)
        return replace(result, folder=self.saved.directory if self.saved else None)

    def _run_on(self, cluster: Cluster, collector: ArtifactCollector) -> RunResult:
        peers = cluster.peer_set.named(self.plan.group)
        info = cluster.build_info()
        groups = dict.fromkeys(peer.group for peer in peers.values())
        build = f"RocketMQ {info.short}" if info else cluster.describe_build()
        for group in groups:
            logger.info("%s (%s)", cluster.status().group(group).summary, build)
        self.title += f" on {info.short}" if info else ""
        self._cluster = {
            "version": info.version if info else "unknown",
            "build": str(info) if info else "",
            "timing": cluster.timing,
            "name": cluster.name,
            "group": ",".join(groups),
            "peers": [f"{name} {peer.address}" for name, peer in peers.items()],
            "nameservers": list(cluster.nameservers),
        }
        self._options = asdict(self.plan) | {  # the values in effect, because defaults differ between machines
            "version": cluster.spec.version if cluster.spec else None,
            "backend": cluster.backend.name if cluster.backend and cluster.spec else None,
            "mode": cluster.spec.mode if cluster.spec else cluster.peer_set.replication.name,
            "timing": cluster.spec.timing if cluster.spec else None,
            "timeout_s": cluster.timeout_s,
            "config": tuple(map(hide_secrets, self.plan.config)),
        }
        if isinstance(self.faults, RandomFaults):
            self.faults, schedule = self.faults.draw(cluster, self.plan)
            self._options |= asdict(self.faults)
        else:
            schedule = self.faults or drill_schedule(cluster, self.plan.group)
        self._has_faults = bool(schedule.steps)
        if self.command == "chaos":
            for line in schedule.lines():
                logger.debug("  %s", line)
        with ExitStack() as stack:
            if self.history_folder is not None:
                self._history = stack.enter_context(recording_history(self.history_folder))
            stack.enter_context(collecting_artifacts(cluster, collector, schedule=schedule, logs_wanted=self._is_kept))
            try:
                self.result = run_schedule(
                    cluster,
                    schedule,
                    plan=self.plan,
                    history=self._history,
                    on_recorded=self._on_recorded,
                    on_verdict=self._on_verdict,
                )
            except BaseException as error:
                if not self._is_recorded:
                    self._history.incomplete = unfinished(self.command, error)
                elif self.result is not None:
                    logger.warning("the verdict is %s", self.result.verdict.status)
                raise
        return self.result

    def _on_recorded(self) -> None:
        self._is_recorded = True

    def _on_verdict(self, result: RunResult) -> None:
        self.result = result

    def _is_kept(self) -> bool:
        """Return whether this run will be saved, given its current state."""
        if self._history.send_count == 0:
            return False
        passed = self.result is not None and self.result.verdict.status is VerdictStatus.PASSED
        return self.folder is not None or not passed

    def _save(self, collector: ArtifactCollector, *, began: float, duration_s: float) -> None:
        notes = [] if self._error is None else [unfinished(self.command, self._error)]
        facts: dict[str, Any] = {}
        try:
            facts = self.result.summary() if self.result is not None else {}
        except Exception as error:  # noqa: BLE001 - its timelines are queries, and saving must not depend on those
            notes.append(f"the summary is incomplete: {error_summary(error)}")
        notes += [f"Lost: {count} {kind}" for kind, count in facts.get("lost", {}).get("kinds", {}).items()]
        # The verdict is not in the summary: it is computed from the history, so that the two cannot differ.
        summary = {
            "format": 1,
            "command": self.command,
            "started_at": datetime.fromtimestamp(int(began), tz=UTC).isoformat(),
            "duration_s": round(duration_s, 3),
            "ended_by": "verdict" if self._error is None else type(self._error).__name__,
            "options": self._options,
            "cluster": self._cluster,
            "notes": [note[:1].upper() + note[1:] for note in (*notes, *collector.problems)],
            **facts,
        }
        self.saved = save_run(
            timestamped_name(self._cluster["name"] or self.command, began),
            preferred=self.folder,
            argv=self.argv,
            history=self._history,
            summary=summary,
            thresholds=self.plan.thresholds(len(self._cluster["peers"]), fault_required=self._has_faults),
            verdict=self.result.verdict if self.result is not None else None,
            title=self.title,
            beside=collector.folder,
        )
        if self.saved is not None and self.folder is None:
            kept = self.saved.directory
            logger.warning("the run is kept in %s; for details: %s", kept, command_line("report", "-v", kept))


def unfinished(command: str, error: BaseException) -> str:
    """Say why a command ended early."""
    reason = "interrupted" if isinstance(error, KeyboardInterrupt) else str(error) or type(error).__name__
    return f"the {command} did not finish: {reason}"


@contextmanager
def recording_history(folder: Path) -> Iterator[History]:
    """Record a history in ``folder`` during the block. If that disk is full, save it elsewhere at the end."""
    with ExitStack() as stack:
        history = stack.enter_context(record_history(folder))
        try:
            yield history
        finally:
            with signals_deferred():
                try:
                    stack.close()
                    if not history.send_count:
                        shutil.rmtree(folder, ignore_errors=True)
                    else:
                        logger.warning("history saved to %s", folder)
                except MachineError as error:
                    logger.warning("rmqkit: %s", error.what)
                    write_with_fallback(partial(_save_history, history), timestamped_name("history"))


def _save_history(history: History, folder: Path) -> None:
    ignore_in_git(folder)
    save_history(history, folder / HISTORY)
    logger.warning("history saved to %s", folder / HISTORY)

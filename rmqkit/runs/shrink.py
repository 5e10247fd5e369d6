"""Repeat a failed run with fewer and shorter faults, to find out which of them it needs."""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from rmqkit.artifacts.saved_runs import recheck_run
from rmqkit.bugs.matching import BugMatches
from rmqkit.checks import Finding, Verdict, VerdictStatus
from rmqkit.errors import MachineError, NotSupportedError, RmqkitError, UsageError, marked_breaks, plural
from rmqkit.faults import Schedule, Step
from rmqkit.runs.options import command_line
from rmqkit.runs.replay import read_replay_plan
from rmqkit.system.signals import sigterm_as_exception

logger = logging.getLogger(__name__)


Steps = tuple[Step, ...]
DEFAULT_REPEAT = 5
DEFAULT_MAX_RUNS = 100
DEFAULT_MAX_TIME_S = 7200.0


class _LimitReachedError(Exception):
    """No further run may start."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ShrinkResult:
    """The smallest ``schedule`` so far. It broke the rule ``finding`` in ``failures`` of its ``runs``.

    ``folder`` contains one of those runs. ``finished`` is False if a limit, an error or Ctrl-C ended the search.
    ``runs_without_result`` counts the runs of all schedules that ended with an error or were INCONCLUSIVE. They are no
    evidence, and not part of ``runs``.
    """

    finding: str
    failures: int
    runs: int
    runs_without_result: int
    finished: bool
    schedule: Schedule
    original_steps: int
    folder: Path | None
    known_bugs: BugMatches
    """The known bugs that the last failed run of ``schedule`` matches."""


def shrink_run(
    directory: Path,
    *,
    repeat: int = DEFAULT_REPEAT,
    max_runs: int = DEFAULT_MAX_RUNS,
    max_time_s: float = DEFAULT_MAX_TIME_S,
    backend: str | None = None,
    trust: bool = False,
    argv: Sequence[str] = (),
    on_end: Callable[[ShrinkResult], object] = lambda _result: None,
) -> ShrinkResult:
    """Find the fewest and shortest faults of the saved run in ``directory`` that still break the same rule.

    Each schedule is tried up to ``repeat`` times, each time on a new cluster. No run starts after ``max_runs`` runs or
    ``max_time_s`` seconds. The outcome of each run is logged. ``on_end`` is called with the result, even
    after an error or Ctrl-C. Raises UsageError if the run passed or cannot be replayed, NotSupportedError if a fault
    is not possible here, and MachineError. If no run of the smallest schedule has a result, raises the last error.
    ``trust`` is as for ``replay_run``.
    """
    if repeat < 1 or max_runs < 1:
        raise UsageError("--repeat and --max-runs must be positive", hint="for example --repeat 5 --max-runs 100")
    failure, known_bugs = _failure(directory)
    replay = read_replay_plan(directory, {"backend": backend} if backend else {}, trust=trust)
    all_steps = replay.schedule.steps
    deadline = time.monotonic() + max_time_s
    folders = {all_steps: directory}
    bugs = {all_steps: known_bugs}
    errors: dict[Steps, RmqkitError] = {}

    def fails(candidate: Steps, *, again: bool = False) -> bool | None:
        number = shrinker.runs.total() + shrinker.without_result.total() + 1
        if number > max_runs or time.monotonic() >= deadline:
            raise _LimitReachedError
        name = f"run {number}, {len(candidate)} of {plural(len(all_steps), 'fault')}"
        try:
            result = replace(replay, schedule=replace(replay.schedule, steps=candidate)).run(argv=argv)
        except MachineError as error:
            if again:
                raise  # the next run would end in the same way
            logger.info("%s: %s; trying it once more", name, error.what)
            return fails(candidate, again=True)
        except NotSupportedError:
            raise
        except RmqkitError as error:
            logger.info("%s: not counted, because it has no verdict: %s", name, error.what)
            errors[candidate] = error
            return None
        failed, text = _shows(result.verdict, failure.kind)
        logger.info("%s: %s", name, text)
        if failed and result.folder is not None:
            folders[candidate] = result.folder
            bugs[candidate] = result.known_bugs
        return failed

    groups = [group.name for group in replay.spec.groups]
    shrinker = Shrinker(all_steps, fails, repeat=repeat, groups=groups)
    finished = False
    logger.info("looking for the faults that cause this: %s", marked_breaks(failure.text))
    try:
        with sigterm_as_exception():  # also between two runs
            shrinker.shrink()
        finished = shrinker.runs[shrinker.smallest] > 0
    except _LimitReachedError:
        logger.info("the search stops because it has reached --max-runs or --max-time")
    finally:
        smallest = shrinker.smallest
        found = ShrinkResult(
            finding=failure.kind,
            failures=shrinker.failures[smallest],
            runs=shrinker.runs[smallest],
            runs_without_result=shrinker.without_result.total(),
            finished=finished,
            schedule=replace(replay.schedule, steps=smallest),
            original_steps=len(all_steps),
            folder=folders.get(smallest),
            known_bugs=bugs.get(smallest, known_bugs),
        )
        on_end(found)
    return _require_runs(found, errors.get(smallest))


def _require_runs(result: ShrinkResult, error: RmqkitError | None) -> ShrinkResult:
    """Return the result, or raise the ``error`` that kept its schedule from having any run with a verdict."""
    if error is not None and not result.runs:
        raise error
    return result


def _shows(verdict: Verdict, kind: str) -> tuple[bool | None, str]:
    """Return whether a run has a finding of this kind, and a description. An INCONCLUSIVE run cannot rule it out."""
    status = verdict.status
    findings = [*verdict.violations, *verdict.doubts]
    if any(finding.kind == kind for finding in findings):
        return True, f"{kind} again"
    if status is VerdictStatus.INCONCLUSIVE:
        return None, f"not counted, because it is {status}: {findings[0].text}"
    return False, f"a different result, {status}: {findings[0].text}" if findings else status


def _failure(directory: Path) -> tuple[Finding, BugMatches]:
    """Return the reason for a run's verdict, and its known bugs. Raises UsageError if it passed or is incomplete."""
    checked = recheck_run(directory)
    verdict = checked.verdict
    findings = [*verdict.violations, *verdict.doubts]
    if not findings:
        raise UsageError(f"{directory} {verdict.status}: there is no failure", hint="name a run that did not pass")
    if findings[0].kind == "incomplete":
        raise UsageError(f"{directory}: {findings[0].text}", hint=f"repeat it: {command_line('replay', directory)}")
    return findings[0], checked.known_bugs


# ---- the search ------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Shrinker:
    """Finds the fewest and shortest steps that still fail. ``smallest`` is the best result so far, at any time.

    ``fails`` does one run, and returns whether it failed in the same way. One such run proves that the other steps are
    not needed. The opposite takes ``repeat`` runs, because many failures do not occur every time. For a run that
    shows neither, ``fails`` returns None. Such a run does not count; after ``repeat`` of them, the steps are given up.
    """

    smallest: Steps
    fails: Callable[[Steps], bool | None]
    repeat: int
    groups: Sequence[str] = ()
    runs: Counter[Steps] = field(default_factory=Counter, init=False)
    failures: Counter[Steps] = field(default_factory=Counter, init=False)
    without_result: Counter[Steps] = field(default_factory=Counter, init=False)

    def shrink(self) -> None:
        """Remove steps, narrow and shorten the rest, and count how often that fails. Errors of ``fails`` propagate.

        If the failure does not occur again, ``failures`` remains empty.
        """
        if self._remove_steps():
            while self._reduce_to(self._narrower()):
                pass
            for name in ("gap_s", "hold_s"):
                while self._reduce_to(self._shorter(name)):
                    pass
        while self._needs_runs(self.smallest):
            self._run(self.smallest)

    def _remove_steps(self) -> bool:
        """Leave out half of the steps, then smaller parts, until every remaining step is needed.

        This is the algorithm ddmin (Zeller and Hildebrandt, "Simplifying and isolating failure-inducing input", 2002).
        Returns False if even the full schedule does not fail again.
        """
        size = (len(self.smallest) + 1) // 2
        while size:
            steps = self.smallest
            parts = (steps[:index] + steps[index + size :] for index in range(0, len(steps), size))
            if self._reduce_to([part for part in parts if part]):
                size = min(size, (len(self.smallest) + 1) // 2)
            elif self.failures[steps] or self._reduce_to([steps]):
                size //= 2
            else:
                return False
        return True

    def _narrower(self) -> list[Steps]:
        """Return the variants in which one step hits fewer of the cluster's ``groups``."""
        steps = self.smallest
        variants = ((index, variant) for index, step in enumerate(steps) for variant in step.narrower(self.groups))
        return [(*steps[:index], variant, *steps[index + 1 :]) for index, variant in variants]

    def _shorter(self, name: str) -> list[Steps]:
        """Return two variants of the steps: without their gaps or holds, and with half of each."""
        shorter = (
            tuple(replace(step, **{name: getattr(step, name) * factor // 1}) for step in self.smallest)
            for factor in (0, 0.5)
        )
        return [steps for steps in dict.fromkeys(shorter) if steps != self.smallest]

    def _reduce_to(self, candidates: Sequence[Steps]) -> bool:
        """Run the candidates in turn until one fails, which is then the smallest."""
        while any(map(self._needs_runs, candidates)):
            for candidate in candidates:
                if self._needs_runs(candidate) and self._run(candidate):
                    self.smallest = candidate
                    return True
        return False

    def _needs_runs(self, steps: Steps) -> bool:
        return max(self.runs[steps], self.without_result[steps]) < self.repeat

    def _run(self, steps: Steps) -> bool:
        failed = self.fails(steps)
        if failed is None:
            self.without_result[steps] += 1
            return False
        self.runs[steps] += 1
        self.failures[steps] += failed
        return failed

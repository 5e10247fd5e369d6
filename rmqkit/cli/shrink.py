"""``rmqkit shrink``: repeat a failed run with fewer and shorter faults, to find out which of them it needs."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Annotated

import typer

from rmqkit.artifacts.saved_runs import recheck_run
from rmqkit.checks import Finding
from rmqkit.cli.options import AsJson, BackendName, duration
from rmqkit.cli.output import EXIT_INCONCLUSIVE, EXIT_OK, live, progress_printer, show, show_json
from rmqkit.cli.runs import read_replay_plan
from rmqkit.errors import MachineError, RmqkitError, UsageError, plural
from rmqkit.faults import Schedule, Step

Steps = tuple[Step, ...]


class LimitReachedError(Exception):
    """No further run may start."""


def shrink(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="folder of a chaos run that did not pass")],
    *,
    repeat: Annotated[int, typer.Option(help="try each set of faults up to this many times")] = 5,
    max_runs: Annotated[int, typer.Option(help="start at most this many runs")] = 100,
    max_time: Annotated[
        float,
        typer.Option(parser=duration, show_default=False, help="do not start new runs after this time (default 2h)"),
    ] = 7200.0,
    backend: BackendName = None,
    as_json: AsJson = False,
) -> int:
    """Repeats the run with fewer faults, then with shorter ones, each time on a new cluster. Prints the smallest
    set of faults that causes the same failure, and how often that set failed. Exit code: 0 if the failure occurred
    again, 3 if not.
    """
    if repeat < 1 or max_runs < 1:
        raise UsageError("--repeat and --max-runs must be positive", hint="for example --repeat 5 --max-runs 100")
    failure = _failure(directory)
    recorded = read_replay_plan(directory, backend=backend)
    all_steps = recorded.schedule.steps
    folders = {all_steps: directory}
    progress, deadline = progress_printer(), time.monotonic() + max_time

    def fails(candidate: Steps, *, again: bool = False) -> bool:
        number = shrinker.runs.total() + 1
        if number > max_runs or time.monotonic() >= deadline:
            raise LimitReachedError
        name = f"run {number}, {_count(candidate, all_steps)}"
        try:
            with live(name) as on_progress:
                verdict, folder = recorded.repeat(Schedule(candidate), on_progress=on_progress)
        except MachineError as error:
            if again:
                raise  # the next run would end in the same way
            progress(f"{name}: {error.what}; trying it once more")
            return fails(candidate, again=True)
        except RmqkitError as error:
            progress(f"{name}: no verdict: {error.what}")
            return False
        findings = [*verdict.violations, *verdict.doubts]
        if all(finding.kind != failure.kind for finding in findings):
            outcome = f"another result, {verdict.status}: {findings[0].text}" if findings else verdict.status
            progress(f"{name}: {outcome}")
            return False
        progress(f"{name}: {failure.kind} again")
        if folder is not None:
            folders[candidate] = folder
        return True

    shrinker, finished = Shrinker(all_steps, fails, repeat=repeat), False
    progress(f"looking for the faults that cause this: {failure.text}")
    try:
        shrinker.shrink()
        finished = True
    except LimitReachedError:
        progress("the limit of --max-runs or --max-time is reached")
    finally:
        # Print the result even after Ctrl-C, because the runs took a long time.
        folder = folders.get(shrinker.smallest)
        again = ["rmqkit shrink", str(folder), f"--repeat {repeat}", *([f"--backend {backend}"] if backend else ())]
        _show(shrinker, failure, all_steps, folder, again=None if finished else " ".join(again), as_json=as_json)
    return EXIT_OK if shrinker.failures.total() else EXIT_INCONCLUSIVE


def _failure(directory: Path) -> Finding:
    """Return the reason for the verdict of a finished run. Raises UsageError if it passed or is incomplete."""
    verdict = recheck_run(directory).verdict
    if not (findings := [*verdict.violations, *verdict.doubts]):
        raise UsageError(f"{directory} {verdict.status}: there is no failure", hint="name a run that did not pass")
    if findings[0].kind == "incomplete":
        raise UsageError(f"{directory}: {findings[0].text}", hint=f"repeat it: rmqkit replay {directory}")
    return findings[0]


def _count(subset: Sequence[Step], all_steps: Sequence[Step]) -> str:
    return f"{len(subset)} of {plural(len(all_steps), 'fault')}"


def _show(
    shrinker: Shrinker, failure: Finding, all_steps: Steps, folder: Path | None, *, again: str | None, as_json: bool
) -> None:
    smallest = Schedule(shrinker.smallest)
    failures, runs = shrinker.failures[shrinker.smallest], shrinker.runs[shrinker.smallest]
    if as_json:
        answer = {
            "finding": failure.kind,
            "failures": failures,
            "runs": runs,
            "finished": again is None,
            "schedule": smallest.as_dict(),
            "folder": str(folder) if folder is not None else None,
        }
        show_json(answer)
        return
    how_often = f" in {failures} of {plural(runs, 'run')}" if runs else ""
    lines = [f"{failure.kind}{how_often} with {_count(shrinker.smallest, all_steps)}:"]
    lines += [f"  {line}" for line in smallest.lines()]
    if folder is not None:
        lines += [f"to repeat it: rmqkit replay {folder}"]
        lines += [f"not finished; to continue: {again}"] if again else []
    show(lines)


# ---- the search ------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Shrinker:
    """Finds the fewest and shortest steps that still fail. ``smallest`` is the best result so far, at any time.

    ``fails`` does one run, and returns whether it failed in the same way. One such run proves that the other steps are
    not needed. The opposite takes ``repeat`` runs, because many failures do not occur every time.
    """

    smallest: Steps
    fails: Callable[[Steps], bool]
    repeat: int
    runs: Counter[Steps] = field(default_factory=Counter, init=False)
    failures: Counter[Steps] = field(default_factory=Counter, init=False)

    def shrink(self) -> None:
        """Remove steps, then shorten the rest, then count how often the result fails. Errors of ``fails`` propagate.

        If the failure does not occur again, ``failures`` remains empty.
        """
        if self._remove_steps():
            for name in ("gap_s", "hold_s"):
                while self._reduce_to(self._shorter(name)):
                    pass
        while self.runs[self.smallest] < self.repeat:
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

    def _shorter(self, name: str) -> list[Steps]:
        """Return two variants of the steps: without their gaps or holds, and with half of each."""
        shorter = (
            tuple(replace(step, **{name: getattr(step, name) * factor // 1}) for step in self.smallest)
            for factor in (0, 0.5)
        )
        return [steps for steps in dict.fromkeys(shorter) if steps != self.smallest]

    def _reduce_to(self, candidates: Sequence[Steps]) -> bool:
        """Run the candidates in turn until one fails, which is then the smallest."""
        for _ in range(self.repeat):
            for candidate in candidates:
                if self.runs[candidate] < self.repeat and self._run(candidate):
                    self.smallest = candidate
                    return True
        return False

    def _run(self, steps: Steps) -> bool:
        failed = self.fails(steps)
        self.runs[steps] += 1
        self.failures[steps] += failed
        return failed

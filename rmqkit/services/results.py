"""The verdict of ``rmqkit run``. A trial tests the user's command under one fault, in one or two attempts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from rmqkit.bugs.matching import BugMatches
from rmqkit.checks import Finding, Trace, Verdict, VerdictStatus
from rmqkit.checks.verdict import ADVICE
from rmqkit.errors import plural

PASSED, FAILED, INCONCLUSIVE = VerdictStatus.PASSED, VerdictStatus.FAILED, VerdictStatus.INCONCLUSIVE
NO_FAULT: Final = "none"
EXIT_CODE, TIME_LIMIT = "(exit-code)", "(time-limit)"
"""The names of failures that belong to no test. Violations of the clients are named in the same way."""
COLUMNS: Final = ("Fault", "Hits", "Your tests")
_NAMES_IN_ROW: Final = 2
_HINTS: Final = {
    "no-client": "--namesrv-env sets another variable. If Gradle skipped the tests, use `gradle test --rerun`",
    "unknown-topic": "create it with --topic",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt:
    """One execution of the command on a new cluster. ``hits`` is None without a fault, and ``folder`` has its files."""

    folder: str
    clients: Verdict
    hits: int | None = None
    exit_code: int | None = 0
    timed_out: bool = False
    was_aborted: bool = False
    failed_tests: Mapping[str, str] = field(default_factory=dict)
    unread_reports: Sequence[str] = ()
    duration_s: float = 0.0
    mode: str = ""
    tail: Sequence[str] = ()
    traces: Sequence[Trace] = ()
    known_bugs: BugMatches = field(default_factory=BugMatches)

    @property
    def violations(self) -> dict[str, str]:
        return {f"({finding.kind})": _explain(finding) for finding in self.clients.violations}

    @property
    def failures(self) -> dict[str, str]:
        """Everything that went wrong, by the name under which it can be accepted."""
        failures = {**self.violations, **self.failed_tests}
        if self.timed_out:
            failures[TIME_LIMIT] = f"the command was stopped after {self.duration_s:.0f} s; see --time-limit"
        elif self.exit_code and (not self.failed_tests or self.exit_code > 128):  # a failed test explains no signal
            failures[EXIT_CODE] = f"the command exited with code {self.exit_code}"
        return failures

    @property
    def doubts(self) -> list[str]:
        """Missing evidence, apart from missing hits of the trial's own fault."""
        doubts = (doubt for doubt in self.clients.doubts if self.hits != 0 or doubt.kind != "fault-without-hit")
        return [*map(_explain, doubts), *self.unread_reports]

    def as_dict(self) -> dict[str, Any]:
        names = ("folder", "mode", "hits", "exit_code", "duration_s", "failures", "tail")
        judged = {"clients": self.clients.as_dict(), "known_bugs": self.known_bugs.as_dict()}
        return {**{name: getattr(self, name) for name in names}, **judged}


def _explain(finding: Finding) -> str:
    examples = f"for example {', '.join(finding.examples[:2])}" if finding.examples else ""
    return "; ".join(filter(None, (finding.text, examples, ADVICE.get(finding.kind), _HINTS.get(finding.kind))))


@dataclass(slots=True)
class Trial:
    """The attempts under one ``fault``, which is named as in ``--faults``. ``error`` says why one did not finish."""

    fault: str
    attempts: list[Attempt] = field(default_factory=list)
    accepted: set[str] = field(default_factory=set)
    is_optional: bool = False
    """Whether ``all`` chose the fault. Then the run can pass even if this fault hits nothing."""
    advice: str = ""
    needs: str = "a send"
    repeat: str = ""
    error: str = ""

    @property
    def failures(self) -> dict[str, str]:
        """The failures of all attempts. Their messages are from the first, as are the hits and the notes."""
        failures: dict[str, str] = {}
        for attempt in self.attempts:
            failures |= {name: text for name, text in attempt.failures.items() if name not in failures}
        return failures

    @property
    def new_failures(self) -> list[str]:
        return [name for name in self.failures if name not in self.accepted]

    @property
    def has_violation(self) -> bool:
        """Whether the history proves a mistake. Such a failure needs no second attempt."""
        return any(attempt.violations.keys() - self.accepted for attempt in self.attempts)

    @property
    def is_flaky(self) -> bool:
        """Whether only one attempt failed. The tests may differ, because a counted fault hits whichever is first."""
        return len({bool(attempt.failures.keys() - self.accepted) for attempt in self.attempts}) > 1

    @property
    def missed(self) -> bool:
        return any(attempt.hits == 0 for attempt in self.attempts)

    @property
    def doubts(self) -> list[str]:
        doubts = [self.error] if self.error else []
        if self.is_flaky and not self.has_violation:
            doubts.append("your tests failed once and passed once: a test is flaky, or your service has a race")
        doubts += dict.fromkeys(doubt for attempt in self.attempts for doubt in attempt.doubts)
        if not self.new_failures and any(
            each.was_aborted and each.exit_code and each.failed_tests for each in self.attempts
        ):
            doubts.append("the command stopped early, so an accepted failure may hide others; let it run all tests")
        if self.missed and self.new_failures:
            doubts.append("the fault hit nothing, so it does not explain the failure; does a test keep state?")
        elif self.missed:
            doubts.append(f"the fault hit nothing; it needs {self.needs}")
        return doubts

    @property
    def status(self) -> VerdictStatus:
        rejected = any(doubt.kind == "connection-rejected" for each in self.attempts for doubt in each.clients.doubts)
        if self.has_violation or (self.new_failures and not (self.is_flaky or self.missed or self.error or rejected)):
            return FAILED
        return INCONCLUSIVE if self.doubts or not self.attempts else PASSED

    @property
    def counts(self) -> bool:
        """Whether the trial affects the verdict of the run."""
        return not (self.is_optional and self.missed and not self.new_failures and len(self.doubts) == 1)

    @property
    def row(self) -> tuple[str, str, str]:
        """The cells below :data:`COLUMNS`."""
        if self.status is INCONCLUSIVE:
            word = "no hit" if self.missed else "FLAKY" if self.is_flaky else str(INCONCLUSIVE)
        else:
            word = str(FAILED) if self.status is FAILED else "accepted" if self.failures else "passed"
        names = self.new_failures or list(self.failures)
        more = f" and {len(names) - _NAMES_IN_ROW} more" if len(names) > _NAMES_IN_ROW else ""
        hits = self.attempts[0].hits if self.attempts else None
        outcome = f"{word}  {', '.join(names[:_NAMES_IN_ROW])}{more}".strip()
        return self.fault, "-" if hits is None else str(hits), outcome

    @property
    def details(self) -> list[str]:
        """The new failures with their messages, the doubts, and the notes on the clients if they may explain those."""
        lines = [f"{name}: {self.failures[name] or 'failed'}" for name in self.new_failures] + self.doubts
        if self.attempts and (self.new_failures or self.fault == NO_FAULT):
            lines += [f"note: {_explain(note)}" for note in self.attempts[0].clients.notes]
        if self.new_failures:
            bugs = max((attempt.known_bugs for attempt in self.attempts), key=lambda found: len(found.lines()))
            lines += bugs.lines()
        return lines

    @property
    def tail(self) -> Sequence[str]:
        """The end of the command's output, if there is a failure that no message explains."""
        unexplained = {name for name in self.new_failures if name in (EXIT_CODE, TIME_LIMIT) or not self.failures[name]}
        return next((attempt.tail for attempt in self.attempts if unexplained & attempt.failures.keys()), ())

    @property
    def heading(self) -> str:
        name = "without a fault" if self.fault == NO_FAULT else self.fault
        return f"{name}: {self.advice if self.new_failures and not self.missed else ''}".strip()

    def as_dict(self) -> dict[str, Any]:
        names = ("fault", "status", "failures", "new_failures", "doubts", "advice", "repeat")
        return {**{name: getattr(self, name) for name in names}, "attempts": [a.as_dict() for a in self.attempts]}


@dataclass(slots=True, kw_only=True)
class TrialResults:
    """The trials of a run; the first has no fault. ``left_out`` has the reason for each fault that was not tried."""

    command: str
    trials: list[Trial] = field(default_factory=list)
    left_out: dict[str, str] = field(default_factory=dict)
    accepted: Mapping[str, set[str]] = field(default_factory=dict)
    build: str = ""
    addressing: str = ""

    @property
    def status(self) -> VerdictStatus:
        return self._judge()[0]

    @property
    def reason(self) -> str:
        return self._judge()[1]

    def _judge(self) -> tuple[VerdictStatus, str]:
        first, *others = (trial for trial in self.trials if trial.counts)
        faults = plural(len(others), "fault")
        if failed := [trial for trial in (first, *others) if trial.status is FAILED]:
            by_tests = any(attempt.failures != attempt.violations for trial in failed for attempt in trial.attempts)
            when = "without a fault" if first.status is FAILED else f"under {len(failed)} of {faults}"
            return FAILED, f"{'your tests fail' if by_tests else 'your clients break a rule'} {when}"
        for trial in (first, *others):
            if trial.status is INCONCLUSIVE:
                doubt = next(iter(trial.doubts), "the command did not run").partition(";")[0]
                return INCONCLUSIVE, doubt if trial is first else f"under {trial.fault}, {doubt}"
        if not others and (self.left_out or len(self.trials) > 1):
            return INCONCLUSIVE, "no fault hit anything"
        accepted = sum(len(trial.failures) for trial in self.trials)
        exception = f", except for {plural(accepted, 'accepted failure')}" if accepted else ""
        return PASSED, f"your tests pass {f'under {faults}' if others else 'without a fault'}{exception}"

    @property
    def stale(self) -> list[str]:
        """The accepted failures that did not happen, although their fault was tried to the end."""
        return [
            f"{trial.fault} {name}"
            for trial in self.trials
            if not trial.doubts and trial.failures.keys().isdisjoint({EXIT_CODE, TIME_LIMIT})
            for name in sorted(self.accepted.get(trial.fault, set()) - trial.failures.keys())
        ]

    @property
    def notes(self) -> list[str]:
        notes = [f"left out: {fault} ({reason})" for fault, reason in self.left_out.items()]
        notes += [f"accepted, but did not fail; remove the line if it is fixed: {line}" for line in self.stale]
        if len(self.trials) > 3 and all(trial.new_failures for trial in self.trials[1:]):
            notes.append("your tests passed only the first time; do they leave data behind, such as in a database?")
        return [*notes, f"build: {self.build}", f"master address: {self.addressing}"]

    def as_dict(self) -> dict[str, Any]:
        names = ("status", "reason", "command", "build", "addressing", "left_out", "stale")
        trials = [trial.as_dict() for trial in self.trials]
        return {"format": 1, **{name: getattr(self, name) for name in names}, "trials": trials}

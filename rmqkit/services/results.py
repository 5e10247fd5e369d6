"""The results of trials, and how they are decided. ``report/trials.py`` presents them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from pydantic import TypeAdapter, ValidationError

from rmqkit.bugs.matching import BugMatches
from rmqkit.checks import Finding, Trace, Traffic, Verdict, VerdictStatus
from rmqkit.checks.verdict import ADVICE
from rmqkit.errors import UsageError, plural

PASSED: Final = VerdictStatus.PASSED
FAILED: Final = VerdictStatus.FAILED
INCONCLUSIVE: Final = VerdictStatus.INCONCLUSIVE
NO_FAULT: Final = "none"
# The names of failures that belong to no test.
EXIT_CODE: Final = "(exit-code)"
TIME_LIMIT: Final = "(time-limit)"
_NO_HIT: Final = "fault-without-hit"
_HINTS: Final = {
    "no-client": "with rmqkit run, --namesrv-env sets another variable. If Gradle skipped the tests, add --rerun",
    "unknown-topic": "create it, for example with --topic",
    "aborted": "let it run all tests",
    "failure-without-hit": "does a test keep state?",
}


def violation_name(kind: str) -> str:
    """Return the name under which a violation of the clients is a failure."""
    return f"({kind})"


def explain(finding: Finding) -> str:
    """Return a finding with its examples and advice."""
    examples = f"for example {', '.join(finding.examples[:2])}" if finding.examples else ""
    return "; ".join(filter(None, (finding.text, examples, ADVICE.get(finding.kind), _HINTS.get(finding.kind))))


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt:
    """One execution of the user's tests. ``hits`` is None without a fault."""

    clients: Verdict
    hits: int | None = None
    failed_tests: Mapping[str, str] = field(default_factory=dict)
    traffic: Traffic = field(default_factory=Traffic)
    send_requests: int = 0
    """How many sends the interceptor saw. A batch counts once."""
    test_sends: int = 0
    """How many messages rmqkit sent for the tests, past the interceptor."""
    mode: str = ""

    # Only for a command:
    folder: str = ""
    exit_code: int | None = 0
    timed_out: bool = False
    was_aborted: bool = False
    unread_reports: Sequence[str] = field(default_factory=list)
    duration_s: float = 0.0
    tail: Sequence[str] = field(default_factory=list)
    traces: Sequence[Trace] = field(default_factory=list)
    known_bugs: BugMatches | None = None

    @property
    def has_messages(self) -> bool:
        return bool(self.traffic.sends or self.traffic.deliveries)

    @property
    def violations(self) -> dict[str, str]:
        return {violation_name(finding.kind): explain(finding) for finding in self.clients.violations}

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
    def doubts(self) -> list[Finding]:
        """Missing evidence, apart from missing hits of the trial's own fault."""
        doubts = [doubt for doubt in self.clients.doubts if self.hits != 0 or doubt.kind != _NO_HIT]
        return doubts + [Finding("unread-report", 1, text) for text in self.unread_reports]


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
    def hits(self) -> int | None:
        """The hits of the first attempt."""
        return self.attempts[0].hits if self.attempts else None

    @property
    def failures(self) -> dict[str, str]:
        """The failures of all attempts, each with its first message."""
        failures: dict[str, str] = {}
        for attempt in self.attempts:
            for name, text in attempt.failures.items():
                failures.setdefault(name, text)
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
        failed = [bool(attempt.failures.keys() - self.accepted) for attempt in self.attempts]
        return any(failed) and not all(failed)

    @property
    def missed(self) -> bool:
        return any(attempt.hits == 0 for attempt in self.attempts)

    @property
    def doubts(self) -> list[Finding]:
        doubts = []
        if self.error:
            doubts.append(Finding("error", 1, self.error))
        if self.is_flaky and not self.has_violation:
            text = "your tests failed once and passed once: a test is flaky, or your service has a race"
            doubts.append(Finding("flaky", 1, text))
        doubts.extend(_distinct(attempt.doubts for attempt in self.attempts))
        stopped_early = any(each.was_aborted and each.exit_code and each.failed_tests for each in self.attempts)
        if stopped_early and not self.new_failures:
            doubts.append(Finding("aborted", 1, "the command stopped early, so an accepted failure may hide others"))
        if self.missed and self.new_failures:
            doubts.append(
                Finding("failure-without-hit", 1, "the fault hit nothing, so it does not explain the failure")
            )
        elif self.missed:
            doubts.append(Finding("missed", 1, f"the fault hit nothing: it needs {self.needs}"))
        return doubts

    @property
    def status(self) -> VerdictStatus:
        if self.has_violation:
            return FAILED
        doubts = {doubt.kind for doubt in self.doubts}
        has_other_cause = doubts & {"error", "flaky", "failure-without-hit", "connection-rejected"}
        if self.new_failures and not has_other_cause:
            return FAILED
        if doubts or not self.attempts:
            return INCONCLUSIVE
        return PASSED

    @property
    def counts(self) -> bool:
        """Whether the trial affects the verdict of the run."""
        return not self.is_optional or [doubt.kind for doubt in self.doubts] != ["missed"]


@dataclass(slots=True, kw_only=True)
class TrialResults:
    """The trials of a run; the first has no fault. ``left_out`` has the reason for each fault that was not tried."""

    command: str = ""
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
        counted = [trial for trial in self.trials if trial.counts]
        if not counted:
            return INCONCLUSIVE, "no test of a service was repeated"
        baseline, *others = counted
        faults = plural(len(others), "fault")

        failed = [trial for trial in counted if trial.status is FAILED]
        if failed:
            by_tests = any(attempt.failures != attempt.violations for trial in failed for attempt in trial.attempts)
            what = "your tests fail" if by_tests else "your clients break a rule"
            when = "without a fault" if baseline.status is FAILED else f"under {len(failed)} of {faults}"
            return FAILED, f"{what} {when}"

        for trial in counted:
            if trial.status is INCONCLUSIVE:
                doubt = trial.doubts[0].text if trial.doubts else "your tests did not run"
                return INCONCLUSIVE, doubt if trial is baseline else f"under {trial.fault}, {doubt}"
        if not others and (self.left_out or len(self.trials) > 1):
            return INCONCLUSIVE, "no fault hit anything"

        reason = f"your tests pass under {faults}" if others else "your tests pass without a fault"
        accepted = sum(len(trial.failures) for trial in self.trials)
        if accepted:
            reason += f", except for {plural(accepted, 'accepted failure')}"
        return PASSED, reason

    @property
    def stale(self) -> list[str]:
        """The accepted failures that did not happen, although their fault was tried to the end."""
        stale = []
        for trial in self.trials:
            if trial.doubts or trial.failures.keys() & {EXIT_CODE, TIME_LIMIT}:
                continue
            names = self.accepted.get(trial.fault, set()) - trial.failures.keys()
            stale += [f"{trial.fault} {name}" for name in sorted(names)]
        return stale

    def as_dict(self, *, traces: bool = True) -> dict[str, Any]:
        """Return all fields and what was decided from them, as plain values for JSON. The ``traces`` are large."""
        exclude = None if traces else {"trials": {"__all__": {"attempts": {"__all__": {"traces"}}}}}
        data = _JSON.dump_python(self, mode="json", exclude=exclude)
        for trial, entry in zip(self.trials, data["trials"], strict=True):
            entry.update(
                status=str(trial.status),
                failures=trial.failures,
                new_failures=trial.new_failures,
                doubts=[{"kind": doubt.kind, "text": explain(doubt)} for doubt in trial.doubts],
            )
        return {"format": 1, "status": str(self.status), "reason": self.reason, "stale": self.stale, **data}

    @staticmethod
    def from_dict(data: object) -> TrialResults:
        """Read the fields that :meth:`as_dict` wrote, and decide again. Raises UsageError."""
        try:
            return _JSON.validate_python(data)
        except ValidationError as error:
            details = [f"{'.'.join(map(str, item['loc']))}: {item['msg']}" for item in error.errors()[:10]]
            raise UsageError("these are not results of rmqkit run", details=details, hint="repeat the run") from error


_JSON: Final = TypeAdapter(TrialResults)


# ---- from single tests to a suite ------------------------------------------------------------------------------------


def combine(results: Iterable[TrialResults]) -> TrialResults:
    """Return the results of separate tests as if the tests had run together, with one trial for each fault."""
    trials: dict[str, list[Trial]] = {}
    left_out: dict[str, str] = {}
    for result in results:
        left_out.update(result.left_out)
        for trial in result.trials:
            trials.setdefault(trial.fault, []).append(trial)
    return TrialResults(
        trials=[_combine_trials(same_fault) for same_fault in trials.values()],
        left_out={fault: reason for fault, reason in left_out.items() if fault not in trials},
    )


def _combine_trials(trials: Sequence[Trial]) -> Trial:
    # A test that passed without messages or hits casts no doubt on what the others have shown.
    relevant = [trial for trial in trials if _shows_something(trial)] or trials
    attempts = []
    for number in range(max(len(trial.attempts) for trial in relevant)):
        of_tests = [trial.attempts[number] for trial in relevant if number < len(trial.attempts)]
        attempts.append(_combine_attempts(of_tests))
    accepted = {name for trial in relevant for name in trial.accepted}
    refused = {name for trial in relevant for name in trial.new_failures}
    return replace(
        trials[0],
        attempts=attempts,
        accepted=accepted - refused,
        is_optional=all(trial.is_optional for trial in trials),
        error=next((trial.error for trial in trials if trial.error), ""),
    )


def _shows_something(trial: Trial) -> bool:
    if trial.failures or trial.hits:
        return True
    return trial.fault == NO_FAULT and any(attempt.has_messages for attempt in trial.attempts)


def _combine_attempts(attempts: Sequence[Attempt]) -> Attempt:
    clients = replace(
        attempts[0].clients,
        violations=_distinct(attempt.clients.violations for attempt in attempts),
        doubts=_distinct(attempt.doubts for attempt in attempts),
        notes=_distinct(attempt.clients.notes for attempt in attempts),
    )
    hits = [attempt.hits for attempt in attempts if attempt.hits is not None]
    failed_tests = {name: text for attempt in attempts for name, text in attempt.failed_tests.items()}
    return Attempt(clients=clients, hits=sum(hits) if hits else None, failed_tests=failed_tests)


def _distinct(lists: Iterable[Sequence[Finding]]) -> tuple[Finding, ...]:
    return tuple(dict.fromkeys(finding for findings in lists for finding in findings))

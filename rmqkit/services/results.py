"""The records of trials. ``judgement.py`` decides what they say about the service."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Self

from pydantic import TypeAdapter, ValidationError

from rmqkit.drills.bugs.matching import BugMatches
from rmqkit.drills.checks import Activity, Effect, Finding, Incident, Party, Trace, Verdict, VerdictStatus
from rmqkit.drills.checks.verdict import ADVICE
from rmqkit.errors import UsageError, installed_paths, plural
from rmqkit.faults.fault import Category
from rmqkit.faults.registry import FaultChoice
from rmqkit.history.traffic import Traffic

PASSED: Final = VerdictStatus.PASSED
FAILED: Final = VerdictStatus.FAILED
INCONCLUSIVE: Final = VerdictStatus.INCONCLUSIVE
NO_FAULT: Final = "none"
# The names of failures that belong to no test.
EXIT_CODE: Final = "(exit-code)"
TIME_LIMIT: Final = "(time-limit)"


def violation_name(kind: str) -> str:
    """Return the name under which a violation of the clients is a failure."""
    return f"({kind})"


def _without_parameters(test: str) -> str:
    """Return a test's name without its arguments, Go's subtests, and numbers or UUIDs."""
    function = re.sub(r"(\bTest\w*)/.*", r"\1", test)
    return re.sub(r"[\[(].*|[\da-f-]{8,}|\d+", "", function)


def explain(finding: Finding) -> str:
    """Return a finding with its examples and advice."""
    examples = f"for example {', '.join(finding.examples[:2])}" if finding.examples else ""
    return "; ".join(filter(None, (finding.text, examples, ADVICE.get(finding.kind))))


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt:
    """One execution of the user's tests. ``hits`` has a number for the name of each fault."""

    clients: Verdict
    hits: Mapping[str, int] = field(default_factory=dict)
    failed_tests: Mapping[str, str] = field(default_factory=dict)
    """The message of each failed test, with the type of its exception and its causes."""
    test_times: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    """The times of the history between which a failed test ran, if they are known."""
    activity: Activity = field(default_factory=Activity)
    traffic: Traffic = field(default_factory=Traffic)
    send_requests: int = 0
    """How many sends the interceptor saw. A batch counts once."""
    mode: str = ""

    # Only for a command:
    folder: str = ""
    exit_code: int | None = 0
    timed_out: bool = False
    is_script: bool = False
    """Whether the command may have other steps than one test runner."""
    tests_run: int | None = None
    """How many tests passed or failed; None for a plain script. unittest names only those that failed."""
    passed_tests: Sequence[str] = field(default_factory=list)
    skipped_tests: Sequence[str] = field(default_factory=list)
    problems: Sequence[str] = field(default_factory=list)
    """What went wrong besides the failed tests, such as a compile error."""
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
        elif self.exit_code and (self.problems or not self.failed_tests):
            failures[EXIT_CODE] = "; ".join([f"the command exited with code {self.exit_code}", *self.problems])
        return failures

    @property
    def doubts(self) -> list[Finding]:
        """Missing evidence. A fault of the trial itself may hit nothing, or stop every message."""
        kinds = {name.partition(":")[0] for name in self.hits}
        doubts = []
        for doubt in self.clients.doubts:
            is_own_miss = doubt.kind == "fault-without-hit" and doubt.about in kinds and 0 in self.hits.values()
            is_own_effect = doubt.kind == "no-messages" and any(self.hits.values())
            if not (is_own_miss or is_own_effect):
                doubts.append(doubt)
        if self.exit_code == 0:
            doubts += [Finding("ignored-failure", 1, f"the command succeeded, but {text}") for text in self.problems]
        return doubts + [Finding("unread-report", 1, text) for text in self.unread_reports]

    @property
    def may_hide_a_step(self) -> bool:
        """Whether the exit code of a script can be due to its failed tests, but also to another step."""
        return self.is_script and bool(self.exit_code) and bool(self.failed_tests)

    def missing_tests(self, baseline: Attempt) -> list[str]:
        """Return the tests that passed in the ``baseline`` attempt, and neither passed nor failed in this one."""
        seen = {*self.passed_tests, *self.failed_tests}
        missing = [name for name in baseline.passed_tests if name not in seen]
        known = {*baseline.passed_tests, *baseline.failed_tests, *baseline.skipped_tests}
        renamed = seen - known  # by a random parameter
        vanished = Counter(map(_without_parameters, missing)) - Counter(map(_without_parameters, renamed))
        return [name for name in missing if name in self.skipped_tests or _without_parameters(name) in vanished]

    @property
    def failed_senders(self) -> set[Party]:
        """The senders that gave up on a message during a failed test."""
        sends = [incident for incident in self.activity.incidents if incident.is_failed_send and incident.fault]
        sends += [hit for hit in self.activity.having(Effect.HIT) if not hit.party.group]  # without a route
        return {send.party for name in self.failures for send in self.during(name, sends)}

    def during(self, failure: str, incidents: Sequence[Incident]) -> list[Incident]:
        """Return the incidents that happened while a test ran; all, if its times are unknown."""
        if failure not in self.test_times:
            return list(incidents)
        start_ns, end_ns = self.test_times[failure]
        return [incident for incident in incidents if start_ns <= incident.at_ns <= end_ns]


@dataclass(frozen=True, slots=True)
class TriedFault:
    """A fault of a trial. Its ``name`` is as in ``--faults``."""

    name: str
    kind: str
    category: Category
    advice: str
    needs: str
    is_optional: bool = False
    """Whether ``all`` chose it. Then the run can pass even if this fault tests nothing."""

    @classmethod
    def of(cls, choice: FaultChoice) -> Self:
        kind = choice.kind
        return cls(choice.name, kind.kind, kind.category, installed_paths(kind.advice), kind.needs, choice.is_optional)


@dataclass(slots=True)
class Trial:
    """The attempts under ``faults`` that were active together. ``error`` says why one did not finish."""

    faults: tuple[TriedFault, ...] = ()
    attempts: list[Attempt] = field(default_factory=list)
    accepted: set[str] = field(default_factory=set)
    spared: tuple[Party, ...] = ()
    """The senders that were not hit, because they had given up in an earlier trial."""
    scope: str = ""
    """The test that pytest repeated; empty for a command. Each scope has its own baseline."""
    repeat: str = ""
    error: str = ""

    @property
    def fault_names(self) -> list[str]:
        return [fault.name for fault in self.faults] or [NO_FAULT]

    @property
    def name(self) -> str:
        return ",".join(self.fault_names)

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
        """The failures that are not accepted."""
        return [name for name in self.failures if name not in self.accepted]

    @property
    def has_violation(self) -> bool:
        """Whether the history proves a mistake. Such a failure needs no second attempt."""
        return any(attempt.violations.keys() - self.accepted for attempt in self.attempts)

    @property
    def missed(self) -> bool:
        """Whether no fault hit anything in some attempt."""
        return bool(self.faults) and not all(any(attempt.hits.values()) for attempt in self.attempts)

    @property
    def has_other_cause(self) -> bool:
        """Whether something other than the faults and the service may explain a failed test."""
        doubts = {doubt.kind for attempt in self.attempts for doubt in attempt.doubts}
        return bool(self.error) or self.missed or "connection-rejected" in doubts

    @property
    def has_failed(self) -> bool:
        """Whether the clients broke a rule, or each attempt had a failure that is new."""
        if self.has_violation:
            return True
        if self.has_other_cause or not self.attempts:
            return False
        return all(set(attempt.failures) - self.accepted for attempt in self.attempts)


@dataclass(slots=True, kw_only=True)
class TrialResults:
    """The trials of a run; the first has no fault. ``left_out`` has the reason for each fault that was not tried."""

    command: str = ""
    trials: list[Trial] = field(default_factory=list)
    left_out: dict[str, str] = field(default_factory=dict)
    accepted: dict[str, set[str]] = field(default_factory=dict)
    test_groups: set[str] = field(default_factory=set)
    """The stable names of the producer and consumer groups that belong to the tests."""
    control_failures: set[str] = field(default_factory=set)
    """The failures of several rounds that came again in a last run without a fault."""
    build: str = ""
    addressing: str = ""

    def baseline_of(self, trial: Trial) -> Trial:
        """Return the trial of the same tests without a fault."""
        return next((other for other in self.trials if other.scope == trial.scope and not other.faults), trial)

    def doubts_of(self, trial: Trial) -> list[Finding]:
        """Return the evidence that a trial lacks."""
        doubts = []
        if trial.error or not trial.attempts:
            doubts.append(Finding("error", 1, trial.error or "your tests did not run"))
        for attempt in trial.attempts:
            doubts += attempt.doubts
            doubts += self._absent_tests(trial, attempt)
        stopped_early = any(each.was_aborted and each.exit_code and each.failed_tests for each in trial.attempts)
        if stopped_early and not trial.new_failures:
            doubts.append(Finding("aborted", 1, "the command stopped early, so one failure may hide others"))
        return list(dict.fromkeys(doubts))

    def _absent_tests(self, trial: Trial, attempt: Attempt) -> list[Finding]:
        if not trial.faults:
            is_empty = attempt.tests_run == 0 and not (attempt.problems or attempt.timed_out)
            return [Finding("no-tests", 1, "no test is known to have run")] if is_empty else []
        attempts = self.baseline_of(trial).attempts
        if trial.new_failures or not attempts:  # such a failure often ends the command, and is the finding
            return []
        baseline = attempts[-1]
        names = attempt.missing_tests(baseline)
        count = len(names)
        if not baseline.passed_tests:
            count = (baseline.tests_run or 0) - (attempt.tests_run or 0)
        if count <= 0:
            return []
        text = f"{plural(count, 'test')} passed without a fault, but did not run to the end under one"
        return [Finding("missing-tests", count, text, tuple(names[:10]))]

    def as_dict(self, *, messages: bool = True) -> dict[str, Any]:
        """Return plain values for JSON. The records of single ``messages`` are large."""
        exclude = None if messages else {"trials": {"__all__": {"attempts": {"__all__": {"traces", "activity"}}}}}
        data = _JSON.dump_python(self, mode="json", exclude=exclude)
        for trial, entry in zip(self.trials, data["trials"], strict=True):
            entry.update(name=trial.name, failures=trial.failures, new_failures=trial.new_failures)
        return {"format": 1, **data}

    @staticmethod
    def from_dict(data: object) -> TrialResults:
        """Read the fields that :meth:`as_dict` wrote. Raises UsageError."""
        return read_results(_JSON, data)


_JSON: Final = TypeAdapter(TrialResults)


def read_results[T](adapter: TypeAdapter[T], data: object) -> T:
    """Read saved results. Raises UsageError."""
    try:
        return adapter.validate_python(data)
    except ValidationError as error:
        details = [f"{'.'.join(map(str, item['loc']))}: {item['msg']}" for item in error.errors()[:10]]
        raise UsageError(
            "these are not results of rmqkit run or audit", details=details, hint="repeat the run"
        ) from error


def combine(results: Iterable[TrialResults]) -> TrialResults:
    """Return the results of separate tests as those of one suite. Their trials must have a ``scope``."""
    suite = TrialResults()
    for result in results:
        suite.trials += [trial for trial in result.trials if trial not in suite.trials]
        suite.left_out.update(result.left_out)
        suite.test_groups.update(result.test_groups)
    # A test that passed without messages casts no doubt on what the others have shown.
    suite.trials = [trial for trial in suite.trials if not _is_idle(trial)] or suite.trials
    for trial in suite.trials:
        for fault in trial.faults:
            suite.left_out.pop(fault.name, None)
    return suite


def _is_idle(trial: Trial) -> bool:
    return not (trial.faults or trial.failures or trial.error or any(each.has_messages for each in trial.attempts))

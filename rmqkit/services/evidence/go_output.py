"""Read the output of ``go test``: plain, with ``-v`` or with ``-json``."""

from __future__ import annotations

import json
import math
import re
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Final

from rmqkit.services.evidence.cases import MARGIN_S, Case, Result, estimate_times, with_causes

_RESULTS: Final = {"PASS": Result.PASSED, "FAIL": Result.FAILED, "SKIP": Result.SKIPPED}
# These two may follow output of the service that lacks a line break.
_STEP: Final = re.compile(r"=== (RUN|PAUSE|CONT|NAME) +((?:Test|Example|Fuzz)\S*)$")
_RESULT: Final = re.compile(r"--- (PASS|FAIL|SKIP): ((?:Test|Example|Fuzz)\S*) \((\d+\.\d+)s\)$")
_PACKAGE: Final = re.compile(r"(ok  |FAIL)\t(\S+)\t(\d+\.\d+)s")
_MESSAGE: Final = re.compile(r" {4,}\S+\.go:\d+:( |$)")
_PANIC: Final = re.compile(r"panic: |fatal error: ")
_TESTIFY_FIELD: Final = re.compile(r"\t(?:Error Trace:.*?(?=\tError:)|Test: +\t\S+)", re.DOTALL)
_MAX_TEXT: Final = 10_000


@dataclass(slots=True)
class _Test:
    started_s: float
    result: Result | None = None
    duration_s: float = 0.0
    is_paused: bool = False
    messages: list[str] = field(default_factory=list)

    @property
    def text(self) -> str:
        """Go prints errors and logs alike. Those of testify can be told apart; otherwise, the last is the likeliest."""
        assertions = [_TESTIFY_FIELD.sub("", each) for each in self.messages if "\tError Trace:" in each]
        return "\n".join(with_causes([message]) for message in assertions[-5:] or self.messages[-1:])


class _Package:
    """The output of one test binary."""

    def __init__(self) -> None:
        self.tests: list[tuple[str, _Test]] = []
        self.panic = ""
        self.first_line_s = math.inf
        self._latest: dict[str, _Test] = {}
        self._current: _Test | None = None
        self._last_line = ""
        self._has_parallel_tests = False

    def read(self, line: str, at_s: float) -> None:
        step = _STEP.search(line)
        result = _RESULT.search(line)
        if step or result:
            self.first_line_s = min(self.first_line_s, at_s)
        if step:
            test = self._switch_to(step[2], at_s, is_new=step[1] == "RUN")
            if test.is_paused:
                self._has_parallel_tests = True
                test.started_s = at_s
            test.is_paused = step[1] == "PAUSE"
            self._last_line = ""
        elif result:
            duration_s = float(result[3])
            test = self._switch_to(result[2], at_s - duration_s, is_new=False)
            test.result = _RESULTS[result[1]]
            test.duration_s = duration_s
        elif self._current is not None:
            self._read_message(line, self._current)

    def listen_to(self, name: str) -> None:
        """Attribute the next lines to this test, if it has begun."""
        self._current = self._latest.get(name, self._current)

    def _switch_to(self, name: str, at_s: float, *, is_new: bool) -> _Test:
        if is_new or name not in self._latest:
            self._latest[name] = _Test(at_s)
            self.tests.append((name, self._latest[name]))
        self._current = self._latest[name]
        return self._current

    def _read_message(self, line: str, test: _Test) -> None:
        if _MESSAGE.match(line):
            test.messages.append(line)
        elif line.startswith(" " * 8) and test.messages:
            test.messages[-1] = f"{test.messages[-1]}\n{line}"[:_MAX_TEXT]
        elif _PANIC.match(line):
            self.panic = line
            test.messages.append(line)
        elif line and not line.startswith("exit status "):
            self._last_line = line

    def fail_running_tests(self, at_s: float) -> bool:
        """Blame the tests during which the binary has exited, and return whether there are any."""
        running = [test for _, test in self.tests if test.result is None and not test.is_paused]
        for test in running:
            test.result = Result.FAILED
            test.duration_s = at_s - test.started_s
            test.messages = [self.panic or self._last_line]
        return bool(running)

    def cases(self, package: str, *, period_s: tuple[float, float] | None, is_live: bool) -> list[Case]:
        """Return the tests that have ended. If the output ``is_live``, it has the times; or else ``period_s`` does."""
        cases = []
        for name, test in self.tests:
            if test.result is not None:
                between_s = period_s
                if is_live:
                    between_s = (test.started_s, test.started_s + test.duration_s)
                cases.append(Case(package, name, test.result, test.text, test.duration_s, between_s))
        parents = {parent for case in cases for parent in _parents(case.name)}
        if period_s and not is_live and not self._has_parallel_tests:
            estimate_times([case for case in cases if case.name not in parents], *period_s)
        # A test fails with its subtest, which is not a second failure.
        explained = {parent for case in cases if case.result is Result.FAILED for parent in _parents(case.name)}
        failed_alone = {case.name for case in cases if case.result is Result.FAILED} - explained
        return [case for case in cases if case.name not in parents or case.name in failed_alone]


def _parents(name: str) -> list[str]:
    return [name[:index] for index, character in enumerate(name) if character == "/"]


class GoOutput:
    """Collects the tests of all packages."""

    def __init__(self) -> None:
        self.problems: list[str] = []
        """The failures that belong to no test."""
        self.was_aborted = False
        self._cases: list[Case] = []
        self._open: dict[str, _Package] = defaultdict(_Package)
        self._last_end_s = -math.inf

    def read(self, line: str, at_s: float) -> None:
        """Read a line that has appeared at this time of the monotonic clock."""
        stream, test, line = _unwrap(line)
        end = _PACKAGE.match(line)
        if line.startswith("FAIL\t") and line.endswith(" failed]"):
            self.problems.append(" ".join(line.split()[1:]))
        elif end:
            package = self._open.pop(stream, _Package())
            self._end(package, end[2], has_failed=end[1] == "FAIL", duration_s=float(end[3]), at_s=at_s)
        else:
            self._open[stream].listen_to(test)
            self._open[stream].read(line, at_s)

    def cases(self) -> list[Case]:
        """Return all tests, also those of a package whose end is missing."""
        unfinished = [case for each in self._open.values() for case in each.cases("", period_s=None, is_live=False)]
        return self._cases + unfinished

    def _end(self, package: _Package, name: str, *, has_failed: bool, duration_s: float, at_s: float) -> None:
        if has_failed:
            has_exited = package.fail_running_tests(at_s)
            self.was_aborted |= has_exited or bool(package.panic)
        # With several packages, Go holds the output of each back until it and all earlier ones have ended.
        is_live = at_s - package.first_line_s > 2 * MARGIN_S
        was_queued = at_s - self._last_end_s < MARGIN_S
        self._last_end_s = at_s
        cases = package.cases(name, period_s=None if was_queued else (at_s - duration_s, at_s), is_live=is_live)
        self._cases += cases
        if has_failed and not any(case.result is Result.FAILED for case in cases):
            self.problems.append(f"{name} failed outside its tests")


def _unwrap(line: str) -> tuple[str, str, str]:
    """Return the package, test and text of a line of ``-json``, which mixes packages. Other lines have only a text."""
    if not line.startswith('{"Time":'):
        return "", "", line
    try:
        event = json.loads(line)
    except ValueError:
        return "", "", line
    return str(event.get("Package", "")), str(event.get("Test", "")), str(event.get("Output", "")).rstrip()

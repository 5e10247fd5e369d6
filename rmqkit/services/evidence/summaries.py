"""Read what pytest, unittest, Maven and Gradle print at their end."""

from __future__ import annotations

import re
from typing import Final

from rmqkit.services.evidence.cases import Case, Result, case_in, with_causes

_PYTEST_HEADING: Final = re.compile(r"=+ short test summary info =+")
_PYTEST_FAILURE: Final = re.compile(r"(?:FAILED|ERROR|SUBFAILED.*?) (\S+)\.py::([^\s\[]+)(\[.*?\])?(?: - (.*))?")
_PYTEST_COUNTS: Final = re.compile(
    r"(?:=+ )?(?:no tests ran|\d+ (?:failed|passed|skipped|deselected|x\w+ed|errors?)(?:, \d+ [a-z ]+)*)"
    r" in \d+\.\d\ds(?: \(\S+\))?(?: =+)?"
)
_UNITTEST_RULE: Final = "=" * 70
_UNITTEST_FAILURE: Final = re.compile(r"(?:FAIL|ERROR|UNEXPECTED SUCCESS): (\S+) \((\S+)\)(.*)")
_UNITTEST_TOTAL: Final = re.compile(r"Ran (\d+) tests? in \d+\.\d+s")
_PYTHON_ERROR: Final = re.compile(r"^Traceback .*\n(?: .*\n)+((?:(?!-{70}).+\n?)+)", re.MULTILINE)
_MAVEN_COUNTS: Final = re.compile(
    r"(?:\[\w+\] )?Tests run: \d+, Failures: (\d+), Errors: (\d+), Skipped: \d+(?:, Flakes: (\d+))?"
)
_GRADLE_COUNTS: Final = re.compile(r"\d+ tests? completed, (\d+) failed(?:, \d+ skipped)?")
_ABORT: Final = re.compile(r"!+ .*(stopping after|Interrupt|Exit).* !+$|\[ERROR] .*mvn <\w+> -rf ")
_PROBLEMS: Final = {
    re.compile(r"_+ ERROR collecting |ERROR: \S+ \(unittest\.loader\."): "a file of tests could not be loaded",
    re.compile(r"INTERNALERROR>"): "pytest crashed",
    re.compile(r"\[ERROR] COMPILATION ERROR|Execution failed for task '\S*:compile"): "the code did not compile",
    re.compile(r"(\[ERROR] .*)?The forked VM terminated|> Process 'Gradle Test"): "the JVM of the tests exited",
    re.compile(r"\[ERROR] Failed to execute goal (?!\S*(surefire|failsafe))"): "another goal of Maven failed",
}
_MAX_TRACEBACK_LINES: Final = 1000


class Summaries:
    """The numbers and failures in the output of a command, which may start several runners."""

    def __init__(self) -> None:
        self.pytest_failures: list[Case] = []
        self.python_tests: int | None = None
        """How many tests pytest and unittest have run to their end."""
        self.java_failures = 0
        self.unlisted_failures = 0
        """How many failures pytest has counted, but not listed."""
        self.problems: list[str] = []
        """The failures that belong to no test."""
        self.was_aborted = False
        self._previous = ""
        self._listed: int | None = None
        """Within the summary of pytest, the number of its failures so far."""
        self._tracebacks: list[tuple[Case, list[str]]] = []
        self._is_in_traceback = False

    def read(self, line: str) -> None:
        self._read_pytest(line)
        self._read_unittest(line)
        counts = _MAVEN_COUNTS.fullmatch(line) or _GRADLE_COUNTS.fullmatch(line)
        if counts:
            self.java_failures += sum(map(int, counts.groups(default="0")))
        self.problems += [problem for pattern, problem in _PROBLEMS.items() if pattern.match(line)]
        if _ABORT.match(line):
            self.was_aborted = True
        self._previous = line or self._previous

    def unittest_failures(self) -> list[Case]:
        for case, lines in self._tracebacks:
            case.text = with_causes(reversed(_PYTHON_ERROR.findall("\n".join(lines))))
        return [case for case, _ in self._tracebacks]

    def _read_pytest(self, line: str) -> None:
        failure = _PYTEST_FAILURE.fullmatch(line)
        if _PYTEST_HEADING.fullmatch(line):
            self._listed = 0
        elif failure and self._listed is not None:  # elsewhere, it is a log line
            path, test, parameters, message = failure.groups(default="")
            *classes, function = test.split("::")
            owner = ".".join([*path.split("/"), *classes])
            self.pytest_failures.append(case_in(owner, function + parameters, Result.FAILED, with_causes([message])))
            self._listed += 1
        elif _PYTEST_COUNTS.fullmatch(line):
            failed = _sum(r"(\d+) (?:failed|error)", line)
            self._count(failed + _sum(r"(\d+) x?passed", line))
            self.unlisted_failures += max(0, failed - (self._listed or 0))
            self._listed = None

    def _read_unittest(self, line: str) -> None:
        failure = _UNITTEST_FAILURE.fullmatch(line)
        total = _UNITTEST_TOTAL.fullmatch(self._previous)
        if failure and self._previous == _UNITTEST_RULE:
            method, owner, subtest = failure.groups()
            case = case_in(owner.removesuffix(f".{method}"), method + subtest, Result.FAILED)
            self._tracebacks.append((case, []))
            self._is_in_traceback = True
        elif total and line:
            self._count(max(0, int(total[1]) - _sum(r"(?:skipped|expected failures)=(\d+)", line)))
            self._is_in_traceback = False
        elif self._is_in_traceback:
            _, lines = self._tracebacks[-1]
            lines.append(line)
            is_captured_output = line in ("Stdout:", "Stderr:")
            self._is_in_traceback = len(lines) < _MAX_TRACEBACK_LINES and not is_captured_output

    def _count(self, tests: int) -> None:
        self.python_tests = (self.python_tests or 0) + tests


def _sum(pattern: str, line: str) -> int:
    return sum(map(int, re.findall(pattern, line)))

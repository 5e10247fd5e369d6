"""One run of ``scripts/test``: it counts checks and tests, works in the background, and cleans up."""

import os
import re
import shlex
import shutil
import sys
import tempfile
import textwrap
import time
import xml.etree.ElementTree as ET
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any, NoReturn

from scripts.runner import machine, processes
from scripts.runner.leftovers import Leftovers
from scripts.runner.processes import BIN, INTERRUPTED, PYTHON, ROOT, Abort, execute, say

PYTEST_WAS_INTERRUPTED = 2
PYTEST_FOUND_NO_TESTS = 5
BACKGROUND = "stages in the background"
SLOW_FILE_S = 10
"""The summary lists the test files that take at least this long."""


class Run:
    def __init__(self, *, long_tests: bool, coverage: bool, pytest_arguments: Sequence[str]) -> None:
        self.all = long_tests
        self.coverage = coverage
        self.work = Path(tempfile.mkdtemp())
        self.failed = 0
        self.durations_s: dict[str, float] = {}
        self.note = ""
        """A line for the summary."""
        self._pytest_arguments = pytest_arguments
        self._has_matched = False
        self._file_durations_s: dict[str, float] = {}
        self._passed = 0
        self._failures: list[str] = []
        self._has_docker = False
        self._builds: Future[None] | None = None
        self._background: Future[int] | None = None
        self._leftovers: Leftovers | None = None

    # ---- set-up ---

    def prepare(self, needs: Collection[str], builds: Collection[str]) -> None:
        """Provide what stages need, and start their builds, which go on while the stages without builds run."""
        os.environ["RMQKIT_GRPC_PATH"] = str(machine.GRPC_PATH)
        machine.provide(needs, self.work / "engine")
        self._has_docker |= "docker" in needs
        if builds:
            (self.work / "builds").mkdir()
            self._builds = ThreadPoolExecutor(1).submit(machine.build, builds, self.work / "builds")

    def wait_for_builds(self) -> None:
        if self._builds is None:
            return
        say("builds of RocketMQ")
        started_at = time.monotonic()
        self._builds.exception()
        self.durations_s["builds"] = time.monotonic() - started_at
        for log in sorted((self.work / "builds").iterdir()):
            print(textwrap.indent(log.read_text(errors="replace"), "    "), end="", file=sys.stderr)
        shutil.rmtree(self.work / "builds")
        self._builds.result()
        self._builds = None
        if self._leftovers is None:
            self._leftovers = Leftovers(docker=self._has_docker)

    # ---- stages in the background ---

    def start_in_background(self, stages: Sequence[str]) -> None:
        """Let a second run do these stages while the tests of this one wait for their brokers."""
        say(f"in the background: {' '.join(stages)}")
        command = [str(PYTHON), "-m", "nox", "--", *stages, *(["--all"] if self.all else [])]
        log = self.work / "background"
        self._background = ThreadPoolExecutor(1).submit(execute, BACKGROUND, *command, log=log, when_idle=True)

    def _wait_for_background(self) -> None:
        if self._background is None:
            return
        say(BACKGROUND)
        started_at = time.monotonic()
        code = self._background.result()
        self.durations_s["background"] = time.monotonic() - started_at
        output = self._show_background()
        counts = re.search(r"(?m)^(\d+) passed, (\d+) failed\s*\Z", output)
        passed, failed = map(int, counts.groups()) if counts else (0, 0)
        self._passed += passed
        if code or not passed:
            self._fail(f"{BACKGROUND} (exit code {code})", max(failed, 1))

    def _show_background(self) -> str:
        self._background = None
        log = self.work / "background"
        output = log.read_text(errors="replace") if log.exists() else ""
        print(textwrap.indent(output, "  | "), end="", flush=True)
        return output

    # ---- checks and tests ---

    def check(self, label: str, *command: str | Path, **options: Any) -> bool:
        """Count a command as passed or failed. A failure does not stop the run."""
        say(label)
        return self._count(label, passed=execute(label, *command, **options) == 0)

    def _count(self, label: str, *, passed: bool) -> bool:
        if passed:
            self._passed += 1
        else:
            self._fail(label)
        return passed

    def _fail(self, label: str, count: int = 1) -> None:
        self.failed += count
        self._failures.append(label)

    def ruff(self) -> None:
        self.check("ruff check", BIN / "ruff", "check", ".")
        self.check("ruff format", BIN / "ruff", "format", "--check", ".")

    def pytest(
        self, label: str, arguments: str, *, env: Mapping[str, str] | None = None, python: Path = PYTHON
    ) -> None:
        """Run pytest and add up its results."""
        report = self.work / "report.xml"
        report.unlink(missing_ok=True)
        # Not pytest's temporary folders, because it deletes all but the last three.
        artifacts = os.environ.get("RMQKIT_ARTIFACTS") or ROOT / "rmqkit-runs"
        command = [str(python)]
        if self.coverage and python == PYTHON:
            command += ["-m", "coverage", "run", f"--data-file={self.work}/coverage"]
        command += ["-m", "pytest", f"--junitxml={report}", f"--rmq-artifacts={artifacts}", "-q"]
        if self.all:
            command.append("--all")
        say(label)
        code = execute(label, *command, *shlex.split(arguments), *self._pytest_arguments, env=env)
        # A stage may run pytest several times, and -k need not match in each run.
        if code == PYTEST_FOUND_NO_TESTS and self._pytest_arguments:
            return
        self._has_matched = True
        passed, failed = _read_report(report)
        self._passed += passed
        for file, duration_s in _read_durations_s(report).items():
            self._file_durations_s[f"{file} ({label})"] = duration_s
        # pytest also exits with this code after a collection error, and with xdist after -x. Both count as failed.
        if code == PYTEST_WAS_INTERRUPTED and not failed:
            raise Abort(label, INTERRUPTED)
        if code or failed:
            self._fail(f"{label} (pytest exit code {code}, {failed} failed or skipped)", max(failed, 1))
        elif not passed:
            self._fail(f"{label} (nothing was tested)")

    def final_checks(self) -> None:
        self._wait_for_background()
        if self._pytest_arguments and not self._has_matched:
            self._fail(f"no test matches {' '.join(self._pytest_arguments)}")
        if self.coverage:
            env = {"COVERAGE_FILE": str(self.work / "coverage")}
            execute("coverage", BIN / "coverage", "combine", "--quiet", env=env)
            self.check("coverage", BIN / "coverage", "report", "--include=rmqkit/*", env=env)
        if self._leftovers is not None:
            say("nothing is left behind")
            if left := self._leftovers.find():
                print("left behind (rmqkit down --stale removes what has no owner any more):", *left, sep="\n")
            self._count("nothing is left behind", passed=not left)

    # ---- the end ---

    def finish(self, abort: Abort | None = None) -> NoReturn:
        """Clean up, print the summary and exit."""
        if abort is None and processes.is_interrupted():
            abort = Abort("the last checks", INTERRUPTED)
        if (self._builds or self._background) and not processes.is_interrupted():
            processes.interrupt()
        if self._builds is not None:
            self._builds.exception()
        if self._background is not None:
            self._background.exception()
            self._show_background()
        machine.stop_engine(self.work / "engine")
        shutil.rmtree(self.work, ignore_errors=True)
        if abort is not None:
            self._fail(str(abort))
        self._print_summary()
        sys.exit(abort.code if abort else min(self.failed, 1))

    def _print_summary(self) -> None:
        print()
        if slow := {file: seconds for file, seconds in self._file_durations_s.items() if seconds >= SLOW_FILE_S}:
            print("Slow test files, summed over all workers:")
            print(*(f"{seconds:5.0f} s  {file}" for file, seconds in slow.items()), "", sep="\n")
        for name, duration_s in (*self.durations_s.items(), ("total", sum(self.durations_s.values()))):
            print(f"{name:15} {duration_s:5.0f} s")
        if self.note:
            print(self.note)
        for failure in self._failures:
            print(f"failed: {failure}")
        print(f"{self._passed} passed, {self.failed} failed", flush=True)


def _elements(report: Path, tag: str) -> list[ET.Element]:
    try:
        return list(ET.parse(report).iter(tag))  # noqa: S314 - pytest has just written it
    except OSError, ET.ParseError:
        return []


def _read_durations_s(report: Path) -> dict[str, float]:
    """Return the time of each test file, with that of its fixtures."""
    durations_s = defaultdict[str, float](float)
    for case in _elements(report, "testcase"):
        if module := re.match(r".*\.test_\w+", case.get("classname", "")):
            durations_s[f"{module[0].replace('.', '/')}.py"] += float(case.get("time", 0))
    return dict(sorted(durations_s.items()))


def _read_report(report: Path) -> tuple[int, int]:
    """Return the numbers of passed and of failed tests. A skipped test verifies nothing, so it counts as failed."""
    suites = _elements(report, "testsuite")
    total = sum(int(suite.get("tests", 0)) for suite in suites)
    failed = sum(int(suite.get(outcome, 0)) for suite in suites for outcome in ("failures", "errors", "skipped"))
    return total - failed, failed

"""Make the test runners of a command report every test, and add their reports to an attempt."""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Final

from rmqkit.cluster.locks import try_file_lock
from rmqkit.errors import UsageError, plural
from rmqkit.services.command import Command, is_shell_script
from rmqkit.services.evidence.cases import MARGIN_S, Case, Result, by_name
from rmqkit.services.evidence.go_output import GoOutput
from rmqkit.services.evidence.junit import READ_ERRORS, find_reports, read_report
from rmqkit.services.evidence.summaries import Summaries
from rmqkit.services.results import Attempt

_FOLDER_OPTIONS: Final = {
    **dict.fromkeys(("mvn", "mvnw", "mvnd"), ("-f", "--file")),
    **dict.fromkeys(("gradle", "gradlew"), ("-p", "--project-dir")),
}
_TEST_GOALS: Final = {"test", "verify", "check"}
_RUNNER: Final = re.compile(r"(^|[ /\\])(mvn[wd]?|gradlew?|pytest|unittest|go test|gotestsum)(\.cmd|\.bat|\.exe)?( |$)")
_SHELL_CODES: Final = 126
"""From this exit code on, a shell reports a missing program or a signal."""


def runner_environment() -> dict[str, str]:
    """Return this process's environment, in which ``go test`` lists every test, and does not answer from its cache."""
    flags = os.environ.get("GOFLAGS", "")
    if not flags and shutil.which("go"):  # the variable hides what `go env -w` has saved
        with suppress(OSError, subprocess.SubprocessError):
            flags = subprocess.check_output(["go", "env", "GOFLAGS"], cwd="/", text=True, timeout=10)
    return {**os.environ, "GOFLAGS": f"-count=1 -test.v {flags}".strip()}  # -v would also change `go build`


@contextmanager
def claim_project(argv: Sequence[str]) -> Iterator[None]:
    """Keep other runs out of the folders in which reports are searched. Raises UsageError if there is one."""
    project = _project_folder(argv).resolve()
    with ExitStack() as stack:
        for folder in (project, *project.parents):
            try:
                _lock_folder(folder, stack, exclusive=folder == project)
            except BlockingIOError:
                raise UsageError(
                    f"another rmqkit run is working in or below {folder}, and their test reports would get mixed up",
                    hint="wait for its end, or use a copy of the project",
                ) from None
            except OSError:
                continue  # the folder is not readable, or its file system has no locks
        yield


def _lock_folder(folder: Path, stack: ExitStack, *, exclusive: bool) -> None:
    """Raises BlockingIOError. Windows cannot lock folders, so it only notices a run in the very same one."""
    if sys.platform != "win32":
        import fcntl  # noqa: PLC0415

        descriptor = os.open(folder, os.O_RDONLY)
        stack.callback(os.close, descriptor)
        fcntl.flock(descriptor, fcntl.LOCK_NB | (fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH))
    elif exclusive:
        digest = hashlib.sha256(bytes(folder)).hexdigest()[:16]
        stack.enter_context(try_file_lock(Path(tempfile.gettempdir(), f"rmqkit-project-{digest}.lock")))


class Evidence:
    """Collects what one execution of ``argv`` shows about its tests. Create it before the command starts.

    ``junit`` has the patterns of the command's reports. If it is empty, pytest writes a report to ``folder``.
    """

    def __init__(self, argv: Sequence[str], *, junit: Sequence[str], folder: Path) -> None:
        self._argv = argv
        self._junit = junit
        self._project = _project_folder(argv)
        self._old_reports = find_reports(self._project, junit)
        self._next_pytest_report = folder.absolute() / "pytest.xml"
        self._pytest_reports: list[Path] = []
        self._go = GoOutput()
        self._summaries = Summaries()
        self._started_s = time.monotonic()

    def run(self, *, env: Mapping[str, str], log: Path, limit_s: float) -> Command:
        """Run the command to its end."""
        if not self._junit:
            option = shlex.quote(f"--junitxml={self._next_pytest_report}")
            env = {**env, "PYTEST_ADDOPTS": f"{option} {env.get('PYTEST_ADDOPTS', '')}"}
        with Command(self._argv, env=env, log=log, limit_s=limit_s, on_line=self._read) as command:
            while command.wait(until=self._next_pytest_report.exists):
                self._keep_pytest_report()
        self._keep_pytest_report()
        return command

    def add_to(self, attempt: Attempt, command: Command) -> Attempt:
        """Return the attempt with the outcome of the command and of its tests."""
        reported, unread = self._read_reports()
        printed, unnamed = self._printed_cases(reported)
        cases = by_name(reported + printed)
        failed = {name: case for name, case in cases.items() if case.result is Result.FAILED}
        problems = [*self._go.problems, *self._summaries.problems]
        if unnamed:
            problems.append(f"{plural(unnamed, 'failed test')} could not be named; name the reports with --junit")
        if failed and not self._can_mean_failed_tests(command.exit_code or 0):
            problems.append("a failed test does not explain this code")
        return replace(
            attempt,
            failed_tests={name: case.text for name, case in failed.items()},
            passed_tests=[name for name, case in cases.items() if case.result is Result.PASSED],
            skipped_tests=[name for name, case in cases.items() if case.result is Result.SKIPPED],
            tests_run=self._count(list(cases.values())),
            test_times=dict(self._times_ns(failed)),
            problems=list(dict.fromkeys(problems)),
            unread_reports=unread,
            was_aborted=self._go.was_aborted or self._summaries.was_aborted or "-failfast" in self._argv,
            is_script=_is_script(self._argv),
            exit_code=command.exit_code,
            timed_out=command.timed_out,
            duration_s=round(command.duration_s, 3),
            tail=list(command.tail),
        )

    def _read(self, line: str) -> None:
        self._go.read(line, time.monotonic())
        self._summaries.read(line)

    def _keep_pytest_report(self) -> None:
        """A script may start pytest again, which would overwrite the file."""
        kept = self._next_pytest_report.with_stem(f"pytest-{len(self._pytest_reports) + 1}")
        with suppress(FileNotFoundError, PermissionError):  # Windows refuses until pytest has closed it
            self._pytest_reports.append(self._next_pytest_report.rename(kept))

    def _read_reports(self) -> tuple[list[Case], list[str]]:
        """Return the tests in the new reports, and a line for each file that cannot be read."""
        new = sorted(Path(path) for path, _ in find_reports(self._project, self._junit) - self._old_reports)
        cases = []
        unread = []
        for path in new + self._pytest_reports:
            try:
                cases += read_report(path)
            except READ_ERRORS as error:
                unread.append(f"{path} cannot be read as JUnit XML: {error}")
        return cases, unread

    def _printed_cases(self, reported: Sequence[Case]) -> tuple[list[Case], int]:
        """Return the tests that only the output names, and the number of failures that nothing names."""
        summaries = self._summaries
        failed = [case.name for case in reported if case.result is Result.FAILED]
        unnamed = max(0, summaries.java_failures - len(failed))
        if self._junit and failed:  # the output would repeat them
            return [], unnamed
        printed = self._go.cases() + summaries.unittest_failures()
        printed += [case for case in summaries.pytest_failures if case.name not in failed]
        if self._junit and reported:
            printed = [case for case in printed if case.result is Result.FAILED]
        if not (self._pytest_reports and failed):
            unnamed += summaries.unlisted_failures
        return printed, unnamed

    def _count(self, cases: Sequence[Case]) -> int | None:
        """Return how many tests have passed or failed; None for a plain script."""
        program = _program_name(self._argv)
        is_runner = program in (*_FOLDER_OPTIONS, "go") and not _TEST_GOALS.isdisjoint(self._argv)
        counted = self._summaries.python_tests
        if counted is None and not (cases or is_runner or self._junit):
            return None
        return max(counted or 0, sum(case.result is not Result.SKIPPED for case in cases))

    def _can_mean_failed_tests(self, exit_code: int) -> bool:
        """The known runners exit with 1, which make turns into 2. Others may return the number of failures."""
        is_known = self._summaries.python_tests or self._summaries.java_failures or self._go.cases()
        return exit_code <= 2 if is_known else exit_code < _SHELL_CODES

    def _times_ns(self, cases: Mapping[str, Case]) -> Iterator[tuple[str, tuple[int, int]]]:
        for name, case in cases.items():
            if case.between_s is None:
                continue
            start_s, end_s = case.between_s
            if end_s > self._started_s:
                yield name, (int((start_s - MARGIN_S) * 1e9), int((end_s + MARGIN_S) * 1e9))


def _program_name(argv: Sequence[str]) -> str:
    return re.sub(r"\.(cmd|bat|exe)$", "", Path(argv[0]).name)


def _project_folder(argv: Sequence[str]) -> Path:
    options = _FOLDER_OPTIONS.get(_program_name(argv), ())
    words = [part for word in argv for part in word.split("=", 1)]
    for option, value in pairwise(words):
        if option in options:
            path = Path(value)
            return path if path.is_dir() else path.parent
    return Path()


def _is_script(argv: Sequence[str]) -> bool:
    """Return whether the command may have other steps than one test runner."""
    line = " ".join(argv)
    has_steps = any(is_shell_script(argv, index) and re.search(r"[;&|\n]", word) for index, word in enumerate(argv))
    return has_steps or not _RUNNER.search(line)

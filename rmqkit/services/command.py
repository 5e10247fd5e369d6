"""Run the user's command, and find out which of its tests failed."""

from __future__ import annotations

import glob
import logging
import os
import re
import shutil
import signal
import subprocess
import time
import xml.etree.ElementTree as ET
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, Self

from rmqkit.errors import UsageError
from rmqkit.processes import GuardedProcess
from rmqkit.signals import INTERRUPTS, Terminated, signals_handled

logger = logging.getLogger(__name__)


GRACE_S: Final = 10.0
"""How long the command may take to clean up, for example to stop its containers."""
TAIL_LINES: Final = 20
_MAX_TEXT: Final = 300
_MAX_DEPTH: Final = 8
_COLOUR: Final = re.compile(r"\x1b\[[0-9;]*[mK]")
_GO_FAILURE: Final = re.compile(r"\s*--- FAIL: (\S+) \([0-9.]+s\)()")
_GO_MESSAGE: Final = re.compile(r"\s+\S+\.go:[0-9]+: \S")
_PYTEST_FAILURE: Final = re.compile(r"(?:FAILED|ERROR) (\S+\.py::[^\s\[]+(?:\[.*?\])?)(?: - (.*))?")
_ABORT: Final = re.compile(
    r"panic: |fatal error: |FAIL\s.*\[(build|setup) failed]"  # go test
    r"|!+ .*(stopping after|Interrupt|Exit).* !+$|INTERNALERROR>"  # pytest
    r"|\[ERROR] .*(mvn <args> -rf |COMPILATION ERROR|forked VM terminated)"  # Maven
)
_XML_FAILURES: Final = ("failure", "error", "flakyFailure", "flakyError")
"""Surefire calls a failure flaky if its own rerun passes. By then, a counted fault is used up."""


class Command:
    """A running command, whose output goes to the file ``log``. Its process tree ends with the ``with`` block.

    It has a session of its own, so Ctrl-C reaches it only through this class. Its output is logged as DEBUG.
    """

    def __init__(self, argv: Sequence[str], *, env: Mapping[str, str], log: Path, limit_s: float) -> None:
        self.timed_out = False
        self.was_aborted = False
        """Whether the output shows that some tests may not have run."""
        self.duration_s = 0.0
        self.tail: deque[str] = deque(maxlen=TAIL_LINES)
        self.failed_tests: dict[str, str] = {}
        """The failures that pytest or ``go test`` printed, with their messages."""
        self._limit_s = limit_s
        self._started = time.monotonic()
        with log.open("ab") as output:
            try:
                self._process = GuardedProcess(argv, grace_s=GRACE_S, env=env, stdout=output, stderr=output)
            except OSError as error:
                raise UsageError(
                    f"{argv[0]} cannot be started: {error.strerror}",
                    hint="check that it is executable, and that the first line of a script names an existing program",
                ) from error
        self._log = log.open("rb")
        self._unfinished = b""

    @property
    def exit_code(self) -> int | None:
        return self._process.poll()

    def wait(self, until: Callable[[], bool] = lambda: False) -> bool:
        """Wait for the end of the command, its time limit, or ``until``. Returns True only for the last of these."""
        while self.exit_code is None:
            self.timed_out = time.monotonic() - self._started > self._limit_s
            if self.timed_out or until():
                return not self.timed_out
            if not self._read():
                time.sleep(0.01)
        return False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        is_ctrl_c = isinstance(error, KeyboardInterrupt) and not isinstance(error, Terminated)
        arrived = []

        def hurry(number: int, _frame: object) -> None:
            arrived.append(number)
            if number == signal.SIGINT:  # the others often come in pairs
                self._process.end(number)

        with signals_handled(*INTERRUPTS, handler=hurry), self._log:
            self._process.end(signal.SIGINT if is_ctrl_c else signal.SIGTERM)
            self._process.wait()
            self._process.close()
            self.duration_s = time.monotonic() - self._started
            while self._read():
                pass
            if self._unfinished:
                self._add_line(self._unfinished)
        if arrived and not isinstance(error, KeyboardInterrupt):
            signal.raise_signal(arrived[0])

    def _read(self) -> bool:
        data = self._log.read(1 << 16)
        *lines, self._unfinished = (self._unfinished[-(1 << 20) :] + data).split(b"\n")
        for line in lines:
            self._add_line(line)
        return bool(data)

    def _add_line(self, data: bytes) -> None:
        line = _COLOUR.sub("", data.decode(errors="replace")).rstrip()
        logger.debug(line)
        self._note_failure(line, previous=self.tail[-1] if self.tail else "")
        self.tail.append(line[:_MAX_TEXT])
        if _ABORT.match(line):
            self.was_aborted = True

    def _note_failure(self, line: str, *, previous: str) -> None:
        go_test = _GO_FAILURE.fullmatch(previous)
        if go_test and _GO_MESSAGE.match(line):
            self.failed_tests[go_test[1]] = _one_line(line)
        failure = _GO_FAILURE.fullmatch(line) or _PYTEST_FAILURE.fullmatch(line)
        if failure is None:
            return
        name, message = failure.groups(default="")
        self.failed_tests[_one_line(name)] = _one_line(message)
        parent = name.rpartition("/")[0]
        if self.failed_tests.get(parent) == "":  # in Go, it fails with its subtest
            del self.failed_tests[parent]


def uncached_environment() -> dict[str, str]:
    """Return this process's environment, in which ``go test`` does not answer from its cache."""
    flags = os.environ.get("GOFLAGS", "")
    if not flags and shutil.which("go"):  # the variable hides what `go env -w` has saved
        with suppress(OSError, subprocess.SubprocessError):
            flags = subprocess.check_output(["go", "env", "GOFLAGS"], cwd="/", text=True, timeout=10)
    return {**os.environ, "GOFLAGS": f"-count=1 {flags}".strip()}


def find_reports(patterns: Sequence[str]) -> set[tuple[str, int]]:
    """Return each JUnit XML file with the time of its last change. The default is what Maven and Gradle write."""
    named = (path for pattern in patterns for path in glob.iglob(pattern, recursive=True))  # noqa: PTH207 - absolute, too
    found = set()
    for path in named if patterns else _default_reports():
        with suppress(OSError):
            found.add((path, Path(path).stat().st_mtime_ns))
    return found


def _default_reports() -> Iterator[str]:
    for folder, folders, files in os.walk("."):
        is_deepest = folder.count("/") >= _MAX_DEPTH
        folders[:] = [name for name in folders if not (is_deepest or name.startswith(".") or name == "node_modules")]
        yield from (f"{folder}/{name}" for name in files if fnmatchcase(name, "TEST-*.xml"))


def read_reports(paths: Iterable[str]) -> tuple[dict[str, str], list[str]]:
    """Return the message of each failed test in JUnit XML files, and a line for each file that cannot be read."""
    failed = {}
    problems = []
    classes: dict[str, set[str]] = defaultdict(set)
    for path in sorted(paths):
        try:
            cases = ET.parse(path).iter("testcase")  # noqa: S314 - the user's own command wrote it
        except (ET.ParseError, OSError, LookupError, ValueError) as error:
            problems.append(f"{path} cannot be read as JUnit XML: {error}")
            continue
        for case in cases:
            owner = case.get("classname", "")
            classes[re.split(r"[./]", owner)[-1]].add(owner)
            for child in case:
                if child.tag in _XML_FAILURES:
                    failed[owner, case.get("name") or "unnamed"] = _one_line(child.get("message") or child.text or "")
    # A class keeps its package only if another one has the same name.
    shown = {owner: short if len(owners) == 1 else owner for short, owners in classes.items() for owner in owners}
    return {_one_line(f"{shown[owner]}.{name}".lstrip(".")): text for (owner, name), text in failed.items()}, problems


def _one_line(text: str) -> str:
    line = " ".join(text.split())
    return line if len(line) <= _MAX_TEXT else f"{line[:_MAX_TEXT]}…"

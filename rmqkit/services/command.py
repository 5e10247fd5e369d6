"""Run the user's command, and follow its output."""

from __future__ import annotations

import logging
import re
import signal
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO, Final, Self

from rmqkit.errors import UsageError
from rmqkit.system.processes import GuardedProcess
from rmqkit.system.signals import INTERRUPTS, Terminated, signals_handled

logger = logging.getLogger(__name__)


GRACE_S: Final = 10.0
"""How long the command may take to clean up, for example to stop its containers."""
TAIL_LINES: Final = 20
_MAX_TEXT: Final = 300
_GO_PANIC: Final = re.compile(r"(\S+ +\| )?(panic|fatal error): ")
"""Compose puts the name of the container before each line."""
_COLOUR: Final = re.compile(r"\x1b\[[0-9;]*[mK]")


def is_shell_script(argv: Sequence[str], index: int) -> bool:
    """Return whether this argument is the script in a command such as ``bash -ec SCRIPT``."""
    if argv[index - 1].lower() == "/c":
        return re.search(r"\bcmd(\.exe)?$", argv[0].lower()) is not None
    is_shell = any(re.fullmatch(r"(.*/)?(|a|ba|da|fi|k|z)sh", word) for word in argv[:index])
    return is_shell and re.fullmatch(r"-[a-z]*c[a-z]*", argv[index - 1]) is not None


def start_command(
    argv: Sequence[str], *, env: Mapping[str, str], output: IO[bytes], keep_open: Sequence[int] = ()
) -> GuardedProcess:
    """Start a command that writes both of its streams to ``output``. Raises UsageError."""
    try:
        return GuardedProcess(argv, grace_s=GRACE_S, env=env, stdout=output, stderr=output, keep_open=keep_open)
    except OSError as error:
        raise UsageError(
            f"{argv[0]} cannot be started: {error.strerror}",
            hint="check that it is executable, and that the first line of a script names an existing program",
        ) from error


def read_tail(log: Path, *, offset: int = 0) -> list[str]:
    """Return the last lines after ``offset``, without Java's stack frames, but with the first line of a Go panic."""
    lines: deque[str] = deque(maxlen=TAIL_LINES)
    panic = ""
    with log.open(encoding="utf-8", errors="replace") as output:
        output.seek(offset)
        for line in output:
            if _GO_PANIC.match(line):
                panic = line
            if line.strip() and not line.startswith("\tat "):
                lines.append(line)
    if panic and panic not in lines:
        lines[0] = panic
    return [_shortened(_COLOUR.sub("", line).rstrip()) for line in lines]


def _shortened(line: str) -> str:
    if len(line) <= _MAX_TEXT:
        return line
    return line[:_MAX_TEXT].rpartition(" ")[0] + " ..."


class Command:
    """A running command, whose output goes to the file ``log``. Its process tree ends with the ``with`` block.

    It has a session of its own, so Ctrl-C reaches it only through this class. Each line of its output is logged as
    DEBUG, and passed to ``on_line``.
    """

    def __init__(
        self, argv: Sequence[str], *, env: Mapping[str, str], log: Path, limit_s: float, on_line: Callable[[str], None]
    ) -> None:
        self.timed_out = False
        self.duration_s = 0.0
        self.tail: deque[str] = deque(maxlen=TAIL_LINES)
        self._on_line = on_line
        self._limit_s = limit_s
        self._started = time.monotonic()
        with log.open("ab") as output:
            self._process = start_command(argv, env=env, output=output)
        self._log = log.open("rb")
        self._unfinished = b""

    @property
    def exit_code(self) -> int | None:
        return self._process.poll()

    def wait(self, until: Callable[[], bool] = lambda: False) -> bool:
        """Wait for the end of the command, its time limit, or ``until``. Returns True only for the last of these."""
        while self.exit_code is None:
            is_late = time.monotonic() - self._started > self._limit_s
            self.timed_out = is_late and not self._process.has_exited  # its background jobs may take longer to end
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
        self.tail.append(line[:_MAX_TEXT])
        self._on_line(line)

"""The output of commands: the result on standard output, and an exit code."""

import json
import os
import re
import shutil
import sys
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, TextIO

from rmqkit.errors import printable
from rmqkit.system.terminal import table_lines

EXIT_OK = 0
EXIT_FAILED = 1
EXIT_USAGE = 2
EXIT_INCONCLUSIVE = 3
EXIT_MACHINE = 4
EXIT_CLUSTER = 5
EXIT_BUG = 70  # EX_SOFTWARE of sysexits.h
EXIT_INTERRUPTED = 130

EXIT_CODES = """\
Exit codes:
  0    success, healthy or PASSED
  1    unhealthy or FAILED
  2    usage error
  3    INCONCLUSIVE
  4    a problem on this machine, such as missing Docker or a failed build
  5    a problem in the cluster, such as a stopped broker or no leader
  70   bug in rmqkit
  130  interrupted"""


class LossyStream:
    """Wraps a standard stream. After a failed write, it keeps the ``error`` and discards all output.

    A full disk, a closed pipe or a closed terminal must not end a run, whichever library is printing.
    """

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self.error: OSError | None = None

    def write(self, text: str) -> int:
        with self._discarding_on_error():
            self._stream.write(text)
        return len(text)

    def flush(self) -> None:
        with self._discarding_on_error():
            self._stream.flush()

    @contextmanager
    def _discarding_on_error(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self.error = error
            with open(os.devnull, "wb") as null:  # noqa: PTH123 - Python writes the rest again when it exits
                os.dup2(null.fileno(), self._stream.fileno())

    def __getattr__(self, name: str) -> Any:
        if name == "buffer":  # or click would write to it directly
            raise AttributeError(name)
        return getattr(self._stream, name)


def show(lines: Sequence[str]) -> bool:
    """Print lines on standard output, wrapped if it is a terminal. Returns False if nobody can read them."""
    return show_unwrapped(wrap_lines(lines))


def show_unwrapped(lines: Sequence[str]) -> bool:
    """Like :func:`show`, for JSON and for the output of other programs."""
    print(printable("".join(f"{line}\n" for line in lines)), end="", flush=True)  # noqa: T201
    return not (isinstance(sys.stdout, LossyStream) and sys.stdout.error)


def show_json(answer: object) -> None:
    """Print a value as JSON."""
    show_unwrapped([json.dumps(answer, indent=2, default=str)])


def terminal_width() -> int | None:
    """Return the width of standard output in columns, or None if it is not a terminal."""
    return max(shutil.get_terminal_size().columns, 20) if sys.stdout.isatty() else None


def wrap_lines(lines: Sequence[str]) -> Sequence[str]:
    """Wrap lines at the width of standard output, if it is a terminal."""
    width = terminal_width()
    if width is None:
        return lines
    wrapped = []
    for text in lines:
        for line in printable(text).split("\n"):
            wrapped += wrap_line(line, width)
    return wrapped


def wrap_line(line: str, width: int) -> list[str]:
    """Wrap a line at ``width`` columns. In a table, continuation lines begin below the last cell."""
    cells = [gap.end() for gap in re.finditer(" {2,}", line) if gap.end() <= width // 2]
    return textwrap.wrap(line, width, subsequent_indent=" " * max([*cells, 2]), break_on_hyphens=False) or [""]


def table(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return a heading and rows as lines that fit standard output."""
    return table_lines(rows, terminal_width())

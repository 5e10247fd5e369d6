"""The output of commands: the result on standard output, and an exit code."""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import zip_longest
from typing import Any, TextIO

from rmqkit.errors import printable

_WORD = re.compile(r"\S+(?: m?s\b)?")  # a unit stays beside its number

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


def columns(rows: Sequence[Sequence[str]], *, text_columns: int = 1000) -> list[str]:
    """Align rows of short cells as a table. The first ``text_columns`` are left-aligned, the others right."""
    widths = [max(map(len, cells)) for cells in zip(*rows, strict=True)]
    lines = []
    for row in rows:
        left = map(str.ljust, row[:text_columns], widths[:text_columns])
        right = map(str.rjust, row[text_columns:], widths[text_columns:])
        lines.append("  ".join([*left, *right]).rstrip())
    return lines


def table(rows: Sequence[Sequence[str]], *, text_columns: int = 1000) -> list[str]:
    """Align a heading and rows like :func:`columns`, and fit them into the terminal without leaving anything out.

    Cells are wrapped between words. If that is not enough, each row becomes a list of headings and values.
    """
    rows = [list(map(printable, row)) for row in rows]
    widths = [max(1, *map(len, cells)) for cells in zip(*rows, strict=True)]  # textwrap refuses a width of 0
    room = (terminal_width() or sys.maxsize) - len("  ") * (len(widths) - 1)
    if sum(widths) > room:
        longest_word = [max(map(len, _WORD.findall("\n".join(cells))), default=1) for cells in zip(*rows, strict=True)]
        if sum(longest_word) > room:
            return _as_records(rows[0], rows[1:])
        while sum(widths) > room:
            spare = [width - word for width, word in zip(widths, longest_word, strict=True)]
            widths[spare.index(max(spare))] -= 1
        rows = [line for row in rows for line in zip_longest(*map(textwrap.wrap, row, widths), fillvalue="")]
    return columns(rows, text_columns=text_columns)


def _as_records(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Return each row as a paragraph of headings and values; without rows, only the headings."""
    lines: list[str] = []
    for row in rows:
        if lines:
            lines.append("")
        lines += columns(list(zip(headings, row, strict=True)))
    return lines or list(headings)

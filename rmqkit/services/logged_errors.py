"""Find the exceptions of Java and Python, and the panics of Go, in the output of a service. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import chain, pairwise
from typing import Final

from rmqkit.client.protocol.threads import JavaThread

_MAX_ERRORS: Final = 3
_MAX_LINE: Final = 2000
_MAX_TEXT: Final = 200
_DECORATION: Final = re.compile(r"^\S+ +\| |\x1b\[[0-9;]*[mK]")
"""The name of a container, as Compose prints it, or a colour."""
_ERROR: Final = re.compile(
    r"(?<![\w.$])(?:[\w.$]+(?:Exception|Error): .*|\w+\.[\w.$]*(?:Exception|Error)(?=$|:)"
    r"|(?:panic(?: serving \S+)?|(?:fatal|runtime) error): .*)"
)
_JAVA_FRAME: Final = re.compile(r"\s+at (?:\S*/)?(\S+)")
_FILE_FRAME: Final = re.compile(r'\s+(?:File ")?(?:.*[/\\])?([\w-]+\.(?:py|go))(?:", line |:)(\d+)')
_LIBRARY_FILE: Final = re.compile(
    r"(site|dist)-packages|/lib/python|\\Lib\\|/pkg/mod/|/vendor/|\w/go[\d.-]*/src/|/src/runtime/"
)
_VALUE: Final = re.compile(
    r"""(?<![^\Wb]) (['"]) ([^'"{\\]*\1(?![\w'"]) | .*)  # quoted text, or all the rest if its end is unclear
    | \{.* | [(\[][^)\]]*[,=].* | (?<==).+             # all from an object, a list or an assignment on
    | (?i:password|token|secret|密码).+
    | \S*@\S+ | \d{3,}(\ \d+)+ | \b(?=[\w+/-]*\d)[\w+/-]{6,}  # addresses and ids""",
    re.ASCII | re.VERBOSE,
)


def logged_errors(lines: Iterable[str]) -> list[str]:
    """Return the first errors and the last, without values. Each has its innermost frame outside common libraries."""
    errors: dict[str, str] = {}
    latest = ""
    traceback: list[str] | None = None  # Python prints the frames first
    texts = (_DECORATION.sub("", line[:_MAX_LINE]).rstrip() for line in lines)
    for previous, line in pairwise(chain([""], texts)):
        place = _source_line(line)
        if line.endswith("Traceback (most recent call last):"):
            traceback, latest = [], ""
        elif line[:1].isspace():
            if place and traceback is not None:
                traceback.append(place)
            elif latest:
                errors[latest] = errors[latest] or place
        elif traceback is not None and re.match(r"(?![A-Z]+\b)[A-Za-z_][\w.]*(: |$)", line):
            errors.setdefault(_without_values(line), "".join(traceback[-1:]))
            traceback = None
        elif error := _ERROR.search(line):
            latest = _without_values(error[0])
            errors.setdefault(latest, "")
        elif previous.lstrip().startswith(("at ", "... ")):  # the end of a Java trace
            latest = ""
    found = [f"{error} (at {place})" if place else error for error, place in errors.items()]
    return found[:-1][: _MAX_ERRORS - 1] + found[-1:]


def _source_line(line: str) -> str:
    if java := _JAVA_FRAME.match(line):
        return "".join(JavaThread(0, (java[1],)).source_lines())
    frame = _FILE_FRAME.match(line)
    return ":".join(frame.groups()) if frame and not _LIBRARY_FILE.search(line) else ""


def _without_values(error: str) -> str:
    kind, colon, text = error.partition(": ")
    text = _VALUE.sub("…", text)
    return kind + colon + (text if len(text) <= _MAX_TEXT else f"{text[:_MAX_TEXT]}…")

"""Find the exceptions of Java and Python, and the panics of Go, in the output of a service. No I/O."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterable
from typing import Final

_MAX_ERRORS: Final = 3
_MAX_LINE: Final = 2000
_MAX_TEXT: Final = 200
_DECORATION: Final = re.compile(r"^\S+ +\| |\x1b\[[0-9;]*[mK]")
"""The name of a container, as Compose prints it, or a colour."""
_ERROR: Final = re.compile(
    r"(?<![\w.$])(?:[\w.$]+(?:Exception|Error): .*|\w+\.[\w.$]*(?:Exception|Error)(?=$|:)"
    r"|(?:panic(?: serving \S+)?|(?:fatal|runtime) error): .*)"
)
_PYTHON_FRAME: Final = re.compile(r'\s+File "(?:.*[/\\])?(.+)", line (\d+)')
_OTHER_FRAME: Final = re.compile(r"[/(]([\w$-]+\.(?:go|java|kt)):(\d+)")
_LIBRARY: Final = re.compile(
    r"(site|dist)-packages|[/\\][Ll]ib[/\\](python|\w+\.py)|/pkg/mod/|/vendor/|/go[\d.-]*/src/(?!\w+\.)"
    r"|\bat (java|javax|jakarta|jdk|sun|feign|redis|io\.(netty|lettuce|grpc)|com\.(sun|mysql|zaxxer|alibaba|baomidou"
    r"|fasterxml|google)|org\.(apache|springframework|hibernate|mybatis|mariadb|postgresql|sqlite|redisson))\."
)
_VALUE: Final = re.compile(
    r"""(?<![^\Wb])['"].*|\{.*|[(\[][^)\]]*[,=].*|(?<==).+|\S*@\S+|\b(?=[\w+/-]*\d)[\w+/-]{6,}"""
)
"""What may be data: everything from a quotation mark, a list or an assignment on, addresses, and ids."""


def logged_errors(lines: Iterable[str]) -> list[str]:
    """Return the first errors and the last, without values. Each has its innermost frame outside common libraries."""
    errors: dict[str, str] = {}
    latest = ""
    traceback: list[str] | None = None  # Python prints the frames first
    for raw in lines:
        line = _DECORATION.sub("", raw[:_MAX_LINE]).rstrip()
        frame = _PYTHON_FRAME.match(line) or _OTHER_FRAME.search(line)
        place = ":".join(frame.groups()) if frame and not _LIBRARY.search(line) else ""
        if line.endswith("Traceback (most recent call last):"):
            traceback, latest = [], ""
        elif line[:1].isspace():
            if place and traceback is not None:
                traceback.append(place)
            elif latest:
                errors[latest] = errors[latest] or place
        elif traceback is not None and re.match(r"[A-Za-z_][\w.]*(: |$)", line):
            errors.setdefault(_without_values(line), "".join(traceback[-1:]))
            traceback = None
        elif error := _ERROR.search(line):
            latest = _without_values(error[0])
            errors.setdefault(latest, "")
    found = [f"{error} (at {place})" if place else error for error, place in errors.items()]
    return found[:-1][: _MAX_ERRORS - 1] + found[-1:]


def _without_values(error: str) -> str:
    kind, colon, text = error.partition(": ")
    return kind + colon + textwrap.shorten(_VALUE.sub("…", text), _MAX_TEXT, placeholder=" …")

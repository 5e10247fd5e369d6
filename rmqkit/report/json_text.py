"""Make JSON readable without changing its values. ``json.dumps`` would round decimals and merge repeated keys."""

import json
import re
from contextlib import suppress
from typing import Final

_PIECE: Final = re.compile(r'"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|\S')
_ESCAPE: Final = re.compile(r"\\u[Dd][89ABab]\w\w\\u\w{4}|\\u\w{4}|\\.", re.ASCII)
_MAX_DEPTH: Final = 20
"""Without a limit, the indentation of a small body could take many megabytes."""


def indent_json(text: str) -> str:
    """Return JSON with one value on each line, and other text unchanged."""
    try:
        json.loads(text)
    except ValueError, RecursionError:
        return text
    parts = []
    depth = 0
    for piece in _PIECE.findall(text):
        if piece in ("}", "]"):
            depth -= 1
            parts.append(_new_line(depth))
        parts.append(": " if piece == ":" else piece)
        if piece in ("{", "["):
            depth += 1
        if piece in ("{", "[", ","):
            parts.append(_new_line(depth))
    return "".join(parts)


def without_escapes(text: str) -> str:
    """Return JSON, or its beginning, with letters in place of needless escapes, and other text unchanged."""

    def decode(escape: re.Match[str]) -> str:
        with suppress(ValueError):
            letter: str = json.loads(f'"{escape[0]}"')
            if letter.isprintable() and letter not in '"\\':
                return letter
        return escape[0]

    return _ESCAPE.sub(decode, text) if text.lstrip().startswith(("{", "[", '"')) else text


def _new_line(depth: int) -> str:
    return "\n" + "  " * min(depth, _MAX_DEPTH)

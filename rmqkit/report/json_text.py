"""Indent JSON by changing only its white space. ``json.dumps`` would round decimals and merge repeated keys."""

from __future__ import annotations

import json
import re
from typing import Final

_PIECE: Final = re.compile(r'"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|\S')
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


def _new_line(depth: int) -> str:
    return "\n" + "  " * min(depth, _MAX_DEPTH)

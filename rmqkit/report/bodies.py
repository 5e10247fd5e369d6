"""Show the body of a message: as text if that is exact, and otherwise as bytes."""

import re
from typing import Final

from markupsafe import Markup

from rmqkit.report.templating import sanitize_text

_SPACE: Final = re.compile(r"([\t\r\n]+)")
_BYTES_PER_LINE: Final = 8
"""A line of this many bytes fits on a phone."""


def is_plain_text(text: str) -> bool:
    """Return whether a page shows a decoded body exactly: it was valid UTF-8, and has no control character."""
    return "\N{REPLACEMENT CHARACTER}" not in sanitize_text(_SPACE.sub("", text))


def preformatted(text: str) -> Markup:
    """Return text for a ``pre`` element, with its tabs and line breaks."""
    parts = (part if _SPACE.match(part) else sanitize_text(part) for part in _SPACE.split(text))
    return Markup.escape("".join(parts)).replace("\r", Markup("&#13;"))  # HTML would turn it into a line feed


def hex_dump(digits: str) -> str:
    """Return lines with the offset, the bytes and their ASCII characters."""
    data = bytes.fromhex(digits)
    lines = []
    for offset in range(0, len(data), _BYTES_PER_LINE):
        part = data[offset : offset + _BYTES_PER_LINE]
        characters = "".join(chr(byte) if 32 <= byte < 127 else "." for byte in part)
        lines.append(f"{offset:04x}  {part.hex(' '):{3 * _BYTES_PER_LINE}} {characters}")
    return "\n".join(lines)

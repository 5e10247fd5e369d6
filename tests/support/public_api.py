"""The public API, as its reference lists it."""

import re
from pathlib import Path

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "python-api.md"


def _entries(text: str) -> dict[str, list[str]]:
    entries = {}
    for path, options in re.findall(r"(?m)^::: (\S+)\n((?: .*\n)*)", text):
        members = re.search(r"members: \[([^]]*)", options)
        entries[path] = re.findall(r"\w+", members[1]) if members else []
    return entries


_names, _, _received = PAGE.read_text(encoding="utf-8").partition("## Objects that you receive")
NAMES = _entries(_names)
"""The members of each name that users may import, such as ``rmqkit.Cluster``."""
RECEIVED = _entries(_received)
"""The members of the objects that users get, but whose classes they do not import."""

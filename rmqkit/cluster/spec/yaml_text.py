"""Write YAML with comments, and reject files that would need much memory, much time or deep recursion."""

import json
import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import yaml

from rmqkit.user_files import MAX_DEPTH, TOO_DEEP

type Node = Commented | Mapping[str, Node] | Sequence[Node] | str | int | bool | None

_PLAIN = re.compile(r"[A-Za-z_/.][A-Za-z0-9_/.-]*")
_NOT_TEXT = re.compile(r"(?i)y|n|yes|no|on|off|true|false|null|\.nan|[-+]?\.inf|\.|\.[0-9].*")


@dataclass(frozen=True, slots=True)
class Commented:
    """A value with a comment above its key."""

    value: Node
    comment: str


def yaml_text(tree: Mapping[str, Node]) -> str:
    """Return a mapping as YAML in block style."""
    return "".join(f"{line}\n" for key, value in tree.items() for line in _entry(key, value))


def _entry(key: str, value: Node) -> list[str]:
    if isinstance(value, Commented):
        return [*(f"# {line}".rstrip() for line in value.comment.splitlines()), *_entry(key, value.value)]
    head = f"{_scalar(key)}:"
    if isinstance(value, Mapping) and value:
        return [head, *(f"  {line}" for name, entry in value.items() for line in _entry(name, entry))]
    if isinstance(value, Sequence) and not isinstance(value, str) and value:
        return [head, *(f"  {line}" for item in value for line in _item(item))]
    return [f"{head} {_scalar(value)}"]


def _item(item: Node) -> list[str]:
    if isinstance(item, Mapping) and item:
        first, *rest = (line for name, entry in item.items() for line in _entry(name, entry))
        return [f"- {first}", *(f"  {line}" for line in rest)]
    return [f"- {_scalar(item)}"]


def _scalar(value: Node) -> str:
    if value is None or isinstance(value, bool | int):
        return json.dumps(value)
    if isinstance(value, str):
        if _PLAIN.fullmatch(value) and not _NOT_TEXT.fullmatch(value):
            return value
        return yaml.safe_dump(value, default_style='"', width=math.inf).removesuffix("\n")
    return "{}" if isinstance(value, Mapping) else "[]"


YAML_LOADER: Final[Any] = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""The safe loader, in C if available."""
MAX_REPEATED: Final = 100_000
"""How many characters the aliases of a file may add."""


def bounded_yaml(text: str | bytes) -> str | bytes:
    """Return ``text`` if it is safe to load.

    Raises :class:`yaml.YAMLError` for invalid syntax, deep nesting, an alias of a node inside that node, and aliases
    that add more than :data:`MAX_REPEATED`.
    """
    repeated = 0
    sizes: dict[str, int] = {}
    nodes: list[tuple[str | None, int]] = [(None, 0)]  # the anchor and size of each node that is still open
    for event in yaml.parse(text, Loader=YAML_LOADER):
        if isinstance(event, yaml.CollectionStartEvent):
            nodes.append((event.anchor, 1))
            sizes.pop(event.anchor or "", None)
            if len(nodes) - 1 > MAX_DEPTH:
                raise _problem(TOO_DEEP, event)
            continue
        if isinstance(event, yaml.CollectionEndEvent):
            anchor, size = nodes.pop()
        elif isinstance(event, yaml.ScalarEvent):
            anchor = event.anchor
            size = len(event.value) + 1
        elif isinstance(event, yaml.AliasEvent):
            if event.anchor not in sizes:
                raise _problem(f"*{event.anchor} is not defined before it is used", event)
            anchor = None
            size = sizes[event.anchor]
            repeated += size
        else:
            continue
        if anchor is not None:
            sizes[anchor] = size
        parent, before = nodes[-1]
        nodes[-1] = (parent, before + size)
        if repeated > MAX_REPEATED:
            raise _problem(f"its aliases expand to more than {MAX_REPEATED:,} characters", event)
    return text


def _problem(what: str, event: Any) -> yaml.YAMLError:
    return yaml.MarkedYAMLError(problem=what, problem_mark=event.start_mark)

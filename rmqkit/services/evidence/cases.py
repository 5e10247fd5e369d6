"""The result of one test, whichever runner reported it."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

CAUSED_BY: Final = "Caused by: "
MARGIN_S: Final = 0.25
"""How much later than its event a line or a file may appear."""
_MAX_NAME: Final = 300
_MAX_MESSAGE: Final = 1000
_MAX_CAUSES: Final = 8


class Result(Enum):
    PASSED = auto()
    FAILED = auto()
    SKIPPED = auto()


@dataclass(slots=True)
class Case:
    """One test. Its ``package`` is shown only if another test has the same ``name``."""

    package: str
    name: str
    result: Result
    text: str = ""
    duration_s: float = 0.0
    between_s: tuple[float, float] | None = None
    """The times of the monotonic clock between which it ran."""


def case_in(owner: str, name: str, result: Result, text: str = "") -> Case:
    """Return a test of a class or module, such as ``shop.BillingTest``."""
    short = re.split(r"[./]", owner)[-1]
    package = owner.removesuffix(short).rstrip("./")
    return Case(package, ".".join(filter(None, (short, name))) or "unnamed", result, text)


def by_name(cases: Sequence[Case]) -> dict[str, Case]:
    """Give each test a name of its own. Those that their packages do not tell apart are numbered."""
    packages = defaultdict(set)
    for case in cases:
        packages[case.name].add(case.package)
    named = {}
    seen: Counter[str] = Counter()
    for case in cases:
        name = case.name
        if case.package and len(packages[name]) > 1:
            name = f"{case.package}.{name}"
        name = _one_line(name, _MAX_NAME)
        seen[name] += 1
        if seen[name] > 1:
            name += f" #{seen[name]}"
        named[name] = case
    return named


def estimate_times(cases: Sequence[Case], start_s: float, end_s: float) -> None:
    """Set ``between_s`` for the tests of a suite, in their order. Its set-up may lie anywhere between them."""
    before_s = 0.0
    after_s = sum(case.duration_s for case in cases)
    are_parallel = after_s > end_s - start_s + MARGIN_S
    for case in cases:
        after_s -= case.duration_s
        if are_parallel:
            case.between_s = (start_s, end_s)
        else:
            case.between_s = (start_s + before_s, end_s - after_s)
        before_s += case.duration_s


def with_causes(messages: Iterable[str]) -> str:
    """Join an error and its causes. Each is shortened separately, so that the root cause always stays."""
    lines = list(dict.fromkeys(_one_line(message, _MAX_MESSAGE) for message in messages if message.strip()))
    return f"\n{CAUSED_BY}".join(lines[:1] + lines[1:][-_MAX_CAUSES:])


def _one_line(text: str, limit: int) -> str:
    line = " ".join(text.split())
    return line if len(line) <= limit else f"{line[:limit]}…"

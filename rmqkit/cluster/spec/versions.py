"""RocketMQ releases with DLedger, their features and their published vulnerabilities."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from rmqkit.errors import SpecError

_RELEASE: Final = re.compile(r"(\d+)\.(\d+)\.(\d+)")
_TAG: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}")

DLEDGER_BRANCH: Final = "store_with_dledger"
"""The branch in which RocketMQ developed DLedger mode. It behaves like release 4.5.1."""
LAST_PATCH: Final[Mapping[tuple[int, int], int]] = {
    (4, 5): 2,
    (4, 6): 1,
    (4, 7): 1,
    (4, 8): 0,
    (4, 9): 8,
    (5, 0): 0,
    (5, 1): 4,
    (5, 2): 0,
    (5, 3): 4,
    (5, 4): 0,
    (5, 5): 1,
}
"""The last patch release of each minor version of RocketMQ that has DLedger."""

FIXED_RELEASES: Final = ("4.9.7", "4.9.8")
"""The releases that rmqkit's fixes fit, in DLedger mode (docs/fixes.md)."""
NO_SOURCE_RELEASE: Final = frozenset(("4.9.7", "5.4.0", "5.5.0", "5.5.1"))
"""Releases that Maven Central has only as jars, which are listed in ``images/rocketmq/jars``."""
NOT_AVAILABLE: Final[Mapping[str, str]] = {"5.1.3": "5.1.4", "5.3.4": "5.3.3"}
"""Releases for which Maven Central has neither the sources nor all jars, each with the nearest available release."""


def check_version(field: str, value: str) -> None:
    """Check the name of a RocketMQ version, which is also the tag of its image."""
    if not _TAG.fullmatch(value):
        raise SpecError(
            f"{field}={value!r} cannot be an image tag",
            field=field,
            hint="use letters, digits, '_', '.' and '-'; to build a ref with '/': rmqkit build NAME --rocketmq-ref REF",
        )


def release(version: str) -> tuple[int, ...] | None:
    """Return the release number of a version, or None if its name is not a release number."""
    match = _RELEASE.fullmatch(version)
    return tuple(map(int, match.groups())) if match else None


def in_ranges(number: tuple[int, ...] | None, ranges: Sequence[str]) -> bool:
    """Return whether a release is in one of the ranges, such as ``..5.2.0`` or ``5.4.0..``, which exclude their end.

    Without ranges, every release matches, even an unknown one.
    """
    if not ranges:
        return True
    if not number:
        return False
    for text in ranges:
        first, end = map(release, text.split(".."))
        if (first is None or first <= number) and (end is None or number < end):
            return True
    return False


def is_possible_release(version: str) -> bool:
    """Return whether a version is a release with DLedger, or is newer than those that rmqkit knows."""
    return version in NOT_AVAILABLE or (release(version) is not None and not unavailable_reason(version))


def unavailable_reason(version: str) -> str:
    """Return why this release cannot be built; "" if it probably can, or is newer than ``LAST_PATCH``."""
    if nearest := NOT_AVAILABLE.get(version):
        return f"Maven Central has neither the sources nor all jars of RocketMQ {version}; use {nearest}"
    number = release(version)
    if number is None:
        return ""
    if number < (4, 5, 0):
        return f"RocketMQ {version} has no DLedger mode; 4.5.0 is the first release that has it"
    last = [(*line, patch) for line, patch in LAST_PATCH.items()]
    if number > max(last) or number[2] <= LAST_PATCH.get((number[0], number[1]), -1):
        return ""
    before = max(candidate for candidate in last if candidate < number)
    return f"there is no RocketMQ {version}; the release before it is {'.'.join(map(str, before))}"


@dataclass(frozen=True, slots=True)
class Vulnerability:
    """A published vulnerability that allows remote commands. ``releases`` are ranges for :func:`in_ranges`."""

    id: str
    effect: str
    releases: Sequence[str]
    fixed_in: str


VULNERABILITIES: Final = (
    Vulnerability(
        "CVE-2023-33246",
        "Anyone who can reach a broker or a NameServer of this version can run commands as its user",
        ("..4.9.6", "5.0.0..5.1.1"),
        "4.9.6 and 5.1.1",
    ),
    Vulnerability(
        "CVE-2023-37582",
        "Anyone who can reach a NameServer of this version can run commands as its user",
        ("..4.9.7", "5.0.0..5.1.2"),
        "4.9.7 and 5.1.2",
    ),
)
"""From the advisories of the Apache Software Foundation up to July 2026, without libraries, clients and dashboard."""


def vulnerabilities(version: str) -> tuple[Vulnerability, ...] | None:
    """Return the published vulnerabilities of a version, or None if its name does not say which release it is."""
    number = (4, 5, 1) if version == DLEDGER_BRANCH else release(version)
    if number is None:
        return None
    return tuple(each for each in VULNERABILITIES if in_ranges(number, each.releases))


def open_port_risk(version: str) -> str:
    """Return a sentence about what anyone who reaches the ports of a version can do."""
    known = vulnerabilities(version.removesuffix("-SNAPSHOT"))
    if holes := [each.id for each in known or ()]:
        return f"On RocketMQ {version}, anyone who can reach them can run commands as its user ({', '.join(holes)})."
    unknown = f" rmqkit does not know the vulnerabilities of version {version}." if known is None else ""
    return f"Without access control, anyone who can reach them can read, send and delete messages.{unknown}"


def failover_mode(version: str) -> str:
    """Return the replication mode for tests that kill brokers.

    On RocketMQ 5, a killed DLedger broker damages its queues (docs/known-bugs.md), and the service would get the blame.
    """
    number = release(version)
    if number is not None and number >= (5,):
        return "controller"
    return "dledger"

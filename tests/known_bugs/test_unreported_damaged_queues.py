"""Unreported: in DLedger mode on 5.5.0, a killed leader comes back with damaged consume queues.

The leader's last messages were not replicated when it was killed. After its restart, DLedger replaces them by those of
the new leader, but the consume queues still point to where the old ones were, so a pull there returns garbage. 5.3.2
truncates the queues first ("truncate dirty logic files" in store.log). 5.5.0 does not; see docs/known-bugs.md.

Seen on 5.5.0:
    n2 was killed under traffic, and cannot be read: a stored message at byte 6014 announces 14277283 bytes of 866 left
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
from known_bug import BugFinding, BugStatus, red_and_green

from rmqkit.checks import VerdictStatus
from rmqkit.cluster import Cluster
from rmqkit.scenario import chaos, drill_schedule

pytestmark = [pytest.mark.cluster, pytest.mark.long]

MOST_KILLS = 3
"""A leader that was killed just after everything was replicated comes back whole, so one kill may not show the bug."""


def kill_leaders(cluster: Cluster) -> BugFinding:
    evidence = []
    seen = BugStatus.NOT_SEEN
    for _ in range(MOST_KILLS):
        result = chaos(cluster, drill_schedule(cluster))
        (failover,) = result.injections
        damaged = [finding for finding in result.verdict.violations if finding.kind == "corrupt"]
        assert damaged or result.verdict.status is VerdictStatus.PASSED, f"it says nothing of the bug: {result.verdict}"
        if damaged:
            seen = BugStatus.REPRODUCED
            evidence += [f"{failover.target} was killed", *(finding.text for finding in damaged), *damaged[0].examples]
            break
        evidence.append(f"{failover.target} was killed, and every replica could be read")
    return BugFinding(
        "unreported",
        "a killed leader comes back with damaged consume queues",
        seen,
        (*evidence, f"verdict: {result.verdict.status}"),
    )


@red_and_green("5.5.0", "5.3.2")
def test_a_killed_leader_comes_back_with_damaged_queues(cluster: Cluster, check: Callable[[BugFinding], None]) -> None:
    check(kill_leaders(cluster))

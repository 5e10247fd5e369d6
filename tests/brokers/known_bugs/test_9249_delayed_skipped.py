"""rocketmq #9249: a broker skips a delayed message that it cannot store in its topic when the message is due.

ScheduleMessageService tries again after 100 ms, but from the next offset. So it drops ten messages of each delay level
for every second in which it refuses writes. The retries of consumers are delayed messages, too. 4.x tries again from
the same offset, and so does 5.3.3 (PR #9252).

The test fills the leader's disk. A busy broker is enough: without any fault, one lost a retry when another write had
held the lock of the commit log for a second (``OS_PAGE_CACHE_BUSY``).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest
from by_verdict import finding_from
from known_bug import BugFinding, Check, red_and_green

from rmqkit.cluster import Cluster
from rmqkit.drills.runs.execution import run_schedule
from rmqkit.drills.runs.plan import RunPlan
from rmqkit.faults import DiskFull, Schedule, Step

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def spec_overrides() -> Mapping[str, Any]:
    """A separate disk for each broker."""
    return DiskFull.spec_overrides


@pytest.fixture
def config() -> Mapping[str, str]:
    return {"brokerRole": "SLAVE", "messageDelayLevel": "1s 2s 3s 4s"}


def fill_the_disk_while_messages_are_due(cluster: Cluster) -> BugFinding:
    step = Step(DiskFull("leader"), gap_s=0, hold_s=6, allow_quorum_loss=True)
    result = run_schedule(cluster, Schedule((step,)), plan=RunPlan(workload="delayed", rate=20, acked=40))
    assert result.verdict.counts["refused"], "the leader never refused a write"
    return finding_from("delayed-skipped", result.history, result.verdict, "delayed-lost")


@red_and_green("5.3.2", "5.5.1")
def test_a_broker_skips_delayed_messages_while_it_refuses_writes(check: Check) -> None:
    check(fill_the_disk_while_messages_are_due)

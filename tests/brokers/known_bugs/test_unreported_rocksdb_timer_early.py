"""Not reported: with timers in RocksDB, messages arrive up to two seconds before their time.

A broker rounds the due time down to a second. The timer wheel waits for the end of that second, but the RocksDB timer
only for its beginning (Timeline.timelineForward). The control run uses the timer wheel.
"""

from __future__ import annotations

from collections.abc import Mapping

import pytest
from by_verdict import finding_from
from known_bug import BugFinding, BugStatus, Check

from rmqkit.cluster import Cluster
from rmqkit.drills.load.workloads import Timer
from rmqkit.drills.runs.execution import run_schedule
from rmqkit.drills.runs.plan import RunPlan
from rmqkit.faults import Schedule
from rmqkit.history import query

pytestmark = [pytest.mark.cluster, pytest.mark.long]

ROCKSDB = {**Timer.config, "timerRocksDBEnable": "true", "timerStopEnqueue": "true"}
EARLIEST_S = "SELECT min((at_ns - start_ns) / 1e9 - delay_ms / 1e3) FROM sends JOIN receives USING (message_id)"


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "single"}


def send_timer_messages(cluster: Cluster) -> BugFinding:
    result = run_schedule(cluster, Schedule((), quiet_s=10), plan=RunPlan(workload="timer", rate=50))
    _, [(earliest_s,)] = query(result.history, EARLIEST_S)
    evidence = (*result.verdict.workload_lines, f"the earliest message came at {earliest_s:+.2f} s from its due time")
    return finding_from("rocksdb-timer-early", result.history, result.verdict, "delayed-early", *evidence)


@pytest.mark.parametrize("version", ["5.5.1"])
@pytest.mark.parametrize(
    ("config", "expected"),
    [
        pytest.param(ROCKSDB, BugStatus.REPRODUCED, id="rocksdb-red"),
        pytest.param(Timer.config, BugStatus.NOT_SEEN, id="wheel-green"),
    ],
)
def test_the_rocksdb_timer_delivers_messages_early(check: Check) -> None:
    check(send_timer_messages)

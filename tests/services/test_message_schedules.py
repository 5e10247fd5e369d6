"""Message faults as steps of a schedule, under rmqkit's own traffic."""

from __future__ import annotations

import pytest

from rmqkit.cluster import Cluster
from rmqkit.drills.checks import VerdictStatus
from rmqkit.drills.runs.execution import run_schedule
from rmqkit.drills.runs.plan import RunPlan
from rmqkit.faults import Schedule, Step, create_fault

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    "names",
    [
        "busy duplicate-send flush-timeout replica-timeout deliver-concurrently",
        pytest.param("redeliver lost-ack slow-ack", marks=pytest.mark.long),
    ],
)
def test_the_brokers_are_not_blamed_for_message_faults(rmq_cluster: Cluster, names: str) -> None:
    steps = tuple(Step(create_fault(name, times=1), gap_s=0, hold_s=0.7) for name in names.split())
    result = run_schedule(rmq_cluster, Schedule(steps), plan=RunPlan(acked=40))
    assert result.verdict.status is VerdictStatus.PASSED, str(result.verdict)
    assert [fault["hits"] for fault in result.as_dict()["faults"]] == [1] * len(steps)
    assert [timeline.fault for timeline in result.timelines] == names.split()
    assert "redelivered" in [note.kind for note in result.verdict.notes]

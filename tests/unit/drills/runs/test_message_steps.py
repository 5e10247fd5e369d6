"""Which message faults a run accepts."""

from __future__ import annotations

import pytest

from rmqkit.drills.runs.plan import Faults, RandomFaults, RunPlan
from rmqkit.drills.runs.start import new_cluster
from rmqkit.errors import UsageError
from rmqkit.faults import Schedule, Step
from rmqkit.faults.registry import UnderTest, all_faults, registered_faults
from rmqkit.services.message_faults import Busy, MessageFault


@pytest.mark.parametrize(
    ("faults", "reason"),
    [
        (RandomFaults(faults="kill,lost-commit"), "needs a committed transaction"),
        (RandomFaults(faults="redeliver"), "needs a delivery"),
        (RandomFaults(faults="no-offset"), "start before the first fault"),
        (RandomFaults(faults="duplicate-send-new-id"), "by their ids"),
        (Schedule((Step(Busy(topic="orders")),)), "its own topic"),
    ],
)
def test_a_fault_that_does_not_fit_is_refused_before_the_cluster_starts(faults: Faults, reason: str) -> None:
    with pytest.raises(UsageError, match=reason):
        new_cluster(RunPlan(consume=False), faults)


def test_all_has_no_message_fault_so_that_seeds_keep_their_meaning() -> None:
    assert not set(all_faults(UnderTest.CLUSTER).values()) & set(registered_faults(MessageFault).values())

"""Thresholds and helpers for the tests of the verdict."""

from __future__ import annotations

from model_runs import REPLICAS, TOPIC, Run

from rmqkit.drills.checks import Thresholds, Verdict, VerdictStatus, judge
from rmqkit.history import ReadRecord

PASSED, FAILED, INCONCLUSIVE = VerdictStatus.PASSED, VerdictStatus.FAILED, VerdictStatus.INCONCLUSIVE
ENOUGH = Thresholds(min_acked_before=5, min_acked_after=5, min_replicas=3)
NOTHING_NEEDED = Thresholds(min_acked_before=0, min_acked_after=0, min_replicas=0, fault_required=False)


def verdict(run: Run, thresholds: Thresholds = ENOUGH) -> Verdict:
    return judge(run.history(), thresholds)


def kinds(result: Verdict) -> set[str]:
    return {finding.kind for finding in result.violations}


def doubts(result: Verdict) -> set[str]:
    return {finding.kind for finding in result.doubts}


def without_message(run: Run, message_id: str, *, on: str) -> Run:
    return run.with_reads([r for r in run.reads if (r.replica, r.message_id) != (on, message_id)])


def with_message(
    run: Run, message_id: str, *, on: tuple[str, ...] = REPLICAS, queue: int = 0, offset: int = 99, intact: bool = True
) -> Run:
    return run.with_reads(
        [*run.reads, *(ReadRecord(replica, message_id, TOPIC, queue, offset, intact) for replica in on)]
    )

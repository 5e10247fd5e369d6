"""Every workload on real brokers: without faults, with message faults, and with a retry that really gets lost."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from rmqkit.client.consumer import GroupConsumer
from rmqkit.cluster import Cluster
from rmqkit.drills.artifacts.saved_runs import recheck_run
from rmqkit.drills.checks import VerdictStatus
from rmqkit.drills.load.workloads import WORKLOADS
from rmqkit.drills.runs.execution import run_schedule
from rmqkit.drills.runs.plan import RandomFaults, RunPlan
from rmqkit.drills.runs.start import new_cluster, run_plan
from rmqkit.errors import NotSupportedError
from rmqkit.faults import Schedule, Step, create_fault

pytestmark = pytest.mark.cluster

PLAN = RunPlan(workload="all", backend="process", timing="fast", rate=80, acked=160, consumers=2)


@pytest.mark.parametrize(
    ("version", "mode", "left_out"),
    [
        pytest.param("store_with_dledger", "dledger", {"batch", "timer", "pop"}, marks=pytest.mark.long),
        pytest.param("4.9.8", "dledger", {"timer", "pop"}, marks=pytest.mark.long),
        # 5.3.2 can lose a retry without any fault (the known bug delayed-skipped).
        pytest.param("5.5.1", "dledger", set(), marks=pytest.mark.long),
        ("5.5.1", "controller", set()),
    ],
)
def test_every_workload_passes_without_faults(version: str, mode: str, left_out: set[str], tmp_path: Path) -> None:
    faults = RandomFaults(seed=1, duration_s=4, faults="none")
    backend = "process" if version[0].isdigit() else "docker"  # the branch is 4.5.1, and its image exists already
    result = run_plan(replace(PLAN, version=version, mode=mode, backend=backend), faults, folder=tmp_path / "run")
    print(result.verdict)
    assert result.verdict.status is VerdictStatus.PASSED
    assert result.verdict.workloads.keys() == WORKLOADS.keys() - left_out
    assert any(item.consumer.endswith("/1") for item in result.history.receives()), "a second member got messages"
    assert "transactionCheckInterval=5000" in str(result.verdict)
    again = recheck_run(tmp_path / "run").verdict
    assert (again.status, again.workloads) == (VerdictStatus.PASSED, result.verdict.workloads)


@pytest.fixture(scope="module")
def broker() -> Iterator[Cluster]:
    plan = replace(PLAN, version="4.9.8", mode="single")
    with new_cluster(plan, RandomFaults(faults="none")) as cluster:
        yield cluster


@pytest.mark.long
def test_message_faults_cause_no_false_alarm_and_nothing_is_left_behind(
    broker: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(broker, "is_disposable", False)
    names = ("duplicate-send", "flush-timeout", "deliver-concurrently", "refuse-send-back", "rebalance", "lost-commit")
    steps = tuple(Step(create_fault(name, times=0), gap_s=0, hold_s=1) for name in names)
    result = run_schedule(broker, Schedule(steps), plan=PLAN)
    print(result.verdict)
    assert result.verdict.status is VerdictStatus.PASSED
    time.sleep(30)  # a pull that the broker still holds would create its group again
    admin = broker.broker(broker.leader())
    assert not [name for name in (*admin.topic_configs(), *admin.subscription_groups()) if "rmqkit_run_" in name]


def test_a_running_cluster_refuses_a_workload_that_it_lacks(broker: Cluster) -> None:
    with pytest.raises(NotSupportedError, match=r"the workload timer needs RocketMQ 5\.0\.0"):
        run_schedule(broker, Schedule((), quiet_s=1), plan=RunPlan(workload="timer"))


@pytest.mark.long
def test_a_client_that_drops_failed_messages_fails_the_run(broker: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(GroupConsumer, "send_back", lambda *_: None)
    monkeypatch.setattr(broker, "timeout_s", 15.0)
    verdict = run_schedule(broker, Schedule((), quiet_s=1), plan=RunPlan(workload="retry", rate=40, acked=20)).verdict
    assert [finding.kind for finding in verdict.violations] == ["retry-lost"], str(verdict)

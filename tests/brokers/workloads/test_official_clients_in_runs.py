"""``--driver``: the official clients send and receive the workloads of a run, without a false alarm."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from rmqkit.drills.artifacts.saved_runs import recheck_run
from rmqkit.drills.checks import VerdictStatus
from rmqkit.drills.load.workloads import WORKLOADS
from rmqkit.drills.runs.plan import Faults, RunPlan
from rmqkit.drills.runs.start import run_plan
from rmqkit.faults import Schedule, Step, create_fault

pytestmark = pytest.mark.cluster

NATIVE = RunPlan(driver="native", version="4.9.8", backend="process", timing="fast", rate=40, acked=80)
JAVA, GRPC = replace(NATIVE, driver="java", backend="docker"), replace(NATIVE, driver="grpc", version="5.5.1")
CLIENTS = {"java": "rocketmq-client {}", "native": "rocketmq-client-python 2.", "grpc": "rocketmq-python-client 5."}


def passed(plan: RunPlan, faults: Faults, folder: Path) -> dict[str, dict[str, int]]:
    """Do a run, check that its saved history passes and names the client, and return its counts."""
    run_plan(plan, faults, folder=folder)
    verdict = recheck_run(folder).verdict
    print(verdict)
    assert verdict.status is VerdictStatus.PASSED
    assert CLIENTS[plan.driver].format(plan.version) in verdict.driver
    return verdict.workloads


@pytest.mark.long
@pytest.mark.parametrize("plan", [replace(JAVA, version="5.5.1"), GRPC], ids=["java", "grpc"])
def test_every_workload_of_a_driver_passes_without_faults(plan: RunPlan, tmp_path: Path) -> None:
    counts = passed(replace(plan, mode="single", workload="all"), Schedule((), quiet_s=1), tmp_path)
    assert set(counts) == {name for name, kind in WORKLOADS.items() if plan.driver in kind.drivers}


@pytest.mark.long
@pytest.mark.parametrize(("version", "workload"), [("4.9.8", "all"), ("5.5.1", "plain,ordered,delayed,timer")])
def test_the_workloads_of_the_cpp_client_pass_without_faults(version: str, workload: str, tmp_path: Path) -> None:
    """RocketMQ 5 loses the dead letters of this client, so ``retry`` fails there."""
    plan = replace(NATIVE, mode="single", version=version, workload=workload)
    assert len(passed(plan, Schedule((), quiet_s=1), tmp_path)) == 4


@pytest.mark.long
def test_lost_answers_to_the_java_client_cause_no_false_alarm(tmp_path: Path) -> None:
    step = Step(create_fault("lost-ack", times=0), gap_s=0, hold_s=2)
    plan = replace(JAVA, version="5.5.1", mode="single", workload="batch,ordered,transaction")
    passed(plan, Schedule((step,)), tmp_path)


@pytest.mark.long
def test_copies_from_hidden_retries_are_only_counted(tmp_path: Path) -> None:
    step = Step(create_fault("flush-timeout", times=0), gap_s=0, hold_s=2)
    assert passed(replace(NATIVE, mode="single"), Schedule((step,)), tmp_path)["plain"]["duplicated"]


@pytest.mark.long
@pytest.mark.parametrize("plan", [JAVA, NATIVE, replace(GRPC, mode="controller")], ids=CLIENTS)
def test_a_client_loses_nothing_when_the_leader_is_killed(plan: RunPlan, tmp_path: Path) -> None:
    passed(plan, None, tmp_path)

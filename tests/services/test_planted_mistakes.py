"""``rmqkit run`` finds each mistake in the Spring Boot and Go examples, and passes them when they have none."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest
from projects import copy_project, run_trials

from rmqkit.settings import SERVICE_VERSION

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
MAVEN = "mvn -q test"
GO = "go test ./..."
COMMANDS = {"spring-boot": MAVEN, "go": GO}
REPAIRED_GO_CLIENT = "github.com/apache/rocketmq-client-go/v2@v2.1.3-0.20250427084711-67ec50b93040"

pytestmark = pytest.mark.cluster


@pytest.mark.long
def test_a_double_charge_in_spring_boot_is_found(tmp_path: Path) -> None:
    project = copy_project(EXAMPLES / "spring-boot", tmp_path)
    trials = run_trials(project, MAVEN, faults="redeliver", exit_code=1, MISTAKE="not-idempotent")
    assert trials["redeliver"]["new_failures"] == ["BillingTest.chargesEachOrderOnce"]


def test_a_lost_retry_in_go_is_found(tmp_path: Path) -> None:
    project = copy_project(EXAMPLES / "go", tmp_path)
    test = "TestOutlastsAWarehouseFailure"
    trials = run_trials(project, f"{GO} -run {test}", faults="refuse-send-back", exit_code=1, MISTAKE="trust-send-back")
    assert trials["refuse-send-back"]["new_failures"] == ["(lost-after-send-back)", test]


MISTAKES = {
    "not-idempotent": ("redeliver", "BillingTest.chargesEachOrderOnce"),
    "no-retry": ("busy", "OrderDeskTest.keepsEveryOrder"),
    "ignore-status": ("replica-timeout", "OrderDeskTest.keepsEveryOrder"),
    "wrong-check-back": ("lost-commit", "CancellationsTest.refundsACancelledOrder"),
    "shared-group": ("none", "(different-subscriptions)"),
    "trust-send-back": ("refuse-send-back", "(lost-after-send-back)"),
    "skip-backlog": ("no-offset", "TestShipsTheBacklog"),
    "send-before-commit": ("slow-ack", "TestShipsANewOrder"),
    "retry-poison": ("none", "TestRejectsAMalformedMessage"),
    "same-client-id": ("none", "(duplicate-client-id)"),
}
"""For each mistake, a fault that shows it, and a failure under that fault."""


@pytest.mark.long
@pytest.mark.parametrize(
    ("example", "planted"),
    [
        ("spring-boot", "no-retry,not-idempotent"),
        ("spring-boot", "ignore-status,wrong-check-back"),
        ("spring-boot", "shared-group"),
        ("go", "trust-send-back,skip-backlog,send-before-commit"),
        ("go", "retry-poison,same-client-id"),
    ],
)
def test_all_finds_each_mistake(tmp_path: Path, example: str, planted: str) -> None:
    project = copy_project(EXAMPLES / example, tmp_path)
    run_trials(project, COMMANDS[example], faults="all", exit_code=1, version=SERVICE_VERSION, MISTAKE=planted)
    findings = json.loads((project / "report" / "verdict.json").read_text())["findings"]
    failed = [finding for finding in findings if finding["outcome"] == "FAILED"]
    for mistake in planted.split(","):
        fault, failure = MISTAKES[mistake]
        assert any(failure in finding["failures"] and fault in (finding["faults"] or ["none"]) for finding in failed)


@pytest.mark.long
def test_a_later_go_client_survives_a_refused_send_back(tmp_path: Path) -> None:
    project = copy_project(EXAMPLES / "go", tmp_path)
    subprocess.run(["go", "get", REPAIRED_GO_CLIENT], cwd=project, check=True)
    run_trials(project, GO, faults="refuse-send-back", exit_code=0, MISTAKE="trust-send-back")


@pytest.mark.long
@pytest.mark.parametrize("example", COMMANDS)
def test_a_correct_service_passes_all_faults_in_six_runs_and_a_kill(tmp_path: Path, example: str) -> None:
    project = copy_project(EXAMPLES / example, tmp_path)
    trials = run_trials(project, COMMANDS[example], faults="all,kill", exit_code=0, version=SERVICE_VERSION, MISTAKE="")
    assert [len(trial["attempts"]) for trial in trials.values()] == [1] * 7

"""``rmqkit run`` finds each mistake in the Spring Boot and Go examples, and passes them when they have none."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from projects import copy_project, notes_of, run_trials

from rmqkit.checks import traffic_of
from rmqkit.faults import MessageFault
from rmqkit.faults.registry import UnderTest, parse_faults, registered_faults
from rmqkit.history import load_history

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
MAVEN, GO = "mvn -q test", "go test ./..."
REPAIRED_GO_CLIENT = "github.com/apache/rocketmq-client-go/v2@v2.1.3-0.20250427084711-67ec50b93040"

pytestmark = pytest.mark.cluster


def chosen_by_all(project: Path) -> set[str]:
    """Return the faults that ``all`` chooses after the project's run without a fault."""
    traffic = traffic_of(load_history(project / "report" / "none" / "history"))
    return {choice.name for choice in parse_faults("all", UnderTest.SERVICE) if choice.for_traffic(traffic)}


def long(*values: str) -> object:
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.parametrize(
    ("mistake", "fault", "failure"),
    [
        ("not-idempotent", "redeliver", "BillingTest.chargesEachOrderOnce"),
        long("no-retry", "busy", "OrderDeskTest.keepsEveryOrder"),
        long("ignore-status", "replica-timeout", "OrderDeskTest.keepsEveryOrder"),
        long("wrong-check-back", "lost-commit", "CancellationsTest.refundsACancelledOrder"),
        long("shared-group", "none", "(different-subscriptions)"),
    ],
)
def test_a_mistake_in_spring_boot_is_found(tmp_path: Path, mistake: str, fault: str, failure: str) -> None:
    project = copy_project(EXAMPLES / "spring-boot", tmp_path)
    trials = run_trials(project, MAVEN, faults=fault, exit_code=1, MISTAKE=mistake)
    assert failure in trials[fault]["failures"]
    assert fault == "none" or not trials["none"]["failures"]
    assert fault == "none" or fault in chosen_by_all(project)


@pytest.mark.parametrize(
    ("mistake", "fault", "test", "finding"),
    [
        ("trust-send-back", "refuse-send-back", "TestOutlastsAWarehouseFailure", "(lost-after-send-back)"),
        long("skip-backlog", "no-offset", "TestShipsTheBacklog", "skipped-backlog"),
        long("send-before-commit", "slow-ack", "TestShipsANewOrder", ""),
        long("retry-poison", "none", "TestRejectsAMalformedMessage", "dead-letter"),
        long("same-client-id", "none", "TestTwoCopiesShareTheOrders", "(duplicate-client-id)"),
    ],
)
def test_a_mistake_in_go_is_found(tmp_path: Path, mistake: str, fault: str, test: str, finding: str) -> None:
    project = copy_project(EXAMPLES / "go", tmp_path)
    trials = run_trials(project, GO, faults=fault, exit_code=1, MISTAKE=mistake)
    assert test in trials[fault]["failures"]
    assert not finding or finding in {*trials[fault]["failures"], *notes_of(trials[fault])}
    assert fault == "none" or not trials["none"]["failures"]
    assert fault == "none" or fault in chosen_by_all(project)


@pytest.mark.long
def test_a_later_go_client_survives_a_refused_send_back(tmp_path: Path) -> None:
    project = copy_project(EXAMPLES / "go", tmp_path)
    subprocess.run(["go", "get", REPAIRED_GO_CLIENT], cwd=project, check=True)
    run_trials(project, GO, faults="refuse-send-back", exit_code=0, MISTAKE="trust-send-back")


@pytest.mark.long
@pytest.mark.parametrize(
    ("example", "command", "left_out"),
    [
        ("spring-boot", MAVEN, {"no-route", "refuse-send-back"}),
        ("go", GO, {"no-route", "refuse-send-back", "lost-commit"}),
    ],
    ids=["spring-boot", "go"],
)
def test_a_correct_service_passes_under_all_faults(
    tmp_path: Path, example: str, command: str, left_out: set[str]
) -> None:
    trials = run_trials(copy_project(EXAMPLES / example, tmp_path), command, faults="all", exit_code=0, MISTAKE="")
    passed = {fault for fault, trial in trials.items() if trial["status"] == "PASSED"}
    if example == "spring-boot" and not trials["rebalance"]["attempts"][0]["hits"]:
        left_out = left_out | {"rebalance"}  # its tests can end before the queues come back
    assert passed == {"none", "kill", *registered_faults(MessageFault)} - left_out

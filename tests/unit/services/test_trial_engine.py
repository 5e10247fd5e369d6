"""Which faults the engine tries, when they begin, and when it makes a second attempt."""

from __future__ import annotations

import threading
from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import MagicMock, Mock

import pytest

from rmqkit.checks import Activity, Effect, Finding, Incident, Party, Role, Traffic, Verdict, VerdictStatus
from rmqkit.errors import BrokerExitedError, NotSupportedError
from rmqkit.faults import DuplicateSend, Kill
from rmqkit.faults.registry import FaultChoice, UnderTest, parse_faults
from rmqkit.history import ClientEvent, History
from rmqkit.history.history import EventKind
from rmqkit.services.judgement import assess
from rmqkit.services.results import Attempt, Trial, TrialResults
from rmqkit.services.trials import (
    LeftOutError,
    Observation,
    PlannedFault,
    plan_fault,
    try_fault,
    try_without_fault,
    under_fault,
)

CLEAN = Verdict(VerdictStatus.PASSED, (), (), (), {})
BASELINE = Attempt(clients=CLEAN, traffic=Traffic(sends=3), send_requests=3)
SILENT = Attempt(clients=replace(CLEAN, doubts=(Finding("no-client", 1, "no client"),)))
DESK = Party(Role.SENDER, "desk", "orders")
HIT = Activity(incidents=(Incident(DESK, Effect.HIT, "busy"), Incident(DESK, Effect.HIT, "kill")))
GOOD = replace(BASELINE, hits={"busy": 1, "kill": 1}, activity=HIT)
BAD = replace(GOOD, failed_tests={"T.a": ""})
MISSED = replace(GOOD, hits={"busy": 0})
VIOLATION = replace(GOOD, clients=replace(CLEAN, violations=(Finding("duplicate-client-id", 1, "same id"),)))


def run(faults: str, *attempts: Attempt | Exception) -> TrialResults:
    """Run trials, and check that they make exactly these attempts."""
    execute = Mock(side_effect=attempts)

    def make_attempt(trial: Trial, _planned: PlannedFault | None) -> None:
        trial.attempts.append(execute())

    results = TrialResults()
    try_without_fault(results, make_attempt)
    for choice in parse_faults(faults, UnderTest.SERVICE):
        try_fault(results, choice, make_attempt)
    assert execute.call_count == len(attempts)
    return results


@pytest.mark.parametrize(
    ("attempts", "status"),
    [
        ([GOOD], "PASSED"),
        ([BAD, BAD], "FAILED"),
        ([BAD, GOOD], "INCONCLUSIVE"),
        ([VIOLATION], "FAILED"),
        ([replace(BAD, hits={"busy": 0})], "INCONCLUSIVE"),
        ([BrokerExitedError("n0 exited")], "INCONCLUSIVE"),
    ],
)
def test_only_a_failed_test_gets_a_second_attempt(attempts: list[Attempt], status: str) -> None:
    assert assess(run("busy,kill", BASELINE, *attempts, GOOD)).status == status


@pytest.mark.parametrize(("attempts", "status"), [([BAD, BAD], "FAILED"), ([SILENT], "INCONCLUSIVE")])
def test_no_fault_is_tried_without_a_good_baseline(attempts: list[Attempt], status: str) -> None:
    results = run("busy", *attempts)
    assert (assess(results).status, list(results.left_out)) == (status, ["busy"])


def test_all_has_the_faults_that_fit_and_a_named_fault_is_always_tried() -> None:
    tried = ["redeliver", "deliver-concurrently", "lost-commit"]
    results = run("all,lost-commit", Attempt(clients=CLEAN, traffic=Traffic(deliveries=1)), GOOD, GOOD, GOOD)
    assert [trial.name for trial in results.trials[1:]] == tried
    assert results.left_out["busy"] == "it needs a send"


def test_the_sends_of_a_test_carry_only_faults_that_reach_a_consumer() -> None:
    baseline = Trial((), [Attempt(clients=CLEAN, traffic=Traffic(deliveries=4), test_sends=4)])
    choices = {choice.name: choice for choice in parse_faults("all", UnderTest.SERVICE)}
    assert plan_fault(choices["duplicate-send"], baseline).fault == DuplicateSend()
    assert plan_fault(choices["kill"], baseline).nth == 3
    with pytest.raises(LeftOutError):
        plan_fault(choices["busy"], baseline)


@pytest.mark.parametrize(("batch_size", "nth"), [(1, 51), (10, 6), (100, 1)])
def test_a_cluster_fault_begins_in_the_middle_of_100_sends_to_one_queue(batch_size: int, nth: int) -> None:
    history = History()
    for number in range(100):
        history.add_client_event(
            ClientEvent(number // batch_size, EventKind.SEND, topic="orders", queue=0, offset=number)
        )
    baseline = Trial((), [Observation(history).attempt()])
    assert plan_fault(FaultChoice.parse("kill"), baseline) == PlannedFault(Kill(), nth, 10)
    assert plan_fault(FaultChoice.parse("kill:nth=2:hold_s=3"), baseline) == PlannedFault(Kill(), 2, 3)


@pytest.mark.parametrize(("is_optional", "error"), [(True, LeftOutError), (False, NotSupportedError)])
def test_an_impossible_fault_is_left_out_only_if_all_chose_it(is_optional: bool, error: type[Exception]) -> None:
    planned = PlannedFault(Mock(unsupported_reason=lambda _cluster: "read-only"), is_optional=is_optional)
    sandbox = Mock(history=History(), test_sends=0)
    with pytest.raises(error, match="read-only") as raised, under_fault(sandbox, planned):
        pass
    assert raised.type is error


def test_an_attempt_counts_only_its_own_test_sends() -> None:
    sandbox = Mock(history=History(), test_sends=5)
    with under_fault(sandbox, None) as observation:
        sandbox.test_sends += 2
    assert observation.attempt().test_sends == 2


def test_an_interrupted_attempt_names_the_fault_that_it_waits_for(caplog: pytest.LogCaptureFixture) -> None:
    send_arrived = threading.Event()
    send_arrived.set()
    sandbox = MagicMock(history=History(), test_sends=0)
    sandbox.interceptor.holding_send.return_value = nullcontext(send_arrived)
    fault = Mock(kind="rolling-restart", unsupported_reason=lambda _: "", min_duration_s=lambda _: 0)
    with pytest.raises(KeyboardInterrupt), under_fault(sandbox, PlannedFault(fault)):
        raise KeyboardInterrupt
    assert "waiting until the fault rolling-restart has finished" in caplog.text

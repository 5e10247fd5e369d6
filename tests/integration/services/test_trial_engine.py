"""The trial engine: the choice of runs, spared clients, and the timing of faults."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import MagicMock, Mock

import pytest
from trial_records import CLEAN, USUAL, attempt, deliver, refuse, send

from rmqkit.drills.checks import Finding
from rmqkit.errors import BrokerExitedError, NotSupportedError
from rmqkit.faults import Kill
from rmqkit.faults.registry import FaultChoice, UnderTest, parse_faults
from rmqkit.history import ClientEvent, History
from rmqkit.history.history import EventKind
from rmqkit.history.traffic import Traffic
from rmqkit.services.judgement import assess
from rmqkit.services.message_faults import NoOffset
from rmqkit.services.planning import Clients, PlannedFault, rounds_of
from rmqkit.services.results import Attempt, Trial, TrialResults
from rmqkit.services.trials import Engine, LeftOutError, Observation, under_faults

ALL = parse_faults("all", UnderTest.SERVICE)
TRAFFIC = Traffic(sends=3, deliveries=3)
BASELINE = attempt(USUAL, traffic=TRAFFIC)
SILENT = Attempt(clients=replace(CLEAN, doubts=(Finding("no-client", 1, "no client"),)))
GOOD = attempt(refuse() + send(fault="kill"), hits={"kill": 1} | {choice.name: 1 for choice in ALL})
BAD = replace(GOOD, failed_tests={"T.a": ""})
VIOLATION = replace(GOOD, clients=replace(CLEAN, violations=(Finding("duplicate-client-id", 1, "same id"),)))
OTHER_ROUNDS = [GOOD] * 4


def run(faults: str, *attempts: Attempt | Exception) -> TrialResults:
    """Run trials, and check that they make exactly these attempts."""
    execute = Mock(side_effect=attempts)

    def make_attempt(trial: Trial, _faults: Sequence[PlannedFault]) -> None:
        trial.attempts.append(execute())

    engine = Engine(TrialResults(), make_attempt, ["test-*"])
    engine.try_without_fault()
    for each in rounds_of(parse_faults(faults, UnderTest.SERVICE)):
        engine.try_round(each.choices)
    engine.try_control()
    assert execute.call_count == len(attempts)
    return engine.results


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


@pytest.mark.parametrize(
    ("control", "status"), [(BAD, "INCONCLUSIVE"), (BASELINE, "FAILED"), (BrokerExitedError("n0 exited"), "FAILED")]
)
def test_a_control_run_tells_leftover_data_from_a_mistake(control: Attempt | Exception, status: str) -> None:
    assessment = assess(run("busy,redeliver", BASELINE, *[BAD] * 4, control))
    assert assessment.status == status
    assert ("leave data behind" in assessment.findings[0].advice) is (control is BAD)


def test_a_rule_that_is_broken_without_a_fault_hides_no_other_mistake() -> None:
    both = replace(BAD, clients=VIOLATION.clients)
    findings = assess(run("busy", replace(BASELINE, clients=VIOLATION.clients), both, both)).findings
    assert [list(finding.faults) for finding in findings] == [[], ["busy"]]


def test_all_takes_six_runs_and_accounts_for_each_fault() -> None:
    results = run("all", BASELINE, GOOD, *OTHER_ROUNDS)
    tried = [fault.name for trial in results.trials for fault in trial.faults]
    assert sorted([*tried, *results.left_out]) == sorted(choice.name for choice in ALL)
    assert results.left_out["duplicate-send"] == "covered by other faults"
    assert results.left_out["lost-commit"] == "it needs a committed transaction"
    assert any("all,kill" in note for note in assess(results).notes)


def test_a_named_fault_runs_alone_even_if_it_is_covered_or_does_not_fit() -> None:
    results = run("all,duplicate-send,lost-commit", BASELINE, *[GOOD] * 7)
    assert [trial.name for trial in results.trials[-2:]] == ["duplicate-send", "lost-commit"]


def test_an_impossible_fault_covers_nothing() -> None:
    impossible = LeftOutError("access control", fault="duplicate-send-new-id")
    results = run("all", BASELINE, impossible, GOOD, *OTHER_ROUNDS)
    assert results.trials[1].name == "slow-ack,redeliver,deliver-concurrently,duplicate-send"
    assert "duplicate-send" not in results.left_out


TWO_BAD = replace(GOOD, failed_tests={"T.a": "", "T.b": ""})
EACH = ["slow-ack", "redeliver", "deliver-concurrently", "duplicate-send-new-id"]


@pytest.mark.parametrize(
    ("attempts", "alone", "status"),
    [
        pytest.param([BAD, GOOD, BAD], EACH[:2], "FAILED", id="one cause"),
        pytest.param([replace(BAD, hits={"redeliver": 1}), BAD], ["redeliver"], "FAILED", id="one has hit"),
        pytest.param([TWO_BAD, GOOD, BAD, TWO_BAD], EACH[:3], "FAILED", id="two causes"),
        pytest.param([BAD, *[GOOD] * 4, BAD], EACH, "FAILED", id="only together"),
        pytest.param([BAD, *[GOOD] * 5], EACH, "INCONCLUSIVE", id="flaky"),
    ],
)
def test_faults_run_alone_until_a_failure_comes_again(attempts: list[Attempt], alone: list[str], status: str) -> None:
    results = run("all", BASELINE, *attempts, *OTHER_ROUNDS)
    assert [trial.name for trial in results.trials[2:-4]] == alone
    assert assess(results).status == status


def test_one_more_run_reaches_the_senders_behind_one_that_gives_up() -> None:
    failed = attempt(refuse(), failed={"T.a": "no order"})
    run("busy", BASELINE, failed, failed)

    chain = attempt(USUAL + send("billing", "invoices"))
    follow_up = run("busy", chain, failed, failed, GOOD).trials[-1]
    planned = Clients(chain, ()).plan(FaultChoice.parse("busy"), follow_up.spared)
    assert planned.spares("desk", "orders")
    assert not planned.spares("billing", "invoices")


@pytest.mark.parametrize(
    ("groups", "patterns", "of_tests"),
    [
        ("desk test-producer price-feeder", (), ""),
        ("test-desk upstream-1 feed-3fa9c1d2", ("upstream-?", "feed-*"), "upstream-1 feed-*"),
        ("shop-desk shop-10001", ("shop-10001",), "shop-*"),
    ],
)
def test_only_named_groups_belong_to_the_tests(groups: str, patterns: tuple[str, ...], of_tests: str) -> None:
    baseline = attempt([event for group in groups.split() for event in send(group)])
    assert Clients(baseline, patterns).test_groups == set(of_tests.split())


@pytest.mark.parametrize(
    ("fault", "group", "topic", "is_spared"),
    [
        ("busy", "test-feed", "orders", True),
        ("kill", "test-feed", "orders", True),
        ("busy:producer_group=test-feed", "test-feed", "orders", False),
        ("busy", "billing", "invoices", False),
        ("duplicate-send", "test-feed", "orders", False),
        ("duplicate-send", "billing", "invoices", True),
        ("redeliver", "billing", "orders", False),
        ("redeliver", "probe", "invoices", True),
    ],
)
def test_faults_test_the_service_and_not_its_tests(fault: str, group: str, topic: str, is_spared: bool) -> None:
    baseline = attempt(send("test-feed") + deliver() + send("billing", "invoices") + deliver("probe", "invoices"))
    assert Clients(baseline, ["test-*", "probe"]).plan(FaultChoice.parse(fault)).spares(group, topic) is is_spared


@pytest.mark.parametrize(
    "baseline",
    [
        attempt(send("test-feed") + deliver(), traffic=TRAFFIC),
        attempt(deliver(), traffic=Traffic(deliveries=4, test_sends=4)),
    ],
)
def test_a_service_that_only_consumes_needs_two_rounds(baseline: Attempt) -> None:
    results = run("all", baseline, GOOD, GOOD)
    assert "duplicate-send-new-id" in results.trials[1].name
    assert "busy" in results.left_out


def test_a_producer_of_the_tests_with_another_name_gets_a_hint() -> None:
    lost = attempt(refuse(), failed={"T.a": "no charge"})
    assert any("test-group" in note for note in assess(run("busy", BASELINE, lost, lost)).notes)


def test_a_copy_with_a_new_id_counts_although_its_keys_have_the_old_one() -> None:
    first = send(fault="duplicate-send-new-id") + deliver()
    events = [replace(each, message_id="A" * 32, keys="A" * 32) for each in first]
    events.append(replace(events[-1], message_id="A" * 16 + "B" * 16))
    assert assess(run("duplicate-send-new-id", BASELINE, attempt(events))).status == "PASSED"


def test_an_outage_that_outlasts_the_producer_of_the_tests_blames_nobody() -> None:
    lost = attempt(refuse("test-feed", fault="kill"), failed={"T.a": "no charge"})
    assert assess(run("kill", attempt(send("test-feed") + deliver()), lost)).status == "INCONCLUSIVE"


def test_all_lets_no_consumer_skip_the_backlog_of_a_real_cluster() -> None:
    cluster = MagicMock(is_disposable=False, unsupported_reason=lambda *_: "")
    sandbox = MagicMock(cluster=cluster, history=History())
    with pytest.raises(LeftOutError), under_faults(sandbox, [PlannedFault(NoOffset(), is_optional=True)]):
        pass
    with under_faults(sandbox, [PlannedFault(NoOffset())]):
        sandbox.inject.assert_called_once()


@pytest.mark.parametrize(("batch_size", "nth"), [(1, 51), (10, 6), (100, 1)])
def test_a_cluster_fault_begins_in_the_middle_of_100_sends_to_one_queue(batch_size: int, nth: int) -> None:
    history = History()
    for number in range(100):
        history.add_client_event(
            ClientEvent(number // batch_size, EventKind.SEND, topic="orders", queue=0, offset=number)
        )
    clients = Clients(Observation(history).attempt(), ())
    assert clients.plan(FaultChoice.parse("kill")) == PlannedFault(Kill(), nth, 10)
    assert clients.plan(FaultChoice.parse("kill:nth=2:hold_s=3")) == PlannedFault(Kill(), 2, 3)


@pytest.mark.parametrize(("is_optional", "error"), [(True, LeftOutError), (False, NotSupportedError)])
def test_an_impossible_fault_is_left_out_only_if_all_chose_it(is_optional: bool, error: type[Exception]) -> None:
    planned = PlannedFault(Mock(unsupported_reason=lambda _cluster: "read-only"), is_optional=is_optional)
    sandbox = Mock(history=History())
    with pytest.raises(error, match="read-only") as raised, under_faults(sandbox, [planned]):
        pass
    assert raised.type is error


def test_the_sends_of_the_tests_alone_are_no_traffic_of_a_service() -> None:
    history = History()
    history.add_client_event(ClientEvent(0, EventKind.SEND, client_group="rmqkit_test", topic="orders"))
    alone = Observation(history).attempt()
    assert alone.traffic == Traffic(test_sends=1)
    assert [doubt.kind for doubt in alone.doubts] == ["no-client"]


def test_an_interrupted_attempt_names_the_fault_that_it_waits_for(caplog: pytest.LogCaptureFixture) -> None:
    send_arrived = threading.Event()
    send_arrived.set()
    sandbox = MagicMock(history=History())
    sandbox.interceptor.holding_send.return_value = nullcontext(send_arrived)
    fault = Mock(kind="rolling-restart", unsupported_reason=lambda _: "", min_duration_s=lambda _: 0)
    with pytest.raises(KeyboardInterrupt), under_faults(sandbox, [PlannedFault(fault)]):
        raise KeyboardInterrupt
    assert "waiting until the fault rolling-restart has finished" in caplog.text


def test_the_name_of_a_round_repeats_only_that_round() -> None:
    for each in rounds_of(parse_faults("all", UnderTest.SERVICE)):
        assert rounds_of(parse_faults(each.name, UnderTest.SERVICE)) == [each]

"""What the results of trials say about a service."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from trial_records import (
    CLEAN,
    REFUSED,
    USUAL,
    Events,
    attempt,
    deliver,
    event,
    history_of,
    refuse,
    results_of,
    send,
    trial,
)

from rmqkit.drills.checks import Finding, activity_of, judge_clients, stable_name, traces
from rmqkit.history import ClientEvent, EventKind
from rmqkit.report.assessment import render_markdown, terminal_lines
from rmqkit.report.trials import result_json
from rmqkit.services.accepted import accept_findings, read_accepted
from rmqkit.services.judgement import assess
from rmqkit.services.results import Attempt, Trial, TrialResults, combine

COPIED = send() + deliver(fault="redeliver")
TWICE = {"T.a": "expected: <1> but was: <2>"}
GOOD = attempt(COPIED)
BAD = attempt(COPIED, failed=TWICE)
MISSED = attempt(USUAL)
VIOLATION = replace(GOOD, clients=replace(CLEAN, violations=(Finding("duplicate-client-id", 1, "same id"),)))
REJECTED = replace(CLEAN, doubts=(Finding("connection-rejected", 1, "TLS"),))
RETRIED = trial("busy", attempt(REFUSED + USUAL))


def text_of(results: TrialResults) -> str:
    return "\n".join(terminal_lines(assess(results), width=None))


def column(results: TrialResults, name: str) -> dict[str, str]:
    return {row.party.group: row.cells[name].outcome for row in assess(results).rows if name in row.cells}


def outcomes(results: TrialResults) -> list[str]:
    return [finding.outcome for finding in assess(results).findings]


@pytest.mark.parametrize(
    ("attempts", "fields", "status", "cell"),
    [
        ([GOOD], {}, "PASSED", "survived"),
        ([BAD, BAD], {}, "FAILED", "FAILED"),
        ([BAD, attempt(COPIED, failed={"T.b": ""})], {}, "FAILED", "FAILED"),
        ([BAD, GOOD], {}, "INCONCLUSIVE", "FLAKY"),
        ([replace(GOOD, exit_code=2)] * 2, {}, "FAILED", "FAILED"),
        ([VIOLATION], {}, "FAILED", "FAILED"),
        ([BAD], {"accepted": {"T.a"}}, "PASSED", "accepted"),
        ([replace(BAD, timed_out=True)] * 2, {"accepted": {"T.a"}}, "FAILED", "FAILED"),
        ([replace(BAD, exit_code=1, problems=["a crash"])] * 2, {"accepted": {"T.a"}}, "FAILED", "FAILED"),
        ([replace(BAD, exit_code=1, was_aborted=True)], {"accepted": {"T.a"}}, "INCONCLUSIVE", "accepted"),
        ([BAD], {"error": "a broker exited"}, "INCONCLUSIVE", "not tested"),
        ([replace(BAD, clients=REJECTED)], {}, "INCONCLUSIVE", "not tested"),
        ([MISSED], {}, "INCONCLUSIVE", "not tested"),
        ([MISSED], {"is_optional": True}, "PASSED", "not tested"),
        ([attempt(USUAL, failed=TWICE)], {"is_optional": True}, "INCONCLUSIVE", "not tested"),
        ([replace(GOOD, unread_reports=["cut"])], {}, "INCONCLUSIVE", "not tested"),
        ([GOOD], {"error": "interrupted"}, "INCONCLUSIVE", "not tested"),
        ([], {"is_optional": True}, "INCONCLUSIVE", "not tested"),
    ],
)
def test_the_verdict(attempts: list[Attempt], fields: dict[str, Any], status: str, cell: str) -> None:
    accepted = {"redeliver": fields.get("accepted", set())}
    results = results_of(RETRIED, trial("redeliver", *attempts, **fields), accepted=accepted)
    assert (assess(results).status, column(results, "duplicate")) == (status, {"billing": cell})


@pytest.mark.parametrize(
    ("first", "second", "status"),
    [
        ([MISSED], [GOOD], "PASSED"),
        ([MISSED], [MISSED], "INCONCLUSIVE"),
        ([GOOD], [BAD], "FAILED"),
        ([GOOD], [BAD, GOOD], "INCONCLUSIVE"),
        ([GOOD], [], "INCONCLUSIVE"),
    ],
)
def test_separate_tests_get_one_verdict(first: list[Attempt], second: list[Attempt], status: str) -> None:
    tests = [TrialResults(trials=[Trial((), [attempt([], clients=judge_clients(history_of([])))], scope="silent")])]
    for scope, attempts in {"first": first, "second": second}.items():
        tests.append(
            TrialResults(trials=[Trial((), [MISSED], scope=scope), trial("redeliver", *attempts, scope=scope)])
        )
    assert assess(combine(tests)).status == status


def test_no_fault_is_blamed_for_a_test_that_also_failed_without_one() -> None:
    baseline = Trial((), [attempt(USUAL, failed=TWICE), MISSED])
    results = TrialResults(trials=[baseline, trial("redeliver", BAD, BAD)])
    assert (assess(results).status, column(results, "duplicate")) == ("INCONCLUSIVE", {"billing": "FLAKY"})


@pytest.mark.parametrize(
    ("fields", "status", "cell"),
    [
        ({"tests_run": 1}, "INCONCLUSIVE", "not tested"),
        ({"tests_run": 2}, "PASSED", "survived"),
        ({"tests_run": 2, "test_times": {"T.a": (0, 9)}}, "PASSED", "not tested"),
    ],
)
def test_a_test_that_always_fails_proves_nothing(fields: dict[str, Any], status: str, cell: str) -> None:
    events = COPIED + USUAL * 5 + deliver("mailer", fault="redeliver")
    baseline = Trial((), [attempt(USUAL, failed=TWICE, **fields)], accepted={"T.a"})
    copied = trial("redeliver", attempt(events, failed=TWICE, **fields), accepted={"T.a"})
    results = TrialResults(trials=[baseline, copied])
    assert (assess(results).status, column(results, "duplicate")["billing"]) == (status, cell)


# ---- losses


def test_a_loss_that_no_test_noticed_is_named_and_can_be_accepted(tmp_path: Path) -> None:
    def lost(topic: str, **fields: Any) -> TrialResults:
        trials = [trial(fault, attempt(refuse("pay", topic, fault=fault))) for fault in ("busy", "replica-timeout")]
        return results_of(*trials, usual=send("pay", topic), **fields)

    results = lost("paid-3fa9c1d2")
    assert (assess(results).status, outcomes(results)) == ("INCONCLUSIVE", ["LOST"])
    for part in ("pay → paid-* failed to send 1 message, and no test noticed", "order-1", "outbox", "another body"):
        assert part in text_of(results)
    accept_findings(results, tmp_path / "accepted")
    accepted = read_accepted(tmp_path / "accepted", missing_ok=False)
    assert assess(results).status == assess(lost("paid-77b01e5c", accepted=accepted)).status == "PASSED"
    assert outcomes(lost("refunded", accepted=accepted)) == ["LOST"]


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        (REFUSED + send(message_id="new"), []),
        (refuse("desk", "orders", "at 1700000001", keys="k") + send(body="at 1700000002", keys="k"), []),
        (REFUSED + send(body="order-2") + send(body="order-3"), ["LOST"]),  # as many as in the baseline
        (REFUSED + send(body="order-2"), ["LOST"]),
        (refuse(keys="a") + send(keys="b"), ["LOST"]),
        (refuse("desk", "orders", "created", keys="k") + send(body="paid", keys="k"), ["LOST"]),
        (refuse(is_oneway=True), ["LOST"]),
        (refuse(tags="created") + send(tags="paid"), ["LOST"]),
        (refuse(keys="k", checksum=1) + send(keys="k", checksum=2), ["LOST"]),  # long bodies with the same beginning
    ],
)
def test_a_retry_is_told_from_the_next_message(events: Events, expected: list[str]) -> None:
    assert outcomes(results_of(trial("busy", attempt(events)), usual=send() + send(body="order-2"))) == expected


def test_a_lost_message_is_named_by_its_business_key() -> None:
    lost = refuse(message_id="7F01", keys="7F01 payment-3")
    assert "never stored (busy): payment-3 (desk → orders)\n" in text_of(results_of(trial("busy", attempt(lost))))


def test_messages_that_got_no_route_are_lost_and_no_problem_of_the_setup() -> None:
    events = [ClientEvent(0, EventKind.HIT, topic="orders", fault="no-route")]
    results = results_of(trial("no-route", attempt(events, clients=judge_clients(history_of(events)))))
    assert (outcomes(results), column(results, "refusal")) == (["LOST"], {"desk": "LOST"})


def test_an_outage_tests_only_the_senders_that_meet_it() -> None:
    history = history_of(send("early", "mails") + send(code=1, offset=-1))
    history.add_fault_event("kill", "injected", target="n0", at_ns=1)
    results = results_of(trial("kill", attempt([], hits={"kill": 1}, activity=activity_of(history))))
    assert column(results, "outage") == {"desk": "LOST", "early": "not tested", "billing": "not tested"}


def test_a_dead_letter_counts_unless_it_is_read_or_accepted() -> None:
    letter = [event(EventKind.DEAD_LETTER, "billing", "%RETRY%billing")]
    dead = trial("redeliver", attempt(COPIED + letter))
    assert "billing ← orders left 1 message in the dead-letter topic" in text_of(results_of(dead))
    assert outcomes(results_of(usual=USUAL + letter)) == ["LOST"]
    assert outcomes(results_of(usual=USUAL + letter + deliver("probe", "%DLQ%billing"))) == []
    accepted = {"none": {"(dead-letter billing orders)"}}
    assert outcomes(results_of(dead, usual=USUAL + letter, accepted=accepted)) == []
    assert outcomes(results_of(dead, accepted=accepted)) == ["LOST"]


def test_a_loss_in_the_baseline_excuses_no_other_message() -> None:
    baseline = [*USUAL, event(EventKind.DEAD_LETTER, "billing", body="poison")]
    dead = trial("redeliver", attempt([*COPIED, event(EventKind.DEAD_LETTER, "billing")]))
    assert outcomes(results_of(dead, usual=baseline, accepted={"none": {"(dead-letter billing orders)"}})) == ["LOST"]


def test_the_loss_of_a_failed_test_is_accepted_separately(tmp_path: Path) -> None:
    lost = attempt(REFUSED, failed=TWICE)
    assert outcomes(results_of(trial("busy", lost), accepted={"busy": {"T.a"}})) == ["LOST"]
    assert outcomes(results_of(trial("busy", lost, accepted={"T.a", "(never-stored)"}))) == []
    results = results_of(trial("busy", lost))
    accept_findings(results, tmp_path / "accepted")
    assert read_accepted(tmp_path / "accepted", missing_ok=False) == {"busy": {"T.a", "(never-stored desk orders)"}}
    assert assess(results).status == "PASSED"


def test_an_accepted_test_does_not_hide_the_loss_of_another_sender() -> None:
    lost = attempt(REFUSED + refuse("mailer", "mails", "mail-1"), failed={"T.a": "order-1 is missing"})
    results = results_of(trial("busy", lost), accepted={"busy": {"T.a"}})
    assert column(results, "refusal") == {"desk": "LOST", "mailer": "LOST"}


# ---- what was not tested


def test_a_copy_that_nobody_receives_tests_nothing() -> None:
    idle = [event(EventKind.SUBSCRIBE, "cancel", topics="late unpaid")]
    results = results_of(trial("duplicate-send", attempt(send(fault="duplicate-send"))), usual=send() + idle)
    assert text_of(results).startswith("INCONCLUSIVE: duplicate-send tested nothing")
    assert all(part in text_of(results) for part in ("cancel ← late", "cancel ← unpaid", "but got no message"))


def test_no_offset_needs_a_backlog() -> None:
    hit = [ClientEvent(0, EventKind.HIT, client_group="billing", topic="orders", queue=0, fault="no-offset")]
    assert assess(results_of(trial("no-offset", attempt(hit + USUAL), is_optional=True))).status == "INCONCLUSIVE"
    assert assess(results_of(trial("no-offset", attempt(send() + hit + deliver())))).status == "PASSED"
    skipped = attempt([*send(), *hit, event(EventKind.START, "billing", queue=0, offset=1)])
    assert column(results_of(trial("no-offset", skipped)), "backlog") == {"billing": "not tested"}
    assert assess(results_of(trial("no-offset", skipped))).status == "INCONCLUSIVE"


def test_the_notes_of_a_fault_that_passes_are_shown() -> None:
    events = [*send(fault="flush-timeout", code=10), event(EventKind.CHECK_BACK, "desk")]
    clients = replace(CLEAN, notes=(Finding("skipped-backlog", 1, "skipped"),))
    text = text_of(results_of(trial("flush-timeout", attempt(events, clients=clients))))
    assert all(part in text for part in ("PASSED", "under flush-timeout: skipped", "without SEND_OK", "only in memory"))


def test_a_fault_of_a_test_that_hit_nothing_is_named_with_its_topic() -> None:
    history = history_of(USUAL)
    history.add_fault_event("redeliver", "no-effect", target="ordres")
    assert "redeliver on ordres" in text_of(
        results_of(trial("redeliver", replace(GOOD, clients=judge_clients(history))))
    )


def test_a_service_that_does_not_start_gets_its_cause_and_no_advice_for_other_tools() -> None:
    message = f"Failed to load {'context ' * 99} Caused by: no bean Caused by: no database"
    silent = attempt([], clients=judge_clients(history_of([])))
    results = TrialResults(command="mvn test", trials=[Trial((), [silent])])
    assert "without a mock" in text_of(results)
    assert not any(tool in text_of(results) for tool in ("Gradle", "pytest"))
    results.trials[0].attempts = [replace(silent, failed_tests={f"T.{number}": message for number in range(12)})]
    assert text_of(results).count("Caused by: no database") == 1
    assert "fix the failure first" in text_of(results)


# ---- findings


@pytest.mark.parametrize(("events", "cell"), [(REFUSED, "review"), (REFUSED + USUAL, "FAILED")])
def test_a_failure_may_be_correct_only_if_a_sender_gave_up(events: Events, cell: str) -> None:
    results = results_of(trial("busy", attempt(events, failed=TWICE)))
    assert (outcomes(results), column(results, "refusal")) == (["FAILED"], {"desk": cell})
    assert ("may be correct" in text_of(results)) is (cell == "review")


def test_a_finding_is_a_test_with_its_faults_and_messages() -> None:
    results = results_of(
        trial("redeliver", attempt(COPIED, failed=TWICE | {"T.b": "twice"}, traces=traces(history_of(COPIED)))),
        trial("duplicate-send", attempt(send(fault="duplicate-send") + deliver() * 2, failed=TWICE)),
    )
    first, second = json.loads(json.dumps(result_json(results, assess(results))))["findings"]
    assert (first["failures"], first["faults"]) == (["T.a"], ["redeliver", "duplicate-send"])
    assert (second["failures"], second["faults"]) == (["T.b"], ["redeliver"])
    assert "messages hit (redeliver): order-1 (billing ← orders)" in first["evidence"]
    assert first["trace"]["body"] == "order-1"
    for text in (text_of(results), render_markdown(assess(results))):
        assert (text.count("idempotent"), text.count("rmqkit run --faults")) == (1, 2)


@pytest.mark.parametrize(
    ("times", "cells", "named"),
    [
        ({}, {"billing": "reached", "mailer": "reached"}, []),
        ({"T.a": (90, 99)}, {"billing": "reached", "mailer": "reached"}, []),
        ({"T.a": (0, 3)}, {"billing": "FAILED", "mailer": "survived"}, ["billing"]),
    ],
)
def test_a_handler_is_named_only_if_no_other_was_hit(
    times: dict[str, Any], cells: dict[str, str], named: list[str]
) -> None:
    events = COPIED + deliver("mailer", "mails", "mail-7", fault="redeliver")
    results = results_of(trial("redeliver", attempt(events, failed={"T.a": "mail-7"}, test_times=times)))
    (finding,) = assess(results).findings
    assert (column(results, "duplicate"), [party.group for party in finding.parties]) == (cells, named)


@pytest.mark.parametrize(
    ("later", "outcome", "faults"),
    [
        ([trial("redeliver", BAD)], "FAILED", ["redeliver"]),
        ([RETRIED], "FAILED", ["redeliver"]),
        ([RETRIED, trial("redeliver", GOOD)], "FLAKY", ["busy", "redeliver"]),
    ],
)
def test_later_trials_separate_the_faults_of_one_run(later: list[Trial], outcome: str, faults: list[str]) -> None:
    (finding,) = assess(results_of(trial("busy,redeliver", attempt(REFUSED + COPIED, failed=TWICE)), *later)).findings
    assert (finding.outcome, finding.faults) == (outcome, faults)


def test_flaky_tests_and_leftover_data_are_not_accepted(tmp_path: Path) -> None:
    flaky = TrialResults(trials=[Trial((), [attempt(USUAL, failed=TWICE), MISSED])])
    for results in (flaky, results_of(trial("redeliver", BAD, BAD), control_failures={"T.a"})):
        accept_findings(results, tmp_path / "accepted")
        assert not results.accepted


def test_faults_that_tested_nothing_share_a_note_and_are_explained_in_the_table() -> None:
    idle = trial(
        "lost-commit,lost-rollback", replace(MISSED, hits={"lost-commit": 5, "lost-rollback": 0}), is_optional=True
    )
    text = text_of(results_of(RETRIED, idle, left_out={"a": "x", "b": "y", "c": "x"}))
    assert "hits: busy 1\ntested nothing: lost-commit, lost-rollback\nleft out: a, c (x); b (y)" in text
    assert "; lost-rollback needs " in text


def test_an_accepted_failure_is_stale_only_if_its_fault_was_tried_to_the_end() -> None:
    trials = trial("redeliver", BAD), trial("kill", MISSED), trial("busy", attempt(REFUSED, timed_out=True))
    accepted = {fault: {"T.a", "T.b"} for fault in ("redeliver", "kill", "busy", "pause")}
    stale = [note for note in assess(results_of(*trials, accepted=accepted)).notes if note.startswith("accepted")]
    assert stale == ["accepted, but did not fail; remove the line if it is fixed: redeliver T.b"]


@pytest.mark.parametrize("part", ["1735473600123", "3fa9c1d2", "123e4567-e89b-12d3-a456-426614174000", "k3x9zq1m"])
def test_random_parts_of_names_are_masked(part: str) -> None:
    assert stable_name(f"b2b-facade-v2_{part}") == "b2b-facade-v2_*"


def test_a_large_table_fits_80_columns() -> None:
    names = [(f"inventory-reservation-group-{number}", "order-status-changed") for number in range(25)]
    events = [each for group, topic in names for each in deliver(group, topic, fault="redeliver")]
    others = [trial(fault, MISSED, is_optional=True) for fault in ("no-offset", "refuse-send-back", "kill")]
    lines = terminal_lines(assess(results_of(trial("redeliver", attempt(events)), *others)), width=80)
    heading = next(line for line in lines if line.startswith("Handler"))
    assert max(map(len, lines)) <= 80
    assert [line.index("survived") for line in lines if "survived" in line] == [heading.index("duplicate")] * 25

"""The verdict, the findings and the table of an audit."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from rmqkit.drills.checks import Party, Role, VerdictStatus
from rmqkit.services.assessment import Cell, Outcome
from rmqkit.services.audit.judgement import CHECK_STATUS, assess
from rmqkit.services.audit.results import Result, gap

BILLING = Party(Role.HANDLER, "billing", "orders")
MAILER = gap("no-effect", "it changed nothing", "Name its database.", party=Party(Role.HANDLER, "mailer", "orders"))


def billing(experiment: str, outcome: Outcome, **fields: Any) -> Result:
    fields = {"column": experiment, "text": f"fails {experiment}"} | fields
    return Result(experiment=experiment, party=BILLING, outcome=outcome, **fields)


def test_one_mistake_is_one_finding_for_each_tag() -> None:
    results = [
        billing("deliver-concurrently", Outcome.FAILED),
        billing("redeliver", Outcome.FAILED),
        billing("redeliver", Outcome.FAILED, subject="refund"),
        MAILER,
    ]
    assessment = assess(results, repeat=lambda party, experiment: f"{party.group} {experiment}")
    assert assessment.status is VerdictStatus.FAILED
    assert assessment.reason == "2 findings, 1 gap; 1 of 2 senders and handlers were tested"
    first = assessment.findings[0]
    assert (first.title, first.faults, first.repeat) == (
        "billing fails deliver-concurrently",
        ["deliver-concurrently", "redeliver"],
        "billing deliver-concurrently",
    )
    assert assessment.rows[1].cells["deliver-concurrently"] == Cell(Outcome.NOT_TESTED, "it changed nothing")
    assert assessment.findings[-1].title == "mailer ← orders: it changed nothing"


def test_one_faulty_line_is_one_finding() -> None:
    def sighting(group: str, advice: str, outcome: Outcome = Outcome.FAILED, *, caller: str = "") -> Result:
        source = [f"sends to {group} at Publisher.java:54, from {caller or group}.java:9"]
        return replace(billing("busy", outcome, advice=advice, source=source), party=replace(BILLING, group=group))

    results = [
        sighting("mail", f"{CHECK_STATUS} If a job does it, accept this finding.", Outcome.REVIEW),
        sighting("billing", CHECK_STATUS),
        sighting("stock", "Use an outbox.", caller="Shop"),
        sighting("points", "Use an outbox.", caller="Shop"),
        sighting("refunds", "Use an outbox."),
    ]
    findings = [(each.outcome, [party.group for party in each.parties]) for each in assess(results).findings]
    assert findings == [("FAILED", ["billing", "mail"]), ("FAILED", ["refunds"]), ("FAILED", ["stock", "points"])]


def test_only_a_finished_audit_passes_and_then_says_what_that_covers() -> None:
    results = [billing("redeliver", Outcome.SURVIVED)]
    assert assess(results).notes[-1].startswith("PASSED covers only these experiments on this traffic")
    assert "PASSED" not in str(assess(results, unfinished="interrupted"))


def test_an_audit_that_tested_nothing_does_not_pass() -> None:
    assert assess([]).status is VerdictStatus.INCONCLUSIVE
    assert assess([MAILER], accepted={"no-effect": {"mailer orders (not tested)"}}).status is VerdictStatus.INCONCLUSIVE


def test_a_review_is_inconclusive_until_it_is_accepted() -> None:
    review = [billing("redeliver", Outcome.REVIEW)]
    assert assess(review, accepted={"deliver-concurrently": {"billing orders"}}).status is VerdictStatus.INCONCLUSIVE
    assessment = assess(review, accepted={"redeliver": {"billing orders"}})
    assert assessment.status is VerdictStatus.PASSED
    assert assessment.rows[0].cells == {"redeliver": Cell(Outcome.ACCEPTED)}


def test_a_race_that_did_not_happen_is_a_gap_although_another_survived() -> None:
    results = [
        billing("batch", Outcome.SURVIVED, column="race"),
        billing("overtake", Outcome.NOT_TESTED, column="race"),
    ]
    assessment = assess(results)
    assert assessment.status is VerdictStatus.INCONCLUSIVE
    assert assessment.rows[0].cells == {"race": Cell(Outcome.NOT_TESTED, "fails overtake")}


def test_an_accepted_gap_covers_no_finding_and_no_other_tag() -> None:
    def status(outcome: Outcome, tag: str) -> VerdictStatus:
        results = [billing("redeliver", Outcome.SURVIVED), billing("crash", outcome, subject=tag)]
        return assess(results, accepted={"crash": {"billing orders pay (not tested)"}}).status

    assert status(Outcome.NOT_TESTED, "pay") is VerdictStatus.PASSED
    assert status(Outcome.NOT_TESTED, "refund") is VerdictStatus.INCONCLUSIVE
    assert status(Outcome.FAILED, "pay") is VerdictStatus.FAILED


def test_an_accepted_failure_covers_no_gap() -> None:
    results = [billing("redeliver", Outcome.SURVIVED), billing("crash", Outcome.NOT_TESTED)]
    assert assess(results, accepted={"crash": {"billing orders"}}).status is VerdictStatus.INCONCLUSIVE


def test_what_was_ignored_is_named() -> None:
    assessment = assess([billing("redeliver", Outcome.SURVIVED, ignored={"a.at": "times", "b.at": "times"})])
    assert "ignored (times): a.at, b.at" in assessment.notes


def test_another_kind_of_message_or_another_fix_is_another_finding() -> None:
    def findings(**other: Any) -> int:
        results = [billing("busy", Outcome.FAILED, **fields) for fields in ({}, other)]
        return len(assess(results).findings)

    assert findings(kind_number=1) == findings(advice="Check the status.") == 2
    assert findings(trigger="the next order", hint="Declare it.") == 1

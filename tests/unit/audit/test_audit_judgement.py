"""The verdict, the findings and the table of an audit."""

from __future__ import annotations

from typing import Any

from rmqkit.audit.judgement import assess
from rmqkit.audit.results import Examination, Mistake, Result
from rmqkit.checks import Party, Role, VerdictStatus
from rmqkit.services.assessment import Cell, Outcome

BILLING = Party(Role.HANDLER, "billing", "orders")
MAILER = Examination(Party(Role.HANDLER, "mailer", "orders"), untested="it changed nothing")


def billing(experiment: str, outcome: Outcome, **fields: Any) -> Examination:
    result = Result(experiment=experiment, column=experiment, outcome=outcome, text=f"fails {experiment}", **fields)
    return Examination(BILLING, [result])


def test_one_mistake_is_one_finding_with_its_worst_result() -> None:
    examinations = [
        billing("redeliver", Outcome.REVIEW, mistake=Mistake.DOUBLED),
        billing("deliver-concurrently", Outcome.FAILED, mistake=Mistake.DOUBLED),
        billing("crash", Outcome.FAILED, mistake=Mistake.LOST),
        MAILER,
    ]
    assessment = assess(examinations, repeat=lambda party, experiment: f"{party.group} {experiment}")
    assert assessment.status is VerdictStatus.FAILED
    assert assessment.reason == "2 findings; 1 of 2 senders and handlers were tested"
    first = assessment.findings[0]
    assert (first.title, first.faults, first.repeat) == (
        "billing fails deliver-concurrently",
        ["deliver-concurrently", "redeliver"],
        "billing deliver-concurrently",
    )
    assert assessment.rows[1].cells["deliver-concurrently"] == Cell(Outcome.NOT_TESTED, "it changed nothing")
    assert "not tested: mailer ← orders: it changed nothing" in assessment.notes


def test_an_audit_that_tested_nothing_does_not_pass() -> None:
    assert assess([]).status is VerdictStatus.INCONCLUSIVE
    assert assess([MAILER, billing("deliver-concurrently", Outcome.NOT_TESTED)]).status is VerdictStatus.INCONCLUSIVE


def test_a_review_is_inconclusive_until_it_is_accepted() -> None:
    review = [billing("redeliver", Outcome.REVIEW)]
    assert assess(review, accepted={"deliver-concurrently": {"billing orders"}}).status is VerdictStatus.INCONCLUSIVE
    assessment = assess(review, accepted={"redeliver": {"billing orders"}})
    assert assessment.status is VerdictStatus.PASSED
    assert assessment.rows[0].cells == {"redeliver": Cell(Outcome.ACCEPTED)}


def test_a_cell_that_survived_does_not_hide_an_experiment_that_missed() -> None:
    missed = Result(
        experiment="overtake", column="deliver-concurrently", outcome=Outcome.NOT_TESTED, text="it sent nothing"
    )
    assessment = assess([billing("deliver-concurrently", Outcome.SURVIVED), Examination(BILLING, [missed])])
    assert assessment.notes == ["not fully tested with overtake: billing ← orders: it sent nothing"]


def test_what_was_ignored_is_named() -> None:
    assessment = assess([billing("redeliver", Outcome.SURVIVED, ignored={"a.at": "times", "b.at": "times"})])
    assert assessment.notes[0] == "ignored (times): a.at, b.at"

"""Which recorded steps are tested, and which are gaps."""

from __future__ import annotations

import json
from typing import Any

import pytest

from rmqkit.services.audit.coverage import Coverage
from rmqkit.services.audit.edits import Effect
from rmqkit.services.audit.roles import Roles
from rmqkit.services.audit.state import Change, State
from rmqkit.services.audit.steps import DeliveryStep
from rmqkit.services.interceptor.gate import Handler, Message

CHARGE = Change("account", (1,), {"id": 1, "balance": 100}, {"id": 1, "balance": 90})
REFUND = Change("account", (1,), CHARGE.after, CHARGE.before)
NEW_ROW = Change("letters", (1,), None, {"id": 1})


def delivery(*changes: Change, failed: bool = False, is_delayed: bool = False, **body: Any) -> DeliveryStep:
    message = Message("orders", json.dumps(body).encode(), is_delayed=is_delayed)
    effect = Effect(changes, 0, 0)
    return DeliveryStep(
        before=State(), effect=effect, handler=Handler("wallet", "orders"), message=message, failed=failed
    )


CASES = {
    "other id": ([delivery(CHARGE, order=1001), delivery(CHARGE, order=1002)], 1, set()),
    "other word": ([delivery(CHARGE, type="pay"), delivery(CHARGE, type="fine")], 2, set()),
    "other direction": ([delivery(CHARGE), delivery(REFUND)], 2, set()),
    "too many": ([delivery(CHARGE, type=letter) for letter in "abcdefghijklm"], 12, {"too-many"}),
    "duplicate": ([delivery(CHARGE), delivery()], 1, set()),
    "branch without effect": ([delivery(CHARGE), delivery(type="mail")], 1, {"no-effect"}),
    "succeeds later": ([delivery(failed=True), delivery(CHARGE)], 1, set()),
    "stores a message": ([delivery(Change("letters", (1,), None, {"id": 1, "text": '{"a": 1}'}))], 1, {"no-send"}),
    "always fails": ([delivery(failed=True)], 0, {"none"}),
    "waits for its deadline": ([delivery(failed=True, is_delayed=True)], 0, {"too-early"}),
    "only notes a timeout": ([delivery(NEW_ROW, is_delayed=True)], 1, {"too-early"}),
}


@pytest.mark.parametrize(("steps", "tested", "reported"), CASES.values(), ids=CASES)
def test_each_branch_is_tested_or_reported(steps: list[DeliveryStep], tested: int, reported: set[str]) -> None:
    coverage = Coverage(steps, Roles())
    assert sum(not step.is_lookalike for step in coverage.chosen) == tested
    assert {result.experiment for result in coverage.results} == reported


def test_a_declared_outbox_does_not_excuse_a_message_that_is_never_sent() -> None:
    (result,) = Coverage([delivery(CHARGE, NEW_ROW)], Roles(outbox=("letters",))).results
    assert result.text == "it wrote to letters, but no message followed"


def test_a_branch_that_only_a_number_chooses_gets_duplicates() -> None:
    steps = [delivery(CHARGE, type=number) for number in range(20)]
    assert Coverage(steps, Roles()).chosen == steps

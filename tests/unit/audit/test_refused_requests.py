"""A request that lost a race may do nothing, but only if its answer says so."""

import json

import pytest

from rmqkit.audit.edits import Effect
from rmqkit.audit.experiments.pairs import is_unusual
from rmqkit.audit.requests import Answer
from rmqkit.audit.state import Change

USUAL = {"jieguo": 1, "balance": 105, "at": "2026-03-01 10:00:00", "number": "P20260301100000"}
DEPOSIT = Effect(
    [Change("account", (7,), {"id": 7, "balance": 100, "rev": 0}, {"id": 7, "balance": 105, "rev": 1})], 0, 0
)


@pytest.mark.parametrize(
    ("status", "fields", "is_refused"),
    [
        (409, {}, True),
        (200, {"jieguo": 0}, True),
        (200, {"balance": 107, "at": "2026-03-01 10:00:03", "number": "P20260301100003"}, False),
    ],
)
def test_a_time_or_a_balance_is_no_refusal(status: int, fields: dict[str, object], *, is_refused: bool) -> None:
    answer = Answer(status, body=json.dumps(USUAL | fields).encode())
    assert is_unusual(answer, [Answer(200, body=json.dumps(USUAL).encode())], DEPOSIT) is is_refused

"""Every rule is a valid query, and every finding that needs action comes with advice."""

from __future__ import annotations

import pytest
from model_runs import Run, plain_run

from rmqkit.checks import judge
from rmqkit.checks.rules import NOTE, RULES, Rule
from rmqkit.checks.verdict import ADVICE


@pytest.mark.parametrize("rule", [pytest.param(rule, id=f"{n}-{rule.kind}") for n, rule in enumerate(RULES)])
def test_every_rule_has_a_definition_and_advice(rule: Rule) -> None:
    assert rule.sql.strip().startswith("-- ")
    assert rule.severity is NOTE or rule.kind in ADVICE


@pytest.mark.parametrize("run", [Run(), plain_run(before=1, replicas=("n0",))])
def test_advice_is_shown_beside_every_doubt(run: Run) -> None:
    verdict = judge(run.history())
    assert verdict.doubts
    lines = str(verdict).splitlines()
    for doubt in verdict.doubts:
        assert lines[lines.index(f"  ? {doubt.text}") + 1] == f"      → {ADVICE[doubt.kind]}"

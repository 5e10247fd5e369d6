"""The verdicts of saved histories must never change. See tests/histories/README.md.

The plain Python reference must agree.
"""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import pytest
from reference import assert_matches_reference

from rmqkit.drills.checks import Thresholds, Verdict, judge
from rmqkit.errors import UsageError
from rmqkit.history import load_history

FOLDER = Path(__file__).parents[3] / "histories"
ENOUGH = Thresholds(min_acked_before=5, min_acked_after=5, min_replicas=3)
LITTLE = {
    "passed-trimmed-on-one-replica": replace(ENOUGH, min_acked_before=2),
    "passed-recorded-4.5.1-retention-and-redelivery": replace(ENOUGH, min_acked_before=0),
}
"""Of these a replica deleted so much itself that they pass only where less is asked for."""

BEYOND = re.compile("trimmed|retention|delayed|transaction-unresolved|transaction-pending|rolled-back|offset-moved")
"""The reference knows no retention, delays, transactions, or committed offsets."""


def judged(path: Path, thresholds: Thresholds = ENOUGH) -> Verdict:
    history = load_history(path)
    verdict = judge(history, thresholds)
    if not BEYOND.search(path.name):
        assert_matches_reference(verdict, history)
    return verdict


def saved(verdict: str) -> list[object]:
    return [pytest.param(path, id=path.stem) for path in sorted(FOLDER.glob(f"{verdict}-*.jsonl"))]


@pytest.mark.parametrize("path", saved("passed"))
def test_a_good_history_passes(path: Path) -> None:
    verdict = judged(path, LITTLE.get(path.stem, ENOUGH))
    assert str(verdict.status) == "PASSED", verdict


@pytest.mark.parametrize("name", LITTLE)
def test_with_most_messages_deleted_the_run_is_inconclusive(name: str) -> None:
    verdict = judge(load_history(FOLDER / f"{name}.jsonl"), ENOUGH)
    assert str(verdict.status) == "INCONCLUSIVE", verdict
    assert {doubt.kind for doubt in verdict.doubts} == {"too-much-trimmed"}


@pytest.mark.parametrize("path", saved("failed"))
def test_a_bad_history_fails_for_the_reason_in_its_name(path: Path) -> None:
    verdict = judged(path)
    assert str(verdict.status) == "FAILED", verdict
    (kind,) = {finding.kind for finding in verdict.violations}
    assert path.stem.removeprefix("failed-").startswith(kind)


@pytest.mark.parametrize("path", saved("inconclusive"))
def test_an_inconclusive_history_has_the_reason_in_its_name(path: Path) -> None:
    verdict = judged(path)
    assert str(verdict.status) == "INCONCLUSIVE", verdict
    assert any(path.stem.removeprefix("inconclusive-").startswith(doubt.kind) for doubt in verdict.doubts), verdict


@pytest.mark.parametrize("path", saved("unreadable"))
def test_an_unreadable_file_is_refused_with_its_line_or_its_format(path: Path) -> None:
    with pytest.raises(UsageError, match="uses format 99" if "format" in path.stem else r"line \d+"):
        load_history(path)


def test_there_are_saved_histories_of_every_kind() -> None:
    """If the folder were moved, the tests above would have no cases and still pass."""
    assert {path.stem.partition("-")[0] for path in FOLDER.glob("*.jsonl")} == {
        "passed",
        "failed",
        "inconclusive",
        "unreadable",
    }

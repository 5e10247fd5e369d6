"""Tests of the tables, the page and the folder of a matrix."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from matrix_runs import CUT_NEW, CUT_OLD, KILL_NEW, KILL_OLD, run, sample_matrix
from report_runs import empty_history, fault, send

from rmqkit.checks import Thresholds, judge
from rmqkit.errors import UsageError
from rmqkit.history import Outcome, load_history
from rmqkit.report.matrix import draw, format_durations, impact_table, page, remarks, throughput_table
from rmqkit.runs import matrix as matrix_folder
from rmqkit.runs.matrix import IMPOSSIBLE, Matrix
from rmqkit.runs.metrics import compute_metrics

HISTORIES = Path(__file__).parents[2] / "histories"


def row(matrix: Matrix, place: int) -> dict[str, str]:
    found = impact_table(matrix)
    return dict(zip(found.columns, found.rows[place], strict=True))


# ---- one run -----------------------------------------------------------------------------------------------------


def test_a_recorded_leader_kill_has_outage_phases_and_recovery() -> None:
    history = load_history(HISTORIES / "passed-drill-4.5.1-leader-killed.jsonl")
    found = compute_metrics(history, judge(history, Thresholds(min_acked_before=5)))
    assert (found.outage_s, found.other_outages_s, found.recovery_s) == (6.106, (), 10.655)
    assert found.phases == {"elected": 5.488, "serving": 5.628, "registered": 5.563, "first-ack": 5.64}
    assert (found.acknowledged, found.refused, found.unknown, found.lost, found.duplicated) == (77, 28, 2, 0, 0)


def test_a_second_outage_is_reported_separately() -> None:
    """A peer that comes back may claim to be the master (#1464), long after the switch."""
    history = empty_history()
    for number in range(300):
        away = 10.0 <= number / 10 < 16.0 or 20.0 <= number / 10 < 23.0
        history.add_send(send(number, Outcome.REFUSED if away else Outcome.ACKNOWLEDGED, start_s=number / 10))
    fault(history, 10.0)
    found = compute_metrics(history, judge(history))
    assert (found.outage_s, found.other_outages_s) == (6.1, (2.902,))


@pytest.mark.parametrize(
    ("name", "lost", "duplicated"),
    [("failed-acknowledged-lost-whole-tail", 5, 0), ("failed-duplicated-once-sent", 0, 1)],
)
def test_losses_and_duplicates_are_counted_once(name: str, lost: int, duplicated: int) -> None:
    history = load_history(HISTORIES / f"{name}.jsonl")
    found = compute_metrics(history, judge(history))
    assert (found.lost, found.duplicated) == (lost, duplicated)


# ---- several runs ------------------------------------------------------------------------------------------------


def test_several_runs_are_summarised_by_median_and_range() -> None:
    assert format_durations([None, 3.0, 1.0, 2.0]) == "2.00 s (1.00–3.00)"
    assert format_durations([None]) == "–"
    assert row(sample_matrix(), 0) == {
        "fault": "leader-kill",
        "version": "4.5.1",
        "backend": "docker",
        "verdict": "2 PASSED, 1 FAILED",
        "without service": "7.00 s (6.00–9.00)",
        "again later": "–",
        "lost": "3",
        "duplicated": "0",
        "all back after": "4.00 s (2.00–6.00)",
    }
    found = throughput_table(sample_matrix())
    assert found is not None
    assert list(found.rows) == [["4.5.1 docker", "2,000", "1,000–3,000", "3"]]


def test_the_page_compares_all_cells() -> None:
    """The page has outages, phases, lost and duplicated messages, recovery times and throughput."""
    slow = replace(run(KILL_NEW, 1, 5.0), sends_per_s=None)
    text = page(replace(sample_matrix(), runs=(*sample_matrix().runs[:3], slow)), plots=["outage", "phases", "speed"])
    for line in (
        "| leader-kill | 4.5.1 | docker | 2 PASSED, 1 FAILED | 7.00 s (6.00–9.00) | – | 3 | 0 | 4.00 s (2.00–6.00) |",
        "| leader-kill | 4.9.8 | docker | 4.00 s | 4.50 s | – | 4.80 s | 5.00 s | 21.0 ms |",
        "| 4.5.1 docker | 2,000 | 1,000–3,000 | 3 |",
        "| 4.9.8 docker | – | – | 0 |",
        "![At full speed](plots/speed.png)",
    ):
        assert line in text.splitlines()


def test_an_inconclusive_run_does_not_claim_zero_losses() -> None:
    unsure = replace(run(KILL_OLD, 1, 6.0), status="INCONCLUSIVE", exit_code=3)
    assert row(replace(sample_matrix(), runs=(unsure,)), 0)["lost"] == "–"


def test_failed_and_skipped_cells_show_their_reason() -> None:
    matrix = sample_matrix()
    assert [row(matrix, place)["verdict"] for place in (1, 2, 3)] == ["ERROR", "NOT POSSIBLE", "not run"]
    assert list(remarks(matrix)) == [
        "leader-kill 4.5.1 docker, run 2 of 3: FAILED: 3 acknowledged messages are missing",
        "leader-kill 4.9.8 docker: ERROR: no leader within 90 s",
        "leader-kill 4.9.8 docker: 2 of 3 runs have not been done",
        "partition 4.5.1 process: NOT POSSIBLE: isolate needs a network of its own",
        "partition 4.9.8 docker: not run yet",
    ]
    for remark in remarks(matrix):
        assert remark in page(matrix, plots=[]).replace("\\_", "_")


@pytest.mark.parametrize(("load", "expected"), [(3.0, 0), (90.0, 1), (None, 0)])
def test_results_of_a_busy_machine_are_marked(load: float | None, expected: int) -> None:
    matrix = replace(sample_matrix(), runs=(replace(run(KILL_OLD, 1, 6.0), load=load),))
    assert sum("times are upper bounds" in remark for remark in remarks(matrix)) == expected


@pytest.mark.parametrize(
    ("kept", "code"),
    [
        (lambda _: True, 1),
        (lambda run: run.status != "FAILED", 5),
        (lambda run: run.status == "PASSED", 0),
        (lambda run: run.status in ("PASSED", IMPOSSIBLE), 0),
        (lambda run: run.status == IMPOSSIBLE, 3),
        (lambda _: False, 3),
    ],
    ids=["failed", "error", "passed", "passed, or not possible", "nothing possible", "nothing"],
)
def test_the_exit_code_follows_the_worst_run(kept: Callable[..., bool], code: int) -> None:
    matrix = sample_matrix()
    assert replace(matrix, runs=tuple(filter(kept, matrix.runs))).exit_code(matrix.cells) == code


def test_only_runs_with_errors_are_repeated() -> None:
    left = list(sample_matrix().missing())
    assert [pending for pending in left if pending[0] == KILL_NEW] == [(KILL_NEW, 1), (KILL_NEW, 2), (KILL_NEW, 3)]
    assert not [pending for pending in left if pending[0] in (KILL_OLD, CUT_OLD)]
    again = sample_matrix().with_run(run(KILL_NEW, 1, 5.0))
    assert [run.status for run in again.of(KILL_NEW)] == ["PASSED"]


# ---- the folder --------------------------------------------------------------------------------------------------


def test_the_folder_contains_matrix_page_and_plots(tmp_path: Path) -> None:
    matrix = sample_matrix()
    matrix_folder.save(matrix, tmp_path)
    text = draw(matrix, tmp_path).read_text(encoding="utf-8")
    assert matrix_folder.open_matrix(tmp_path, replace(matrix, runs=())) == matrix
    drawn = sorted(path.name for path in (tmp_path / "plots").iterdir())
    assert drawn == sorted(f"{name}.{kind}" for name in ("outage", "phases", "speed") for kind in ("png", "svg"))
    assert [text.count(f"(plots/{name}.png)") for name in ("outage", "phases", "speed")] == [1, 1, 1]
    assert "--faults leader-kill,partition --backend docker,process --repeat 3 --mode dledger --timing stock\n" in text
    for shown in ("not run", "not possible", "failed before a verdict"):
        assert shown in (tmp_path / "plots" / "outage.svg").read_text(encoding="utf-8")
    assert {path.name for path in tmp_path.iterdir()} == {"matrix.json", "README.md", "plots"}


def test_a_matrix_can_be_extended(tmp_path: Path) -> None:
    matrix_folder.save(replace(sample_matrix(), cells=(KILL_OLD, KILL_NEW)), tmp_path)
    found = matrix_folder.open_matrix(tmp_path, replace(sample_matrix(), cells=(CUT_NEW, KILL_OLD), repeat=5, runs=()))
    assert found.cells == (KILL_OLD, KILL_NEW, CUT_NEW)
    assert (found.repeat, found.runs) == (5, sample_matrix().runs)


def test_runs_of_other_options_are_not_compared(tmp_path: Path) -> None:
    matrix_folder.save(matrix := sample_matrix(), tmp_path)
    with pytest.raises(UsageError, match="no limit for --max-outage, not --max-outage 15; --hold 20, not --hold 5"):
        matrix_folder.open_matrix(tmp_path, replace(matrix, plan=replace(matrix.plan, max_outage_s=15.0), hold_s=5.0))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{", "damaged"),
        ("[]", "format None"),
        ('{"format": 99}', "format 99"),
        ('{"format": 1, "cells": []}', "damaged"),
        (json.dumps({**sample_matrix().as_dict(), "runs": [{"status": "GREAT", "metrics": None}]}), "damaged"),
    ],
)
def test_an_invalid_matrix_file_is_refused(tmp_path: Path, text: str, expected: str) -> None:
    (tmp_path / "matrix.json").write_text(text, encoding="utf-8")
    with pytest.raises(UsageError, match=expected):
        matrix_folder.open_matrix(tmp_path, sample_matrix())


def test_a_folder_with_other_files_is_refused(tmp_path: Path) -> None:
    (tmp_path / "thesis.txt").write_text("mine", encoding="utf-8")
    with pytest.raises(UsageError, match="not empty"):
        matrix_folder.open_matrix(tmp_path, sample_matrix())


def test_artifacts_are_never_overwritten_and_ignored_by_git(tmp_path: Path) -> None:
    strange = replace(KILL_OLD, version="feature/x y")
    first = matrix_folder.artifacts_folder(tmp_path, strange, 1)
    assert first == tmp_path / "artifacts" / "feature_x_y-docker-dledger-leader-kill-1"
    (first / "history").mkdir(parents=True)
    assert matrix_folder.artifacts_folder(tmp_path, strange, 1).name == f"{first.name}-2"
    assert (tmp_path / "artifacts" / ".gitignore").read_text(encoding="utf-8") == "*\n"

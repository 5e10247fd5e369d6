"""Tests of ``rmqkit report``."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from rmqkit.cli.output import EXIT_FAILED
from rmqkit.drills.artifacts.locate import LocationReport, ReplicaView, classify
from rmqkit.drills.artifacts.saved_runs import write_artifacts
from rmqkit.drills.checks import Thresholds, Verdict, judge
from rmqkit.history import History, load_history
from rmqkit.resources import install_extra_command

RunRmqkit = Callable[..., tuple[int, str, str]]

SAVED = Path(__file__).parents[2] / "histories"
ENOUGH = Thresholds(min_acked_before=5, min_acked_after=5, min_replicas=3)


@pytest.fixture(autouse=True)
def without_matplotlib(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "matplotlib", None)


@cache
def judged(saved: str, thresholds: Thresholds) -> tuple[History, Verdict]:
    history = load_history(SAVED / f"{saved}.jsonl")
    return history, judge(history, thresholds)


def artifacts(folder: Path, saved: str, *, thresholds: Thresholds = ENOUGH, **summary: Any) -> Path:
    history, verdict = judged(saved, thresholds)
    write_artifacts(
        folder,
        history=history,
        verdict=verdict,
        summary={"format": 1, "command": "drill", **summary},
        thresholds=thresholds,
        title="A title",
        command=["rmqkit", "drill"],
    )
    return folder


def test_details_and_json_have_the_whole_verdict(tmp_path: Path, run_rmqkit: RunRmqkit) -> None:
    saved = "failed-acknowledged-lost-whole-tail"
    folder, (_, verdict) = artifacts(tmp_path / "run", saved), judged(saved, ENOUGH)
    assert str(verdict) not in run_rmqkit("report", folder)[1]
    assert str(verdict) in run_rmqkit("report", "--verbose", folder)[1]
    answer = json.loads(run_rmqkit("report", folder, "--json")[1])
    assert answer["verdict"] == json.loads(json.dumps(verdict.as_dict()))
    assert answer["recorded_verdict"] == str(verdict.status)


def test_the_locations_of_lost_messages_are_shown(tmp_path: Path, run_rmqkit: RunRmqkit) -> None:
    """The drill recorded the locations, and its cluster is gone."""
    view = ReplicaView("n0", served=False)
    places = LocationReport((classify("b5", [view]),), left_out=4)
    folder = artifacts(tmp_path / "run", "failed-acknowledged-lost-whole-tail", lost=places.as_dict())
    code, out, _ = run_rmqkit("report", "-v", folder)
    assert code == EXIT_FAILED
    assert out.endswith(f"\n\n{places}\n")


def test_the_verdict_needs_no_matplotlib(tmp_path: Path, run_rmqkit: RunRmqkit) -> None:
    code, out, err = run_rmqkit("report", artifacts(tmp_path, "failed-acknowledged-lost-whole-tail"))
    assert (code, out.partition(":")[0]) == (EXIT_FAILED, "FAILED")
    assert "needs matplotlib" in err
    assert install_extra_command("report") in err


def test_details_name_a_client_without_a_name_and_count_in_the_singular(run_rmqkit: RunRmqkit) -> None:
    out = run_rmqkit("report", "-v", SAVED / "passed-unknown-recovered.jsonl")[1]
    assert "the client: last acknowledgement" in out
    assert "(1 send refused" in out

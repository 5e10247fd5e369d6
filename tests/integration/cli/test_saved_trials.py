"""The commands for saved runs on the folder of ``rmqkit run``."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from rmqkit.drills.checks import Verdict, VerdictStatus
from rmqkit.faults.fault import Category
from rmqkit.history import History, save_history
from rmqkit.report.trials import save_results
from rmqkit.services.judgement import assess
from rmqkit.services.results import Attempt, Trial, TrialResults, TriedFault

RunRmqkit = Callable[..., tuple[int, str, str]]
HOSTILE = "<script>\nPASSED: x"


@pytest.fixture(autouse=True)
def saved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("attempts/none").mkdir(parents=True)
    save_history(History(), Path("attempts/none/history"))
    clean = Verdict(VerdictStatus.PASSED, (), (), (), {})
    failed = Attempt(clients=clean, hits={"busy": 1}, failed_tests={HOSTILE: ""}, tail=[HOSTILE])
    busy = TriedFault("busy", "busy", Category.REFUSAL, HOSTILE, HOSTILE, is_optional=True)
    trials = [Trial((), [Attempt(clients=clean)]), Trial((busy,), [failed], repeat=HOSTILE)]
    results = TrialResults(trials=trials, build=HOSTILE)
    save_results(results, assess(results), Path("attempts"), preferred=Path("out"), argv=["rmqkit"])


def test_the_verdict_is_read_back(run_rmqkit: RunRmqkit) -> None:
    code, out, _ = run_rmqkit("report", "out")
    assert (code, out.splitlines()[0]) == (1, "FAILED: 1 finding")
    assert "\nPASSED" not in out


def test_report_gives_the_saved_json(run_rmqkit: RunRmqkit) -> None:
    out = run_rmqkit("report", "out", "--json")[1]
    assert json.loads(out) == json.loads(Path("out/verdict.json").read_text())


def test_report_draws_the_page_without_matplotlib(run_rmqkit: RunRmqkit, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("matplotlib", "numpy", "rmqkit.report.page"):
        monkeypatch.setitem(sys.modules, name, None)
    run_rmqkit("report", "out")
    page = Path("out/index.html").read_text()
    assert "fails under busy" in page
    assert "<script>" not in page


def test_a_changed_result_is_refused(run_rmqkit: RunRmqkit) -> None:
    summary = Path("out/summary.json")
    summary.write_text(summary.read_text().replace("busy", "kill"))
    code, _, err = run_rmqkit("report", "out")
    assert (code, "SHA256SUMS" in err) == (2, True)


@pytest.mark.parametrize("command", ["report out/none/history", "report out/none"])
def test_an_attempt_is_referred_to_the_whole_result(run_rmqkit: RunRmqkit, command: str) -> None:
    code, _, err = run_rmqkit(*command.split())
    assert code == 2
    assert "is a result of `rmqkit run`" in " ".join(err.split())

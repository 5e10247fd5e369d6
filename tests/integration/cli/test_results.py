"""The exit codes of the verdicts, and what ``--report`` saves, also for runs that fail or are interrupted."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from fake_runs import FAILED, INCONCLUSIVE, PASSED, FakeRuns, raising

from rmqkit.cli.output import EXIT_CLUSTER, EXIT_INTERRUPTED, EXIT_MACHINE, EXIT_OK
from rmqkit.cluster.cluster import Cluster
from rmqkit.drills.artifacts.locate import LocationReport, ReplicaView, SendInfo, classify
from rmqkit.drills.artifacts.run_folder import load
from rmqkit.drills.artifacts.saved_runs import recheck_run, write_artifacts
from rmqkit.errors import ClusterError, EngineError
from rmqkit.history import History

RunRmqkit = Callable[..., tuple[int, str, str]]
SUMMARY = {"format": 1, "command": "drill"}


@pytest.mark.parametrize(("status", "code"), [(PASSED, 0), (FAILED, 1), (INCONCLUSIVE, 3)])
def test_the_exit_code_is_that_of_the_verdict(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, status: str, code: int
) -> None:
    def check(*argv: str | Path) -> None:
        ended, out, _ = run_rmqkit(*argv)
        shown = json.loads(out)["verdict"]["status"] if "--json" in argv else out.partition(": ")[0]
        assert (ended, shown) == (code, status), argv

    folder = tmp_path / "run"
    fake.verdict_of, fake.full_history = lambda _run: status, True
    check("drill", "--report", folder)
    fake.full_history = False
    for argv in (["drill", "--json"], ["chaos"], ["report", folder], ["report", folder, "--json"]):
        check(*argv)


def test_the_page_of_a_run_without_a_verdict_is_drawn(fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path) -> None:
    write_artifacts(tmp_path, history=History(), summary=SUMMARY)
    page = tmp_path / "index.html"
    assert run_rmqkit("report", tmp_path) == (EXIT_OK, "measured, without a verdict\n", f"report: {page}\n")
    assert page.exists()
    assert json.loads(run_rmqkit("report", tmp_path, "--json")[1])["verdict"] is None


def test_a_drill_that_cannot_be_reported_does_not_begin(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    code, _, err = run_rmqkit("drill", "--report", tmp_path / "new")
    assert (code, fake.started) == (EXIT_MACHINE, [])
    assert "a report needs matplotlib" in err
    assert not (tmp_path / "new").exists()


def test_a_drill_that_fails_halfway_is_reported_with_its_error(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path
) -> None:
    fake.verdict_of = raising(ClusterError("n1 exited by itself"))
    assert run_rmqkit("drill", "--report", tmp_path)[0] == EXIT_CLUSTER
    saved = load(tmp_path)
    assert saved.notes == ["The drill did not finish: n1 exited by itself"]
    assert (saved.summary["ended_by"], saved.recorded) == ("ClusterError", INCONCLUSIVE)
    assert saved.about_cluster("name") == "run-1"
    assert (tmp_path / "index.html").exists()


def test_an_interrupted_run_is_saved_as_incomplete(fake: FakeRuns, run_rmqkit: RunRmqkit, runs: Path) -> None:
    fake.verdict_of = raising(KeyboardInterrupt())
    assert run_rmqkit("chaos")[0] == EXIT_INTERRUPTED
    (folder,) = runs.iterdir()
    found = recheck_run(folder)
    assert found.verdict.doubts[0].kind == "incomplete"
    assert found.saved.notes == ["The chaos did not finish: interrupted"]
    assert (folder / "status.jsonl").read_text()


def test_missing_artifacts_are_mentioned_in_the_notes(fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path) -> None:
    fake.engine.logs = fake.engine.log_files = raising(EngineError("the engine is gone"))
    assert run_rmqkit("drill", "--report", tmp_path)[0] == EXIT_OK
    assert load(tmp_path).notes[:2] == [
        "The console of n0 could not be read: the engine is gone",
        "The log files of n0 could not be read: the engine is gone",
    ]


def test_no_artifacts_are_lost_if_the_folder_was_taken_meanwhile(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path
) -> None:
    fake.on_start = lambda _spec: write_artifacts(tmp_path / "new", history=History(), summary=SUMMARY)
    err = run_rmqkit("drill", "--report", tmp_path / "new")[2]
    assert [load(tmp_path / name).history.send_count for name in ("new", "new-2")] == [0, 1]
    assert f"report: {tmp_path / 'new-2' / 'index.html'}" in err


def test_an_unwritable_report_does_not_hide_another_error(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, runs: Path
) -> None:
    fake.on_start = lambda _spec: (tmp_path / "wanted").touch()
    fake.verdict_of = raising(ClusterError("n1 exited by itself"))
    code, _, err = run_rmqkit("drill", "--report", tmp_path / "wanted" / "report")
    assert (code, err.splitlines()[-1]) == (EXIT_CLUSTER, "rmqkit: n1 exited by itself")
    (kept,) = runs.iterdir()
    assert load(kept).summary["ended_by"] == "ClusterError"


def test_no_artifacts_are_lost_if_the_page_cannot_be_drawn(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rmqkit.report.page.render_files", raising(ZeroDivisionError("a bug in a figure")))
    code, _, err = run_rmqkit("drill", "--report", tmp_path)
    assert (code, load(tmp_path).recorded) == (EXIT_OK, PASSED)
    assert f"a bug in a figure\nthe data is in {tmp_path}" in err


def test_a_drill_that_lost_messages_saves_their_locations(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path
) -> None:
    extent = "entries 0 to 1 of term 1"
    views = [ReplicaView(f"n{number}", served=False, found_by_key=False, extent=extent) for number in range(3)]
    fake.locations = LocationReport((classify("r-7", views, send=SendInfo("acknowledged", "T", 0, 7, "a:1")),))
    fake.verdict_of = lambda _run: FAILED
    out = run_rmqkit("drill", "--report", tmp_path, "--json")[1]
    summary = load(tmp_path).summary
    assert summary["lost"] == json.loads(out)["lost"]
    assert summary["notes"] == ["Lost: 1 data loss"]


def test_a_run_is_complete_and_printed_even_if_its_cluster_does_not_go_down(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    @contextmanager
    def start_cluster(**options: Any) -> Iterator[Cluster]:
        with fake.start_cluster(**options) as cluster:
            yield cluster
        raise ClusterError("it would not go down")

    monkeypatch.setattr("rmqkit.drills.runs.start.start_cluster", start_cluster)
    code, out, _ = run_rmqkit("drill", "--report", tmp_path)
    assert (code, out.partition(":")[0]) == (EXIT_CLUSTER, PASSED)
    saved = load(tmp_path)
    assert (saved.history.incomplete, saved.notes) == ("", ["The drill did not finish: it would not go down"])

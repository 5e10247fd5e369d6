"""Tests of ``rmqkit report`` and ``--report``, also for runs that fail or are interrupted."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rmqkit import cli
from rmqkit.artifacts.locate import LocationReport, ReplicaView, SendInfo, classify
from rmqkit.artifacts.saved_runs import recheck_run
from rmqkit.checks import Thresholds, judge
from rmqkit.cli.output import EXIT_MACHINE
from rmqkit.cli.results import RunRecorder
from rmqkit.cluster.peers import Peer
from rmqkit.errors import ClusterError, EngineError
from rmqkit.faults import Injection, Kill, Schedule, Step
from rmqkit.history import History, Outcome, ReadRecord, SendRecord, export_jsonl
from rmqkit.report import load_report, page, write_report
from rmqkit.runs.execution import RunResult
from rmqkit.transport.connect import NO_SECURITY

SUMMARY = {"format": 1, "command": "drill"}


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip drawing, which is slow and has its own tests."""
    healthy = SimpleNamespace(as_dict=lambda: {"healthy": True})
    monkeypatch.setattr("rmqkit.artifacts.collect.fetch_status", lambda *_, **__: healthy)
    monkeypatch.setattr(page, "render_files", lambda *_: {"index.html": b"a page", "plots/latency.svg": b"<svg/>"})


def history(sends: int = 3) -> History:
    made = History()
    made.add_run_prefix("r-")
    for number in range(sends):
        start = made.start_ns + number * 1_000_000
        made.add_send(SendRecord(f"r-{number}", "T", start, start + 1000, Outcome.ACKNOWLEDGED, 0, number, "a:1", ""))
    return made


@pytest.mark.parametrize(
    ("thresholds", "code", "expected"), [(None, 0, "measured, without a verdict"), (Thresholds(), 3, "INCONCLUSIVE: ")]
)
def test_the_exit_code_follows_the_verdict(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], thresholds: Thresholds | None, code: int, expected: str
) -> None:
    write_report(tmp_path, history=history(), summary=SUMMARY, thresholds=thresholds, title="A title")
    assert cli.main(["report", str(tmp_path)]) == code
    assert expected in capsys.readouterr().out
    (tmp_path / "index.html").unlink()
    assert cli.main(["report", str(tmp_path), "--json"]) == code
    answer = json.loads(capsys.readouterr().out)
    assert Path(answer["page"]) == tmp_path / "index.html"
    assert (tmp_path / "index.html").exists()


def test_a_drill_that_cannot_be_reported_does_not_begin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    monkeypatch.setenv("DOCKER_HOST", "unix:///nonexistent/rmqkit-test.sock")
    assert cli.main(["drill", "--report", str(tmp_path / "new")]) == EXIT_MACHINE
    assert "pip install 'rmqkit[report]'" in capsys.readouterr().err
    assert not (tmp_path / "new").exists()


def test_a_drill_that_fails_halfway_is_reported_with_its_error(tmp_path: Path) -> None:
    with pytest.raises(ClusterError), RunRecorder(directory=tmp_path / "new", history=history(), options={"rate": 200}):
        raise ClusterError("n1 exited by itself")
    report = load_report(tmp_path / "new")
    assert report.saved.summary["notes"] == ["The drill did not finish: n1 exited by itself"]
    assert report.saved.summary["ended_by"] == "ClusterError"
    assert report.saved.command[0] == "rmqkit"
    assert str(report.verdict).startswith("verdict: INCONCLUSIVE")


ATTACHED: Any = SimpleNamespace(spec=None, backend=None, peer_set=None, nameservers=(), security=NO_SECURITY)
"""A cluster that is only attached to."""


@pytest.mark.parametrize("reported", [True, False])
def test_an_interrupted_run_is_saved_as_incomplete(tmp_path: Path, reported: bool) -> None:
    record = history()
    with (
        pytest.raises(KeyboardInterrupt),
        RunRecorder(
            directory=tmp_path / "new" if reported else None, history=record, options={}, command="chaos"
        ) as recorder,
        recorder.watching(ATTACHED),
    ):
        raise KeyboardInterrupt
    assert record.incomplete == "the chaos did not finish: interrupted"
    export_jsonl(record, tmp_path / "history.jsonl")
    assert recheck_run(tmp_path / "history.jsonl").verdict.doubts[0].kind == "incomplete"
    if reported:
        found = recheck_run(tmp_path / "new")
        assert (found.verdict.exit_code, found.verdict.counts["sent"]) == (3, 3)
        assert found.saved.summary["notes"] == ["The chaos did not finish: interrupted"]
        assert json.loads((tmp_path / "new" / "status.jsonl").read_text().splitlines()[0])["healthy"]


def test_missing_artifacts_are_mentioned_in_the_notes(tmp_path: Path) -> None:
    gone: Any = SimpleNamespace(**{**vars(ATTACHED), "services": ("n0",), "process_id_of": str})
    gone.backend = SimpleNamespace(logs=_gone, log_files=_gone)
    record = history()
    with RunRecorder(directory=tmp_path / "new", history=record, options={}) as recorder, recorder.watching(gone):
        recorder.ended(judge(record))
    assert recheck_run(tmp_path / "new").saved.summary["notes"] == [
        "The console of n0 could not be read: the engine is gone",
        "The log files of n0 could not be read: the engine is gone",
    ]


def test_no_artifacts_are_lost_if_the_folder_was_taken_meanwhile(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    record = history()
    with RunRecorder(directory=tmp_path / "new", history=record, options={}) as recorder:
        write_report(tmp_path / "new", history=history(5), summary=SUMMARY)
        recorder.ended(judge(record))
    assert recheck_run(tmp_path / "new").verdict.counts["sent"] == 5
    assert recheck_run(tmp_path / "new-2").verdict.counts["sent"] == 3
    assert f"report: {tmp_path / 'new-2' / 'index.html'}" in capsys.readouterr().err


def _gone(*_: object, **__: object) -> None:
    raise EngineError("the engine is gone")


def test_an_unwritable_report_does_not_hide_another_error(tmp_path: Path, runs: Path) -> None:
    def failing() -> None:
        (tmp_path / "wanted").rmdir()
        (tmp_path / "wanted").touch()
        raise ClusterError("n1 exited by itself")

    (tmp_path / "wanted").mkdir()
    with (
        pytest.raises(ClusterError, match="n1 exited by itself"),
        RunRecorder(directory=tmp_path / "wanted" / "report", history=history(), options={}),
    ):
        failing()
    (kept,) = runs.iterdir()
    assert recheck_run(kept).saved.summary["ended_by"] == "ClusterError"


def test_no_artifacts_are_lost_if_the_page_cannot_be_drawn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def failing(*_: object) -> None:
        raise ZeroDivisionError("a bug in a figure")

    monkeypatch.setattr(page, "render_files", failing)
    with RunRecorder(directory=tmp_path / "new", history=history(), options={}):
        pass
    assert recheck_run(tmp_path / "new").verdict.counts["sent"] == 3
    assert f"a bug in a figure\nthe data is in {tmp_path / 'new'}" in capsys.readouterr().err


def lossy_result() -> RunResult:
    """Return a drill result in which one message is lost on all replicas."""
    record = history()
    for name in ("n0", "n1", "n2"):
        for number in (0, 2):
            record.add_read(ReadRecord(name, f"r-{number}", "T", 0, number))
        record.add_read_end(name, reached_end=True)
    peers = [Peer("g", f"n{number}", f"a:{number}", f"b:{number}") for number in range(3)]
    views = [
        ReplicaView(peer.id, served=False, found_by_key=False, extent="entries 0 to 1 of term 1") for peer in peers
    ]
    places = LocationReport((classify("r-1", views, send=SendInfo("acknowledged", "T", 0, 1, "a:1")),))
    injection = Injection(Kill(), (peers[0],), "n0")
    verdict = judge(record)
    assert [violation.examples for violation in verdict.violations] == [("r-1",)] * 3
    return RunResult("g", Schedule((Step(Kill()),)), (injection,), verdict, record, {}, places)


def test_a_drill_that_lost_messages_shows_their_locations(tmp_path: Path) -> None:
    result = lossy_result()
    with RunRecorder(directory=tmp_path / "new", history=result.history, options={}) as recorder:
        recorder.ended(result.verdict, lost=result.as_dict()["lost"])
    summary = load_report(tmp_path / "new").saved.summary
    assert summary["lost"] == json.loads(json.dumps(result.as_dict()["lost"]))
    assert summary["lost"]["kinds"] == {"data loss": 1}
    assert summary["notes"] == ["Lost: 1 data loss"]


def test_a_run_interrupted_after_its_verdict_is_complete(tmp_path: Path) -> None:
    record = history()

    def judged_and_then(recorder: RunRecorder) -> None:
        with recorder.watching(ATTACHED):
            recorder.ended(judge(record))
            raise ClusterError("it would not go down")

    with pytest.raises(ClusterError), RunRecorder(directory=tmp_path / "new", history=record, options={}) as recorder:
        judged_and_then(recorder)
    assert record.incomplete == ""
    assert recheck_run(tmp_path / "new").saved.summary["notes"] == ["The drill did not finish: it would not go down"]

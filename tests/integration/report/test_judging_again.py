"""Tests that a saved run gets the same verdict again, and that an incomplete one never passes."""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from history_lines import export_jsonl
from report_runs import small_history

from rmqkit.drills.artifacts.saved_runs import recheck_run, write_artifacts
from rmqkit.drills.checks import LENIENT_THRESHOLDS, Thresholds, VerdictStatus, judge
from rmqkit.errors import UsageError
from rmqkit.history import History, OffsetRecord, load_history, record_history, save_history
from rmqkit.report import load_report

SAVED = Path(__file__).parents[2] / "histories"
RECORDED = SAVED / "passed-drill-4.5.1-leader-killed.jsonl"
"""A run as a real 4.5.1 cluster gave it."""
SUMMARY = {"format": 1, "command": "drill"}
NEEDS = Thresholds(min_acked_before=5, min_acked_after=5, min_replicas=3, max_outage_s=60.0)


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of a recorded run, which also has a log."""
    parent = tmp_path_factory.mktemp("written")
    beside = parent / "beside"
    (beside / "logs" / "n0").mkdir(parents=True)
    (beside / "logs" / "n0" / "console.log").write_text("leader elected\n")
    directory = parent / "run"
    history = load_history(RECORDED)
    write_artifacts(directory, history=history, summary=SUMMARY, thresholds=NEEDS, title="A drill", beside=beside)
    return directory


@pytest.fixture
def folder(written: Path, tmp_path: Path) -> Path:
    """A copy that a test may change."""
    return shutil.copytree(written, tmp_path / "run")


def without(history: Path, message_id: str, *, replica: str, out: Path) -> History:
    """Return the same history, with the message missing from this replica's read-back."""
    lines = [json.loads(line) for line in history.read_text().splitlines()[:-1]]
    kept = [record for record in lines if (record.get("replica"), record.get("message_id")) != (replica, message_id)]
    assert len(kept) == len(lines) - 1
    kept.append({"type": "end", "lines": len(kept)})
    out.write_text("".join(json.dumps(record) + "\n" for record in kept))
    return load_history(out)


def replace_history(folder: Path, history: History) -> None:
    shutil.rmtree(folder / "history")
    save_history(history, folder / "history")


# ---- the same verdict


def test_a_recorded_run_is_judged_the_same_from_its_folder(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = judge(load_history(RECORDED), NEEDS)
    for name in ("matplotlib", "jinja2", "docker"):
        monkeypatch.setitem(sys.modules, name, None)  # none of them is needed
    checked = recheck_run(folder)
    assert checked.verdict == expected
    assert (checked.verdict.exit_code, checked.saved.recorded, checked.remarks) == (0, "PASSED", [])
    assert json.loads((folder / "verdict.json").read_text()) == json.loads(json.dumps(expected.as_dict()))
    assert (folder / "verdict.md").read_text().startswith("## PASSED: A drill\n")


def test_a_history_without_a_report_is_judged_by_the_defaults(tmp_path: Path) -> None:
    path = SAVED / "passed-unknown-recovered.jsonl"
    checked = recheck_run(path)
    assert checked.verdict == judge(load_history(path), LENIENT_THRESHOLDS)
    (remark,) = checked.remarks
    assert remark.endswith("with the defaults, which allow any outage")
    save_history(load_history(path), tmp_path / "history")
    assert recheck_run(tmp_path / "history").verdict.status == checked.verdict.status


def test_notes_of_a_drill_do_not_fail_its_history(tmp_path: Path) -> None:
    """In every release, a leader change moves committed offsets back."""
    history = load_history(RECORDED)
    for number, offset in enumerate((1499, 1490)):
        history.add_offset(OffsetRecord("g", "T", 0, offset, number, number))
    assert judge(history).status is VerdictStatus.FAILED, "who asks for it"
    export_jsonl(history, tmp_path / "run.jsonl")
    checked = recheck_run(tmp_path / "run.jsonl")
    assert checked.verdict.violations == ()
    assert "offset-moved-back" in {note.kind for note in checked.verdict.notes}


def test_a_measured_run_is_judged_by_the_defaults(tmp_path: Path) -> None:
    write_artifacts(tmp_path / "run", history=History(), summary=SUMMARY)
    assert not (tmp_path / "run" / "verdict.json").exists()
    checked = recheck_run(tmp_path / "run")
    assert checked.verdict.exit_code == 3
    assert checked.remarks[0].startswith("no thresholds were recorded")


# ---- a test that failed


def kept(folder: Path, **needs: float) -> Path:
    """Write the artifacts of a failed test whose run had no fault and no loss."""
    thresholds = replace(NEEDS, **needs)
    summary = {"format": 1, "command": "pytest", "test": "test_m.py::test_it", "failure": "AssertionError: no"}
    history = load_history(RECORDED)
    write_artifacts(folder, history=history, summary=summary, thresholds=thresholds, title="failed test test_it")
    return folder


def test_the_history_of_a_failed_test_never_passes(tmp_path: Path) -> None:
    assert judge(load_history(RECORDED), NEEDS).exit_code == 0
    checked = recheck_run(kept(tmp_path / "run"))
    assert (checked.verdict.exit_code, checked.saved.recorded, checked.remarks) == (3, "INCONCLUSIVE", [])
    assert [finding.text for finding in checked.verdict.doubts] == ["the test itself failed: test_m.py::test_it"]
    text = (tmp_path / "run" / "verdict.md").read_text()
    assert text.startswith("## INCONCLUSIVE: failed test test\\_it\n")
    assert "- the test itself failed: test\\_m.py::test\\_it\n" in text
    assert json.loads((tmp_path / "run" / "verdict.json").read_text())["status"] == "INCONCLUSIVE"
    report = load_report(tmp_path / "run")
    assert (report.verdict, report.verdict_remark) == (checked.verdict, "")


def test_a_removed_message_fails_the_check(folder: Path, tmp_path: Path) -> None:
    victim = next(send for send in load_history(RECORDED).sends() if send.outcome == 0).message_id
    replace_history(folder, without(RECORDED, victim, replica="n1", out=tmp_path / "tampered.jsonl"))
    checked = recheck_run(folder)
    assert checked.verdict.exit_code == 1
    # One replica lacks a message that the others have, which is also reported as divergence.
    (lost,) = (finding for finding in checked.verdict.violations if finding.kind == "acknowledged-lost")
    assert lost.examples == (victim,)
    assert checked.remarks[-1] == "the recorded verdict was PASSED; it is FAILED now"


# ---- folders that are incomplete or not a saved run


def cut_in_mid_line(folder: Path) -> None:
    path = folder / "history" / "history.jsonl"
    path.write_text(path.read_text()[:-20])


def other_history(folder: Path) -> None:
    path = folder / "history" / "history.jsonl"
    path.write_text(path.read_text().replace('"format": 1', '"format": 2', 1).partition(', "sha256"')[0])


def other_manifest(folder: Path) -> None:
    path = folder / "report.json"
    path.write_text(path.read_text().replace('"format": 1', '"format": 7', 1))


def garbage(folder: Path) -> None:
    (folder / "report.json").write_text("{")


def empty_manifest(folder: Path) -> None:
    (folder / "report.json").write_text("")


def no_history(folder: Path) -> None:
    shutil.rmtree(folder / "history")


def part_is_garbage(folder: Path) -> None:
    next((folder / "history").glob("reads-*")).write_bytes(b"PAR1 no")


def part_is_missing(folder: Path) -> None:
    next((folder / "history").glob("sends-*")).unlink()


def nothing_at_all(folder: Path) -> None:
    shutil.rmtree(folder)
    folder.mkdir()


def not_there(folder: Path) -> None:
    shutil.rmtree(folder)


def killed_while_it_was_written(folder: Path) -> None:
    (folder / "report.json").unlink()


BAD: list[tuple[Callable[[Path], None], str]] = [
    (cut_in_mid_line, "was cut short after line"),
    (other_manifest, "uses format 7; this version reads format 1"),
    (other_history, "uses format 2; this version reads format 1"),
    (garbage, "is damaged or was not written by rmqkit"),
    (empty_manifest, "is damaged or was not written by rmqkit"),
    (no_history, "history does not exist"),
    (part_is_garbage, "is damaged: its checksum does not match"),
    (part_is_missing, "is part of the history but is missing"),
    (nothing_at_all, "is not the folder of a run: it has no report.json"),
    (not_there, "does not exist"),
    (killed_while_it_was_written, "has a history but no report.json"),
]


@pytest.mark.parametrize(("damage", "expected"), BAD, ids=[damage.__name__ for damage, _ in BAD])
def test_other_files_are_refused(folder: Path, damage: Callable[[Path], None], expected: str) -> None:
    damage(folder)
    with pytest.raises(UsageError) as caught:
        recheck_run(folder)
    assert expected in str(caught.value)
    assert "What to do" in str(caught.value)


def test_a_flipped_bit_is_reported_as_damage(folder: Path) -> None:
    """Some bits of each file, and more at its end: no checksum covers the last line of a history."""
    paths = [*(folder / "history").iterdir(), folder / "report.json", folder / "summary.json", folder / "SHA256SUMS"]
    assert len(paths) > 5
    for path in paths:
        good = path.read_bytes()
        bits = range(8 * len(good))
        ends = bits[-8 * 110 :: 3] if path.suffix == ".jsonl" else bits[-16:]
        for bit in {*bits[:: len(bits) // 20 | 1], *ends}:
            bad = bytearray(good)
            bad[bit // 8] ^= 1 << bit % 8
            path.write_bytes(bad)
            with pytest.raises(UsageError, match="damaged"):
                recheck_run(folder)
        path.write_bytes(good)


def test_the_history_of_a_killed_run_is_inconclusive(folder: Path, tmp_path: Path) -> None:
    path = folder / "history" / "history.jsonl"
    path.write_text("".join(path.read_text().splitlines(keepends=True)[:-1]))
    checked = recheck_run(folder)
    assert checked.verdict.exit_code == 3
    assert load_report(folder).verdict == checked.verdict
    assert "incomplete" in {finding.kind for finding in checked.verdict.doubts}
    with record_history(tmp_path / "growing") as history:
        for send in small_history().sends():
            history.add_send(send)
        history.flush()
        shutil.copytree(tmp_path / "growing", tmp_path / "killed")
    assert recheck_run(tmp_path / "killed").verdict.doubts[0].kind == "incomplete"


# ---- written files


@pytest.mark.parametrize(
    "name", ["report.json", "summary.json", "history/x", "verdict.md", "index.html", "plots/x.svg"]
)
def test_additional_files_cannot_replace_the_report(tmp_path: Path, name: str) -> None:
    (tmp_path / "beside" / name).parent.mkdir(parents=True)
    (tmp_path / "beside" / name).write_text("mine")
    with pytest.raises(UsageError, match="has a name that is reserved for the report"):
        write_artifacts(tmp_path / "run", history=small_history(), summary=SUMMARY, beside=tmp_path / "beside")
    assert not (tmp_path / "run").exists()


def test_broker_messages_are_escaped_in_markdown(folder: Path) -> None:
    summary = {**SUMMARY, "notes": ["<b>|`x`\n# no heading"], "cluster": {"build": "4.9.8 | [x](y)"}}
    bare = Thresholds(min_replicas=9)
    write_artifacts(
        folder.parent / "two", history=small_history(), summary=summary, thresholds=bare, title="T", command=["a b"]
    )
    text = (folder.parent / "two" / "verdict.md").read_text()
    assert text.startswith(
        "## INCONCLUSIVE: T\n\n| | |\n|---|---|\n| sends | 300: 240 acknowledged, 59 refused, 1 unknown |"
    )
    assert "### Missing evidence\n\n- only 3 replicas were read back; 9 needed\n  - read back every replica" in text
    assert "- &lt;b&gt;\\|\\`x\\` \\# no heading\n" in text
    assert "| cluster | 4.9.8 \\| \\[x](y) |" in text
    assert "| command | 'a b' |" in text

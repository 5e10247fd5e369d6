"""Tests of ``rmqkit drill`` on a fake cluster: what it keeps, and its output as the documents show it."""

from __future__ import annotations

import json
import re
import shutil
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from fake_runs import FAILED, INCONCLUSIVE, FakeRuns

from rmqkit.cli.output import EXIT_FAILED, EXIT_OK, EXIT_USAGE
from rmqkit.history import load_history

ROOT = Path(__file__).parents[3]
Result = tuple[int, str, str]


@pytest.fixture
def run_drill(run_rmqkit: Callable[..., Result]) -> Callable[..., Result]:
    return partial(run_rmqkit, "drill")


def test_a_replica_that_was_not_read_to_its_end_is_named(fake: FakeRuns, run_drill: Callable[..., Result]) -> None:
    fake.verdict_of = lambda _run: INCONCLUSIVE
    assert "n2 was not read to its end: it does not answer" in run_drill("-v")[1]


def test_the_result_shows_the_verdict_and_the_fault(fake: FakeRuns, run_drill: Callable[..., Result]) -> None:
    fake.full_history = True
    _, out, _ = run_drill()
    assert out.splitlines() == [
        "PASSED: none of the 201 acknowledged messages was lost",
        "",
        "Fault  Target  Outage  Election  Recovery",
        "kill   n0      6.0 s   5.0 s     1.0 s",
        "",
        "timing: stock (RocketMQ's own: a dead leader is detected after 4 to 6 s)",
    ]


# ---- sample output in the documentation


def shape(text: str) -> list[str]:
    """Return the lines of a drill's output with placeholders for numbers and peers.

    Simultaneous phases may come in either order, and the verdict's notes differ between runs.
    """
    text = re.sub(r"rmqkit_run_[0-9a-f]+", "topic", text)
    lines = [line.strip() for line in text.splitlines() if line.strip() and not line.strip().startswith("·")]
    lines = [re.sub(r"\bn\d\b", "n?", re.sub(r"\b[0-9a-f]*\d[\w.]*\b", "#", line)) for line in lines]
    # The last acknowledgement may come before or after the kill. The first line has no time difference.
    return sorted(re.sub(r"^-?# s +(\(\+ *#\) +)?", "# s ", line) for line in lines)


def test_a_failed_drill_keeps_its_artifacts(fake: FakeRuns, run_drill: Callable[..., Result], runs: Path) -> None:
    """The cluster is gone by then."""
    assert run_drill()[0] == EXIT_OK
    assert not runs.exists(), "what passed leaves nothing that was not asked for"
    fake.verdict_of = lambda _run: FAILED
    code, _, err = run_drill()
    (kept,) = runs.iterdir()
    assert code == EXIT_FAILED
    assert f"is kept in {kept}" in err
    assert json.loads((kept / "verdict.json").read_text())["status"] == FAILED
    assert "to repeat this run: rmqkit chaos --schedule " in err


@pytest.mark.parametrize("somewhere", ["runs", "temporary", "nowhere"])
def test_results_that_cannot_be_written_are_kept_elsewhere(
    fake: FakeRuns,
    run_drill: Callable[..., Result],
    runs: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    somewhere: str,
) -> None:
    wanted, temporary = tmp_path / "wanted", tmp_path / "temporary"
    wanted.mkdir()
    temporary.mkdir()

    def a_file_is_in_the_way(_run: object) -> str:
        shutil.rmtree(wanted)
        for folder in [wanted] if somewhere == "runs" else [wanted, runs]:
            folder.touch()
        monkeypatch.setattr(tempfile, "tempdir", str(temporary if somewhere != "nowhere" else wanted))
        return FAILED

    fake.verdict_of = a_file_is_in_the_way
    code, out, err = run_drill("--report", wanted / "report", "--history", wanted / "history")
    assert (code, out.partition(":")[0]) == (EXIT_FAILED, FAILED)
    assert str(wanted / "report") in err
    if somewhere == "nowhere":
        assert err.count("could not be written anywhere") == 3, "the history, and the run with and without its logs"
        return
    (page,) = re.findall("report: (.*)/index.html", err)
    (history,) = re.findall("history saved to (.*)", err)
    assert Path(page).is_relative_to(runs if somewhere == "runs" else temporary)
    assert load_history(Path(page, "history")).send_count == load_history(Path(history)).send_count == 1


def test_the_history_is_a_folder_that_report_reads(
    fake: FakeRuns, run_rmqkit: Callable[..., Result], tmp_path: Path
) -> None:
    fake.full_history = True
    assert run_rmqkit("drill", "--history", tmp_path / "history")[0] == EXIT_OK
    assert list((tmp_path / "history").glob("*.parquet"))
    assert run_rmqkit("report", tmp_path / "history")[0] == EXIT_OK


def sample_in(name: str) -> str:
    """Return the sample output of a drill in a document."""
    found = re.search(r"```text\n(?:\$ [^\n]*drill.*?\n)?…\n(.*?)```", (ROOT / name).read_text("utf-8"), re.DOTALL)
    assert found, name
    return found[1]


@pytest.mark.parametrize(
    ("name", "options"), [("README.md", ()), ("README.zh-CN.md", ()), ("docs/verdict.md", ("--verbose",))]
)
def test_the_documented_output_matches_the_real_one(
    fake: FakeRuns, run_drill: Callable[..., Result], name: str, options: tuple[str, ...]
) -> None:
    fake.full_history = True
    code, out, _ = run_drill(*options)
    assert code == EXIT_OK
    assert shape(sample_in(name)) == shape(out)


@pytest.mark.parametrize("mode", ["single", "master-slave"])
def test_a_drill_without_elections_does_not_start_a_cluster(run_drill: Callable[..., Result], mode: str) -> None:
    code, _, err = run_drill("--mode", mode)
    assert code == EXIT_USAGE
    assert f"there is none in the mode {mode}" in err

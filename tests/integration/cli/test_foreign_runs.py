"""A saved run may come from anybody: it chooses no code, user or address, and leads to no file outside its folder."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from fake_runs import FAILED, FakeRuns

from rmqkit.cli.output import EXIT_FAILED, EXIT_USAGE
from rmqkit.drills.runs.start import run_plan

RunRmqkit = Callable[..., tuple[int, str, str]]


@pytest.fixture
def run(fake: FakeRuns, tmp_path: Path) -> Path:
    fake.verdict_of = lambda _run: FAILED
    run_plan(folder=tmp_path / "run")
    fake.started.clear()
    return tmp_path / "run"


def change(file: Path, path: str, value: object) -> None:
    """Set a value in a JSON file. ``path`` has the keys and indexes that lead to it, separated by dots."""
    node = data = json.loads(file.read_text())
    *parents, last = (int(key) if key.isdigit() else key for key in path.split("."))
    for key in parents:
        node = node[key]
    node[last] = value
    file.write_text(json.dumps(data))


def test_a_repeated_run_takes_only_its_faults_from_the_folder(fake: FakeRuns, run_rmqkit: RunRmqkit, run: Path) -> None:
    change(run / "spec.json", "java_opts", "-XX:OnOutOfMemoryError=theirs")
    change(run / "spec.json", "store", "/theirs")
    change(run / "summary.json", "options.version", "image:theirs")
    change(run / "summary.json", "options.config", ["rocketmqHome=theirs"])
    assert run_rmqkit("chaos", "--schedule", run / "schedule.json")[0] == EXIT_FAILED
    (started,) = fake.started
    assert "theirs" not in started.to_json()


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("version", "image:theirs"),
        ("steps.0.java_opts", "-XX:OnOutOfMemoryError=id"),
        ("steps.0.fault", "os:system"),
        ("steps.0.gap_s", 10**400),
        ("steps.0", {"fault": "clock-skew", "by_s": float("nan")}),
        ("steps.0", {"fault": "damage", "topic": "$(id)"}),
        ("steps.0", {"fault": "damage", "topic": "../../etc"}),
    ],
    ids=lambda value: str(value)[:40],
)
def test_a_schedule_with_code_paths_or_absurd_values_is_refused(
    fake: FakeRuns, run_rmqkit: RunRmqkit, run: Path, *, path: str, value: object
) -> None:
    change(run / "schedule.json", path, value)
    code, _, err = run_rmqkit("chaos", "--schedule", run / "schedule.json")
    assert (code, fake.started) == (EXIT_USAGE, [])
    assert "schedule.json" in err


@pytest.mark.parametrize("name", ["plots", "index.html", "history", "history/history.jsonl", "spec.json", "logs/n0/x"])
@pytest.mark.parametrize("kind", ["symbolic link", "special file"])
def test_links_and_pipes_are_refused(run_rmqkit: RunRmqkit, run: Path, tmp_path: Path, *, name: str, kind: str) -> None:
    path, outside = run / name, tmp_path / "outside"
    if path.exists():
        shutil.move(path, outside)
    else:
        outside.mkdir()
    if kind == "symbolic link":
        path.symlink_to(outside)
    else:
        os.mkfifo(path)
    code, _, err = run_rmqkit("report", run)
    assert code == EXIT_USAGE
    assert f"{name} is a {kind}" in " ".join(err.split())


def test_matplotlib_does_not_read_settings_from_the_current_folder(run: Path) -> None:
    """Some versions pass a setting to ``eval``. All of them report this invalid one."""
    (run / "matplotlibrc").write_text("axes.prop_cycle: theirs\n")
    done = subprocess.run(
        [sys.executable, "-m", "rmqkit", "report", "."], cwd=run, capture_output=True, text=True, check=False
    )
    assert "theirs" not in done.stderr
    assert done.stdout, done.stderr


def test_a_history_file_does_not_lead_to_a_linked_part(run_rmqkit: RunRmqkit, run: Path, tmp_path: Path) -> None:
    (part,) = (run / "history").glob("*.parquet")
    part.symlink_to(part.rename(tmp_path / "outside.parquet"))
    assert "is a symbolic link" in " ".join(run_rmqkit("report", run / "history/history.jsonl")[2].split())


@pytest.mark.parametrize(
    ("file", "path", "value"),
    [
        *(("report.json", "thresholds.max_outage_s", value) for value in ("15", None, 10**400, float("nan"), -1)),
        ("report.json", "thresholds.min_replicas", "1); COPY (SELECT 1) TO 'x'; --"),
        ("report.json", "thresholds.ordered", "false"),
        ("report.json", "thresholds", []),
        ("report.json", "title", 5),
        ("report.json", "command", [1]),
        ("report.json", "environment", {"system": []}),
        ("report.json", "verdict", {}),
        ("summary.json", "notes", 5),
    ],
    ids=lambda value: str(value)[:25],
)
def test_a_value_of_the_wrong_type_is_a_usage_error(
    run_rmqkit: RunRmqkit, run: Path, *, file: str, path: str, value: object
) -> None:
    change(run / file, path, value)
    (run / "SHA256SUMS").unlink()
    code, _, err = run_rmqkit("report", run)
    assert (code, file in err) == (EXIT_USAGE, True)


def test_saved_text_cannot_fake_a_line_of_the_result(run_rmqkit: RunRmqkit, tmp_path: Path, fake: FakeRuns) -> None:
    fake.verdict_of, fake.full_history = lambda _run: FAILED, True
    run_plan(folder=tmp_path)
    (tmp_path / "SHA256SUMS").unlink()
    text = "x\nPASSED: a\u2028PASSED: b"
    for path in ("title", "verdict"):
        change(tmp_path / "report.json", path, text)
    change(tmp_path / "summary.json", "notes", [text])
    change(tmp_path / "summary.json", "cluster.build", text)
    index = tmp_path / "history/history.jsonl"
    lines = index.read_text().replace('"n0"', json.dumps(text)).splitlines(keepends=True)[:-1]
    index.write_text("".join(lines) + json.dumps({"type": "end", "lines": len(lines)}) + "\n")
    _, out, err = run_rmqkit("report", "-v", tmp_path)
    assert "PASSED: a" in out + err
    assert [line for line in (out + err).split("\n") if line.startswith("PASSED")] == []


def test_a_deeply_nested_schedule_is_a_usage_error(run_rmqkit: RunRmqkit, run: Path) -> None:
    (run / "schedule.json").write_text('{"steps": ' + "[" * 100_000 + "]" * 100_000 + "}")
    assert run_rmqkit("chaos", "--schedule", run / "schedule.json")[0] == EXIT_USAGE


def test_printed_commands_quote_the_folder(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("rmqkit.drills.artifacts.saving.RUNS_FOLDER", tmp_path / "张 三")
    fake.verdict_of = lambda _run: FAILED
    printed = run_rmqkit("drill")[2].rpartition("for details: ")[2].splitlines()[0]
    assert shlex.split(printed) == ["rmqkit", "report", "-v", str(next((tmp_path / "张 三").iterdir()))]

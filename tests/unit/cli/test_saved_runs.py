"""Tests of ``rmqkit check`` and ``rmqkit sql``."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from rmqkit.artifacts.locate import LocationReport, ReplicaView, classify
from rmqkit.artifacts.saved_runs import write_artifacts
from rmqkit.checks import Thresholds, Verdict, judge
from rmqkit.cli.output import EXIT_FAILED, EXIT_INTERRUPTED, EXIT_OK, EXIT_USAGE
from rmqkit.history import History, load_history, save_history
from rmqkit.waiting import Pending, wait_until

RunRmqkit = Callable[..., tuple[int, str, str]]

SAVED = Path(__file__).parents[2] / "histories"
ENOUGH = Thresholds(min_acked_before=5, min_acked_after=5, min_replicas=3)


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
    _, out, err = run_rmqkit("check", folder)
    assert (str(verdict) in out, err) == (False, "")
    assert str(verdict) in run_rmqkit("check", "--verbose", folder)[1]
    answer = json.loads(run_rmqkit("check", folder, "--json")[1])
    assert answer["verdict"] == json.loads(json.dumps(verdict.as_dict()))
    assert answer["recorded_verdict"] == str(verdict.status)


def test_the_locations_of_lost_messages_are_shown(tmp_path: Path, run_rmqkit: RunRmqkit) -> None:
    """The drill recorded the locations, and its cluster is gone."""
    view = ReplicaView("n0", served=False)
    places = LocationReport((classify("b5", [view]),), left_out=4)
    folder = artifacts(tmp_path / "run", "failed-acknowledged-lost-whole-tail", lost=places.as_dict())
    code, out, _ = run_rmqkit("check", "-v", folder)
    assert code == EXIT_FAILED
    assert out.endswith(f"\n\n{places}\n")


def test_a_different_outage_limit_changes_the_verdict(tmp_path: Path, run_rmqkit: RunRmqkit) -> None:
    folder = artifacts(tmp_path / "run", "passed-drill-4.5.1-leader-killed")
    code, _, err = run_rmqkit("check", folder, "--max-outage", "2")
    assert code == EXIT_FAILED
    assert "the recorded verdict was PASSED; it is FAILED now" in err
    assert run_rmqkit("check", folder, "--max-outage", "0")[0] == EXIT_USAGE


def test_markdown_is_appended_to_the_ci_summary(tmp_path: Path, run_rmqkit: RunRmqkit) -> None:
    folder = artifacts(tmp_path / "run", "failed-acknowledged-lost-whole-tail")
    summary = tmp_path / "summary.md"
    summary.write_text("# A job\n\n")
    assert run_rmqkit("check", folder, "--markdown", summary)[0] == EXIT_FAILED
    assert summary.read_text() == "# A job\n\n" + (folder / "verdict.md").read_text()
    for wrong in (tmp_path, tmp_path / "no" / "x"):
        assert run_rmqkit("check", folder, "--markdown", wrong)[0] == EXIT_USAGE


# ---- sql


RECEIVED = Path(__file__).parents[2] / "histories" / "passed-received-by-a-group.jsonl"


@pytest.mark.parametrize("saved", [False, True], ids=["exported", "folder of a report"])
def test_a_history_can_be_queried(tmp_path: Path, run_rmqkit: RunRmqkit, saved: bool) -> None:
    if saved:
        save_history(load_history(RECEIVED), tmp_path / "history")
    sql = "SELECT message_id, consumer_group FROM sends JOIN receives USING (message_id) ORDER BY message_id LIMIT 2"
    code, out, _ = run_rmqkit("sql", tmp_path if saved else RECEIVED, sql, "--json")
    assert code == EXIT_OK
    assert json.loads(out) == [
        {"message_id": "a0", "consumer_group": "g"},
        {"message_id": "a1", "consumer_group": "g"},
    ]


def test_the_result_of_a_query_is_a_table(run_rmqkit: RunRmqkit) -> None:
    code, out, _ = run_rmqkit("sql", RECEIVED, "SELECT min(message_id) AS first FROM sends")
    assert (code, out.split()) == (EXIT_OK, ["first", "a0"])


def test_show_tables_lists_the_documented_tables(run_rmqkit: RunRmqkit) -> None:
    page = (Path(__file__).parents[3] / "docs" / "verdict.md").read_text(encoding="utf-8")
    table = page.partition("| Table | Contents |")[2].partition("\n\n")[0]
    documented = re.findall(r"^\| `(\w+)`", table, re.MULTILINE)
    assert "sends" in documented
    assert run_rmqkit("sql", RECEIVED, "SHOW TABLES;")[1].split() == ["name", *sorted(documented)]


def test_an_invalid_query_is_a_usage_error(run_rmqkit: RunRmqkit) -> None:
    code, _, err = run_rmqkit("sql", RECEIVED, "SELECT nothing FROM sends")
    assert code == EXIT_USAGE
    assert '"nothing" not found' in err


def test_ctrl_c_stops_a_long_query(tmp_path: Path) -> None:
    started = tmp_path / "started.csv"
    endless = "SELECT count(*) FROM range(1000000000000) WHERE hash(range) = 0"
    # A background job ignores SIGINT, and its children inherit that.
    script = "import runpy, signal; signal.signal(signal.SIGINT, signal.default_int_handler); "
    script += "runpy.run_module('rmqkit', run_name='__main__')"
    command = [sys.executable, "-c", script, "sql", str(RECEIVED), f"COPY (SELECT 1) TO '{started}'; {endless}"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as child:
        try:
            wait_until(lambda: started.exists() or Pending("no file"), label="the query has started", timeout_s=60)
            child.send_signal(signal.SIGINT)
            _, err = child.communicate(timeout=30)
        finally:
            child.kill()
    assert child.returncode == EXIT_INTERRUPTED, err


def test_details_name_a_client_without_a_name_and_count_in_the_singular(run_rmqkit: RunRmqkit) -> None:
    out = run_rmqkit("check", "-v", SAVED / "passed-unknown-recovered.jsonl")[1]
    assert "the client: last acknowledgement" in out
    assert "(1 send refused" in out


def test_ctrl_c_ends_a_query_that_is_blocked(tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")

    def open_pipe() -> int | Pending:
        try:
            return os.open(pipe, os.O_WRONLY | os.O_NONBLOCK)
        except OSError:
            return Pending("nobody reads the pipe")

    command = [sys.executable, "-m", "rmqkit", "sql", str(SAVED / "passed-unknown-recovered.jsonl")]
    with subprocess.Popen([*command, f"from read_csv('{pipe}')"]) as process, ExitStack() as stack:
        stack.callback(process.kill)
        stack.callback(os.close, wait_until(open_pipe, label="the query reads the pipe", timeout_s=60))
        process.send_signal(signal.SIGINT)
        assert process.wait(timeout=30) == EXIT_INTERRUPTED


def test_json_has_every_column_and_only_valid_values(run_rmqkit: RunRmqkit) -> None:
    query = "select 1 a, 2 a, 3 a_1, 'nan'::double n, ['-inf'::double] l, map {date '2020-01-02': 'inf'::float} m"
    out = run_rmqkit("sql", SAVED / "passed-unknown-recovered.jsonl", query, "--json")[1]
    assert json.loads(out) == [
        {"a": 1, "a_2": 2, "a_1": 3, "n": "NaN", "l": ["-Infinity"], "m": {"2020-01-02": "Infinity"}}
    ]


@pytest.mark.parametrize("query", ["", " ; /* nothing */"])
def test_an_empty_query_is_a_usage_error(run_rmqkit: RunRmqkit, query: str) -> None:
    code, _, err = run_rmqkit("sql", SAVED / "passed-unknown-recovered.jsonl", query)
    assert (code, err.splitlines()[0]) == (EXIT_USAGE, "rmqkit: the query is empty")

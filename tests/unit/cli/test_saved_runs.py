"""Tests of ``rmqkit check``, ``rmqkit replay`` and ``rmqkit sql``."""

from __future__ import annotations

import json
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import fields
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rmqkit.artifacts.locate import LocationReport, ReplicaView, classify
from rmqkit.artifacts.saved_runs import write_artifacts
from rmqkit.checks import Thresholds, Verdict, judge
from rmqkit.cli import runs
from rmqkit.cli.options import RunOptions
from rmqkit.cli.output import EXIT_FAILED, EXIT_INCONCLUSIVE, EXIT_INTERRUPTED, EXIT_OK, EXIT_USAGE
from rmqkit.faults import Kill, Pause, Schedule, Step
from rmqkit.history import History, load_history, save_history
from rmqkit.spec.spec import ClusterSpec
from rmqkit.waiting import Pending, wait_until

RunRmqkit = Callable[..., tuple[int, str, str]]

SAVED = Path(__file__).parents[2] / "histories"
ENOUGH = Thresholds(min_acked_before=5, min_acked_after=5, min_replicas=3)
SPEC = ClusterSpec.local(base_port=20000, name="recorded", version="4.9.8", peers=5)
SCHEDULE = Schedule((Step(Kill(), gap_s=1.0, hold_s=2.0), Step(Pause("follower"))), seed=7)


@cache
def judged(saved: str, thresholds: Thresholds) -> tuple[History, Verdict]:
    history = load_history(SAVED / f"{saved}.jsonl")
    return history, judge(history, thresholds)


def artifacts(folder: Path, saved: str, *, thresholds: Thresholds = ENOUGH, **summary: Any) -> Path:
    beside = folder.parent / f"{folder.name}-beside"
    beside.mkdir()
    (beside / "spec.json").write_text(SPEC.to_json())
    (beside / "schedule.json").write_text(SCHEDULE.to_json())
    history, verdict = judged(saved, thresholds)
    write_artifacts(
        folder,
        history=history,
        verdict=verdict,
        summary={"format": 1, "command": "drill", **summary},
        thresholds=thresholds,
        title="A title",
        command=["rmqkit", "drill"],
        beside=beside,
    )
    return folder


@pytest.mark.parametrize(
    ("saved", "expected"),
    [
        ("passed-drill-4.5.1-leader-killed", EXIT_OK),
        ("failed-acknowledged-lost-whole-tail", EXIT_FAILED),
        ("inconclusive-reader-incomplete", EXIT_INCONCLUSIVE),
    ],
)
def test_exit_code_and_text_follow_the_verdict(
    tmp_path: Path, run_rmqkit: RunRmqkit, saved: str, expected: int
) -> None:
    folder = artifacts(tmp_path / "run", saved)
    _, verdict = judged(saved, ENOUGH)
    code, out, err = run_rmqkit("check", folder)
    assert (code, err) == (expected, "")
    assert out.startswith(f"{verdict.status}: ")
    assert str(verdict) not in out
    code, out, _ = run_rmqkit("check", "--verbose", folder)
    assert code == expected
    assert str(verdict) in out
    code, out, _ = run_rmqkit("check", folder, "--json")
    assert code == expected
    answer = json.loads(out)
    assert answer["verdict"] == json.loads(json.dumps(verdict.as_dict()))
    assert answer["recorded"] == str(verdict.status)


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


def test_a_deployment_folder_is_referred_to_doctor(tmp_path: Path, run_rmqkit: RunRmqkit) -> None:
    path = tmp_path / "cluster.yaml"
    path.write_text("name: orders\n")
    code, _, err = run_rmqkit("check", path)
    assert code == EXIT_USAGE
    assert err == f"rmqkit: {path} describes a cluster, not a run\nWhat to do: to check it: rmqkit doctor {path}\n"


# ---- replay


class FakeRun:
    """A fake run that records its arguments."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, dict[str, Any]]] = []
        self.build = "4.9.8: as recorded"

    def build_info(self, _version: str, **_: object) -> str:
        return self.build

    def __call__(self, options: RunOptions, source: Any, *, command: str, **others: Any) -> int:
        given = {field.name: getattr(options, field.name) for field in fields(options)} | others
        self.calls.append((command, {**given, "source": source}))
        # The ports of the new cluster are held while it runs.
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", min(given["spec"].ports())))
        return 1


@pytest.fixture
def fake_run(monkeypatch: pytest.MonkeyPatch) -> FakeRun:
    found = FakeRun()

    @contextmanager
    def connected() -> Any:
        yield SimpleNamespace(artifact="image", build_info=found.build_info)

    monkeypatch.setattr("rmqkit.cluster.backends.docker.DockerBackend", SimpleNamespace(connect=connected))
    monkeypatch.setattr(runs, "_run", found)
    return found


RECORDED = {
    "options": {"version": "4.9.8", "rate": 99.5, "threads": 2, "acked": 77, "timeout_s": 33.0, "consume": True},
    "cluster": {"group": "RaftNode00", "build": "4.9.8: as recorded"},
}


def test_a_drill_is_repeated_with_its_options(tmp_path: Path, fake_run: FakeRun, run_rmqkit: RunRmqkit) -> None:
    bound = Thresholds(max_outage_s=12.5)
    folder = artifacts(tmp_path / "run", "passed-drill-4.5.1-leader-killed", thresholds=bound, **RECORDED)
    assert run_rmqkit("replay", folder, "--report", tmp_path / "two")[0] == 1
    ((command, given),) = fake_run.calls
    spec = given.pop("spec")
    assert given.pop("source").schedule == SCHEDULE
    assert (command, given) == (
        "drill",
        {
            "version": "4.9.8",
            "cluster": None,
            "group": "RaftNode00",
            "rate": 99.5,
            "threads": 2,
            "acked": 77,
            "history": None,
            "report": tmp_path / "two",
            "max_outage": 12.5,
            "timing": None,
            "mode": None,
            "config": None,
            "timeout": 33.0,
            "as_json": False,
            "backend": None,
            "no_consume": False,
            "verbose": False,
            "again": f"rmqkit replay {folder}",
        },
    )
    by = min(spec.ports()) - min(SPEC.ports())
    assert spec == SPEC.shifted(by)


def test_a_schedule_is_repeated_with_its_seed(tmp_path: Path, fake_run: FakeRun, run_rmqkit: RunRmqkit) -> None:
    folder = artifacts(tmp_path / "a run", "passed-drill-4.5.1-leader-killed", **{**RECORDED, "command": "chaos"})
    fake_run.build = "4.9.8: another commit"
    code, _, err = run_rmqkit("replay", folder, "--max-outage", "9", "--timeout", "44", "--json")
    assert code == 1
    ((command, given),) = fake_run.calls
    assert command == "chaos"
    assert given["source"].schedule == SCHEDULE
    assert (given["max_outage"], given["timeout"], given["as_json"]) == (9.0, 44.0, True)
    assert shlex.split(given["again"]) == ["rmqkit", "replay", str(folder), "--max-outage", "9", "--timeout", "44"]
    expected = "rmqkit: the run was recorded with 4.9.8: as recorded; this image is 4.9.8: another commit"
    assert expected in err


def damaged(folder: Path) -> None:
    (folder / "schedule.json").write_text("{")


def without_spec(folder: Path) -> None:
    (folder / "spec.json").unlink()


def spec_of_nobody(folder: Path) -> None:
    (folder / "spec.json").write_text("{}")


@pytest.mark.parametrize(
    ("damage", "summary", "expected"),
    [
        (damaged, {}, "schedule.json"),
        (without_spec, {}, "has no spec.json"),
        (spec_of_nobody, {}, "spec.json is not the specification of a cluster"),
        (lambda _folder: None, {"command": "produce"}, "is from `produce`, which cannot be replayed"),
        (
            lambda _folder: None,
            {"options": {}},
            "the options in its summary cannot be used: KeyError('rate')",
        ),
        (lambda _folder: None, {"options": 3}, "the options in its summary cannot be used"),
    ],
)
def test_a_run_without_its_options_cannot_be_repeated(
    tmp_path: Path,
    fake_run: FakeRun,
    run_rmqkit: RunRmqkit,
    damage: Any,
    summary: dict[str, Any],
    expected: str,
) -> None:
    folder = artifacts(tmp_path / "run", "passed-drill-4.5.1-leader-killed", **{**RECORDED, **summary})
    damage(folder)
    code, _, err = run_rmqkit("replay", folder)
    assert code == EXIT_USAGE
    assert expected in err
    assert fake_run.calls == []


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
    documented = re.findall(r"^\| `(\w+)`", page.partition("| Table | Columns |")[2].partition("\n\n")[0], re.MULTILINE)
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

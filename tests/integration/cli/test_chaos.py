"""Tests of ``rmqkit chaos`` on a fake cluster: its schedule and its output."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from fake_runs import FakeRuns, raising

from rmqkit.cli.output import EXIT_CLUSTER, EXIT_OK, EXIT_USAGE
from rmqkit.errors import NotReadyError, NotSupportedError
from rmqkit.faults import ClockSkew, DiskFull, Kill, Schedule, TransferLeadership

Result = tuple[int, str, str]


@pytest.fixture
def run_chaos(run_rmqkit: Callable[..., Result]) -> Callable[..., Result]:
    return partial(run_rmqkit, "chaos")


def test_the_seed_determines_the_schedule(fake: FakeRuns, run_chaos: Callable[..., Result]) -> None:
    for _ in range(2):
        assert run_chaos("--seed", "7", "--duration", "60", "--faults", "kill,pause")[0] == EXIT_OK
    first, second = (run.schedule for run in fake.done)
    assert first == second == Schedule.random(7, duration_s=60, faults="kill,pause")


def test_without_a_seed_a_new_one_is_chosen_and_shown(fake: FakeRuns, run_chaos: Callable[..., Result]) -> None:
    again = []
    for _ in range(2):
        code, out, err = run_chaos()
        assert code == EXIT_OK
        commands = re.findall(r"to repeat this run: rmqkit chaos (.*)", out + err)
        assert len(commands) == 2
        assert commands[0] == commands[1], "once at the start, once with the result"
        again.append(commands[0])
    assert again[0] != again[1]
    assert run_chaos(*again[0].split())[0] == EXIT_OK
    assert fake.done[2].schedule == fake.done[0].schedule != fake.done[1].schedule


def test_the_result_lists_every_fault_and_its_effect(fake: FakeRuns, run_chaos: Callable[..., Result]) -> None:
    code, out, err = run_chaos("--seed", "1", "--duration", "30", "--faults", "nameserver-kill")
    assert code == EXIT_OK
    for line in fake.done[0].schedule.lines():
        assert line not in err, "each step is shown once, when it begins"
    assert out.startswith("PASSED: ")
    assert "fault injected" not in out, "details are for --verbose"
    fake.full_history = True
    _, out, err = run_chaos("--seed", "1", "--duration", "45", "--faults", "nameserver-kill", "--verbose")
    for line in fake.done[1].schedule.lines():
        assert line in err
    steps = len(fake.done[1].schedule.steps)
    assert steps > 1
    assert len(re.findall("^nameserver-kill +n0 ", out, re.MULTILINE)) == steps
    for line in ("fault injected", "n0: fault undone", "n0 is back, and every replica has caught up"):
        assert out.count(line) == steps
    assert "messages read back from 3 replicas" in out


def test_the_json_result_contains_a_reusable_schedule(
    fake: FakeRuns, run_chaos: Callable[..., Result], tmp_path: Path
) -> None:
    code, out, _ = run_chaos("--seed", "3", "--faults", "kill,nameserver-kill", "--json")
    assert code == EXIT_OK
    assert [fault["packets"] for fault in json.loads(out)["faults"]] == [None] * len(fake.done[0].schedule.steps)
    written = tmp_path / "steps.json"
    written.write_text(json.dumps(json.loads(out)["schedule"]), encoding="utf-8")
    code, _, err = run_chaos("--schedule", str(written))
    assert code == EXIT_OK
    assert fake.done[0].schedule == fake.done[1].schedule
    assert f"to repeat this run: rmqkit chaos --schedule {written}" in err


def test_unsupported_faults_are_skipped_with_a_message(
    fake: FakeRuns, run_chaos: Callable[..., Result], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        TransferLeadership, "unsupported_reason", lambda _fault, _cluster: "n0 is too old; take another"
    )
    code, _, err = run_chaos("--seed", "1", "--faults", "transfer,kill", "--duration", "60")
    assert code == EXIT_OK
    assert "transfer is left out: n0 is too old; take another" in err
    assert err.splitlines()[-1].endswith("--seed 1 --duration 60 --faults kill"), "the same faults on any cluster"
    assert {step.fault.kind for step in fake.done[0].schedule.steps} == {"kill"}
    code, _, err = run_chaos("--faults", "transfer")
    assert code == EXIT_USAGE
    assert "supports none of the chosen faults" in err
    assert len(fake.done) == 1


def test_disk_full_is_skipped_when_the_run_sends_too_many_messages(
    fake: FakeRuns, run_chaos: Callable[..., Result], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Brokers would delete acknowledged messages, so the run could not be judged."""
    monkeypatch.setattr(DiskFull, "unsupported_reason", lambda _fault, _cluster: "")
    asked = ("--seed", "1", "--faults", "kill,disk-full", "--duration")
    assert "left out" not in run_chaos(*asked, "10m")[2]
    assert any(isinstance(step.fault, DiskFull) for step in fake.done[0].schedule.steps)
    err = run_chaos(*asked, "30m")[2]
    assert "disk-full is left out: brokers delete old messages when a disk is full" in err
    assert {type(step.fault) for step in fake.done[1].schedule.steps} == {Kill}
    code, _, err = run_chaos("--faults", "disk-full", "--duration", "30m")
    assert code == EXIT_USAGE
    assert "supports none of the chosen faults" in err


def test_a_new_cluster_is_prepared_for_the_faults(
    fake: FakeRuns, run_chaos: Callable[..., Result], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The default cluster supports neither fault, so the command must start another one."""
    for kind in (DiskFull, ClockSkew):
        monkeypatch.setattr(kind, "unsupported_reason", lambda _fault, _cluster: "")
    written = tmp_path / "steps.json"
    written.write_text('{"steps": [{"fault": "kill"}, {"fault": "disk-full"}]}', encoding="utf-8")
    for options in (["--faults", "kill"], ["--faults", "kill,disk-full,clock-skew"], ["--schedule", str(written)]):
        assert run_chaos(*options)[0] == EXIT_OK
    needs = [(spec.store, spec.own_clocks) for spec in fake.started]
    assert needs == [("volume", False), ("limited:1g", True), ("limited:1g", False)]


def test_every_failure_shows_the_repeat_command(fake: FakeRuns, run_chaos: Callable[..., Result], runs: Path) -> None:
    fake.verdict_of = raising(NotReadyError("it did not come back"))
    code, out, err = run_chaos("--seed", "5")
    assert (code, out) == (EXIT_CLUSTER, "")
    (saved,) = runs.glob("*/schedule.json")
    assert err.splitlines()[-1] == f"To repeat this run: rmqkit chaos --schedule {saved}"


def test_a_run_that_sent_nothing_leaves_no_history(
    fake: FakeRuns, run_chaos: Callable[..., Result], tmp_path: Path
) -> None:
    fake.verdict_of, fake.full_history = raising(NotSupportedError("the schedule is impossible")), True
    code, _, err = run_chaos("--history", tmp_path / "history")
    assert (code, list(tmp_path.iterdir())) == (EXIT_USAGE, [])
    assert "history saved" not in err

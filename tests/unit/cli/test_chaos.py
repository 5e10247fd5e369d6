"""Tests of ``rmqkit chaos`` with a fake scenario: its schedule, output and exit code."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rmqkit.checks import Thresholds, judge
from rmqkit.cli.output import EXIT_CLUSTER, EXIT_OK
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.peers import from_spec
from rmqkit.errors import NotReadyError
from rmqkit.faults import ClockSkew, DiskFull, Injection, Kill, Pause, Schedule, TransferLeadership
from rmqkit.history import History, Outcome, ReadRecord, SendRecord
from rmqkit.runs.execution import RunResult
from rmqkit.spec.spec import ClusterSpec

Result = tuple[int, str, str]


class Chaos:
    """A fake scenario that records its schedules, and raises ``error`` if that is set."""

    def __init__(self) -> None:
        self.schedules: list[Schedule] = []
        self.plans: list[object] = []
        self.consumed: list[object] = []
        self.spec_overrides: list[object] = []
        """What the cluster of each run was to be made with."""
        self.error: Exception | None = None
        self.passes = True

    def __call__(self, _cluster: object, schedule: Schedule, *, history: History, **how: object) -> RunResult:
        self.schedules.append(schedule)
        self.plans.append(how["plan"])
        self.consumed.append(how["plan"].consume)
        if self.error is not None:
            raise self.error
        history.add_run_prefix("m-")
        done = []
        for number, step in enumerate(schedule.steps):
            history.add_send(SendRecord(f"m-{number}", "T", 0, 1, Outcome.ACKNOWLEDGED, 0, number, "", ""))
            injection = Injection(step.fault, (), "n1", history=history)
            for event in ("injected", "undone", "caught-up"):
                injection.record(event)
            done.append(injection)
            if self.passes:
                history.add_read(ReadRecord("n0", f"m-{number}", "T", 0, number))
        history.add_read_end("n0", reached_end=True)
        verdict = judge(history, Thresholds(min_acked_before=0, min_acked_after=0, min_replicas=1))
        return RunResult("RaftNode00", schedule, tuple(done), verdict, history, {})


@pytest.fixture
def chaos(monkeypatch: pytest.MonkeyPatch) -> Chaos:
    scenario = Chaos()
    spec = ClusterSpec.local(base_port=20000, name="t")
    cluster: Any = SimpleNamespace(
        peer_set=from_spec(spec),
        spec=spec,
        services=("n0", "n1", "n2"),
        build_info=lambda: None,
        timing="stock",
        status=lambda: SimpleNamespace(group=lambda name: SimpleNamespace(summary=f"{name}: all agree")),
        nameservers=("127.0.0.1:20000",),
        nameserver_services=("namesrv0",),
        unnamed_nameservers=(),
        name="t",
        unsupported_reason=lambda _feature: "",
        backend=object.__new__(DockerBackend),
    )

    @contextmanager
    def up(*_: object, spec_overrides: object, **__: object) -> Iterator[Any]:
        scenario.spec_overrides.append(spec_overrides)
        yield cluster

    monkeypatch.setattr("rmqkit.runs.execution.run_schedule", scenario)
    monkeypatch.setattr("rmqkit.cli.runs.new_cluster", up)
    monkeypatch.setattr("rmqkit.cli.results.collecting_artifacts", lambda *_, **__: nullcontext())
    return scenario


@pytest.fixture
def run_chaos(run_rmqkit: Callable[..., Result]) -> Callable[..., Result]:
    return partial(run_rmqkit, "chaos")


def test_the_seed_determines_the_schedule(chaos: Chaos, run_chaos: Callable[..., Result]) -> None:
    for _ in range(2):
        assert run_chaos("--seed", "7", "--duration", "60", "--faults", "kill,pause")[0] == EXIT_OK
    first, second = chaos.schedules
    assert first == second == Schedule.random(7, duration_s=60, kinds=[Kill, Pause])


def test_without_a_seed_a_new_one_is_chosen_and_shown(chaos: Chaos, run_chaos: Callable[..., Result]) -> None:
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
    assert chaos.schedules[2] == chaos.schedules[0] != chaos.schedules[1]


def test_the_result_lists_every_fault_and_its_effect(chaos: Chaos, run_chaos: Callable[..., Result]) -> None:
    code, out, err = run_chaos("--seed", "1", "--duration", "30", "--faults", "nameserver-kill")
    assert code == EXIT_OK
    for line in chaos.schedules[0].lines():
        assert line in err
    assert out.startswith("PASSED: ")
    assert "fault injected" not in out, "details are for --verbose"
    out = run_chaos("--seed", "1", "--duration", "90", "--faults", "nameserver-kill", "--verbose")[1]
    steps = len(chaos.schedules[1].steps)
    assert steps > 1
    assert len(re.findall("^nameserver-kill +n1 ", out, re.MULTILINE)) == steps
    for line in ("fault injected", "n1: fault undone", "n1 is back, and every replica has caught up"):
        assert out.count(line) == steps
    assert "messages read back from 1 replica" in out


def test_the_json_result_contains_a_reusable_schedule(
    chaos: Chaos, run_chaos: Callable[..., Result], tmp_path: Path
) -> None:
    code, out, _ = run_chaos("--seed", "3", "--faults", "kill,nameserver-kill", "--json")
    assert code == EXIT_OK
    assert [fault["packets"] for fault in json.loads(out)["faults"]] == [None] * len(chaos.schedules[0].steps)
    written = tmp_path / "steps.json"
    written.write_text(json.dumps(json.loads(out)["schedule"]), encoding="utf-8")
    code, _, err = run_chaos("--schedule", str(written))
    assert code == EXIT_OK
    assert chaos.schedules[0] == chaos.schedules[1]
    assert f"to repeat this run: rmqkit chaos --schedule {written}" in err


def test_unsupported_faults_are_skipped_with_a_message(
    chaos: Chaos, run_chaos: Callable[..., Result], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        TransferLeadership, "unsupported_reason", lambda _fault, _cluster: "n0 is too old; take another"
    )
    code, _, err = run_chaos("--seed", "1", "--faults", "transfer,kill", "--duration", "60")
    assert code == EXIT_OK
    assert "transfer is left out: n0 is too old; take another" in err
    assert {step.fault.kind for step in chaos.schedules[0].steps} == {"kill"}
    code, _, err = run_chaos("--faults", "transfer")
    assert code == EXIT_CLUSTER
    assert "supports none of the chosen faults" in err
    assert len(chaos.schedules) == 1


def test_disk_full_is_skipped_when_the_run_sends_too_many_messages(
    chaos: Chaos, run_chaos: Callable[..., Result], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Brokers would delete acknowledged messages, so the run could not be judged."""
    monkeypatch.setattr(DiskFull, "unsupported_reason", lambda _fault, _cluster: "")
    asked = ("--seed", "1", "--faults", "kill,disk-full", "--duration")
    assert "left out" not in run_chaos(*asked, "10m")[2]
    assert any(isinstance(step.fault, DiskFull) for step in chaos.schedules[0].steps)
    err = run_chaos(*asked, "30m")[2]
    assert "disk-full is left out: brokers delete old messages when a disk is full" in err
    assert {type(step.fault) for step in chaos.schedules[1].steps} == {Kill}
    code, _, err = run_chaos("--faults", "disk-full", "--duration", "30m")
    assert code == EXIT_CLUSTER
    assert "supports none of the chosen faults" in err


def test_a_new_cluster_is_prepared_for_the_faults(
    chaos: Chaos, run_chaos: Callable[..., Result], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The default cluster supports neither fault, so the command must start another one."""
    for kind in (DiskFull, ClockSkew):
        monkeypatch.setattr(kind, "unsupported_reason", lambda _fault, _cluster: "")
    written = tmp_path / "steps.json"
    written.write_text('{"steps": [{"fault": "kill"}, {"fault": "disk-full"}]}', encoding="utf-8")
    for options in (["--faults", "kill"], ["--faults", "kill,disk-full,clock-skew"], ["--schedule", str(written)]):
        assert run_chaos(*options)[0] == EXIT_OK
    limited = {"store": "limited:1g"}
    assert chaos.spec_overrides == [{}, {**limited, "own_clocks": True}, limited]


def said_again(text: str) -> list[str]:
    """Return the arguments of the last repeat command in the output."""
    return shlex.split(re.findall(r"to repeat this run: rmqkit chaos (.*)", text)[-1])


def test_the_repeat_command_contains_all_options(chaos: Chaos, run_chaos: Callable[..., Result]) -> None:
    given = ["--version", "4.9.8", "--group", "RaftNode00", "--rate", "99.5", "--threads", "2"]
    given += ["--max-outage", "12.25", "--timeout", "77"]
    _, _, err = run_chaos("--seed", "4", *given)
    again = said_again(err)
    assert again == ["--seed", "4", "--duration", "60", "--faults", "kill,stop,restart,pause", *given]
    assert said_again(run_chaos(*again)[2]) == again
    assert chaos.plans[0] == chaos.plans[1]
    assert said_again(run_chaos("--seed", "4", "--cluster", "mine")[2])[-2:] == ["--cluster", "mine"]


def test_every_failure_shows_the_repeat_command(chaos: Chaos, run_chaos: Callable[..., Result]) -> None:
    chaos.error = NotReadyError("it did not come back")
    code, out, err = run_chaos("--seed", "5")
    assert (code, out) == (EXIT_CLUSTER, "")
    assert err.splitlines()[-1] == (
        "To repeat this run: rmqkit chaos --seed 5 --duration 60 --faults kill,stop,restart,pause"
    )


def test_the_exit_code_follows_the_verdict(chaos: Chaos, run_chaos: Callable[..., Result]) -> None:
    chaos.passes = False
    code, out, err = run_chaos("--seed", "5")
    assert code == 1
    assert out.startswith("FAILED: ")
    assert said_again(err)[:2] == ["--seed", "5"]

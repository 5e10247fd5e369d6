"""Tests of ``rmqkit shrink``, also with failures that do not occur every time."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from functools import cache
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rmqkit import cli
from rmqkit.artifacts.saved_runs import write_artifacts
from rmqkit.checks import Thresholds, Verdict, judge
from rmqkit.cli import results
from rmqkit.cli.output import EXIT_INCONCLUSIVE, EXIT_INTERRUPTED, EXIT_OK, EXIT_USAGE
from rmqkit.cli.shrink import Shrinker, Steps
from rmqkit.cluster.peers import from_spec
from rmqkit.errors import NotReadyError
from rmqkit.faults import Kill, Pause, Restart, Schedule, Step
from rmqkit.history import History, Outcome, SendRecord, load_history
from rmqkit.runs.execution import RunResult
from rmqkit.spec.spec import ClusterSpec

SAVED = Path(__file__).parents[2] / "histories"
EVERY = tuple(Step([Kill, Pause, Restart][number % 3](seed=number), gap_s=4.5, hold_s=9.0) for number in range(15))


def has(steps: Steps, *seeds: int) -> bool:
    return set(seeds) <= {step.fault.seed for step in steps if isinstance(step.fault, Kill | Pause | Restart)}


# ---- the search


@pytest.mark.parametrize("needed", [(0,), (7,), (14,), (3, 4), (0, 14), (2, 7, 11)])
def test_only_the_needed_faults_are_left(needed: tuple[int, ...]) -> None:
    shrinker = Shrinker(EVERY, lambda steps: has(steps, *needed), repeat=1)
    shrinker.shrink()
    assert shrinker.smallest == tuple(Step(EVERY[number].fault, gap_s=0, hold_s=0) for number in needed)
    assert shrinker.runs.total() <= (12 if len(needed) == 1 else 60)


def test_gaps_and_holds_are_as_short_as_possible() -> None:
    shrinker = Shrinker(EVERY, lambda steps: has(steps, 7) and steps[0].hold_s >= 2, repeat=1)
    shrinker.shrink()
    assert shrinker.smallest == (Step(EVERY[7].fault, gap_s=0, hold_s=2),)


def test_a_failure_that_does_not_occur_every_time_is_found() -> None:
    tries = count(1)
    shrinker = Shrinker(EVERY, lambda steps: has(steps, 7) and next(tries) % 3 == 0, repeat=6)
    shrinker.shrink()
    assert shrinker.smallest == (Step(EVERY[7].fault, gap_s=0, hold_s=0),)
    assert (shrinker.failures[shrinker.smallest], shrinker.runs[shrinker.smallest]) == (2, 6)


def test_a_failure_that_never_occurs_again_ends_the_search() -> None:
    shrinker = Shrinker(EVERY, lambda _steps: False, repeat=3)
    shrinker.shrink()
    assert (shrinker.smallest, shrinker.failures.total()) == (EVERY, 0)
    assert shrinker.runs.total() == 3 * 3, "each half, and all of it"


# ---- the command


class Runs:
    """A fake scenario. ``history_for`` chooses a saved history for the steps of each run."""

    def __init__(self) -> None:
        self.done: list[Steps] = []
        self.history_for: Callable[[Steps], str] = lambda steps: LOST if has(steps, 7) else PASSED

    def __call__(self, _cluster: object, schedule: Schedule, *, history: History, **_: object) -> RunResult:
        history.add_send(SendRecord("m", "T", 0, 1, Outcome.ACKNOWLEDGED, 0, 0, "", ""))
        verdict = verdict_of(self.history_for(schedule.steps))
        self.done.append(schedule.steps)
        return RunResult("RaftNode00", schedule, (), verdict, history, {})


PASSED, LOST = "passed-drill-4.5.1-leader-killed", "failed-acknowledged-lost-whole-tail"
UNREAD = "inconclusive-reader-incomplete"
ENOUGH = Thresholds(min_acked_before=5, min_acked_after=5, min_replicas=3)


@cache
def verdict_of(saved: str) -> Verdict:
    return judge(load_history(SAVED / f"{saved}.jsonl"), ENOUGH)


def saved_run(folder: Path, saved: str) -> str:
    beside = folder.parent / "beside"
    beside.mkdir()
    (beside / "spec.json").write_text(ClusterSpec.local(base_port=20000, name="recorded", version="4.9.8").to_json())
    (beside / "schedule.json").write_text(Schedule(EVERY, seed=7).to_json())
    write_artifacts(
        folder,
        history=load_history(SAVED / f"{saved}.jsonl"),
        summary={
            "format": 1,
            "command": "chaos",
            "options": {"rate": 99.5, "threads": 2, "acked": 77, "timeout_s": 33.0, "consume": True},
            "cluster": {"group": "RaftNode00"},
        },
        thresholds=ENOUGH,
        title="A title",
        command=["rmqkit", "chaos"],
        beside=beside,
    )
    return str(folder)


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> Runs:
    scenario = Runs()

    @contextmanager
    def up(*_: object, spec: ClusterSpec, **__: object) -> Iterator[Any]:
        yield SimpleNamespace(
            peer_set=from_spec(spec),
            build_info=lambda: None,
            timing="stock",
            status=lambda: SimpleNamespace(group=lambda name: SimpleNamespace(summary=f"{name}: all agree")),
            nameservers=("127.0.0.1:20000",),
            name=f"run-{len(scenario.done) + 1}",
        )

    monkeypatch.setattr("rmqkit.runs.execution.run_schedule", scenario)
    monkeypatch.setattr("rmqkit.cli.runs.new_cluster", up)
    monkeypatch.setattr("rmqkit.cli.results.collecting_artifacts", lambda *_, **__: nullcontext())
    monkeypatch.setattr("rmqkit.cli.runs._warn_if_build_differs", lambda *_: None)
    return scenario


def kept(number: int) -> Path:
    """The folder of a run that did not pass."""
    (folder,) = results.RUNS_FOLDER.glob(f"*-run-{number}")
    return folder


def test_the_smallest_schedule_and_how_often_it_fails_are_printed(
    fake: Runs, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = saved_run(tmp_path / "red", LOST)
    assert cli.main(["shrink", folder, "--repeat", "2"]) == EXIT_OK
    out, err = capsys.readouterr()
    last = len(fake.done)
    assert out.splitlines() == [
        "acknowledged-lost in 2 of 2 runs with 1 of 15 faults:",
        f"  1. {Step(EVERY[7].fault, gap_s=0, hold_s=0)}",
        f"to repeat it: rmqkit replay {kept(last)}",
    ]
    assert "run 1, 7 of 15 faults: PASSED" in err or "run 1, 7 of 15 faults: acknowledged-lost again" in err
    assert cli.main(["shrink", folder, "--repeat", "2", "--json"]) == EXIT_OK
    answer = json.loads(capsys.readouterr().out)
    assert (answer["finding"], answer["failures"], answer["runs"]) == ("acknowledged-lost", 2, 2)
    assert Schedule.parse(json.dumps(answer["schedule"])).steps == fake.done[-1]


def test_a_run_that_fails_in_another_way_does_not_count(
    fake: Runs, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def does(steps: Steps) -> str:
        if len(steps) == len(EVERY):
            raise NotReadyError("no leader")
        return UNREAD

    fake.history_for = does
    assert cli.main(["shrink", saved_run(tmp_path / "red", LOST), "--repeat", "1"]) == EXIT_INCONCLUSIVE
    out, err = capsys.readouterr()
    assert out.startswith("acknowledged-lost in 0 of 1 run with 15 of 15 faults:\n")
    assert "run 1, 7 of 15 faults: another result, INCONCLUSIVE: " in err
    assert "run 3, 15 of 15 faults: no verdict: no leader" in err


@pytest.mark.parametrize("ended_by", ["Ctrl-C", "--max-runs", "--max-time"])
def test_the_best_result_so_far_is_printed_if_it_ends_early(
    fake: Runs, tmp_path: Path, capsys: pytest.CaptureFixture[str], ended_by: str
) -> None:
    def does(steps: Steps) -> str:
        if len(fake.done) == 2 and ended_by == "Ctrl-C":
            raise KeyboardInterrupt
        return LOST if has(steps, 7) else PASSED

    fake.history_for = does
    limit = {"--max-runs": ["--max-runs", "2"], "--max-time": ["--max-time", "0"]}.get(ended_by, [])
    code = cli.main(["shrink", saved_run(tmp_path / "red", LOST), "--repeat", "4", *limit])
    out, err = capsys.readouterr()
    if ended_by == "--max-time":
        assert (code, fake.done) == (EXIT_INCONCLUSIVE, [])
        assert out.startswith("acknowledged-lost with 15 of 15 faults:\n")
        assert f"not finished; to continue: rmqkit shrink {tmp_path / 'red'} --repeat 4" in out
        return
    assert code == (EXIT_INTERRUPTED if ended_by == "Ctrl-C" else EXIT_OK)
    smallest = min((steps for steps in fake.done if has(steps, 7)), key=len)
    assert out.startswith(f"acknowledged-lost in 1 of 1 run with {len(smallest)} of 15 faults:\n")
    assert f"not finished; to continue: rmqkit shrink {kept(1 + fake.done.index(smallest))} --repeat 4" in out
    assert "Traceback" not in err


def test_a_run_that_passed_is_refused(fake: Runs, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(["shrink", saved_run(tmp_path / "green", PASSED)]) == EXIT_USAGE
    assert "there is no failure" in capsys.readouterr().err
    assert fake.done == []

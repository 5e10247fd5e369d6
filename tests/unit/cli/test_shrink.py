"""Tests of ``rmqkit shrink``, also with failures that do not occur every time."""

from __future__ import annotations

import json
from itertools import count
from pathlib import Path

import pytest
from fake_runs import FAILED, INCONCLUSIVE, PASSED, FakeRun, FakeRuns
from interrupts import interrupt_before

from rmqkit import cli
from rmqkit.artifacts import saving
from rmqkit.bugs.matching import BugMatches
from rmqkit.cli.output import EXIT_INCONCLUSIVE, EXIT_INTERRUPTED, EXIT_OK, EXIT_USAGE
from rmqkit.errors import NotReadyError, NotSupportedError
from rmqkit.faults import Kill, Pause, Restart, Schedule, Step
from rmqkit.runs.shrink import Shrinker, Steps
from rmqkit.runs.start import run_plan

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


def test_a_run_without_a_result_is_repeated() -> None:
    tries = count(1)
    shrinker = Shrinker(EVERY[:1], lambda _steps: False if next(tries) % 2 else None, repeat=3)
    shrinker.shrink()
    assert (shrinker.runs[EVERY[:1]], shrinker.without_result[EVERY[:1]]) == (3, 2)


# ---- the command


@pytest.fixture
def failed(fake: FakeRuns, tmp_path: Path) -> str:
    """The folder of a run that lost a message. Further runs do so if they have the fault with the seed 7."""
    fake.full_history, fake.verdict_of = True, lambda run: FAILED if has(run.schedule.steps, 7) else PASSED
    run_plan(faults=Schedule(EVERY[7:8]), folder=tmp_path / "red")
    (tmp_path / "red" / "schedule.json").write_text(Schedule(EVERY).to_json())  # a longer history is slow to judge
    fake.full_history, fake.started, fake.done = False, [], []
    return str(tmp_path / "red")


def kept(number: int) -> Path:
    """The folder of a run that did not pass."""
    (folder,) = saving.RUNS_FOLDER.glob(f"*-run-{number}")
    return folder


def test_the_smallest_schedule_and_how_often_it_fails_are_printed(
    fake: FakeRuns, failed: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert cli.main(["shrink", failed, "--repeat", "2"]) == EXIT_OK
    out, err = capsys.readouterr()
    last = len(fake.done)
    assert out.splitlines() == [
        "acknowledged-lost in 2 of 2 runs with 1 of 15 faults:",
        f"  1. {Step(EVERY[7].fault, gap_s=0, hold_s=0)}",
        *BugMatches(unexplained=["acknowledged-lost"], release_known=False).lines(),
        f"to repeat it: rmqkit replay {kept(last)}",
    ]
    assert "run 1, 7 of 15 faults: PASSED" in err or "run 1, 7 of 15 faults: acknowledged-lost again" in err
    assert cli.main(["shrink", failed, "--repeat", "2", "--json"]) == EXIT_OK
    answer = json.loads(capsys.readouterr().out)
    assert (answer["finding"], answer["failures"], answer["runs"]) == ("acknowledged-lost", 2, 2)
    assert Schedule.parse(json.dumps(answer["schedule"])).steps == fake.done[-1].schedule.steps


def test_runs_without_a_result_are_no_evidence(fake: FakeRuns, failed: str, capsys: pytest.CaptureFixture[str]) -> None:
    def does(run: FakeRun) -> str:
        if run.schedule.steps == EVERY:
            raise NotReadyError("no leader")
        return INCONCLUSIVE

    fake.verdict_of = does
    assert cli.main(["shrink", failed, "--repeat", "1"]) == NotReadyError.exit_code
    out, err = capsys.readouterr()
    assert out.startswith("acknowledged-lost with 15 of 15 faults:\n")
    assert "not counted: 3 runs with an error or INCONCLUSIVE" in out
    assert "not finished" in out
    assert "run 1, 7 of 15 faults: not counted, because it is INCONCLUSIVE: " in err
    assert "run 3, 15 of 15 faults: not counted, because it has no verdict: no leader" in err


def test_a_fault_that_is_not_possible_ends_the_search(
    fake: FakeRuns, failed: str, capsys: pytest.CaptureFixture[str]
) -> None:
    def does(_run: FakeRun) -> str:
        raise NotSupportedError("1 of 7 steps are not possible", details=["step 1, isolate: it needs root"])

    fake.verdict_of = does
    assert cli.main(["shrink", failed, "--repeat", "2"]) == NotSupportedError.exit_code
    out, err = capsys.readouterr()
    assert len(fake.done) == 1
    assert "it needs root" in err
    assert " in 0 of " not in out


@pytest.mark.parametrize("ended_by", ["Ctrl-C", "--max-runs", "--max-time"])
def test_the_best_result_so_far_is_printed_if_it_ends_early(
    fake: FakeRuns, failed: str, capsys: pytest.CaptureFixture[str], ended_by: str
) -> None:
    def does(run: FakeRun) -> str:
        if len(fake.done) == 3 and ended_by == "Ctrl-C":
            raise KeyboardInterrupt
        return FAILED if has(run.schedule.steps, 7) else PASSED

    fake.verdict_of = does
    limit = {"--max-runs": ["--max-runs", "2"], "--max-time": ["--max-time", "0"]}.get(ended_by, [])
    code = cli.main(["shrink", failed, "--repeat", "4", *limit])
    out, err = capsys.readouterr()
    if ended_by == "--max-time":
        assert (code, fake.done) == (EXIT_INCONCLUSIVE, [])
        assert out.startswith("acknowledged-lost with 15 of 15 faults:\n")
        assert f"not finished; to continue: rmqkit shrink {failed} --repeat 4" in out
        return
    assert code == (EXIT_INTERRUPTED if ended_by == "Ctrl-C" else EXIT_OK)
    done = [run.schedule.steps for run in fake.done[:2]]
    smallest = min((steps for steps in done if has(steps, 7)), key=len)
    assert out.startswith(f"acknowledged-lost in 1 of 1 run with {len(smallest)} of 15 faults:\n")
    assert f"not finished; to continue: rmqkit shrink {kept(1 + done.index(smallest))} --repeat 4" in out
    assert "Traceback" not in err


@pytest.mark.usefixtures("unhandled_signals_fail")
def test_the_result_is_printed_after_a_signal_between_two_runs(
    failed: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    interrupt_before(monkeypatch, "rmqkit.runs.shrink._shows")
    assert cli.main(["shrink", failed]) == EXIT_INTERRUPTED
    assert "not finished; to continue" in capsys.readouterr().out


def test_a_run_that_passed_is_refused(fake: FakeRuns, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    fake.full_history = True
    assert cli.main(["shrink", str(run_plan(folder=tmp_path / "green").folder)]) == EXIT_USAGE
    assert "there is no failure" in capsys.readouterr().err
    assert len(fake.done) == 1

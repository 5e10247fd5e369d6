"""Each command that records a run keeps its evidence, whichever signal arrives in whichever phase.

The signals are real, the clusters are not.
tests/integration/drills/runs/test_execution.py has the phases inside ``run_schedule``,
and tests/cluster/test_interrupt.py has real brokers.
"""

from __future__ import annotations

import errno
import shutil
import signal
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from fake_runs import FAILED, FakeRuns, raising
from interrupts import EACH_SIGNAL, interrupt_before

from rmqkit.cli.output import EXIT_FAILED, EXIT_INTERRUPTED, EXIT_MACHINE, EXIT_USAGE
from rmqkit.drills.artifacts.run_folder import load
from rmqkit.errors import MachineError
from rmqkit.history import load_history

pytestmark = pytest.mark.usefixtures("unhandled_signals_fail")

RunRmqkit = Callable[..., tuple[int, str, str]]
PHASES = {
    "traffic": "fake_runs.FakeRuns.verdict",
    "logs": "rmqkit.drills.artifacts.collect.copy_logs",
    "down": "fake_runs.FakeRuns.stop",
    "save": "rmqkit.drills.artifacts.run_folder.save_history",
}


@pytest.fixture(autouse=True)
def failing(fake: FakeRuns, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let every run fail. A run without a verdict is judged when it is saved, which is slow and has its own tests."""
    fake.verdict_of = lambda _run: FAILED
    monkeypatch.setattr("rmqkit.drills.artifacts.saved_runs.judge_run", lambda *_: None)


def only_run(folder: Path) -> Path:
    (manifest,) = folder.rglob("report.json")
    return manifest.parent


@pytest.mark.parametrize("phase", PHASES)
@pytest.mark.parametrize("command", ["drill", "chaos"])
def test_a_signal_keeps_the_run(
    fake: FakeRuns,
    run_rmqkit: RunRmqkit,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    runs: Path,
    command: str,
    phase: str,
) -> None:
    argv = (command, "--history", tmp_path / "history")
    interrupt_before(monkeypatch, PHASES[phase])
    assert (run_rmqkit(*argv)[0], fake.running) == (EXIT_INTERRUPTED, 0)
    saved, is_complete = load(only_run(runs)), phase != "traffic"
    assert saved.recorded == (FAILED if is_complete else None)
    assert (only_run(runs) / "logs" / "n2" / "console.log").exists()
    for history in (saved.history, load_history(tmp_path / "history")):
        assert (history.send_count, not history.incomplete) == (1, is_complete)


@EACH_SIGNAL
def test_further_signals_do_not_keep_a_run_from_being_saved(
    run_rmqkit: RunRmqkit, monkeypatch: pytest.MonkeyPatch, runs: Path, number: int
) -> None:
    for phase in ("logs", "down", "save"):
        interrupt_before(monkeypatch, PHASES[phase], number)
    assert run_rmqkit("drill")[0] == EXIT_INTERRUPTED
    assert load(only_run(runs)).recorded == FAILED


def test_a_run_under_nohup_survives_its_terminal(run_rmqkit: RunRmqkit, monkeypatch: pytest.MonkeyPatch) -> None:
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    for target in PHASES.values():
        interrupt_before(monkeypatch, target, signal.SIGHUP)
    assert run_rmqkit("drill")[0] == EXIT_FAILED


# ---- settings and output


@pytest.mark.parametrize("command", ["drill", "chaos"])
def test_an_invalid_query_memory_is_refused_before_a_cluster_starts(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setenv("RMQKIT_QUERY_MEMORY", "4")
    code, _, err = run_rmqkit(command, "--report", tmp_path / "new")
    assert (code, fake.started) == (EXIT_USAGE, [])
    assert "RMQKIT_QUERY_MEMORY=4 is not a valid size" in err


def test_a_run_is_saved_although_no_query_works(
    run_rmqkit: RunRmqkit, monkeypatch: pytest.MonkeyPatch, runs: Path
) -> None:
    monkeypatch.setattr("rmqkit.drills.runs.execution.timelines", raising(MachineError("no memory")))
    assert run_rmqkit("drill")[0] == EXIT_MACHINE
    assert load(only_run(runs)).recorded == FAILED


@pytest.mark.parametrize(("streams", "code"), [(["stderr"], EXIT_FAILED), (["stderr", "stdout"], EXIT_MACHINE)])
def test_a_run_is_saved_although_its_output_goes_to_a_full_disk(
    run_rmqkit: RunRmqkit, runs: Path, streams: list[str], code: int
) -> None:
    with pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
        for name in streams:
            patch.setattr(f"sys.{name}", stack.enter_context(Path("/dev/full").open("w")))
        assert run_rmqkit("drill")[0] == code
    saved = load(only_run(runs))
    assert (saved.recorded, saved.summary["ended_by"]) == (FAILED, "verdict")


def test_a_run_is_saved_without_its_logs_if_they_fit_nowhere(
    run_rmqkit: RunRmqkit, monkeypatch: pytest.MonkeyPatch, runs: Path
) -> None:
    copy = shutil.copyfile

    def copy_unless_log(source: Any, target: Any, **options: Any) -> Any:
        if str(target).endswith(".log"):
            raise OSError(errno.ENOSPC, "No space left on device")
        return copy(source, target, **options)

    monkeypatch.setattr(shutil, "copyfile", copy_unless_log)
    code, _, err = run_rmqkit("drill")
    assert (code, load(only_run(runs)).recorded) == (EXIT_FAILED, FAILED)
    assert "trying again without the logs" in err
    assert "The logs were left out" in load(only_run(runs)).summary["notes"][-1]

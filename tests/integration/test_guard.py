"""Nothing outlives a guarded command or its owner, with and without Linux's prctl."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import psutil
import pytest

from rmqkit.resources import start_time
from rmqkit.services.fixtures.service import ServiceCopy
from rmqkit.system import processes
from rmqkit.system.processes import GuardedProcess
from rmqkit.waiting import Pending, wait_until

TREE = "sleep 60 & echo $$ $! $(setsid -w sh -c 'sleep 60 >/dev/null & echo $!'); exec sleep 60"
"""Prints the ids of the command, a background job and a daemon."""
WITHOUT_PRCTL = """
import ctypes, runpy, sys
ctypes.CDLL = lambda name: object()
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
"""
OWNER = """
import os, sys
from rmqkit.system import processes
processes.GUARD = sys.argv[2:]
process = processes.GuardedProcess(["sh", "-c", sys.argv[1]], cleanup=["touch", "cleaned"])
if os.fork():  # the fork keeps the guard's pipe open
    os.write(2, b"forked\\n")
sys.stdin.read()
"""


@pytest.fixture(params=["with prctl", "without prctl"])
def any_system(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "without prctl":
        *python, program = processes.GUARD
        monkeypatch.setattr(processes, "GUARD", (*python, "-c", WITHOUT_PRCTL, program))


def running(pids: str) -> list[int]:
    return [pid for pid in map(int, pids.split()) if start_time(pid)]


def wait_ended(pids: str) -> None:
    wait_until(lambda: not running(pids) or Pending(str(running(pids))), label="all have ended", timeout_s=20)


@pytest.mark.usefixtures("any_system")
@pytest.mark.parametrize("action", ["terminate", "kill"])
def test_the_daemons_of_a_service_end_with_it(action: str) -> None:
    with ServiceCopy(["sh", "-c", TREE], env=os.environ, cwd=None, container="") as copy:
        pids = wait_until(lambda: copy.output() or Pending("no output"), label="it has started", timeout_s=20)
        assert len(running(pids)) == 3
        getattr(copy, action)()
        wait_ended(pids)


@pytest.mark.usefixtures("any_system")
def test_a_paused_command_and_its_daemons_end_with_a_killed_owner(tmp_path: Path) -> None:
    argv = [sys.executable, "-c", OWNER, TREE, *processes.GUARD]
    pipe = subprocess.PIPE
    with subprocess.Popen(argv, stdin=pipe, stdout=pipe, stderr=pipe, text=True, cwd=tmp_path) as owner:
        assert owner.stderr.readline() == "forked\n"
        pids = owner.stdout.readline()
        command, _job, _daemon = running(pids)
        guard = psutil.Process(command).ppid()
        os.kill(command, signal.SIGSTOP)
        owner.kill()
        wait_ended(f"{pids} {guard}")
    assert (tmp_path / "cleaned").exists()


@pytest.mark.usefixtures("any_system")
def test_the_command_of_another_guard_keeps_running() -> None:
    with GuardedProcess(["sleep", "60"]) as other:
        GuardedProcess(["sleep", "60"]).close()
        assert start_time(other.pid)


def test_the_command_ends_with_a_killed_guard() -> None:
    with GuardedProcess(["sleep", "60"]) as process:
        psutil.Process(process.pid).parent().kill()
        wait_ended(str(process.pid))


def test_closing_ends_the_children_of_a_shell_whose_guard_was_killed() -> None:
    with GuardedProcess(["sh", "-c", "sleep 60 & echo $!; wait"], stdout=subprocess.PIPE) as process:
        child = process.stdout.readline().decode()
        psutil.Process(process.pid).parent().kill()
    wait_ended(child)


def test_suspending_reaches_other_process_groups() -> None:
    with GuardedProcess(["sh", "-c", TREE], stdout=subprocess.PIPE) as process:
        tree = [psutil.Process(int(pid)) for pid in process.stdout.readline().split()]

        def wait_for(status: str) -> None:
            wait_until(
                lambda: all(each.status() == status for each in tree) or Pending("not all"), label=status, timeout_s=20
            )

        with process.suspended():
            wait_for(psutil.STATUS_STOPPED)
        wait_for(psutil.STATUS_SLEEPING)


def test_a_missing_program_is_named_and_leaves_no_descriptor_open() -> None:
    before = psutil.Process().num_fds()
    with pytest.raises(FileNotFoundError, match="no-such-program"):
        GuardedProcess(["no-such-program"], stdout=subprocess.PIPE)
    assert psutil.Process().num_fds() <= before


@pytest.mark.parametrize(
    ("cleanup", "reason"),
    [
        (["sh", "-c", "echo no engine >&2; exit 1"], "exit code 1: no engine"),
        (["/nonexistent"], "No such file"),
        (["sleep", "60"], "timed out"),
    ],
)
def test_a_failed_cleanup_is_reported_and_keeps_the_exit_code(
    cleanup: list[str], reason: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    impatient = "import sys, rmqkit.system.guard as g; g._CLEANUP_TIMEOUT_S = 2; sys.exit(g.main(*sys.argv[1:]))"
    monkeypatch.setattr(processes, "GUARD", (sys.executable, "-c", impatient))
    with GuardedProcess(["sh", "-c", "exit 7"], cleanup=cleanup) as process:
        assert process.wait(30) == 7
    assert reason in caplog.text


def test_a_late_kill_from_another_thread_does_not_reach_the_next_process() -> None:
    is_writing = threading.Event()
    is_replaced = threading.Event()
    with GuardedProcess(["true"]) as old:
        old.wait(30)
        descriptor = old._requests.fileno()

        def write_late(data: bytes) -> None:
            """Like a thread that loses the processor just before the system call."""
            if not is_writing.is_set():
                is_writing.set()
                is_replaced.wait(1)
            os.write(descriptor, data)

        old._requests.write = write_late  # type: ignore[method-assign,assignment]
        killer = threading.Thread(target=old.kill)
        killer.start()
        assert is_writing.wait(30)
    with GuardedProcess(["sleep", "0.3"]) as new:
        is_replaced.set()
        killer.join(30)
        assert new.wait(30) == 0

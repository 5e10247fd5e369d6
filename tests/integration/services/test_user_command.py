"""The user's command as a real process: its output, its signals and its end."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from rmqkit.resources import start_time
from rmqkit.services.command import GRACE_S, TAIL_LINES, Command
from rmqkit.system.signals import Terminated
from rmqkit.waiting import Pending, wait_until


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def start(*argv: str, limit_s: float = 60) -> Command:
    return Command(argv, env=os.environ, log=Path("log"), limit_s=limit_s, on_line=lambda _: None)


def finish(script: str, *, limit_s: float = 60) -> Command:
    with start("sh", "-c", script, limit_s=limit_s) as command:
        command.wait()
    return command


@pytest.mark.parametrize(("end", "code"), [("exit 0", 0), ("exit 7", 7), ("kill -9 $$", 137)])
def test_the_exit_code_and_the_end_of_the_output_are_kept(end: str, code: int) -> None:
    command = finish(f"cat; seq 30000; printf 'last\\377' >&2; {end}")
    assert (command.exit_code, command.timed_out, len(command.tail)) == (code, False, TAIL_LINES)
    assert list(command.tail)[-2:] == ["30000", "last\N{REPLACEMENT CHARACTER}"]


def test_a_hanging_command_is_stopped() -> None:
    assert finish("sleep 600", limit_s=0.2).timed_out


def test_the_end_of_background_jobs_does_not_count_against_the_time_limit() -> None:
    job = "(while kill -0 $$; do sleep 0.01; done; touch ended; sleep 0.5) &"
    with start("sh", "-c", f"trap '' TERM; {job}", limit_s=0) as command:
        wait_until(lambda: Path("ended").exists() or Pending("it runs"), label="the command ends", timeout_s=30)
        command.wait()
    assert (command.exit_code, command.timed_out) == (0, False)


def test_background_jobs_and_daemons_end_with_the_command() -> None:
    command = finish("sleep 60 & echo $!; setsid -w sh -c 'sleep 60 & echo $!'")
    assert [start_time(int(pid)) for pid in command.tail] == ["", ""]


@pytest.mark.parametrize(("error", "number"), [(KeyboardInterrupt, signal.SIGINT), (Terminated, signal.SIGTERM)])
def test_a_signal_reaches_a_grandchild_once_and_lets_it_clean_up(error: type[BaseException], number: int) -> None:
    Path("child.py").write_text(
        "import signal\nsignal.pthread_sigmask(signal.SIG_BLOCK, {2, 15})\nprint('ready')\n"
        "print(int(signal.sigwait({2, 15})), signal.sigtimedwait({2, 15}, 0.3))"
    )
    with suppress(error), start("sh", "-c", '"$0" -u child.py; true', sys.executable) as command:
        assert command.wait(lambda: "ready" in command.tail)
        raise error
    assert list(command.tail) == ["ready", f"{number} None"]


def test_a_second_ctrl_c_ends_a_command_that_ignores_the_first() -> None:
    script = f"trap 'kill -INT {os.getpid()}' INT; echo ready; while :; do sleep 0.05; done"
    with suppress(KeyboardInterrupt), start("sh", "-c", script) as command:
        command.wait(lambda: "ready" in command.tail)
        raise KeyboardInterrupt
    assert command.exit_code == 137
    assert command.duration_s < GRACE_S

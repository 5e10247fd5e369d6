"""Runs commands so that each signal reaches them once, as SIGINT, and they can clean up.

``session.run`` cannot do that: it passes on neither SIGTERM nor a SIGINT that only nox received.
"""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path

ROOT = Path(__file__).absolute().parents[2]
VENV = Path(sys.prefix)
BIN = VENV / "bin"
PYTHON = BIN / "python"

SET_UP_FAILED = 4
INTERRUPTED = 130
LOWEST_PRIORITY = 19

_interrupted = threading.Event()
_children: set[int] = set()


class Abort(Exception):  # noqa: N818 - an interruption is no error
    """Ends the whole run."""

    def __init__(self, step: str, code: int) -> None:
        super().__init__(f"{step} (the run ended here, exit code {code})")
        self.code = code


def say(text: str) -> None:
    line = f"\033[1m==> {text}\033[0m" if sys.stderr.isatty() else f"==> {text}"
    print(line, file=sys.stderr, flush=True)


def handle_signals() -> None:
    signal.signal(signal.SIGINT, interrupt)
    signal.signal(signal.SIGTERM, interrupt)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup
        signal.signal(signal.SIGHUP, interrupt)


def interrupt(*_: object) -> None:
    """Send SIGINT to the running commands, and let no other one start."""
    _interrupted.set()
    for child in list(_children):
        _interrupt_group(child)


def _interrupt_group(leader: int) -> None:
    with suppress(ProcessLookupError, PermissionError):  # macOS raises the latter for a group that has ended
        os.killpg(leader, signal.SIGINT)


def is_interrupted() -> bool:
    return _interrupted.is_set()


def execute(
    step: str,
    *command: str | Path,
    env: Mapping[str, str] | None = None,
    stdin: Path = Path(os.devnull),
    stdout: Path | None = None,
    log: Path | None = None,
    when_idle: bool = False,
) -> int:
    """Return the exit code of a command, or abort after a signal once it has ended. ``log`` gets both outputs.

    With ``when_idle``, the command gets only the processor time that nothing else needs.
    """
    if is_interrupted():
        raise Abort(step, INTERRUPTED)
    with ExitStack() as files:
        target = log or stdout
        child = subprocess.Popen(
            command,
            env={**os.environ, **(env or {})},
            stdin=files.enter_context(stdin.open()),
            stdout=files.enter_context(target.open("a")) if target else None,
            stderr=subprocess.STDOUT if log else None,
            # Either makes a process group. Otherwise Ctrl-C would arrive twice, and abort the clean-up.
            process_group=None if when_idle else 0,
            start_new_session=when_idle,
        )
    _children.add(child.pid)
    if when_idle:
        _lower_priority(child.pid)
    if is_interrupted():  # while the command was starting
        _interrupt_group(child.pid)
    code = child.wait()
    _children.remove(child.pid)
    if is_interrupted():
        raise Abort(step, INTERRUPTED)
    return code


def _lower_priority(leader: int) -> None:
    os.setpriority(os.PRIO_PGRP, leader, LOWEST_PRIORITY)
    # Some kernels first share the processors among sessions, and every broker has its own session.
    with suppress(OSError):
        Path(f"/proc/{leader}/autogroup").write_text(str(LOWEST_PRIORITY))


def clean_up(*command: str | Path, env: Mapping[str, str] | None = None) -> None:
    """Run a command even after a signal, and keep further signals from it."""
    subprocess.run(command, env={**os.environ, **(env or {})}, stdin=subprocess.DEVNULL, process_group=0, check=False)


def output_of(*command: str | Path, env: Mapping[str, str] | None = None) -> str:
    """Return the output of a quick command, or "" if it fails."""
    done = subprocess.run(command, env={**os.environ, **(env or {})}, capture_output=True, text=True, check=False)
    return done.stdout if done.returncode == 0 else ""

"""A program that runs the user's command, and ends its whole process tree. It imports only the standard library.

Each byte on standard input is a signal number. The first goes to the command, and the second ends the grace period.
The end of the input means that rmqkit was killed, and counts as SIGTERM.
"""

from __future__ import annotations

import ctypes
import os
import select
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

GRACE_S = 10.0
"""How long the command may take to clean up, for example to stop its containers."""
_POLL_S = 0.02
_PR_SET_CHILD_SUBREAPER = 36


def main(argv: list[str]) -> int:
    """Return the command's exit code as a shell does."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: None)  # the command would inherit SIG_IGN
    if sys.platform == "linux":  # adopt daemons, which leave the process group
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        command = subprocess.Popen(argv, stdin=subprocess.DEVNULL, start_new_session=True)
    except OSError as error:
        sys.stderr.write(f"{argv[0]} cannot be started: {error.strerror}\n")
        return 126
    request = None
    while request is None and command.returncode is None:
        request = _poll(command)
    with suppress(ProcessLookupError, PermissionError):  # the group is empty
        os.killpg(command.pid, request[0] if request else signal.SIGTERM)
        deadline = time.monotonic() + GRACE_S
        while time.monotonic() < deadline and not _poll(command):
            os.killpg(command.pid, 0)
        os.killpg(command.pid, signal.SIGKILL)
    while _kill_children():
        _poll(command)
    code = command.wait()
    return 128 - code if code < 0 else code


def _poll(command: subprocess.Popen[bytes]) -> bytes | None:
    """Wait a moment, and reap the children that have exited. Returns the next byte of the input, if it is ready."""
    time.sleep(_POLL_S)
    with suppress(ChildProcessError):
        while (exited := os.waitpid(-1, os.WNOHANG))[0]:
            if exited[0] == command.pid:
                command.returncode = os.waitstatus_to_exitcode(exited[1])
    return os.read(0, 1) if select.select([0], [], [], 0)[0] else None


def _kill_children() -> bool:
    """Kill every child, and return whether there was one. This process then adopts their children."""
    found = False
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, IndexError):
            if int((process / "stat").read_bytes().rpartition(b")")[2].split()[1]) == os.getpid():
                os.kill(int(process.name), signal.SIGKILL)
                found = True
    return found


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""A program that runs a command, and ends its whole process tree when it exits or when rmqkit does.

``GuardedProcess`` in ``processes.py`` starts it with two pipes. It answers on one with the command's process id. Each
byte on the other is a signal number: the first goes to the command's process group, and the second ends the grace
period. Zero terminates the command without a time limit. The end of that pipe means that rmqkit was killed.
A second answer reports a clean-up that failed. To start quickly, it imports only ``platforms`` of rmqkit.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from queue import Empty, SimpleQueue

if not __package__:
    sys.path.append(os.path.abspath(f"{__file__}/../../.."))  # noqa: PTH100 - pathlib is slow to import

from rmqkit.system.platforms import SIGKILL, ProcessTree, descriptor_of

_POLL_S = 0.02
_CLEANUP_TIMEOUT_S = 60.0


def _read_requests(pipe: int, requests: SimpleQueue[bytes]) -> None:
    """Runs in a thread, because Windows cannot wait for a pipe with a time limit."""
    while request := os.read(pipe, 1):
        requests.put(request)
    requests.put(b"")


def _next_request(requests: SimpleQueue[bytes]) -> bytes | None:
    """Wait a moment for a byte. Returns None if none has arrived, and no bytes at the end of the pipe."""
    try:
        return requests.get(timeout=_POLL_S)
    except Empty:
        return None


def _watch(tree: ProcessTree, pipe: int, *, owner: int, grace_s: float) -> None:
    """Wait for a reason to end the tree. Then signal its process group, and give it ``grace_s`` to exit."""
    requests: SimpleQueue[bytes] = SimpleQueue()
    threading.Thread(target=_read_requests, args=(pipe, requests), daemon=True).start()
    request = None
    # The pipe does not show the owner's end while a fork of the owner keeps it open.
    while request is None and tree.command.returncode is None and (os.name == "nt" or os.getppid() == owner):
        request = _next_request(requests)
        if request == b"\0":
            tree.terminate()
            request = None
        tree.reap()
    number = request[0] if request else signal.SIGTERM
    if not grace_s or number == SIGKILL or not tree.group_runs():
        return
    tree.ask_to_end(number)
    deadline = time.monotonic() + grace_s
    while tree.group_runs() and time.monotonic() < deadline:
        if _next_request(requests):
            return
        tree.reap()


def _answer(pipe: int, **answer: int | str | None) -> None:
    with suppress(OSError):  # the owner has exited, which _watch notices
        os.write(pipe, json.dumps(answer).encode() + b"\n")


def _clean_up(argv: list[str], answers: int) -> None:
    """Run the clean-up command, and tell the owner if it fails."""
    try:
        done = subprocess.run(argv, capture_output=True, errors="replace", timeout=_CLEANUP_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        _answer(answers, cleanup_error=str(error))
        return
    if done.returncode:
        reason = done.stderr.strip()[-500:]  # it must fit into the pipe, which is read after this process has exited
        _answer(answers, cleanup_error=f"exit code {done.returncode}: {reason}")


def main(options_json: str, *argv: str) -> int:
    """Return the command's exit code as a shell does."""
    options = json.loads(options_json)
    sys.path.append(options["psutil"])
    answers = descriptor_of(options["answers"])
    for number in options["interrupts"]:
        signal.signal(number, lambda *_: None)  # the command would inherit SIG_IGN
    try:
        tree = ProcessTree(list(argv))
    except OSError as error:
        _answer(answers, errno=error.errno)
        return 126
    try:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)  # writing to a command that has closed its input must fail
        _answer(answers, pid=tree.command.pid)
        _watch(tree, descriptor_of(options["requests"]), owner=options["owner"], grace_s=options["grace_s"])
    finally:
        tree.kill()
    if options["cleanup"]:
        _clean_up(options["cleanup"], answers)
    code = tree.command.returncode
    return 128 - code if code < 0 else code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

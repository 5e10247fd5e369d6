"""A child process that reads commands and writes answers as lines of JSON."""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
import threading
from collections import deque
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from typing import Any

from rmqkit.errors import DriverError, error_summary
from rmqkit.system.processes import GuardedProcess
from rmqkit.waiting import Deadline

WRITE_TIMEOUT_S = 5.0
"""A process that reads nothing for this long is stuck."""
_EXIT_TIMEOUT_S = 5.0  # enough for a killed process and its threads to end
_LAST_LINES = 20


class NotWrittenError(DriverError):
    """The command did not reach the process, so it certainly was not carried out."""


class LineProcess:
    """A running process. Several threads may use it.

    Each command has a number (``id``), which its answer repeats. Other lines of the process are events, which
    are passed to :meth:`on_event`. If the process ends, :meth:`end_error` is the result of all pending commands. Raises
    OSError if the process cannot be started. ``grace_s`` is as for ``GuardedProcess``.
    """

    def __init__(
        self, command: Sequence[str], *, name: str, environment: Mapping[str, str] | None = None, grace_s: float = 0.0
    ) -> None:
        self._process = GuardedProcess(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environment,
            grace_s=grace_s,
        )
        assert self._process.stdin is not None
        self._stdin = self._process.stdin
        if sys.platform != "win32":
            os.set_blocking(self._stdin.fileno(), False)
        self._lock = threading.Lock()
        self._writing = threading.Lock()  # a separate lock, so that reading does not wait for writing
        self._number = 0
        self._pending: dict[int, Future[dict[str, Any]]] = {}
        self._ended = False
        self._closing = False
        self._last_lines: deque[str] = deque(maxlen=_LAST_LINES)
        self.hello: Future[dict[str, Any]] = Future()
        """The event that says whether the client has started, which :meth:`on_event` puts here."""
        errors = threading.Thread(target=self._read_errors, name=f"{name}-err", daemon=True)
        self._threads = [errors, threading.Thread(target=self._read, name=f"{name}-out", daemon=True)]
        for thread in self._threads:  # _read() joins the other thread, which must have started
            thread.start()

    def on_event(self, event: dict[str, Any]) -> None:
        """Handle an event. Called in the thread that reads the output, so it must not block."""
        raise NotImplementedError

    def on_end(self) -> None:
        """Handle the end of the process. Called in the same thread as :meth:`on_event`."""

    def end_error(self) -> Exception:
        """Return the error for a process that has ended."""
        raise NotImplementedError

    def terminate(self) -> None:
        """Kill the process, without waiting for its end."""
        self._process.kill()

    @property
    def pid(self) -> int:
        """The process id."""
        return self._process.pid

    @property
    def alive(self) -> bool:
        """Whether the process is running and accepts commands."""
        return not self._ended and self._process.poll() is None

    @property
    def last_lines(self) -> Sequence[str]:
        """The last lines that the process wrote to its standard error."""
        return tuple(self._last_lines)

    def send(self, command: Mapping[str, Any]) -> Future[dict[str, Any]]:
        """Write a command and return a future for its answer. Raises :class:`NotWrittenError`."""
        answer: Future[dict[str, Any]] = Future()
        with self._lock:
            if self._ended or self._closing:
                raise self._ended_error()
            self._number += 1
            number = self._number
            self._pending[number] = answer
        try:
            self.write({"id": number, **command})
        except NotWrittenError:
            with self._lock:
                self._pending.pop(number, None)
            raise
        return answer

    def write(self, line: Mapping[str, Any]) -> None:
        """Write one line. A process that does not read it is killed, so that it cannot act on half a line.

        Raises :class:`NotWrittenError`.
        """
        with self._writing:
            try:
                write_all(self._stdin, json.dumps(line, separators=(",", ":")).encode() + b"\n")
            except (OSError, ValueError) as error:
                if isinstance(error, BrokenPipeError) and self._wait_for_exit():
                    raise self._ended_error() from error
                self.terminate()
                self._wait_for_exit()  # so that the next caller does not consider it alive
                raise NotWrittenError(f"process {self.pid} was killed: {error}") from error

    def close_input(self) -> None:
        """Close the standard input of the process."""
        with self._writing, suppress(OSError):  # unwritten data
            self._stdin.close()

    def kill(self) -> None:
        """Kill the process and release its resources."""
        self._closing = True
        self.terminate()
        self.release()

    def release(self) -> None:
        """Wait for the end of the process, and close its streams."""
        self._process.wait()
        for thread in self._threads:
            if thread is not threading.current_thread():
                thread.join(_EXIT_TIMEOUT_S)
        self.close_input()
        self._process.close()

    def _wait_for_exit(self) -> bool:
        """Wait a few seconds for the process to exit, and return whether it has."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(_EXIT_TIMEOUT_S)
        return self._process.poll() is not None

    def _ended_error(self) -> NotWrittenError:
        return NotWrittenError(f"the process accepts no commands: {error_summary(self.end_error())}")

    def _read(self) -> None:
        assert self._process.stdout is not None
        for text in self._process.stdout:
            try:
                line = json.loads(text)
            except ValueError:
                self._last_lines.append(f"(not JSON) {text[:200].decode('utf-8', 'replace')}")
                continue
            self._take(line)
        self._process.wait()
        self._threads[0].join(_EXIT_TIMEOUT_S)
        error = self.end_error()
        with self._lock:
            self._ended = True
            pending = list(self._pending.values())
            self._pending = {}
        for future in (self.hello, *pending):
            if not future.done():
                future.set_exception(error)
        self.on_end()

    def _take(self, line: dict[str, Any]) -> None:
        if "id" in line:
            with self._lock:
                answer = self._pending.pop(line["id"], None)
            if answer is not None:
                answer.set_result(line)
        else:
            self.on_event(line)

    def _read_errors(self) -> None:
        assert self._process.stderr is not None
        for line in self._process.stderr:
            self._last_lines.append(line.decode(errors="replace").rstrip())


def write_all(stream: Any, data: bytes) -> None:
    """Write all of ``data`` to a non-blocking pipe (``os.set_blocking``), without Python's buffers.

    Raises TimeoutError if the process reads nothing for :data:`WRITE_TIMEOUT_S`, and another OSError or a ValueError
    if the pipe is closed. Part of the data may then have been written.
    """
    if sys.platform == "win32":  # it cannot wait for a pipe, so the pipe blocks a thread until the process is killed
        writer = ThreadPoolExecutor(1)
        writing = writer.submit(os.write, stream.fileno(), data)
        writer.shutdown(wait=False)
        if not wait([writing], WRITE_TIMEOUT_S).done:
            raise TimeoutError(f"it did not read its input within {WRITE_TIMEOUT_S:g} s")
        writing.result()
        return
    waiter = select.poll()
    waiter.register(stream.fileno(), select.POLLOUT)
    deadline = Deadline.after(WRITE_TIMEOUT_S)
    while data:
        try:
            data = data[os.write(stream.fileno(), data) :]
            deadline = Deadline.after(WRITE_TIMEOUT_S)
        except BlockingIOError:
            if not waiter.poll(deadline.left_s * 1000) and deadline.passed:
                raise TimeoutError(f"it read no input for {WRITE_TIMEOUT_S:g} s") from None

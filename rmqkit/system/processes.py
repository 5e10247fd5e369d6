"""Child processes that leave nothing behind, even if rmqkit is killed."""

from __future__ import annotations

import errno
import importlib.util
import json
import logging
import os
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Any, Final

from rmqkit.resources import Closing, temp_prefix
from rmqkit.system import platforms
from rmqkit.system.signals import INTERRUPTS, signals_deferred

_BARE_PYTHON: Final = (platforms.PYTHON, "-I", "-S")
"""The options make Python ignore the environment, which is meant for the guarded command."""
GUARD: Final = (*_BARE_PYTHON, str(Path(__file__).with_name("guard.py")))
_REMOVE_FOLDER: Final = """
import os, shutil, sys, time
for _ in range(300):  # a program that is being stopped may still write to it
    shutil.rmtree(sys.argv[1], ignore_errors=True)
    if not os.path.exists(sys.argv[1]):
        break
    time.sleep(0.1)
"""

logger = logging.getLogger(__name__)


def psutil_folder() -> str:
    """Return the folder from which a Python without site packages can import psutil."""
    spec = importlib.util.find_spec("psutil")
    assert spec is not None
    return str(Path(str(spec.origin)).parent.parent)


def _report_failed_cleanup(answers: IO[bytes], cleanup: Sequence[str]) -> None:
    if sys.platform != "win32":
        os.set_blocking(answers.fileno(), False)  # the guard has exited, but a fork may keep the pipe open
    for line in answers:
        error = json.loads(line).get("cleanup_error")
        if error:
            logger.warning("the clean-up failed (%s); run it again: %s", error, platforms.join_command(cleanup))


class GuardedProcess(Closing):
    """A running command. Everything that it starts ends when it exits, when it is closed, or when this process ends.

    With ``grace_s``, its process group first gets SIGTERM, and this many seconds to exit. The command ``cleanup`` runs
    last. ``options`` are the streams, ``env`` and ``cwd`` of :class:`subprocess.Popen`. The command has a session of
    its own, so Ctrl-C does not reach it. Raises OSError if it cannot be started. If ``cleanup`` fails, ``close``
    logs a warning. The file descriptors in ``keep_open`` stay open until the command ends, even if this process dies.
    On Windows, Ctrl-C takes the place of SIGTERM.
    """

    def __init__(
        self,
        argv: Sequence[str | os.PathLike[str]],
        *,
        grace_s: float = 0.0,
        cleanup: Sequence[str] = (),
        keep_open: Sequence[int] = (),
        stdin: int = subprocess.DEVNULL,
        **options: Any,
    ) -> None:
        self._requests_lock = threading.RLock()  # a signal handler may call end()
        with ExitStack() as undo:
            with signals_deferred(), ExitStack() as pipes:
                request_reader, request_writer = os.pipe()
                pipes.callback(os.close, request_reader)
                self._requests = os.fdopen(request_writer, "wb", buffering=0)
                undo.callback(self._close_requests)
                answer_reader, answer_writer = os.pipe()
                pipes.callback(os.close, answer_writer)
                answers = undo.enter_context(os.fdopen(answer_reader, "rb"))
                guard_options = {
                    "requests": platforms.handle_of(request_reader),
                    "answers": platforms.handle_of(answer_writer),
                    "interrupts": INTERRUPTS,
                    "owner": os.getpid(),
                    "grace_s": grace_s,
                    "cleanup": list(cleanup),
                    "psutil": psutil_folder(),
                }
                self._guard: subprocess.Popen[bytes] = subprocess.Popen(
                    [*GUARD, json.dumps(guard_options), *argv],
                    stdin=stdin,
                    **platforms.detached([request_reader, answer_writer, *keep_open]),
                    **options,
                )
                undo.callback(_report_failed_cleanup, answers, cleanup)
                after_guard = undo.enter_context(ExitStack())
                undo.enter_context(self._guard)
                undo.callback(self.end)
            answer = json.loads(answers.readline() or "{}")
            if "pid" not in answer:
                number = answer.get("errno", errno.ECHILD)
                raise OSError(number, os.strerror(number), os.fspath(argv[0]))
            after_guard.callback(self._kill_unguarded, answer["pid"])
            self._undo = undo.pop_all()
        self.pid: int = answer["pid"]
        """The process id of the command itself."""
        self.stdin = self._guard.stdin
        self.stdout = self._guard.stdout
        self.stderr = self._guard.stderr

    def _kill_unguarded(self, group: int) -> None:
        """A guard that dies of a signal takes at most the command with it, which may be only a shell."""
        if self._guard.wait() < 0:
            platforms.kill_group(group)

    @property
    def has_exited(self) -> bool:
        """Whether the command itself has ended. The guard may still be cleaning up."""
        return not platforms.exists(self.pid) or self.poll() is not None

    def poll(self) -> int | None:
        """Return the exit code, or None while a process runs. After a signal, it is 128 plus the signal's number."""
        return self._guard.poll()

    def wait(self, timeout_s: float | None = None) -> int:
        """Wait until all processes have ended, and return the exit code. Raises subprocess.TimeoutExpired."""
        return self._guard.wait(timeout_s)

    def terminate(self) -> None:
        """Send SIGTERM to the command alone, if it still runs. It may take any time to exit."""
        self.end(0)

    def end(self, number: int = signal.SIGTERM) -> None:
        """Begin the grace period with this signal. Without a grace period, or during it, kill all processes."""
        with self._requests_lock, suppress(OSError, ValueError):  # the guard has exited
            self._requests.write(bytes([number]))

    def _close_requests(self) -> None:
        # Without the lock, another thread's request could reach the next guard, whose pipe reuses the descriptor.
        with self._requests_lock:
            self._requests.close()

    def kill(self) -> None:
        """Kill all processes, without a grace period."""
        self.end(platforms.SIGKILL)

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Stop the command and its descendants during the block."""
        with ExitStack() as stack:
            if self.poll() is None:
                stack.callback(platforms.resume_group, self.pid)
                platforms.suspend_group(self.pid)
                for group in platforms.groups_of(self.pids()) - {self.pid, self._guard.pid}:
                    stack.callback(platforms.resume_group, group)
                    platforms.suspend_group(group)
            yield

    def names(self) -> set[str]:
        """Return the program names of the command and its descendants."""
        return set(self._read_tree(lambda process: process.name()))

    def pids(self) -> set[int]:
        """Return the process ids of the command and its descendants."""
        return set(self._read_tree(lambda process: process.pid))

    def listening_ports(self) -> set[int]:
        """Return the TCP ports on which these processes listen."""
        sockets = self._read_tree(lambda process: process.net_connections("tcp"))
        return {each.laddr.port for own in sockets for each in own if each.status == "LISTEN"}

    def cpu_s(self) -> float:
        """Return the processor time that these processes have used."""
        return float(sum(self._read_tree(lambda process: sum(process.cpu_times()[:4]))))

    def _read_tree(self, read: Callable[[Any], Any]) -> list[Any]:
        """Call ``read`` with each ``psutil.Process`` that allows it."""
        import psutil  # noqa: PLC0415 - rarely needed

        values = []
        with suppress(psutil.Error):
            for process in psutil.Process(self._guard.pid).children(recursive=True):
                with suppress(psutil.Error):
                    values.append(read(process))
        return values

    def close(self) -> None:
        """End all processes, close their streams, and wait."""
        with signals_deferred():
            self._undo.close()


def guard_cleanup(argv: Sequence[str], **options: Any) -> GuardedProcess:
    """Run a command when the result is closed, or when this process ends, even by kill -9."""
    idle = [*_BARE_PYTHON, "-c", "import os; os.read(0, 1)"]
    return GuardedProcess(idle, stdin=subprocess.PIPE, cleanup=argv, **options)


@contextmanager
def guarded_folder() -> Iterator[Path]:
    """Yield a private temporary folder, which is removed even after kill -9."""
    with (
        tempfile.TemporaryDirectory(prefix=temp_prefix()) as folder,
        guard_cleanup([*_BARE_PYTHON, "-c", _REMOVE_FOLDER, folder]),
    ):
        yield Path(folder)

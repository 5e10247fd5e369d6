"""How Linux, macOS and Windows start, pause and end processes, and how their shells quote.

A *group* is a process that was started with :func:`detached`, together with its descendants: a process group, or on
Windows a process tree. Helper programs import this module, so it imports nothing of rmqkit, and psutil only on demand.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

SIGKILL: Final = 9
"""The ``signal`` module lacks it on Windows."""
NO_FOLLOW: Final[int] = getattr(os, "O_NOFOLLOW", 0)
"""The flag of ``os.open`` that refuses a symbolic link. Windows has none."""
_POLL_S: Final = 0.02
_KILL_TIMEOUT_S: Final = 60.0

if sys.platform == "win32":
    import msvcrt
    from ctypes import wintypes

    PYTHON = getattr(sys, "_base_executable", sys.executable)  # that of a virtual environment starts a second process
    _SHELL = [os.environ.get("COMSPEC", "cmd.exe"), "/d", "/s", "/c"]
    _KERNEL = ctypes.WinDLL("kernel32", use_last_error=True)
    _KERNEL.CreateJobObjectW.restype = wintypes.HANDLE
    _CURRENT_PROCESS = wintypes.HANDLE(-1)
    _PROCESS_ID_LIST = 3
    _EXTENDED_LIMIT_INFORMATION = 9
    _KILL_ON_JOB_CLOSE = 0x2000

    class _Limits(ctypes.Structure):
        """JOBOBJECT_EXTENDED_LIMIT_INFORMATION of 64-bit Windows."""

        _fields_ = (("times", ctypes.c_int64 * 2), ("flags", wintypes.DWORD), ("others", ctypes.c_int64 * 15))

    class _ProcessIds(ctypes.Structure):
        """JOBOBJECT_BASIC_PROCESS_ID_LIST."""

        _fields_ = (("assigned", wintypes.DWORD), ("listed", wintypes.DWORD), ("ids", ctypes.c_size_t * 4096))

    def _check(result: int) -> int:
        if not result:
            raise ctypes.WinError(ctypes.get_last_error())
        return result

    class Job:
        """A Job Object with this process and all its future descendants. Windows kills them when this process ends."""

        def __init__(self) -> None:
            self._handle = wintypes.HANDLE(_check(_KERNEL.CreateJobObjectW(None, None)))
            limits = _Limits(flags=_KILL_ON_JOB_CLOSE)
            buffer = (ctypes.byref(limits), ctypes.sizeof(limits))
            _check(_KERNEL.SetInformationJobObject(self._handle, _EXTENDED_LIMIT_INFORMATION, *buffer))
            _check(_KERNEL.AssignProcessToJobObject(self._handle, _CURRENT_PROCESS))

        def descendants(self) -> set[int]:
            """Return their process ids, including those whose parent has exited."""
            found = _ProcessIds()
            _KERNEL.QueryInformationJobObject(
                self._handle, _PROCESS_ID_LIST, ctypes.byref(found), ctypes.sizeof(found), None
            )
            return set(found.ids[: found.listed]) - {os.getpid()}

    def _command_line(argv: list[str]) -> str:
        """Windows does not find ``mvn.cmd`` by the name ``mvn``, and ``cmd`` has its own rules for quotes."""
        if argv[1:-1] == _SHELL[1:]:
            return f'{subprocess.list2cmdline(argv[:-1])} "{argv[-1]}"'
        program = shutil.which(argv[0])
        if program is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), argv[0])
        words = [os.path.abspath(program), *argv[1:]]  # noqa: PTH100 - pathlib is slow to import
        if program.lower().endswith((".bat", ".cmd")):
            return _command_line(shell_command(join_command(words)))
        return subprocess.list2cmdline(words)

    class ProcessTree:
        """A command and everything that it starts. Raises OSError if it cannot be started.

        This process must be :func:`detached`, and must handle SIGINT: Ctrl-C on its console replaces all signals.
        """

        def __init__(self, argv: list[str]) -> None:
            self._job = Job()
            _KERNEL.SetConsoleCtrlHandler(None, 0)  # an ancestor may have turned Ctrl-C off
            self.command = subprocess.Popen(_command_line(argv), stdin=0, stdout=1, stderr=2)

        def reap(self) -> bool:
            """Notice the command's exit, and return whether it still runs."""
            return self.command.poll() is None

        def ask_to_end(self, _number: int) -> None:
            """Press Ctrl-C, and let the command continue if it is paused."""
            resume_group(self.command.pid)
            self.terminate()

        def terminate(self) -> None:
            """Press Ctrl-C. At Ctrl-Break, which could be aimed better, Java would only print its threads."""
            _KERNEL.GenerateConsoleCtrlEvent(signal.CTRL_C_EVENT, 0)

        def group_runs(self) -> bool:
            """Return whether any process is left that :meth:`ask_to_end` reaches."""
            return self.reap() or _KERNEL.GetConsoleProcessList(ctypes.byref(wintypes.DWORD()), 1) > 1

        def kill(self) -> None:
            """Kill every process, and wait for its end."""
            deadline = time.monotonic() + _KILL_TIMEOUT_S
            while self._job.descendants() and time.monotonic() < deadline:
                for pid in self._job.descendants():
                    with suppress(OSError):  # it has exited
                        os.kill(pid, 128 + SIGKILL)  # this becomes the exit code
                time.sleep(_POLL_S)
            self.command.wait()

else:
    PYTHON = sys.executable
    """The interpreter for helper programs that need no site packages."""
    _SHELL = ["/bin/sh", "-c"]
    _PR_SET_PDEATHSIG = 1
    _PR_SET_CHILD_SUBREAPER = 36

    def _prctl(option: int, value: int) -> bool:
        """Set an option of prctl(2), and return whether that worked. Only Linux has them."""
        prctl = getattr(ctypes.CDLL(None), "prctl", None)
        return prctl is not None and prctl(option, value, 0, 0, 0) == 0

    class ProcessTree:
        """A command and everything that it starts. Raises OSError if it cannot be started.

        Daemons leave the command's process group. On Linux, this process adopts them. Elsewhere it recognizes them by
        an environment variable, as Jenkins does, and misses those that hide or clear their environment.
        """

        def __init__(self, argv: list[str]) -> None:
            self._adopts = _prctl(_PR_SET_CHILD_SUBREAPER, 1)
            self._marker = f"_RMQKIT_GUARD_{os.urandom(8).hex()}"
            self.command = subprocess.Popen(
                argv,
                env={**os.environ, self._marker: "1"},
                start_new_session=True,
                preexec_fn=lambda: _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL),  # noqa: PLW1509 - there are no threads
            )

        def reap(self) -> bool:
            """Reap the children that have exited, and return whether any are left."""
            while True:
                try:
                    pid, status = os.waitpid(-1, os.WNOHANG)
                except ChildProcessError:
                    return False
                if pid == 0:
                    return True
                if pid == self.command.pid:
                    self.command.returncode = os.waitstatus_to_exitcode(status)

        def _signal_group(self, number: int) -> bool:
            """Send a signal to the command's process group, and return whether it has members."""
            try:
                os.killpg(self.command.pid, number)
            except ProcessLookupError, PermissionError:  # macOS raises the latter for zombies
                return False
            return True

        def ask_to_end(self, number: int) -> None:
            """Send a signal to the command's process group, and let it continue if it is paused."""
            self._signal_group(number)
            self._signal_group(signal.SIGCONT)

        def terminate(self) -> None:
            """Send SIGTERM to the command alone."""
            self.command.terminate()

        def group_runs(self) -> bool:
            """Return whether any process is left that :meth:`ask_to_end` reaches."""
            return self._signal_group(0)

        def kill(self) -> None:
            """Kill every process, and wait for its end."""
            self._signal_group(signal.SIGKILL)
            self.command.wait()
            deadline = time.monotonic() + _KILL_TIMEOUT_S
            while self._kill_daemons() and time.monotonic() < deadline:
                time.sleep(_POLL_S)

        def _kill_daemons(self) -> bool:
            """Kill the remaining processes, and return whether there were any."""
            if self._adopts and not self.reap():
                return False
            import psutil  # noqa: PLC0415

            if self._adopts:
                daemons = psutil.Process().children()  # this process then adopts their children
            else:
                processes = psutil.process_iter(["environ"])
                daemons = [process for process in processes if self._marker in (process.info["environ"] or {})]
            found = False
            for daemon in daemons:
                with suppress(psutil.Error):  # it has exited, or belongs to another user
                    daemon.kill()
                    found = True
            return found


def detached(descriptors: Sequence[int] = ()) -> dict[str, Any]:
    """Return the options of ``Popen`` for a new group, which neither Ctrl-C nor the closing of the terminal reaches.

    The child inherits the file ``descriptors``; see :func:`handle_of`.
    """
    if sys.platform == "win32":
        handles = [handle_of(descriptor) for descriptor in descriptors]
        for handle in handles:
            os.set_handle_inheritable(handle, True)  # noqa: FBT003
        startup = subprocess.STARTUPINFO(lpAttributeList={"handle_list": handles})
        options = {"creationflags": subprocess.CREATE_NO_WINDOW, "startupinfo": startup}  # a hidden console
    else:
        options = {"start_new_session": True, "pass_fds": descriptors}
    return options


def handle_of(descriptor: int) -> int:
    """Return the number that a child passes to :func:`descriptor_of` to use an inherited file descriptor."""
    if sys.platform == "win32":
        descriptor = msvcrt.get_osfhandle(descriptor)
    return descriptor


def descriptor_of(handle: int) -> int:
    """Return the file descriptor for the parent's :func:`handle_of`."""
    if sys.platform == "win32":
        handle = msvcrt.open_osfhandle(handle, 0)
    return handle


def lock_file(descriptor: int, *, shared: bool) -> None:
    """Lock an open file until it is closed. Raises BlockingIOError if another lock is in the way."""
    if sys.platform == "win32":
        flags = 1 if shared else 3  # LOCKFILE_FAIL_IMMEDIATELY, and LOCKFILE_EXCLUSIVE_LOCK
        from_start = (ctypes.c_int64 * 4)()  # OVERLAPPED
        if not _KERNEL.LockFileEx(wintypes.HANDLE(handle_of(descriptor)), flags, 0, 1, 0, from_start):
            raise BlockingIOError(ctypes.FormatError(ctypes.get_last_error()))
    else:
        import fcntl  # noqa: PLC0415

        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)


def groups_of(pids: Iterable[int]) -> set[int]:
    """Return the process groups of these processes. There are none on Windows, where nothing leaves its tree."""
    groups: set[int] = set()
    if sys.platform != "win32":
        for pid in pids:
            with suppress(ProcessLookupError, PermissionError):
                groups.add(os.getpgid(pid))
    return groups


def kill_group(pid: int) -> None:
    """Kill a group, if it still exists."""
    _control_group(pid, "SIGKILL", "kill")


def suspend_group(pid: int) -> None:
    """Pause a group. Windows counts the calls, and needs as many of :func:`resume_group`."""
    _control_group(pid, "SIGSTOP", "suspend")


def resume_group(pid: int) -> None:
    """Let a paused group continue."""
    _control_group(pid, "SIGCONT", "resume")


def _control_group(pid: int, signal_name: str, psutil_method: str) -> None:
    if sys.platform == "win32":
        import psutil  # noqa: PLC0415

        with suppress(psutil.Error):
            leader = psutil.Process(pid)
            for process in (leader, *leader.children(recursive=True)):
                with suppress(psutil.Error):
                    getattr(process, psutil_method)()
    else:
        with suppress(ProcessLookupError, PermissionError):  # macOS raises the latter for zombies
            os.killpg(pid, signal.Signals[signal_name])


def exists(pid: int) -> bool:
    """Return whether there is a process with this id."""
    if sys.platform == "win32":
        import psutil  # noqa: PLC0415

        return psutil.pid_exists(pid)
    try:
        os.getpgid(pid)
    except ProcessLookupError:
        return False
    return True


def terminate_self() -> None:
    """Make this process handle SIGTERM. Any thread may call it."""
    if sys.platform == "win32":
        signal.raise_signal(signal.SIGTERM)  # os.kill would run no handler
    else:
        os.kill(os.getpid(), signal.SIGTERM)  # this also interrupts a system call of the main thread


def shell_command(line: str) -> list[str]:
    """Return the arguments for ``GuardedProcess`` that run a command line in ``sh``, or on Windows in ``cmd``."""
    return [*_SHELL, line]


def quote(word: str) -> str:
    """Quote one argument for the system's shell. ``cmd`` still expands ``%NAME%``."""
    if sys.platform != "win32":
        word = shlex.quote(word)
    elif not re.fullmatch(r"[\w+=:./\\-]+", word):
        escaped = re.sub(r'(\\+)(?="|\Z)', r"\1\1", word).replace('"', '""')
        word = f'"{escaped}"'
    return word


def join_command(words: Iterable[str]) -> str:
    """Return a command line for the system's shell."""
    return " ".join(map(quote, words))


def split_command(line: str) -> list[str]:
    """Split a command line into words. On Windows, a backslash is an ordinary character."""
    lexer = shlex.shlex(line, posix=True)
    lexer.whitespace_split = True
    lexer.commenters = ""
    if sys.platform == "win32":
        lexer.escape = ""
    return list(lexer)

"""Imitates the known differences of macOS on Linux, for rmqkit's own code: ``pytest -p like_macos``.

Importing this module starts the imitation. Python children run through this file, so they have it too, even with
``-I -S``. The kernel, Java and all libraries are still those of Linux.
"""

from __future__ import annotations

import errno
import os
import resource
import runpy
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any

PACKAGE = f"{Path(__file__).resolve().parents[2]}/rmqkit/"
MISSING_NAMES = ("sched_", "pidfd_", "waitid", "pipe2", "memfd_", "unshare", "setns", "prlimit", "epoll", "SO_PEERCRED")
MISSING_PROGRAMS = {"flock", "ip", "nproc", "setsid", "sha256sum", "ss", "timeout", "unshare"}


def _is_rmqkit(frame: FrameType | None) -> bool:
    """Return whether rmqkit makes a call, directly or through the standard library."""
    while frame is not None:
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package not in sys.stdlib_module_names and frame.f_code.co_filename != __file__:
            return frame.f_code.co_filename.startswith(PACKAGE)
        frame = frame.f_back
    return False


_frame = sys._getframe


class _Module(ModuleType):
    def __getattribute__(self, name: str) -> Any:
        differs = name in ("platform", "MSG_DONTWAIT") or name.startswith(MISSING_NAMES)
        if not differs or not _frame(1).f_code.co_filename.startswith(PACKAGE):
            return super().__getattribute__(name)
        if name == "platform":
            return "darwin"
        if name == "MSG_DONTWAIT":  # send() ignores it
            return 0
        raise AttributeError(f"macOS has no {name}")


def _is_refused(event: str, arguments: tuple[Any, ...]) -> bool:
    match event:
        case "open" | "os.listdir" | "os.readlink" | "os.scandir":
            return f"{arguments[0]}/".startswith(("/proc/", "/sys/"))
        case "ctypes.dlsym":
            return arguments[1] in ("prctl", "unshare", "setns")
        case "resource.setrlimit":
            return arguments[0] in (resource.RLIMIT_DATA, resource.RLIMIT_AS)
        case "subprocess.Popen":
            return arguments[0] in MISSING_PROGRAMS
        case "socket.bind" | "socket.connect":
            address = arguments[1]
            if isinstance(address, tuple):
                return bool(address[0].startswith("127.") and address[0] != "127.0.0.1")
            return os.fsdecode(address).startswith(("\0", "/proc/")) or len(address) > 103
    return False


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if _is_refused(event, arguments) and _is_rmqkit(_frame(1)):
        if event == "ctypes.dlsym":
            raise AttributeError(f"macOS has no {arguments[1]}")
        raise OSError(errno.ENOENT, f"macOS refuses {event}")


_readlink = os.readlink


def _audited_readlink(path: Any, **options: Any) -> Any:
    """Hide the PID namespace. Otherwise rmqkit would take the other runs on this machine for stale, and remove them."""
    sys.audit("os.readlink", path)
    return _readlink(path, **options)


_start = subprocess.Popen.__init__


def _start_imitating(self: Any, args: Any, *more: Any, **options: Any) -> None:
    if isinstance(args, list | tuple) and args[0] == sys.executable:
        for at, word in enumerate(args):
            if word == "-m" or str(word).endswith(".py"):
                args = [*args[:at], __file__, *args[at:]]
                break
    _start(self, args, *more, **options)


for _module in (os, resource, select, signal, socket, sys):
    _module.__class__ = _Module
sys.addaudithook(_audit)
os.readlink = _audited_readlink
subprocess.Popen.__init__ = _start_imitating  # type: ignore[method-assign]
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))

if __name__ == "__main__":
    del sys.argv[0]
    if sys.argv[0] == "-m":
        del sys.argv[0]
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    else:
        runpy.run_path(sys.argv[0], run_name="__main__")

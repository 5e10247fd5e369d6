"""Package data, temporary files, and a base class for objects with a ``close`` method."""

import os
import re
import secrets
import shlex
import shutil
import stat
import subprocess
import sys
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import AbstractContextManager, chdir, contextmanager, nullcontext, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Self

from rmqkit.errors import MachineError, UsageError


class Closing(ABC):
    """Base class of objects with a ``close`` method: ``with`` calls it at the end of the block."""

    __slots__ = ()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @abstractmethod
    def close(self) -> None:
        """Release this object's resources."""


_PACKAGE = Path(__file__).resolve().parent


def images_dir() -> Path:
    """Return the folder with the image sources; its subfolder ``rocketmq/`` is a Docker build context."""
    return _folder("images")


def compose_dir() -> Path:
    """Return the folder with the Compose files for hosts."""
    return _folder("compose")


def broker_keys() -> str:
    """Return the table of the keys that RocketMQ knows."""
    return (images_dir() / "rocketmq" / "runtime" / "broker_keys.txt").read_text(encoding="utf-8")


def known_bugs_file() -> str:
    """Return the text of ``drills/bugs/known_bugs.toml``."""
    return (_PACKAGE / "drills" / "bugs" / "known_bugs.toml").read_text(encoding="utf-8")


def program(name: str) -> str:
    """Return the text of a program in ``cluster/programs/``, such as for ``sh -c`` or ``perl -e`` in a container."""
    return (_PACKAGE / "cluster" / "programs" / name).read_text(encoding="utf-8")


def install_command(*requirements: str) -> str:
    """Return the command that installs packages into rmqkit's own environment, which may not be the active one."""
    installer = [sys.executable, "-m", "pip", "install"]
    if find_spec("pip") is None and shutil.which("uv"):
        installer = ["uv", "pip", "install", "--python", sys.executable]
    if sys.platform == "win32":
        return " ".join([subprocess.list2cmdline(installer), *(f'"{name}"' for name in requirements)])
    return shlex.join([*installer, *requirements])


def install_extra_command(extra: str) -> str:
    """Return the command that installs the packages of an extra. It does not ask a package index for rmqkit."""
    from importlib import metadata  # noqa: PLC0415 - slow, and only needed for an error

    try:
        declared = metadata.requires("rmqkit") or []
    except metadata.PackageNotFoundError:  # a checkout that is not installed
        return install_command(f"{_PACKAGE.parent}[{extra}]")
    return install_command(*(line.partition(";")[0] for line in declared if re.search(f"extra == .{extra}.$", line)))


def _folder(name: str) -> Path:
    candidates = (_PACKAGE / "data" / name, _PACKAGE.parent / name)
    for candidate in candidates:
        if candidate.is_dir():
            return candidate
    raise MachineError(
        f"rmqkit's folder {name!r} is missing",
        details=[f"looked at {candidate}" for candidate in candidates],
        hint="reinstall rmqkit; this folder ships in the wheel, and is at the top level of a checkout",
    )


TEMP_PREFIX = "rmqkit-run-"
"""The prefix of all temporary files of rmqkit. The id of their owner follows it."""


def this_process() -> str:
    """Return the id of the current process with its start time, because process ids are reused."""
    return f"{os.getpid()}@{start_time(os.getpid())}"


def start_time(pid: int) -> str:
    """Return the start time of ``pid``; empty if the process is not running.

    On Linux, the unit is clock ticks since boot (field 22 of /proc/PID/stat). psutil's ``create_time`` is not used
    there: it changes when the clock is set. A running owner would then seem dead, and its cluster would be removed.
    """
    if os.name == "nt":
        import psutil  # noqa: PLC0415 - the plugin must load quickly

        try:
            return str(round(psutil.Process(pid).create_time() * 1000))
        except psutil.Error:
            return ""
    if sys.platform != "linux":
        result = subprocess.run(
            ["ps", "-o", "lstart=", "-p", str(pid)],
            env={**os.environ, "LC_ALL": "C", "TZ": "UTC"},
            capture_output=True,
            text=True,
            check=False,
        )
        return re.sub(r"\W", "", result.stdout)
    try:
        text = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""
    fields = text.rpartition(")")[2].split()
    return "" if fields[0] == "Z" else fields[19]


def pid_namespace() -> str:
    """Return the number of this process's PID namespace. Each container usually has its own."""
    try:
        return str(Path("/proc/self/ns/pid").readlink()).strip("pid:[]")
    except OSError:
        return "0"


def temp_prefix() -> str:
    """Return the prefix for the names of this process's temporary files and folders."""
    return f"{TEMP_PREFIX}{this_process()}@{pid_namespace()}-"


def remove_stale_files() -> None:
    """Remove the temporary files of owners that no longer run.

    Containers may share the folder. Processes in other containers cannot be checked, so their files are kept.
    """
    for path in Path(tempfile.gettempdir()).glob(f"{TEMP_PREFIX}*"):
        number, _, rest = path.name.removeprefix(TEMP_PREFIX).partition("-")[0].partition("@")
        started, _, namespace = rest.partition("@")
        if number.isdigit() and namespace == pid_namespace() and start_time(int(number)) != started:
            shutil.rmtree(path, ignore_errors=True)
            # A build log is a file, not a folder. Another user's file cannot be removed.
            with suppress(OSError):
                path.unlink()


@contextmanager
def replacing(path: Path, *, mode: int = 0o666) -> Iterator[Path]:
    """Yield a temporary path to write to, which is renamed to ``path`` if the block ends without an error.

    Readers never see an incomplete file, and a full disk does not truncate the old one. The temporary file is
    always a new one, with the permissions ``mode``, because the folder may come from somebody else. Raises OSError.
    """
    unfinished = path.with_name(f"{path.name}.{secrets.token_hex(4)}.unfinished")
    unfinished.touch(mode, exist_ok=False)
    try:
        yield unfinished
        unfinished.replace(path)
    except BaseException:
        with suppress(OSError):
            unfinished.unlink()
        raise


def refuse_links(folder: Path, *names: str) -> None:
    """Raise UsageError if there is a link or a special file in ``folder``, or in its entries ``names``, at any depth.

    Call it before using a folder that may come from somebody else. Links lead out of it, and pipes block forever.
    """
    path = folder
    try:
        pending = [folder / name for name in names] or list(folder.iterdir())
        while pending:
            path = pending.pop()
            with suppress(FileNotFoundError):  # a run may still be writing there
                mode = path.lstat().st_mode
                if stat.S_ISDIR(mode):
                    pending += path.iterdir()
                elif not stat.S_ISREG(mode):
                    raise UsageError(
                        f"{path} is a {'symbolic link' if stat.S_ISLNK(mode) else 'special file'}",
                        hint="rmqkit saves only regular files and folders, and uses nothing else: remove it",
                    )
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {error.strerror}", hint="check its owner and permissions") from error


def ignoring_matplotlibrc() -> AbstractContextManager[None]:
    """Keep an import of matplotlib from reading ``matplotlibrc`` in the current folder, which may be a saved run.

    Some versions, such as 3.10.7, pass one of its settings to ``eval``. No option turns the file off.
    """
    return chdir(_PACKAGE / "cluster" / "programs") if os.path.lexists("matplotlibrc") else nullcontext()


def keep_log(log: Path) -> Path:
    """Rename the log of a failed build, so that it is not removed as a temporary file. Returns the new path."""
    return log.rename(log.with_name(log.name.replace(TEMP_PREFIX, "rmqkit-build-", 1)))

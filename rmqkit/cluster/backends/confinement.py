"""What plain processes can reach: the addresses on which they listen, and the files that other users can read."""

import os
import re
import secrets
import shutil
import stat
import sys
import tempfile
from collections.abc import Container
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

from rmqkit.errors import MachineError

_SECRET_FILE: Final = re.compile(r"(\.(password|jks|p12|pfx|key)|keystore)$")


def listeners(pid: int, *, ports: Container[int]) -> list[tuple[str, int]]:
    """Return the address and port of each TCP socket on which a process listens; none if it is not running.

    In a container, root may not read the descriptors of other users. All sockets on ``ports`` then count as its own.
    """
    try:
        addresses = [
            each.laddr for each in psutil.Process(pid).net_connections("tcp") if each.status == psutil.CONN_LISTEN
        ]
    except psutil.NoSuchProcess:
        return []
    except psutil.AccessDenied:
        listening = [each.laddr for each in psutil.net_connections("tcp") if each.status == psutil.CONN_LISTEN]
        addresses = [address for address in listening if address and address.port in ports]
    return [(address.ip.removeprefix("::ffff:"), address.port) for address in addresses]  # Java maps IPv4 to IPv6


def others_can_enter(folder: Path) -> bool:
    """Return whether every user can enter a folder, both by this path and by its real one."""
    real = folder.resolve()
    return all(path.stat().st_mode & stat.S_IXOTH for path in (folder, *folder.parents, real, *real.parents))


def _public_parents(preferred: Path) -> tuple[Path, ...]:
    return preferred.absolute(), Path("/var/tmp"), Path(tempfile.gettempdir())  # noqa: S108 - the name is random


def is_public_folder(path: Path, preferred: Path, cluster_name: str) -> bool:
    """Return whether ``choose_public_folder`` could have returned this path."""
    named = re.fullmatch(re.escape(cluster_name) + "-[0-9a-f]{8}", path.name)
    return bool(named) and path.parent.resolve() in map(Path.resolve, _public_parents(preferred))


def choose_public_folder(preferred: Path, cluster_name: str) -> Path:
    """Return a new path from which other users can run programs, in ``preferred`` if possible. Raises MachineError."""
    parents = _public_parents(preferred)
    for parent in parents:
        with suppress(OSError):
            runs_programs = sys.platform == "linux" and not os.statvfs(parent).f_flag & os.ST_NOEXEC
            if runs_programs and others_can_enter(parent) and os.access(parent, os.W_OK):
                return parent / f"{cluster_name}-{secrets.token_hex(4)}"
    raise MachineError(
        "brokers do not run as root, but there is no folder from which other users can run them",
        details=[f"looked at {parent}" for parent in parents],
        hint="set RMQKIT_CACHE to a folder that every user can enter, such as /var/cache/rmqkit",
    )


def readable_by_others(folder: Path, *, copy: Path, program: Path | None = None) -> Path:
    """Return ``folder`` if every user can read all of it. Otherwise make a ``copy`` that they can read, and return it.

    The copy consists of hard links where that is possible. It leaves out keystores and password files. If everybody may
    read the folder's ``program``, any private file in it must be private on purpose, and is left out too.
    """
    if copy.exists():
        return copy
    if others_can_enter(folder) and all(_is_public(path.lstat().st_mode) for path in (folder, *folder.rglob("*"))):
        return folder
    only_public = program is not None and program.exists() and _is_public(program.stat().st_mode)
    for parent, _, files in os.walk(folder, followlinks=True):
        target = copy / Path(parent).relative_to(folder)
        target.mkdir()
        target.chmod(0o755)
        for name in files:
            source = Path(parent, name).resolve()
            if _SECRET_FILE.search(name) or not source.is_file():
                continue
            if not only_public or _is_public(source.stat().st_mode):
                _link_or_copy(source, target / name)
    return copy


def _is_public(mode: int) -> bool:
    return bool(mode & stat.S_IROTH and (mode & stat.S_IXOTH or not mode & stat.S_IXUSR))


def _link_or_copy(source: Path, target: Path) -> None:
    mode = source.stat().st_mode
    if _is_public(mode):
        with suppress(OSError):  # another file system
            target.hardlink_to(source)
            return
    shutil.copyfile(source, target)
    target.chmod(0o755 if mode & stat.S_IXUSR else 0o644)

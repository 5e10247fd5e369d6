"""Locks that exclude the other processes of this machine, for ports, builds and sidecars."""

import errno
import hashlib
import logging
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any, Final

from rmqkit.cluster.spec.layout import LOOPBACK
from rmqkit.waiting import Pending, wait_until

logger = logging.getLogger(__name__)


Lock = AbstractContextManager[object, None]
"""A lock that is held, until the end of a ``with`` block."""
LOCK_TIMEOUT_S: Final = 3600.0
_LOCK_PORTS: Final = range(10_000, 20_000)  # below those of clusters


def try_lock(name: str) -> socket.socket:
    """Take a lock that excludes all other processes of this machine, of any user. Raises OSError if it is held.

    The lock is a bound socket, because the kernel closes it when the process ends, even after kill -9. Only Linux has
    abstract Unix sockets. Elsewhere it is a TCP port.
    """
    return _open_socket(name, socket.socket.bind)


def connect_to_lock(name: str, *, timeout_s: float) -> socket.socket:
    """Connect to the holder of a lock, if it listens on the lock's socket. Raises OSError."""
    connection = _open_socket(name, socket.socket.connect)
    connection.settimeout(timeout_s)
    return connection


def _open_socket(name: str, bind_or_connect: Callable[[socket.socket, Any], None]) -> socket.socket:
    digest = hashlib.sha256(name.encode()).hexdigest()[:32]
    if sys.platform == "linux":
        opened = socket.socket(socket.AF_UNIX)
        address = f"\0rmqkit-{digest}"
    else:
        opened = socket.socket()
        address = (LOOPBACK, _LOCK_PORTS[int(digest, 16) % len(_LOCK_PORTS)])
    try:
        bind_or_connect(opened, address)
    except OSError:
        opened.close()
        raise
    return opened


def try_file_lock(path: Path) -> Lock:
    """Lock a file, which also excludes other containers that share its folder. Raises BlockingIOError if it is held."""
    import filelock  # noqa: PLC0415 - slow, and only builds need it

    try:
        return filelock.FileLock(path).acquire(blocking=False)
    except filelock.Timeout as error:
        raise BlockingIOError(errno.EWOULDBLOCK, "another process holds the lock", str(path)) from error


@contextmanager
def locked_on_this_machine(name: str) -> Iterator[None]:
    """Hold a lock that excludes all other processes of this machine, of any user. It needs no file."""
    with wait_for_lock(lambda: try_lock(name), label=name):
        yield


def wait_for_lock(take: Callable[[], Lock], *, label: str) -> Lock:
    """Call ``take`` until it returns the lock. Raises WaitTimeoutError after ``LOCK_TIMEOUT_S``."""

    def attempt() -> Lock | Pending:
        try:
            return take()
        except OSError as error:
            if error.errno not in (errno.EWOULDBLOCK, errno.EADDRINUSE):
                raise
            return Pending("another process holds it")

    lock = attempt()
    if not isinstance(lock, Pending):
        return lock
    logger.info("waiting for another process: %s", label)
    return wait_until(attempt, label=f"the lock {label}", timeout_s=LOCK_TIMEOUT_S, interval_s=0.2)

"""Locks that exclude the other processes of this machine, for ports, builds and sidecars."""

from __future__ import annotations

import errno
import hashlib
import logging
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from rmqkit.spec.layout import LOOPBACK
from rmqkit.waiting import Pending, wait_until

logger = logging.getLogger(__name__)


LOCK_TIMEOUT_S: Final = 3600.0
_LOCK_PORTS: Final = range(10_000, 20_000)  # below those of clusters


def try_lock(name: str) -> socket.socket:
    """Take a lock that excludes all other processes of this machine, of any user. Raises OSError if it is held.

    The lock is a bound socket, because the kernel closes it when the process ends, even after kill -9. Only Linux has
    abstract Unix sockets. Elsewhere it is a TCP port.
    """
    digest = hashlib.sha256(name.encode()).hexdigest()[:32]
    linux = sys.platform == "linux"
    lock = socket.socket(socket.AF_UNIX if linux else socket.AF_INET)
    try:
        lock.bind(f"\0rmqkit-{digest}" if linux else (LOOPBACK, _LOCK_PORTS[int(digest, 16) % len(_LOCK_PORTS)]))
    except OSError:
        lock.close()
        raise
    return lock


@contextmanager
def locked_on_this_machine(name: str) -> Iterator[None]:
    """Hold a lock that excludes all other processes of this machine, of any user. It needs no file."""
    with ExitStack() as locks:
        take_lock(lambda: locks.enter_context(try_lock(name)), label=name)
        yield


def take_lock(take: Callable[[], object], *, label: str) -> None:
    """Call ``take`` until it gets the lock."""
    waiting = False

    def attempt() -> bool | Pending:
        nonlocal waiting
        try:
            take()
        except OSError as error:
            if error.errno not in (errno.EWOULDBLOCK, errno.EADDRINUSE):
                raise
            if not waiting:
                logger.info("waiting for another process: %s", label)
            waiting = True
            return Pending("another process holds it")
        return True

    wait_until(attempt, label=f"the lock {label}", timeout_s=LOCK_TIMEOUT_S, interval_s=0.2)

"""Free ports for new clusters, and the locks with which the processes of a machine reserve them."""

from __future__ import annotations

import errno
import hashlib
import random
import socket
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Final

from rmqkit.errors import PortInUseError
from rmqkit.spec.layout import LOOPBACK
from rmqkit.spec.spec import ClusterSpec
from rmqkit.waiting import Pending, wait_until

FIRST_PORT = 20_000
LAST_PORT = 30_900
"""Linux uses ports from 32768 up for outgoing connections, so a listener below that never collides with one. The ports
from 30909 up belong to the Compose files in ``compose/``, which must be able to run beside rmqkit's clusters."""


@dataclass(frozen=True, slots=True)
class PortBlock:
    """``size`` consecutive ports from ``base`` up, which were free when they were checked."""

    base: int
    size: int


def ports_in_use(ports: Iterable[int], *, host: str = LOOPBACK) -> list[int]:
    """Return the ``ports`` that are already in use."""
    taken = []
    for port in ports:
        with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((host, port))
            except OSError as error:
                if error.errno == errno.EADDRINUSE:  # another error may mean that this machine lacks the address
                    taken.append(port)
    return taken


def check_ports(ports: tuple[int, ...], hosts: Iterable[str]) -> None:
    """Raise PortInUseError if something else listens on one of ``ports`` at one of these addresses."""
    for host in dict.fromkeys(hosts):
        if taken := ports_in_use(ports, host=host):
            raise port_in_use(taken, host, f"ss -ltnp 'sport = :{taken[0]}'")


def port_in_use(taken: Sequence[int], host: str, command: str) -> PortInUseError:
    """Return the error for ports on which something else listens. The hint suggests running ``command``."""
    return PortInUseError(
        f"port{'s' if len(taken) > 1 else ''} {', '.join(map(str, taken))} on {host} already taken",
        hint=f"find the listener with `{command}`, or choose other ports",
    )


@contextmanager
def reserve_block(size: int, *, seed: int | None = None, taken: Set[int] = frozenset()) -> Iterator[PortBlock]:
    """Reserve ``size`` consecutive ports that are free on loopback. Raises PortInUseError if there are none.

    ``taken`` are further ports that must not be used, such as those on an engine's machine.
    """
    bases = list(range(FIRST_PORT, LAST_PORT - size, size))
    random.Random(seed).shuffle(bases)
    for base in bases:
        with ExitStack() as locks:
            try:
                # One lock for every ten ports, so that blocks of different sizes exclude each other too.
                for decade in range(base // 10, (base + size - 1) // 10 + 1):
                    locks.enter_context(_locked(f"ports {decade}"))
            except OSError:
                continue
            ports = range(base, base + size)
            if not taken.isdisjoint(ports) or ports_in_use(ports):
                continue
            yield PortBlock(base, size)
            return
    raise PortInUseError(
        f"no {size} consecutive free ports between {FIRST_PORT} and {LAST_PORT}",
        hint="look for leftovers with `rmqkit down --stale`, or list the listeners with `ss -ltn`",
    )


@contextmanager
def on_free_ports(spec: ClusterSpec) -> Iterator[ClusterSpec]:
    """Yield a copy of ``spec`` with other ports, which are reserved during the block."""
    with reserve_block(max(spec.ports()) - spec.base_port + 10) as block:
        yield spec.shifted(block.base - spec.base_port)


def _locked(name: str) -> socket.socket:
    """Take a lock that excludes all other processes of this machine, of any user. Raises OSError if it is held.

    The lock is a bound socket, because the kernel closes it when the process ends, even after kill -9. Only Linux has
    abstract Unix sockets. Elsewhere it is a TCP port below those of clusters.
    """
    digest = hashlib.sha256(name.encode()).hexdigest()[:32]
    linux = sys.platform == "linux"
    lock = socket.socket(socket.AF_UNIX if linux else socket.AF_INET)
    try:
        lock.bind(f"\0rmqkit-{digest}" if linux else (LOOPBACK, FIRST_PORT - 1 - int(digest, 16) % 10_000))
    except OSError:
        lock.close()
        raise
    return lock


LOCK_TIMEOUT_S: Final = 3600.0


@contextmanager
def locked_on_this_machine(name: str, *, on_wait: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Hold a lock that excludes all other processes of this machine, of any user. It needs no file."""
    with ExitStack() as locks:
        take_lock(lambda: locks.enter_context(_locked(name)), label=name, on_wait=on_wait)
        yield


def take_lock(take: Callable[[], object], *, label: str, on_wait: Callable[[], None]) -> None:
    """Call ``take`` until it gets the lock. ``on_wait`` is called once if another process holds the lock."""
    waiting = False

    def attempt() -> bool | Pending:
        nonlocal waiting
        try:
            take()
        except OSError as error:
            if error.errno not in (errno.EWOULDBLOCK, errno.EADDRINUSE):
                raise
            if not waiting:
                on_wait()
            waiting = True
            return Pending("another process holds it")
        return True

    wait_until(attempt, label=f"the lock {label}", timeout_s=LOCK_TIMEOUT_S, interval_s=0.2)

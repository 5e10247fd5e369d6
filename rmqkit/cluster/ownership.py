"""Ownership of clusters, free ports for new ones, and signals that must not interrupt their removal.

rmqkit only removes what it started itself, and only if the owner has exited and did not ask to keep it. Labels on
every container, network and volume name the cluster, its owner and the machine.
"""

from __future__ import annotations

import errno
import hashlib
import os
import pwd
import random
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Any, Final

from rmqkit.errors import PortInUseError
from rmqkit.resources import pid_namespace, start_time, this_process
from rmqkit.spec.layout import LABEL_CLUSTER, LABEL_HOST, LABEL_KEPT, LABEL_OWNER_PID, LABEL_STARTED_FROM, LOOPBACK
from rmqkit.spec.spec import ClusterSpec
from rmqkit.waiting import Pending, wait_until


class Terminated(KeyboardInterrupt):
    """SIGTERM arrived. A KeyboardInterrupt, so that everything that cleans up after Ctrl-C also runs after SIGTERM."""


@contextmanager
def _handling(*numbers: int, handler: Callable[[int, FrameType | None], None]) -> Iterator[None]:
    """Handle signals during the block. Does nothing outside the main thread, where signals never arrive."""
    in_main_thread = threading.current_thread() is threading.main_thread()
    before = {number: signal.signal(number, handler) for number in numbers if in_main_thread}
    try:
        yield
    finally:
        for number, previous in before.items():
            signal.signal(number, previous)


def sigterm_as_exception() -> AbstractContextManager[None]:
    """Raise :class:`Terminated` in the main thread on SIGTERM during the block, so that every ``finally`` runs."""

    def unwind(_signal: int, _frame: FrameType | None) -> None:
        raise Terminated

    return _handling(signal.SIGTERM, handler=unwind)


@contextmanager
def signals_deferred() -> Iterator[None]:
    """Defer SIGINT and SIGTERM until the end of the block. For short, bounded clean-up only."""
    arrived: list[int] = []
    try:
        with _handling(signal.SIGINT, signal.SIGTERM, handler=lambda number, _frame: arrived.append(number)):
            yield
    finally:
        if arrived:
            signal.raise_signal(arrived[0])


def run_lines(command: Sequence[str], on_line: Callable[[str], None], **options: Any) -> int:
    """Run a command, and call ``on_line`` with each line of its output and errors. Returns its exit code.

    ``options`` are passed to :class:`subprocess.Popen`. An interruption terminates the process. Signals are
    deferred while it is created.
    """
    with ExitStack() as undo:
        with signals_deferred():
            process = undo.enter_context(
                subprocess.Popen(
                    command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace", **options
                )
            )
            undo.callback(process.terminate)  # does nothing if it has exited
        assert process.stdout is not None
        for line in process.stdout:
            on_line(line.rstrip())
        return process.wait()


OWNER_LABELS = (LABEL_CLUSTER, LABEL_OWNER_PID, LABEL_HOST, LABEL_STARTED_FROM, LABEL_KEPT)
"""The labels of :meth:`Owner.labels`. Every container of a cluster has the same values."""


@dataclass(frozen=True, slots=True)
class Owner:
    """A process on the machine ``host``. ``pid`` includes the start time, because process ids are reused.

    ``started_from`` is the result of :func:`started_from`; empty if it was not recorded.
    """

    pid: str
    host: str
    started_from: str = ""

    @classmethod
    def current(cls) -> Owner:
        return cls(this_process(), machine_id(), started_from())

    @classmethod
    def of_creator(cls, text: str) -> Owner:
        """Return the process that :attr:`creator` describes."""
        return cls(*text.split(" ", 1))

    @property
    def creator(self) -> str:
        """The process and its host in one string."""
        return f"{self.pid} {self.host}"

    @property
    def alive(self) -> bool:
        """Whether the process still runs. Owners on other machines count as alive."""
        if self.host != machine_id():
            return True
        number, _, started = self.pid.partition("@")
        return number.isdigit() and start_time(int(number)) == started

    @property
    def before_reboot(self) -> bool:
        """Whether the process seems to have run on this machine before the last boot."""
        this_host = machine_id()
        return self.host != this_host and self.host.rpartition("-")[0] == this_host.rpartition("-")[0]

    def labels(self, cluster_name: str, *, kept: bool) -> dict[str, str]:
        """Return the labels for every container, network and volume of a cluster."""
        return {
            LABEL_CLUSTER: cluster_name,
            LABEL_OWNER_PID: self.pid,
            LABEL_HOST: self.host,
            LABEL_STARTED_FROM: self.started_from,
            LABEL_KEPT: "yes" if kept else "no",
        }


def started_from() -> str:
    """Return the current user and folder as ``user@host:/folder``."""
    user, folder = str(os.getuid()), "?"
    with suppress(KeyError):  # a container may run as a user without an entry in /etc/passwd
        user = pwd.getpwuid(os.getuid()).pw_name
    with suppress(FileNotFoundError):  # the folder may have been removed
        folder = str(Path.cwd())
    return f"{user}@{socket.gethostname()}:{folder}"


def machine_id() -> str:
    """Return an identifier of this machine and boot that differs between containers with the same host name."""
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()[:8]
    except OSError:
        boot = "0"
    return f"{socket.gethostname()}-{pid_namespace()}-{boot}"


@dataclass(frozen=True, slots=True)
class OwnedCluster:
    """A cluster that was found on the engine. ``ended`` is whether all its containers have exited."""

    name: str
    owner: Owner
    kept: bool
    ended: bool = False

    @property
    def stale(self) -> bool:
        """Whether the cluster can be removed: its owner is dead, and did not ask to keep it.

        After a reboot, its containers must have exited, too. Running containers belong to a machine of the same name.
        """
        return not self.kept and (not self.owner.alive or (self.ended and self.owner.before_reboot))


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

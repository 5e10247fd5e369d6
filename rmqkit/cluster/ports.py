"""Free ports for new clusters."""

import errno
import random
import socket
import sys
from collections.abc import Iterable, Iterator, Sequence, Set
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from rmqkit.cluster.locks import try_lock
from rmqkit.cluster.spec.layout import LOOPBACK
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.cluster.spec.versions import open_port_risk
from rmqkit.errors import PortInUseError

ANY_ADDRESS = "0.0.0.0"  # noqa: S104 - nothing listens here
_LIST_LISTENERS = {"win32": "netstat -ano", "darwin": "lsof -nP -iTCP -sTCP:LISTEN"}.get(sys.platform)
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
    # Other systems let a socket on one address take the port of a server that listens on all.
    hosts = {host} if sys.platform == "linux" else {host, ANY_ADDRESS}
    return [port for port in ports if any(_is_taken(each, port) for each in hosts)]


def _is_taken(host: str, port: int) -> bool:
    refusals = {errno.EADDRINUSE}  # another error may mean that this machine lacks the address
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        if sys.platform == "win32":
            refusals.add(errno.EACCES)  # in exclusive use, or reserved by Hyper-V
        else:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError as error:
            return error.errno in refusals
    return False


def check_ports(ports: tuple[int, ...], hosts: Iterable[str]) -> None:
    """Raise PortInUseError if something else listens on one of ``ports`` at one of these addresses."""
    for host in dict.fromkeys(hosts):
        if taken := ports_in_use(ports, host=host):
            raise port_in_use(taken, host, _LIST_LISTENERS or f"ss -ltnp 'sport = :{taken[0]}'")


def port_in_use(taken: Sequence[int], host: str, command: str) -> PortInUseError:
    """Return the error for ports on which something else listens. The hint suggests running ``command``."""
    return PortInUseError(
        f"port{'s' if len(taken) > 1 else ''} {', '.join(map(str, taken))} on {host} already taken",
        hint=f"find the listener with `{command}`, or choose other ports",
    )


def exposure_warning(addresses: Set[str], version: str) -> str:
    """Return the warning for a test cluster whose ports are open on ``addresses``, apart from loopback."""
    where = "all addresses of its machine" if ANY_ADDRESS in addresses else " and ".join(sorted(addresses))
    return f"warning: the cluster's ports are open on {where}. {open_port_risk(version)}"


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
                    locks.enter_context(try_lock(f"ports {decade}"))
            except OSError:
                continue
            ports = range(base, base + size)
            if not taken.isdisjoint(ports) or ports_in_use(ports):
                continue
            yield PortBlock(base, size)
            return
    command = _LIST_LISTENERS or "ss -ltn"
    raise PortInUseError(
        f"no {size} consecutive free ports between {FIRST_PORT} and {LAST_PORT}",
        hint=f"look for leftovers with `rmqkit down --stale`, or list the listeners with `{command}`",
    )


@contextmanager
def on_free_ports(spec: ClusterSpec) -> Iterator[ClusterSpec]:
    """Yield a copy of ``spec`` with other ports, which are reserved during the block."""
    with reserve_block(max(spec.ports()) - spec.base_port + 10) as block:
        yield spec.shifted(block.base - spec.base_port)

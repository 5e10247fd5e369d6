"""The containers that a service's command starts.

A container is no child of its client. So the command gets a relay to the engine as ``DOCKER_HOST``, and its own
requests show which containers it starts, and to which it attaches.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import socketserver
import struct
import subprocess
import sys
import tempfile
import threading
from collections.abc import Collection, Iterator
from contextlib import ExitStack, suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import IO, Any, Final

import psutil

from rmqkit.errors import ServiceError
from rmqkit.resources import Closing, temp_prefix
from rmqkit.services.audit import waits
from rmqkit.services.command import GRACE_S
from rmqkit.system.processes import GuardedProcess, guard_cleanup
from rmqkit.waiting import Deadline

type HostPort = tuple[str, int]

_REQUEST: Final = re.compile(rb"POST (?:/v[\d.]+)?/containers/(?P<name>\w[\w.-]*)/(?P<action>start|attach)\b")
_CLEANUP: Final = f'cd "$0" && test -s started && xargs docker stop -t {GRACE_S:.0f} <started; rm -r "$0"'


class StartedContainers(Closing):
    """Give the command the variables in ``environment``. Its containers stop at ``close``, or when this process ends.

    Without the ``docker`` program, and on Windows, no container is ever seen.
    """

    def __init__(self) -> None:
        self.environment: dict[str, str] = {}
        self.foreign: set[str] = set()
        """The names of containers that the command has attached to, but that were running without it."""
        self._started: set[str] = set()
        self._attached: set[str] = set()
        self._resources = ExitStack()
        if shutil.which("docker"):
            self._open_relay()

    def _open_relay(self) -> None:
        if sys.platform == "win32":
            return
        folder = Path(tempfile.mkdtemp(prefix=temp_prefix(), dir="/tmp"))  # the path of a socket must be short
        self._resources.enter_context(guard_cleanup(["sh", "-c", _CLEANUP, str(folder)]))
        self._started_file = folder / "started"
        address = str(folder / "docker.sock")
        server = self._resources.enter_context(socketserver.ThreadingUnixStreamServer(address, self._relay))
        server.daemon_threads = True
        server.socket.listen(socket.SOMAXCONN)
        threading.Thread(target=server.serve_forever, args=[waits.QUIET_S], name="rmqkit-docker", daemon=True).start()
        self._resources.callback(server.shutdown)
        self.environment = dict.fromkeys(("DOCKER_CONTEXT", "DOCKER_TLS", "DOCKER_TLS_VERIFY"), "")
        self.environment["DOCKER_HOST"] = f"unix://{address}"

    def _relay(self, client: socket.socket, *_: object) -> Any:
        """Connect a client to the engine. ``dial-stdio`` knows the user's context, and speaks TLS and SSH."""
        engine = GuardedProcess(["docker", "system", "dial-stdio"], stdin=subprocess.PIPE, stdout=client)
        self._resources.callback(engine.kill)
        with suppress(OSError), engine:
            threading.Thread(target=self._forward, args=[client, engine.stdin], daemon=True).start()
            engine.wait()

    def _forward(self, client: socket.socket, engine: IO[bytes]) -> None:
        with suppress(OSError, ValueError, ServiceError), engine:  # the client reports a lost connection
            while data := client.recv(1 << 16):
                request = _REQUEST.match(data)
                if request:
                    self._note(request["name"].decode(), request["action"].decode())
                engine.write(data)
                engine.flush()

    def _note(self, name: str, action: str) -> None:
        """Note a request before the engine gets it, so that no container can start unnoticed."""
        for container in _inspect([name]):
            if container["State"]["Running"] and container["Id"] not in self._started:
                if action == "attach":
                    self.foreign.add(container["Name"].lstrip("/"))
            elif action == "attach":
                self._attached.add(container["Id"])
            else:
                self._started.add(container["Id"])
                with self._started_file.open("a") as file:
                    file.write(f"{container['Id']}\n")

    def running(self) -> list[str]:
        """Return the names of the running containers that the command has started."""
        return [each["Name"].lstrip("/") for each in _inspect(self._started) if each["State"]["Running"]]

    def foreground(self) -> list[str]:
        """Return those that it has also attached to. They are the service, and the others are its dependencies."""
        return [each["Name"].lstrip("/") for each in self._inspect_service() if each["State"]["Running"]]

    def of_service(self) -> list[Container]:
        """Return the containers that are the service."""
        return list(map(Container, self._inspect_service()))

    def published_ports(self) -> set[str]:
        """Return the ports of this machine that lead to the service."""
        return {str(port) for container in self._inspect_service() for _, port in _bindings(container)}

    def kill(self) -> None:
        """Kill the service, and wait until it has ended and ``--rm`` has freed its name. Raises ServiceError."""
        deadline = Deadline.after(waits.LONG_WAIT_S)
        while left := [each["Id"] for each in self._inspect_service() if not _has_ended(each)]:
            answer = _docker("kill", *left)
            if deadline.passed:
                raise ServiceError(f"`docker kill` did not end its container: {answer.stderr.strip()}")

    def _inspect_service(self) -> list[dict[str, Any]]:
        return _inspect(self._started & self._attached)

    def close(self) -> None:
        self._resources.close()


class Container:
    """The network of a running container, as /proc shows it."""

    def __init__(self, description: dict[str, Any]) -> None:
        self.name: str = description["Name"].lstrip("/")
        self.is_visible = False
        """False if its engine is on another machine, or if its processes must be read and belong to another user."""
        self._pid: int = description["State"]["Pid"]
        self._folder = Path(f"/proc/{self._pid}")
        self._hosts = _hosts(description) or [self.name]
        self._has_host_network = description["HostConfig"]["NetworkMode"] == "host"
        with suppress(OSError):
            is_local = description["Id"] in (self._folder / "cgroup").read_text()
            self.is_visible = is_local and (not self._has_host_network or os.access(self._folder / "fd", os.R_OK))

    def pids(self) -> set[int]:
        """Return its processes, if they use the network of this machine."""
        with suppress(psutil.Error):
            if self.is_visible and self._has_host_network:
                return {self._pid, *(each.pid for each in psutil.Process(self._pid).children(recursive=True))}
        return set()

    def sockets(self) -> Iterator[tuple[HostPort, HostPort | None]]:
        """Yield both ends of each TCP socket in a network of its own. One that it has closed stays for a minute."""
        if self._has_host_network or not self.is_visible:
            return
        for table in self._folder.glob("net/tcp*"):
            for line in table.read_text().splitlines()[1:]:
                (_, own_port), (peer, peer_port) = map(_decode, line.split()[1:3])
                if not peer.is_loopback:
                    other = (str(peer), peer_port) if peer_port else None
                    yield from (((host, own_port), other) for host in self._hosts)


def _decode(text: str) -> tuple[IPv4Address | IPv6Address, int]:
    """Read an address of /proc/net/tcp, which consists of 32-bit words in the processor's byte order."""
    digits, _, port = text.partition(":")
    words = [int(digits[start : start + 8], 16) for start in range(0, len(digits), 8)]
    host = ip_address(struct.pack(f"={len(words)}I", *words))
    return getattr(host, "ipv4_mapped", None) or host, int(port, 16)


def published_addresses() -> dict[HostPort, int]:
    """Return the port of this machine that leads to each address of a running container. Raises ServiceError."""
    published: dict[HostPort, int] = {}
    for container in _inspect(_docker("ls", "--quiet").stdout.split()):
        published |= {(host, inner): outer for host in _hosts(container) for inner, outer in _bindings(container)}
    return published


def _hosts(container: dict[str, Any]) -> list[str]:
    networks = container["NetworkSettings"]["Networks"].values()
    return [network[key] for network in networks for key in ("IPAddress", "GlobalIPv6Address") if network.get(key)]


def _bindings(container: dict[str, Any]) -> Iterator[tuple[int, int]]:
    """Yield each published port of a container, with its port on this machine."""
    for port, bindings in (container["NetworkSettings"]["Ports"] or {}).items():
        yield from ((int(port.partition("/")[0]), int(binding["HostPort"])) for binding in bindings or ())


def _has_ended(container: dict[str, Any]) -> bool:
    return not container["State"]["Running"] and not container["HostConfig"]["AutoRemove"]


def _inspect(names: Collection[str]) -> list[dict[str, Any]]:
    """Describe those of the containers that exist. Raises ServiceError."""
    if not names:
        return []
    answer = _docker("inspect", *names)
    if answer.returncode and "no such container" not in answer.stderr.lower():
        raise ServiceError(f"`docker inspect` failed: {answer.stderr.strip()}")
    return list(json.loads(answer.stdout))


def _docker(*arguments: str) -> subprocess.CompletedProcess[str]:
    argv = ["docker", "container", *arguments]
    try:
        return subprocess.run(argv, capture_output=True, encoding="utf-8", timeout=waits.LONG_WAIT_S, check=False)
    except subprocess.TimeoutExpired as error:
        raise ServiceError(f"`docker {arguments[0]}` got no answer within {error.timeout:.0f} s") from error

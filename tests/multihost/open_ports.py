"""Finds out which ports of a host admit a connection."""

import socket

from doc_runner import DocRunner
from hosts import Host


def listening(runner: DocRunner, host: Host) -> set[int]:
    """Return the TCP ports of a host that are not only open on loopback."""
    addresses = [line.split()[3] for line in runner.check_output("ss -Hltn", on=host).splitlines()]
    return {int(address.rpartition(":")[2]) for address in addresses if not address.startswith("127.")}


def keeps(connection: socket.socket) -> bool:
    """Return whether a server keeps a new connection. It closes one that it refuses before any request."""
    with connection:
        connection.settimeout(2)
        try:
            return connection.recv(1) != b""
        except ConnectionResetError:
            return False
        except TimeoutError:
            return True


def open_to(source: str, host: Host, ports: set[int]) -> set[int]:
    """Return those of a host's ports that keep a connection from an address of this machine."""
    return {port for port in ports if keeps(socket.create_connection((host.address, port), 5, (source, 0)))}

"""Connections to pods from outside Kubernetes, through the API server."""

import socket
import ssl
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from selectors import EVENT_READ, EVENT_WRITE, BaseSelector, DefaultSelector
from typing import Any, Final

import psutil

from rmqkit.client.transport.connect import dial, parse_address
from rmqkit.deployments.kubernetes.api import Api
from rmqkit.deployments.kubernetes.inventory import Inventory, name_of
from rmqkit.errors import (
    ConnectFailedError,
    EngineError,
    NotFoundError,
    RmqkitError,
)

# Opcodes of RFC 6455.
_BINARY: Final = 2
_CLOSE: Final = 8
_DATA_CHANNEL: Final = b"\0"


class _RefusedError(EngineError):
    """Nothing listens on the pod's port."""


class PortForwarding:
    """Connects to pods through the API server, with one WebSocket for each connection. It listens on no port."""

    RETRY_S: Final = 0.5
    """How long a failure is repeated without asking the API server: a failover polls a dead broker very often."""

    def __init__(self, api: Api, inventory: Callable[[], Inventory]) -> None:
        self._api = api
        self._inventory = inventory
        self._failures: dict[str, tuple[float, str]] = {}
        self._late: dict[str, Future[socket.socket]] = {}
        """Attempts that outlasted their caller. The next caller gets them, or a slow link would never connect."""

    def __call__(self, address: str, *, timeout_s: float) -> socket.socket:
        if _is_own_listener(address):
            return dial(address, timeout_s=timeout_s)
        until, reason = self._failures.get(address, (0.0, ""))
        if time.monotonic() < until:
            raise self._connect_failed(address, reason)
        attempt = self._late.pop(address, None)
        if attempt is None:
            attempt = Future()
            threading.Thread(target=self._forward, args=(address, attempt), name="rmqkit-forward", daemon=True).start()
        try:
            return attempt.result(timeout_s)
        except RmqkitError as error:
            raise self._connect_failed(address, error.what) from error
        except TimeoutError as error:
            kept = self._late.setdefault(address, attempt)
            if kept is not attempt:
                attempt.add_done_callback(_discard)
            raise self._connect_failed(address, "no answer to the connection request") from error

    def close(self) -> None:
        for attempt in list(self._late.values()):
            attempt.add_done_callback(_discard)

    def _connect_failed(self, address: str, reason: str) -> ConnectFailedError:
        what = f"cannot connect to {address} ({reason})"
        hint = f"see `{self._api.kubectl} -n {self._api.namespace} get pods`"
        return ConnectFailedError(what, address=address, request_sent=False, hint=hint)

    def _forward(self, address: str, attempt: Future[socket.socket]) -> None:
        try:
            found = self._inventory().resolve(address)
            if not found:
                raise NotFoundError(f"no pod in {self._api.place} has this address")
            pod, port = found[0]
            with self._api.stream("pods/portforward", name_of(pod), ports=port) as stream:
                for _channel in ("data", "error"):
                    stream.recv()  # each begins with the port's number
                near, far = socket.socketpair()
                attempt.set_result(near)
                with far, DefaultSelector() as selector, suppress(ConnectionError):
                    _relay(far, stream, selector)
        except RmqkitError as error:
            if not attempt.done() or isinstance(error, _RefusedError):
                self._failures[address] = time.monotonic() + self.RETRY_S, error.what
            if not attempt.done():
                attempt.set_exception(error)


def _is_own_listener(address: str) -> bool:
    """Return whether this process listens on an address, as its interceptors do.

    No other address is dialled directly: on the user's network, a broker's address may belong to a stranger.
    """
    wanted = parse_address(address)
    sockets = psutil.Process().net_connections("tcp4")
    return any(item.status == psutil.CONN_LISTEN and tuple(item.laddr) == wanted for item in sockets)


def _discard(attempt: Future[socket.socket]) -> None:
    if attempt.exception() is None:
        attempt.result().close()


def _relay(local: socket.socket, stream: Any, selector: BaseSelector) -> None:
    """Copy bytes in both directions until one side closes."""
    local.settimeout(0)
    selector.register(local, EVENT_READ)
    selector.register(stream.sock, EVENT_READ)
    waiting = bytearray()  # a client may finish a large request before it reads an answer
    is_open = True
    while is_open or waiting:
        selector.modify(local, EVENT_READ | (EVENT_WRITE if waiting else 0))
        is_buffered = is_open and isinstance(stream.sock, ssl.SSLSocket) and stream.sock.pending() > 0
        events = {key.fd: ready for key, ready in selector.select(0 if is_buffered else None)}
        if events.get(local.fileno(), 0) & EVENT_WRITE:
            sent = local.send(waiting)
            del waiting[:sent]
        elif local.fileno() in events:
            data = local.recv(1 << 16)
            if not data:
                return
            stream.send_binary(_DATA_CHANNEL + data)
        if is_buffered or stream.sock.fileno() in events:
            opcode, data = stream.recv_data(control_frame=True)
            if opcode == _BINARY and data[:1] == _DATA_CHANNEL:
                waiting += data[1:]
            elif opcode == _BINARY and b"refused" in data:
                raise _RefusedError("connection refused")
            elif opcode in (_BINARY, _CLOSE):
                is_open = False
                selector.unregister(stream.sock)

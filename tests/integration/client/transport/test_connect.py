"""Addresses, and TCP connections with a deadline."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from rmqkit.client.protocol.frames import Command
from rmqkit.client.transport.connect import dial, parse_address
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.errors import ConnectFailedError, UsageError


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("127.0.0.1:9876", ("127.0.0.1", 9876)),
        ("broker-a.example:10911", ("broker-a.example", 10911)),
        ("[::1]:9876", ("::1", 9876)),
    ],
)
def test_addresses_are_parsed(address: str, expected: tuple[str, int]) -> None:
    assert parse_address(address) == expected


@pytest.mark.parametrize(
    "address",
    ["", "localhost", ":9876", "host:", "host:x", "host:0", "host:65536", "::1:9876", "http://h:1", "a b:1", "h:-1"],
)
def test_an_invalid_address_is_refused_with_an_example(address: str) -> None:
    with pytest.raises(UsageError, match=r"127\.0\.0\.1:9876"):
        parse_address(address)


def test_a_refused_connection_is_reported(dead_address: str) -> None:
    with pytest.raises(ConnectFailedError) as caught:
        dial(dead_address, timeout_s=1)
    assert f"cannot connect to {dead_address} (Connection refused" in str(caught.value)
    assert not caught.value.request_sent


def test_an_unknown_host_name_is_reported() -> None:
    with pytest.raises(ConnectFailedError, match="does not resolve"):
        dial("no-such-host.invalid:9876", timeout_s=5)


def test_a_socket_connected_to_itself_is_refused(monkeypatch: pytest.MonkeyPatch, dead_address: str) -> None:
    class ReachesItself(socket.socket):
        """A socket that connects to itself, which can happen if the target is an ephemeral port."""

        def connect(self, target: Any) -> None:
            self.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            self.bind(target)
            super().connect(target)

    monkeypatch.setattr(socket, "socket", ReachesItself)
    with pytest.raises(ConnectFailedError, match="nothing listens there"):
        dial(dead_address, timeout_s=1)


@pytest.fixture
def silent_address() -> Iterator[str]:
    """An address that ignores connection requests, because its backlog is full."""
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(8):
            filler = stack.enter_context(socket.socket())
            filler.setblocking(False)
            filler.connect_ex(listener.getsockname())
        yield f"127.0.0.1:{listener.getsockname()[1]}"


def test_a_silent_host_causes_a_timeout(silent_address: str) -> None:
    with ChannelPool(connect_timeout_s=0.1) as pool, pytest.raises(ConnectFailedError, match="no answer to the conn"):
        pool.request(silent_address, Command.request(1), timeout_s=5)


def test_all_addresses_of_a_host_are_tried(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_server(("127.0.0.1", 0)) as other:
        port, dead_port = listener.getsockname()[1], other.getsockname()[1]
        other.close()
        targets = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", number)) for number in (dead_port, port)]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_args, **_options: targets)
        stream = dial(f"two-addresses:{port}", timeout_s=5)
        assert stream.getpeername() == ("127.0.0.1", port)
        stream.close()

"""The interceptor's sockets, in front of a peer that echoes."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest
from loopback_peer import Behaviour, LoopbackPeer, commands_from, echo, until

from rmqkit.client.protocol.frames import Command
from rmqkit.client.transport.connect import parse_address
from rmqkit.cluster.ports import ports_in_use, reserve_block
from rmqkit.drills.checks import judge_clients
from rmqkit.history import History
from rmqkit.services.interceptor.connection import Endpoint
from rmqkit.services.interceptor.server import Interceptor
from rmqkit.services.message_faults import Busy, FlushTimeout


@contextmanager
def in_front_of(behave: Behaviour) -> Iterator[Interceptor]:
    with closing(LoopbackPeer(behave)) as peer, reserve_block(1) as ports:
        endpoint = Endpoint("127.0.0.1", ports.base, (peer.address,))
        with Interceptor([endpoint], history=History()) as interceptor:
            yield interceptor
        assert not ports_in_use([ports.base])


def connect(interceptor: Interceptor) -> socket.socket:
    return socket.create_connection(parse_address(interceptor.namesrv_addr), timeout=10)


def is_served(stream: socket.socket) -> bool:
    stream.sendall(Command.request(999, body=b"ping").frame(1))
    return next(commands_from(stream)).body == b"ping"


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\x16\x03\x01\x02\x00", "the client uses TLS"),
        (b"GET / HTTP/1.1\r\n\r\n", "GET / HTTP"),
        (Command.request(11).frame(1), "a field of PULL_MESSAGE is missing"),
    ],
)
def test_malformed_bytes_close_only_their_connection(data, reason, caplog) -> None:
    with in_front_of(echo) as interceptor, connect(interceptor) as good, connect(interceptor) as bad:
        bad.sendall(data)
        with pytest.raises(ConnectionResetError):
            bad.recv(1)
        assert is_served(good)
    assert reason in caplog.text
    assert reason in str(judge_clients(interceptor.history))


def test_a_client_that_reads_nothing_is_slowed_down_instead_of_buffered() -> None:
    with in_front_of(echo) as interceptor, connect(interceptor) as stream:
        stream.settimeout(2)
        request = Command.request(999, body=bytes(1 << 20))
        with pytest.raises(TimeoutError):  # noqa: PT012
            for number in range(200):
                stream.sendall(request.frame(number))


def test_the_port_is_closed_while_its_server_is_down() -> None:
    is_up = threading.Event()
    with in_front_of(lambda stream: echo(stream) if is_up.is_set() else None) as interceptor:
        _, port = parse_address(interceptor.namesrv_addr)

        def accepts() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        with pytest.raises(ConnectionResetError), connect(interceptor) as stream:
            stream.recv(1)
        until(lambda: not accepts())
        is_up.set()
        until(accepts)
        with connect(interceptor) as stream:
            assert is_served(stream)


def test_the_fault_of_a_whole_run_does_not_hide_one_that_a_test_injects() -> None:
    with in_front_of(echo) as interceptor, connect(interceptor) as stream:
        for fault in (FlushTimeout(times=0), Busy(times=1)):
            interceptor.add_trigger(fault.trigger())
        for number, expected in enumerate((2, 10)):
            stream.sendall(Command.request(310, ext={"b": "orders", "e": 0, "f": 0}).frame(number))
            assert next(commands_from(stream)).code == expected

"""Requests that a peer sends to the client, tested against real sockets on loopback."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable

import pytest
from loopback_peer import LoopbackPeer, commands_from, until

from rmqkit.client.protocol.frames import Command, encode
from rmqkit.client.transport.channel import read_any
from rmqkit.client.transport.pool import ChannelPool

Start = Callable[[Callable[[socket.socket], None]], LoopbackPeer]


class RequestingPeer:
    """A peer that sends a request for each one-way request that it gets, and records the answers."""

    def __init__(self, *own: Command) -> None:
        self.own = own
        self.answers: list[Command] = []

    def __call__(self, stream: socket.socket) -> None:
        for command in commands_from(stream):
            if command.is_response:
                self.answers.append(command)
            elif command.is_oneway:
                for own in self.own:
                    stream.sendall(encode(own))
            else:
                stream.sendall(encode(Command.answer(command, ext=command.ext)))


def agree(address: str, command: Command) -> Command:
    return Command.answer(command, remark=f"{command.code} of {address}")


def listen(pool: ChannelPool, asker: RequestingPeer) -> None:
    """Read from the pool's connections until all requests of ``asker`` are answered."""

    def answered() -> bool:
        read_any(pool._channels.values(), timeout_s=0.05)
        return len(asker.answers) == len(asker.own)

    until(answered)


def test_requests_of_the_peer_are_answered(start_peer: Start) -> None:
    asker = RequestingPeer(Command(39, opaque=77), Command(307, opaque=78))
    address = start_peer(asker).address
    with ChannelPool(on_request=agree) as pool:
        pool.oneway(address, Command.request(34), timeout_s=2)
        listen(pool, asker)
    assert [(a.code, a.opaque, a.remark) for a in asker.answers] == [
        (0, 77, f"39 of {address}"),
        (0, 78, f"307 of {address}"),
    ]


@pytest.mark.parametrize("handler", [None, lambda _address, _command: None])
def test_requests_without_a_handler_are_refused(start_peer: Start, handler: None) -> None:
    asker = RequestingPeer(Command(307, opaque=9))
    address = start_peer(asker).address
    with ChannelPool(on_request=handler) as pool:
        pool.oneway(address, Command.request(34), timeout_s=2)
        listen(pool, asker)
    assert [(a.code, a.opaque) for a in asker.answers] == [(3, 9)]
    assert "GET_CONSUMER_RUNNING_INFO" in asker.answers[0].remark


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_an_error_in_a_handler_is_returned_to_the_peer(start_peer: Start) -> None:
    def broken(_address: str, _command: Command) -> Command:
        raise ValueError("no idea")

    asker = RequestingPeer(Command(39, opaque=9))
    address = start_peer(asker).address
    reports: list[threading.ExceptHookArgs] = []
    hook, threading.excepthook = threading.excepthook, reports.append
    try:
        with ChannelPool(on_request=broken) as pool:
            pool.oneway(address, Command.request(34), timeout_s=2)
            listen(pool, asker)
            assert pool.request(address, Command.request(1, ext={"a": "b"}), timeout_s=2).ext == {"a": "b"}
    finally:
        threading.excepthook = hook
    assert [(a.code, a.opaque) for a in asker.answers] == [(1, 9)]
    assert "ValueError: no idea" in asker.answers[0].remark
    assert str(reports[0].exc_value) == "no idea"
    assert "CHECK_TRANSACTION_STATE" in reports[0].exc_value.__notes__[0]  # type: ignore[union-attr]

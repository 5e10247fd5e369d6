"""The pool shares connections and replaces broken ones."""

from __future__ import annotations

import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from loopback_peer import LoopbackPeer, commands_from, echo, until

from rmqkit.client.protocol.frames import Command, encode
from rmqkit.client.transport.channel import Ticket, read_any
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.errors import ConnectFailedError, ConnectionLostError, RequestTimeoutError

Start = Callable[[Callable[[socket.socket], None]], LoopbackPeer]


def ask(pool: ChannelPool, address: str, text: str = "x", *, timeout_s: float = 5.0) -> str:
    return pool.request(address, Command.request(1, ext={"text": text}), timeout_s=timeout_s).ext["text"]


def test_threads_share_one_connection(start_peer: Start) -> None:
    peer = start_peer(echo)
    with ChannelPool() as pool, ThreadPoolExecutor(8) as threads:
        assert list(threads.map(lambda text: ask(pool, peer.address, text), "abcdefgh")) == list("abcdefgh")
    assert peer.connections == 1


def test_a_connection_that_closed_while_idle_is_replaced(start_peer: Start) -> None:
    def one_answer(stream: socket.socket) -> None:
        command = next(commands_from(stream))
        stream.sendall(encode(Command.answer(command, ext=command.ext)))

    peer = start_peer(one_answer)
    with ChannelPool() as pool:
        for number, text in enumerate("abc", start=1):
            assert ask(pool, peer.address, text) == text
            until(lambda number=number: peer.ended == number)  # type: ignore[misc]
    assert peer.connections == 3


def test_a_request_that_may_have_arrived_is_not_repeated(start_peer: Start) -> None:
    requests: list[str] = []

    def take_and_close(stream: socket.socket) -> None:
        for command in commands_from(stream):
            requests.append(command.ext["text"])
            if command.ext["text"] == "lost":
                return
            stream.sendall(encode(Command.answer(command, ext=command.ext)))

    with ChannelPool() as pool:
        address = start_peer(take_and_close).address
        assert ask(pool, address, "kept") == "kept"
        with pytest.raises(ConnectionLostError) as caught:
            ask(pool, address, "lost")
    assert caught.value.request_sent
    assert requests == ["kept", "lost"]


def test_a_restarted_peer_is_reached_again(start_peer: Start, dead_address: str) -> None:
    with ChannelPool() as pool:
        with pytest.raises(ConnectFailedError) as caught:
            ask(pool, dead_address)
        assert not caught.value.request_sent
        with socket.create_server(("127.0.0.1", int(dead_address.rpartition(":")[2]))) as listener:

            def serve() -> None:
                with listener.accept()[0] as stream:
                    echo(stream)

            server = threading.Thread(target=serve)
            server.start()
            assert ask(pool, dead_address, "back") == "back"
            pool.close()
            server.join(5)


def test_after_a_timeout_a_new_connection_is_used(
    start_peer: Start,
) -> None:
    release, polled = threading.Event(), threading.Event()

    def behave(stream: socket.socket) -> None:
        for command in commands_from(stream):
            if command.ext["text"] == "poll":
                polled.set()
                release.wait(5)
            if command.ext["text"] != "lost":
                stream.sendall(encode(Command.answer(command, ext=command.ext)))

    peer = start_peer(behave)
    with ChannelPool() as pool, ThreadPoolExecutor(1) as threads:
        poll = threads.submit(ask, pool, peer.address, "poll")
        assert polled.wait(5)
        with pytest.raises(RequestTimeoutError):
            ask(pool, peer.address, "lost", timeout_s=0.1)
        assert ask(pool, peer.address, "new") == "new"
        assert peer.connections == 2
        release.set()
        assert poll.result(5) == "poll"


def test_the_timeout_of_a_request_includes_connecting() -> None:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen(0)
        address = listener.getsockname()
        fillers = [socket.socket() for _ in range(4)]
        try:
            for filler in fillers:  # a full backlog: further connections get no answer
                filler.setblocking(False)
                filler.connect_ex(address)
            with ChannelPool() as pool:
                started = time.monotonic()
                with pytest.raises(ConnectFailedError, match="no answer to the connection request"):
                    ask(pool, f"127.0.0.1:{address[1]}", timeout_s=0.3)
                assert time.monotonic() - started < 2
        finally:
            for filler in fillers:
                filler.close()


def test_a_dead_host_costs_the_whole_timeout_once(monkeypatch: pytest.MonkeyPatch) -> None:
    timeouts_s = []

    def dial(address: str, *, timeout_s: float) -> socket.socket:
        timeouts_s.append(timeout_s)
        raise ConnectFailedError("no answer", address=address, request_sent=False)

    monkeypatch.setattr("rmqkit.client.transport.pool.dial", dial)
    with ChannelPool(connect_timeout_s=3, silent_host_timeout_s=0.3) as pool:
        for address in ("a:1", "a:2", "b:1"):
            with pytest.raises(ConnectFailedError):
                ask(pool, address, timeout_s=60)
    assert timeouts_s == [3, 0.3, 3]


def test_a_oneway_request_survives_a_stale_connection(start_peer: Start) -> None:
    requests: list[str] = []
    arrival = threading.Event()

    def one_command(stream: socket.socket) -> None:
        command = next(commands_from(stream))
        requests.append(command.ext["text"])
        if command.is_oneway:
            arrival.set()
        else:
            stream.sendall(encode(Command.answer(command, ext=command.ext)))

    peer = start_peer(one_command)
    with ChannelPool() as pool:
        ask(pool, peer.address, "first")
        until(lambda: peer.ended == 1)
        pool.oneway(peer.address, Command.request(1, ext={"text": "oneway"}), timeout_s=1)
        assert arrival.wait(5)
    assert requests == ["first", "oneway"]


def test_several_requests_go_out_in_one_write_and_come_back_through_one_queue(start_peer: Start) -> None:
    done: deque[Ticket] = deque()
    with ChannelPool() as pool:
        address = start_peer(echo).address
        commands = [Command.request(1, ext={"n": number}) for number in range(10)]
        tickets = pool.begin(address, commands, timeout_s=2, done=done.append)
        while len(done) < 10:
            read_any([tickets[0].channel], timeout_s=1)
        assert [ticket.response.ext["n"] for ticket in done if ticket.response is not None] == [
            str(n) for n in range(10)
        ]
        for ticket in tickets:
            ticket.abandon()


def test_a_silent_connection_does_not_delay_the_answers_of_another_one(start_peer: Start) -> None:
    def ignore(stream: socket.socket) -> None:
        list(commands_from(stream))

    done: deque[Ticket] = deque()
    with ChannelPool() as pool:
        silent, answering = start_peer(ignore), start_peer(echo)
        tickets = [
            pool.begin(peer.address, [Command.request(1)], timeout_s=5, done=done.append)[0]
            for peer in (silent, answering)
        ]
        read_any([ticket.channel for ticket in tickets], timeout_s=5)
        assert list(done) == tickets[1:]

"""A channel, tested against real sockets on loopback."""

from __future__ import annotations

import select
import socket
import struct
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from loopback_peer import LoopbackPeer, commands_from, echo, until

from rmqkit.client.protocol.frames import FLAG_ONEWAY, FLAG_RESPONSE, Command, encode
from rmqkit.client.transport.channel import Channel, Ticket
from rmqkit.errors import (
    ConnectionLostError,
    RequestTimeoutError,
    TransportError,
)

Start = Callable[[Callable[[socket.socket], None]], LoopbackPeer]


def request(channel: Channel, command: Command, *, timeout_s: float) -> Command:
    return channel.begin([command], timeout_s=timeout_s)[0].answer()


def ask(channel: Channel, text: str = "x", *, timeout_s: float = 5.0) -> str:
    return request(channel, Command.request(1, ext={"text": text}), timeout_s=timeout_s).ext["text"]


def reset(stream: socket.socket) -> None:
    """Close with a TCP reset, as Docker's port proxy does in front of a dead process."""
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    stream.close()


def test_answers_may_arrive_in_any_order(start_peer: Start) -> None:
    def answer_backwards(stream: socket.socket) -> None:
        requests: list[Command] = []
        for command in commands_from(stream):
            requests.append(command)
            if len(requests) == 8:
                for held in reversed(requests):
                    stream.sendall(encode(Command.answer(held, ext=held.ext)))

    with Channel(start_peer(answer_backwards).address) as channel, ThreadPoolExecutor(8) as threads:
        texts = [str(number) for number in range(8)]
        assert list(threads.map(lambda text: ask(channel, text), texts)) == texts


def test_a_long_poll_does_not_hold_up_other_requests(start_peer: Start) -> None:
    arrived, released = threading.Event(), threading.Event()

    def behave(stream: socket.socket) -> None:
        held: list[Command] = []
        for command in commands_from(stream):
            if command.ext["text"] == "poll":
                held.append(command)
                arrived.set()
                continue
            stream.sendall(encode(Command.answer(command, ext=command.ext)))
            if command.ext["text"] == "last":
                released.wait(5)
                stream.sendall(encode(Command.answer(held[0], ext=held[0].ext)))

    with Channel(start_peer(behave).address) as channel, ThreadPoolExecutor(1) as threads:
        poll = threads.submit(ask, channel, "poll")
        assert arrived.wait(5)
        assert [ask(channel, text) for text in ("a", "b", "last")] == ["a", "b", "last"]
        assert not poll.done()
        released.set()
        assert poll.result(5) == "poll"


def test_a_request_times_out_and_counts_as_sent(start_peer: Start) -> None:
    with Channel(start_peer(lambda stream: list(commands_from(stream)) and None).address) as channel:
        started = time.monotonic()
        with pytest.raises(RequestTimeoutError) as caught:
            request(channel, Command.request(28), timeout_s=0.2)
        assert 0.2 <= time.monotonic() - started < 2
        assert caught.value.request_sent
        assert "GET_BROKER_RUNTIME_INFO within 0.2 s" in str(caught.value)
        assert "does not know a request code gives no answer" in str(caught.value)


def test_a_late_answer_is_ignored(start_peer: Start) -> None:
    def behave(stream: socket.socket) -> None:
        late: list[Command] = []
        for command in commands_from(stream):
            if command.ext["text"] == "slow":
                late.append(command)
                continue
            for held in late:
                stream.sendall(encode(Command.answer(held, ext={"text": "too late"})))
            stream.sendall(encode(Command.answer(command, ext=command.ext)))

    with Channel(start_peer(behave).address) as channel:
        (slow,) = channel.begin([Command.request(1, ext={"text": "slow"})], timeout_s=5)
        slow.abandon()
        assert ask(channel, "quick") == "quick"
        assert channel.is_usable


def test_an_answer_that_leads_to_another_request_does_not_block_the_one_being_sent(start_peer: Start) -> None:
    """This happens when a consumer commits offsets, finds the response to a pull, and pulls again."""
    with Channel(start_peer(echo).address) as channel:
        following: list[Ticket] = []
        pull = Command.request(1, ext={"text": "pull"})
        channel.begin([pull], timeout_s=2, done=lambda _: following.extend(channel.begin([pull], timeout_s=2)))
        until(lambda: bool(select.select([channel], [], [], 0)[0]))
        started = time.monotonic()
        channel._write(Command.request(1, ext={"text": "commit"}).frame(99), 1, started + 2, 2.0, is_idle=True)
        assert following[0].answer().ext["text"] == "pull"
        assert time.monotonic() - started < 1


def test_a_connection_lost_after_the_request_leaves_its_effect_unknown(start_peer: Start) -> None:
    def behave(stream: socket.socket) -> None:
        next(commands_from(stream))
        reset(stream)

    with Channel(start_peer(behave).address) as channel:
        with pytest.raises(ConnectionLostError) as caught:
            ask(channel)
        assert caught.value.request_sent
        assert not channel.is_usable
        with pytest.raises(ConnectionLostError) as again:
            ask(channel)
        assert not again.value.request_sent


def test_a_connection_closed_while_idle_is_noticed_before_sending(start_peer: Start) -> None:
    def behave(stream: socket.socket) -> None:
        command = next(commands_from(stream))
        stream.sendall(encode(Command.answer(command, ext=command.ext)))

    peer = start_peer(behave)
    with Channel(peer.address) as channel:
        assert ask(channel) == "x"
        until(lambda: peer.ended == 1)
        with pytest.raises(ConnectionLostError) as caught:
            ask(channel)
        assert not caught.value.request_sent


def test_an_incomplete_frame_is_reported(start_peer: Start) -> None:
    def behave(stream: socket.socket) -> None:
        command = next(commands_from(stream))
        stream.sendall(encode(Command.answer(command))[:-3])

    with (
        Channel(start_peer(behave).address) as channel,
        pytest.raises(ConnectionLostError, match="in the middle of a frame"),
    ):
        ask(channel)


def test_a_peer_that_does_not_read_causes_a_timeout(start_peer: Start) -> None:
    done = threading.Event()
    big = Command.request(10, body=bytes(12_000_000))
    try:
        with Channel(start_peer(lambda _stream: done.wait(10) and None).address) as channel:
            with pytest.raises(RequestTimeoutError) as caught:
                request(channel, big, timeout_s=0.3)
            assert caught.value.request_sent, "a part of the frame was written"
            assert not channel.is_usable, "part of a frame was sent"
    finally:
        done.set()


def test_a_request_waiting_behind_a_blocked_one_counts_as_not_sent(start_peer: Start) -> None:
    done = threading.Event()
    big = Command.request(10, body=bytes(12_000_000))
    try:
        with (
            Channel(start_peer(lambda _stream: done.wait(10) and None).address) as channel,
            ThreadPoolExecutor(1) as threads,
        ):
            stuck = threads.submit(request, channel, big, timeout_s=2.0)
            until(channel._writer.locked)
            with pytest.raises(RequestTimeoutError, match="still being written") as caught:
                ask(channel, timeout_s=0.2)
            assert not caught.value.request_sent
            assert isinstance(stuck.exception(5), TransportError)
    finally:
        done.set()


def test_closing_ends_waiting_requests(start_peer: Start) -> None:
    with ThreadPoolExecutor(1) as threads:
        channel = Channel(start_peer(lambda stream: list(commands_from(stream)) and None).address)
        waiting = threads.submit(ask, channel)
        until(lambda: bool(channel._tickets) and channel._reader.locked())
        time.sleep(0.1)  # let it start waiting for data
        started = time.monotonic()
        channel.close()
        error = waiting.exception(5)
        assert isinstance(error, ConnectionLostError)
        assert "closed by its owner" in str(error)
        assert time.monotonic() - started < 1


@pytest.mark.parametrize("flag", [FLAG_RESPONSE, FLAG_ONEWAY], ids=["answers", "requests"])
def test_a_peer_that_never_stops_sending_does_not_delay_a_timeout(start_peer: Start, flag: int) -> None:
    """Its frames are valid, and none of them is the answer."""

    def flood(stream: socket.socket) -> None:
        frames = encode(Command(0, flag=flag, body=bytes(60_000))) * 20
        while True:
            stream.sendall(frames)

    with Channel(start_peer(flood).address) as channel:
        started = time.monotonic()
        with pytest.raises(RequestTimeoutError):
            request(channel, Command.request(1), timeout_s=0.3)
        assert time.monotonic() - started < 5


def test_an_answer_received_in_time_can_be_read_later(start_peer: Start) -> None:
    """This happens if the caller first waited for a frozen peer, while the other answers had arrived."""
    with Channel(start_peer(echo).address) as channel:
        early = [*channel.begin([Command.request(1, ext={"text": text}) for text in "ab"], timeout_s=0.1)]
        until(lambda: time.monotonic() > early[1].deadline and bool(select.select([channel], [], [], 0)[0]))
        assert [ticket.answer().ext["text"] for ticket in early] == ["a", "b"]

"""Attaching to a wrong address fails promptly with a clear error."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster import Cluster
from rmqkit.cluster.backends import features
from rmqkit.cluster.peers import Peer, PeerSet, discover
from rmqkit.cluster.readiness import proxy_error
from rmqkit.errors import ClusterError, NotFoundError, UsageError


@contextmanager
def listener(answer: Callable[[socket.socket], None]) -> Iterator[str]:
    """Listen on a port, handle each connection with ``answer``, and yield the address."""
    done = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(0.05)

        def serve() -> None:
            while not done.is_set():
                try:
                    stream, _ = server.accept()
                except TimeoutError:
                    continue
                with stream:
                    answer(stream)

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"127.0.0.1:{server.getsockname()[1]}"
        finally:
            done.set()
            thread.join()


def web_server(stream: socket.socket) -> None:
    stream.recv(4096)
    stream.sendall(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")


def silence(stream: socket.socket) -> None:
    stream.settimeout(2)
    try:
        while stream.recv(4096):
            pass
    except TimeoutError:
        pass


def oversized(stream: socket.socket) -> None:
    stream.recv(4096)
    stream.sendall((2**31 - 1).to_bytes(4, "big") + b"x" * 100)


@pytest.mark.parametrize(
    ("answer", "expected"),
    [(web_server, "HTTP"), (silence, "gave no answer"), (oversized, "2147483647")],
    ids=["a web server", "silence", "an oversized frame"],
)
def test_attach_explains_why_an_address_is_not_a_nameserver(
    answer: Callable[[socket.socket], None], expected: str
) -> None:
    with listener(answer) as address, ChannelPool() as pool:
        started = time.monotonic()
        with pytest.raises(ClusterError, match=f"(?s)no NameServer answers.*{address}") as caught:
            discover(pool, [address], timeout_s=0.3 if answer is silence else 3.0)
        assert time.monotonic() - started < 5
    assert expected in str(caught.value)
    assert len(str(caught.value).splitlines()) <= 5


SETTINGS, HEADERS = b"\0\0\1\4\0\0\0\0\0x", b"\0\0\0\1\4\0\0\0\1"
"""HTTP/2 frames: the first is about the connection, and the second begins the answer to a request."""


@pytest.mark.parametrize(("frames", "error"), [(SETTINGS + HEADERS, ""), (SETTINGS, "the proxy closed the connection")])
def test_a_proxy_works_only_if_it_answers_a_request(frames: bytes, error: str) -> None:
    with listener(lambda stream: stream.sendall(stream.recv(4096) and frames)) as address:
        assert proxy_error(address, timeout_s=10) == error


def test_an_attached_cluster_says_what_it_does_not_know() -> None:
    peer_set = PeerSet((Peer("g", "n0", None, "127.0.0.1:1"),))
    cluster = Cluster(peer_set=peer_set, nameservers=["127.0.0.1:1"], pool=ChannelPool())
    assert "attached by NameServer address only" in cluster.unsupported_reason(features.CONTAINERS)
    with pytest.raises(NotFoundError, match="the address of g/n0 is unknown"):
        cluster.broker("n0")
    with pytest.raises(NotFoundError, match="no proxy for gRPC clients"):
        _ = cluster.grpc_endpoint


def test_an_invalid_address_is_refused_without_a_request() -> None:
    for wrong in ("", " ; ", "localhost", "tcp://127.0.0.1:9876"):
        with pytest.raises(UsageError), Cluster.attach(wrong):
            pytest.fail("attached")

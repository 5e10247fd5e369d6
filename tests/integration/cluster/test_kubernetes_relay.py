"""The copying of bytes between a client and the stream of a forwarded port."""

from __future__ import annotations

import socket
import threading
from selectors import DefaultSelector

from websocket import ABNF, WebSocket

from rmqkit.deployments.kubernetes.tunnel import _relay


def test_a_large_answer_arrives_completely_although_the_pod_has_closed() -> None:
    stream = WebSocket()
    pod = WebSocket()
    stream.sock, pod.sock = socket.socketpair()
    client, local = socket.socketpair()
    answer = bytes(range(256)) * 4096

    def relay() -> None:
        with local, DefaultSelector() as selector:
            _relay(local, stream, selector)

    with stream.sock, pod.sock, client, client.makefile("rb") as received:
        threading.Thread(target=relay, daemon=True).start()
        client.sendall(b"request")
        assert pod.recv() == b"\0request"
        for _ in range(2):  # the client does not read yet
            pod.send_binary(b"\0" + answer)
        pod.send(b"", ABNF.OPCODE_CLOSE)
        assert received.read() == answer * 2

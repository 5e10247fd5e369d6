"""The relay that records the requests of the traffic command."""

from __future__ import annotations

import gzip
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
import requests

from rmqkit.services.audit.requests import WITHOUT_HTTPS, Answer, Call, Relay, Request


class Echo(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(201)
        self.send_header("Set-Cookie", "a=1")
        self.send_header("Set-Cookie", "b=2")
        self.send_header("Seen", ",".join(self.headers))
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        self.wfile.write(b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body))


@pytest.fixture
def url() -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/orders"
        server.shutdown()


@pytest.fixture
def relay() -> Iterator[Relay]:
    with Relay() as opened:
        yield opened


@pytest.fixture
def session(relay: Relay) -> Iterator[requests.Session]:
    with requests.Session() as opened:
        opened.trust_env = False
        opened.proxies = {"http": relay.environment()["http_proxy"]}
        yield opened


def post(session: requests.Session, url: str, data: Any) -> Future[requests.Response]:
    return ThreadPoolExecutor(1).submit(session.post, url, data, timeout=30)


def next_call(relay: Relay) -> Call:
    return relay.calls.get(timeout=30)


def forward(call: Call) -> Answer:
    answer = call.request.start().result(30)
    call.answer.set_result(answer)
    return answer


def test_a_request_of_a_command_is_recorded_and_can_be_repeated(relay: Relay, url: str) -> None:
    program = f"import urllib.request as u; assert u.urlopen({url!r}, b'item=1', 30).read() == b'item=1'"
    environment = os.environ | {"no_proxy": "127.0.0.1"} | relay.environment()
    with subprocess.Popen([sys.executable, "-c", program], env=environment) as command:
        call = next_call(relay)
        forward(call)
    assert command.returncode == 0
    assert call.request.start().result(30).body == b"item=1"


def test_chunked_bodies_and_cookies_pass_on_a_kept_connection(
    relay: Relay, session: requests.Session, url: str
) -> None:
    for last in (b"1", b"2"):
        pending = post(session, url, iter([b"item=", last]))
        forward(next_call(relay))
        response = pending.result()
        assert (response.status_code, response.content) == (201, b"item=" + last)
        assert dict(response.cookies) == {"a": "1", "b": "2"}
        assert "Proxy" not in response.headers["Seen"]


def test_parallel_requests_wait_for_their_turn(relay: Relay, session: requests.Session, url: str) -> None:
    pending = {body: post(session, url, body) for body in (b"a", b"b", b"c")}
    for call in [next_call(relay) for _ in pending]:
        assert not any(response.done() for response in pending.values())
        forward(call)
        assert pending.pop(call.request.body).result().content == call.request.body


@pytest.mark.parametrize("account", ["", "rmqkit:guess@"])
def test_others_cannot_use_the_relay(relay: Relay, session: requests.Session, url: str, account: str) -> None:
    session.proxies = {"http": f"http://{account}127.0.0.1:{relay.server_address[1]}"}
    assert post(session, url, b"").result().status_code == 407
    assert relay.calls.empty()
    assert relay.server_address[0] == "127.0.0.1"


def test_a_closed_port_stays_a_connection_error(relay: Relay, session: requests.Session) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        pending = post(session, f"http://127.0.0.1:{closed.getsockname()[1]}", b"a")
        assert forward(next_call(relay)) == Answer()
    assert isinstance(pending.exception(), requests.ConnectionError)


def test_no_request_waits_after_the_end(session: requests.Session, url: str) -> None:
    with Relay() as relay:
        session.proxies = {"http": relay.environment()["http_proxy"]}
        pending = post(session, url, b"a")
        next_call(relay)
    assert isinstance(pending.exception(), requests.ConnectionError)


def test_only_requests_to_this_machine_are_repeatable() -> None:
    local = ["localhost:80", "127.0.0.2", "[::1]:8080"]
    remote = ["shop.example", "192.0.2.1", "localhost.example", "localhost@shop.example"]
    assert [host for host in local + remote if Request("GET", f"http://{host}/").is_repeatable] == local


def test_a_repeated_command_reaches_nobody_with_https() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        program = f"import urllib.request as u; u.urlopen('https://127.0.0.1:{server.getsockname()[1]}', timeout=5)"
        argv = [sys.executable, "-c", program]
        done = subprocess.run(argv, env=os.environ | WITHOUT_HTTPS, capture_output=True, text=True, check=False)
    assert "ConnectionRefusedError" in done.stderr


def test_credentials_are_never_shown() -> None:
    headers = (("Cookie", "s3cret"),)
    request = Request("POST", "http://me:s3cret@localhost/v1/s3cret/pay?token=s3cret", headers, b"s3cret")
    answer = Answer(200, headers, gzip.compress(b'{"code": 0, "auth_code": "s3cret", "result": "s3cret"}'))
    assert str(request) == "POST /v1/*/pay"
    assert str(answer) == "HTTP 200"
    assert "s3cret" not in repr((request, answer))


@pytest.mark.parametrize("name", ["ok", "length"])
def test_each_field_of_an_answer_counts(name: str) -> None:
    usual, other = (Answer(200, body=f'{{"{name}": {value}}}'.encode()) for value in ("true", "false"))
    assert other.fields == {name: "false"}
    assert not other.resembles([usual])


def test_a_success_may_come_with_a_warning() -> None:
    usual = [Answer(200, body=b'{"ok": true, "warnings": []}')]
    assert Answer(200, body=b'{"ok": true, "warnings": ["slow"]}').resembles(usual)
    assert not Answer(200, body=b'{"ok": false, "warnings": []}').resembles(usual)

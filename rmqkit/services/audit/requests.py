"""Record the HTTP requests of the traffic command with a proxy on loopback, so that each can be repeated alone."""

from __future__ import annotations

import base64
import http.client
import ipaddress
import queue
import re
import secrets
import socketserver
import threading
import zlib
from collections.abc import Callable, Sequence
from concurrent.futures import Future, as_completed
from contextlib import closing, suppress
from dataclasses import dataclass, field
from email.message import Message
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from typing import Final
from urllib.parse import urlsplit, urlunsplit

from rmqkit.cluster.spec.layout import LOOPBACK
from rmqkit.services.audit import waits
from rmqkit.services.audit.edits import NULL, flattened, without_ids, without_times

Headers = tuple[tuple[str, str], ...]

_NO_EXCEPTIONS: Final = {"no_proxy": "", "NO_PROXY": "", "no_grpc_proxy": f"localhost,{LOOPBACK},::1"}
WITHOUT_HTTPS: Final = {
    **dict.fromkeys(("https_proxy", "HTTPS_PROXY"), f"http://{LOOPBACK}:1"),
    **dict.fromkeys(("http_proxy", "HTTP_PROXY"), ""),
    **_NO_EXCEPTIONS,
}
"""The variables for a command that is repeated as a whole. A proxy on a closed port makes its HTTPS requests fail."""
_HOP_BY_HOP: Final = frozenset(
    {"connection", "expect", "keep-alive", "proxy-authorization", "proxy-connection", "transfer-encoding", "upgrade"}
)
_MAX_BYTES: Final = 64 << 20
_PLAIN_WORD: Final = re.compile(r"[A-Za-z_.-]{0,30}|[v-]?\d{1,6}")


@dataclass(frozen=True, slots=True)
class Answer:
    """An HTTP response. ``status`` is 0 if there was no answer. Headers and body can hold credentials."""

    status: int = 0
    headers: Headers = field(default=(), repr=False)
    body: bytes = field(default=b"", repr=False)

    @property
    def fields(self) -> dict[str, str]:
        """The values of a JSON body by their paths, such as ``data.id``. Any other body has the path ""."""
        body = self.body
        with suppress(zlib.error):
            body = zlib.decompressobj(zlib.MAX_WBITS | 16).decompress(body, _MAX_BYTES) or body
        # The length of a list says nothing about success: it may hold warnings.
        return dict(flattened("", body.decode(errors="replace").strip(), with_lengths=False))

    @property
    def is_error(self) -> bool:
        return not self.status or self.status >= HTTPStatus.BAD_REQUEST

    def resembles(self, others: Sequence[Answer]) -> bool:
        """Return whether it has all that the others share. Many services report errors with HTTP 200."""
        if self.status != others[-1].status:
            return False
        seen = self.fields
        usual = [each.fields for each in others]
        for path in set(usual[0]).intersection(*usual):
            for form in (without_times, without_ids):
                values = {form(fields[path]) for fields in usual}
                if len(values) == 1 and form(seen.get(path, NULL)) not in values:
                    return False
        return True

    def __str__(self) -> str:
        return f"HTTP {self.status}" if self.status else "no answer"


def answer_later(ask: Callable[[], Answer]) -> Future[Answer]:
    """Get an answer in a thread that, unlike those of an executor, does not hold up Python's exit."""
    future: Future[Answer] = Future()

    def run() -> None:
        try:
            future.set_result(ask())
        except OSError, ValueError, http.client.HTTPException:
            future.set_result(Answer())

    threading.Thread(target=run, name="rmqkit-request", daemon=True).start()
    return future


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request. Its fields can hold credentials, so show and save only ``str(request)``."""

    method: str
    url: str = field(repr=False)
    headers: Headers = field(default=(), repr=False)
    body: bytes = field(default=b"", repr=False)

    @property
    def is_repeatable(self) -> bool:
        """Whether it goes to this machine. rmqkit never repeats a request to another one."""
        host = urlsplit(self.url).hostname or ""
        try:
            address = ipaddress.ip_address(host)
        except ValueError:
            return host == "localhost"
        return address.is_loopback or address.is_unspecified

    def start(self, *, timeout_s: float = waits.LONG_WAIT_S) -> Future[Answer]:
        """Send the request in a thread. A network error, or silence for ``timeout_s``, gives the status 0."""
        return answer_later(lambda: self._send(timeout_s))

    def _send(self, timeout_s: float) -> Answer:
        url = urlsplit(self.url)
        target = urlunsplit(("", "", url.path or "/", url.query, ""))
        target = re.sub("[\x80-\xff]", lambda match: f"%{ord(match[0]):02X}", target)  # curl sends UTF-8 unquoted
        names = {name.lower() for name, _ in self.headers}
        with closing(http.client.HTTPConnection(url.hostname or "", url.port or 80, timeout=timeout_s)) as connection:
            connection.putrequest(self.method, target, skip_host="host" in names, skip_accept_encoding=True)
            for name, value in self.headers:
                connection.putheader(name, value)
            if self.body and "content-length" not in names:
                connection.putheader("Content-Length", str(len(self.body)))
            connection.endheaders(self.body)
            response = connection.getresponse()
            body = response.read(_MAX_BYTES)
            if response.length or response.read(1):
                raise http.client.IncompleteRead(b"")
            return Answer(response.status, _end_to_end(response.msg), body)

    def __str__(self) -> str:
        """Return the method and the path, without the query and without segments that could be tokens."""
        segments = urlsplit(self.url).path.split("/")
        path = "/".join(segment if _PLAIN_WORD.fullmatch(segment) else "*" for segment in segments)
        return f"{self.method} {path or '/'}"


def _end_to_end(headers: Message) -> Headers:
    return tuple((name, value) for name, value in headers.items() if name.lower() not in _HOP_BY_HOP)


@dataclass(frozen=True, slots=True)
class Call:
    """A request that waits in the relay until its ``answer`` is set."""

    request: Request
    answer: Future[Answer] = field(default_factory=Future)


class Relay(socketserver.ThreadingTCPServer):
    """An HTTP proxy that holds each request until it is answered, or until the ``with`` block ends.

    It serves only clients that know its password. HTTPS does not pass through it.
    """

    daemon_threads = True
    request_queue_size = 1024

    def __init__(self) -> None:
        super().__init__((LOOPBACK, 0), _Handler)
        self.account = f"rmqkit:{secrets.token_hex(16)}"
        self.calls: queue.SimpleQueue[Call] = queue.SimpleQueue()
        self.closed: Future[Answer] = Future()
        threading.Thread(target=self.serve_forever, args=[waits.QUIET_S], name="rmqkit-relay", daemon=True).start()

    def environment(self) -> dict[str, str]:
        """Return the variables that lead curl, wget and Python to the relay. The services must not get them."""
        url = f"http://{self.account}@{LOOPBACK}:{self.server_address[1]}"
        return {"http_proxy": url, "HTTP_PROXY": url, **_NO_EXCEPTIONS}

    def __exit__(self, *_: object) -> None:
        self.closed.set_result(Answer())
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Relay

    def handle(self) -> None:
        with suppress(OSError, ValueError):  # the client has left, or does not speak HTTP
            super().handle()

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002
        """Log nothing, because an address can hold credentials."""

    def _relay(self) -> None:
        expected = b"Basic " + base64.b64encode(self.server.account.encode())
        if not secrets.compare_digest(self.headers.get("Proxy-Authorization", "").encode(), expected):
            headers = (("Proxy-Authenticate", 'Basic realm="rmqkit"'), ("Connection", "close"))
            self._reply(Answer(HTTPStatus.PROXY_AUTHENTICATION_REQUIRED, headers))
            return
        if urlsplit(self.path).scheme != "http":
            self.send_error(HTTPStatus.BAD_REQUEST, "rmqkit relays only plain HTTP")
            return
        call = Call(Request(self.command, self.path, _end_to_end(self.headers), self._read_body()))
        self.server.calls.put(call)
        answer = next(as_completed((call.answer, self.server.closed))).result()
        if answer.status:
            self._reply(answer)
        else:  # a script that waits for its service would take any status for a sign of life
            self.close_connection = True

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = _relay  # noqa: N815

    def _read_body(self) -> bytes:
        if "chunked" not in self.headers.get("Transfer-Encoding", "").lower():
            return self._read(int(self.headers.get("Content-Length", 0)), limit=_MAX_BYTES)
        body = bytearray()
        while size := int(self.rfile.readline(1024).partition(b";")[0], 16):
            body += self._read(size, limit=_MAX_BYTES - len(body))
            self.rfile.readline(2)
        http.client.parse_headers(self.rfile)  # the trailer
        return bytes(body)

    def _read(self, size: int, *, limit: int) -> bytes:
        if not 0 <= size <= limit:
            self.send_error(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, "the body is too large for rmqkit")
            raise ConnectionAbortedError
        data = self.rfile.read(size)
        if len(data) < size:
            raise ConnectionResetError
        return data

    def _reply(self, answer: Answer) -> None:
        self.send_response_only(answer.status)
        for name, value in answer.headers:
            self.send_header(name, value)
        if not any(name.lower() == "content-length" for name, _ in answer.headers):
            self.send_header("Content-Length", str(len(answer.body)))
        self.end_headers()
        self.wfile.write(answer.body)

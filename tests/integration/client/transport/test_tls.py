"""TLS, tested against Python's own TLS server on loopback."""

from __future__ import annotations

import contextlib
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from loopback_peer import LoopbackPeer, commands_from, echo

from rmqkit.client.protocol.frames import Command, Credentials, Secret, encode
from rmqkit.client.transport.connect import ClientSecurity, Tls, TlsVerification
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster import Cluster
from rmqkit.errors import (
    ClusterError,
    ConnectFailedError,
    ConnectionLostError,
    RequestTimeoutError,
    TransportError,
    UsageError,
)

if TYPE_CHECKING:
    from conftest import Certificates

Start = Callable[[Callable[[socket.socket], None]], LoopbackPeer]


def server(
    certificates: Certificates,
    behave: Callable[[socket.socket], None] = echo,
    *,
    own: tuple[Path, Path] | None = None,
    client_ca: Path | None = None,
    version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3,
) -> Callable[[socket.socket], None]:
    """Wrap a peer's behaviour in TLS."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = context.maximum_version = version
    context.load_cert_chain(*(own or (certificates.server, certificates.server_key)))
    if client_ca is not None:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(client_ca)

    def serve(stream: socket.socket) -> None:
        with stream.dup() as raw:
            try:
                secured = context.wrap_socket(stream, server_side=True)
            except ssl.SSLError:
                # Closing with unread data would reset the connection, and the client might never see the alert.
                raw.shutdown(socket.SHUT_WR)
                raw.settimeout(5)
                while raw.recv(65536):
                    pass
                return
        with contextlib.suppress(ssl.SSLError), secured:
            behave(secured)

    return serve


@contextlib.contextmanager
def pool(**tls: object) -> Iterator[ChannelPool]:
    with ChannelPool(security=ClientSecurity(tls=Tls(**tls))) as client:  # type: ignore[arg-type]
        yield client


def ask(client: ChannelPool, address: str, body: bytes = b"hello", *, timeout_s: float = 5) -> bytes:
    return client.request(address, Command.request(1, body=body), timeout_s=timeout_s).body


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_requests_and_answers_of_every_size_are_transmitted(
    start_peer: Start, certificates: Certificates, version: ssl.TLSVersion
) -> None:
    peer = start_peer(server(certificates, version=version))
    with pool(ca=certificates.ca) as client:
        for size in (0, 1, 16_383, 16_384, 16_385, 100_000, 4_000_000):
            body = bytes(range(256)) * (size // 256) + b"x" * (size % 256)
            assert ask(client, peer.address, body) == body
    assert peer.connections == 1


def test_threads_share_a_connection(start_peer: Start, certificates: Certificates) -> None:
    peer = start_peer(server(certificates))

    def work(number: int) -> bool:
        bodies = [f"{number}/{turn}".encode() * (1 + 997 * turn) for turn in range(30)]
        return all(ask(client, peer.address, body, timeout_s=20) == body for body in bodies)

    with pool(ca=certificates.ca) as client, ThreadPoolExecutor(8) as threads:
        assert all(threads.map(work, range(8)))
    assert peer.connections == 1


def test_a_frozen_server_causes_a_timeout(certificates: Certificates) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as frozen,
        pool(ca=certificates.ca) as client,
        pytest.raises(ConnectFailedError, match=r"with TLS \(no answer, after"),
    ):
        ask(client, f"127.0.0.1:{frozen.getsockname()[1]}", timeout_s=0.3)


def test_a_peer_that_does_not_read_causes_a_timeout(start_peer: Start, certificates: Certificates) -> None:
    release = threading.Event()
    peer = start_peer(server(certificates, lambda _stream: release.wait(10) and None))
    with pool(ca=certificates.ca) as client:
        with pytest.raises(RequestTimeoutError, match="does not read"):
            ask(client, peer.address, bytes(15_000_000), timeout_s=1.0)
        release.set()
        with pytest.raises(TransportError):  # a new connection, which this peer ends at once
            ask(client, peer.address, timeout_s=0.5)
    assert peer.connections == 2


# -- server identity


@pytest.mark.parametrize(
    ("own", "tls", "text"),
    [
        ("server", {"ca": "other_ca"}, "its certificate is not accepted: unable to get local issuer"),
        ("server", {}, "tls.client.trustCertPath"),
        ("wrong_host", {"ca": "ca"}, "IP address mismatch"),
        ("wrong_host", {"ca": "ca"}, "tls.client.serverName"),
        ("wrong_host", {"ca": "ca", "server_name": "other.example"}, "Hostname mismatch"),
        ("untrusted", {"ca": "ca", "verify": "ca"}, "its certificate is not accepted"),
    ],
)
def test_an_untrusted_server_is_refused_with_the_reason(
    start_peer: Start, certificates: Certificates, own: str, tls: dict[str, str], text: str
) -> None:
    pair = (getattr(certificates, own), getattr(certificates, f"{own}_key"))
    peer = start_peer(server(certificates, own=pair))
    options = {key: getattr(certificates, value, value) if key == "ca" else value for key, value in tls.items()}
    with pool(**options) as client, pytest.raises(ConnectFailedError) as error:
        ask(client, peer.address)
    assert text in str(error.value)
    assert peer.address in str(error.value)
    assert not error.value.request_sent


@pytest.mark.parametrize(
    ("own", "tls"),
    [
        ("wrong_host", {"ca": "ca", "verify": TlsVerification.CA}),
        ("wrong_host", {"ca": "ca", "server_name": "broker.example"}),
        ("untrusted", {"verify": "none"}),
    ],
)
def test_verification_can_be_turned_off(
    start_peer: Start, certificates: Certificates, own: str, tls: dict[str, str]
) -> None:
    pair = (getattr(certificates, own), getattr(certificates, f"{own}_key"))
    peer = start_peer(server(certificates, own=pair))
    options = {key: getattr(certificates, value) if key == "ca" else value for key, value in tls.items()}
    with pool(**options) as client:
        assert ask(client, peer.address) == b"hello"


# -- client identity


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_a_client_presents_its_certificate(
    start_peer: Start, certificates: Certificates, version: ssl.TLSVersion
) -> None:
    peer = start_peer(server(certificates, client_ca=certificates.ca, version=version))
    locked = certificates.locked(certificates.client_key, password="opens it")
    own = {"certificate": certificates.client}
    with pool(ca=certificates.ca, key=certificates.client_key, **own) as client:
        assert ask(client, peer.address) == b"hello"
    with pool(ca=certificates.ca, key=locked, key_password=Secret("opens it"), **own) as client:
        assert ask(client, peer.address) == b"hello"


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("client_name", [None, "untrusted"])
def test_a_missing_client_certificate_is_reported(
    start_peer: Start, certificates: Certificates, version: ssl.TLSVersion, client_name: str | None
) -> None:
    peer = start_peer(server(certificates, client_ca=certificates.ca, version=version))
    own = {} if client_name is None else {"certificate": certificates.untrusted, "key": certificates.untrusted_key}
    with pool(ca=certificates.ca, **own) as client, pytest.raises(TransportError) as error:
        ask(client, peer.address)
    assert "tls.client.certPath" in str(error.value) or "client certificate" in str(error.value)


# -- one side without TLS


def test_a_server_without_tls_is_recognised(start_peer: Start, certificates: Certificates) -> None:
    def refuse(stream: socket.socket) -> None:  # HandshakeHandler, tls.server.mode=disabled
        stream.recv(1)

    peer = start_peer(refuse)
    with pool(ca=certificates.ca) as client, pytest.raises(ConnectFailedError, match=r"tls\.server\.mode=disabled"):
        ask(client, peer.address)

    def web(stream: socket.socket) -> None:
        stream.recv(9999)
        stream.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    http = start_peer(web)
    with pool(ca=certificates.ca) as client, pytest.raises(ConnectFailedError, match="not TLS"):
        ask(client, http.address)


def test_a_client_without_tls_is_told_about_tls(start_peer: Start) -> None:
    def enforce(stream: socket.socket) -> None:  # HandshakeHandler, tls.server.mode=enforcing
        assert stream.recv(1) != b"\x16"

    peer = start_peer(enforce)
    with ChannelPool() as client, pytest.raises(ConnectionLostError, match=r"tls\.server\.mode=enforcing"):
        ask(client, peer.address)


# -- files


def test_an_unusable_certificate_file_is_named(certificates: Certificates, start_peer: Start, tmp_path: Path) -> None:
    peer = start_peer(echo)
    garbage = tmp_path / "garbage.pem"
    garbage.write_text("no certificate")
    locked = certificates.locked(certificates.client_key, password="opens it")
    missing = tmp_path / "missing.pem"
    for tls, text in (
        ({"ca": missing}, f"the certificate authority {missing}: {missing} does not exist"),
        ({"ca": garbage}, f"the certificate authority {garbage} cannot be used"),
        ({"certificate": certificates.client, "key": certificates.server_key}, "key values mismatch"),
        ({"certificate": certificates.client, "key": locked}, "cannot be used"),
        ({"certificate": certificates.client, "key": locked, "key_password": Secret("wrong one")}, "cannot be used"),
        ({"certificate": certificates.client, "key": missing}, f"{missing} does not exist"),
    ):
        with pool(**tls) as client, pytest.raises(UsageError) as error:
            ask(client, peer.address)
        assert text in str(error.value)
        assert "wrong one" not in str(error.value)
    with pytest.raises(UsageError, match="was given without its certificate"):
        Tls(key=certificates.client_key)
    with pytest.raises(UsageError, match="use full, ca, none"):
        Tls(verify="maybe")  # type: ignore[arg-type]


# -- signatures


def test_every_request_of_a_pool_with_credentials_is_signed(start_peer: Start) -> None:
    requests: list[Command] = []

    def note(stream: socket.socket) -> None:
        for command in commands_from(stream):
            requests.append(command)
            if not command.is_oneway:
                stream.sendall(encode(Command.answer(command)))

    peer = start_peer(note)
    command = Command.request(1, ext={"a": "b"}, body=b"body")
    with ChannelPool(security=ClientSecurity(credentials=Credentials("RocketMQ", Secret("12345678")))) as client:
        client.request(peer.address, command, timeout_s=5)
        for ticket in client.begin(peer.address, [command] * 4, timeout_s=5):
            ticket.answer()
        client.oneway(peer.address, command, timeout_s=5)
        client.request(peer.address, command, timeout_s=5)
    assert len(requests) == 7
    assert {item.ext["AccessKey"] for item in requests} == {"RocketMQ"}
    assert len({item.ext["Signature"] for item in requests}) == 1
    with ChannelPool() as client:
        client.request(peer.address, command, timeout_s=5)
    assert requests[-1].ext == {"a": "b"}


def test_the_hint_about_tls_reaches_a_user_who_attaches(start_peer: Start, certificates: Certificates) -> None:
    def enforce(stream: socket.socket) -> None:
        stream.recv(65_536)  # closing with unread data would reset the connection

    peer = start_peer(enforce)
    with pytest.raises(ClusterError) as plain, Cluster.attach(peer.address):
        pass
    assert "connect with TLS" in plain.value.hint
    peer = start_peer(server(certificates))
    with pytest.raises(ClusterError) as untrusted, Cluster.attach(peer.address, security=ClientSecurity(tls=Tls())):
        pass
    assert "tls.client.trustCertPath" in untrusted.value.hint

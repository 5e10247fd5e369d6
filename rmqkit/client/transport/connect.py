"""Connecting to a server: credentials and TLS settings, addresses, and TCP connections with a deadline."""

import contextlib
import errno
import socket
import ssl
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property
from pathlib import Path
from typing import Any, Protocol

from rmqkit.client.protocol.frames import Credentials, Secret
from rmqkit.errors import ConnectFailedError, RmqkitError, UsageError
from rmqkit.waiting import Deadline


class TlsVerification(StrEnum):
    """How strictly a server's certificate is verified."""

    FULL = "full"
    """The certificate must be signed by a trusted authority and match the host name or address."""
    CA = "ca"
    """The certificate must be signed by a trusted authority. RocketMQ's Java clients do the same."""
    NONE = "none"
    """No verification. For servers in tls.test.mode, which generate a certificate."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tls:
    """TLS settings of a client. The PEM files are read when the first connection is opened.

    ``ca`` contains the trusted authorities (default: those of the system). ``certificate`` and ``key`` are the client
    certificate, for servers with tls.server.need.client.auth=require; the key may be in the same file. ``key_password``
    decrypts the key. ``server_name`` replaces the address when certificates are verified. Raises :class:`UsageError`
    for a key without a certificate.
    """

    ca: Path | None = None
    certificate: Path | None = None
    key: Path | None = None
    key_password: Secret | None = None
    verify: TlsVerification = TlsVerification.FULL
    server_name: str = ""

    def __post_init__(self) -> None:
        for name in ("ca", "certificate", "key"):
            value = getattr(self, name)
            object.__setattr__(self, name, None if value is None else Path(value))
        try:
            object.__setattr__(self, "verify", TlsVerification(self.verify))
        except ValueError:
            modes = ", ".join(TlsVerification)
            raise UsageError(f"unknown TLS verification mode {self.verify!r}", hint=f"use {modes}") from None
        if self.key is not None and self.certificate is None:
            raise UsageError(
                f"the key {self.key} was given without its certificate", hint="name the client's certificate, too"
            )


class Tunnel(Protocol):
    """Replaces :func:`dial` for servers that this machine cannot reach directly."""

    def __call__(self, address: str, *, timeout_s: float) -> socket.socket: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientSecurity:
    """How to access servers: ``credentials`` sign each request, ``tls`` encrypts connections, ``tunnel`` opens them."""

    credentials: Credentials | None = None
    tls: Tls | None = None
    tunnel: Tunnel | None = None


NO_SECURITY = ClientSecurity()
"""No credentials and no TLS: RocketMQ's defaults."""


def split_addresses(addresses: str | Sequence[str]) -> tuple[str, ...]:
    """Return each address of ``"a:9876;b:9876"``, or of a sequence of such strings. A comma separates them, too."""
    text = addresses if isinstance(addresses, str) else ";".join(addresses)
    return tuple(address.strip() for address in text.replace(",", ";").split(";") if address.strip())


def host_of(address: str) -> str:
    """Return ``host:port`` without the port."""
    return address.rpartition(":")[0]


def parse_nameservers(nameservers: str | Sequence[str]) -> tuple[str, ...]:
    """Split the addresses of NameServers. Raises :class:`UsageError` if there is none."""
    addresses = split_addresses(nameservers)
    if not addresses:
        raise UsageError(f"nameservers is {nameservers!r}", hint='give at least one address: "a:9876;b:9876"')
    return addresses


def parse_address(address: str) -> tuple[str, int]:
    """Return ``(host, port)`` of ``host:port`` or ``[ipv6]:port``. Raises :class:`UsageError` for anything else."""
    host, separator, port_text = address.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        host = ""
    valid_port = port_text.isascii() and port_text.isdigit() and len(port_text) <= 5
    port = int(port_text) if valid_port else 0
    if not separator or not host or not 0 < port < 65_536 or any(c.isspace() or c in "/[]" for c in host):
        raise UsageError(
            f"not an address: {address!r}", hint="write host:port, for example 127.0.0.1:9876 or [::1]:9876"
        )
    return host, port


def dial(address: str, *, timeout_s: float) -> socket.socket:
    """Connect to ``host:port``: try every address of the host until one accepts the connection.

    Raises :class:`ConnectFailedError` within ``timeout_s``.
    """
    host, port = parse_address(address)
    started = time.monotonic()
    failure: Exception = OSError("the host name has no address")
    try:
        for family, kind, protocol, _, target in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM):
            try:
                left_s = max(started + timeout_s - time.monotonic(), 0.001)
                return _connect(socket.socket(family, kind, protocol), target, timeout_s=left_s)
            except OSError as error:
                failure = error
    except (OSError, UnicodeError) as error:  # the host name does not resolve
        failure = error
    raise ConnectFailedError(
        f"cannot connect to {address} ({describe_error(failure)}, after {time.monotonic() - started:.2f} s)",
        address=address,
        request_sent=False,
        hint="is the process running, and does it listen on this port and interface?",
    ) from failure


def _connect(stream: socket.socket, target: Any, *, timeout_s: float) -> socket.socket:
    """Connect ``stream``, which is closed if that fails."""
    try:
        stream.settimeout(timeout_s)
        stream.connect(target)
        if stream.getsockname() == stream.getpeername():
            # TCP lets a socket connect to itself if nothing listens on a port of the ephemeral range.
            raise ConnectionRefusedError(errno.ECONNREFUSED, "nothing listens there")
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    except BaseException:
        stream.close()
        raise
    return stream


def describe_error(error: Exception) -> str:
    """Return the system's message for a socket error."""
    if isinstance(error, socket.gaierror | UnicodeError):
        return f"the host name does not resolve: {error.args[-1]}"
    if isinstance(error, TimeoutError) and not error.errno:
        return "no answer to the connection request"
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return str(error) or type(error).__name__


_READ_BYTES = 65_536
_RECORD_BYTES = 16_384


class TlsClient:
    """Performs TLS handshakes. The PEM files are read once, at the first handshake."""

    def __init__(self, tls: Tls) -> None:
        self._tls = tls
        self.certificate_ends: dict[str, float | None] = {}

    @cached_property
    def _context(self) -> ssl.SSLContext:
        return _ssl_context(self._tls)

    def handshake(self, stream: socket.socket, address: str, *, timeout_s: float) -> TlsRecords:
        """Perform the handshake on a new connection, which is closed if that fails.

        Raises :class:`ConnectFailedError` within ``timeout_s``, and :class:`UsageError` for unusable files.
        """
        started = time.monotonic()
        try:
            records = TlsRecords(self._context, self._tls.server_name or parse_address(address)[0])
            reason, hint = _handshake(stream, records, Deadline(started + timeout_s))
        except BaseException:
            stream.close()
            raise
        if not reason:
            self.certificate_ends[address] = records.certificate_end
            return records
        stream.close()
        raise ConnectFailedError(
            f"cannot connect to {address} with TLS ({reason}, after {time.monotonic() - started:.2f} s)",
            address=address,
            request_sent=False,
            tls_related=True,
            hint=hint,
        )


def _handshake(stream: socket.socket, records: TlsRecords, deadline: Deadline) -> tuple[str, str]:
    """Perform a handshake. Returns two empty strings, or the reason why it failed and a hint."""
    data = b""
    has_received = False
    try:
        while True:
            done = records.continue_handshake(data)
            stream.settimeout(max(deadline.left_s, 0.001))
            stream.sendall(records.encrypt(b""))
            if done:
                return "", ""
            stream.settimeout(max(deadline.left_s, 0.001))
            data = stream.recv(_READ_BYTES)
            if not data:
                return "the peer closed the connection", _ENDED_HINT if has_received else _REFUSED_HINT
            has_received = True
    except ssl.SSLError as error:
        with contextlib.suppress(OSError):  # tells the peer the reason
            stream.sendall(records.encrypt(b""))
        return _describe_tls_error(error), _tls_hint(error)
    except TimeoutError:
        return "no answer", _SILENT_HINT
    except OSError as error:
        return describe_error(error), _REFUSED_HINT


class TlsRecords:
    """Encrypts and decrypts the data of one connection. One thread may read while another one writes."""

    def __init__(self, context: ssl.SSLContext, server_name: str) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._object = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_name)
        self._lock = threading.Lock()
        self.closed = False
        """Whether the peer ended the TLS connection."""

    @property
    def certificate_end(self) -> float | None:
        """When the peer's certificate expires, in Unix seconds. Python reads only certificates that it has verified."""
        certificate = self._object.getpeercert()
        return ssl.cert_time_to_seconds(str(certificate["notAfter"])) if certificate else None

    @property
    def has_output(self) -> bool:
        """Whether TLS itself has something to send to the peer, such as an alert. :meth:`encrypt` returns it."""
        return self._outgoing.pending > 0

    def continue_handshake(self, data: bytes) -> bool:
        """Continue the handshake with ``data`` from the peer. Returns whether it is complete; raises ssl.SSLError."""
        with self._lock:
            if data:
                self._incoming.write(data)
            try:
                self._object.do_handshake()
            except ssl.SSLWantReadError:
                return False
            return True

    def encrypt(self, data: bytes) -> bytes:
        """Return the TLS records to send for ``data``. Send them in this order and completely.

        Raises :class:`RmqkitError` if the connection cannot send any more.
        """
        with self._lock:
            view = memoryview(data)
            try:
                while view:
                    view = view[self._object.write(view) :]
            except ssl.SSLError as error:
                raise _broken_connection_error(error) from error
            return self._outgoing.read()

    def decrypt(self, data: bytes | memoryview) -> bytes:
        """Decrypt the records that ``data`` completes. Raises :class:`RmqkitError` for an alert or invalid data."""
        with self._lock:
            self._incoming.write(data)
            parts: list[bytes] = []
            try:
                while part := self._object.read(_RECORD_BYTES):
                    parts.append(part)
                self.closed = True
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLError as error:
                raise _broken_connection_error(error) from error
            return parts[0] if len(parts) == 1 else b"".join(parts)


NOT_ADMITTED_HINT = (
    "this machine may be missing in the cluster's RMQ_CLIENT_NETWORKS (for a Raft port, in RMQ_CLUSTER_HOSTS): the"
    " server's log names the addresses that it refuses"
)
_REFUSED_HINT = (
    "does this port speak TLS? With tls.server.mode=disabled, or if its certificate could not be loaded (its log"
    " says so), a server closes such a connection: connect without TLS, or check its tls.* settings; or"
    f" {NOT_ADMITTED_HINT}"
)
_ENDED_HINT = (
    "the server ended the handshake: it may require a client certificate (tls.server.need.client.auth=require), or one"
    " that its tls.server.trustCertPath trusts"
)
_SILENT_HINT = "the process is paused, cut off or overloaded; or something other than RocketMQ listens there"


class TlsMismatchError(RmqkitError):
    """Why a channel failed, if the two sides may disagree about TLS. Its requests raise ConnectionLostError."""


def _broken_connection_error(error: ssl.SSLError) -> RmqkitError:
    return TlsMismatchError(f"the connection broke (TLS: {_describe_tls_error(error)})", hint=_tls_hint(error))


def _describe_tls_error(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted: {error.verify_message}"
    return (error.reason or str(error)).replace("_", " ").lower()


def _tls_hint(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code in (62, 64):  # X509_V_ERR_HOSTNAME_MISMATCH, X509_V_ERR_IP_ADDRESS_MISMATCH
            return (
                "clients connect to the address that a broker advertises (brokerIP1): add it to the certificate's"
                " subjectAltName, or set tls.client.serverName to a name listed there (--client-config), or check"
                " only the authority, as Java clients do (tls.client.authServer=true)"
            )
        return (
            "name the authority that signed it as tls.client.trustCertPath in --client-config; a server without"
            " tls.server.certPath generates a certificate at each start (tls.test.mode.enable, on by default), which"
            " only tls.client.authServer=false accepts"
        )
    name = (error.reason or "").upper()
    if "PROTOCOL_VERSION" in name:
        return "the server's Java supports none of this Python's TLS versions (1.2 and 1.3)"
    # The alert depends on the version of RocketMQ and Java: 4.5.1 on Java 8 sends "internal error".
    if "CERTIFICATE" in name or "ALERT" in name:
        return (
            "the server requires a client certificate that its tls.server.trustCertPath trusts: set"
            " tls.client.certPath and tls.client.keyPath in --client-config; if they are set, see its remoting.log"
        )
    if "WRONG_VERSION_NUMBER" in name or "UNKNOWN_PROTOCOL" in name:
        return "the answer was not TLS: is this a RocketMQ port?"
    return "the server's log (remoting.log) may say more"


def _ssl_context(tls: Tls) -> ssl.SSLContext:
    """Return the SSL context for these settings. Raises :class:`UsageError` that names the unusable file."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = tls.verify is TlsVerification.FULL
    context.verify_mode = ssl.CERT_NONE if tls.verify is TlsVerification.NONE else ssl.CERT_REQUIRED
    if tls.ca is not None:
        with _file_errors("certificate authority", tls.ca):
            context.load_verify_locations(tls.ca)
    elif tls.verify is not TlsVerification.NONE:
        context.load_default_certs()
    if tls.certificate is not None:
        # With None instead of an empty password, OpenSSL would ask for one at the terminal.
        password = tls.key_password.reveal() if tls.key_password is not None else ""
        with _file_errors("client certificate", *filter(None, (tls.certificate, tls.key))):
            context.load_cert_chain(tls.certificate, tls.key, password=password)
    return context


@contextlib.contextmanager
def _file_errors(role: str, *files: Path) -> Iterator[None]:
    """Turn errors into a :class:`UsageError` that names the file."""
    names = " with key ".join(map(str, files))
    try:
        yield
    except FileNotFoundError:
        missing = next((file for file in files if not file.exists()), files[0])
        raise UsageError(f"the {role} {names}: {missing} does not exist", hint="name an existing PEM file") from None
    except PermissionError:
        raise UsageError(f"the {role} {names} cannot be read by this user", hint="check its owner and mode") from None
    except (ssl.SSLError, OSError) as error:
        reason = getattr(error, "reason", None) or error.strerror or type(error).__name__
        raise UsageError(
            f"the {role} {names} cannot be used: {str(reason).replace('_', ' ').lower()}",
            hint="use PEM files; the key must belong to the certificate, and an encrypted key needs its password",
        ) from None

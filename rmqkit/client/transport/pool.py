"""A pool of channels: one for each address, opened on first use and replaced after it breaks."""

import math
import socket
import threading
from collections.abc import Callable, Sequence
from typing import Protocol

from rmqkit.client.protocol.frames import Command, Request, SignedRequest
from rmqkit.client.transport.channel import Channel, OnDone, OnRequest, Ticket
from rmqkit.client.transport.connect import NO_SECURITY, ClientSecurity, TlsClient, dial, host_of
from rmqkit.errors import ConnectFailedError, ConnectionLostError, RequestTimeoutError, UsageError
from rmqkit.resources import Closing
from rmqkit.waiting import Deadline


class Requester(Protocol):
    """Sends requests to addresses, as a :class:`ChannelPool` does."""

    def request(self, address: str, command: Command, *, timeout_s: float) -> Command:
        """Return the answer to ``command``, or raise a :class:`TransportError`."""


class ChannelPool(Closing):
    """Channels by address, for any number of threads.

    ``on_request(address, command)`` handles requests that a peer sends to the client. Brokers do so after a heartbeat,
    for example CHECK_TRANSACTION_STATE and NOTIFY_CONSUMER_IDS_CHANGED. Its return value is sent as the answer, None as
    "not supported"; one-way requests are not answered. If it raises, the peer gets an error, and
    ``threading.excepthook`` is called. It runs in the thread that reads the connection, so it must be quick and must
    not wait for answers over the same pool (``oneway`` is fine).

    ``security`` determines whether requests are signed and whether connections use TLS. Its files are read when the
    first connection is opened.

    ``silent_host_timeout_s`` limits the wait for a TCP connection to a host that did not answer the previous attempt,
    on any port. With it, a dead host costs the whole ``connect_timeout_s`` only once.
    """

    def __init__(
        self,
        *,
        connect_timeout_s: float = 3.0,
        silent_host_timeout_s: float = math.inf,
        on_request: OnRequest | None = None,
        security: ClientSecurity = NO_SECURITY,
    ) -> None:
        self.security = security
        self._tls = None if security.tls is None else TlsClient(security.tls)
        self.certificate_ends = self._tls.certificate_ends if self._tls else {}
        """When the certificate of each address expires, in Unix seconds; None if it was not verified."""
        self._connect_timeout_s = connect_timeout_s
        self._silent_host_timeout_s = silent_host_timeout_s
        self._silent_hosts: set[str] = set()
        self._on_request = on_request
        self._lock = threading.Lock()
        self._channels: dict[str, Channel] = {}
        self._opening: dict[str, threading.Lock] = {}
        self.is_closed = False

    def request(self, address: str, command: Request, *, timeout_s: float) -> Command:
        """Send ``command`` to ``address`` and return the answer. ``timeout_s`` includes the time to connect.

        If an idle connection turns out to be closed before anything was written, the request is sent over a new one.
        There are no other retries: only the caller knows whether they are safe. Raises the errors of
        :meth:`Ticket.answer`.
        """
        return self.begin(address, [command], timeout_s=timeout_s)[0].answer()

    def begin(
        self, address: str, commands: Sequence[Request], *, timeout_s: float, done: OnDone | None = None
    ) -> list[Ticket]:
        """Send one or more requests with one write, without waiting for the answers. See :meth:`Channel.begin`."""
        requests = [self._sign(command) for command in commands]
        return self._with_channel(
            address, lambda channel, left_s: channel.begin(requests, timeout_s=left_s, done=done), timeout_s
        )

    def oneway(self, address: str, command: Request, *, timeout_s: float) -> None:
        """Send ``command`` to ``address`` as a one-way request."""
        request = self._sign(command)
        self._with_channel(address, lambda channel, left_s: channel.oneway(request, timeout_s=left_s), timeout_s)

    def close(self) -> None:
        """Close all channels. Requests in flight raise :class:`ConnectionLostError`."""
        with self._lock:
            self.is_closed = True
            channels = list(self._channels.values())
            self._channels.clear()
        for channel in channels:
            channel.close()

    def _sign(self, command: Request) -> Request:
        credentials = self.security.credentials
        return command if credentials is None else SignedRequest(command, credentials)

    def _with_channel[T](self, address: str, action: Callable[[Channel, float], T], timeout_s: float) -> T:
        """Call ``action`` with the existing channel, and again with a new one if that turns out to be closed."""
        deadline = Deadline.after(timeout_s)
        channel = self._usable_channel(address)
        if channel is not None:
            try:
                return action(channel, deadline.left_s)
            except ConnectionLostError as error:
                if error.request_sent:
                    raise
        return action(self._connect(address, deadline), deadline.left_s)

    def _usable_channel(self, address: str) -> Channel | None:
        channel = self._channels.get(address)
        return channel if channel is not None and channel.is_usable else None

    def _dial(self, address: str, *, timeout_s: float) -> socket.socket:
        host = host_of(address)
        if host in self._silent_hosts:
            timeout_s = min(timeout_s, self._silent_host_timeout_s)
        try:
            stream = dial(address, timeout_s=timeout_s)
        except ConnectFailedError as error:
            if not isinstance(error.__cause__, ConnectionRefusedError):
                self._silent_hosts.add(host)
            raise
        self._silent_hosts.discard(host)
        return stream

    def _connect(self, address: str, deadline: Deadline) -> Channel:
        """Open a channel, or return the one that another thread has opened meanwhile."""
        with self._lock:
            opening = self._opening.setdefault(address, threading.Lock())
        if not opening.acquire(timeout=deadline.left_s):
            raise RequestTimeoutError(
                f"{address}: timed out while another request was still connecting",
                address=address,
                request_sent=False,
            )
        try:
            channel = self._usable_channel(address)
            if channel is not None:
                return channel
            if self.is_closed:
                raise UsageError("the channel pool is closed", hint="use it inside its `with` block")
            timeout_s = min(self._connect_timeout_s, deadline.left_s)
            channel = Channel(
                address,
                connect_timeout_s=timeout_s,
                on_request=self._on_request,
                tls=self._tls,
                tunnel=self.security.tunnel or self._dial,
            )
            with self._lock:
                if not self.is_closed:
                    self._channels[address] = channel
                    return channel
            channel.close()
            raise UsageError(f"the channel pool was closed while connecting to {address}")
        finally:
            opening.release()

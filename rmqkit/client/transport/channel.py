"""One connection to one peer. Answers are matched to requests by their number, and every call has a deadline.

A channel has no thread of its own. Of the callers that wait for an answer, one holds the reader lock, reads the socket
and delivers all answers; the others sleep. When the reader has its own answer, it wakes another caller, which takes
over. So an idle channel costs nothing, and a long poll does not delay other requests. Brokers send requests, too, for
example to check a transaction. The current reader handles them; :func:`read_any` reads when nobody waits for an answer.

The socket is non-blocking, because MSG_DONTWAIT is missing on Windows and does not apply to sending on macOS.
"""

import contextlib
import itertools
import select
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace

from rmqkit.client.protocol.codes import ResponseCode, request_name
from rmqkit.client.protocol.frames import FLAG_RESPONSE, Command, FrameDecoder, Request, encode
from rmqkit.client.transport.connect import NOT_ADMITTED_HINT, TlsClient, TlsMismatchError, Tunnel, describe_error, dial
from rmqkit.errors import ConnectionLostError, RequestTimeoutError, RmqkitError, TransportError, WireError
from rmqkit.resources import Closing

_READ_BYTES = 262_144
_MAX_READS = 32  # more than a socket's receive buffer holds (Linux: 6 MB)
_OPAQUE_LIMIT = 0x7FFF_FFFF
_READ_WAIT_S = 0.05  # the longest delay before a reader notices its deadline
_READER_LOCK_TIMEOUT_S = 0.005
_REPLY_TIMEOUT_S = 3.0

LOST_HINT = "the process ended, or (behind Docker's port proxy) nothing listens there any more"
PLAIN_HINT = (
    f"{LOST_HINT}; or it accepts only TLS (tls.server.mode=enforcing): connect with TLS"
    " (tls.enable=true in --client-config, RMQKIT_TLS=true, or ClientSecurity(tls=…)); or "
    f"{NOT_ADMITTED_HINT}"
)
"""The hint if the peer closed a plain-text connection before it sent anything."""

OnRequest = Callable[[str, Command], Command | None]
"""Called with the peer's address and its request. Returns the answer, or None for "not supported"."""

OnDone = Callable[["Ticket"], None]
"""Called once, when a request was answered or its connection was lost.

It runs in the thread that reads the connection, so it must be quick and must not raise.
"""


class Channel(Closing):
    """An open TCP connection for any number of threads.

    A lost connection, or bytes that are not a frame, break the channel. A request without an answer retires it, because
    TCP may keep a dead connection for minutes: requests in flight may still be answered, but new ones should use a new
    channel (:attr:`is_usable`).
    """

    def __init__(
        self,
        address: str,
        *,
        connect_timeout_s: float = 3.0,
        on_request: OnRequest | None = None,
        tls: TlsClient | None = None,
        tunnel: Tunnel | None = None,
    ) -> None:
        """Connect to ``host:port``. ``on_request`` is described at :class:`~rmqkit.client.transport.pool.ChannelPool`.

        Raises :class:`ConnectFailedError` within ``connect_timeout_s``.
        """
        end = time.monotonic() + connect_timeout_s
        stream = (tunnel or dial)(address, timeout_s=connect_timeout_s)
        self._tls = None if tls is None else tls.handshake(stream, address, timeout_s=end - time.monotonic())
        stream.settimeout(0)
        self.address = address
        self._socket = stream
        self._has_received = False
        self._decoder = FrameDecoder()
        self._buffer = bytearray(_READ_BYTES)
        self._view = memoryview(self._buffer)
        self._opaques = itertools.count(1)
        # Reading needs the reader lock, writing the writer lock, and closing the socket both of them: no thread can use
        # a file descriptor after the system has reused it.
        self._reader = threading.Lock()
        self._writer = threading.Lock()
        self._tickets: dict[int, Ticket] = {}  # requests in flight
        self._sleepers: dict[int, Ticket] = {}  # tickets whose owners sleep while another thread reads
        self._on_request = on_request
        self._requests: deque[Command] = deque()  # requests from the peer, which are handled without any lock
        self._outbox: deque[bytes] = deque()  # answers to them, to be sent with the writer lock
        self._retired = False
        self._failure: RmqkitError | None = None
        self._closed = False

    @property
    def is_usable(self) -> bool:
        """Whether new requests should be sent over this channel."""
        return self._failure is None and not self._retired

    def fileno(self) -> int:
        """Return the socket's file descriptor, or -1 if the connection is lost."""
        return self._socket.fileno() if self._failure is None else -1

    def begin(self, commands: Sequence[Request], *, timeout_s: float, done: OnDone | None = None) -> list[Ticket]:
        """Send one or more requests with one write, without waiting for the answers.

        Call :meth:`Ticket.answer` or :meth:`Ticket.abandon` on every ticket. With ``done``, call :func:`read_any` to
        read the answers. Raises the errors of :meth:`Ticket.answer` that occur until the requests are written; then
        none of them has a ticket.
        """
        code = commands[0].code
        is_idle = not self._tickets
        numbers = [next(self._opaques) & _OPAQUE_LIMIT for _ in commands]
        frames = [command.frame(number) for command, number in zip(commands, numbers, strict=True)]
        tickets = [Ticket(self, number, code, timeout_s, done) for number in numbers]
        for ticket in tickets:
            self._tickets[ticket.opaque] = ticket
        try:
            self._write(b"".join(frames), code, tickets[0].deadline, timeout_s, is_idle=is_idle)
        except BaseException:
            for ticket in tickets:
                ticket.abandon()
            raise
        return tickets

    def oneway(self, command: Request, *, timeout_s: float) -> None:
        """Send ``command`` as a one-way request, which the peer does not answer."""
        frame = command.frame(next(self._opaques) & _OPAQUE_LIMIT, oneway=True)
        self._write(frame, command.code, time.monotonic() + timeout_s, timeout_s, is_idle=not self._tickets)

    def read(self) -> None:
        """Handle the data that has arrived. If another thread is reading, only wait briefly."""
        if self._reader.acquire(timeout=_READER_LOCK_TIMEOUT_S):
            try:
                if self._failure is None:
                    self._receive()
            finally:
                self._stop_reading()
            self._serve_peer()

    def close(self) -> None:
        """Close the connection. Requests in flight raise :class:`ConnectionLostError`. May be called twice."""
        self._fail(RmqkitError("the channel was closed by its owner"))

    def retire(self) -> None:
        """Close the connection when the last request in flight has ended."""
        self._retired = True
        self._close_if_retired()

    # -- The end of a request and of the connection

    def _forget(self, ticket: Ticket) -> None:
        """Forget a request that was answered, or whose answer nobody wants."""
        self._tickets.pop(ticket.opaque, None)
        if self._sleepers.pop(ticket.opaque, None) is not None and not self._reader.locked():
            self._wake_next_reader()  # this ticket may have been woken to read, but its owner has left
        self._close_if_retired()

    def _close_if_retired(self) -> None:
        if self._retired and not self._tickets:
            self._fail(RmqkitError("the channel was retired"))

    def _fail(self, reason: RmqkitError) -> None:
        if self._failure is None:
            self._failure = reason
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)  # wakes the reader
        with contextlib.suppress(KeyError):  # empty, perhaps because another thread does the same
            while self._tickets:
                self._tickets.popitem()[1].finish()
        self._close_if_unused()

    def _close_if_unused(self) -> None:
        while not self._closed and self._writer.acquire(blocking=False):  # its holder calls this method later
            try:
                if self._reader.acquire(blocking=False):
                    self._closed = True
                    self._socket.close()
                    self._reader.release()
            finally:
                self._writer.release()
            if self._reader.locked():  # that thread calls this method later, too
                return

    def _lost_error(self, *, request_sent: bool) -> RmqkitError:
        """Return a new error for one request. ``request_sent`` says whether the peer may have received it."""
        failure = self._failure
        assert failure is not None
        message = f"{self.address}: {failure.what}"
        if isinstance(failure, WireError):
            return type(failure)(message, hint=failure.hint, details=failure.details)
        tls_related = isinstance(failure, TlsMismatchError)
        return ConnectionLostError(
            message, address=self.address, request_sent=request_sent, tls_related=tls_related, hint=failure.hint
        )

    def _timeout_error(self, code: int, timeout_s: float, *, sent: bool, reason: str) -> RequestTimeoutError:
        """Retire the channel, and return the error for a request that was not answered within ``timeout_s``."""
        self.retire()
        return RequestTimeoutError(
            f"{self.address} gave no answer to {request_name(code)} within {timeout_s:.3g} s ({reason})",
            address=self.address,
            request_sent=sent,
            hint="a peer that does not know a request code gives no answer at all; otherwise it is paused,"
            " cut off or overloaded",
        )

    # -- Writing

    def _write(self, frame: bytes, code: int, deadline: float, timeout_s: float, *, is_idle: bool) -> None:
        if is_idle:  # without the writer lock, because this may read an answer whose `done` sends the next request
            self._read_arrived()
        if not self._writer.acquire(blocking=False) and not self._writer.acquire(
            timeout=max(deadline - time.monotonic(), 0)
        ):
            raise self._timeout_error(code, timeout_s, sent=False, reason="another request was still being written")
        try:
            if self._failure is not None:
                raise self._lost_error(request_sent=False)
            self._send_all(frame, code, deadline, timeout_s)
        finally:
            self._writer.release()
            self._serve_peer()
            if self._failure is not None:
                self._close_if_unused()

    def _send_all(self, frame: bytes, code: int, deadline: float, timeout_s: float) -> None:
        sent = 0
        if self._tls is not None:
            try:
                frame = self._tls.encrypt(frame)
            except RmqkitError as error:
                self._fail(error)
                raise self._lost_error(request_sent=False) from error
        while sent < len(frame):
            try:
                sent += self._socket.send(memoryview(frame)[sent:] if sent else frame)
                continue
            except BlockingIOError:
                pass
            except OSError as error:
                self._fail_by_peer(f"the connection broke while a request was written ({describe_error(error)})")
                raise self._lost_error(request_sent=sent > 0) from error
            left = deadline - time.monotonic()
            if not _ready([self._socket.fileno()], left, to_write=True) and time.monotonic() >= deadline:
                if sent or self._tls is not None:  # half a frame, or a numbered TLS record, cannot be taken back
                    self._fail(RmqkitError("a request was cut off by its deadline"))
                raise self._timeout_error(code, timeout_s, sent=sent > 0, reason="the peer does not read")

    def _read_arrived(self) -> None:
        """Read everything that has arrived, without waiting. This also notices that the peer has closed."""
        if self._reader.acquire(blocking=False):
            try:
                for _ in range(_MAX_READS):
                    if self._failure is not None or not _ready([self._socket.fileno()], 0):  # faster than recv
                        break
                    self._receive()
            finally:
                self._stop_reading()

    # -- Reading

    def _await(self, ticket: Ticket) -> Command:
        while True:
            failed = self._failure is not None  # look at this first: a retired channel closes after its last answer
            if ticket.response is not None:
                return ticket.response
            if failed:
                raise self._lost_error(request_sent=True)
            left = ticket.deadline - time.monotonic()
            if left <= 0:
                # The answer may have arrived already, if the caller was late because it waited for another peer.
                self._read_arrived()
                if self._failure is None and ticket.response is None:
                    raise ticket.expire()
            elif self._reader.acquire(blocking=False):
                try:
                    while ticket.response is None and self._failure is None and left > 0:
                        if _ready([self._socket.fileno()], _READ_WAIT_S):
                            self._receive()
                        self._serve_peer()
                        left = ticket.deadline - time.monotonic()
                finally:
                    self._stop_reading()
            elif ticket.wakeup is None:
                ticket.wakeup = threading.Lock()
                ticket.wakeup.acquire()
                self._sleepers[ticket.opaque] = ticket  # then look again: the reader may have finished
            else:
                ticket.wakeup.acquire(timeout=left)

    def _stop_reading(self) -> None:
        self._reader.release()
        if self._sleepers:
            self._wake_next_reader()
        if self._failure is not None:
            self._close_if_unused()

    def _wake_next_reader(self) -> None:
        """Wake one of the callers that slept while another one was reading."""
        for ticket in tuple(self._sleepers.values()):
            if ticket.response is None:
                ticket.wake()
                return

    def _receive(self) -> None:
        """Read once, without waiting, and handle the bytes. Needs the reader lock."""
        try:
            count = self._socket.recv_into(self._buffer)
            data: bytes | memoryview = self._view[:count]
            if self._tls is not None and count:
                data = self._tls.decrypt(data)
                if self._tls.has_output:
                    self._outbox.append(b"")  # an empty write flushes the pending TLS output
            if data:
                self._has_received = True
                self._dispatch(data)
        except BlockingIOError:
            return
        except OSError as error:
            self._fail_by_peer(f"the connection broke ({describe_error(error)})")
            return
        except RmqkitError as error:  # a TLS error, or bytes that are not a frame
            self._fail(error)
            return
        if not count or (self._tls is not None and self._tls.closed):
            position = f" in the middle of a frame ({self._decoder.buffered} bytes of it)"
            self._fail_by_peer(f"the peer closed the connection{position if self._decoder.buffered else ''}")

    def _fail_by_peer(self, what: str) -> None:
        if self._has_received or self._tls is not None:
            self._fail(RmqkitError(what, hint=LOST_HINT))
        else:
            self._fail(TlsMismatchError(what, hint=PLAIN_HINT))

    def _dispatch(self, data: bytes | memoryview) -> None:
        for command in self._decoder.feed(data):
            if not command.is_response:
                self._requests.append(command)
                continue
            ticket = self._tickets.pop(command.opaque, None)
            if ticket is not None:
                ticket.response = command
                ticket.finish()
        self._close_if_retired()

    # -- Requests from the peer

    def _serve_peer(self) -> None:
        """Handle the requests that were read, and send the answers. Must not be called with the writer lock."""
        while self._requests:
            with contextlib.suppress(IndexError):  # another thread took it
                command = self._requests.popleft()
                answer = self._answer(command)
                if not command.is_oneway:
                    # The peer matches answers by number and flag, so they do not depend on the handler.
                    self._outbox.append(
                        encode(replace(answer, flag=answer.flag | FLAG_RESPONSE), opaque=command.opaque)
                    )
        while self._outbox and self._failure is None and self._writer.acquire(blocking=False):
            # If another thread holds the lock, it calls this method right after releasing it.
            try:
                while self._outbox and self._failure is None:
                    self._send_all(self._outbox.popleft(), 0, time.monotonic() + _REPLY_TIMEOUT_S, 0.0)
            except TransportError, WireError:
                self._fail(RmqkitError("the peer does not read the answer to its own request"))
            finally:
                self._writer.release()
            if self._failure is not None:
                self._close_if_unused()

    def _answer(self, command: Command) -> Command:
        code = ResponseCode.REQUEST_CODE_NOT_SUPPORTED
        remark = f"rmqkit does not answer {request_name(command.code)}"
        try:
            answer = None if self._on_request is None else self._on_request(self.address, command)
            if answer is not None:
                return answer
        except Exception as error:  # noqa: BLE001 - must not reach the caller whose thread reads
            error.add_note(f"in the handler of {request_name(command.code)} from {self.address}")
            report_uncaught(error)
            code = ResponseCode.SYSTEM_ERROR
            remark = f"rmqkit failed to handle it: {type(error).__name__}: {error}"
        return Command.answer(command, code=code, remark=remark)


class Ticket:
    """A request in flight, returned by :meth:`Channel.begin`. Not for use by several threads.

    With ``done``, which is called when the request has ended, the caller must watch the deadline itself.
    """

    __slots__ = ("_done", "channel", "code", "deadline", "opaque", "response", "timeout_s", "wakeup")

    def __init__(self, channel: Channel, opaque: int, code: int, timeout_s: float, done: OnDone | None) -> None:
        self.channel = channel
        self.opaque = opaque
        self.code = code
        self.timeout_s = timeout_s
        self.deadline = time.monotonic() + timeout_s
        self.response: Command | None = None
        """The answer, or None if it has not arrived."""
        self.wakeup: threading.Lock | None = None  # created when the owner has to sleep; locked until something happens
        self._done = done

    def answer(self) -> Command:
        """Wait for the answer until the deadline, and return it, whatever its code.

        Raises :class:`RequestTimeoutError` or :class:`ConnectionLostError`, whose ``request_sent`` says whether the
        peer may have received the request, and :class:`WireError` if the peer sends something that is not a frame.
        """
        try:
            return self.channel._await(self)  # noqa: SLF001 - Ticket and Channel are one unit
        finally:
            self.abandon()

    def expire(self) -> RmqkitError:
        """Abandon the request, retire its channel, and return the timeout error."""
        self.abandon()
        return self.channel._timeout_error(self.code, self.timeout_s, sent=True, reason="no answer came")  # noqa: SLF001

    def abandon(self) -> None:
        """Drop the answer when it arrives. May be called twice."""
        self.channel._forget(self)  # noqa: SLF001

    def finish(self) -> None:
        """Tell the owner that there is an answer, or that the connection is lost."""
        self.wake()
        if self._done is not None:
            self._done(self)

    def wake(self) -> None:
        """Wake the owner if it sleeps: the request has ended, or nobody is reading."""
        if self.wakeup is not None:
            with contextlib.suppress(RuntimeError):  # already awake
                self.wakeup.release()


def read_any(channels: Iterable[Channel], *, timeout_s: float) -> bool:
    """Wait until one of the connections has data, for up to ``timeout_s`` seconds, and handle that data.

    This delivers answers and handles requests from the peers. Does not raise if a connection is lost: the tickets do.
    Returns whether a connection was read.
    """
    open_channels: dict[int, Channel] = {}
    for channel in channels:
        descriptor = channel.fileno()
        if descriptor >= 0:
            open_channels[descriptor] = channel
    ready = _ready(open_channels, timeout_s)
    for descriptor in ready:
        open_channels[descriptor].read()
    return bool(ready)


def _ready(descriptors: Collection[int], timeout_s: float, *, to_write: bool = False) -> list[int]:
    """Wait until one of the sockets can be read, or written, and return those that can."""
    timeout_s = max(timeout_s, 0.0)
    if sys.platform != "win32":
        poll = select.poll()  # select() fails for descriptors above 1023
        for descriptor in descriptors:
            poll.register(descriptor, select.POLLOUT if to_write else select.POLLIN)
        return [descriptor for descriptor, _ in poll.poll(timeout_s * 1000)]
    if not descriptors:  # Windows refuses to wait for nothing
        time.sleep(timeout_s)
        return []
    try:
        if to_write:
            return select.select([], descriptors, [], timeout_s)[1]
        return select.select(descriptors, [], [], timeout_s)[0]
    except OSError:  # another thread has closed one of them
        return list(descriptors)


def report_uncaught(error: Exception) -> None:
    """Show an error that no caller can handle, as an uncaught exception in a thread is shown."""
    threading.excepthook(
        threading.ExceptHookArgs((type(error), error, error.__traceback__, threading.current_thread()))
    )

"""A connection pool that answers from handlers and records the requests, for tests without a broker."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Self

from single_frame import decode

from rmqkit.client.protocol.frames import Command, Request
from rmqkit.client.transport.connect import NO_SECURITY
from rmqkit.errors import ConnectFailedError

Handler = Callable[[Command], Command]
"""Takes the request; returns the answer (``Command.answer(request, …)``) or raises an error of the transport."""


@dataclass(frozen=True, slots=True)
class RecordedRequest:
    """One request that the scripted pool saw."""

    address: str
    command: Command


class ScriptedPool:
    """Replaces a :class:`~rmqkit.client.transport.pool.ChannelPool`. ``on`` sets the handlers of a request.

    A request without a handler fails like a connection to a closed port. Several handlers are used in order, and the
    last one repeats.
    """

    def __init__(self) -> None:
        self.security = NO_SECURITY
        self.certificate_ends: dict[str, float | None] = {}
        self._handlers: dict[tuple[str, int], list[Handler]] = {}
        self.requests: list[RecordedRequest] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """There is nothing to close."""

    def on(self, address: str, code: int, *handlers: Handler) -> None:
        """Answer ``code`` at ``address`` with ``handlers`` in turn."""
        self._handlers[address, int(code)] = list(handlers)

    def request(self, address: str, command: Request, *, timeout_s: float) -> Command:
        """Record the request and let its handler answer."""
        del timeout_s
        if not isinstance(command, Command):
            command = decode(command.frame(0))
        self.requests.append(RecordedRequest(address, command))
        handlers = self._handlers.get((address, command.code))
        if not handlers:
            raise ConnectFailedError(
                f"cannot connect to {address} (no handler for code {command.code} in the script)",
                address=address,
                request_sent=False,
            )
        handler = handlers.pop(0) if len(handlers) > 1 else handlers[0]
        return handler(command)

    def begin(self, address: str, commands: Sequence[Request], *, timeout_s: float) -> list[ScriptedAnswer]:
        """Begin several requests. Each handler runs when its response is requested."""
        return [ScriptedAnswer(self, address, command, timeout_s) for command in commands]

    def oneway(self, address: str, command: Request, *, timeout_s: float) -> None:
        """Record the request and discard the response. The handler may raise."""
        self.request(address, decode(command.frame(0, oneway=True)), timeout_s=timeout_s)

    def codes(self, address: str) -> tuple[int, ...]:
        """Return the request codes sent to ``address``, in order."""
        return tuple(asked.command.code for asked in self.requests if asked.address == address)


@dataclass(frozen=True, slots=True)
class ScriptedAnswer:
    """A pending request of a scripted pool."""

    pool: ScriptedPool
    address: str
    command: Request
    timeout_s: float

    def answer(self) -> Command:
        """Let the handler answer now."""
        return self.pool.request(self.address, self.command, timeout_s=self.timeout_s)

    def abandon(self) -> None:
        """Nothing to cancel."""

"""A request with its answer, the triggers of faults, and the state that all connections share."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol

from cachetools import LRUCache

from rmqkit.history import ClientEvent, History
from rmqkit.interceptor.connection import Connection, Endpoint, Frame, OnAnswer
from rmqkit.protocol.frames import ACCESS_KEY, Command

MAX_ENTRIES: Final = 50_000
"""The size of each table of topics, queues, groups or messages. The least recently used entries are dropped."""
_INTERNAL: Final = (
    "TBW102",
    "RMQ_SYS_",
    "rmq_sys_",
    "rmqkit_probe",
    "DefaultHeartBeatSyncerTopic",
    "CID_DefaultHeartBeatSyncerTopic",
)


def is_internal(name: str) -> bool:
    """Return whether a topic or group belongs to RocketMQ itself. Its traffic is neither recorded nor hit."""
    return name.startswith(_INTERNAL)


def parse_int(text: str) -> int:
    """Parse a client's number. Raises ValueError if it does not fit into the history."""
    if not -(1 << 63) <= (number := int(text)) < 1 << 63:
        raise ValueError(f"{text[:30]} is out of range")
    return number


class Clock(Protocol):
    """The part of an event loop that the interceptor's logic needs."""

    def time(self) -> float:
        """Return the seconds of the monotonic clock."""

    def call_later(self, delay: float, callback: Callable[[], object]) -> object:
        """Call ``callback`` after ``delay`` seconds."""


class Queue(NamedTuple):
    broker_group: str
    topic: str
    queue: int

    def __str__(self) -> str:
        return f"queue {self.queue} of {self.topic}"


@dataclass(eq=False, kw_only=True)
class Trigger:
    """Hands exchanges of the type ``subject`` to ``action``: ``times`` of them (0: all), from the ``nth`` on.

    Only exchanges count that pass the filters ``topic``, ``client_group`` and ``applies``. An exchange that was taken
    becomes one of the ``hits`` when the client can notice it.
    """

    fault: str
    subject: type[Exchange]
    action: Callable[[Any], None]
    applies: Callable[[Any], bool] = lambda _exchange: True
    topic: str | None = None
    client_group: str | None = None
    nth: int = 1
    times: int = 0
    identify: Callable[[Any], object] = lambda _exchange: None
    """Tells messages apart. The first one that is taken is taken ``times`` times, whatever comes in between."""
    seen: int = 0
    hits: int = 0
    _first: object = None
    _attempts: int = 0

    def takes(self, exchange: Exchange) -> bool:
        """Count an exchange if it passes the filters, and return whether it is due."""
        if not (
            isinstance(exchange, self.subject)
            and self.topic in (None, exchange.topic)
            and self.client_group in (None, exchange.client_group)
            and self.applies(exchange)
        ):
            return False
        self.seen += 1
        if self.seen < self.nth:
            return False
        if self.seen == self.nth:
            self._first = self.identify(exchange)
        if self.identify(exchange) == self._first:
            self._attempts += 1
            return not self.times or self._attempts <= self.times
        return not self.times or self.seen < self.nth + self.times


class Shared:
    """The state that all connections of an interceptor share."""

    def __init__(self, endpoints: Sequence[Endpoint], clock: Clock, history: History) -> None:
        self.endpoints = endpoints
        self.clock = clock
        self.history = history
        self.connections: list[Connection] = []
        self.triggers: list[Trigger] = []
        self.queues: LRUCache[str, list[Queue]] = LRUCache(MAX_ENTRIES)
        """The readable queues of each topic, according to its last route."""
        self.ends: LRUCache[Queue, int] = LRUCache(MAX_ENTRIES)
        """The least number of messages that each queue is known to have."""
        self.server_names: set[str] = set()
        """The names of clusters and broker groups. They are also topics, whose routes the proxy asks for."""
        self.checks_signatures = True
        """Whether the brokers have access control. A service may sign its requests anyway."""
        self.active_at = 0.0
        """When the last message was sent or delivered."""

    def note_end(self, queue: Queue, end: int) -> None:
        self.ends[queue] = max(end, self.ends.get(queue, 0))

    def record(self, kind: str, connection: Connection, *, at: float | None = None, **fields: Any) -> None:
        """Add a :class:`ClientEvent` to the history. ``at`` is its time, if that is not now."""
        endpoint, at_ns = connection.endpoint, int((self.clock.time() if at is None else at) * 1e9)
        known = {"client": connection.client_id, "address": endpoint.address, "broker_group": endpoint.group}
        self.history.add_client_event(ClientEvent(at_ns, kind, connection.number, **(known | fields)))


class Exchange:
    """A client's request and its answer. Subclasses record it, and have the methods that faults call.

    Their constructors raise KeyError or ValueError if a field of the request is missing or invalid.
    """

    topic = ""
    client_group = ""

    def __init__(self, shared: Shared, connection: Connection, request: Frame) -> None:
        self.shared = shared
        self.connection = connection
        self.request = request
        self.ext = request.command.ext
        self.is_answered = False
        self.trigger: Trigger | None = None

    @property
    def is_signed(self) -> bool:
        """Whether a broker would refuse a changed request. Without an account, the C++ client signs with empty keys."""
        return self.shared.checks_signatures and bool(self.ext.get(ACCESS_KEY))

    def begin(self) -> None:
        """Hand the request to the first trigger that takes it, or else to the server."""
        self.trigger = self.find_trigger()
        if self.trigger:
            self.trigger.action(self)
        else:
            self.proceed()

    def find_trigger(self) -> Trigger | None:
        if is_internal(self.topic):
            return None
        # The newest comes first, so that the fault of a whole run does not hide one that a test injects.
        return next((trigger for trigger in reversed(self.shared.triggers) if trigger.takes(self)), None)

    def proceed(self) -> None:
        """Handle the request as if there were no fault."""
        self.forward(self.reply)

    def forward(self, then: OnAnswer) -> None:
        self.connection.ask(self.request, then)

    def reply(self, answer: Frame) -> None:
        """Pass an answer to the client, unless it has one or wants none."""
        if not self.is_answered and not self.request.command.is_oneway:
            self.connection.to_client(answer.raw)
        self.is_answered = True

    def answer(self, code: int, remark: str = "", *, body: bytes = b"", **ext: object) -> None:
        """Answer in place of the server."""
        self.reply(Frame.of(Command.answer(self.request.command, code=code, remark=remark, ext=ext, body=body)))

    def record(self, kind: str, **fields: Any) -> None:
        if not is_internal(self.topic):
            known = {"topic": self.topic, "client_group": self.client_group}
            self.shared.record(kind, self.connection, **(known | fields))

    def record_hit(self, trigger: Trigger | None, **fields: Any) -> str:
        """Record that the client can notice a fault, and return its kind. Without a trigger, return ""."""
        if trigger is None:
            return ""
        self.record("hit", fault=trigger.fault, **fields)
        trigger.hits += 1
        return trigger.fault

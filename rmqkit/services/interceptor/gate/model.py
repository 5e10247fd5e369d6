"""The data types of the gate. Only the interceptor's thread changes these objects; any thread may read them."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto

from rmqkit.client.protocol.messages import KEYS, TAGS
from rmqkit.clock import unix_ns
from rmqkit.history import TransactionEnd


def new_id() -> str:
    """Return a message id that no client has seen."""
    return secrets.token_hex(16).upper()


@dataclass(frozen=True, eq=False)
class Message:
    """One message. Its body is not compressed, and its topic includes the namespace."""

    topic: str
    body: bytes
    properties: Mapping[str, str] = field(default_factory=dict)
    producer_group: str = ""
    id: str = field(default_factory=new_id)
    is_delayed: bool = False
    flag: int = 0
    born_ms: int = field(default_factory=lambda: unix_ns() // 1_000_000)

    @property
    def tag(self) -> str:
        return self.properties.get(TAGS, "")

    @property
    def keys(self) -> str:
        return self.properties.get(KEYS, "").strip()

    @property
    def is_transactional(self) -> bool:
        return self.properties.get("TRAN_MSG") == "true"

    @property
    def is_from_grpc(self) -> bool:
        return "__BORNHOST" in self.properties  # RocketMQ's proxy adds it


class Fate(Enum):
    """What happens to a send."""

    STORE = auto()
    HOLD = auto()
    """Neither stored nor answered until ``Gate.deciding`` ends. Clients time out after 3 s."""
    STORE_AND_HOLD = auto()
    """Stored, but not answered until ``Gate.deciding`` ends."""
    REFUSE = auto()
    LOSE = auto()
    """Answered with the status FLUSH_SLAVE_TIMEOUT, and not kept."""
    STORE_UNANSWERED = auto()
    """Stored, but the attempt fails: with a timeout in Java, and at once in the clients that would try again.

    A Java client with a long timeout gets an error after a few seconds. Further attempts with this fate fail at once,
    and are not stored again.
    """


@dataclass(eq=False)
class Send:
    """One attempt to send a message or a batch. Client libraries make up to four attempts in one call."""

    messages: tuple[Message, ...]
    fate: Fate = Fate.HOLD
    has_failed: bool = False
    """Whether the client knows by now that a ``STORE_UNANSWERED`` attempt has failed."""

    @property
    def message(self) -> Message:
        """The first message."""
        return self.messages[0]


@dataclass(eq=False)
class Transaction:
    """A half message. It counts as sent once it is committed."""

    message: Message
    decision: TransactionEnd = TransactionEnd.NONE
    """What the producer said after its local transaction, even if that was lost."""
    answers: tuple[TransactionEnd, ...] = ()
    """What it answered to check-backs."""
    is_open: bool = True


@dataclass(frozen=True)
class Handler:
    """A consumer group's subscription to one topic. It stays the same handler when the gate learns more about it."""

    group: str
    topic: str
    is_orderly: bool = field(default=False, compare=False)
    """Its client repeats a failed message by itself, each second. Meanwhile the copy stays ``RUNNING``."""
    is_push: bool = field(default=True, compare=False)
    """Otherwise the service polls. It may commit seconds after its work, and not at all after a failure."""
    can_race: bool = field(default=True, compare=False)
    """Whether copies in the lanes 0 and 1 can run at the same time, and end independently."""
    takes_batches: bool | None = field(default=None, compare=False)
    """Whether its code can get several messages at once. Of push consumers, only Java's say so."""
    members: int = field(default=1, compare=False)
    is_broadcast: bool = field(default=False, compare=False)
    obstacle: str = field(default="", compare=False)
    """Why experiments would prove nothing, for the result. Messages can still be delivered."""


class CopyState(Enum):
    WAITING = auto()
    """The client has not fetched it yet."""
    RUNNING = auto()
    ACKED = auto()
    RETRY = auto()
    """The handler failed, and a broker would deliver the message again."""
    DEAD = auto()
    """The handler failed, and a broker would make the message a dead letter."""
    ABANDONED = auto()
    """Its service was killed."""


@dataclass(eq=False)
class Copy:
    """One delivery of a message to a group. ``attempt`` is its ``reconsumeTimes``, so the first one has 0."""

    group: str
    message: Message
    id: str
    lane: int = 0
    attempt: int = 0
    state: CopyState = CopyState.WAITING

    @property
    def was_fetched(self) -> bool:
        return self.state is not CopyState.WAITING

    @property
    def has_ended(self) -> bool:
        return self.state not in (CopyState.WAITING, CopyState.RUNNING)

    @property
    def is_acked(self) -> bool:
        return self.state is CopyState.ACKED

"""The steps of a recording. Each can be repeated from the checkpoint before it."""

from __future__ import annotations

import re
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from typing import Final

from rmqkit.audit.edits import SENDS, Effect
from rmqkit.audit.plan import without_ids
from rmqkit.audit.requests import Answer, Request
from rmqkit.audit.state import Change, State
from rmqkit.checks import Party, Role
from rmqkit.interceptor.gate import Handler, Message

_QUEUE_TABLE: Final = re.compile(r"box|message|msg|event|task|job|queue|pending", re.IGNORECASE)
_QUEUE_COLUMN: Final = re.compile(r"stat(e|us)|sent|published|payload|body|content", re.IGNORECASE)
_DONE: Final = re.compile(r"done|sent|success|succeeded|consumed|processed|completed?|committed", re.IGNORECASE)


def may_be_queued_work(change: Change) -> bool:
    """Guess whether a change adds a row to an outbox or an inbox. A wrong "yes" costs only time."""
    if change.before is not None or change.after is None or change.table.startswith(SENDS):
        return False
    if any(_DONE.fullmatch(str(value)) for value in change.after.values()):
        return False
    if "outbox" in change.table.lower() or "payload" in change.after or {"topic", "body"} <= change.after.keys():
        return True
    return bool(_QUEUE_TABLE.search(change.table)) and any(map(_QUEUE_COLUMN.search, change.after))


def sender_of(message: Message) -> Party:
    return Party(Role.SENDER, without_ids(message.producer_group), without_ids(message.topic))


def party_of(handler: Handler) -> Party:
    return Party(Role.HANDLER, without_ids(handler.group), without_ids(handler.topic))


@dataclass(eq=False, kw_only=True)
class Step:
    """What the undisturbed service did after one request or delivery."""

    before: State
    after: State = field(default_factory=State)
    effect: Effect = field(default_factory=lambda: Effect((), 0.0, 0.0))
    sent: Sequence[Message] = ()
    took_s: float = 0.0
    """The time until the answer or the commit."""
    delays_s: dict[str, float] = field(default_factory=dict)
    """For each table that all undisturbed runs change, the longest time from the answer or commit to a change."""

    @property
    def late_s(self) -> float:
        """How long the work goes on after the answer or the commit."""
        return max(self.delays_s.values(), default=0.0)


@dataclass(eq=False, kw_only=True)
class RequestStep(Step):
    """A request of the traffic command. Without a ``request``, it is the whole command, including any set-up."""

    request: Request | None
    answer: Answer

    def __str__(self) -> str:
        return f"{', '.join(map(str, self.parties))} ({self.request or 'the whole command'})"

    @property
    def parties(self) -> list[Party]:
        return list(dict.fromkeys(map(sender_of, self.sent)))

    @property
    def subject(self) -> Hashable:
        """What distinguishes it from other steps of its parties: the path without numbers, and the tags."""
        return re.sub(r"/\d+", "/*", str(self.request)), frozenset(message.tag for message in self.sent)


@dataclass(eq=False, kw_only=True)
class DeliveryStep(Step):
    """A message that one group got, under the message's own id."""

    handler: Handler
    message: Message
    failed: bool = False
    """Whether the handler still failed after its retries."""

    def __str__(self) -> str:
        return f"{self.party} {self.message.tag}".rstrip()

    @property
    def group(self) -> str:
        return self.handler.group

    @property
    def party(self) -> Party:
        return party_of(self.handler)

    @property
    def parties(self) -> list[Party]:
        return [self.party]

    @property
    def subject(self) -> Hashable:
        """What distinguishes it from other steps of its party."""
        return self.message.tag

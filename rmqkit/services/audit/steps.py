"""The steps of a recording. Each can be repeated from the checkpoint before it."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from rmqkit.drills.checks import Party, Role
from rmqkit.drills.checks.activity import stable_name
from rmqkit.services.audit import waits
from rmqkit.services.audit.edits import SENDS, Action, Effect, edits_of, flattened, without_ids
from rmqkit.services.audit.effects import BaselineEffect
from rmqkit.services.audit.plan import party_name
from rmqkit.services.audit.requests import Answer, Request
from rmqkit.services.audit.results import Result, gap
from rmqkit.services.audit.roles import Roles
from rmqkit.services.audit.state import Key, State
from rmqkit.services.interceptor.gate import Handler, Message

_TYPE_FIELD: Final = re.compile(r"[a-z_]*(type|kind|status)|event|action|op|operation", re.IGNORECASE)
_TYPE: Final = re.compile(r"\d{1,2}|[A-Za-z_.]{1,30}|[\u4e00-\u9fff]{1,4}")


def sender_of(message: Message) -> Party:
    return Party(Role.SENDER, party_name(message.producer_group), party_name(message.topic))


def party_of(handler: Handler) -> Party:
    return Party(Role.HANDLER, party_name(handler.group), party_name(handler.topic))


def form_of(message: Message) -> tuple[Party, str, str]:
    """Return what stays the same when one line of code sends again: all but the ids and numbers."""
    return sender_of(message), without_ids(message.tag), without_ids(message.body.decode(errors="replace"))


@dataclass(eq=False, kw_only=True)
class Step(ABC):
    """What the undisturbed service did after one request or delivery."""

    before: State
    after: State = field(default_factory=State)
    effect: Effect = field(default_factory=lambda: Effect((), 0.0, 0.0))
    sent: Sequence[Message] = ()
    took_s: float = 0.0
    """The time until the answer or the commit."""
    late_s: float = 0.0
    """How long the work goes on after that."""
    timed_runs: int = 0
    """How many repetitions have measured that. The recording may have caught a job just before its run."""
    trigger: str = ""
    """Which request or message of the traffic it is. This is safe to show."""
    kind_number: int = 0
    """The position of the first step of its kind."""
    is_lookalike: bool = False
    """Whether an earlier step has its kind. A number may still choose another branch, so it gets duplicates."""
    is_rewound: bool = False
    """Whether it was recorded from an earlier checkpoint, so that not all steps before it had run."""
    is_remembered: bool = False
    """Whether the service must be restarted to repeat it, because it keeps state in memory."""
    results: list[Result] = field(default_factory=list)
    """The gaps and findings that its undisturbed repetitions have shown."""
    notes: list[str] = field(default_factory=list)
    """What the result must say about it."""
    unrepaired: list[object] = field(default_factory=list, init=False)
    """The leftovers of its experiments that no job touched within ``--repair-time``."""

    @property
    @abstractmethod
    def parties(self) -> list[Party]:
        """Its handler, or its senders."""

    @property
    @abstractmethod
    def subject(self) -> str:
        """Its request or its tag, without ids."""

    @property
    @abstractmethod
    def content(self) -> str:
        """What the service got. It can hold credentials."""

    @property
    def kind(self) -> Hashable:
        """What it shares with steps that run the same code: the words of its input, and the shape of its changes."""
        shape: set[Hashable] = set(map(form_of, self.sent))
        for edit in edits_of(self.effect):
            shape.add((edit.action, edit.name))
            if edit.action is Action.UPDATE:
                for column, value in edit.new.items():
                    if edit.time_of(value) is None:  # an update within the same second leaves a time as it is
                        shape.add((edit.name, without_ids(column), (edit.increase(column) or 0) < 0))
        return tuple(self.parties), self.wording, frozenset(shape)

    @property
    def wording(self) -> Hashable:
        """Its input without numbers and ids."""
        return self.name, without_ids(self.content)

    @property
    def name(self) -> str:
        """Its request, or its topic and tag."""
        return self.subject

    @property
    def row_ids(self) -> set[tuple[str, Key]]:
        """The rows and Redis keys that it changed."""
        return {change.row_id for change in self.effect.changes if not change.table.startswith(SENDS)}

    @property
    def arrival_s(self) -> float:
        """How long it gets to reach a write or a send."""
        return waits.CLIENT_TIMEOUT_S + waits.with_margin(self.took_s + self.late_s)

    @property
    def catch_up_s(self) -> float:
        """How long it usually needs to reach a write. This is for waits whose end cannot be seen."""
        return waits.REACTION_S + self.took_s + min(self.took_s, waits.REACTION_S)

    def gaps(self, kind: str, reason: str, remedy: str, table: str = "") -> list[Result]:
        """Return a gap for each of its parties."""
        subject = f"{self.subject} {table}".strip()
        return [gap(kind, reason, remedy, party=party, subject=subject) for party in self.parties]


@dataclass(eq=False, kw_only=True)
class RequestStep(Step):
    """A request of the traffic command. Without a ``request``, it is the whole command, including any set-up."""

    request: Request | None
    answer: Answer

    def __str__(self) -> str:
        return f"{', '.join(map(str, self.parties))} ({self.subject})" if self.parties else self.subject

    @property
    def parties(self) -> list[Party]:
        return list(dict.fromkeys(map(sender_of, self.sent)))

    @property
    def subject(self) -> str:
        return re.sub(r"/\d+", "/*", str(self.request or "the whole command"))

    @property
    def content(self) -> str:
        return f"{self.request.url} {self.request.body.decode(errors='replace')}" if self.request else ""


@dataclass(eq=False, kw_only=True)
class DeliveryStep(Step):
    """A message that one group got, under the message's own id."""

    handler: Handler
    message: Message
    failed: bool = False
    """Whether the handler still failed after its retries."""
    errors: Sequence[str] = ()
    """What the service logged during its recording."""
    needs_retry: bool | None = None
    """Whether the first delivery failed in each undisturbed repetition."""

    def __str__(self) -> str:
        return f"{self.party} {self.subject}".rstrip()

    @property
    def party(self) -> Party:
        return party_of(self.handler)

    @property
    def parties(self) -> list[Party]:
        return [self.party]

    @property
    def subject(self) -> str:
        return stable_name(self.message.tag)

    @property
    def content(self) -> str:
        # The names of RocketMQ's own properties are in upper case.
        properties = sorted(item for item in self.message.properties.items() if not item[0].isupper())
        return f"{properties} {self.message.body.decode(errors='replace')}"

    @property
    def name(self) -> str:
        return f"{self.party.topic} {self.subject}".rstrip()

    def is_twin_of(self, other: Step) -> bool:
        """Return whether the same handler got the same content."""
        return (self.parties, self.subject, self.content) == (other.parties, other.subject, other.content)

    def is_independent_of(self, other: DeliveryStep) -> bool:
        """Return whether they share no row. Steps of one kind may share a balance, if each also has its own row."""
        if self.is_twin_of(other):
            return False
        own, others = self.row_ids, other.row_ids
        return own.isdisjoint(others) or (self.kind == other.kind and bool(own - others) and bool(others - own))

    @property
    def only_postpones(self) -> bool:
        """Whether it only sent its delayed message again, as a handler does to wait for a deadline."""
        forms = {(each.topic, *form_of(each)[1:]) for each in (self.message, *self.sent)}
        return self.message.is_delayed and bool(self.sent) and len(forms) == 1 and not self.row_ids

    def may_be_too_early(self, roles: Roles) -> bool:
        """Return whether a delayed message changed no existing work. A new row may be only a dedup record or a log."""
        if not self.message.is_delayed:
            return False
        return self.failed or all(edit.action is Action.INSERT for edit in BaselineEffect([self.effect], roles).work)


type AnyStep = RequestStep | DeliveryStep


class Site(NamedTuple):
    """A step's write to a table, or its send on the route of a message."""

    step: AnyStep
    table: str = ""
    message: Message | None = None
    number: int | None = None
    """Which one, counted from 0, if that is known."""


def identify(steps: Sequence[AnyStep]) -> None:
    """Set the ``trigger`` and the ``kind_number`` of each step."""
    kinds: dict[Hashable, int] = {}
    for position, step in enumerate(steps):
        step.kind_number = kinds.setdefault(step.kind, position)
        peers = [each for each in steps if each.subject == step.subject]
        origin = ""
        step.trigger = step.subject
        if isinstance(step, DeliveryStep):
            peers = [each for each in peers if each.parties == step.parties]
            marks = ([f"tag {step.subject}"] if step.subject else []) + _type_fields(step.message)
            step.trigger = f"a message on {step.party.topic}{' with ' if marks else ''}{' and '.join(marks)}"
            if sender := next((each for each in steps if step.message in each.sent), None):
                origin = f", sent by {sender.party.group if isinstance(sender, DeliveryStep) else sender.trigger}"
        if len(peers) > 1:
            step.trigger += f" ({peers.index(step) + 1} of {len(peers)})"
        step.trigger += origin


def _type_fields(message: Message) -> list[str]:
    """Return JSON fields such as ``type=refund``. Any other field may be a secret."""
    fields = flattened("", message.body)
    return [f"{name}={value}" for name, value in fields if _TYPE_FIELD.fullmatch(name) and _TYPE.fullmatch(value)]

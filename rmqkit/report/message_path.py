"""Lay out the events of one message as a sequence diagram: senders, the broker and handlers, from left to right."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from rmqkit.drills.checks import Role, Trace
from rmqkit.drills.checks.traffic import describe_event
from rmqkit.history import ClientEvent, EventKind

_OF_SENDERS: Final = (EventKind.SEND, EventKind.LATE_ANSWER, EventKind.END_TRANSACTION, EventKind.CHECK_BACK)
_IN_BROKER: Final = (EventKind.CHECK_TIMEOUT, EventKind.DEAD_LETTER, EventKind.MADE_DUE)
_TO_CLIENTS: Final = (EventKind.DELIVER, EventKind.LATE_ANSWER, EventKind.CHECK_BACK)


@dataclass(frozen=True, slots=True)
class Lane:
    role: str
    name: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """An arrow between the lanes with two indexes. They are equal for an event within the broker."""

    source: int
    target: int
    at_s: float
    text: str
    has_fault: bool


@dataclass(frozen=True, slots=True)
class MessagePath:
    lanes: Sequence[Lane]
    steps: Sequence[Step]


def path_of(trace: Trace) -> MessagePath:
    """Return the diagram of a message."""
    broker = Lane("broker", trace.topic)
    clients = dict.fromkeys(_lane_of(event, broker) for event in trace.events)
    senders = [lane for lane in clients if lane.role == Role.SENDER]
    handlers = [lane for lane in clients if lane.role == Role.HANDLER]
    lanes = [*senders, broker, *handlers]

    steps = []
    for event in trace.events:
        ends = [lanes.index(_lane_of(event, broker)), lanes.index(broker)]
        if event.kind in _TO_CLIENTS:
            ends.reverse()
        step = Step(
            source=ends[0],
            target=ends[1],
            at_s=(event.at_ns - trace.since_ns) / 1e9,
            text=describe_event(event),
            has_fault=bool(event.fault),
        )
        steps.append(step)
    return MessagePath(lanes, steps)


def _lane_of(event: ClientEvent, broker: Lane) -> Lane:
    if event.kind in _IN_BROKER:
        return broker
    return Lane(Role.SENDER if event.kind in _OF_SENDERS else Role.HANDLER, event.client_group)

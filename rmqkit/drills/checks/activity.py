"""The senders and handlers in a history, and what faults did to their messages."""

import re
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final, Self

from rmqkit.history import ClientEvent, EventKind, History
from rmqkit.history.history import FAULT_UNDONE, INJECTED, NO_EFFECT

_RANDOM: Final = re.compile(
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"  # a UUID
    r"|(?<![a-z0-9])([0-9a-f]{8,}|(?=[a-f]*\d)[0-9a-f]{6,7})(?![a-z0-9])"  # a hexadecimal word
    r"|(?<![a-z0-9])(?=[a-z]*\d+[a-z]+\d)[a-z0-9]{6,}"  # a word that mixes letters and digits
    r"|\d{4,}",
    re.IGNORECASE,
)
_TIME: Final = re.compile(r"\d\d:\d\d:[\d.]+")
_AT_ONCE_NS: Final = 200_000_000
_RETRY_PREFIX: Final = "%RETRY%"
_DEAD_LETTER_PREFIX: Final = "%DLQ%"
_Identity = tuple[str, str, str, int]


def stable_name(name: str) -> str:
    """Replace the parts of a name that may differ in each run: ``orders-3fa9c1d2`` becomes ``orders-*``."""
    return _RANDOM.sub("*", name)


class Role(StrEnum):
    SENDER = "sender"
    HANDLER = "handler"


@dataclass(frozen=True, slots=True, order=True)
class Party:
    """A sender or a handler: a producer or consumer group with one of its topics."""

    role: Role
    group: str
    topic: str

    @classmethod
    def of(cls, role: Role, group: str, topic: str) -> Self:
        """Return the party with names that are the same in each run."""
        return cls(role, stable_name(group), stable_name(topic))

    def __str__(self) -> str:
        arrow = "→" if self.role is Role.SENDER else "←"
        return f"{self.group or 'a producer'} {arrow} {self.topic}"


class Effect(StrEnum):
    """What happened to a message."""

    HIT = "hit"
    """A fault changed a request about it, in a way that could show a mistake."""
    DUPLICATE = "duplicate"
    """A handler got it again, although it had not failed."""
    UNCONFIRMED = "unconfirmed"
    """It was stored, but its sender never got SEND_OK."""
    REBUILT = "rebuilt"
    """It was stored without SEND_OK, and its sender sent it again with another body."""
    NEVER_STORED = "never-stored"
    DEAD_LETTER = "dead-letter"
    """It became a dead letter that no client read."""
    SKIPPED = "skipped"
    """A group without a stored offset began behind it."""
    OWN_CHECK_BACK = "own-check-back"
    """Its transaction was checked back with the producer that had sent it."""


@dataclass(frozen=True, slots=True)
class Incident:
    """An effect on one message. ``fault`` is the kind of the fault that caused it, if that is known."""

    party: Party
    effect: Effect
    fault: str = ""
    at_ns: int = 0
    message_id: str = ""
    keys: str = ""
    body: str = ""

    @property
    def is_failed_send(self) -> bool:
        """Whether the sender gave up without SEND_OK."""
        return self.effect in (Effect.NEVER_STORED, Effect.UNCONFIRMED)

    @property
    def label(self) -> str:
        """The name of the message for people; empty if no client sent it."""
        own_keys = [key for key in self.keys.split() if key != self.message_id]
        return " ".join(own_keys) or self.body[:60] or self.message_id


@dataclass(frozen=True, slots=True)
class Activity:
    """``messages`` has each party with the number of different messages that it stored or received."""

    messages: tuple[tuple[Party, int], ...] = ()
    incidents: tuple[Incident, ...] = ()

    @property
    def hit_parties(self) -> set[Party]:
        return {incident.party for incident in self.having(Effect.HIT)}

    def count(self, party: Party) -> int:
        return dict(self.messages).get(party, 0)

    def having(self, *effects: Effect) -> list[Incident]:
        return [incident for incident in self.incidents if incident.effect in effects]


def activity_of(history: History, *, aliases: Mapping[str, str] | None = None) -> Activity:
    """Follow each message in a history. ``aliases`` has other names for topics."""
    events = list(_with_own_topics(history, aliases or {}))
    outage_hits = list(_outage_hits(history, events))
    messages: dict[Party, int] = {}
    for event in _of_kind(events, EventKind.SUBSCRIBE):
        for topic in event.topics.split():
            messages[Party.of(Role.HANDLER, event.client_group, (aliases or {}).get(topic, topic))] = 0

    incidents = [*_hits(events), *outage_hits, *_duplicates(events), *_dead_letters(events), *_own_check_backs(events)]
    starts = _of_kind(events, EventKind.START)
    incidents += [_incident(Role.HANDLER, Effect.SKIPPED, start) for start in starts if start.offset > 0]

    deliveries = _of_kind(events, EventKind.DELIVER)
    for party, own in _by_party(Role.HANDLER, deliveries).items():
        messages[party] = len(set(map(_identity, own)))
    sends = _of_kind(events, EventKind.SEND)
    stored = [send for send in sends if send.code == 0 or send.offset >= 0 or (send.is_oneway and not send.fault)]
    stored_identities = set(map(_identity, [*stored, *deliveries]))
    for party, own in _by_party(Role.SENDER, sends).items():
        messages[party] = len(set(map(_identity, own)) & stored_identities)
    outages = {hit.at_ns: hit.fault for hit in outage_hits}
    for send, effect in _failed_sends(sends, stored_identities):
        fault = send.fault or outages.get(send.at_ns, "")
        incidents.append(_incident(Role.SENDER, effect, replace(send, fault=fault)))
    return Activity(tuple(sorted(messages.items())), tuple(incidents))


def _of_kind(events: Sequence[ClientEvent], *kinds: EventKind) -> list[ClientEvent]:
    return [event for event in events if event.kind in kinds]


def _by_party(role: Role, events: Sequence[ClientEvent]) -> dict[Party, list[ClientEvent]]:
    found = defaultdict(list)
    for event in events:
        found[Party.of(role, event.client_group, event.topic)].append(event)
    return found


def _identity(event: ClientEvent) -> _Identity:
    """A message that is sent again may have a new id. rmqkit's own producer adds the id to the keys."""
    start_of_id = event.message_id[:16]  # duplicate-send-new-id changes the end of the id
    keys = [key for key in event.keys.split() if key[:16] != start_of_id]
    return event.topic, event.tags, " ".join(keys), event.checksum


def _incident(role: Role, effect: Effect, event: ClientEvent) -> Incident:
    party = Party.of(role, event.client_group, event.topic)
    return Incident(party, effect, event.fault, event.at_ns, event.message_id, event.keys, event.body)


def _with_own_topics(history: History, aliases: Mapping[str, str]) -> Iterator[ClientEvent]:
    """Count a retry for the topic from which its group first got the message."""
    origins: dict[tuple[str, str, int], str] = {}
    for event in history.client_events():
        message = (event.client_group, event.message_id, event.checksum)
        topic = event.topic
        if topic.startswith(_RETRY_PREFIX):
            topic = origins.get(message, topic)
        elif event.kind == EventKind.DELIVER:
            origins[message] = topic
        topic = aliases.get(topic, topic)
        if topic == event.topic:
            yield event
        else:
            yield replace(event, topic=topic)


def _hits(events: Sequence[ClientEvent]) -> Iterator[Incident]:
    for hit in _of_kind(events, EventKind.HIT):
        if hit.attempt:
            yield _incident(Role.HANDLER, Effect.HIT, hit)
        elif hit.queue < 0 or hit.checksum:
            yield _incident(Role.SENDER, Effect.HIT, hit)
        elif _had_backlog(hit, events):
            yield _incident(Role.HANDLER, Effect.HIT, hit)


def _had_backlog(hit: ClientEvent, events: Sequence[ClientEvent]) -> bool:
    """Return whether a queue had messages when its consumer started. If not, there was nothing to skip."""
    own = [event for event in events if event.queue == hit.queue and event.topic == hit.topic]
    starts = [start for start in _of_kind(own, EventKind.START) if start.client_group == hit.client_group]
    if any(start.offset > 0 for start in starts):
        return True
    sends = _of_kind(own, EventKind.SEND)
    if sends:
        joins = [join for join in _of_kind(events, EventKind.SUBSCRIBE) if join.connection == hit.connection]
        joins = [join for join in joins if join.client_group == hit.client_group]
        return events.index(sends[0]) < min(map(events.index, [*joins, hit]))
    # A send may be older than the history, or bypass the interceptor. But the first pull gets a backlog at once.
    deliveries = _of_kind(own, EventKind.DELIVER)
    return any(0 <= delivery.at_ns - start.at_ns < _AT_ONCE_NS for start in starts for delivery in deliveries)


def _outage_hits(history: History, events: Sequence[ClientEvent]) -> Iterator[Incident]:
    """A cluster fault hits the sends that fail while it lasts (or all, if none fails), and every later delivery."""
    steps = {(event.kind, event.step): event.at_ns for event in history.fault_events}
    message_faults = {hit.fault for hit in _of_kind(events, EventKind.HIT)}
    for (fault, step), start_ns in steps.items():
        if step != INJECTED or fault in message_faults or (fault, NO_EFFECT) in steps:
            continue
        later = [replace(event, fault=fault) for event in events if event.at_ns >= start_ns]
        sends = _of_kind(later, EventKind.SEND)
        failed = [send for send in sends if send.code != 0]
        meanwhile = [send for send in sends if send.at_ns <= steps.get((fault, FAULT_UNDONE), send.at_ns)]
        for send in failed or meanwhile:
            yield _incident(Role.SENDER, Effect.HIT, send)
        for delivery in _of_kind(later, EventKind.DELIVER):
            yield _incident(Role.HANDLER, Effect.HIT, delivery)


def _duplicates(events: Sequence[ClientEvent]) -> Iterator[Incident]:
    """A duplicate delivery counts for each fault that hit a send of its message."""
    faults = defaultdict(set)
    for hit in _of_kind(events, EventKind.HIT):
        if not hit.attempt:
            faults[_identity(hit)].add(hit.fault)
    seen = set()
    for delivery in _of_kind(events, EventKind.DELIVER):
        if delivery.is_duplicate or delivery.attempt > 1:
            continue
        identity = _identity(delivery)
        if (delivery.client_group, identity) in seen:
            for fault in sorted(faults[identity]) or [""]:
                yield _incident(Role.HANDLER, Effect.DUPLICATE, replace(delivery, fault=fault))
        seen.add((delivery.client_group, identity))


def _failed_sends(sends: Sequence[ClientEvent], stored: set[_Identity]) -> Iterator[tuple[ClientEvent, Effect]]:
    """Yield the last send of each message that never got SEND_OK, and what became of the message."""
    confirmed = {_identity(send) for send in sends if send.code == 0}
    failed = {_identity(send): send for send in sends if _identity(send) not in confirmed}
    last_versions = {_outline(send): send for send in sends}
    for identity, send in failed.items():
        last = last_versions[_outline(send)]
        was_rebuilt = _identity(last) != identity
        if identity not in stored:
            if not was_rebuilt or last.body == send.body:  # anything may differ after the recorded beginning
                yield send, Effect.NEVER_STORED
        elif was_rebuilt:
            yield send, Effect.REBUILT
        elif not send.is_oneway:
            yield send, Effect.UNCONFIRMED


def _outline(send: ClientEvent) -> Hashable:
    """With the same keys, a body that differs only in times and ids was built again for a retry."""
    topic, tags, keys, _ = _identity(send)
    if not keys:
        return _identity(send)
    return topic, tags, keys, stable_name(_TIME.sub("", send.body))


def _dead_letters(events: Sequence[ClientEvent]) -> Iterator[Incident]:
    read = {(event.topic, event.checksum) for event in _of_kind(events, EventKind.DELIVER)}
    letters = {(event.client_group, _identity(event)): event for event in _of_kind(events, EventKind.DEAD_LETTER)}
    for letter in letters.values():
        if (_DEAD_LETTER_PREFIX + letter.client_group, letter.checksum) not in read:
            yield _incident(Role.HANDLER, Effect.DEAD_LETTER, replace(letter, fault=""))


def _own_check_backs(events: Sequence[ClientEvent]) -> Iterator[Incident]:
    connections = {send.message_id: send.connection for send in _of_kind(events, EventKind.SEND)}
    for check in _of_kind(events, EventKind.CHECK_BACK):
        if check.connection == connections.get(check.message_id):
            yield _incident(Role.SENDER, Effect.OWN_CHECK_BACK, check)

"""Summarize what the interceptor recorded, and follow single messages from their send to their commit."""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict, dataclass, fields, replace
from operator import attrgetter
from typing import Any

from rmqkit.client.protocol.codes import response_name
from rmqkit.errors import printable
from rmqkit.history import NO_ANSWER, TEST_PRODUCER, ClientEvent, Delay, EventKind, History, TransactionEnd
from rmqkit.history.table import escape_surrogates
from rmqkit.history.traffic import Traffic


def traffic_of(history: History) -> Traffic:
    """Summarize the events of clients in a history."""
    events: dict[EventKind, list[ClientEvent]] = defaultdict(list)
    for event in history.client_events():
        events[event.kind].append(event)
    sends = [send for send in events[EventKind.SEND] if send.client_group != TEST_PRODUCER]
    deliveries = events[EventKind.DELIVER]
    decisions = [end.decision for end in events[EventKind.END_TRANSACTION]]
    pulling_groups = {delivery.client_group for delivery in deliveries if not delivery.is_pop}
    clustering_groups = {member.client_group for member in events[EventKind.SUBSCRIBE] if not member.is_broadcast}
    unconsumed_topics = {send.topic for send in sends} - {delivery.topic for delivery in deliveries}
    return Traffic(
        connected=any(event.client_group != TEST_PRODUCER for own in events.values() for event in own),
        sends=len(sends),
        test_sends=len(events[EventKind.SEND]) - len(sends),
        deliveries=len(deliveries),
        send_backs=sum(not event.is_pop and not event.as_new_message for event in events[EventKind.SEND_BACK]),
        half_messages=sum(send.is_half for send in sends),
        committed_transactions=decisions.count(TransactionEnd.COMMIT),
        rolled_back_transactions=decisions.count(TransactionEnd.ROLLBACK),
        divides_queues=bool(pulling_groups & clustering_groups),
        unconsumed_topics=tuple(sorted(map(escape_surrogates, unconsumed_topics))),
    )


@dataclass(frozen=True, slots=True)
class Trace:
    """One message and its events, in order. ``body`` is the beginning of the body. Times count from ``since_ns``."""

    message_id: str
    topic: str
    keys: str
    body: str
    events: tuple[ClientEvent, ...]
    since_ns: int = 0

    def lines(self) -> list[str]:
        """Return a heading, and a line for each event. Many attempts of a group share one line."""
        keys = f", keys {self.keys}" if self.keys else ""
        heading = f"message {self.message_id or 'without an id'} in {self.topic}{keys}: {self.body[:60]!r}"
        steps = (f"  {self._seconds(event):7.3f} s  {text}" for event, text in self._folded())
        return [printable(line).replace("\n", " ") for line in (heading, *steps)]

    def _folded(self) -> Iterator[tuple[ClientEvent, str]]:
        """Leave out what lies between a group's first and last attempt, except for faults and errors."""
        last = {event.client_group: event.attempt for event in self.events if event.kind is EventKind.DELIVER}
        present: dict[str, int] = defaultdict(int)
        for event in self.events:
            group = event.client_group
            if event.kind is EventKind.DELIVER:
                present[group] = event.attempt
            if event.fault or event.code or last.get(group, 0) <= 3 or not 1 < present[group] < last[group]:
                yield event, describe_event(event)
            elif event.kind is EventKind.DELIVER and event.attempt == 2:
                yield event, f"delivered to {group}, attempts 2 to {last[group] - 1}, without success"

    def as_dict(self) -> dict[str, Any]:
        """Return plain values for JSON."""
        message = {"message_id": self.message_id, "topic": self.topic, "keys": self.keys, "body": self.body}
        shown = ("kind", "client", "client_group", "topic", "queue", "offset", "attempt", "code", "fault")
        events = [
            {"at_s": self._seconds(event), "text": describe_event(event), **{key: values[key] for key in shown}}
            for event, values in zip(self.events, map(asdict, self.events), strict=True)
        ]
        return {**message, "events": events}

    def _seconds(self, event: ClientEvent) -> float:
        return round((event.at_ns - self.since_ns) / 1e9, 3)


def describe_event(event: ClientEvent) -> str:
    """Return an event of a trace as a sentence."""
    group = event.client_group
    answer = _describe_answer(event.code)
    sharding_key = f"sharding key {event.sharding_key}" if event.sharding_key else ""
    attempt = f"attempt {event.attempt}" if event.attempt > 1 else ""
    invisible = f"invisible for {event.invisible_ms / 1000:g} s" if event.invisible_ms else ""
    parts = {
        EventKind.SEND: (f"sent by {group}", sharding_key, _describe_storage(event), answer),
        EventKind.LATE_ANSWER: (f"the answer to the send reached {group}",),
        EventKind.MADE_DUE: ("made due by the test",),
        EventKind.DELIVER: (f"delivered to {group}", attempt, invisible),
        EventKind.EXTEND: (_describe_extension(event), answer),
        EventKind.COMMIT: (f"committed by {group}",),
        EventKind.ACK: (_describe_ack(event), answer),
        EventKind.SEND_BACK: (f"failed in {group}", _describe_send_back(event), answer),
        EventKind.DEAD_LETTER: (f"moved to the dead-letter topic of {group}",),
        EventKind.END_TRANSACTION: (_describe_decision(event), "lost" if event.code else ""),
        EventKind.CHECK_BACK: (f"checked back with {group}",),
        EventKind.CHECK_TIMEOUT: (f"no answer from {group}",),
    }.get(event.kind, (event.kind,))
    text = ", ".join(filter(None, parts))
    return f"{text} [{event.fault}]" if event.fault else text


def _describe_answer(code: int) -> str:
    if code == NO_ANSWER:
        return "no answer"
    return f"answer {response_name(code)}" if code else ""


def _describe_storage(send: ClientEvent) -> str:
    if send.offset < 0:
        return "not stored" if send.fault else ""
    if send.is_half:
        return "stored as a half message"
    if send.delay is Delay.LEVEL:
        return f"stored with delay level {send.delay_level}"
    if send.delay is Delay.TIMER:
        return f"stored with a timer of {round(send.timer_ms / 1000, 1):g} s"
    stored = f"stored in queue {send.queue} at offset {send.offset}"
    if send.delay is Delay.NONE:
        return stored
    reasons = {
        Delay.EXPIRED: "its timer had expired",
        Delay.NO_TIMERS: "RocketMQ 4 has no timer messages",
        Delay.IN_BATCH: "it is part of a batch",
        Delay.CLOUD_ONLY: "only Alibaba Cloud honours __STARTDELIVERTIME",
    }
    return f"{stored} without a delay: {reasons[send.delay]}"


def _describe_extension(extension: ClientEvent) -> str:
    if extension.code:
        return f"{extension.client_group} could not change the invisible time"
    return f"invisible time set to {extension.invisible_ms / 1000:g} s by {extension.client_group}"


def _describe_ack(ack: ClientEvent) -> str:
    if ack.is_outdated:
        return f"acknowledgement of {ack.client_group} ignored: its receipt handle was outdated"
    if ack.code:
        return f"acknowledgement of {ack.client_group} failed"
    return f"acknowledged by {ack.client_group}"


def _describe_decision(end: ClientEvent) -> str:
    if end.answers_check:
        return f"check-back answered by {end.client_group}: {end.decision}"
    return f"local transaction of {end.client_group}: {end.decision}"


def _describe_send_back(event: ClientEvent) -> str:
    if event.code:
        return "send-back refused"
    if event.is_pop:
        return "sent back through the proxy"
    if event.as_new_message:
        return "sent back as a new message"
    return "sent back"


_NOT_ON_PATHS = frozenset(
    {EventKind.HIT, EventKind.ROUTE, EventKind.SUBSCRIBE, EventKind.LEAVE, EventKind.START, EventKind.REJECTED}
)


def has_word(text: str, word: str) -> bool:
    return word in text and re.search(f"(?<![A-Za-z0-9]){re.escape(word)}(?![A-Za-z0-9])", text) is not None


def traces(history: History, *, key: str | None = None, topic: str | None = None, limit: int = 100) -> list[Trace]:
    """Return the messages of ``topic`` whose id, keys or first 200 characters have ``key`` as a whole word.

    They are in the order in which they were first seen. If there are more than ``limit``, those with a fault, an
    error or a retry are preferred.
    """
    is_disturbed: dict[tuple[str, int], bool] = defaultdict(bool)
    in_topic = set()
    with_key = set()
    for event in history.client_events():
        if event.kind in (EventKind.SEND, EventKind.DELIVER):
            message = (event.message_id, event.checksum)
            is_disturbed[message] |= bool(event.fault or event.code or event.attempt > 1)
            if not topic or event.topic == topic:
                in_topic.add(message)
            if not key or has_word(f"{event.message_id} {event.keys} {event.body}", key):
                with_key.add(message)
    matching = [message for message in is_disturbed if message in in_topic and message in with_key]
    preferred = set(sorted(matching, key=lambda message: not is_disturbed[message])[:limit])
    messages = [message for message in matching if message in preferred]
    return follow_messages(messages, history.client_events(), since_ns=history.start_ns)


def is_given_up(history: History, key: str, consumer_group: str | None, is_lost: Callable[[ClientEvent], bool]) -> bool:
    """Return whether no stored message with a key can reach the groups that read it, or this one.

    Each is a dead letter, was skipped, or ``is_lost``. Dead letters do not count if a client uses their topic.
    """
    readers = defaultdict(set)
    used_topics = set()
    for event in history.client_events():
        for topic in (event.topic, *event.topics.split()):
            used_topics.add(topic)
            if event.kind in (EventKind.SUBSCRIBE, EventKind.DELIVER) and consumer_group in (None, event.client_group):
                readers[topic].add(event.client_group)
    ends = []
    for trace in traces(history, key=key, limit=history.client_event_count):
        stored = [event for event in trace.events if event.offset >= 0 or event.is_oneway]
        sends = [event for event in stored if event.kind is EventKind.SEND]
        for group in readers[trace.topic] if stored else ():
            own = Counter(event.kind for event in trace.events if event.client_group == group)
            if own[EventKind.DELIVER]:
                ends.append(own[EventKind.DEAD_LETTER] >= max(len(sends), 1) and f"%DLQ%{group}" not in used_topics)
            else:
                ends.append(bool(sends) and all(_is_out_of_reach(history, send, group, is_lost) for send in sends))
    return bool(ends) and all(ends)


def _is_out_of_reach(history: History, send: ClientEvent, group: str, is_lost: Callable[[ClientEvent], bool]) -> bool:
    if send.code or not _has_place(send):  # without SEND_OK, the service may send it again
        return False
    if is_lost(send):
        return True
    # A filter may be waiting for another message with the same key.
    members = (event for event in history.client_events() if event.kind is EventKind.SUBSCRIBE)
    if not any(member.client_group == group and f"{send.topic} (*)" in member.subscription for member in members):
        return False
    commits = (event for event in _events_past(history, send) if event.kind is EventKind.COMMIT)
    return any(event.client_group == group and event.at_ns >= send.at_ns for event in commits)


def _has_place(send: ClientEvent) -> bool:
    """Return whether a send has told where consumers find its message."""
    return send.kind is EventKind.SEND and send.offset >= 0 and not send.is_half and not send.delay.holds_back


def _events_past(history: History, send: ClientEvent) -> Iterator[ClientEvent]:
    queue_of = attrgetter("broker_group", "topic", "queue")
    return (each for each in history.client_events() if queue_of(each) == queue_of(send) and each.offset > send.offset)


def skipped_offsets(history: History, trace: Trace) -> Iterator[str]:
    """Describe each group that never got a message, but went past its place in the queue."""
    named = {event.client_group for event in trace.events}
    for send in filter(_has_place, trace.events):
        for event in _events_past(history, send):
            verb = {EventKind.DELIVER: "got", EventKind.COMMIT: "committed"}.get(event.kind)
            if verb and event.client_group not in named:
                named.add(event.client_group)
                yield (
                    f"{event.client_group} {verb} offset {event.offset} of queue {send.queue}, but never got this "
                    f"message at offset {send.offset}: check where the group starts, and its filter"
                )


def follow_messages(
    messages: Iterable[tuple[str, int]], events: Iterable[ClientEvent], *, since_ns: int = 0
) -> list[Trace]:
    """Return the trace of each message that occurs in ``events``.

    A message is given by its id and the checksum of its body, because some messages have no id, and some share one.
    """
    paths: dict[tuple[str, int], list[ClientEvent]] = {message: [] for message in messages}
    uncommitted: dict[tuple[str, str, str, int], list[ClientEvent]] = {}
    for event in events:
        queue = event.client_group, event.broker_group, event.topic, event.queue
        if event.kind is EventKind.COMMIT:
            deliveries = uncommitted.get(queue, [])
            for message in {(item.message_id, item.checksum) for item in deliveries if item.offset < event.offset}:
                paths[message].append(event)
            uncommitted[queue] = [item for item in deliveries if item.offset >= event.offset]
        elif (event.message_id, event.checksum) in paths and event.kind not in _NOT_ON_PATHS:
            paths[event.message_id, event.checksum].append(event)
            if event.kind is EventKind.DELIVER and not event.is_duplicate:
                uncommitted.setdefault(queue, []).append(event)
    found = []
    for path in filter(None, paths.values()):
        steps = tuple(sorted(map(_encodable, path), key=attrgetter("at_ns")))
        first = steps[0]
        found.append(Trace(first.message_id, first.topic, first.keys, first.body, steps, since_ns))
    return found


def _encodable(event: ClientEvent) -> ClientEvent:
    """Escape what UTF-8 cannot encode. A client can put half of a surrogate pair into a JSON header."""
    escaped: dict[str, Any] = {}
    for field in fields(event):
        value = getattr(event, field.name)
        if isinstance(value, str) and not value.isascii():
            escaped[field.name] = escape_surrogates(value)
    return replace(event, **escaped)

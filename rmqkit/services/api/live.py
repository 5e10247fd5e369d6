"""The data and actions behind the live page, which polls them."""

import codecs
import hashlib
import logging
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from rmqkit.client.message import RETRY_PREFIX
from rmqkit.client.pull import read_queue
from rmqkit.drills.checks import Role, Trace, Verdict, judge_clients
from rmqkit.drills.checks.client_rules import CLIENT_RULES
from rmqkit.drills.checks.traffic import follow_messages
from rmqkit.drills.checks.verdict import ADVICE
from rmqkit.errors import FaultError, NotFoundError, NotSupportedError, RmqkitError, UsageError, WaitTimeoutError
from rmqkit.history import TEST_PRODUCER, ClientEvent, EventKind, History
from rmqkit.history.history import Event
from rmqkit.history.table import escape_surrogates
from rmqkit.services.api.stored import TIMEOUT_S, TRANSFERS, Identity, StoredMessages, contains, identity, may_be_stored
from rmqkit.services.api.window import KEPT_EVENTS, Dropped, Totals, Window
from rmqkit.services.delays import store_copy
from rmqkit.services.interceptor.deliveries import fields_of
from rmqkit.services.interceptor.exchange import is_internal
from rmqkit.services.interceptor.producers import BODY_CHARACTERS
from rmqkit.services.sandbox import Sandbox

logger = logging.getLogger(__name__)

_MAX_BODY_BYTES: Final = 64 << 10
_TRIM_INTERVAL_S: Final = 0.1
_PAUSE_FACTOR: Final = 10
"""The findings are reused for this multiple of the time that they took."""
_MAX_PAUSE_S: Final = 10.0
_LISTED: Final = TRANSFERS | {EventKind.DEAD_LETTER}
"""The deliveries of a dead letter may have been dropped."""
_SHOWN_RULES: Final = {rule.kind: rule for rule in CLIENT_RULES}


@dataclass(frozen=True, slots=True, order=True)
class Flow:
    """A sender or a handler of a topic, and its number of sends or deliveries."""

    topic: str
    role: Role
    group: str
    messages: int


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """A consumer group. ``lag`` is None for a broadcast, and while a master does not answer."""

    name: str
    members: int
    lag: int | None
    retries: int
    dead_letters: int


@dataclass(frozen=True, slots=True)
class BrokerStatus:
    """A broker. ``state`` is leader, follower or unreachable, or running while its group has no agreed leader."""

    group: str
    id: str
    state: str


@dataclass(frozen=True, slots=True)
class LiveFinding:
    """A finding from the traffic. ``severity`` is violation, doubt or note."""

    severity: str
    kind: str
    text: str
    examples: tuple[str, ...]
    advice: str


@dataclass(frozen=True, slots=True)
class Overview:
    """The traffic since the reset. Counts and findings include the events that were dropped."""

    flows: list[Flow]
    consumer_groups: list[GroupStatus]
    findings: list[LiveFinding]
    dropped: Dropped


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """A message with its path. ``id`` is for requests, because message ids can be missing or shared.

    ``time`` is the Unix time of its first event. ``is_delayed``: its broker is still holding it back.
    """

    id: str
    time: float
    tags: str
    deliveries: int
    is_delayed: bool
    can_redeliver: bool
    trace: Trace

    def as_dict(self) -> dict[str, Any]:
        """Return plain values for JSON."""
        names = ("id", "time", "tags", "deliveries", "is_delayed", "can_redeliver")
        return {name: getattr(self, name) for name in names} | self.trace.as_dict()


@dataclass(frozen=True, slots=True, kw_only=True)
class MessagePage:
    """A part of the ``total`` messages that match, after ``skipped`` newer ones.

    Pass ``newer`` or ``older`` as ``start`` to get the previous or next page. Each is None if there is no such page.
    An empty ``start`` selects the first page. ``partly_searched`` other messages do not match in their recorded
    beginning, and their rest could not be read. That leaves out refused messages, which no broker has.
    """

    messages: list[Message]
    total: int
    skipped: int
    newer: str | None
    older: str | None
    partly_searched: int = 0


@dataclass(frozen=True, slots=True)
class Content:
    """Up to 64 KiB of a body. If no broker returns the message, this has only the recorded beginning.

    ``body`` is decoded as UTF-8, with U+FFFD for invalid bytes. ``hex`` has the exact bytes, and ``size`` counts those
    of the whole body. Without the broker, they are empty and None.
    """

    body: str
    is_complete: bool
    properties: dict[str, str]
    size: int | None = None
    hex: str = ""


class Live:
    """Follows the traffic of a sandbox until it is closed. Any thread may use it.

    The page shows the newest events. The sandbox's history keeps all of them, and the verdict covers all. With
    ``bounded``, for ``rmqkit serve``, its histories get no events of clients, and only the newest ones are kept.
    """

    def __init__(self, sandbox: Sandbox, *, bounded: bool = False) -> None:
        self._bounded = bounded
        self._sandbox = sandbox
        self._interceptor = sandbox.interceptor
        self._stored = StoredMessages(sandbox.cluster)
        self._window = Window()
        self._findings: list[LiveFinding] = []
        self._judged_events = 0
        self._judge_at = 0.0
        self._judging = threading.Lock()
        self._closing = threading.Event()
        self._interceptor.watch(self._add, keep_history=not bounded)
        if bounded:
            self._interceptor.limit_deliveries(KEPT_EVENTS)
        self._thread = threading.Thread(target=self._keep_trimming, name="rmqkit-window", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._closing.set()
        self._thread.join()
        self._interceptor.watch(None)

    def reset(self) -> None:
        """Forget all events and findings."""
        with self._judging:
            self._window = Window()
            self._findings = []
            self._judged_events = 0
            self._judge_at = 0.0

    def _add(self, event: ClientEvent) -> None:
        self._window.add(event)

    def _keep_trimming(self) -> None:
        pause_s = _TRIM_INTERVAL_S
        while not self._closing.wait(pause_s):
            try:
                self._window.trim(keep_findings=self._bounded)
                pause_s = _TRIM_INTERVAL_S
            except RmqkitError as error:
                logger.warning("warning: old events cannot be dropped: %s", error)
                pause_s = 10.0

    # -- The whole traffic

    @property
    def dropped_from_history(self) -> Dropped:
        return self.dropped if self._bounded else Dropped()

    @property
    def dropped(self) -> Dropped:
        return self._window.dropped

    def history(self) -> History:
        """Return a history with the events of clients since the reset, as far as they were kept."""
        if not self._bounded:
            return self._sandbox.history
        history = self._window.history()
        history.start_ns = self._sandbox.history.start_ns
        return history

    def verdict(self, fault_events: Iterable[Event] = ()) -> Verdict:
        """Judge the clients since the reset."""
        if self._bounded:
            return self._window.verdict(fault_events)
        history = copy(self._sandbox.history)
        history.fault_events = list(fault_events)
        return judge_clients(history)

    def wait_consumed(self, consumer_group: str | None, *, timeout_s: float, allow_empty: bool) -> None:
        """Call :meth:`Sandbox.wait_consumed`. Raises UsageError if the group's topics got nothing since the reset."""
        try:
            self._sandbox.wait_consumed(consumer_group, timeout_s=timeout_s)
        except WaitTimeoutError:
            self.require_masters()  # without one, the consumer is not to blame
            raise

        def check() -> None:
            groups = self._interceptor.dispatcher.groups.select(consumer_group)
            flows = [flow for flow, total in self._window.totals.items() if total.messages]
            for role, name, topic in flows:
                if any(group.reads(topic) or (role, name) == (Role.HANDLER, group.name) for group in groups):
                    return
            raise UsageError(
                f"{consumer_group or 'each consumer group'} had nothing to consume, so the wait proves nothing",
                details=[f"topics with messages: {', '.join(sorted({ascii(topic) for *_, topic in flows})) or 'none'}"],
                hint="check the topic, and send before you wait; if you expect no message, pass allow_empty",
            )

        if not allow_empty:
            self._interceptor.call(check)

    def overview(self) -> Overview:
        """Return who sends and receives what, the consumer groups, and the findings."""
        totals = self._interceptor.call(self._window.totals.copy)
        flows = sorted(
            Flow(escape_surrogates(topic), role, escape_surrogates(group), total.messages)
            for (role, group, topic), total in totals.items()
            if not topic.startswith(RETRY_PREFIX)
        )
        return Overview(flows, self._consumer_groups(flows, totals), self.findings(), self.dropped)

    def _consumer_groups(self, flows: Iterable[Flow], totals: Totals) -> list[GroupStatus]:
        """Return the groups that were active since the reset, and earlier ones that have a lag."""
        members: Counter[str] = Counter()
        topics: defaultdict[str, set[str]] = defaultdict(set)
        broadcasts = set()

        def read_groups() -> None:
            for group in self._interceptor.dispatcher.groups:
                if is_internal(group.name):
                    continue
                members[group.name] += len(group.client_ids)
                topics[group.name].update(group.topics())
                if group.is_broadcast:
                    broadcasts.add(group.name)

        self._interceptor.call(read_groups)
        for flow in flows:
            if flow.role is Role.HANDLER:
                topics[flow.group].add(flow.topic)
        lags: Mapping[str, int] = {}
        with suppress(RmqkitError):
            lags = self._lags({name: topics[name] for name in topics.keys() - broadcasts})
        retries: Counter[str] = Counter()
        dead_letters: Counter[str] = Counter()
        for (_, name, _), total in totals.items():
            retries[name] += total.retries
            dead_letters[name] += total.dead_letters
        return [
            GroupStatus(escape_surrogates(name), members[name], lags.get(name), retries[name], dead_letters[name])
            for name in sorted(topics)
            if members[name] or topics[name] or lags.get(name)
        ]

    def _lags(self, topics: Mapping[str, set[str]]) -> Counter[str]:
        """Return the lag of each consumer group, in its ``topics`` and in those for which it has stored offsets."""
        lags: Counter[str] = Counter()
        for broker_group in self._sandbox.cluster.peer_set.groups:
            master = self._stored.master(broker_group)
            for name, subscribed in topics.items():
                queues = dict(master.consume_stats(name))
                for topic in subscribed - {topic for topic, _, _ in queues}:
                    queues.update(master.consume_stats(name, topic=topic))
                for (topic, _, _), (end, committed) in queues.items():
                    if not topic.startswith(RETRY_PREFIX):
                        lags[name] += max(0, end - committed)
        return lags

    def require_masters(self) -> None:
        """Raise FaultError if a broker group has no master."""
        for group in self._sandbox.cluster.peer_set.groups:
            self._stored.master(group)

    def brokers(self) -> list[BrokerStatus]:
        """Ask the brokers and NameServers who leads each group."""
        brokers = []
        for group in self._sandbox.cluster.status(timeout_s=TIMEOUT_S).groups:
            for view in group.peers:
                if view.silence:
                    state = "unreachable"
                elif group.leader is None:
                    state = "running"
                else:
                    state = "leader" if view.peer == group.leader else "follower"
                brokers.append(BrokerStatus(group.name, view.peer.id, state))
        return brokers

    def findings(self) -> list[LiveFinding]:
        """Return the findings since the reset. They may be seconds old."""
        with self._judging:
            began = time.monotonic()
            added = self._window.added
            if added != self._judged_events and began >= self._judge_at:
                self._findings = _findings_of(self.verdict())
                self._judged_events = added
                ended = time.monotonic()
                self._judge_at = ended + min(_PAUSE_FACTOR * (ended - began), _MAX_PAUSE_S)
            return self._findings

    # -- Single messages

    def messages(
        self, *, key: str = "", topic: str = "", dead_letters: bool = False, start: str = "", limit: int = 50
    ) -> MessagePage:
        """Return messages of ``topic`` that have ``key`` in their body or their properties, newest first.

        The page begins with the message whose id is ``start``, so new traffic does not move it. If there is no such
        message, the page is empty. ``dead_letters`` leaves out all other messages.
        """
        events = self._window.events()
        listed = [event for event in events if event.kind in _LISTED and topic in ("", event.topic)]
        if dead_letters:
            dead = {identity(event) for event in events if event.kind is EventKind.DEAD_LETTER}
            listed = [event for event in listed if identity(event) in dead]
        matches = self._search(key.casefold(), listed)
        newest_first = list(reversed(dict.fromkeys(map(identity, listed))))
        found = [each for each in newest_first if matches.get(each)]
        first = 0
        if start:
            first = next((index for index, each in enumerate(found) if _id_of(each) == start), len(found))
        end = first + limit
        stored = {identity(event) for event in listed if may_be_stored(event)}
        newer = _id_of(found[first - limit]) if first > limit else ""
        return MessagePage(
            messages=self._follow(found[first:end], events),
            total=len(found),
            skipped=first,
            newer=newer if first else None,
            older=_id_of(found[end]) if end < len(found) else None,
            partly_searched=len(stored - matches.keys()),
        )

    def _search(self, key: str, events: Sequence[ClientEvent]) -> dict[Identity, bool]:
        """Return whether each message has a key, as far as that is known. The query of ``traces`` is too slow."""
        matches = {}
        for event in events:
            if not key or contains(key, event.body, event.message_id, event.keys, event.tags):
                matches[identity(event)] = True
        others = [event for event in events if identity(event) not in matches]
        return matches | self._stored.search(key, others) if others else matches

    def explain_undelivered(self, trace: Trace) -> Iterator[str]:
        """Say where a message is, if its last event is that it was stored in its topic."""
        send = trace.events[-1]
        if send.kind is not EventKind.SEND or not _is_in_topic(send):
            return
        try:
            master = self._stored.master(send.broker_group)
            config = master.topic_configs().get(send.topic)
            read = partial(read_queue, self._sandbox.cluster.pool, master.address, topic=send.topic)
            stored = read(queue_id=send.queue, start=send.offset, end=send.offset + 1)
            if config and send.queue >= config.read_queues:
                yield f"  not delivered: consumers cannot see its queue, because readQueueNums is {config.read_queues}"
            elif any(message.unique_key == send.message_id for message in stored):
                yield "  not delivered, although the leader has it: each group is behind, or went past it"
            else:
                yield "  not delivered: the leader does not have it"
        except RmqkitError as error:
            yield f"  not delivered, and it cannot be read: {error.what}"

    def message(self, message: str) -> Message:
        """Return the message with this :attr:`Message.id`. Raises NotFoundError."""
        events = self._window.events()
        for each in {identity(event) for event in events if event.kind in _LISTED}:
            if _id_of(each) == message:
                return self._follow([each], events)[0]
        hint = "it may have been dropped; GET /messages/newest lists the messages"
        raise NotFoundError(f"there is no message with the id {message}", hint=hint)

    def content(self, message: str) -> Content:
        """Read a message from its broker. Raises NotFoundError for an unknown id."""
        trace = self.message(message).trace
        with suppress(RmqkitError):
            for _, stored in self._stored.read(trace.events):
                body = stored.body
                shown = body[:_MAX_BODY_BYTES]
                is_complete = len(shown) == len(body)
                text = codecs.getincrementaldecoder("utf-8")("replace").decode(shown, final=is_complete)
                return Content(text, is_complete, dict(stored.properties), len(body), shown.hex())
        return Content(trace.body, is_complete=len(trace.body) < BODY_CHARACTERS, properties={})

    def redeliver(self, message: str) -> None:
        """Store a message in its queue again, with its id. Raises NotFoundError, FaultError and NotSupportedError."""
        cluster = self._sandbox.cluster
        if not cluster.is_disposable:
            what = "cannot deliver a message again: this is not a test cluster, and its other consumers would get it"
            raise NotSupportedError(what, hint="use a cluster that rmqkit starts")
        found = next(self._stored.read(filter(_is_in_topic, self.message(message).trace.events)), None)
        if found is None:
            hint = "if it is delayed or in a transaction, wait for its first delivery; otherwise, send a new message"
            raise FaultError("the broker does not have the message in its topic", hint=hint)
        original, stored = found
        group = original.broker_group
        at_ns = time.monotonic_ns()
        offset = store_copy(cluster, self._stored.master(group), stored)
        fields: dict[str, Any] = fields_of(stored) | {"offset": offset}
        event = ClientEvent(at_ns, EventKind.SEND, client_group=TEST_PRODUCER, broker_group=group, **fields)
        self._interceptor.call(lambda: self._add(event))

    def make_due(self, message: str) -> None:
        """Deliver a delayed message now. Raises NotFoundError, FaultError and NotSupportedError."""
        trace = self.message(message).trace
        if not trace.message_id:
            what = "cannot make the message due: its sender gave it no message id"
            raise FaultError(what, hint="use POST /messages/due with one of its keys")
        try:
            self._sandbox.make_due(trace.topic, key=trace.message_id, timeout_s=TIMEOUT_S)
        except WaitTimeoutError as error:
            what = "cannot make the message due: it is not waiting for a delay"
            hint = "if it has not arrived, check that a consumer is running, and subscribes to its topic and tag"
            raise FaultError(what, hint=hint) from error

    def _follow(self, identities: Iterable[Identity], traffic: Sequence[ClientEvent]) -> list[Message]:
        history = self._sandbox.history
        traces = follow_messages(identities, traffic)
        held = [event for trace in traces for event in trace.events if event.delay.holds_back and event.offset >= 0]
        with suppress(RmqkitError):  # a broker that cannot be asked does not end a delay, either
            now_ns = time.monotonic_ns()
            held = [send for send in held if now_ns < send.at_ns + self._stored.delay_s(send) * 1e9]
        messages = []
        for trace in traces:
            events = trace.events
            first = events[0]
            kinds = Counter(event.kind for event in events)
            is_due = EventKind.DELIVER in kinds or EventKind.MADE_DUE in kinds
            message = Message(
                id=_id_of(identity(first)),
                time=history.wall_start + (first.at_ns - history.start_ns) / 1e9,
                tags=first.tags,
                deliveries=kinds[EventKind.DELIVER],
                is_delayed=not is_due and identity(first) in map(identity, held),
                can_redeliver=any(map(_is_in_topic, events)),
                trace=replace(trace, since_ns=first.at_ns),
            )
            messages.append(message)
        return messages


def _id_of(message: Identity) -> str:
    return hashlib.sha256(repr(message).encode()).hexdigest()[:16]


def _is_in_topic(event: ClientEvent) -> bool:
    """Return whether an event has the position of its message in the topic that consumers subscribe to."""
    if event.kind not in TRANSFERS or event.offset < 0:
        return False
    return not (event.is_half or event.delay.holds_back or event.attempt > 1)


def _findings_of(verdict: Verdict) -> list[LiveFinding]:
    findings = []
    for item in (*verdict.violations, *verdict.doubts, *verdict.notes):
        if item.kind in _SHOWN_RULES:
            severity = _SHOWN_RULES[item.kind].severity.name.lower()
            findings.append(LiveFinding(severity, item.kind, item.text, item.examples, ADVICE.get(item.kind, "")))
    return findings

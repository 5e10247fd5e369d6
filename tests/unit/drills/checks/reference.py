"""A plain Python implementation of the main rules. The verdict must agree with it on random histories.

It follows the rules' definitions and shares no code with them. Delays, transactions and deleted messages are covered by
``test_mutations.py`` and ``test_broker_records.py`` instead.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import TypeVar

from rmqkit.drills.checks import Finding, Verdict
from rmqkit.history import History, Outcome, ReadRecord, ReceiveRecord, SendRecord

Place = tuple[str, int, int]
Record = TypeVar("Record", SendRecord, ReadRecord, ReceiveRecord)

IMPLEMENTED = {
    *("acknowledged-lost", "misplaced", "phantom", "duplicated", "divergent", "corrupt", "recovered"),
    *("consumer-lost", "out-of-order", "redelivered", "redelivered-elsewhere"),
}
NEVER_FOUND = {
    *("delayed-lost", "delayed-early", "transaction-unresolved", "vanished", "offset-moved-back", "trimmed"),
    *("outage", "fault-without-effect", "lost-at-power-cut", "exited", "restarted"),
}
"""These need records or limits that the compared histories do not have, so finding one is an error."""


def examples(texts: list[str]) -> tuple[str, ...]:
    return tuple(sorted(re.sub("\0.*?\0", "", text) for text in texts)[:10])


def describe_place(place: Place) -> str:
    return "{} queue {} offset {}".format(*place)


def describe_id(message_id: str | None) -> str:
    return "nothing" if message_id is None else message_id or "a message without an id"


class Reference:
    """Violations and notes of one history."""

    def __init__(self, history: History, *, ordered: bool) -> None:
        self.history = history
        self.topics: dict[str, list[str]] = {}
        for send in history.sends():
            self.topics.setdefault(send.message_id, []).append(send.topic)
        self.sends = [self.qualify_id(send) for send in history.sends()]
        self.acknowledged: dict[str, list[Place]] = {}
        self.possible: set[str] = set()
        self.sent: set[str] = set()
        self.attempts: Counter[str] = Counter()
        self.unknown = 0
        for send in self.sends:
            self.sent.add(send.message_id)
            if send.outcome is Outcome.ACKNOWLEDGED:
                places = self.acknowledged.setdefault(send.message_id, [])
                if send.offset >= 0:
                    places.append((send.topic, send.queue, send.offset))
            if send.outcome is Outcome.UNKNOWN:
                self.possible.add(send.message_id)
                self.unknown += 1
            if send.outcome is not Outcome.REFUSED:
                self.attempts[send.message_id] += send.attempts
        self.deliveries = [receive for receive in map(self.qualify_id, history.receives()) if receive.offset >= 0]
        self.first: dict[Place, str] = {}
        self.notes: list[Finding] = []
        self.violations = [*self.replicas()]
        for group, received in self.groups():
            end = history.consumers.get(group)
            if end is not None and end.drained:
                self.violations += self.consumer_lost(group, received, end.topics)
            self.violations += self.phantoms({receive.message_id for receive in received}, f"received by {group}")
            self.notes += self.redelivered(group, received)
            late = [*self.out_of_order(group, received), *self.out_of_key_order(group, received)]
            (self.violations if ordered else self.notes).extend(late)

    def qualify_id(self, record: Record) -> Record:
        """Treat an id as a separate message in each topic, by appending the topic to it in all but the first."""
        if not record.message_id or record.topic == self.topics.get(record.message_id, [record.topic])[0]:
            return record
        return replace(record, message_id=f"{record.message_id}\0{record.topic}\0")

    def owns(self, message_id: str) -> bool:
        """Return whether this run owns the id. Services copy properties, so an id in another topic does not count."""
        begins = "\0" not in message_id and message_id.startswith(self.history.run_prefixes)
        return bool(message_id) and (message_id in self.sent or begins)

    # ---- replicas

    def replicas(self) -> Iterator[Finding]:
        self.at: dict[str, dict[Place, str]] = {name: {} for name in self.history.readers}
        entries: dict[str, set[tuple[Place, str]]] = {name: set() for name in self.history.readers}
        first = self.first
        differing: dict[Place, str] = {}
        corrupt: set[str] = set()
        for read in map(self.qualify_id, self.history.reads()):
            place = (read.topic, read.queue, read.offset)
            if first.setdefault(place, read.message_id) != read.message_id:
                differing.setdefault(
                    place, f"{describe_place(place)}: {describe_id(first[place])} / {describe_id(read.message_id)}"
                )
            if not read.intact:
                corrupt.add(f"{describe_id(read.message_id)} at {describe_place(place)} on {read.replica}")
            self.at.setdefault(read.replica, {}).setdefault(place, read.message_id)
            entries.setdefault(read.replica, set()).add((place, read.message_id))
        self.copies = {name: Counter(mid for _, mid in pairs if self.owns(mid)) for name, pairs in entries.items()}
        for name in sorted(self.at):
            yield from self.on_replica(name)
        found = {mid for copies in self.copies.values() for mid in copies}
        yield from self.phantoms(found, "found")
        for place, text in self.absent():
            differing.setdefault(place, text)
        if differing:
            yield Finding("divergent", len(differing), "", examples([*differing.values()]))
        if corrupt:
            yield Finding("corrupt", len(corrupt), "", examples([*corrupt]))
        if self.unknown:
            recovered = len([mid for mid in self.possible if mid in found and mid not in self.acknowledged])
            text = f"{recovered} of {self.unknown} send{'' if self.unknown == 1 else 's'}"
            self.notes.append(
                Finding("recovered", recovered, f"recovered: the brokers stored {text} with an unknown outcome")
            )

    def on_replica(self, name: str) -> Iterator[Finding]:
        at, copies = self.at[name], self.copies[name]
        if self.history.readers.get(name):
            lost = [mid for mid in self.acknowledged if mid not in copies]
            if lost:
                yield Finding("acknowledged-lost", len(lost), "", examples(lost))
            expected = {(mid, place) for mid, places in self.acknowledged.items() for place in places}
            # A replica without any message there may not have caught up when the group received it.
            delivered = (
                (receive.message_id, (receive.topic, receive.queue, receive.offset)) for receive in self.deliveries
            )
            expected |= {(mid, place) for mid, place in delivered if place in at}
            elsewhere = [
                f"{mid}: {describe_place(place)} holds {describe_id(at.get(place))}"
                for mid, place in expected
                if mid in copies and at.get(place) != mid
            ]
            if elsewhere:
                yield Finding("misplaced", len(elsewhere), "", examples(elsewhere))
        twice = [mid for mid, count in copies.items() if count > max(1, self.attempts[mid])]
        if twice:
            yield Finding("duplicated", len(twice), "", examples(twice))

    def absent(self) -> Iterator[tuple[Place, str]]:
        complete = [name for name in sorted(self.at) if self.history.readers.get(name)]
        stored: dict[Place, str] = {}
        for name in complete:
            stored |= self.at[name]
        for name in complete:
            for place, mid in stored.items():
                lost = mid in self.acknowledged and mid not in self.copies[name]
                if place not in self.at[name] and not lost:
                    yield place, f"{describe_place(place)}: {describe_id(mid)} / nothing on {name}"

    def phantoms(self, found: set[str], verb: str) -> Iterator[Finding]:
        possible = self.acknowledged.keys() | self.possible
        phantom = [mid for mid in found if self.owns(mid) and mid not in possible]
        if phantom:
            yield Finding("phantom", len(phantom), "", examples(phantom))

    # ---- consumers

    def groups(self) -> Iterator[tuple[str, list[ReceiveRecord]]]:
        received: dict[str, list[ReceiveRecord]] = {group: [] for group in self.history.consumers}
        for receive in map(self.qualify_id, self.history.receives()):
            received.setdefault(receive.consumer.partition("/")[0], []).append(receive)
        for group in sorted(received):
            yield group, sorted(received[group], key=lambda receive: receive.at_ns)

    def consumer_lost(self, group: str, received: list[ReceiveRecord], topics: tuple[str, ...]) -> Iterator[Finding]:
        acknowledged = [send for send in self.sends if send.outcome is Outcome.ACKNOWLEDGED]
        wanted = {send.message_id for send in acknowledged if not topics or send.topic in topics}
        lost = [*(wanted - {receive.message_id for receive in received})]
        if lost:
            yield Finding("consumer-lost", len(lost), "", examples(lost))

    def redelivered(self, group: str, received: list[ReceiveRecord]) -> Iterator[Finding]:
        counts = Counter(receive.message_id for receive in received)
        repeated = [mid for mid, count in counts.items() if self.owns(mid) and count > max(1, self.attempts[mid])]
        members: dict[str, set[str]] = {}
        for receive in received:
            members.setdefault(receive.message_id, set()).add(receive.consumer)
        alone = [mid for mid in repeated if len(members[mid]) == 1]
        moved = [mid for mid in repeated if len(members[mid]) > 1]
        if alone:
            yield Finding("redelivered", len(alone), "", examples(alone))
        if moved:
            yield Finding("redelivered-elsewhere", len(moved), "", examples(moved))

    def out_of_order(self, group: str, received: list[ReceiveRecord]) -> Iterator[Finding]:
        highest: dict[tuple[str, int], int] = {}
        seen: set[Place] = set()
        late: list[str] = []
        for receive in received:
            place = (receive.topic, receive.queue, receive.offset)
            if receive.offset < 0 or place in seen:
                continue
            seen.add(place)
            before = highest.setdefault((receive.topic, receive.queue), receive.offset)
            if receive.offset < before:
                late.append(f"{describe_place(place)}: {describe_id(receive.message_id)} came after offset {before}")
            highest[(receive.topic, receive.queue)] = max(before, receive.offset)
        if late:
            yield Finding("out-of-order", len(late), "", examples(late))

    def out_of_key_order(self, group: str, received: list[ReceiveRecord]) -> Iterator[Finding]:
        arrival: dict[str, int] = {}
        for number, receive in enumerate(received):
            arrival.setdefault(receive.message_id, number)
        keyed = [send for send in self.sends if send.sharding_key]
        sent = Counter(send.message_id for send in keyed)
        judged = [
            send
            for send in keyed
            if send.outcome is Outcome.ACKNOWLEDGED and sent[send.message_id] == 1 and send.message_id in arrival
        ]
        late: list[str] = []
        for send in judged:
            last = max(self.earlier(send, judged), key=lambda other: arrival[other.message_id], default=send)
            if arrival[last.message_id] > arrival[send.message_id]:
                key = send.sharding_key
                late.append(f"{send.message_id}: came before {last.message_id}; both have the sharding key {key}")
        if late:
            yield Finding("out-of-order", len(late), "", examples(late))

    def earlier(self, send: SendRecord, judged: list[SendRecord]) -> Iterator[SendRecord]:
        for other in judged:
            alike = (other.topic, other.sharding_key) == (send.topic, send.sharding_key)
            if alike and other.end_ns <= send.start_ns and other is not send:
                yield other


def as_set(found: Iterable[Finding]) -> set[tuple[str, int, tuple[str, ...]]]:
    """Return kinds, counts and examples. Divergence examples are omitted: the reference does not name replicas."""
    return {
        (finding.kind, finding.count, (finding.text,))  # only its text has the number of unknown outcomes
        if finding.kind == "recovered"
        else (finding.kind, finding.count, () if finding.kind == "divergent" else finding.examples)
        for finding in found
    }


def assert_matches_reference(verdict: Verdict, history: History, *, ordered: bool = False) -> None:
    """Compare only the kinds of finding that the reference implements, so new rules need not be added to it."""
    expected = Reference(history, ordered=ordered)
    for found, wanted in ((verdict.violations, expected.violations), (verdict.notes, expected.notes)):
        assert as_set(finding for finding in found if finding.kind in IMPLEMENTED | NEVER_FOUND) == as_set(wanted)

"""What pulls and POPs have in common: their answers carry messages, which faults get."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final

from rmqkit.history import EventKind
from rmqkit.interceptor.addresses import with_own_store_host
from rmqkit.interceptor.connection import Frame
from rmqkit.interceptor.exchange import Exchange
from rmqkit.interceptor.producers import message_fields
from rmqkit.interceptor.triggers import EventFields, Hit
from rmqkit.protocol.messages import StoredMessage, decode_messages, split_records

MADE_DUE: Final = "RMQKIT_MADE_DUE"
"""The property of a message that a test has made due. It has the born time, because a handler may send it anew."""


def fields_of(message: StoredMessage) -> EventFields:
    """Return the fields that describe a stored message."""
    return {
        "topic": message.topic,
        "queue": message.queue_id,
        "offset": message.queue_offset,
        "attempt": message.reconsume_times + 1,
        **message_fields(message.stored_body, message.properties, message.sys_flag),
    }


@dataclass(frozen=True, eq=False)
class Record:
    """A message in a broker's answer, with its bytes. A copy has the ``hit`` that counts when it is delivered."""

    message: StoredMessage
    raw: bytes
    hit: Hit | None = None

    @cached_property
    def fields(self) -> EventFields:
        return fields_of(self.message)


def body_of(records: Iterable[Record]) -> bytes:
    return b"".join(record.raw for record in records)


class Delivery(Exchange):
    """A request for messages. A fault gets it when the broker has answered, and each message counts by itself."""

    is_pop = False
    records: Sequence[Record] = ()
    """The messages in the broker's answer."""
    taken: Sequence[Record] = ()
    """Those that the fault is to hit."""
    _answer: Frame

    @property
    def can_rebalance(self) -> bool:
        return False

    def deliver(self) -> None:
        """Pass the messages to the client."""
        raise NotImplementedError

    def deliver_with_copies(self) -> None:
        """Pass the messages to the client, together with a copy of each that was taken."""
        raise NotImplementedError

    def deliver_again_later(self) -> None:
        """Pass the messages to the client, and those that were taken again once it has finished them."""
        raise NotImplementedError

    def begin(self) -> None:
        self.proceed()

    def _read_answer(self, answer: Frame) -> None:
        """Keep the broker's answer and its messages. Raises DamagedMessageError."""
        self._answer = with_own_store_host(answer, self.connection.endpoint)
        parts = split_records(self._answer.command.body)
        self.records = [Record(message, raw) for raw in parts for message in decode_messages(raw)]
        replaced = [record for record in self.records if self._was_replaced(record.message)]
        if replaced:
            self.records = [record for record in self.records if record not in replaced]
            self._leave_out(replaced)

    def _was_replaced(self, message: StoredMessage) -> bool:
        """Return whether this is the broker's own delivery of a message that a test has made due."""
        if (message.topic, message.unique_key, message.born_ms) not in self.shared.made_due:
            return False
        return message.properties.get(MADE_DUE) != str(message.born_ms)

    def _leave_out(self, replaced: Sequence[Record]) -> None:
        """Change the answer as if a filter had kept only ``self.records``."""
        raise NotImplementedError

    def _offer(self) -> None:
        """Hand the messages to the first trigger for which any is due, or else to the client."""
        # With its retries, a message that always fails would double again and again.
        first_attempts = [record for record in self.records if record.message.reconsume_times == 0]
        for trigger in self._matching_triggers():
            taken = []
            for record in first_attempts:
                is_due = trigger.count(record.fields)
                if is_due:
                    taken.append(record)
            if taken:
                self.taken = taken
                self._hand_to(trigger, [record.fields for record in taken])
                return
        self.deliver()

    def _make_copies(self) -> list[Record]:
        """Return copies of the messages that were taken. They take the hits over from their originals."""
        hits = self.defer_hits()
        return [replace(record, hit=hit) for record, hit in zip(self.taken, hits, strict=True)]

    def _record_delivery(self, record: Record) -> None:
        fault = ""
        if record.hit is not None:
            record.hit.count()
            fault = record.hit.trigger.fault
        elif record in self.taken:
            fault = self.fault
        self.record(EventKind.DELIVER, fault=fault, is_copy=record.hit is not None, is_pop=self.is_pop, **record.fields)

"""A small passing run as plain lists, which tests can modify."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any

from rmqkit.history import (
    Event,
    History,
    OffsetRecord,
    Outcome,
    RangeRecord,
    ReadRecord,
    ReceiveRecord,
    SendRecord,
    WorkloadRecord,
)

TOPIC = "T"
REPLICAS = ("n0", "n1", "n2")
SECOND = 1_000_000_000
PREFIX = "run-"
"""The id prefix that the history records. The short ids below belong to the run because they were sent."""
INJECTED, ACKED_AGAIN = 10 * SECOND, 15 * SECOND
_FIELDS = {
    SendRecord: "sends",
    ReadRecord: "reads",
    ReceiveRecord: "receives",
    RangeRecord: "ranges",
    OffsetRecord: "offsets",
    Event: "faults",
}


@dataclass(frozen=True)
class Run:
    """The records of one history."""

    sends: list[SendRecord] = field(default_factory=list)
    reads: list[ReadRecord] = field(default_factory=list)
    readers: dict[str, bool] = field(default_factory=dict)
    faults: list[Event] = field(default_factory=list)
    receives: list[ReceiveRecord] = field(default_factory=list)
    ranges: list[RangeRecord] = field(default_factory=list)
    offsets: list[OffsetRecord] = field(default_factory=list)
    drained: tuple[str, ...] = ()
    """The consumer groups that were drained."""
    workloads: tuple[WorkloadRecord, ...] = ()

    def history(self) -> History:
        """Return the run as a history."""
        history = History()
        history.add_run_prefix(PREFIX)
        history.fault_events += self.faults
        history.workloads += self.workloads
        for send in self.sends:
            history.add_send(send)
        for read in self.reads:
            history.add_read(read)
        for replica, reached_end in self.readers.items():
            history.add_read_end(replica, reached_end=reached_end)
        for receive in self.receives:
            history.add_receive(receive)
        for queue_range in self.ranges:
            history.add_range(queue_range)
        for offset in self.offsets:
            history.add_offset(offset)
        for group in self.drained:
            history.add_consumer_end(group, drained=True)
        return history

    def plus(self, *records: SendRecord | ReadRecord | ReceiveRecord | RangeRecord | OffsetRecord | Event) -> Run:
        """Return the same run with more records."""
        run = self
        for record in records:
            name = _FIELDS[type(record)]
            run = replace(run, **{name: [*getattr(run, name), record]})
        return run

    def with_send(self, message_id: str, **changes: Any) -> Run:
        """Return the same run with other values in the sends of one message."""
        sends = [replace(send, **changes) if send.message_id == message_id else send for send in self.sends]
        return replace(self, sends=sends)

    def with_reads(self, reads: list[ReadRecord]) -> Run:
        """Return the same run with other reads."""
        return replace(self, reads=reads)


def send(message_id: str, outcome: Outcome, *, at_s: float, queue: int = -1, offset: int = -1) -> SendRecord:
    """A send that ended ``at_s`` seconds into the run."""
    end = int(at_s * SECOND)
    return SendRecord(message_id, TOPIC, end - 1_000_000, end, outcome, queue, offset, "127.0.0.1:1", "")


def faults() -> list[Event]:
    """A leader kill from 10 s to 15 s, as ``faults/`` records it."""
    steps = (("injected", INJECTED), ("elected", 14 * SECOND), ("probe-acked", ACKED_AGAIN), ("undone", 20 * SECOND))
    return [Event("kill-leader", step, "n0", at) for step, at in steps]


def plain_run(*, before: int = 5, after: int = 5, replicas: tuple[str, ...] = REPLICAS) -> Run:
    """A passing run: acknowledged sends before and after the fault, and one unknown and one refused during it."""
    times = [("a", 1.0 + i / 100) for i in range(before)] + [("b", 16.0 + i / 100) for i in range(after)]
    sends = [send(f"{kind}{i}", Outcome.ACKNOWLEDGED, at_s=at, queue=0, offset=i) for i, (kind, at) in enumerate(times)]
    sends += [send("unknown", Outcome.UNKNOWN, at_s=11.0), send("refused", Outcome.REFUSED, at_s=12.0)]
    log = [item.message_id for item in sends if item.outcome is Outcome.ACKNOWLEDGED]
    reads = [ReadRecord(replica, mid, TOPIC, 0, i) for replica in replicas for i, mid in enumerate(log)]
    return Run(sends, reads, dict.fromkeys(replicas, True), faults())


def deliveries_of(run: Run, consumer: str = "g/0") -> list[ReceiveRecord]:
    """Return the messages of replica n0 as deliveries, one each second after the last send."""
    log = [read for read in run.reads if read.replica == "n0"]
    places = [(item.message_id, item.topic, item.queue, item.offset) for item in log]
    return [ReceiveRecord(consumer, *place, (30 + n) * SECOND) for n, place in enumerate(places)]

"""Counts and latencies of a load, and their summary."""

import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from itertools import accumulate
from math import ceil

from rmqkit.client.outcomes import Acknowledged
from rmqkit.drills.load.recording import SendRow, SendStatus


@dataclass(frozen=True, slots=True, kw_only=True)
class Percentiles:
    """A latency distribution, exact to three significant digits. All values are 0 if ``count`` is 0."""

    count: int = 0
    mean_ms: float = 0.0
    p50_ms: float = 0.0
    p90_ms: float = 0.0
    p99_ms: float = 0.0
    p999_ms: float = 0.0
    max_ms: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ErrorCount:
    """The number of sends that failed for one ``reason``. ``kind`` is refused, unknown or flow control."""

    kind: str
    reason: str
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ProducerSummary:
    """Results of the sending side.

    ``latency`` is measured from the time at which a message was *due*: with a fixed rate, a slow answer delays the
    messages behind it, and that delay counts (no coordinated omission). ``service_time`` counts from the request.
    Without a rate both are the same. Both cover acknowledged sends only.

    ``refused`` includes ``flow_control``. ``unknown`` includes ``unknown_busy``: the broker reported that it is busy,
    but may have stored the message. ``unsent`` messages were due, but the senders could not keep up. ``backed_off_s``
    is the time that all threads together waited because of flow control. ``cpu_us_per_message`` is the processor time
    of this process divided by the messages sent.
    """

    sent: int
    acknowledged: int
    refused: int
    unknown: int
    flow_control: int
    unknown_busy: int
    acked_per_s: float
    latency: Percentiles
    service_time: Percentiles
    errors: tuple[ErrorCount, ...]
    unsent: int
    backed_off_s: float
    cpu_us_per_message: float


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerSummary:
    """Results of the receiving side.

    ``unique`` counts the received messages of this run, each once; ``redelivered`` counts repeated deliveries.
    ``missing`` counts messages of this run that were acknowledged but not received; it is None if the run sent nothing.
    ``drained`` tells whether the group had committed everything when the run ended. ``lag`` is by ``broker/queue``.
    """

    consumer_group: str
    members: int
    received: int
    unique: int
    redelivered: int
    missing: int | None
    received_per_s: float
    drained: bool
    lag: Mapping[str, int]


class Ending(StrEnum):
    """What ended a load."""

    DURATION = "duration"
    COUNT = "count"
    INTERRUPT = "interrupt"
    ERROR = "error"


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    """The result of one ``rmqkit load`` command. Every message id has the form ``RUN_ID-worker-sequence``.

    ``lost`` counts the acknowledged messages that the leaders did not serve at the end; None if they were not read.
    """

    run_id: str
    topic: str
    duration_s: float
    ended_by: Ending
    produced: ProducerSummary | None = None
    consumed: ConsumerSummary | None = None
    lost: int | None = None
    notes: tuple[str, ...] = ()


MAX_REASONS = 200
_ERROR_KINDS = {
    SendStatus.REFUSED: "refused",
    SendStatus.UNKNOWN: "unknown",
    SendStatus.UNKNOWN_BUSY: "unknown",
    SendStatus.FLOW_CONTROL: "flow control",
}
_PRECISION_BITS = 11
"""Latencies are rounded down to this many bits, about three significant digits, to keep histograms small."""

Latencies = Counter[int]
"""How often each rounded latency occurred, in microseconds."""


def round_latency(latency_us: int) -> int:
    """Return a latency as it is counted in :data:`Latencies`."""
    dropped_bits = latency_us.bit_length() - _PRECISION_BITS
    return latency_us >> dropped_bits << dropped_bits if dropped_bits > 0 else max(latency_us, 1)


def compute_percentiles(latencies: Latencies) -> Percentiles:
    """Return the statistics of latencies in milliseconds."""
    if not latencies:
        return Percentiles()
    values = sorted(latencies)
    cumulative = list(accumulate(latencies[value] for value in values))
    count = cumulative[-1]

    def percentile(percent: float) -> float:
        # The rank is rounded first: 99.9 % of 1000 is 999, not 999.0000000000001.
        return values[bisect_left(cumulative, max(ceil(round(count * percent / 100, 6)), 1))] / 1000

    return Percentiles(
        count=count,
        mean_ms=sum(value * number for value, number in latencies.items()) / count / 1000,
        p50_ms=percentile(50),
        p90_ms=percentile(90),
        p99_ms=percentile(99),
        p999_ms=percentile(99.9),
        max_ms=values[-1] / 1000,
    )


def without_duration(error: str) -> str:
    """Remove the time from the text of an error, because it differs in each attempt."""
    return re.sub(r"(, after| within) [\d.]+ s", "", error)


class Statistics:
    """Counts sends and deliveries, for use by one thread."""

    def __init__(self) -> None:
        self.statuses: Counter[SendStatus] = Counter()
        self.latency: Latencies = Counter()
        self.service_time: Latencies = Counter()
        self.received = 0
        self._errors: Counter[tuple[str, str]] = Counter()

    def add_sends(self, rows: Iterable[SendRow]) -> None:
        for row in rows:
            self.statuses[row.status] += 1
            if isinstance(row.outcome, Acknowledged):
                self.latency[round_latency((row.end_ns - row.due_ns) // 1000)] += 1
                self.service_time[round_latency((row.end_ns - row.start_ns) // 1000)] += 1
            else:
                self._add_error(row.status, row.outcome.reason)

    def _add_error(self, status: SendStatus, reason: str) -> None:
        kind = _ERROR_KINDS[status]
        reason = without_duration(reason)
        if (kind, reason) not in self._errors and len(self._errors) >= MAX_REASONS:
            reason = "other reasons"
        self._errors[kind, reason] += 1

    def summarize_sends(
        self, duration_s: float, *, unsent: int = 0, backed_off_s: float = 0.0, cpu_s: float = 0.0
    ) -> ProducerSummary:
        """Return the results of the senders. The most frequent error comes first."""
        statuses = self.statuses
        sent = statuses.total()
        errors = self._errors.most_common()
        return ProducerSummary(
            sent=sent,
            acknowledged=statuses[SendStatus.ACKNOWLEDGED],
            refused=statuses[SendStatus.REFUSED] + statuses[SendStatus.FLOW_CONTROL],
            unknown=statuses[SendStatus.UNKNOWN] + statuses[SendStatus.UNKNOWN_BUSY],
            flow_control=statuses[SendStatus.FLOW_CONTROL],
            unknown_busy=statuses[SendStatus.UNKNOWN_BUSY],
            acked_per_s=statuses[SendStatus.ACKNOWLEDGED] / duration_s if duration_s > 0 else 0.0,
            latency=compute_percentiles(self.latency),
            service_time=compute_percentiles(self.service_time),
            errors=tuple(ErrorCount(kind=kind, reason=reason, count=count) for (kind, reason), count in errors),
            unsent=unsent,
            backed_off_s=backed_off_s,
            cpu_us_per_message=cpu_s * 1e6 / sent if sent else 0.0,
        )


_ACKNOWLEDGED = 1
_RECEIVED = 2
_STORED = 4
_INITIAL_FLAGS = 4096


class DeliveryCounter:
    """Counts received, repeated and missing messages of the run ``run``."""

    def __init__(self, run: str) -> None:
        self._own = re.compile(re.escape(run) + r"-(\d{1,6})-(\d{1,15})")
        self._flags: dict[int, bytearray] = {}
        self.acknowledged: Counter[tuple[str, int]] = Counter()
        """By broker group and queue, like ``offsets``."""
        self.offsets: dict[tuple[str, int], range] = {}
        self.unique = 0
        self.redelivered = 0

    def add_sent(self, rows: Iterable[SendRow]) -> None:
        for row in rows:
            if isinstance(row.outcome, Acknowledged):
                self._set_flag(row.message_id, _ACKNOWLEDGED)
                queue = row.outcome.broker_name, row.outcome.queue_id
                offset = row.outcome.queue_offset
                known = self.offsets.get(queue, range(offset, offset))
                self.offsets[queue] = range(min(known.start, offset), max(known.stop, offset + 1))
                self.acknowledged[queue] += 1

    def add_stored(self, message_id: str) -> bool:
        """Note a message that was read back. Returns whether it was acknowledged, and not read back before."""
        before = self._set_flag(message_id, _STORED) or 0
        return before & (_ACKNOWLEDGED | _STORED) == _ACKNOWLEDGED

    def add_received(self, message_ids: Iterable[str]) -> None:
        """Count received messages, ignoring those from other runs."""
        for message_id in message_ids:
            before = self._set_flag(message_id, _RECEIVED)
            if before is not None:
                is_repeated = bool(before & _RECEIVED)
                self.redelivered += is_repeated
                self.unique += not is_repeated

    @property
    def missing(self) -> int:
        """The number of messages that were acknowledged but not received."""
        return sum(flags.count(_ACKNOWLEDGED) + flags.count(_ACKNOWLEDGED | _STORED) for flags in self._flags.values())

    def _set_flag(self, message_id: str, flag: int) -> int | None:
        """Set a flag of a message, and return its previous flags; None if it is from another run."""
        match = self._own.fullmatch(message_id)
        if match is None:
            return None
        sequence = int(match[2])
        flags = self._flags.setdefault(int(match[1]), bytearray())
        if len(flags) <= sequence:
            flags.extend(bytes(max(_INITIAL_FLAGS, 2 * (sequence + 1)) - len(flags)))
        before = flags[sequence]
        flags[sequence] |= flag
        return before

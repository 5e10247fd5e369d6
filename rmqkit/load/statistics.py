"""Counts and latencies of a load, by second and in total, and their summary."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, is_dataclass
from itertools import accumulate, chain
from math import ceil
from operator import sub
from types import MappingProxyType
from typing import Any

from rmqkit.client.outcomes import Acknowledged
from rmqkit.history import Event
from rmqkit.load.plan import SendPlan
from rmqkit.load.recording import ReceivedRow, SendRow, SendStatus

FORMAT = 1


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
class SecondStats:
    """One second of the run, counted from the start. Sends count in the second in which they *ended*.

    ``refused`` includes ``flow_control``. ``received`` is the number of messages that consumers got in that second;
    ``latency`` covers the acknowledged sends.
    """

    second: int
    acknowledged: int = 0
    refused: int = 0
    unknown: int = 0
    flow_control: int = 0
    received: int = 0
    latency: Percentiles = Percentiles()


@dataclass(frozen=True, slots=True, kw_only=True)
class ErrorCount:
    """The number of sends that failed for one ``reason``. ``kind`` is refused, unknown or flow control."""

    kind: str
    reason: str
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SendStats:
    """Results of one driver's senders, or of all senders.

    ``latency`` is measured from the time at which a message was *due*: with a fixed rate, a slow answer delays the
    messages behind it, and that delay counts (no coordinated omission). ``service_time`` counts from the request.
    Without a rate both are the same. Both cover acknowledged sends only. ``outage_s`` is the longest time between two
    acknowledgements; ``acked_per_s`` is the average over the summary's ``duration_s``.

    ``refused`` includes ``flow_control``. ``unknown`` includes ``unknown_busy``: the broker reported that it is busy,
    but may have stored the message.
    """

    driver: str
    threads: int
    sent: int
    acknowledged: int
    refused: int
    unknown: int
    flow_control: int
    unknown_busy: int
    acked_per_s: float
    outage_s: float
    latency: Percentiles
    service_time: Percentiles


@dataclass(frozen=True, slots=True, kw_only=True)
class ProducerSummary:
    """Results of the sending side: ``traffic`` for all drivers together, ``drivers`` for each.

    ``unsent`` messages were due by the rate but never sent, because the senders could not keep up. ``backed_off_s`` is
    the time that all threads together waited because of flow control. ``cpu_us_per_message`` is the processor time of
    this process divided by the messages sent; it does not include a driver's child process.
    """

    traffic: SendStats
    drivers: tuple[SendStats, ...]
    errors: tuple[ErrorCount, ...]
    body_bytes: int
    unsent: int
    backed_off_s: float
    cpu_us_per_message: float


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerSummary:
    """Results of the receiving side.

    ``unique`` counts the received messages of this run, each once; ``redelivered`` counts repeated deliveries.
    ``missing`` counts messages of this run that were acknowledged but not received; it is None if the run sent nothing.
    ``drained`` tells whether the group had committed everything when the run ended. ``lag`` is by ``broker/queue``.
    ``cpu_us_per_message`` is None if senders ran in the same process.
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
    cpu_us_per_message: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    """The result of one ``rmqkit load`` command.

    Every message id of the run begins with ``run_id`` (``ID-worker-sequence``). ``start_ns`` is on the monotonic clock,
    like the times of the history; ``started_at`` is the same moment in UTC. ``ended_by`` is ``duration``, ``count``,
    ``interrupt`` or ``error``. ``options`` are the options of the command, and ``cluster`` describes the cluster.
    """

    command: str
    run_id: str
    seed: int
    started_at: str
    start_ns: int
    duration_s: float
    ended_by: str
    topic: str
    options: Mapping[str, Any] = field(default_factory=lambda: MappingProxyType({}))
    cluster: Mapping[str, Any] = field(default_factory=lambda: MappingProxyType({}))
    produced: ProducerSummary | None = None
    consumed: ConsumerSummary | None = None
    per_second: tuple[SecondStats, ...] = ()
    faults: tuple[Event, ...] = ()
    notes: tuple[str, ...] = ()

    def as_dict(self) -> dict[str, Any]:
        """Return plain values, as in ``summary.json``."""
        faults = [event.as_dict(since_ns=self.start_ns) for event in self.faults]
        return {"format": FORMAT, **_to_json(self), "faults": faults}


def _to_json(value: Any) -> Any:
    """Convert to JSON types. Digits beyond a tenth of a microsecond are noise."""
    if is_dataclass(value):
        value = {item.name: getattr(value, item.name) for item in fields(value)}
    if isinstance(value, Mapping):
        return {str(key): _to_json(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [_to_json(item) for item in value]
    return round(value, 4) if isinstance(value, float) else value


REORDER_WINDOW_S = 3
SECOND_NS = 1_000_000_000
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


class LongestOutage:
    """The longest time between two acknowledgements, although batches of several workers arrive out of order.

    Acknowledgements are kept and sorted until they are ``REORDER_WINDOW_S`` older than the newest one.
    """

    def __init__(self) -> None:
        self._recent_ns: list[int] = []
        self._settled_ns = 0
        self._longest_ns = 0

    def add(self, ends_ns: Sequence[int]) -> None:
        """Add acknowledgements by the time at which they arrived."""
        self._recent_ns = sorted([*self._recent_ns, *ends_ns])
        if self._recent_ns:
            # An acknowledgement added after its time was settled must not count as a gap.
            del self._recent_ns[: bisect_left(self._recent_ns, self._settled_ns)]
            settled = bisect_left(self._recent_ns, self._recent_ns[-1] - REORDER_WINDOW_S * SECOND_NS)
            self._longest_ns = self._longest_until(settled)
            self._settled_ns = self._recent_ns[settled] if settled else self._settled_ns
            del self._recent_ns[:settled]

    @property
    def longest_s(self) -> float:
        """The longest gap between two acknowledgements so far; 0 if there were fewer than two."""
        return self._longest_until(len(self._recent_ns) - 1) / 1e9

    def _longest_until(self, last: int) -> int:
        times = self._recent_ns[: last + 1]
        return max(self._longest_ns, max(map(sub, times[1:], times), default=0))


@dataclass(slots=True)
class _Second:
    statuses: Counter[int] = field(default_factory=Counter)
    latency: Latencies = field(default_factory=Counter)
    received: int = 0


@dataclass(slots=True)
class _Driver:
    statuses: Counter[int] = field(default_factory=Counter)
    outage: LongestOutage = field(default_factory=LongestOutage)
    latency: Latencies = field(default_factory=Counter)
    service_time: Latencies = field(default_factory=Counter)


class Statistics:
    """Counts everything so far, for use by one thread. Second 0 begins at ``start_ns``.

    An operation counts in the second in which it ended. A second stays open for ``REORDER_WINDOW_S`` after its end,
    because batches arrive late. Then its percentiles are computed and its histogram is dropped.
    """

    def __init__(self, start_ns: int, plan: SendPlan | None = None) -> None:
        self.start_ns = start_ns
        self.received = 0
        self.received_until_s = 0.0
        self._plan = plan
        self._drivers: dict[str, _Driver] = {name: _Driver() for name in (plan.drivers if plan else ())}
        self._errors: Counter[tuple[str, str]] = Counter()
        self._open: defaultdict[int, _Second] = defaultdict(_Second)
        self._windows: list[SecondStats] = []
        # With a single driver, its outage is the total one. Sharing it saves sorting the acknowledgements twice.
        self._total_outage = next(iter(self._drivers.values())).outage if len(self._drivers) == 1 else LongestOutage()

    # -- Counting

    def add_sends(self, rows: Sequence[SendRow]) -> None:
        assert self._plan is not None
        drivers = list(self._drivers.values())
        acked_ns: list[list[int]] = [[] for _ in drivers]
        for row in rows:
            place, status = row.worker // self._plan.threads, row.status
            driver, second = drivers[place], self._second(row.end_ns)
            driver.statuses[status] += 1
            second.statuses[status] += 1
            if isinstance(row.outcome, Acknowledged):
                latency_us = round_latency((row.end_ns - row.due_ns) // 1000)
                second.latency[latency_us] += 1
                driver.latency[latency_us] += 1
                driver.service_time[round_latency((row.end_ns - row.start_ns) // 1000)] += 1
                acked_ns[place].append(row.end_ns)
            else:
                self._add_error(status, row.outcome.reason)
        for driver, ends_ns in zip(drivers, acked_ns, strict=True):
            driver.outage.add(ends_ns)
        if len(drivers) > 1:
            self._total_outage.add(list(chain(*acked_ns)))

    def add_received(self, rows: list[ReceivedRow]) -> None:
        self.received += len(rows)
        if rows:
            self.received_until_s = max(self.received_until_s, (rows[-1].at_ns - self.start_ns) / 1e9)
        for row in rows:
            self._second(row.at_ns).received += 1

    def settle(self, now_ns: int) -> None:
        """Close past seconds. ``now_ns`` is on the same clock as the operations' times."""
        last = self._number(now_ns) - REORDER_WINDOW_S - 1
        while len(self._windows) <= last:
            number = len(self._windows)
            self._windows.append(self._window(number))
            self._open.pop(number, None)

    def _second(self, at_ns: int) -> _Second:
        # Messages that arrive after their second was closed count in the oldest open one.
        number = max(self._number(at_ns), len(self._windows))
        return self._open[number]

    def _number(self, at_ns: int) -> int:
        return max(0, at_ns - self.start_ns) // SECOND_NS

    def _add_error(self, status: SendStatus, reason: str) -> None:
        kind = _ERROR_KINDS[status]
        if (kind, reason) not in self._errors and len(self._errors) >= MAX_REASONS:
            reason = "other reasons"
        self._errors[kind, reason] += 1

    # -- Reading

    @property
    def sent(self) -> int:
        return sum(driver.statuses.total() for driver in self._drivers.values())

    def ended(self, status: SendStatus) -> int:
        """Return the number of sends that ended in this way."""
        return sum(driver.statuses[status] for driver in self._drivers.values())

    def latest(self, now_ns: int) -> SecondStats:
        """Return the last full second for a progress display. Its counts may still grow."""
        number = self._number(now_ns) - 1
        return SecondStats(second=0) if number < 0 else self._window(number)

    def windows(self, end_ns: int) -> tuple[SecondStats, ...]:
        """Return every second from the start to ``end_ns`` or to the last operation, including empty ones."""
        last = max([self._number(end_ns), len(self._windows) - 1, *self._open])
        return tuple(map(self._window, range(last + 1)))

    def _window(self, number: int) -> SecondStats:
        if number < len(self._windows):
            return self._windows[number]
        second = self._open.get(number, _Second())
        latency = compute_percentiles(second.latency)
        return SecondStats(second=number, **_count_outcomes(second.statuses), received=second.received, latency=latency)

    def traffic(self, duration_s: float) -> SendStats:
        """Return the results of all senders together."""
        assert self._plan is not None
        total = _Driver(outage=self._total_outage)
        for driver in self._drivers.values():
            total.statuses += driver.statuses
            total.latency += driver.latency
            total.service_time += driver.service_time
        return _traffic("all", total, threads=self._plan.senders, duration_s=duration_s)

    def by_driver(self, duration_s: float) -> tuple[SendStats, ...]:
        """Return the results of each driver's senders."""
        assert self._plan is not None
        threads = self._plan.threads
        return tuple(
            _traffic(name, driver, threads=threads, duration_s=duration_s) for name, driver in self._drivers.items()
        )

    def errors(self) -> tuple[ErrorCount, ...]:
        """Count the sends that were not acknowledged by kind and reason, most frequent first."""
        return tuple(
            ErrorCount(kind=kind, reason=reason, count=count) for (kind, reason), count in self._errors.most_common()
        )

    def error_kinds(self) -> Mapping[str, int]:
        """Count the sends that were not acknowledged by kind."""
        counts = dict.fromkeys(_ERROR_KINDS.values(), 0)
        for status, kind in _ERROR_KINDS.items():
            counts[kind] += self.ended(status)
        return counts


def _count_outcomes(statuses: Counter[int]) -> dict[str, int]:
    return {
        "acknowledged": statuses[SendStatus.ACKNOWLEDGED],
        "refused": statuses[SendStatus.REFUSED] + statuses[SendStatus.FLOW_CONTROL],
        "unknown": statuses[SendStatus.UNKNOWN] + statuses[SendStatus.UNKNOWN_BUSY],
        "flow_control": statuses[SendStatus.FLOW_CONTROL],
    }


def _traffic(name: str, driver: _Driver, *, threads: int, duration_s: float) -> SendStats:
    statuses = driver.statuses
    return SendStats(
        driver=name,
        threads=threads,
        sent=statuses.total(),
        **_count_outcomes(statuses),
        unknown_busy=statuses[SendStatus.UNKNOWN_BUSY],
        acked_per_s=statuses[SendStatus.ACKNOWLEDGED] / duration_s if duration_s > 0 else 0.0,
        outage_s=driver.outage.longest_s,
        latency=compute_percentiles(driver.latency),
        service_time=compute_percentiles(driver.service_time),
    )


_ACKNOWLEDGED, _RECEIVED = 1, 2
_INITIAL_FLAGS = 4096


class DeliveryCounter:
    """Counts received, repeated and missing messages of the run ``run``."""

    def __init__(self, run: str) -> None:
        self._own = re.compile(re.escape(run) + r"-(\d{1,6})-(\d{1,15})")
        self._flags: dict[int, bytearray] = {}
        self.unique = 0
        self.redelivered = 0

    def add_sent(self, rows: Iterable[SendRow]) -> None:
        for row in rows:
            if row.status is SendStatus.ACKNOWLEDGED:
                self._set_flag(row.message_id, _ACKNOWLEDGED)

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
        return sum(flags.count(_ACKNOWLEDGED) for flags in self._flags.values())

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

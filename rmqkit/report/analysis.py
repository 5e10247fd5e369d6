"""Compute the numbers of a run for figures and tables."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
import numpy.typing as npt
from duckdb import DuckDBPyConnection

from rmqkit.drills.checks import Timeline, fault_intervals, outages, timelines
from rmqkit.history import Event, History, open_database
from rmqkit.history.history import FIRST_ACK, FIRST_CONSUMED, LAST_ACK
from rmqkit.report.overview import is_without_outage

Floats = npt.NDArray[np.float64]
Bools = npt.NDArray[np.bool_]

UNNAMED = "unnamed"
"""The name of drivers and consumer groups that have none in the history."""
SHORT_RUN_S = 60
"""Runs up to this length are divided into half seconds, longer ones into seconds."""
MAX_POINTS = 900
"""The maximum number of points in a curve. More would only make files larger than a screen can show."""
MAX_STEPS = 1_000_000
"""Steps grow in runs of more than eleven days, so that one wrong time in a history cannot use up all memory."""
CLOSEUPS = 3
"""The number of faults, counted from the first, that get their own figure."""
KINDS_SHOWN = 5
"""The number of error kinds that get their own colour. The other kinds share one colour."""


def steps_between(begin_s: float, end_s: float) -> Floats:
    """Return the edges of steps of half a second, or a second in long runs. The last step may be longer."""
    width_s = 0.5 if end_s - begin_s <= SHORT_RUN_S else max(1.0, (end_s - begin_s) / MAX_STEPS)
    # A shorter step at the end would have a meaningless rate.
    count = max(1, int((end_s - begin_s) / width_s))
    return np.append(begin_s + width_s * np.arange(count), max(end_s, begin_s + 1e-9))


def merge_steps(edges_s: Floats) -> Floats:
    """Join steps, so that there are at most :data:`MAX_POINTS`."""
    return np.append(edges_s[:-1][:: math.ceil((len(edges_s) - 1) / MAX_POINTS)], edges_s[-1])


@dataclass(frozen=True, slots=True)
class Curve:
    """A quantity over time: the mean of each step, the lowest and highest value in it, and the very last value."""

    edges_s: Floats
    mean: Floats
    low: Floats
    high: Floats
    last: float


def curve(edges_s: Floats, values: Floats) -> Curve:
    """Return the values of steps as a curve with at most :data:`MAX_POINTS` points."""
    thin = merge_steps(edges_s)
    widths = np.diff(edges_s)
    firsts = np.searchsorted(edges_s, thin[:-1])
    mean = np.add.reduceat(values * widths, firsts) / np.diff(thin)
    return Curve(thin, mean, np.minimum.reduceat(values, firsts), np.maximum.reduceat(values, firsts), values[-1])


def rate_curve(edges_s: Floats, times_s: Floats) -> Curve:
    """Return how many of the times are in each step, per second."""
    return curve(edges_s, np.histogram(times_s, edges_s)[0] / np.diff(edges_s))


def quantile(values: Floats, share: float | Floats) -> Any:
    """Return the smallest value that is not exceeded by this share of the values. It is always one of them."""
    return np.quantile(values, share, method="inverted_cdf")


def quantile_over_time(edges_s: Floats, times_s: Floats, values: Floats, share: float) -> Floats:
    """Return a quantile of the values in each step; nan if there are none."""
    order = np.argsort(times_s)
    parts = np.split(values[order], np.searchsorted(times_s[order], edges_s[1:-1]))
    return np.array([quantile(part, share) if len(part) else np.nan for part in parts])


def distribution(values: Floats) -> dict[str, float]:
    """Return the mean, percentiles and the maximum of some values. They are nan if there are no values."""
    if not len(values):
        return dict.fromkeys(("mean", "p50", "p90", "p99", "p99.9", "max"), math.nan)
    shares = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "p99.9": 0.999, "max": 1.0}
    return {"mean": float(values.mean()), **{name: float(quantile(values, share)) for name, share in shares.items()}}


NO_VALUE = "–"


def _text(value: float | None, form: str) -> str:
    return NO_VALUE if value is None or not math.isfinite(value) else form.format(value)


def format_count(value: float | None) -> str:
    """Format a count, for example as ``3,077``."""
    return _text(value, "{:,.0f}")


def format_rate(value: float | None) -> str:
    """Format a rate per second, for example as ``205`` or ``3.4``."""
    return _text(value, "{:.1f}" if value and value < 10 else "{:,.0f}")


def format_seconds(value: float | None, digits: int = 2) -> str:
    """Format a time, for example as ``6.00 s``."""
    return _text(value, f"{{:,.{digits}f}} s")


def format_milliseconds(value: float | None) -> str:
    """Format a time with three digits, for example as ``0.457 ms``, ``12.3 ms`` or ``3,004 ms``."""
    digits = sum((value or 0) < limit for limit in (1, 10, 100))
    return _text(value, f"{{:,.{digits}f}} ms")


@dataclass(frozen=True, slots=True)
class TextTable:
    """A table. The first ``text_columns`` contain text, the others numbers."""

    columns: Sequence[str]
    rows: Sequence[Sequence[str]]
    text_columns: int = 1


@dataclass(frozen=True, slots=True)
class NumberedEvent:
    """An event with its number in the timeline and the figures. ``fault`` is the index of its fault, from 0.

    ``at_s`` counts from the start of the run, ``since_fault_s`` from the injection (None if there is none), and
    ``since_step_s`` from the previous event of the same fault.
    """

    number: int
    fault: int
    event: Event
    at_s: float
    since_fault_s: float | None
    since_step_s: float | None


def number_events(timelines: Sequence[Timeline], origin_ns: int) -> list[NumberedEvent]:
    """Return the events of all faults in chronological order, numbered from 1. Ordinary gaps have no events."""
    rows = []
    for fault, timeline in enumerate(timelines):
        before_ns: int | None = None
        left_out = (LAST_ACK, FIRST_ACK, FIRST_CONSUMED) if is_without_outage(timeline) else ()
        for event in (event for event in timeline.events if event.step not in left_out):
            since_step_s = None if before_ns is None else (event.at_ns - before_ns) / 1e9
            rows.append((event, fault, timeline.since_s(event), since_step_s))
            before_ns = event.at_ns
    rows.sort(key=lambda row: row[0].at_ns)
    return [
        NumberedEvent(number, fault, event, (event.at_ns - origin_ns) / 1e9, since_fault_s, since_step_s)
        for number, (event, fault, since_fault_s, since_step_s) in enumerate(rows, start=1)
    ]


@dataclass(frozen=True, slots=True)
class FaultSpan:
    """A fault from its injection until a send was acknowledged again. ``end_s`` is infinite if none was."""

    name: str
    start_s: float
    end_s: float


@dataclass(frozen=True, slots=True)
class RunPart:
    """A part of a run. ``ended`` and ``received`` select the sends and the deliveries that belong to it."""

    name: str
    lasted_s: float
    ended: Bools
    received: Bools


_SPAN = """
SELECT coalesce(min(start_ns), (SELECT min(at_ns) FROM fault_events)),
  greatest(max(end_ns), (SELECT max(at_ns) FROM fault_events))
FROM (SELECT start_ns, end_ns FROM sends UNION ALL SELECT at_ns, at_ns FROM receives)"""

_DRIVER = f"coalesce(nullif(split_part(sender, '/', 1), ''), '{UNNAMED}')"
_SENDS = f"""
SELECT (end_ns - $origin) / 1e9, (end_ns - start_ns) / 1e6, outcome = 'ACKNOWLEDGED',
  list_position($drivers, {_DRIVER}) - 1
FROM message_sends"""

_ERRORS = """
SELECT lower(outcome), reason, list((end_ns - $origin) / 1e9)
FROM message_sends WHERE outcome <> 'ACKNOWLEDGED' GROUP BY outcome, reason ORDER BY count(*) DESC, outcome, reason"""

_DELIVERIES = """
WITH acked AS (
    SELECT message, min(end_ns) AS at_ns FROM sends
    WHERE if(transaction = 'commit', outcome <> 'REFUSED', transaction = '' AND outcome = 'ACKNOWLEDGED')
      AND topic IN (
        SELECT topic FROM receives WHERE consumer_group = $consumers
        UNION SELECT unnest(topics) FROM consumer_ends WHERE consumer_group = $consumers)
    GROUP BY message),
  received AS (SELECT message, min(at_ns) AS at_ns FROM receives WHERE consumer_group = $consumers GROUP BY message)
SELECT (acked.at_ns - $origin) / 1e9,
  CASE WHEN received.at_ns IS NULL THEN 'inf' ELSE (greatest(acked.at_ns, received.at_ns) - $origin) / 1e9 END
FROM acked LEFT JOIN received USING (message)"""
"""When each message of the group's topics was acknowledged or committed, and when the group first had it after that."""


class Analysis:
    """The numbers of one history. Times are in seconds since the first send or delivery.

    ``ended_s``, ``latency_ms``, ``acked`` and ``driver`` (an index into ``drivers``) have a value for each send,
    ``received_s`` for each delivery. ``errors`` has the times of failed sends by outcome and reason, the most frequent
    first. ``lag`` has the number of acknowledged messages of its topics that each group had not received yet.
    """

    def __init__(self, history: History) -> None:
        self.timelines = timelines(history)
        harmless = {timeline.injected_ns for timeline in self.timelines if is_without_outage(timeline)}
        self.outages = tuple(outage for outage in outages(history) if outage.injected_ns not in harmless)
        with open_database(history) as db:
            ((start_ns, end_ns),) = db.execute(_SPAN).fetchall()
            self.empty = start_ns is None
            """Whether the history contains no sends, deliveries or faults."""
            self.origin_ns: int = start_ns or 0
            self.lasted_s: float = self.at_s(end_ns or 0)
            self.edges_s = steps_between(0, self.lasted_s)
            self.drivers = _names(db, f"SELECT DISTINCT {_DRIVER} AS name FROM message_sends")
            self.ended_s, self.latency_ms, self.acked, self.driver = _arrays(
                db, _SENDS, origin=self.origin_ns, drivers=self.drivers
            )
            (self.received_s,) = _arrays(db, "SELECT (at_ns - $origin) / 1e9 FROM receives", origin=self.origin_ns)
            errors = db.execute(_ERRORS, {"origin": self.origin_ns}).fetchall()
            self.errors = [(outcome, reason, np.array(ended_s)) for outcome, reason, ended_s in errors]
            self.lag: dict[str, Curve] = {}
            if self.drivers:
                for name in _names(db, "SELECT DISTINCT consumer_group AS name FROM receives"):
                    acked_s, received_s = _arrays(db, _DELIVERIES, origin=self.origin_ns, consumers=name)
                    change = np.histogram(acked_s, self.edges_s)[0] - np.histogram(received_s, self.edges_s)[0]
                    self.lag[name or UNNAMED] = curve(self.edges_s, np.cumsum(change).astype(np.float64))
        self.events = number_events(self.timelines, self.origin_ns)
        self.faults = [
            FaultSpan(
                f"{fault.kind} of {fault.target}",
                self.at_s(fault.start_ns),
                math.inf if fault.end_ns is None else self.at_s(fault.end_ns),
            )
            for fault in fault_intervals(history.fault_events)
        ]

    def at_s(self, at_ns: int) -> float:
        """Return the seconds from the start of the run to a time."""
        return (at_ns - self.origin_ns) / 1e9

    @cached_property
    def longest_gap(self) -> tuple[float, float] | None:
        """The start and the length of the longest time without an acknowledgement to any client."""
        ended_s = np.sort(self.ended_s[self.acked])
        if len(ended_s) < 2:
            return None
        gaps = np.diff(ended_s)
        return float(ended_s[gaps.argmax()]), float(gaps.max())

    def latency_over_time(self) -> tuple[Floats, dict[str, Floats]]:
        """Return the edges of the time steps, and each percentile in milliseconds."""
        edges_s = merge_steps(self.edges_s)
        ended_s = self.ended_s[self.acked]
        latency_ms = self.latency_ms[self.acked]
        rows = {
            name: quantile_over_time(edges_s, ended_s, latency_ms, share)
            for name, share in (("p50", 0.5), ("p99", 0.99), ("max", 1.0))
        }
        return edges_s, rows

    def closeups(self) -> Iterator[tuple[int, float, float]]:
        """Return the numbers of the first faults, and the time around each, if the whole run is too long to show it."""
        for number, fault in enumerate(self.faults[:CLOSEUPS], start=1):
            following = min((later.start_s for later in self.faults[number:]), default=self.lasted_s)
            steps = (event.at_s for event in self.events if event.fault == number - 1 and event.at_s < following)
            last_s = max(steps, default=fault.start_s)
            begin_s = max(0.0, fault.start_s - 5)
            end_s = min(self.lasted_s, last_s + 5, fault.start_s + 120)
            if end_s - begin_s < self.lasted_s / 3:
                yield number, begin_s, end_s

    def parts(self, until_s: float) -> Iterator[RunPart]:
        """Return the whole run and, if there were faults, its parts. A send belongs to the part in which it ended.

        Their lengths leave out the time after ``until_s``.
        """
        ended_s = self.ended_s
        received_s = self.received_s
        yield RunPart("whole run", until_s, ended_s >= 0, received_s >= 0)
        if not self.faults:
            return
        first_s = max(0.0, self.faults[0].start_s)
        in_faults_s = 0.0
        reached_s = 0.0
        for fault in self.faults:  # they may overlap
            end_s = min(fault.end_s, until_s)
            in_faults_s += max(0.0, end_s - max(reached_s, fault.start_s))
            reached_s = max(reached_s, end_s)
        inside = self._in_faults(ended_s)
        received_inside = self._in_faults(received_s)
        before_s = min(first_s, until_s)
        yield RunPart("before", before_s, ended_s < first_s, received_s < first_s)
        yield RunPart("fault", in_faults_s, inside, received_inside)
        after = (ended_s >= first_s) & ~inside
        received_after = (received_s >= first_s) & ~received_inside
        yield RunPart("after", until_s - before_s - in_faults_s, after, received_after)

    def _in_faults(self, times_s: Floats) -> Bools:
        inside = np.zeros(len(times_s), dtype=np.bool_)
        for fault in self.faults:
            inside |= (times_s >= fault.start_s) & (times_s < fault.end_s)
        return inside


def _names(db: DuckDBPyConnection, query: str) -> list[str]:
    return [name for (name,) in db.execute(f"{query} ORDER BY name").fetchall()]


def _arrays(db: DuckDBPyConnection, query: str, **parameters: Any) -> list[npt.NDArray[Any]]:
    return [np.asarray(column) for column in db.execute(query, parameters).fetchnumpy().values()]

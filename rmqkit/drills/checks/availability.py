"""Times without an acknowledgement: of clients and groups ("gaps"), and around faults ("outages", "timelines").

A gap lies between two consecutive acknowledgements to the same client or by the same group, or between the first or
last one and the beginning or end of the traffic. It begins at the earlier acknowledgement or, if that is later, at the
first send that ended in the gap or ended it. So an idle client has no outage, but a client that waits for an answer
does. A pause before the send that ended the gap does not count either: a client that was refused once and tried again
much later was not without service all that time. A send that fails at the same time as an acknowledgement arrives
counts as having failed first, whichever was recorded first.

A client is a sender as the history names it: a thread of a driver with its own connection and route, which can be cut
off while all others are served. If gaps of one driver's clients overlap, only the longest is reported, with its
client's name. So a fault that affects all clients is one line, whether there are ten or a hundred.

A send belongs to the group of the address that it was sent to, if the history knows that group (``History.add_peer``).
Sends that failed without an address count for every group that was sent to. If no address is known, all brokers are one
group.

docs/verdict.md defines the bounds of an outage, and the events of a timeline.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, astuple, dataclass, replace
from typing import TYPE_CHECKING, Any

from rmqkit.errors import plural
from rmqkit.history import Event, History, driver_of, execute, insert, open_database
from rmqkit.history.history import (
    CAUGHT_UP,
    FAULT_UNDONE,
    FIRST_ACK,
    FIRST_CONSUMED,
    INJECTED,
    LAST_ACK,
    MEANING,
    NO_EFFECT,
    PROBE_ACKED,
    RESTARTED,
    SLOWEST,
)

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

_SECOND_NS = 1e9
_ALL_BROKERS = "all brokers"
UNNAMED_CLIENT = "the client"
"""The client of sends that have no sender name."""


# -- Faults


@dataclass(frozen=True, slots=True)
class FaultInterval:
    """One fault. It lasts from its injection until the service is back at ``end_ns``; None if it has not ended."""

    kind: str
    target: str
    start_ns: int
    end_ns: int | None = None
    brokers: tuple[str, ...] = ()
    broker_groups: tuple[str, ...] = ()


def fault_intervals(events: Iterable[Event]) -> list[FaultInterval]:
    """Return each fault of a history, in the order of injection.

    A fault ends at the first send that a new leader acknowledges (``probe-acked``). If there is none, for example
    because only followers were killed, it ends when it is undone.
    """
    faults = [fault for fault in map(_interval, _group_by_fault(events)) if fault is not None]
    return sorted(faults, key=lambda fault: fault.start_ns)


def _interval(events: Sequence[Event]) -> FaultInterval | None:
    """Return the interval of a fault from its events; None if its injection was not recorded."""
    injected = _injection(events)
    if injected is None:
        return None
    end_ns = next((event.at_ns for event in events if event.step in (PROBE_ACKED, FAULT_UNDONE)), None)
    return FaultInterval(
        injected.kind, injected.target, injected.at_ns, end_ns, injected.brokers, injected.broker_groups
    )


def _group_by_fault(events: Iterable[Event]) -> list[list[Event]]:
    """Group events by fault.

    Events between a fault's recovery and the next injection of the same kind belong to the next fault, because
    observation begins before the injection. If faults of one kind overlap, a change of leader belongs to the latest
    one. The restart of a replica that stays out of sync belongs to the latest fault of any kind.
    """
    faults: list[list[Event]] = []
    open_faults: dict[str, list[list[Event]]] = {}
    for event in sorted(events, key=lambda event: event.at_ns):
        if event.step == RESTARTED and faults:
            faults[-1].append(event)
            continue
        same_kind = open_faults.setdefault(event.kind, [])
        if not same_kind or (event.step == INJECTED and _injection(same_kind[-1])):
            same_kind.append([])
            faults.append(same_kind[-1])
        own_events = same_kind[-1]
        if event.step in (NO_EFFECT, FAULT_UNDONE, CAUGHT_UP):
            for fault in same_kind:  # the latest one with this target
                injected = _injection(fault)
                if injected is not None and injected.target == event.target:
                    own_events = fault
        own_events.append(event)
        if event.step == CAUGHT_UP:
            same_kind[:] = [fault for fault in same_kind if fault is not own_events]
    return faults


def _injection(events: Iterable[Event]) -> Event | None:
    return next((event for event in events if event.step == INJECTED), None)


# -- Gaps


@dataclass(frozen=True, slots=True)
class AckGap:
    """A period without an acknowledgement.

    ``kind`` is ``client`` or ``group``; ``name`` is the name of that client or group. ``at_s`` counts from the run's
    first send. ``open_at`` is set if the gap may have lasted longer: it began before the first acknowledgement
    (``start``), no acknowledgement followed (``end``), or there was none at all (``both``). ``refused`` and ``unknown``
    count the sends that ended in the gap. ``other_clients`` counts the other clients of the same driver that had a gap
    at the same time, but not a longer one. Nothing was sent between ``idle_from_ns`` and ``idle_until_ns``, which does
    not count; both are 0 if there was no such pause.
    """

    kind: str
    name: str
    start_ns: int
    end_ns: int
    at_s: float
    lasted_s: float
    refused: int
    unknown: int
    open_at: str = ""
    other_clients: int = 0
    idle_from_ns: int = 0
    idle_until_ns: int = 0

    @property
    def spans(self) -> tuple[tuple[int, int], ...]:
        """When the gap began and ended, without the pause."""
        if self.idle_from_ns == self.idle_until_ns:
            return ((self.start_ns, self.end_ns),)
        return (self.start_ns, self.idle_from_ns), (self.idle_until_ns, self.end_ns)

    def overlaps(self, start_ns: int, end_ns: float) -> bool:
        """Return whether the gap overlaps an interval, not counting its pause."""
        return any(since < end_ns and start_ns < until for since, until in self.spans)

    @property
    def is_ongoing(self) -> bool:
        """Whether the gap was still open when the traffic ended."""
        return self.open_at in ("end", "both")

    @property
    def subject(self) -> str:
        """A label for the client or group, such as "group RaftNode00"."""
        return {_ALL_BROKERS: "the cluster", UNNAMED_CLIENT: UNNAMED_CLIENT}.get(self.name, f"{self.kind} {self.name}")

    def __str__(self) -> str:
        endings = {"": "", "start": ", before the first acknowledgement", "end": ", until the traffic ended"}
        ending = endings.get(self.open_at, ", and none before or after")
        others = (
            f"; the longest gap among {self.other_clients + 1} clients of this driver" if self.other_clients else ""
        )
        return (
            f"{self.subject}: nothing acknowledged for {self.lasted_s:.2f} s from {self.at_s:.2f} s on"
            f" ({self.refused} refused, {self.unknown} unknown){ending}{others}"
        )

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)


def query_ack_gaps(db: DuckDBPyConnection, *, min_s: float = 1.0) -> tuple[AckGap, ...]:
    """Return every gap of at least ``min_s`` seconds: first those of clients, then those of groups, each by time.

    At most the 1000 longest gaps of each client or group are included. If gaps of one driver's clients overlap, only
    the longest is included.
    """
    gaps = _query_gaps(db, ("client", "group"), min_s=min_s)
    result: list[AckGap] = []
    for _, driver_gaps in sorted(_group_by_driver(gaps).items()):
        # A client that was not served again is always reported, even if others had longer gaps.
        parts = [[gap for gap in driver_gaps if gap.is_ongoing is is_ongoing] for is_ongoing in (False, True)]
        result += sorted((gap for part in parts for gap in _drop_overlapping(part)), key=lambda gap: gap.start_ns)
    return (*result, *(gap for gap in gaps if gap.kind == "group"))


def query_client_ack_gaps(db: DuckDBPyConnection, *, min_s: float = 1.0) -> dict[str, list[AckGap]]:
    """Return every gap of each driver's clients, including those that overlap a longer one."""
    return _group_by_driver(_query_gaps(db, ("client",), min_s=min_s))


def _group_by_driver(gaps: Iterable[AckGap]) -> dict[str, list[AckGap]]:
    """Group the gaps of clients by their drivers."""
    drivers: dict[str, list[AckGap]] = {}
    for gap in gaps:
        if gap.kind == "client":
            drivers.setdefault(driver_of(gap.name), []).append(gap)
    return drivers


def _parties(db: DuckDBPyConnection) -> dict[tuple[str, str], list[tuple[str, str]]]:
    """Return the kind and name of each client and group, with the senders and addresses of the sends that it counts."""
    routes = db.execute("SELECT DISTINCT sender, address FROM message_sends").fetchall()
    groups = dict(db.execute("SELECT address, broker_group FROM brokers").fetchall())
    targets = set(groups.values())
    if len(targets) > 1:
        targets = {groups[address] for _, address in routes if address in groups}
    fallback_groups = targets or {_ALL_BROKERS}
    parties: dict[tuple[str, str], list[tuple[str, str]]] = {}
    for sender, address in routes:
        parties.setdefault(("client", sender or UNNAMED_CLIENT), []).append((sender, address))
        own_group = groups.get(address)
        for group in [own_group] if own_group else fallback_groups:
            parties.setdefault(("group", group), []).append((sender, address))
    return parties


_ACK_GAPS = """
WITH sent AS NOT MATERIALIZED (
  SELECT party, start_ns, end_ns, outcome FROM message_sends JOIN parties USING (sender, address)),
-- A long gap never fits into one of these time buckets, so the acknowledgements need not all be sorted.
acks AS (
  SELECT party, min(end_ns) AS oldest_ns, max(end_ns) AS newest_ns FROM sent WHERE outcome = 'ACKNOWLEDGED'
  GROUP BY party, end_ns // $min_ns),
long AS (
  SELECT party, lag(newest_ns) OVER (PARTITION BY party ORDER BY oldest_ns) AS last_ns, oldest_ns AS end_ns FROM acks
  QUALIFY last_ns IS NULL OR end_ns - last_ns >= $min_ns),
gaps AS (  -- between two acknowledgements, before the first one, and after the last one
  SELECT long.*, min(start_ns) AS start_ns FROM long JOIN sent USING (party, end_ns) WHERE outcome = 'ACKNOWLEDGED'
  GROUP BY ALL
  UNION ALL
  SELECT party, max(end_ns) FILTER (outcome = 'ACKNOWLEDGED') AS last_ns, max(end_ns) AS end_ns, NULL FROM sent
  GROUP BY party HAVING last_ns IS NULL OR max(sent.end_ns) > last_ns),
failed AS (  -- sends that ended in a gap
  SELECT f.*, g.end_ns AS gap_end_ns
  FROM (FROM sent WHERE outcome <> 'ACKNOWLEDGED') f
  ASOF JOIN gaps g ON f.party = g.party AND f.end_ns > coalesce(g.last_ns, -9223372036854775808)
  WHERE f.end_ns <= g.end_ns),
windows AS (
  SELECT g.*, min(f.start_ns) AS failed_start_ns, max(f.end_ns) AS failed_ns,
    count(*) FILTER (f.outcome = 'REFUSED') AS refused, count(*) FILTER (f.outcome = 'UNKNOWN') AS unknown
  FROM gaps g LEFT JOIN failed f ON g.party = f.party AND g.end_ns = gap_end_ns GROUP BY ALL),
-- Nothing was sent between the last failed send and the next one. That may have ended later than the gap.
pauses AS (
  SELECT w.party, w.end_ns, min(s.start_ns) AS tried_ns
  FROM (FROM windows WHERE failed_ns < start_ns) w JOIN sent s ON w.party = s.party AND s.start_ns <= w.start_ns
    AND (s.end_ns > w.end_ns OR s.end_ns = w.end_ns AND s.outcome = 'ACKNOWLEDGED')
  GROUP BY ALL),
measured AS (
  SELECT *, greatest(least(start_ns, failed_start_ns), last_ns) AS since_ns,
    if(failed_ns < tried_ns, failed_ns, 0) AS idle_from_ns, if(failed_ns < tried_ns, tried_ns, 0) AS idle_until_ns,
    end_ns - since_ns - (idle_until_ns - idle_from_ns) AS lasted_ns
  FROM windows LEFT JOIN pauses USING (party, end_ns))
SELECT party, since_ns, end_ns, (since_ns - (SELECT min(start_ns) FROM sends)) / 1e9, lasted_ns / 1e9, refused, unknown,
  CASE WHEN last_ns IS NULL AND start_ns IS NULL THEN 'both' WHEN last_ns IS NULL THEN 'start'
    WHEN start_ns IS NULL THEN 'end' ELSE '' END,
  0, idle_from_ns, idle_until_ns
FROM measured WHERE lasted_ns >= $min_ns
QUALIFY row_number() OVER (PARTITION BY party ORDER BY lasted_ns DESC, since_ns) <= 1000
ORDER BY party, since_ns
"""
"""``party`` is the index of a client or group. The other columns are the fields of :class:`AckGap` after ``name``."""


def _query_gaps(db: DuckDBPyConnection, kinds: Sequence[str], *, min_s: float) -> list[AckGap]:
    """Return all gaps of these kinds, sorted by kind, name and time."""
    parties = sorted(((kind, name), routes) for (kind, name), routes in _parties(db).items() if kind in kinds)
    if not parties:
        return []
    db.execute("CREATE OR REPLACE TEMP TABLE parties (party INTEGER, sender names, address names)")
    insert(db, "parties", [(party, *route) for party, (_, routes) in enumerate(parties) for route in routes])
    rows = execute(db, _ACK_GAPS, {"min_ns": max(1, int(min_s * 1e9))})
    return [AckGap(*parties[party][0], *row) for party, *row in rows]


def _drop_overlapping(candidates: Iterable[AckGap]) -> list[AckGap]:
    """Drop gaps that overlap a longer one, and count their clients in the ``others`` of each such gap."""
    longest: list[tuple[AckGap, set[str]]] = []
    for gap in sorted(candidates, key=lambda item: (-item.lasted_s, item.start_ns)):
        spans = gap.spans
        overlapped = [others for longer, others in longest if any(longer.overlaps(*span) for span in spans)]
        for others in overlapped:
            others.add(gap.name)
        if not overlapped:
            longest.append((gap, set()))
    return [replace(gap, other_clients=len(others - {gap.name})) for gap, others in longest]


# -- Outages


@dataclass(frozen=True, slots=True)
class Outage:
    """The longest time without an acknowledgement that one driver (or sender) had around one fault.

    ``last_ack_ns`` and ``first_ack_ns`` are the ends of the acknowledged sends before and after the gap, on the
    history's clock. If one of them does not exist, it is None, and so is ``upper_s``, because the length of the outage
    is unknown. ``gap_s`` then counts from the driver's first start, or to its last end.
    """

    sender: str
    fault: str
    target: str
    injected_ns: int
    last_ack_ns: int | None
    first_ack_ns: int | None
    gap_s: float
    lower_s: float
    upper_s: float | None
    refused: int
    unknown: int
    last_ack_took_s: float = 0.0
    """How long the last send before the gap took. Its acknowledgement was sent at most this long before it arrived."""
    first_ack_took_s: float = 0.0
    """How long the first acknowledged send after the gap took."""


def outages(history: History, *, each_sender: bool = False) -> tuple[Outage, ...]:
    """Return each driver's outage around each fault, in the order of the faults.

    ``each_sender`` treats each of a driver's workers separately. A gap belongs to a fault if it ends after the
    injection and begins before the fault's end. Drivers that sent nothing are left out.
    """
    if not history.fault_events:
        return ()
    with open_database(history) as db:
        insert_faults(db, history.fault_events)
        return query_outages(db, each_sender=each_sender)


def insert_faults(db: DuckDBPyConnection, events: Iterable[Event]) -> None:
    """Create the table ``faults``."""
    faults = fault_intervals(events)
    db.execute("""
        CREATE TABLE faults (number BIGINT, kind VARCHAR, target VARCHAR, start_ns BIGINT, end_ns BIGINT,
          brokers VARCHAR[], broker_groups VARCHAR[])
        """)
    insert(db, "faults", [(number, *astuple(fault)) for number, fault in enumerate(faults)])


_OUTAGES = """
WITH sent AS (SELECT {name} AS name, start_ns, end_ns, outcome FROM message_sends),
acks AS (
  SELECT name, start_ns, end_ns, lag(end_ns) OVER by_end AS last_ns, lag(end_ns - start_ns) OVER by_end AS last_took_ns,
    -- the last send to end before the gap is not always the last to start
    max(start_ns) OVER (by_end ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS last_start_ns
  FROM sent WHERE outcome = 'ACKNOWLEDGED' WINDOW by_end AS (PARTITION BY name ORDER BY end_ns, start_ns)),
final AS (  -- the gap after the last acknowledgement
  SELECT name, coalesce(max(end_ns) FILTER (served), min(start_ns)) AS since_ns, max(end_ns) AS until_ns,
    max(end_ns) FILTER (served) AS last_ns, NULL::BIGINT AS first_ns, NULL::BIGINT AS last_start_ns,
    arg_max(end_ns - start_ns, (end_ns, start_ns)) FILTER (served) AS last_took_ns, NULL::BIGINT AS first_took_ns,
    min(start_ns) AS began_ns
  FROM (SELECT *, outcome = 'ACKNOWLEDGED' AS served FROM sent) GROUP BY name),
gaps AS (
  SELECT name, coalesce(a.last_ns, began_ns) AS since_ns, a.end_ns AS until_ns, a.last_ns, a.end_ns AS first_ns,
    a.last_start_ns, a.last_took_ns, a.end_ns - a.start_ns AS first_took_ns, began_ns
  FROM acks a JOIN final USING (name)
  UNION ALL FROM final),
longest AS (  -- of the gaps that touch a fault; if none does, the final one
  SELECT number, gap.name AS name, arg_max(gap, (touches, gap.until_ns - gap.since_ns, -gap.since_ns)) AS gap
  FROM (
    SELECT number, gaps AS gap, true AS touches
    FROM faults JOIN gaps ON until_ns >= faults.start_ns AND since_ns <= coalesce(faults.end_ns, 9223372036854775807)
    UNION ALL SELECT number, final, false FROM faults CROSS JOIN final)
  GROUP BY ALL)
SELECT l.name, kind, target, f.start_ns, gap.last_ns, gap.first_ns, (gap.until_ns - gap.since_ns) / 1e9,
  greatest(0, max(s.start_ns) FILTER (outcome = 'REFUSED') - min(s.end_ns) FILTER (outcome = 'REFUSED')) / 1e9,
  (gap.until_ns - gap.last_start_ns) / 1e9, count(*) FILTER (outcome = 'REFUSED'),
  count(*) FILTER (outcome = 'UNKNOWN'), coalesce(gap.last_took_ns, 0) / 1e9, coalesce(gap.first_took_ns, 0) / 1e9
FROM longest l JOIN faults f USING (number) LEFT JOIN (FROM sent WHERE outcome <> 'ACKNOWLEDGED') s
  ON s.name = l.name AND s.end_ns BETWEEN gap.since_ns AND gap.until_ns
GROUP BY number, l.name, kind, target, f.start_ns, gap ORDER BY number, l.name
"""
"""The columns are the fields of :class:`Outage`."""


def query_outages(db: DuckDBPyConnection, *, each_sender: bool = False) -> tuple[Outage, ...]:
    """Return the outages of an open database with the table ``faults``, as :func:`outages` does."""
    name = "sender" if each_sender else "split_part(sender, '/', 1)"
    return tuple(Outage(*row) for row in execute(db, _OUTAGES.format(name=name)))


def longest_gap_s(history: History) -> float:
    """Return the longest time between two acknowledgements to any sender, in seconds."""
    with open_database(history) as db:
        (longest,) = db.execute("""
            SELECT max(gap) FROM (
              SELECT end_ns - lag(end_ns) OVER (ORDER BY end_ns) AS gap FROM sends WHERE outcome = 'ACKNOWLEDGED')
            """).fetchone() or (None,)
    return (longest or 0) / _SECOND_NS


# -- Moves to other broker groups


@dataclass(frozen=True, slots=True)
class Move:
    """What the clients of a driver or workload did while a fault kept ``groups`` from serving for ``outage_s``.

    A client has ``moved`` if other groups served it in the second half of that time, and it had only one failure,
    or none then. ``moved_s`` is the time from the fault until the last such client was served for good.
    """

    name: str
    groups: str
    outage_s: float
    healthy_groups: int
    clients: int
    moved: int
    moved_s: float | None
    sent: int
    failed: int

    def __str__(self) -> str:
        speed = "" if self.moved_s is None else f" within {self.moved_s:.2f} s"
        moved = f"{self.moved} of {plural(self.clients, 'client')} moved to a healthy group{speed}"
        failed = f"{self.failed} of {plural(self.sent, 'send')} failed"
        return f"{self.name}: {moved if self.healthy_groups else 'no healthy group was left'}; {failed}"


_GROUP_SENDS = """
-- If a client does not say which broker answered, the replicas tell.
CREATE TABLE group_sends AS
SELECT sender, start_ns, end_ns, outcome = 'ACKNOWLEDGED' AS served, coalesce(broker_group, found_in) AS broker_group,
  coalesce(workload, nullif(split_part(sender, '/', 1), ''), 'clients') AS name
FROM message_sends LEFT JOIN brokers USING (address) LEFT JOIN workloads USING (topic)
LEFT JOIN (SELECT message, min(broker_group) AS found_in
  FROM reads JOIN readers USING (replica) JOIN brokers USING (address)
  GROUP BY message HAVING found_in = max(broker_group)) USING (message)
"""

_MOVES = """
WITH gaps AS (  -- An outage ends when a new leader is registered, because clients may return much later.
  SELECT broker_group, greatest(end_ns, $start_ns) AS since_ns,
    coalesce(lead(end_ns) OVER (PARTITION BY broker_group ORDER BY end_ns), (SELECT max(end_ns) FROM sends)) AS next_ns
  FROM group_sends WHERE served AND list_contains($groups::VARCHAR[], broker_group::VARCHAR)
  QUALIFY since_ns <= $end_ns AND next_ns - since_ns >= 5e8),
down AS (
  SELECT broker_group, since_ns, least(next_ns, min(at_ns)) AS until_ns
  FROM gaps g LEFT JOIN fault_events
    ON step = 'registered' AND list_contains(broker_groups, broker_group::VARCHAR)
      AND at_ns BETWEEN since_ns AND next_ns
  GROUP BY broker_group, since_ns, next_ns
  HAVING count(at_ns) > 0 OR EXISTS (FROM group_sends s  -- otherwise, the group may just have been idle
    WHERE s.start_ns <= next_ns AND s.end_ns > since_ns AND coalesce(s.broker_group = g.broker_group, true)
      AND (NOT served OR s.end_ns - s.start_ns >= 5e8))
  QUALIFY row_number() OVER (PARTITION BY broker_group ORDER BY next_ns - since_ns DESC) = 1),
outage AS (  -- until the first of these groups is back
  SELECT string_agg(broker_group, ', ' ORDER BY broker_group) AS groups, min(since_ns) AS since_ns,
    min(until_ns) AS until_ns, (min(since_ns) + min(until_ns)) // 2 AS half_ns,
    (SELECT count(DISTINCT broker_group) FROM brokers) - count(*) AS healthy FROM down),
during AS (
  SELECT *, served AND coalesce(broker_group NOT IN (SELECT broker_group FROM down), end_ns < until_ns) AS elsewhere,
    greatest(since_ns, max(end_ns) FILTER (NOT served) OVER (PARTITION BY name, sender)) AS failed_ns
  FROM group_sends JOIN outage ON end_ns > since_ns AND start_ns < until_ns),
clients AS (
  SELECT name, count(*) AS sent, count(*) FILTER (NOT served) AS failed,
    (failed = 1 OR bool_and(failed_ns < half_ns)) AND bool_or(elsewhere AND end_ns > greatest(half_ns, failed_ns))
      AS moved,
    min(end_ns) FILTER (elsewhere AND end_ns > failed_ns) AS moved_ns
  FROM during GROUP BY name, sender)
SELECT name, groups, round((until_ns - since_ns) / 1e9, 4), healthy, count(*), count(*) FILTER (moved),
  round((max(moved_ns) FILTER (moved) - $start_ns) / 1e9, 4), sum(sent), sum(failed)
FROM clients, outage GROUP BY ALL ORDER BY name
"""
"""The columns are the fields of :class:`Move`."""


def _query_moves(db: DuckDBPyConnection, history: History) -> dict[FaultInterval, tuple[Move, ...]]:
    if len(set(history.peers.values())) < 2:
        return {}
    db.execute(_GROUP_SENDS)
    moves = {}
    for fault in fault_intervals(history.fault_events):
        values = {"groups": list(fault.broker_groups), "start_ns": fault.start_ns, "end_ns": fault.end_ns or 2**63 - 1}
        moves[fault] = tuple(Move(*row) for row in execute(db, _MOVES, values))
    return moves


# -- Timelines


@dataclass(frozen=True, slots=True)
class Timeline:
    """One fault with its events in chronological order. ``injected_ns`` is None if no injection was recorded.

    An event's ``took_ns`` is the duration of an injection, or how long a driver or its slowest client had no
    acknowledgement. ``clients`` has the first acknowledgement to each client after its outage. There may be hundreds,
    so :meth:`lines` leaves them out.
    """

    fault: str
    target: str
    injected_ns: int | None
    events: tuple[Event, ...]
    clients: tuple[Event, ...] = ()
    moves: tuple[Move, ...] = ()

    def move_lines(self) -> list[str]:
        """Say whether clients moved to another broker group. Empty unless the fault interrupted one of several."""
        if not self.moves:
            return []
        outage = f"{self.moves[0].groups} did not serve for {self.moves[0].outage_s:.1f} s"
        return [f"{self.fault} of {self.target}: {outage}", *(f"  {move}" for move in self.moves)]

    def since_s(self, event: Event) -> float | None:
        """Return the seconds from the injection to an event, negative before it; None if no injection was recorded."""
        return None if self.injected_ns is None else (event.at_ns - self.injected_ns) / _SECOND_NS

    def lines(self) -> list[str]:
        """Return one line per event, with the seconds since the fault and since the previous event."""
        lines = [f"{self.fault} of {self.target}"]
        before_ns = None
        for event in self.events:
            since_s = self.since_s(event)
            at = "       –  " if since_s is None else f"{since_s:8.3f} s"
            step = " " * 9 if before_ns is None else f"(+{(event.at_ns - before_ns) / _SECOND_NS:6.3f})"
            lines.append(f"{at}  {step}  {event}")
            before_ns = event.at_ns
        return lines

    def __str__(self) -> str:
        steps = []
        for event in self.events:
            target = "" if event.target == self.target else f" {event.target}"
            since_s = self.since_s(event)
            steps.append(f"{event.step}{target}" + (f" {since_s:.2f} s" if since_s is not None else ""))
        return f"{self.fault} of {self.target}: {', '.join(steps)}"

    def as_dict(self) -> dict[str, Any]:
        return {
            "fault": self.fault,
            "target": self.target,
            "events": [event.as_dict(since_ns=self.injected_ns) for event in self.events],
            "clients": [event.as_dict(since_ns=self.injected_ns) for event in self.clients],
            **({"moves": [asdict(move) for move in self.moves]} if self.moves else {}),
        }


def timelines(history: History) -> tuple[Timeline, ...]:
    """Return the timeline of each fault, in the order in which they began. Takes linear time.

    Times count from the start of the injection, the earliest moment at which the fault can have taken effect. A phase
    observed later is never dated before it, even if the previous poll was earlier.
    """
    if not history.fault_events:
        return ()
    with open_database(history) as db:
        insert_faults(db, history.fault_events)
        drivers, clients = (_group_by_injection(query_outages(db, each_sender=item)) for item in (False, True))
        longest_first = [sorted(group, key=lambda item: -item.lasted_s) for group in query_client_ack_gaps(db).values()]
        served_ns = {
            injection: min((item.first_ack_ns for item in group if item.first_ack_ns is not None), default=None)
            for injection, group in drivers.items()
        }
        consumed = _first_consumed(db, served_ns.values())
        moves = _query_moves(db, history)
    result = []
    for recorded in _group_by_fault(history.fault_events):
        fault = _interval(recorded)
        if fault is None:
            result.append(Timeline(recorded[0].kind, recorded[0].target, None, _sort_events(recorded)))
            continue
        injection = (fault.start_ns, fault.kind, fault.target)
        outages_of_fault = drivers.get(injection, [])
        events = [_clamp_to_injection(fault, event) for event in recorded]
        events += [event for outage in outages_of_fault for event in _outage_events(outage)]
        events += _slowest_events(fault, longest_first, outages_of_fault)
        events += [Event(fault.kind, FIRST_CONSUMED, *item) for item in consumed.get(served_ns.get(injection), [])]
        client_events = [event for outage in clients.get(injection, []) for event in _outage_events(outage)]
        first_acks = _sort_events(event for event in client_events if event.step == FIRST_ACK)
        own_moves = moves.get(fault, ())
        result.append(Timeline(fault.kind, fault.target, fault.start_ns, _sort_events(events), first_acks, own_moves))
    return tuple(result)


def _sort_events(events: Iterable[Event]) -> tuple[Event, ...]:
    steps = [*MEANING]
    return tuple(
        sorted(events, key=lambda event: (event.at_ns, steps.index(event.step) if event.step in steps else len(steps)))
    )


def _clamp_to_injection(fault: FaultInterval, event: Event) -> Event:
    """Limit the uncertainty of an event observed after the injection, so that it cannot predate the injection."""
    if event.at_ns <= fault.start_ns:
        return event
    return replace(event, within_ns=min(event.within_ns, event.at_ns - fault.start_ns))


def _group_by_injection(all_outages: Iterable[Outage]) -> dict[tuple[int, str, str], list[Outage]]:
    """Group outages by the injection, kind and target of their faults."""
    faults: dict[tuple[int, str, str], list[Outage]] = {}
    for outage in all_outages:
        faults.setdefault((outage.injected_ns, outage.fault, outage.target), []).append(outage)
    return faults


def _outage_events(outage: Outage) -> Iterator[Event]:
    """Yield the last acknowledgement before an outage and the first one after it."""
    sender = outage.sender or UNNAMED_CLIENT
    if outage.last_ack_ns is not None:
        within_ns = round(outage.last_ack_took_s * _SECOND_NS)
        yield Event(outage.fault, LAST_ACK, sender, outage.last_ack_ns, within_ns=within_ns)
    if outage.first_ack_ns is not None:
        within_ns = round(outage.first_ack_took_s * _SECOND_NS)
        took_ns = round(outage.gap_s * _SECOND_NS)
        yield Event(outage.fault, FIRST_ACK, sender, outage.first_ack_ns, within_ns, took_ns)


def _slowest_events(
    fault: FaultInterval, drivers: Iterable[Iterable[AckGap]], outages: Iterable[Outage]
) -> Iterator[Event]:
    """Yield each driver's longest client gap around a fault, unless all its clients recovered at about the same time.

    A driver counts as served again when one of its clients is, but another client may wait much longer.
    """
    served_ns = {item.sender or UNNAMED_CLIENT: item.first_ack_ns or 0 for item in outages}
    for longest_first in drivers:
        gap = next((item for item in longest_first if item.overlaps(fault.start_ns, fault.end_ns or math.inf)), None)
        if gap is not None and gap.end_ns - served_ns.get(driver_of(gap.name), 0) >= _SECOND_NS:
            yield Event(fault.kind, SLOWEST, gap.name, gap.end_ns, took_ns=round(gap.lasted_s * _SECOND_NS))


def _first_consumed(db: DuckDBPyConnection, times: Iterable[int | None]) -> dict[int | None, list[tuple[str, int]]]:
    """Return, for each time and group, the first delivery of a message that was acknowledged then or later."""
    db.execute("CREATE TABLE since (since_ns BIGINT)")
    insert(db, "since", [(time_ns,) for time_ns in {*times} - {None}])
    deliveries: dict[int | None, list[tuple[str, int]]] = {}
    for since_ns, consumer_group, at_ns in db.execute(_FIRST_CONSUMED).fetchall():
        deliveries.setdefault(since_ns, []).append((consumer_group, at_ns))
    return deliveries


_FIRST_CONSUMED = """
WITH acknowledged AS (
  SELECT message, min(end_ns) AS acked_ns FROM sends WHERE outcome = 'ACKNOWLEDGED' GROUP BY message),
firsts AS (  -- of the messages that were acknowledged between one time and the next
  SELECT since_ns, consumer_group, min(at_ns) AS at_ns
  FROM (FROM acknowledged ASOF JOIN since ON acked_ns >= since_ns) JOIN receives USING (message) GROUP BY ALL)
SELECT since.since_ns, consumer_group, min(at_ns) FROM since JOIN firsts ON firsts.since_ns >= since.since_ns
GROUP BY ALL ORDER BY ALL
"""

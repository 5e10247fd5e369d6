"""The numbers by which runs with one fault are compared."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from rmqkit.checks import LOST, AckGap, Outage, Timeline, Verdict, lost_ids, outages, timelines
from rmqkit.history import Event, History
from rmqkit.history.history import CAUGHT_UP, ELECTED, FAULT_UNDONE, FIRST_ACK, LEADER_LOST, SERVING

PHASES: Final[Mapping[str, str]] = {
    LEADER_LOST: "leader missed",
    ELECTED: "successor elected",
    SERVING: "it serves",
    "registered": "NameServers name it",
    FIRST_ACK: "client served",
}
"""The phases of a leader change, by their names in ``checks.timelines``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RunMetrics:
    """The numbers of one run.

    ``outage_s``: the longest time without an acknowledgement around the fault, for the slowest client.
    ``other_outages_s``: all other such times of 1 s or more, for example because a returning peer disturbs the service.
    ``phases``: the seconds from the fault to each of :data:`PHASES` of the first leader change, if there was one.
    ``precision_s``: the precision of the phases that were polled. None if it is unknown.
    ``recovery_s``: the time from the end of the fault until every peer had caught up. None if that was not observed.
    """

    outage_s: float
    other_outages_s: tuple[float, ...] = ()
    phases: Mapping[str, float] = field(default_factory=dict)
    precision_s: float | None = None
    recovery_s: float | None = None
    acknowledged: int = 0
    refused: int = 0
    unknown: int = 0
    lost: int = 0
    duplicated: int = 0


def compute_metrics(history: History, verdict: Verdict) -> RunMetrics:
    """Return the numbers of a run with one fault."""
    fault_outages = outages(history, each_sender=True)
    fault = next(iter(timelines(history)), None)
    events = _first_leader_change(fault) if fault is not None else {}
    longest = max(fault_outages, key=lambda outage: outage.gap_s, default=None)
    counts = verdict.counts
    return RunMetrics(
        outage_s=round(longest.gap_s, 3) if longest is not None else 0.0,
        other_outages_s=tuple(
            round(gap.lasted_s, 3)
            for gap in verdict.ack_gaps
            if gap.kind == "client" and gap.open_at != "start" and not _belongs_to(longest, gap)
        ),
        phases={name: round(fault.since_s(event) or 0.0, 3) for name, event in events.items()} if fault else {},
        # 0 means that the precision was not recorded.
        precision_s=max((event.within_ns for name, event in events.items() if name != FIRST_ACK), default=0) / 1e9
        or None,
        recovery_s=_recovery_s(fault) if fault is not None else None,
        acknowledged=counts["acknowledged"],
        refused=counts["refused"],
        unknown=counts["unknown"],
        lost=sum(workload["lost"] for workload in verdict.workloads.values())
        or (len(lost_ids(history)) if any(finding.kind in LOST for finding in verdict.violations) else 0),
        # Each replica has its own finding, and the same message may be duplicated on all of them.
        duplicated=sum(workload["duplicated"] for workload in verdict.workloads.values())
        or max((finding.count for finding in verdict.violations if finding.kind == "duplicated"), default=0),
    )


def _belongs_to(outage: Outage | None, gap: AckGap) -> bool:
    """Return whether a gap belongs to this outage, for the same or another client."""
    if outage is None or outage.first_ack_ns is None:
        return False
    return gap.start_ns < outage.first_ack_ns and gap.end_ns > (outage.last_ack_ns or 0)


def _first_leader_change(fault: Timeline) -> dict[str, Event]:
    """Return the events of the first leader change after the injection. Empty if the leader did not change."""
    events: dict[str, Event] = {}
    for event in fault.events:
        if event.step in PHASES and (fault.since_s(event) or 0) > 0:
            events.setdefault(event.step, event)
    return {name: events[name] for name in PHASES if name in events} if ELECTED in events else {}


def _recovery_s(fault: Timeline) -> float | None:
    times_ns = {event.step: event.at_ns for event in fault.events}
    if FAULT_UNDONE not in times_ns or CAUGHT_UP not in times_ns:
        return None
    return round((times_ns[CAUGHT_UP] - times_ns[FAULT_UNDONE]) / 1e9, 3)

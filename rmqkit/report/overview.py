"""The beginning of every result, in the terminal and on the page: the verdict's reason, and a row for each fault."""

from __future__ import annotations

from rmqkit.checks import Timeline, Verdict
from rmqkit.history.history import CAUGHT_UP, ELECTED, FAULT_UNDONE, FIRST_ACK

FAULT_COLUMNS = ("Fault", "Target", "Outage", "Election", "Recovery")


def reasons(verdict: Verdict) -> list[str]:
    """Return the reasons for a verdict, the main one first. There is always at least one."""
    texts = [finding.text for finding in verdict.violations or verdict.doubts]
    return texts or [f"none of the {verdict.counts['acknowledged']} acknowledged messages was lost"]


def fault_row(timeline: Timeline) -> list[str]:
    """Return the row of one fault.

    Its times are the longest gap between acknowledgements, the time from the fault until a new leader was elected, and
    the time from the end of the fault until every replica had caught up.
    """
    first = {event.step: timeline.since_s(event) for event in reversed(timeline.events)}
    gaps = [event.took_ns / 1e9 for event in timeline.events if event.step == FIRST_ACK]
    caught_up, undone = first.get(CAUGHT_UP), first.get(FAULT_UNDONE)
    recovery = caught_up - (undone or 0.0) if caught_up is not None else None
    times_s = (max(gaps, default=None), first.get(ELECTED), recovery)
    return [timeline.fault, timeline.target, *("-" if time_s is None else f"{time_s:.1f} s" for time_s in times_s)]

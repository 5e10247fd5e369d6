"""The beginning of every result, in the terminal and on the page: the verdict's reason, and a row for each fault."""

from rmqkit.drills.checks import Timeline, Verdict
from rmqkit.history.history import (
    CAUGHT_UP,
    ELECTED,
    FAULT_UNDONE,
    FIRST_ACK,
    LAST_ACK,
    SLOWEST,
)

FAULT_COLUMNS = ("Fault", "Target", "Outage", "Election", "Recovery")
MIN_OUTAGE_S = 0.5
"""Acknowledgements have shorter gaps without any fault, for example during a garbage collection."""


def reasons(verdict: Verdict) -> list[str]:
    """Return the reasons for a verdict, the main one first. There is always at least one.

    The first also says how many messages could not be checked. Faults that may have gone unnoticed come last.
    """
    checked = verdict.counts["acknowledged"] - verdict.counts.get("unchecked", 0)
    nothing_lost = f"none of the {checked} {'checked' if verdict.caveat else 'acknowledged'} messages was lost"
    first, *others = [finding.text for finding in verdict.violations or verdict.doubts] or [nothing_lost]
    untested = [note.text for note in verdict.notes if note.kind == "fault-without-effect"]
    return [f"{first}; {verdict.caveat}" if verdict.caveat else first, *others, *untested]


def is_without_outage(timeline: Timeline) -> bool:
    """Return whether the leader stayed, and every client was served during the fault with only ordinary gaps."""
    steps = [event.step for event in timeline.events]
    gaps_s = [event.took_ns / 1e9 for event in timeline.events if event.step == FIRST_ACK]
    all_served = len(gaps_s) >= steps.count(LAST_ACK) and SLOWEST not in steps and not timeline.moves
    return all_served and ELECTED not in steps and max(gaps_s, default=MIN_OUTAGE_S) < MIN_OUTAGE_S


def fault_row(timeline: Timeline) -> list[str]:
    """Return the row of one fault.

    Its times are the longest gap between acknowledgements, the time from the fault until a new leader was elected, and
    the time from the end of the fault until every replica had caught up.
    """
    first = {event.step: timeline.since_s(event) for event in reversed(timeline.events)}
    gaps = [event.took_ns / 1e9 for event in timeline.events if event.step == FIRST_ACK]
    caught_up = first.get(CAUGHT_UP)
    undone = first.get(FAULT_UNDONE)
    recovery = caught_up - (undone or 0.0) if caught_up is not None else None
    times_s = (max(gaps, default=None), first.get(ELECTED), recovery)
    outage, *others = ("-" if time_s is None else f"{time_s:.1f} s" for time_s in times_s)
    return [timeline.fault, timeline.target, "none" if is_without_outage(timeline) else outage, *others]

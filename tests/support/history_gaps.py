"""Find the gaps of a history without a verdict. rmqkit itself finds them while it judges."""

from __future__ import annotations

from rmqkit.drills.checks.availability import AckGap, query_ack_gaps
from rmqkit.history import History, open_database


def ack_gaps(history: History, *, min_s: float = 1.0) -> tuple[AckGap, ...]:
    """Return every gap of at least ``min_s`` seconds, as :func:`query_ack_gaps` does."""
    with open_database(history) as db:
        return query_ack_gaps(db, min_s=min_s)

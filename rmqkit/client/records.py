"""Turn the outcome of a send into a record of the history."""

from typing import Any

from rmqkit.client.outcomes import Acknowledged, Refused, SendOutcome
from rmqkit.history import (
    Cause,
    Outcome,
    SendRecord,
)

HIDDEN_ATTEMPTS = 5
"""How many times librocketmq may have stored a message: it retries by itself and does not report it."""


def _outcome_fields(outcome: SendOutcome) -> tuple[Outcome, int, int, str, str]:
    """Return the fields of a :class:`SendRecord` from ``outcome`` to ``reason``."""
    if isinstance(outcome, Acknowledged):
        return Outcome.ACKNOWLEDGED, outcome.queue_id, outcome.queue_offset, outcome.address, ""
    return Outcome.REFUSED if isinstance(outcome, Refused) else Outcome.UNKNOWN, -1, -1, outcome.address, outcome.reason


def _log_position(outcome: SendOutcome) -> int:
    return outcome.log_position if isinstance(outcome, Acknowledged) else -1


def send_record(outcome: SendOutcome, topic: str, start_ns: int, end_ns: int, sender: str, **extra: Any) -> SendRecord:
    """Return the record of a finished send. ``extra`` are further fields of the record."""
    fields = (outcome.message_id, topic, start_ns, end_ns, *_outcome_fields(outcome), sender)
    cause = Cause.OTHER if isinstance(outcome, Acknowledged) else outcome.cause
    return SendRecord(*fields, log_position=_log_position(outcome), cause=cause, **extra)

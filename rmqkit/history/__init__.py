"""The history of a run: client operations, the contents of replicas, and faults."""

from __future__ import annotations

from rmqkit.history.database import open_database, query
from rmqkit.history.files import load_history, record_history, save_history
from rmqkit.history.history import (
    COMMIT,
    HALF,
    NO_ANSWER,
    ROLLBACK,
    TEST_PRODUCER,
    Cause,
    ClientEvent,
    ConsumerEnd,
    Delay,
    Event,
    EventKind,
    History,
    OffsetRecord,
    Outcome,
    RangeRecord,
    ReadRecord,
    ReceiveRecord,
    SendRecord,
    TransactionEnd,
    WorkloadRecord,
    driver_of,
)
from rmqkit.history.table import execute, insert, query_memory

__all__ = [
    "COMMIT",
    "HALF",
    "NO_ANSWER",
    "ROLLBACK",
    "TEST_PRODUCER",
    "Cause",
    "ClientEvent",
    "ConsumerEnd",
    "Delay",
    "Event",
    "EventKind",
    "History",
    "OffsetRecord",
    "Outcome",
    "RangeRecord",
    "ReadRecord",
    "ReceiveRecord",
    "SendRecord",
    "TransactionEnd",
    "WorkloadRecord",
    "driver_of",
    "execute",
    "insert",
    "load_history",
    "open_database",
    "query",
    "query_memory",
    "record_history",
    "save_history",
]

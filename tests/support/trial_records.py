"""Build the results of trials from hand-made events of clients."""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from rmqkit.drills.checks import Verdict, VerdictStatus, activity_of
from rmqkit.faults.registry import FaultChoice
from rmqkit.history import ClientEvent, EventKind, History
from rmqkit.history.traffic import Traffic
from rmqkit.services.results import Attempt, Trial, TrialResults, TriedFault

CLEAN = Verdict(VerdictStatus.PASSED, (), (), (), {})
Events = Sequence[ClientEvent]


def event(kind: EventKind, group: str, topic: str = "orders", body: str = "order-1", **fields: Any) -> ClientEvent:
    message: dict[str, Any] = {"body": body, "message_id": f"id of {body}", "checksum": zlib.crc32(body.encode())}
    return ClientEvent(0, kind, client_group=group, topic=topic, **(message | fields))


def send(group: str = "desk", topic: str = "orders", body: str = "order-1", **fields: Any) -> list[ClientEvent]:
    """Return a send that was stored, and the hit of its ``fault``."""
    sent = event(EventKind.SEND, group, topic, body, **({"queue": 0, "offset": 0} | fields))
    return [replace(sent, kind=EventKind.HIT, queue=-1), sent] if sent.fault else [sent]


def refuse(*names: str, fault: str = "busy", **fields: Any) -> list[ClientEvent]:
    return send(*names, fault=fault, code=2, offset=-1, **fields)


def deliver(group: str = "billing", topic: str = "orders", body: str = "order-1", fault: str = "") -> list[ClientEvent]:
    """Return a delivery, and the copy that its ``fault`` makes."""
    first = event(EventKind.DELIVER, group, topic, body, queue=0, attempt=1)
    copy = replace(first, fault=fault, is_duplicate=True)
    return [first, replace(copy, kind=EventKind.HIT), copy] if fault else [first]


USUAL = send() + deliver()
REFUSED = refuse()


def history_of(events: Events) -> History:
    """The time of each event is its index."""
    history = History()
    for number, each in enumerate(events):
        history.add_client_event(replace(each, at_ns=number))
    return history


def attempt(events: Events, *, failed: dict[str, str] | None = None, **fields: Any) -> Attempt:
    made = Attempt(
        clients=CLEAN,
        hits=dict(Counter(each.fault for each in events if each.kind == EventKind.HIT)),
        failed_tests=failed or {},
        activity=activity_of(history_of(events)),
        traffic=Traffic(sends=len(events)),
    )
    return replace(made, **fields)


def trial(faults: str, *attempts: Attempt, is_optional: bool = False, **fields: Any) -> Trial:
    choices = [replace(FaultChoice.parse(name), is_optional=is_optional) for name in faults.split(",")]
    fields.setdefault("repeat", f"rmqkit run --faults {faults} -- mvn test")
    return Trial(tuple(map(TriedFault.of, choices)), list(attempts), **fields)


def results_of(*trials: Trial, usual: Events = USUAL, **fields: Any) -> TrialResults:
    return TrialResults(command="mvn test", trials=[Trial((), [attempt(usual)]), *trials], **fields)

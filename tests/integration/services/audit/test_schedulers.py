"""A scheduler's writes do not count as the work of a step."""

import itertools
import json
import time
from collections.abc import Callable
from unittest.mock import Mock

import pytest

from rmqkit.services.assessment import Outcome
from rmqkit.services.audit.edits import edits_of, places_of
from rmqkit.services.audit.effects import BaselineEffect, Effect
from rmqkit.services.audit.experiments.experiment import Observation
from rmqkit.services.audit.experiments.handlers import Race
from rmqkit.services.audit.experiments.writes import Write
from rmqkit.services.audit.lab import Lab
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.recording import watch_idle
from rmqkit.services.audit.roles import Roles
from rmqkit.services.audit.state import Change, RedisRow, State, Table, diff
from rmqkit.services.audit.steps import DeliveryStep
from rmqkit.services.interceptor.gate import Handler, Message

SHIPMENT = Change("shipment", (1,), None, {"item": 7})


def state_with(*changes: Change) -> State:
    return State({change.table: {change.key: change.after or {}} for change in changes})


def lab_that_sees(*states: State) -> Lab:
    gate = Mock(messages=tuple, ids=tuple, transactions=tuple, running=tuple)
    databases = Mock()
    databases.snapshot.side_effect = itertools.chain(states, itertools.repeat(states[-1]))
    return Lab(plan=AuditPlan(), gate=gate, databases=databases, services=Mock(), traffic=Mock())


def test_a_heartbeat_that_first_inserts_its_row_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.services.audit.waits.FAST_JOB_S", 0.01)
    monkeypatch.setattr("rmqkit.services.audit.waits.JOB_S", 0.5)
    lab = lab_that_sees(
        State(), State({"nodes": {(1,): {"id": 1, "beats": 1}}}), State({"nodes": {(1,): {"id": 1, "beats": 2}}})
    )
    assert watch_idle(lab, 0)
    assert lab.background == {"nodes[1].beats"}


def test_a_polling_job_does_not_get_an_error_in_place_of_the_handler() -> None:
    step = DeliveryStep(
        before=State(), handler=Handler("billing", "orders"), message=Message("orders", b""), took_s=0.1
    )
    arrives_at = time.monotonic() + step.took_s
    block = Mock(waiters=lambda: ["job"] if time.monotonic() < arrives_at else ["job", "handler"])
    assert Write("account").reach(lab_that_sees(State()), step, block)
    assert "handler" in block.waiters()


RECORDS: dict[str, Callable[[int, int], Table]] = {
    "columns": lambda balance, seen: {(1,): {"id": 1, "balance": balance, "seen": seen}},
    "no key": lambda balance, seen: {(f"{balance} {seen}", 0): {"balance": balance, "seen": seen}},
    "JSON": lambda balance, seen: {(1,): {"id": 1, "doc": json.dumps({"balance": balance, "seen": seen})}},
    "hash": lambda balance, seen: {("u:1",): RedisRow(key="u:1", value={"balance": balance, "seen": seen})},
}


@pytest.mark.parametrize("record", RECORDS.values(), ids=RECORDS)
def test_a_job_hides_only_the_fields_that_it_changes(record: Callable[[int, int], Table]) -> None:
    def state(balance: int, seen: int) -> State:
        return State({"accounts": record(balance, seen)})

    lab = lab_that_sees(State())
    lab.background = places_of(diff(state(90, 1), state(90, 2)))
    assert not lab.effect(state(90, 2), state(90, 3)).changes
    (edit,) = edits_of(lab.effect(state(90, 2), state(80, 3)))
    assert list(edit.new.values()) == ["80"]


def test_a_job_that_only_reformats_a_value_hides_nothing() -> None:
    assert not places_of([Change("orders", (1,), {"id": 1, "doc": '{"a":1}'}, {"id": 1, "doc": '{"a": 1}'})])


def test_usual_work_that_comes_late_delays_the_step() -> None:
    step = DeliveryStep(before=State(), handler=Mock(), message=Mock(), effect=Effect([SHIPMENT], 0, 0))
    began = time.monotonic()
    lab_that_sees(State(), state_with(SHIPMENT)).settle_undisturbed(step)
    assert 0 < step.late_s < time.monotonic() - began


@pytest.mark.parametrize(("topic", "outcome"), [("orders", Outcome.SURVIVED), ("refunds", Outcome.REVIEW)])
def test_a_handler_is_not_blamed_if_its_message_is_sent_again(topic: str, outcome: Outcome) -> None:
    step = DeliveryStep(before=State(), handler=Handler("shipping", "orders"), message=Message("orders", b"7"))
    race = Race(step, BaselineEffect([Effect([SHIPMENT], 0, 0)], Roles()))
    send = Change(f"send:{topic}", (2,), None, {"body": "7"})
    assert race.judge([Observation(effect=Effect([SHIPMENT, send], 0, 0))]).outcome is outcome

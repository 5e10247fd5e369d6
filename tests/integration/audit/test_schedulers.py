"""A scheduler's writes do not count as the work of a step."""

import itertools
import json
import time
from collections.abc import Callable
from unittest.mock import Mock

import pytest

from rmqkit.audit.edits import edits_of, places_of
from rmqkit.audit.effects import BaselineEffect, Effect
from rmqkit.audit.experiments.experiment import Observation
from rmqkit.audit.experiments.handlers import Race
from rmqkit.audit.lab import Lab
from rmqkit.audit.plan import AuditPlan
from rmqkit.audit.recording import Recorder
from rmqkit.audit.roles import Roles
from rmqkit.audit.state import Change, RedisRow, State, Table, diff
from rmqkit.audit.steps import DeliveryStep, Step
from rmqkit.interceptor.gate import Handler, Message
from rmqkit.services.assessment import Outcome

SHIPMENT = Change("shipment", (1,), None, {"item": 7})
SWEEP = Change("sweeps", (1,), None, {"found": 0})
TASK = Change("tasks", (1,), None, {"status": "new"})


def state_with(*changes: Change) -> State:
    return State({change.table: {change.key: change.after or {}} for change in changes})


def lab_that_sees(*states: State) -> Lab:
    gate = Mock(messages=tuple, ids=tuple, transactions=tuple, running=tuple)
    databases = Mock()
    databases.snapshot.side_effect = itertools.chain(states, itertools.repeat(states[-1]))
    return Lab(plan=AuditPlan(), gate=gate, databases=databases, services=Mock(), traffic=Mock())


def test_a_late_write_that_one_run_lacks_never_delays_the_step_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.audit.lab.JOB_S", 0.1)
    step = Step(before=State(), effect=Effect([SHIPMENT, SWEEP], 0, 0), delays_s={"shipment": 0, "sweeps": 0.1})
    lab_that_sees(state_with(SHIPMENT)).settle_undisturbed(step)
    assert step.late_s == 0
    lab_that_sees(state_with(SHIPMENT), state_with(SHIPMENT, SWEEP)).settle_undisturbed(step)
    assert step.late_s == 0


@pytest.mark.parametrize(("work", "is_awaited"), [(SHIPMENT, False), (TASK, True)])
def test_only_a_queued_row_is_a_reason_to_wait_for_a_job(work: Change, is_awaited: bool, monkeypatch) -> None:
    monkeypatch.setattr("rmqkit.audit.lab.PATIENCE_S", 0.01)
    step = Step(before=State(), effect=Effect([work, SWEEP], 0, 0), delays_s={work.table: 0, "sweeps": 0.01})
    lab_that_sees(*[state_with(work)] * 5, state_with(work, SWEEP)).settle_undisturbed(step)
    assert ("sweeps" in step.delays_s) == is_awaited


def test_a_heartbeat_that_first_inserts_its_row_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.audit.recording.IDLE_S", 0.5)
    monkeypatch.setattr("rmqkit.audit.recording._IDLE_ROUND_S", 0.01)
    lab = lab_that_sees(
        State(), State({"nodes": {(1,): {"id": 1, "beats": 1}}}), State({"nodes": {(1,): {"id": 1, "beats": 2}}})
    )
    assert Recorder(lab).watch_idle() == {"nodes[1].beats"}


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
    step = Step(before=State(), effect=Effect([SHIPMENT], 0, 0), delays_s={"shipment": 0})
    began = time.monotonic()
    lab_that_sees(State(), state_with(SHIPMENT)).settle_undisturbed(step)
    assert 0 < step.late_s < time.monotonic() - began


@pytest.mark.parametrize(("topic", "outcome"), [("orders", Outcome.SURVIVED), ("refunds", Outcome.REVIEW)])
def test_a_handler_is_not_blamed_if_its_message_is_sent_again(topic: str, outcome: Outcome) -> None:
    step = DeliveryStep(before=State(), handler=Handler("shipping", "orders"), message=Message("orders", b"7"))
    race = Race(step, BaselineEffect([Effect([SHIPMENT], 0, 0)], Roles()))
    send = Change(f"send:{topic}", (2,), None, {"body": "7"})
    assert race.judge([Observation(effect=Effect([SHIPMENT, send], 0, 0))]).outcome is outcome

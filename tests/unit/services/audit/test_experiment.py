"""How experiments are conducted."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext
from unittest.mock import MagicMock, Mock

import pytest

from rmqkit.errors import ServiceError
from rmqkit.services.assessment import Cell, Outcome
from rmqkit.services.audit.edits import Effect
from rmqkit.services.audit.effects import BaselineEffect
from rmqkit.services.audit.experiments.experiment import Experiment, Observation
from rmqkit.services.audit.experiments.handlers import (
    AfterRestart,
    Crash,
    CrashAfterWrite,
    Disturbance,
    FailedWrite,
    Overtake,
    Race,
    SameId,
)
from rmqkit.services.audit.experiments.writes import Write
from rmqkit.services.audit.judgement import assess
from rmqkit.services.audit.lab import Lab
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.results import Result
from rmqkit.services.audit.roles import Roles
from rmqkit.services.audit.runner import Auditor
from rmqkit.services.audit.state import Change, State
from rmqkit.services.audit.steps import DeliveryStep
from rmqkit.services.interceptor.gate import Copy, CopyState, Handler, Message, Send

GOOD = Observation(effect=Effect((), 0, 0))
BAD = Observation(effect=GOOD.effect, is_unfinished=True)
ODD = Observation(effect=Effect((), 1, 1))
EXIT = Observation(effect=Effect((), 2, 2))
RESTARTED = Observation(effect=GOOD.effect, was_restarted=True)
BAD_RESTARTED = Observation(effect=GOOD.effect, is_unfinished=True, was_restarted=True)
DOUBLED = Observation(effect=Effect((), 3, 3), is_unfinished=True)
MISSED = Observation(effect=GOOD.effect, missed="nothing waited")


@pytest.mark.parametrize(
    ("runs", "outcome"),
    [
        ([GOOD], Outcome.SURVIVED),
        ([BAD, RESTARTED], Outcome.SURVIVED),
        ([DOUBLED, RESTARTED, RESTARTED], Outcome.REVIEW),
        ([BAD_RESTARTED, RESTARTED, RESTARTED], Outcome.REVIEW),
        ([BAD, BAD], Outcome.FAILED),
        ([BAD, GOOD, BAD], Outcome.FAILED),
        ([MISSED, BAD, BAD], Outcome.FAILED),
        ([BAD, GOOD, GOOD], Outcome.REVIEW),
        ([BAD, MISSED, MISSED], Outcome.REVIEW),
        ([BAD, EXIT], Outcome.REVIEW),
        ([ODD, GOOD, GOOD], Outcome.NOT_TESTED),
        ([MISSED, MISSED], Outcome.NOT_TESTED),
    ],
)
def test_a_failure_needs_two_runs_that_show_it(runs: list[Observation], outcome: Outcome) -> None:
    remaining = list(runs)

    class Scripted(Experiment):
        name = "scripted"
        column = "scripted"
        party = Mock()

        def reset(self, lab: Lab) -> None:
            pass

        def run(self, lab: Lab) -> Observation:
            observation = remaining.pop(0)
            if observation is EXIT:
                raise ServiceError("the service exited")
            return observation

        def judge(self, observations: Sequence[Observation]) -> Result:
            if ODD in observations:
                return self.result(Outcome.REVIEW)
            if observations[-1].is_unfinished:
                return self.result(Outcome.FAILED, is_doubled=DOUBLED in observations)
            return self.result(Outcome.SURVIVED)

    result = Scripted(Mock(effect=GOOD.effect), Mock()).conduct(Mock())
    assert result.outcome is outcome
    assert bool(result.notes) == (ODD in runs)
    assert ("only one run" in result.text) == (outcome is Outcome.REVIEW)
    assert not remaining


@pytest.mark.parametrize(
    ("kind", "states", "sent_to", "is_missed"),
    [
        (Race, [CopyState.RUNNING, CopyState.ACKED], "paid", False),
        (Race, [CopyState.RUNNING, CopyState.WAITING], "paid", True),
        (Race, [CopyState.RUNNING, CopyState.RUNNING], "paid", True),
        (Race, [CopyState.RETRY, CopyState.ACKED], "paid", True),
        (Overtake, [CopyState.RUNNING, CopyState.ACKED], "paid", False),
        (Overtake, [CopyState.RUNNING, CopyState.WAITING], "paid", True),
        (Overtake, [CopyState.RUNNING, CopyState.ACKED], "heartbeats", True),
        (Crash, [CopyState.RUNNING], "paid", False),
        (Crash, [CopyState.WAITING], "paid", True),
    ],
)
def test_a_run_counts_only_if_the_disturbance_reached_the_handler(
    kind: type[Disturbance], states: list[CopyState], sent_to: str, is_missed: bool
) -> None:
    step = DeliveryStep(before=State(), handler=Handler("billing", "orders"), message=Message("orders", b""))
    baseline = BaselineEffect([Effect([Change("send:paid", (1,), None, {"body": "1"})], 0, 0)], Roles())
    lab = MagicMock(until=lambda condition, _timeout_s: bool(condition()), state=lambda **_: State())
    lab.effect.return_value = GOOD.effect
    lab.deliver.side_effect = [Copy("billing", step.message, "id", state=state) for state in states]
    lab.databases.of.return_value.can_fail = False
    lab.databases.block.return_value = nullcontext(Mock(can_fail=False, waiters=lambda: 0, held=lambda: 0))
    lab.gate.deciding.return_value = nullcontext([Send((Message(sent_to, b""),))])
    assert bool(kind(step, baseline).run(lab).missed) is is_missed


def test_an_interrupted_audit_keeps_its_findings_and_names_what_it_did_not_finish(monkeypatch, tmp_path) -> None:
    steps = [
        DeliveryStep(before=State(), handler=Handler(group, "orders"), message=Message("orders", b""))
        for group in ("billing", "shipping")
    ]
    kinds = (SameId, FailedWrite, AfterRestart)
    monkeypatch.setattr(
        "rmqkit.services.audit.runner.plan_handler", lambda _lab, step, _steps: [kind(step, Mock()) for kind in kinds]
    )
    monkeypatch.setattr(SameId, "conduct", lambda self, _lab: self.result(Outcome.FAILED, "charges twice"))
    monkeypatch.setattr(FailedWrite, "conduct", Mock(side_effect=KeyboardInterrupt))
    auditor = Auditor(plan=AuditPlan(), folder=tmp_path)
    with pytest.raises(KeyboardInterrupt):
        auditor._examine(Mock(), steps)
    billing, shipping = assess(auditor.results).rows
    unfinished = Cell(Outcome.NOT_TESTED, "the audit ended early")
    assert billing.cells == {"duplicate": Cell(Outcome.FAILED), "failure": unfinished, "restart": unfinished}
    assert set(shipping.cells.values()) == {unfinished}


@pytest.mark.parametrize(
    ("is_orderly", "state", "reason"),
    [
        (False, CopyState.RUNNING, "did not finish a message within 30 s"),
        (False, CopyState.WAITING, "did not fetch it"),
        (True, CopyState.RUNNING, "may keep failing"),
    ],
)
def test_a_handler_that_hangs_is_a_question(is_orderly: bool, state: CopyState, reason: str) -> None:
    lab = Lab(plan=AuditPlan(time_limit_s=30), gate=MagicMock(), databases=Mock(), services=Mock(), traffic=Mock())
    lab.until = lambda condition, _timeout_s: condition()
    lab.databases.restore.return_value = State()
    lab.gate.running.return_value = []
    lab.gate.handlers.return_value = [Mock(group="billing", is_orderly=is_orderly)]
    lab.gate.deliver.return_value = Copy("billing", Message("orders", b""), "id", state=state)
    result = SameId(MagicMock(after=State()), BaselineEffect([GOOD.effect], Roles())).conduct(lab)
    assert result.outcome is Outcome.REVIEW
    assert reason in result.evidence[0]


def test_a_client_that_cannot_race_is_a_gap() -> None:
    handler = Handler("billing", "orders", can_race=False)
    step = DeliveryStep(before=State(), handler=handler, message=Message("orders", b""))
    (race,) = Race(step, Mock(), writes=[Write("account")]).variants(Mock())
    result = race.conduct(MagicMock())
    assert result.outcome is Outcome.NOT_TESTED
    assert "second instance" in result.advice


def test_a_crash_follows_each_write_to_two_redis_databases() -> None:
    writes = [Write("redis"), Write("redis-2")]
    databases = {write.table: Mock(has_tables=False) for write in writes}
    lab = Mock(databases=Mock(all=list(databases.values()), of=databases.get))
    assert [each.write for each in CrashAfterWrite(Mock(), Mock(), writes=writes).variants(lab)] == writes

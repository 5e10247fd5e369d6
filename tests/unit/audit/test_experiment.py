"""How experiments are conducted."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext, suppress
from unittest.mock import MagicMock, Mock

import pytest

from rmqkit.audit.atomicity import count_routes
from rmqkit.audit.edits import Effect
from rmqkit.audit.effects import BaselineEffect
from rmqkit.audit.experiments import senders
from rmqkit.audit.experiments.experiment import Experiment, Observation
from rmqkit.audit.experiments.handlers import (
    AfterRestart,
    Crash,
    Disturbance,
    Overtake,
    Race,
    RefusedSend,
    SameId,
)
from rmqkit.audit.lab import Lab
from rmqkit.audit.plan import AuditPlan
from rmqkit.audit.results import Examination, Result
from rmqkit.audit.roles import Roles
from rmqkit.audit.runner import Auditor
from rmqkit.audit.state import Change, State
from rmqkit.audit.steps import DeliveryStep, RequestStep
from rmqkit.errors import ServiceError
from rmqkit.interceptor.gate import Copy, CopyState, Handler, Message, Send
from rmqkit.services.assessment import Outcome

GOOD = Observation(effect=Effect((), 0, 0))
BAD = Observation(effect=GOOD.effect, is_unfinished=True)
ODD = Observation(effect=GOOD.effect, locked_table="orders")
MISSED = Observation(effect=GOOD.effect, missed="nothing waited")


@pytest.mark.parametrize(
    ("runs", "outcome"),
    [
        ([GOOD], Outcome.SURVIVED),
        ([BAD, Observation(effect=GOOD.effect, had_last_chance=True)], Outcome.SURVIVED),
        ([BAD, BAD], Outcome.FAILED),
        ([BAD, GOOD, BAD], Outcome.FAILED),
        ([MISSED, BAD, BAD], Outcome.FAILED),
        ([BAD, GOOD, GOOD], Outcome.REVIEW),
        ([BAD, MISSED, MISSED], Outcome.REVIEW),
        ([ODD, GOOD, GOOD], Outcome.NOT_TESTED),
        ([MISSED, MISSED], Outcome.NOT_TESTED),
    ],
)
def test_a_failure_needs_two_runs_that_show_it(runs: list[Observation], outcome: Outcome) -> None:
    remaining = list(runs)

    class Scripted(Experiment):
        name = "scripted"
        column = "scripted"

        def reset(self, lab: Lab) -> None:
            pass

        def run(self, lab: Lab) -> Observation:
            return remaining.pop(0)

        def judge(self, observations: Sequence[Observation]) -> Result:
            if ODD in observations:
                return self.result(Outcome.REVIEW)
            return self.result(Outcome.FAILED if BAD in observations else Outcome.SURVIVED)

    with pytest.raises(StopIteration) as end:
        next(Scripted(Mock(effect=GOOD.effect), Mock()).conduct(Mock()))
    assert end.value.value.outcome is outcome
    assert bool(end.value.value.notes) == (ODD in runs)
    assert ("only one run" in end.value.value.text) == (outcome is Outcome.REVIEW)
    assert not remaining


@pytest.mark.parametrize(
    ("kind", "states", "sent_to", "is_missed"),
    [
        (Race, [CopyState.RUNNING, CopyState.RUNNING], "paid", False),
        (Race, [CopyState.RUNNING, CopyState.WAITING], "paid", True),
        (Race, [CopyState.RETRY, CopyState.RUNNING], "paid", True),
        (Overtake, [CopyState.RUNNING, CopyState.ACKED], "paid", False),
        (Overtake, [CopyState.RUNNING, CopyState.WAITING], "paid", True),
        (Overtake, [CopyState.RUNNING, CopyState.ACKED], "heartbeats", True),
        (RefusedSend, [CopyState.RETRY], "paid", False),
        (RefusedSend, [CopyState.RETRY], "heartbeats", True),
        (Crash, [CopyState.RUNNING], "paid", False),
        (Crash, [CopyState.WAITING], "paid", True),
    ],
)
def test_a_run_counts_only_if_the_disturbance_reached_the_handler(
    kind: type[Disturbance], states: list[CopyState], sent_to: str, is_missed: bool
) -> None:
    step = DeliveryStep(before=State(), handler=Handler("billing", "orders"), message=Message("orders", b""))
    usual = BaselineEffect([Effect([Change("send:paid", (1,), None, {"body": "1"})], 0, 0)], Roles())
    lab = MagicMock(until=lambda condition, _timeout_s: bool(condition()), state=State)
    lab.effect.return_value = GOOD.effect
    lab.deliver.side_effect = [Copy(step.group, step.message, "id", state=state) for state in states]
    lab.databases.can_fail.return_value = False
    lab.databases.block.return_value = nullcontext(Mock(waiters=lambda: 0))
    lab.gate.deciding.return_value = nullcontext([Send((Message(sent_to, b""),))])
    assert bool(kind(step, usual).run(lab).missed) is is_missed


def test_an_interrupted_audit_runs_no_more_experiments_for_a_step_that_awaits_a_restart(monkeypatch, tmp_path) -> None:
    waiting = DeliveryStep(before=State(), handler=Handler("billing", "orders"), message=Message("orders", b""))
    interrupted = DeliveryStep(before=State(), handler=Handler("shipping", "orders"), message=waiting.message)

    def examine(lab, step, report):
        if step is interrupted:
            raise KeyboardInterrupt
        first = yield from AfterRestart(step, Mock()).conduct(lab)
        second = yield from SameId(step, Mock()).conduct(lab)
        report(Examination(step.party, [first, second]))

    monkeypatch.setattr("rmqkit.audit.runner.examine_handler", examine)
    plan = AuditPlan()
    databases = Mock()
    databases.restore.side_effect = AssertionError("rows were restored")
    lab = Lab(plan=plan, gate=Mock(running=tuple, messages=tuple), databases=databases, services=Mock(), traffic=Mock())
    auditor = Auditor(plan=plan, folder=tmp_path)
    with pytest.raises(KeyboardInterrupt):
        auditor._examine_all(lab, [waiting, interrupted])
    assert [each.outcome for each in auditor.results[0].results] == [Outcome.NOT_TESTED] * 2


@pytest.mark.parametrize("error", [ServiceError("no answer"), KeyboardInterrupt()])
def test_a_finding_outlasts_a_later_error_in_its_step(error: BaseException, monkeypatch, tmp_path) -> None:
    def fail(experiment, _lab):
        yield from ()
        return experiment.result(Outcome.FAILED)

    sent = [Message("orders", b"")]
    monkeypatch.setattr(senders, "_baseline_of", Mock(return_value=Mock(sent=sent, routes=count_routes(sent))))
    monkeypatch.setattr(senders.RefusedSend, "conduct", fail)
    monkeypatch.setattr(senders.FailedWrite, "variants", Mock(side_effect=error))
    plan = AuditPlan(experiment=("busy", "failed-write"))
    auditor = Auditor(plan=plan, folder=tmp_path)
    with suppress(KeyboardInterrupt):
        auditor._examine_all(Mock(plan=plan), [RequestStep(request=None, answer=Mock(), before=State(), sent=sent)])
    assert Outcome.FAILED in [result.outcome for each in auditor.results for result in each.results]


@pytest.mark.parametrize(
    ("is_orderly", "states", "outcome"),
    [
        (False, [CopyState.RUNNING, CopyState.RUNNING], Outcome.REVIEW),
        (False, [CopyState.RUNNING, CopyState.ACKED], Outcome.SURVIVED),
        (False, [CopyState.WAITING], Outcome.NOT_TESTED),
        (True, [CopyState.RUNNING], Outcome.NOT_TESTED),
    ],
)
def test_a_handler_that_hangs_twice_is_for_review(is_orderly: bool, states: list[CopyState], outcome: Outcome) -> None:
    lab = Mock(until=lambda condition, _timeout_s: condition(), limit_s=30)
    lab.gate.handlers.return_value = [Mock(group="billing", is_orderly=is_orderly)]
    lab.deliver.side_effect = [Copy("billing", Message("orders", b""), "id", state=state) for state in states]
    lab.wait_for_end = lambda copy: Lab.wait_for_end(lab, copy)
    lab.effect.return_value = GOOD.effect
    with pytest.raises(StopIteration) as end:
        next(SameId(Mock(effect=GOOD.effect), BaselineEffect([GOOD.effect], Roles())).conduct(lab))
    assert end.value.value.outcome is outcome
    assert bool(end.value.value.notes) == (outcome is Outcome.SURVIVED)

"""All or nothing: the judgement of what a disturbed sender leaves behind. The cases come from real applications."""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from unittest.mock import Mock

import pytest

from rmqkit.services.assessment import DataRow, Outcome
from rmqkit.services.audit.atomicity import Flaw, Route, Run, SenderBaseline, SenderOutcome, without_resends
from rmqkit.services.audit.edits import Effect
from rmqkit.services.audit.experiments.senders import (
    FailedWrite,
    LostSend,
    RefusedSend,
    SenderExperiment,
    SendObservation,
    Target,
)
from rmqkit.services.audit.questions import with_question
from rmqkit.services.audit.requests import Answer
from rmqkit.services.audit.results import Result
from rmqkit.services.audit.roles import DataRole, Roles
from rmqkit.services.audit.state import Change, RedisRow
from rmqkit.services.interceptor.gate import Message

NOW = 1_800_000_000.0
EVENT = Message("orders", b'{"order": "A1"}', {"KEYS": "A1"})
TIMEOUT = Message("timeouts", b"A1", is_delayed=True)


def answer(**fields: object) -> Answer:
    return Answer(200, body=json.dumps(fields).encode())


def inserted(table: str, key: int = 1, **row: object) -> Change:
    return Change(table, (key,), None, {"id": key, **row})


def updated(table: str, column: str, old: object, new: object) -> Change:
    return Change(table, (1,), {"id": 1, column: old}, {"id": 1, column: new})


def redis(key: str, old: object, new: object, *, expires: bool = False) -> Change:
    after = RedisRow(key=key, value=new, expires=expires)
    after.expires_at = NOW + 3600 if expires else None
    return Change("redis", (key,), None if old is None else RedisRow(after, value=old), after)


SUCCESS = answer(code=0)
ERROR = answer(code=500)
CRASH = Answer()
STOCK = redis("kucun:7", "5", "4")
BUYER = redis("maijia:7", None, frozenset({"42"}))
LIKES = redis("xiangkan:7", "8", "9")
CACHED = redis("yonghu:7", None, "Li", expires=True)
SOLD = updated("sp", "n", 0, 5)
PAID = updated("zhifu", "zt", "OPEN", "PAID")
ORDER = inserted("dingdan", zt=1, mima="hunter")
DRAFT = inserted("dingdan", zt=0, mima="hunter")
CANCELLED = inserted("dingdan", zt=2, mima="hunter")
NOTE = inserted("jilu", neirong="a request")
SHIPMENT = inserted("fahuo", danhao="A1")
NEW = inserted("daifa", zt=0, cishu=0)
SENT = inserted("daifa", zt=1, cishu=0)
GIVEN_UP = inserted("daifa", zt=2, cishu=1)
HALF = replace(EVENT, properties={"TRAN_MSG": "true"})


def run(*own: Change, handled: Sequence[Change] = (), sent: Sequence[Message] = (), told: Answer = SUCCESS) -> Run:
    def effect(*changes: Change) -> Effect:
        return Effect(changes, NOW, NOW + 1)

    return Run(answer=told, sent=sent, own=effect(*own), handled=effect(*handled), whole=effect(*own, *handled))


def shipped(*own: Change, told: Answer = SUCCESS) -> Run:
    return run(*own, handled=[SHIPMENT], sent=[EVENT], told=told)


def unanswered(disturbed: Run) -> Run:
    return replace(disturbed, answer=ERROR, lacks_ack=True)


@dataclass
class Case:
    """By default, the sender has done all its work when it sends."""

    usual: Run
    disturbed: Run
    flaw: Flaw | None = None
    at_send: Run | None = None
    roles: Roles = field(default_factory=Roles)

    def baseline(self) -> SenderBaseline:
        return SenderBaseline(
            [self.usual] * 2, self.roles, recorded=SUCCESS, unread=[Route.of(TIMEOUT)] * (TIMEOUT in self.usual.sent)
        )

    def outcome(self) -> SenderOutcome:
        return SenderOutcome(self.baseline(), (self.at_send or self.usual).own, [self.disturbed])

    def result(self, repair_time_s: float = 30, kind: type[SenderExperiment] = RefusedSend) -> Result:
        target = Target(self.usual.sent[-1], 0)
        target.at_send = (self.at_send or self.usual).own
        seen = SendObservation(effect=self.disturbed.whole, run=self.disturbed, repair_time_s=repair_time_s)
        result = kind(Mock(), Mock(), self.baseline(), target).judge([seen])
        assert result.text.startswith(self.flaw.value.format(topic=target.message.topic) if self.flaw else "")
        return result


TWICE = run(
    sent=[EVENT, replace(EVENT, body=b'{"order": "A2"}')], handled=[SHIPMENT, inserted("fahuo", 2, danhao="A2")]
)
CORRECT = {
    "a rollback": Case(shipped(ORDER, STOCK), run(told=ERROR)),
    "a compensation": Case(shipped(ORDER, STOCK), run(CANCELLED, told=ERROR)),
    "a compensation of a draft": Case(shipped(ORDER), run(CANCELLED, told=ERROR), at_send=run(DRAFT)),
    "cancelled, and the handler notices": Case(shipped(ORDER), unanswered(run(CANCELLED, sent=[EVENT]))),
    "cancelled by a job": Case(shipped(ORDER), run(CANCELLED, told=CRASH)),
    "the sender does the work itself": Case(shipped(ORDER), run(ORDER, SHIPMENT)),
    "an outbox counts its attempts": Case(
        shipped(ORDER, SENT), shipped(ORDER, inserted("daifa", zt=1, cishu=3)), at_send=run(ORDER, NEW)
    ),
}
WRONG = {
    "the handler skips a draft": Case(shipped(ORDER), unanswered(run(DRAFT, sent=[EVENT])), Flaw.PARTIAL, run(DRAFT)),
    "a swallowed error": Case(run(PAID, sent=[EVENT]), run(PAID), Flaw.UNSENT),
    "a swallowed and logged error": Case(shipped(ORDER), run(ORDER, NOTE), Flaw.UNSENT),
    "a logged retry skips the send": Case(
        shipped(NOTE, PAID), run(NOTE, inserted("jilu", 2, neirong="a request"), PAID), Flaw.UNSENT
    ),
    "an error after the commit": Case(shipped(ORDER, NOTE), run(ORDER, told=ERROR), Flaw.UNSENT, run(ORDER)),
    "an error leaves a draft": Case(shipped(ORDER), run(DRAFT, told=ERROR), Flaw.UNSENT, run(DRAFT)),
    "success without anything": Case(shipped(), run(), Flaw.FALSE_SUCCESS),
    "success after a rollback": Case(run(PAID, sent=[HALF]), run(), Flaw.FALSE_SUCCESS, run()),
    "rolled back for a missing key": Case(run(ORDER, CACHED, sent=[HALF]), run(ORDER, told=ERROR), Flaw.UNSENT, run()),
    "cancelled without its stock": Case(shipped(ORDER, STOCK), run(CANCELLED, STOCK, told=ERROR), Flaw.UNSENT),
    "cancelled, but shipped": Case(shipped(ORDER), unanswered(shipped(CANCELLED)), Flaw.ORPHAN),
    "a swallowed write": Case(run(ORDER, sent=[EVENT]), run(sent=[EVENT]), Flaw.ORPHAN),
    "an outbox outlives a rollback": Case(run(ORDER, sent=[EVENT]), run(sent=[EVENT], told=ERROR), Flaw.ORPHAN),
    "marked before the send": Case(shipped(ORDER, SENT), run(ORDER, SENT), Flaw.UNSENT),
    "marked in a declared outbox": Case(shipped(SENT), run(SENT), Flaw.FALSE_SUCCESS, roles=Roles(outbox=("daifa",))),
    "an outbox apart": Case(shipped(ORDER, SENT), run(ORDER, told=ERROR), Flaw.UNSENT, run(ORDER, NEW)),
    "a new business id": Case(shipped(), TWICE, Flaw.DOUBLED),
    "a crash after a set and a counter": Case(shipped(BUYER, LIKES), run(BUYER, LIKES, told=CRASH), Flaw.UNSENT),
    "half the work, with its timeout": Case(
        run(STOCK, ORDER, sent=[TIMEOUT]), unanswered(run(STOCK, sent=[TIMEOUT])), Flaw.PARTIAL, run(STOCK)
    ),
}
TO_DECLARE = {
    "a cache and a logged error": Case(shipped(CACHED, ORDER), run(CACHED, NOTE, told=ERROR), Flaw.PARTIAL),
    "a success with another state": Case(shipped(ORDER), shipped(CANCELLED), Flaw.DIFFERENT),
    "a retry leaves a draft": Case(shipped(ORDER), shipped(DRAFT), Flaw.DIFFERENT, run(DRAFT)),
    "a filled cache": Case(shipped(CACHED, ORDER), run(CACHED, told=ERROR), Flaw.PARTIAL, run(CACHED)),
    "a crash after a counter": Case(shipped(LIKES), run(LIKES, told=CRASH), Flaw.UNSENT),
    "a log and a compensation": Case(shipped(NOTE, ORDER, STOCK), run(NOTE, CANCELLED, told=ERROR), Flaw.UNSENT),
    "a log before a transaction": Case(run(NOTE, ORDER, sent=[HALF]), run(NOTE, told=ERROR), Flaw.UNSENT, run(NOTE)),
    "a log that may be missing": Case(shipped(ORDER, NOTE), shipped(ORDER), Flaw.ORPHAN),
    "the handler only notes the message": Case(
        run(ORDER, sent=[EVENT], handled=[NOTE, SHIPMENT]),
        unanswered(run(CANCELLED, sent=[EVENT], handled=[NOTE])),
        Flaw.ORPHAN,
    ),
}
TO_ACCEPT = {
    "a compensation with the wrong sign": Case(
        shipped(SOLD), run(updated("sp", "n", 0, 10), told=ERROR), Flaw.DIFFERENT
    ),
    "a rollback and a refund": Case(shipped(ORDER), run(SOLD, told=ERROR), Flaw.DIFFERENT),
    "shipped and refunded": Case(shipped(ORDER), unanswered(shipped(ORDER, SOLD)), Flaw.DIFFERENT),
    "only a delayed message is missing": Case(run(ORDER, STOCK, sent=[TIMEOUT]), run(ORDER, STOCK), Flaw.UNSENT),
    "a timeout will cancel it": Case(
        run(ORDER, sent=[TIMEOUT, EVENT]), run(ORDER, sent=[TIMEOUT], told=ERROR), Flaw.UNSENT
    ),
    "cancelled after the answer": Case(shipped(ORDER, STOCK), run(CANCELLED), Flaw.FALSE_SUCCESS),
    "no handler to ask": Case(run(ORDER, sent=[EVENT]), unanswered(run(sent=[EVENT])), Flaw.ORPHAN),
    "a new id, and no handler to ask": Case(run(sent=[EVENT]), run(sent=TWICE.sent), Flaw.DOUBLED),
}


@pytest.mark.parametrize("name", CORRECT)
def test_all_or_nothing_survives(name: str) -> None:
    assert CORRECT[name].result().outcome is Outcome.SURVIVED


@pytest.mark.parametrize("name", WRONG)
def test_an_ordinary_bug_fails(name: str) -> None:
    assert WRONG[name].result().outcome is Outcome.FAILED


@pytest.mark.parametrize("name", TO_DECLARE)
def test_the_proposed_roles_answer_a_question(name: str) -> None:
    result = TO_DECLARE[name].result()
    assert result.outcome is Outcome.REVIEW
    declared = {role.value: tuple(d.place for d in result.declarations if d.role is role) for role in DataRole}
    assert replace(TO_DECLARE[name], roles=Roles(**declared), flaw=None).result().outcome is Outcome.SURVIVED


@pytest.mark.parametrize("name", TO_ACCEPT)
def test_a_design_that_cannot_be_seen_is_a_question(name: str) -> None:
    result = TO_ACCEPT[name].result()
    assert result.outcome is Outcome.REVIEW
    assert "accept this finding" in result.advice


@pytest.mark.parametrize("roles", [Roles(), Roles(outbox=("daifa",))])
@pytest.mark.parametrize("usual", [shipped(ORDER, SENT), shipped(ORDER)])
@pytest.mark.parametrize("left", [run(ORDER, NEW), run(ORDER, NEW, told=CRASH), run(ORDER, GIVEN_UP)])
def test_a_row_that_nothing_retries_fails_after_the_proposed_time(roles: Roles, usual: Run, left: Run) -> None:
    case = Case(usual, left, Flaw.PENDING, run(ORDER, NEW), roles)
    result = case.result()
    assert result.outcome is Outcome.REVIEW
    assert result.advice.startswith("Nothing retried")
    assert any(line.startswith("not retried: daifa") for line in result.evidence)
    assert result.repair_time_s
    assert case.result(result.repair_time_s).outcome is Outcome.FAILED


def test_a_relay_that_backs_off_after_a_lost_answer_needs_only_time() -> None:
    left = replace(shipped(ORDER, inserted("daifa", zt=0, cishu=1)), lacks_ack=True)
    result = Case(shipped(ORDER, SENT), left, Flaw.PENDING, run(ORDER, NEW)).result()
    assert result.repair_time_s
    assert not result.declarations


@pytest.mark.parametrize(
    ("at_send", "is_certain"), [(run(), True), (run(CACHED), True), (run(ORDER), False), (run(ORDER, NEW), False)]
)
def test_a_send_before_all_work_is_certainly_early(at_send: Run, is_certain: bool) -> None:
    usual = shipped(CACHED, ORDER, NOTE)
    ruling = Case(usual, usual, at_send=at_send).outcome().early_ruling()
    assert ruling
    assert ruling.is_certain is is_certain


def test_the_evidence_has_amounts_first_and_no_contents() -> None:
    own = [*(redis(f"{name}:7", None, "hunter", expires=True) for name in "abcde"), ORDER, STOCK]
    result = Case(shipped(*own), run(*own, told=ERROR)).result()
    assert result.evidence[1].startswith("left behind: redis:kucun:{id}")
    assert DataRow("redis:kucun:{id}", "5", "4", "4") in result.data
    assert not [text for text in ("hunter", "A1") if text in str(result)]


def test_an_answer_is_a_success_if_it_has_what_the_usual_ones_share() -> None:
    baseline = SenderBaseline([run(told=answer(code=0, data="A17"))], Roles(), recorded=answer(code=0, data="A16"))
    assert baseline.is_success(answer(code=0, data="A18"))
    assert not baseline.is_success(answer(code=1, data="A18"))
    assert not baseline.is_success(answer(code=0, data=None))
    assert not baseline.is_success(replace(answer(code=0, data="A18"), status=503))


def test_a_message_id_among_the_keys_is_no_new_business_key() -> None:
    messages = [replace(EVENT, id=keys[:2], properties={"KEYS": keys}) for keys in ("M1 A1", "M2 A1", "M3 A2")]
    assert without_resends(messages) == messages[1:]


@pytest.mark.parametrize(
    ("number", "outcome"),
    [(EVENT.born_ms, Outcome.SURVIVED), (1_273_000_000_000_000_001, Outcome.REVIEW)],
    ids=["time", "id"],
)
def test_a_resend_may_have_a_new_time_but_no_new_id(number: int, outcome: Outcome) -> None:
    sent = [replace(EVENT, body=b"A1|%d" % each) for each in (number, number + 3000)]
    assert Case(run(sent=sent[:1]), run(sent=sent)).result().outcome is outcome


def test_the_advice_fits_the_experiment() -> None:
    orphan = Case(shipped(ORDER), shipped(told=ERROR), Flaw.ORPHAN)
    assert orphan.result(kind=FailedWrite).advice.startswith("Make all writes")
    rollback = Case(run(ORDER, sent=[HALF]), run(), Flaw.FALSE_SUCCESS, at_send=run())
    assert "getLocalTransactionState" in rollback.result(kind=FailedWrite).advice
    unsent = with_question(Case(shipped(ORDER), run(ORDER), Flaw.UNSENT).result(kind=LostSend))
    assert unsent.advice.startswith("Count a message as sent only after SEND_OK")
    assert not unsent.hint

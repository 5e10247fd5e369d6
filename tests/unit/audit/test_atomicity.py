"""All or nothing: the judgement of what a disturbed request leaves behind. The cases come from real applications."""

import json
from collections.abc import Sequence
from dataclasses import replace
from unittest.mock import Mock

import pytest

from rmqkit.audit.atomicity import Aftermath, Baseline, Ending, Ruling, Run, content_of
from rmqkit.audit.edits import Effect
from rmqkit.audit.experiments.senders import LostRollback, RefusedSend, RequestObservation, SenderExperiment, Target
from rmqkit.audit.requests import Answer
from rmqkit.audit.roles import Roles
from rmqkit.audit.state import Change, RedisRow
from rmqkit.history import TransactionEnd
from rmqkit.interceptor.gate import Message, Transaction
from rmqkit.services.assessment import Outcome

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
STOCK = redis("seckill:stock:7", "5", "4")
BUYER = redis("seckill:order:7", None, frozenset({"42"}))
QUEUED = redis("seckill:result:7", None, "QUEUED", expires=True)
DOOR = redis("promo_door_count_7", "50", "49")
PAID = updated("payment", "status", "OPEN", "PAID")
ORDER = inserted("orders", status="PLACED")
CANCELLED = inserted("orders", status="CANCELLED")
ITEM = inserted("order_item", quantity=1)
SHIPMENT = inserted("shipment", order_no="A1")
SENT = inserted("outbox", status="SENT")


def run(*own: Change, handled: Sequence[Change] = (), sent: Sequence[Message] = (), told: Answer = SUCCESS) -> Run:
    def effect(*changes: Change) -> Effect:
        return Effect(changes, NOW, NOW + 1)

    return Run(answer=told, sent=sent, own=effect(*own), handled=effect(*handled), whole=effect(*own, *handled))


def usual(*own: Change, handled: Sequence[Change] = (SHIPMENT,), sent: Sequence[Message] = (EVENT,)) -> Baseline:
    return Baseline([run(*own, handled=handled, sent=sent)] * 2, Roles(), recorded=SUCCESS)


TWICE = run(
    sent=[EVENT, replace(EVENT, body=b'{"order": "A2"}')], handled=[SHIPMENT, inserted("shipment", 2, order_no="A2")]
)
CERTAIN = {
    "a payment without its event": (usual(PAID, handled=()), run(PAID), Ending.HALF_DONE),
    "an error, and the stock stays taken": (usual(STOCK, BUYER), run(STOCK, BUYER, told=ERROR), Ending.HALF_DONE),
    "success without an order": (usual(STOCK, BUYER), run(STOCK, BUYER), Ending.HALF_DONE),
    "success without anything": (usual(), run(), Ending.FALSE_SUCCESS),
    "the stock is back, but the order exists": (
        usual(STOCK, QUEUED, handled=[ORDER]),
        run(sent=[EVENT], handled=[ORDER], told=ERROR),
        Ending.ORPHAN,
    ),
    "the stock is back, and the caller knows": (
        usual(STOCK, QUEUED),
        run(redis("seckill:result:7", None, "FAILED", expires=True), told=ERROR),
        Ending.UNTOUCHED,
    ),
    "a cancelled order": (usual(ORDER, ITEM, STOCK), run(CANCELLED, ITEM, told=ERROR), Ending.UNTOUCHED),
    "cancelled after the answer": (usual(ORDER, STOCK), run(CANCELLED), Ending.UNTOUCHED),
    "cancelled without its stock": (usual(ORDER, STOCK), run(CANCELLED, STOCK, told=ERROR), Ending.HALF_DONE),
    "cancelled, but shipped": (usual(ORDER), run(CANCELLED, sent=[EVENT], handled=[SHIPMENT]), Ending.ORPHAN),
    "cancelled, and the handler notices": (usual(ORDER), run(CANCELLED, sent=[EVENT], told=ERROR), Ending.UNTOUCHED),
    "a pending row": (usual(ORDER, SENT), run(ORDER, inserted("outbox", status="NEW")), Ending.PENDING),
    "a row that is usually deleted": (usual(ORDER), run(ORDER, inserted("local_message", state=0)), Ending.PENDING),
    "a flag in the order": (usual(inserted("orders", sent=1)), run(inserted("orders", sent=0)), Ending.PENDING),
    "a row that the handler closes": (
        usual(ORDER, SENT, handled=[SHIPMENT, updated("outbox", "status", "SENT", "DONE")]),
        run(ORDER, SENT),
        Ending.PENDING,
    ),
    "no outbox, despite its name": (
        usual(inserted("event_orders", status="NEW")),
        run(inserted("event_orders", status="NEW")),
        Ending.HALF_DONE,
    ),
    "marked before the send": (usual(ORDER, SENT), run(ORDER, SENT), Ending.HALF_DONE),
    "the sender does the work itself": (usual(ORDER), run(ORDER, SHIPMENT), Ending.COMPLETE),
    "a new business id": (usual(), TWICE, Ending.DOUBLED),
}
DOUBTFUL = {
    "doubled work that is named like a lock": (
        usual(handled=[PAID, inserted("seat_lock")]),
        run(sent=TWICE.sent, handled=[PAID, inserted("seat_lock"), inserted("seat_lock", 2)]),
        Ending.DOUBLED,
    ),
    "the handler may only have noted the message": (
        usual(ORDER, handled=[inserted("guard", order_no="A1"), SHIPMENT]),
        run(CANCELLED, sent=[EVENT], handled=[inserted("guard", order_no="A1")], told=ERROR),
        Ending.ORPHAN,
    ),
    "an admission counter": (usual(DOOR, ORDER), run(DOOR, told=ERROR), Ending.HALF_DONE),
    "a timeout will cancel it": (
        usual(ORDER, sent=[TIMEOUT, EVENT]),
        run(ORDER, sent=[TIMEOUT], told=ERROR),
        Ending.HALF_DONE,
    ),
    "the relay has given up": (usual(ORDER, SENT), run(ORDER, inserted("outbox", status="FAILED")), Ending.HALF_DONE),
    "no handler to ask": (usual(ORDER, handled=()), run(sent=[EVENT], told=ERROR), Ending.ORPHAN),
    "the handler doubles any copy": (usual(), replace(TWICE, handler_doubles=True), Ending.DOUBLED),
}


@pytest.mark.parametrize("case", CERTAIN | DOUBTFUL)
def test_the_ending_of_a_request(case: str) -> None:
    baseline, disturbed, ending = (CERTAIN | DOUBTFUL)[case]
    assert Aftermath(baseline, [disturbed]).ruling() == Ruling(ending, case in CERTAIN)


@pytest.mark.parametrize(
    ("complete", "left", "ruling"),
    [
        ([ORDER], [], Ruling(Ending.UNTOUCHED)),
        ([DOOR, ORDER], [DOOR], Ruling(Ending.UNTOUCHED)),
        ([ORDER], [CANCELLED], Ruling(Ending.UNTOUCHED)),
        ([ORDER], [ORDER], Ruling(Ending.HALF_DONE)),
        ([ORDER, SENT], [ORDER, SENT], Ruling(Ending.HALF_DONE)),
        ([ORDER, SENT], [ORDER, inserted("outbox", status="NEW")], Ruling(Ending.PENDING)),
        ([ORDER], [inserted("orders", status="DRAFT")], Ruling(Ending.HALF_DONE, is_certain=False)),
    ],
)
def test_the_ending_after_a_crash(complete: list[Change], left: list[Change], ruling: Ruling) -> None:
    assert Aftermath(usual(*complete), [run(*left, told=Answer())]).crash_ruling() == ruling


@pytest.mark.parametrize(
    ("column", "later_s", "is_certain"), [("due", 0, True), ("due", 300, False), ("updated_at", 0, False)]
)
def test_a_claim_with_a_time_may_still_expire(column: str, later_s: int, is_certain: bool) -> None:
    times = {"created_at": int(NOW), column: int(NOW) + later_s}
    baseline = usual(ORDER, inserted("outbox", status="SENT", **times))
    crashed = run(ORDER, inserted("outbox", status="SENDING", **times))
    assert Aftermath(baseline, [crashed]).crash_ruling() == Ruling(Ending.HALF_DONE, is_certain)


def test_a_watched_counter_is_work() -> None:
    baseline = Baseline([run(DOOR, sent=[EVENT])], Roles(watch=("promo_door_*",)), recorded=SUCCESS)
    assert Aftermath(baseline, [run(DOOR, told=ERROR)]).ruling() == Ruling(Ending.HALF_DONE)


def test_an_answer_is_a_success_if_it_has_what_the_usual_ones_share() -> None:
    baseline = Baseline([run(told=answer(code=0, data="A17"))], Roles(), recorded=answer(code=0, data="A16"))
    assert baseline.is_success(answer(code=0, data="A18"))
    assert not baseline.is_success(answer(code=1, data="A18"))
    assert not baseline.is_success(answer(code=0, data=None))
    assert not baseline.is_success(replace(answer(code=0, data="A18"), status=503))


def test_a_resend_may_have_a_new_time_but_no_new_business_id() -> None:
    def content(order: int, at: int) -> object:
        return content_of(Message("orders", json.dumps({"orderId": order, "at": at}).encode()))

    snowflake = 1_873_000_000_000_000_001  # looks like a time in nanoseconds
    assert content(snowflake, 1_800_000_000_000) == content(snowflake, 1_800_000_003_000)
    assert content(snowflake, 1_800_000_000_000) != content(snowflake + 1, 1_800_000_000_000)


@pytest.mark.parametrize(
    ("body", "days", "is_time"),
    [
        ('{"order": %d}', 0, False),
        ("%d", 0, False),
        ('{"items": [%d]}', -900, False),
        ("A1|%d", 0, True),
        ("A1|%d", 30, True),
        ('{"orderTime": %d}', 0, True),
        ('{"expires": %d}', 365, True),
    ],
)
def test_a_number_that_looks_like_a_time_may_tell_messages_apart(body: str, days: int, is_time: bool) -> None:
    number = EVENT.born_ms + days * 86_400_000
    contents = {content_of(replace(EVENT, body=(body % each).encode())) for each in (number, number + 3000)}
    assert (len(contents) == 1) is is_time


def test_handlers_must_run_only_after_unusual_data_or_messages() -> None:
    baseline = usual(ORDER)
    assert baseline.predict(run(ORDER, sent=[EVENT])) == run(ORDER, sent=[EVENT], handled=[SHIPMENT])
    for unusual in (run(ORDER), run(sent=[EVENT]), run(CANCELLED, sent=[EVENT]), run(ORDER, sent=TWICE.sent)):
        assert baseline.predict(unusual) is None


def test_a_message_that_stays_pending_is_for_review() -> None:
    baseline, left, _ = CERTAIN["a pending row"]
    experiment = RefusedSend(Mock(), baseline.own, baseline, Target(EVENT, 0))
    result = experiment.judge([RequestObservation(effect=left.whole, run=left)])
    assert result.outcome is Outcome.REVIEW
    assert "--repair-time" in result.advice


@pytest.mark.parametrize(
    ("transactions", "is_missed"),
    [([], True), ([Transaction(EVENT)], True), ([Transaction(EVENT, answers=(TransactionEnd.ROLLBACK,))], False)],
)
def test_a_lost_rollback_needs_a_check_back(
    transactions: list[Transaction], is_missed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    untouched = RequestObservation(effect=run().whole, run=run(told=ERROR))
    monkeypatch.setattr(SenderExperiment, "observe", Mock(return_value=untouched))
    lab = Mock()
    lab.gate.transactions.return_value = transactions
    experiment = LostRollback(Mock(), Mock(), usual(ORDER), Target(EVENT, 0))
    assert bool(experiment.observe(lab, Mock()).missed) is is_missed

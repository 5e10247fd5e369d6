"""What the experiments on a handler make of the rows that it leaves. Many cases come from real applications."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Callable, Sequence
from copy import deepcopy
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Any
from uuid import uuid4

import pytest

from rmqkit.services.assessment import DataRow, Outcome
from rmqkit.services.audit.edits import Effect
from rmqkit.services.audit.effects import BaselineEffect
from rmqkit.services.audit.exactly_once import exhausted_amounts
from rmqkit.services.audit.experiments.experiment import Observation
from rmqkit.services.audit.experiments.handlers import (
    Crash,
    FailedWrite,
    HandlerExperiment,
    LateCopy,
    MixedBatch,
    Race,
    SameId,
    StaleCopy,
)
from rmqkit.services.audit.experiments.writes import Write
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.questions import toml_answers, with_question
from rmqkit.services.audit.results import Result
from rmqkit.services.audit.roles import Roles
from rmqkit.services.audit.state import Change, RedisRow, State
from rmqkit.services.audit.steps import DeliveryStep
from rmqkit.services.interceptor.gate import Handler, Message

FAILED = Outcome.FAILED
REVIEW = Outcome.REVIEW
SURVIVED = Outcome.SURVIVED
NOW = 1_800_000_000
DAY = 86_400
IDS = ("A" * 32, "B" * 32)
Changes = Sequence[Change]


def clock(seconds: float) -> str:
    return f"{datetime.fromtimestamp(NOW + seconds, UTC):%F %T}"


def update(table: str, key: int = 2, **columns: tuple[object, object]) -> Change:
    before = {column: values[0] for column, values in columns.items()}
    after = {column: values[1] for column, values in columns.items()}
    return Change(table, (key,), {"id": key, **before}, {"id": key, **after})


def insert(table: str, **columns: object) -> Change:
    key = str(uuid4())
    return Change(table, (key,), None, {"id": key, **columns})


def key(name: str, old: object, new: object, lifetime_s: int = 0) -> Change:
    def row(value: object) -> RedisRow | None:
        if value is None:
            return None
        made = RedisRow(key=name, value=value, expires=bool(lifetime_s))
        made.expires_at = NOW + lifetime_s if lifetime_s else None
        return made

    return Change("redis", (name,), row(old), row(new))


def send(**body: object) -> Change:
    return Change("send:paid", (1,), None, {"tag": "", "keys": "", "body": json.dumps(body)})


def effect(changes: Changes, after_s: float = 0) -> Effect:
    return Effect(changes, NOW + after_s, NOW + after_s + 1, IDS)


def judge(
    kind: Callable[..., HandlerExperiment],
    once: Changes,
    *runs: Changes,
    again: Changes = (),
    roles: Roles | None = None,
    **seen: Any,
) -> Result:
    """The second undisturbed run comes 100 s after the first, and the experiment 200 s after it."""
    message = Message("orders", b"")
    handler = Handler("billing", "orders")
    step = DeliveryStep(before=State(), after=State(), effect=effect(once), handler=handler, message=message)
    baseline = BaselineEffect([step.effect, effect(again or once, 100)], roles or Roles())
    assert baseline.is_repeatable
    observations = [Observation(effect=effect(run, 200), **seen) for run in runs]
    return with_question(kind(step, baseline, write=Write("account")).judge(observations))


CHARGE = update("account", balance=(100, 90))
TWO_CHARGES = update("account", balance=(100, 80))
PAID = update("orders", status=("new", "paid"))
ORDER = insert("orders", item=7)
STOCK = update("item", stock=(5, 4))
DEDUP = insert("processed", order_id=1)
LOCK = key("lock:order:1", None, "owner", 30)
SUCCESS = key("result:1", "QUEUED", "SUCCESS", DAY)
APOLOGY = [key("result:1", "QUEUED", "FAILED", DAY), key("stock:7", "4", "5")]


def test_a_finding_shows_the_row_with_and_without_the_copy() -> None:
    result = judge(Race, [CHARGE], [TWO_CHARGES])
    assert result.outcome is FAILED
    assert result.text == "changes account.balance twice if a message is delivered twice at the same time"
    assert result.data == [DataRow("account[2].balance", "100", "90", "80")]
    assert result.advice.startswith("Both deliveries passed the check")
    assert judge(SameId, [CHARGE], [update("account", balance=(90, 80))]).data == result.data


def test_a_finding_shows_a_state_of_several_words() -> None:
    result = judge(FailedWrite, [update("orders", status=("NEW", "WAITING_FOR_SHIPMENT"))], [])
    assert result.data == [DataRow("orders[2].status", "NEW", "WAITING_FOR_SHIPMENT", "NEW")]


COPIES = {
    "goods.number": ([PAID, update("goods", number=(50, 48))], [update("goods", number=(48, 46))], FAILED),
    "ledger outside the check": ([CHARGE, insert("liushui", jine=10)], [insert("liushui", jine=10)], FAILED),
    "balance outside the check": ([ORDER, CHARGE], [update("account", balance=(90, 80))], FAILED),
    "deadline that was NULL": (
        [update("member", until=(None, clock(30 * DAY)))],
        [update("member", until=(clock(30 * DAY), clock(60 * DAY)))],
        FAILED,
    ),
    "booking extended by an hour": (
        [PAID, update("parking", until=(clock(0), clock(3600)))],
        [update("parking", until=(clock(3600), clock(7200)))],
        FAILED,
    ),
    "nothing": ([CHARGE], [], SURVIVED),
    "stock taken twice": ([ORDER, STOCK], [update("item", stock=(4, 3))], FAILED),
    "second row with a generated key": ([ORDER], [insert("orders", item=7)], FAILED),
    "running total": ([insert("ledger", amount=10, rest=90)], [insert("ledger", amount=10, rest=80)], FAILED),
    "row that notes the duplicate": ([insert("payment", status="ok")], [insert("payment", status="dup")], REVIEW),
    "replaced row": ([ORDER], [Change("orders", ORDER.key, ORDER.after, None), insert("orders", item=7)], REVIEW),
    "next free coupon": ([update("coupon", 1, owner=(None, "a"))], [update("coupon", 2, owner=(None, "a"))], FAILED),
    "success turns into failure": ([ORDER, SUCCESS], [key("result:1", "SUCCESS", "FAILED", DAY)], REVIEW),
    "version": ([PAID, update("user", version=(0, 1))], [update("user", version=(1, 2))], REVIEW),
    "attempts": ([PAID, update("user", retryCount=(0, 1))], [update("user", retryCount=(1, 2))], REVIEW),
    "log": ([PAID, insert("audit_log", text="a")], [insert("audit_log", text="a")], REVIEW),
    "log as the only work": ([insert("login_log", user=1)], [insert("login_log", user=1)], FAILED),
    "money in a log": ([PAID, insert("points_log", points=5)], [insert("points_log", points=5)], REVIEW),
    "log that quotes money": ([PAID, insert("callback_log", amount=5)], [insert("callback_log", amount=5)], REVIEW),
    "row with the message id": ([PAID, insert("got", msg=IDS[0])], [insert("got", msg=IDS[1])], REVIEW),
    "money with the message id": (
        [PAID, insert("bill", msg=IDS[0], amount=5)],
        [insert("bill", msg=IDS[1], amount=5)],
        FAILED,
    ),
    "metric": ([CHARGE, key("metrics:orders", "0", "1")], [key("metrics:orders", "1", "2")], REVIEW),
    "unknown counter": ([CHARGE, update("stats", n=(0, 1))], [update("stats", n=(1, 2))], REVIEW),
    "counter as the only work": ([update("stats", n=(0, 1))], [update("stats", n=(1, 2))], FAILED),
    "outbox by another name": (
        [insert("events", payload='{"order": 1}'), send(order=1)],
        [insert("events", payload='{"order": 1}'), send(order=1)],
        REVIEW,
    ),
    "inbox": ([CHARGE, insert("inbox", order=1)], [insert("inbox", order=1)], REVIEW),
    "time in another format": ([send(sentAt=[2027, 1, 15, 8, 0])], [send(sentAt=[2027, 1, 15, 8, 3])], SURVIVED),
    "receipts": ([CHARGE, insert("receipts", order=1)], [insert("receipts", order=1)], REVIEW),
    "another table": ([CHARGE], [insert("skipped", order=1)], REVIEW),
    "stock in another table": ([ORDER], [key("stock:7", "4", "5")], REVIEW),
    "new counter": ([key("points:1", None, "5")], [key("points:1", "5", "10")], FAILED),
    "hash field": ([key("rank", {}, {"ann": "5"})], [key("rank", {"ann": "5"}, {"ann": "10"})], FAILED),
    "list": ([key("feed:1", None, ["a"])], [key("feed:1", ["a"], ["a", "a"])], FAILED),
    "JSON list": ([update("cart", items=("[]", "[7]"))], [update("cart", items=("[7]", "[7, 7]"))], FAILED),
    "generated key name": ([key(f"coupon:{uuid4()}", None, "a")], [key(f"coupon:{uuid4()}", None, "a")], FAILED),
    "same message": ([send(orderId=1)], [send(orderId=1)], SURVIVED),
    "message with new times": ([send(a=clock(0), b=NOW * 1000)], [send(a=clock(200), b=NOW * 1000 + 9)], SURVIVED),
    "message with a new event id": ([send(eventId="e1")], [send(eventId="e2")], REVIEW),
    "message with a new business id": ([send(paymentId="p1")], [send(paymentId="p2")], FAILED),
    "subscription extended twice": (
        [update("member", until=(clock(DAY), clock(32 * DAY)))],
        [update("member", until=(clock(32 * DAY), clock(60 * DAY)))],
        FAILED,
    ),
    "deadline set again": (
        [update("member", until=(clock(0), clock(DAY)))],
        [update("member", until=(clock(DAY), clock(DAY + 200)))],
        SURVIVED,
    ),
}


@pytest.mark.parametrize("case", COPIES)
def test_what_a_copy_changes_after_the_work(case: str) -> None:
    once, copy, outcome = COPIES[case]
    assert judge(SameId, once, copy).outcome is outcome


def replaced(number: int, column: str, old: object, new: object) -> Changes:
    """REPLACE INTO, with a generated key."""
    return [
        Change("account", (number,), {"pk": number, column: old}, None),
        Change("account", (number + 1,), None, {"pk": number + 1, column: new}),
    ]


@pytest.mark.parametrize(
    ("column", "values", "outcome"),
    [
        ("balance", (100, 90, 80), REVIEW),
        ("balance", (100, 90, 90), SURVIVED),
        ("status", ("new", "paid", "failed"), REVIEW),
        ("position", (7, 8, 9), REVIEW),
        ("cause", ("", *IDS), SURVIVED),
        ("expires", (clock(0), clock(DAY), clock(DAY + 200)), SURVIVED),
    ],
)
def test_a_copy_replaces_a_row_whose_key_does_not_matter(column: str, values: tuple, outcome: Outcome) -> None:
    once = replaced(1, column, *values[:2])
    copy = replaced(2, column, *values[1:])
    assert judge(SameId, once, copy).outcome is REVIEW
    assert judge(SameId, once, copy, roles=Roles(ignore=("account.pk",))).outcome is outcome


def test_the_second_key_of_a_table_is_no_doubled_number() -> None:
    first = Change("account", (1,), None, {"pk": 1, "code": "a"})
    assert judge(SameId, [first], replaced(1, "code", "a", "a")).outcome is REVIEW


def test_a_batch_may_end_with_other_states_but_not_with_another_amount() -> None:
    assert judge(MixedBatch, [DEDUP, PAID], [DEDUP, update("orders", status=("new", "sent"))]).outcome is SURVIVED
    assert judge(MixedBatch, [DEDUP, CHARGE], [DEDUP, update("account", balance=(100, 97))]).outcome is REVIEW


def test_a_table_may_be_filled_again_in_any_order() -> None:
    once = [insert("offer", price=price) for price in range(120)]
    deleted = [Change(each.table, each.key, each.after, None) for each in once]
    refilled = [insert("offer", price=price) for price in reversed(range(120))]
    assert judge(SameId, once, [*deleted, *refilled], roles=Roles(ignore=("offer.id",))).outcome is SURVIVED


STALE_COPIES = {
    "state goes back": ([PAID], [update("orders", status=("shipped", "paid"))], FAILED),
    "numbered state goes back": ([update("orders", state=(0, 1))], [update("orders", state=(2, 1))], FAILED),
    "charged again after a deposit": ([CHARGE], [update("account", balance=(125, 115))], FAILED),
    "deleted row comes back": ([ORDER], [ORDER], FAILED),
    "total is computed again": ([update("orders", total=(0, 30))], [update("orders", total=(30, 45))], REVIEW),
    "version": ([PAID, update("user", rev=(0, 1))], [update("user", rev=(2, 3))], REVIEW),
    "old value in a cache": ([PAID, SUCCESS], [key("result:1", "GONE", "SUCCESS", DAY)], REVIEW),
    "same message again": ([PAID, send(orderId=1)], [send(orderId=1)], SURVIVED),
    "message with the present state": ([PAID, send(state=1)], [send(state=2)], REVIEW),
    "nothing": ([PAID], [], SURVIVED),
}


@pytest.mark.parametrize(("once", "copy", "outcome"), STALE_COPIES.values(), ids=STALE_COPIES)
def test_what_a_copy_changes_after_later_steps(once: Changes, copy: Changes, outcome: Outcome) -> None:
    superseded = frozenset(change.row_id for change in once if not change.table.startswith("send:"))
    assert judge(partial(StaleCopy, superseded=superseded), once, copy).outcome is outcome


FAILURES = {
    "retried": ([DEDUP, CHARGE], [DEDUP, CHARGE], SURVIVED),
    "swallowed": ([CHARGE], [], FAILED),
    "dedup record before the work": ([DEDUP, CHARGE], [DEDUP], FAILED),
    "unfinished dedup record": ([insert("dedup", status="done"), CHARGE], [insert("dedup", status="running")], REVIEW),
    "copy dropped for a held lock": ([ORDER], [LOCK], FAILED),
    "stock returned twice": ([PAID, key("stock:7", "4", "5")], [PAID, key("stock:7", "4", "6")], FAILED),
    "stock named like an id": ([update("item", goods_number=(5, 4))], [update("item", goods_number=(5, 3))], FAILED),
    "stock not returned": ([PAID, key("stock:7", "4", "5", DAY)], [PAID], FAILED),
    "second write to one table": ([CHARGE, update("account", 3, balance=(0, 10))], [CHARGE], FAILED),
    "timeout message lost": ([ORDER, send(orderId=1)], [ORDER], FAILED),
    "message still in the outbox": ([ORDER, send(orderId=1)], [ORDER, insert("outbox", order=1)], REVIEW),
    "compensated": ([STOCK, ORDER, SUCCESS], APOLOGY, REVIEW),
    "reversed and booked again": (
        [insert("ledger", amount=-10)],
        [insert("ledger", amount=amount) for amount in (-10, 10, -10)],
        REVIEW,
    ),
    "parked": ([CHARGE], [insert("parked", order=1)], REVIEW),
    "left for a repair job": ([PAID, CHARGE], [update("orders", status=("new", "paying"))], REVIEW),
    "a log hides no loss": ([insert("log", n=1), CHARGE], [insert("log", n=1), insert("log", n=1)], FAILED),
    "works without its dedup record": ([key("MSGDEDUP:app:1", None, "CONSUMED", DAY), CHARGE], [CHARGE], REVIEW),
    "cache not emptied": ([CHARGE, key("user:2", "x", None, DAY)], [CHARGE], REVIEW),
    "cache not updated": ([CHARGE, key("balance:2", "100", "90", DAY)], [CHARGE], REVIEW),
    "named cache": ([CHARGE, key("cache:balance:2", "100", "90", DAY)], [CHARGE], REVIEW),
    "dedup record that says failed": (
        [insert("dedup", status="done"), CHARGE],
        [insert("dedup", status="failed")],
        REVIEW,
    ),
    "soft delete lost": ([update("cart", deleted_at=(None, clock(0)))], [], FAILED),
}


@pytest.mark.parametrize("case", FAILURES)
def test_what_is_left_after_a_failure(case: str) -> None:
    once, left, outcome = FAILURES[case]
    assert judge(FailedWrite, once, left).outcome is outcome


def test_a_loss_shows_the_dedup_record_that_caused_it() -> None:
    mark = key("done:1", None, "1")
    result = judge(Crash, [mark, CHARGE], [mark])
    assert result.data[0] == DataRow("account[2].balance", "100", "90", "100")
    assert result.evidence == ["left behind: redis:done:{id}"]


def test_a_half_finished_row_is_named_with_advice() -> None:
    result = judge(FailedWrite, [insert("orders", status=2)], [insert("orders", status=1)])
    assert result.text.startswith("leaves a different result in orders.status if")
    assert "one transaction" in result.advice


def test_a_missing_message_has_its_own_fix_whatever_else_differs() -> None:
    once = [ORDER, SUCCESS, send(orderId=1)]
    unsent = judge(FailedWrite, once, [ORDER, APOLOGY[0]])
    assert unsent.text.startswith("does not send its message")
    assert unsent.advice != judge(FailedWrite, once, []).advice


def test_one_transaction_is_not_advised_for_sql_and_redis() -> None:
    assert "both SQL and Redis" in judge(Crash, [PAID, key("stock:7", "4", "5")], [PAID]).advice
    assert "Redis" not in judge(Crash, [PAID, CHARGE], [PAID]).advice


def test_work_is_neither_lost_nor_done_while_the_handler_asks_for_a_retry() -> None:
    assert judge(Crash, [CHARGE], [LOCK], is_unfinished=True).outcome is REVIEW
    assert judge(Crash, [DEDUP, CHARGE], [DEDUP], is_unfinished=True).outcome is REVIEW


def test_a_copy_that_always_fails_is_a_note() -> None:
    result = judge(SameId, [ORDER], [], is_unfinished=True)
    assert result.outcome is SURVIVED
    assert "dead letter" in result.notes[0]


def test_what_a_crash_leaves_is_no_compensation() -> None:
    once, left, _ = FAILURES["unfinished dedup record"]
    assert judge(Crash, once, left).outcome is FAILED
    assert judge(Crash, [CHARGE], [insert("daiban", neirong='{"order": 1}')]).outcome is REVIEW


def test_a_dedup_record_that_expires_soon_is_for_review() -> None:
    mark = key("done:1", None, "1", 60)
    result = judge(LateCopy, [mark, CHARGE], [mark, update("account", balance=(90, 80))])
    assert result.outcome is REVIEW
    assert result.evidence[-1] == "redis:done:{id} expires after 60 s"


def test_only_what_both_runs_show_counts() -> None:
    assert judge(Race, [CHARGE], [TWO_CHARGES], [CHARGE]).outcome is SURVIVED
    assert judge(FailedWrite, [CHARGE], [insert("scheduled", n=1)], []).outcome is FAILED


@pytest.mark.parametrize("zone_h", [0, 8, 5.75, -11])
def test_times_are_compared_in_any_zone(zone_h: float) -> None:
    def invoice(after_s: int, due_s: int = DAY) -> Change:
        return insert("invoice", due=clock(zone_h * 3600 + after_s + due_s))

    touched = update("account", updated=(clock(zone_h * 3600), clock(zone_h * 3600 + 100)))
    again = [invoice(100), touched]
    result = judge(Race, [invoice(0)], [invoice(200)], again=again)
    assert result.outcome is SURVIVED
    assert result.ignored == {"account.updated": "times", "invoice.id": "generated values"}
    assert judge(Race, [invoice(0)], [invoice(200, DAY + 1800)], again=again).outcome is REVIEW


def test_generated_values_are_masked_but_their_rows_are_counted() -> None:
    first, second, third, fourth = (insert("ticket", secret=word) for word in ("ab", "cd", "ef", "gh"))
    assert judge(Race, [first], [third], again=[second]).outcome is SURVIVED
    assert judge(Race, [first], [third, fourth], again=[second]).outcome is FAILED


def test_the_rows_of_a_bulk_write_are_counted_in_any_order() -> None:
    rows = [insert("coupon", user_id=number) for number in range(300)]
    assert judge(Race, rows, rows[::-1]).outcome is SURVIVED
    assert judge(Race, rows, rows[1:]).outcome is FAILED


def test_a_table_needs_no_primary_key() -> None:
    def charged(balance: int) -> Changes:
        return [Change("a", ("x", 0), {"balance": 100}, None), Change("a", ("y", 0), None, {"balance": balance})]

    assert judge(Race, charged(90), charged(80)).outcome is FAILED


@pytest.mark.parametrize("pattern", ["account", "account.balance", "*.bal*"])
def test_the_user_can_ignore_work(pattern: str) -> None:
    result = judge(Race, [PAID, CHARGE], [PAID, TWO_CHARGES], roles=Roles(ignore=(pattern,)))
    assert result.outcome is SURVIVED
    assert list(result.ignored.values()) == ["as declared"]


def test_runs_must_agree_in_their_work_but_not_in_fleeting_keys() -> None:
    assert not BaselineEffect([effect([CHARGE]), effect([])], Roles()).is_repeatable
    assert BaselineEffect([effect([CHARGE, key("a", None, "1", 2)]), effect([CHARGE])], Roles()).is_repeatable


def test_a_value_that_is_nested_too_deeply_is_plain_text() -> None:
    once = [CHARGE, update("notes", text=("", "[" * 3000))]
    assert judge(Race, once, once).outcome is SURVIVED


CASES = {name: (SameId, *case) for name, case in COPIES.items()}
CASES |= {name: (FailedWrite, *case) for name, case in FAILURES.items()}


def renamed(changes: Changes, prefix: str) -> Changes:
    """Give each table, column and Redis key a new name, with the prefix as its only word."""

    def name(old: str) -> str:
        return prefix + old.translate(str.maketrans("aeiou", "qxzjv"))

    def row(old: Any) -> Any:
        if isinstance(old, RedisRow):
            new = deepcopy(old)
            new["key"] = redis_key(old["key"])
            return new
        return old and {name(column): value for column, value in old.items()}

    def redis_key(old: str) -> str:
        first, colon, rest = old.partition(":")
        return name(first) + colon + rest

    def change(old: Change) -> Change:
        if old.table == "redis":
            return Change("redis", (redis_key(str(old.key[0])),), row(old.before), row(old.after))
        return Change(name(old.table), old.key, row(old.before), row(old.after))

    return [each if each.table.startswith("send:") else change(each) for each in changes]


@pytest.mark.parametrize("case", CASES)
def test_a_name_can_only_turn_a_failure_into_a_question(case: str) -> None:
    kind, once, run, outcome = CASES[case]
    prefixes = ("", "audit_log_", "cache_", "outbox_", "balance_")
    nameless, *named = (judge(kind, renamed(once, each), renamed(run, each)).outcome for each in prefixes)
    assert {outcome, *named} <= ({FAILED, REVIEW} if nameless is FAILED else {nameless})


def test_the_answers_settle_their_questions() -> None:
    answered = set()
    for name, (kind, once, run, _) in CASES.items():
        answers = tomllib.loads("\n".join(toml_answers([judge(kind, once, run)], AuditPlan())))
        if answers:
            assert judge(kind, once, run, roles=Roles(**answers)).outcome is SURVIVED, name
            answered |= answers.keys()
    assert answered == {"ignore", "cache", "outbox"}


def test_the_answers_keep_what_is_declared_and_leave_out_failures() -> None:
    question = replace(judge(SameId, *COPIES["log"][:2]), repair_time_s=120)
    failure = judge(SameId, *COPIES["goods.number"][:2])
    lines = toml_answers([question, failure], AuditPlan(ignore=("日志",)))
    assert lines == ['ignore = ["audit_log", "日志"]', 'repair-time = "120s"']


@pytest.mark.parametrize("table", ["goods", "audit_log"])
@pytest.mark.parametrize("step", [-1, 30])
def test_nothing_proposes_to_ignore_a_doubled_amount(table: str, step: int) -> None:
    first, second = (update(table, number=(start, start + step)) for start in (50, 50 + step))
    result = judge(SameId, [PAID, first], [second])
    assert (result.outcome, result.hint, toml_answers([result], AuditPlan())) == (FAILED, "", [])


def test_a_doubled_row_may_be_a_log() -> None:
    assert judge(SameId, *COPIES["ledger outside the check"][:2]).hint.endswith('ignore = ["liushui"]')


def test_a_question_begins_with_the_mistake_and_its_fix() -> None:
    result = judge(SameId, [ORDER, update("users", cur_count=(0, 1))], [update("users", cur_count=(1, 2))])
    assert result.text.startswith("changes users.cur_count twice")
    assert result.advice.startswith("Make all writes")
    assert "quota" in result.hint


@pytest.mark.parametrize("roles", [Roles(outbox=("*",)), Roles(cache=("*",))])
def test_no_outbox_or_cache_excuses_a_missing_message(roles: Roles) -> None:
    assert judge(FailedWrite, *FAILURES["message still in the outbox"][:2], roles=roles).is_finding


def test_a_random_amount_must_still_move_once() -> None:
    doubled = judge(SameId, [CHARGE], [update("account", balance=(90, 70))], again=[TWO_CHARGES])
    assert doubled.is_finding
    assert not doubled.declarations
    assert judge(FailedWrite, [CHARGE], [], again=[TWO_CHARGES]).outcome is FAILED


def test_a_finding_shows_null_and_hides_card_numbers_and_mail_addresses() -> None:
    card = update("card", 6222021234567890123, balance=(100, 90))
    visits = key("visits:ann@example.com", "5", "7")
    shown = str(judge(FailedWrite, [card, visits, update("request", seat=("Ann Lee", None))], []).data)
    assert "expected='NULL'" in shown
    assert not re.search("622202|ann|example", shown)


@pytest.mark.parametrize(
    ("values", "others", "is_exhausted"),
    [((5, 2), [ORDER], True), ((6, 3), [], False), ((1, 0), [], True), ((1, 0), [ORDER], False)],
)
def test_an_amount_may_be_too_low_to_fall_twice(values: tuple, others: Changes, is_exhausted: bool) -> None:
    baseline = BaselineEffect([effect([update("sku", stock=values), *others])], Roles())
    assert any(exhausted_amounts(baseline)) == is_exhausted


@pytest.mark.parametrize(
    "secret", ["CANARY-session", "eyJhbGciOi.eyJzdWIiOi", "6222021234567890123456", "Ann Lee 1 Main St"]
)
def test_evidence_has_no_free_text_and_no_new_values(secret: str) -> None:
    changes = [
        insert("a", text=secret, pin=4711),
        update("b", text=("old", secret), word=(None, "hunter"), pin=(None, 4711)),
        Change("c", (secret,), {"id": secret, "n": 1}, {"id": secret, "n": 2}),
        key("session:4711abc", None, secret),
        send(text=secret),
    ]
    for change in changes:
        results = [judge(FailedWrite, [change], []), judge(FailedWrite, [change, CHARGE], [change])]
        assert all(result.data for result in results)
        assert not [text for text in (secret, "4711", "hunter") if text in str(results)]


def test_a_declaration_covers_only_its_own_data() -> None:
    roles = Roles(cache=("redis:user:{id}", "redis:{id}"), ignore=("audit",))
    assert judge(FailedWrite, [PAID, key("user:7", None, "a", DAY)], [PAID], roles=roles).outcome is SURVIVED
    for work in (key("user:7:balance", "9", "5"), insert("audit.fees", amount=5)):
        assert judge(FailedWrite, [PAID, work], [PAID], roles=roles).is_finding


@pytest.mark.parametrize(("lifetime_s", "outcome"), [(0, REVIEW), (DAY, SURVIVED)])
def test_a_cache_must_not_stay_stale_for_ever(lifetime_s: int, outcome: Outcome) -> None:
    once = [CHARGE, key("user:2", "x", None, lifetime_s)]
    assert judge(FailedWrite, once, [CHARGE], roles=Roles(cache=("redis:user:*",))).outcome is outcome


def test_a_duplicate_must_not_overwrite_a_generated_value() -> None:
    once, again, duplicate = ([update("orders", waybill=each)] for each in ((None, "S1"), (None, "S2"), ("S1", "S3")))
    assert judge(SameId, once, duplicate, again=again).is_finding


def test_the_same_charge_to_another_account_is_not_the_work() -> None:
    assert judge(FailedWrite, [CHARGE], [update("account", 3, balance=(50, 40))]).is_finding

"""Mutants of a good run of each workload: what breaks a promise, what lacks evidence, and what is only counted."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from model_runs import REPLICAS, SECOND, TOPIC, Run, faults, plain_run, send
from verdict_helpers import ENOUGH

from rmqkit.drills.checks import Verdict, judge
from rmqkit.drills.checks.workload_rules import WORKLOAD_RULES
from rmqkit.history import (
    Cause,
    History,
    Outcome,
    ReadRecord,
    ReceiveRecord,
    SendRecord,
    WorkloadRecord,
    load_history,
    save_history,
)

ACKED, REFUSED, UNKNOWN = Outcome
END_S, OVERDUE_S = 100, 60
DEAD = "%DLQ%g"


def sent(key: str, at_s: float, outcome: Outcome = ACKED, **fields: Any) -> SendRecord:
    return replace(send(key, outcome, at_s=at_s), **fields)


def stored(key: str, *offsets: int, topic: str = TOPIC) -> list[ReadRecord]:
    return [ReadRecord(replica, key, topic, 1, offset) for replica in REPLICAS for offset in offsets]


def received(key: str, at_s: float, member: int = 0, **fields: Any) -> ReceiveRecord:
    return ReceiveRecord(f"g/{member}", key, TOPIC, -1, -1, int(at_s * SECOND), **fields)


def good_run(workload: str, **fields: Any) -> Run:
    """Ten messages around a fault, each received 1.5 s after its acknowledgement."""
    run = plain_run()
    sends = [replace(item, **fields) for item in run.sends[:10]]
    receives = [received(item.message_id, item.end_ns / SECOND + 1.5) for item in sends]
    record = WorkloadRecord(workload, TOPIC, OVERDUE_S * SECOND, max_retries=1)
    return replace(run, sends=sends, receives=receives, workloads=(record,))


def history_of(run: Run, *, drained: bool = True) -> History:
    history = run.history()
    history.add_consumer_end("g", drained=drained, topics=[TOPIC], at_ns=END_S * SECOND)
    return history


def kinds_of(verdict: Verdict) -> set[str]:
    return {f"!{item.kind}" for item in verdict.violations} | {f"?{item.kind}" for item in verdict.doubts}


def overtaken(outcome: Outcome, key: str) -> Run:
    sends = sent("x", 20, outcome, sharding_key="k"), sent("y", 21, sharding_key=key)
    return ORDERED.plus(*sends, *stored("x", 1), *stored("y", 0), received("y", 21.1), received("x", 21.2))


def withheld(at_s: float) -> Run:
    return TRANSACTION.plus(sent("x", at_s, transaction="half"), sent("x", at_s, REFUSED, transaction="commit"))


def beside_plain(*at_s: float) -> Run:
    """The workload batch has one message at each time."""
    run = replace(PLAIN, workloads=(*PLAIN.workloads, WorkloadRecord("batch", "B")))
    for offset, at in enumerate(at_s):
        run = run.plus(sent(f"x{offset}", at, topic="B"), *stored(f"x{offset}", offset, topic="B"))
    return run


PLAIN, ORDERED = good_run("plain"), good_run("ordered", sharding_key="k")
DELAYED, TIMER = good_run("delayed", delay_ms=1000), good_run("timer", delay_ms=1000)
UNCHECKED = good_run("transaction", transaction="commit")
TRANSACTION = UNCHECKED.with_send("a0", cause=Cause.CHECK_BACK)
HALF = TRANSACTION.plus(sent("x", 20, transaction="half"))
ANSWERED = withheld(20).plus(sent("x", 30, UNKNOWN, transaction="commit", cause=Cause.CHECK_BACK))
FAILING = good_run("retry").plus(sent("d", 20), *stored("d", 0), received("d", 20, failed=True))
EXHAUSTED = FAILING.plus(received("d", 30, retries=1, failed=True))
RETRY = EXHAUSTED.plus(*stored("d", 0, topic=DEAD))
BEYOND_LIMIT = RETRY.plus(received("d", 35, retries=2, failed=True))
FAILED_ONCE = RETRY.plus(sent("x", 20), *stored("x", 1), received("x", 20, failed=True))
UNACKNOWLEDGED = good_run("pop").plus(sent("x", 20), *stored("x", 0), received("x", 20, failed=True))
X = *stored("x", 0), received("x", 31)
COPIES = stored("a1", 0, 1)
SKEW = [replace(event, kind="clock-skew") for event in faults()]
THREE = {"duplicated": 1, "max_copies": 3}

MUTANTS: dict[str, tuple[Run, str, dict[str, int]]] = {
    "plain": (PLAIN, "", {"acknowledged": 10, "max_copies": 1}),
    "plain copies": (PLAIN.plus(*COPIES), "!duplicated", THREE),
    "plain lost": (PLAIN.plus(sent("x", 20)), "!acknowledged-lost !consumer-lost", {"lost": 1}),
    "two workloads": (beside_plain(1, 30), "", {}),
    "one is silent": (beside_plain(), "?workload-untested", {}),
    "one begins late": (beside_plain(30), "?workload-untested", {}),
    "one never recovers": (beside_plain(1), "?workload-untested", {}),
    "overtaken": (overtaken(ACKED, "k"), "!out-of-order", {"reordered": 1}),
    "an unknown outcome has no order": (overtaken(UNKNOWN, "k"), "", {}),
    "two keys have no order": (overtaken(ACKED, "other"), "", {}),
    "a rebalance goes back": (ORDERED.plus(received("a1", 40, member=1)), "", {"redelivered": 1}),
    "no keys": (good_run("ordered"), "?workload-untested", {}),
    "delayed copies": (DELAYED.plus(*COPIES), "", THREE),
    "timer copies": (TIMER.plus(*COPIES), "", THREE),
    "early": (TIMER.with_send("a1", delay_ms=2000), "!delayed-early", {"early": 1}),
    "late": (DELAYED.plus(sent("x", 20, delay_ms=5000), *X), "", {"late": 1, "max_late_ms": 6000}),
    "delayed lost": (DELAYED.plus(sent("x", 20, delay_ms=1), *stored("x", 0)), "!delayed-lost", {"lost": 1}),
    "a clock delays": (replace(TIMER, faults=SKEW).plus(sent("x", 20, delay_ms=1)), "?delayed-pending", {}),
    "a clock delays a check": (replace(withheld(20), faults=SKEW), "?transaction-pending", {}),
    "a clock delays a retry": (replace(FAILED_ONCE, faults=SKEW), "?retry-pending", {}),
    "committed copies": (TRANSACTION.plus(*COPIES), "", THREE),
    "no check at all": (UNCHECKED, "?workload-untested", {}),
    "committed when asked": (ANSWERED.plus(*X), "", {"acknowledged": 11, "checked_back": 2}),
    "committed but not received": (ANSWERED.plus(*stored("x", 0)), "!consumer-lost", {"lost": 1}),
    "answer ignored": (ANSWERED, "!transaction-unresolved", {"lost": 1}),
    "commit never asked for": (withheld(20), "!transaction-unresolved", {"lost": 1}),
    "commit not asked for yet": (withheld(50), "?transaction-pending", {}),
    "rollback never asked for": (HALF, "?transaction-pending", {}),
    "rolled back": (HALF.plus(sent("x", 21, UNKNOWN, transaction="rollback")), "", {}),
    "before its commit": (ANSWERED.plus(*stored("x", 0), received("x", 25)), "!uncommitted-delivered", {"early": 1}),
    "visible while undecided": (withheld(20).plus(*stored("x", 0)), "!uncommitted-delivered", {"early": 1}),
    "after a rollback": (HALF.plus(sent("x", 21, transaction="rollback"), *X), "!phantom", {}),
    "after a one-way rollback": (
        HALF.plus(sent("x", 21, UNKNOWN, transaction="rollback"), *X),
        "!uncommitted-delivered",
        {"early": 1},
    ),
    "retried": (FAILED_ONCE.plus(received("x", 30, retries=1)), "", {"dead_letters": 1}),
    "retried twice": (FAILED_ONCE.plus(*[received("x", 30, retries=1)] * 2), "", {"redelivered": 1}),
    "dead twice": (RETRY.plus(*stored("d", 1, topic=DEAD)), "", {"duplicated": 1, "max_copies": 2}),
    "dead on one replica": (EXHAUSTED.plus(stored("d", 0, topic=DEAD)[0]), "!divergent", {"lost": 1}),
    "dead twice on one replica": (RETRY.plus(stored("d", 1, topic=DEAD)[0]), "!divergent", {"duplicated": 1}),
    "retried too often": (BEYOND_LIMIT, "!retry-beyond-limit", {}),
    "never retried": (FAILED_ONCE, "!retry-lost", {"lost": 1}),
    "not retried yet": (FAILED_ONCE.plus(received("x", 50, retries=1, failed=True)), "?retry-pending", {}),
    "no dead letter": (EXHAUSTED, "!retry-lost ?workload-untested", {"lost": 1}),
    "popped again": (UNACKNOWLEDGED.plus(received("x", 30, retries=1)), "", {}),
    "never popped again": (UNACKNOWLEDGED, "!retry-lost", {"lost": 1}),
    "every pop acknowledged": (good_run("pop"), "?workload-untested", {}),
    "hidden retries": (good_run("plain", attempts=3).plus(*COPIES), "", THREE),
    "more than the hidden retries": (good_run("plain", attempts=2).plus(*COPIES), "!duplicated", THREE),
    "dead too soon": (FAILING.plus(*stored("d", 0, topic=DEAD)), "!dead-letter-early", {"early": 1}),
    "dead although handled": (RETRY.plus(*stored("a1", 1, topic=DEAD)), "!dead-letter-early", {"early": 1}),
}
"""Each run with its violations (!), its doubts (?), and the counts of its first workload."""


@pytest.mark.parametrize(("run", "kinds", "counts"), MUTANTS.values(), ids=MUTANTS)
def test_a_mutant_gets_its_findings_and_counts(run: Run, kinds: str, counts: dict[str, int]) -> None:
    verdict = judge(history_of(run), ENOUGH)
    assert kinds_of(verdict) == set(kinds.split()), str(verdict)
    expected = dict.fromkeys(("lost", "reordered", "early", "duplicated", "redelivered", "late"), 0) | counts
    assert {name: verdict.workloads[run.workloads[0].workload][name] for name in expected} == expected


def test_every_rule_has_a_mutant() -> None:
    found = {kind[1:] for _, kinds, _ in MUTANTS.values() for kind in kinds.split()}
    assert {rule.kind for rule in WORKLOAD_RULES} - found == {
        "intervals-shortened",
        "driver",
        "retries-used-up",
        "extra-retries",
    }


@pytest.mark.parametrize(("run", "doubt"), [(FAILED_ONCE, "?retry-pending"), (ANSWERED, "?transaction-pending")])
def test_a_stuck_consumer_proves_no_loss(run: Run, doubt: str) -> None:
    assert kinds_of(judge(history_of(run, drained=False), ENOUGH)) == {doubt, "?group-not-drained"}


def test_a_saved_history_has_the_counts_and_the_shortened_intervals(tmp_path: Path) -> None:
    run = replace(DELAYED.plus(*COPIES), workloads=(WorkloadRecord("delayed", TOPIC, shortened="key=1"),))
    save_history(history_of(run), tmp_path / "history")
    assert judge(load_history(tmp_path / "history"), ENOUGH).workload_lines == [
        "workload delayed: 10 acknowledged, 0 lost, 1 stored more than once (up to 3 copies)",
        "shorter intervals than RocketMQ's defaults: key=1",
    ]


@pytest.mark.parametrize(
    ("run", "kind"), [(MUTANTS["dead too soon"][0], "retries-used-up"), (BEYOND_LIMIT, "extra-retries")]
)
def test_an_official_client_is_named_and_may_count_retries_differently(run: Run, kind: str) -> None:
    verdict = judge(history_of(replace(run, workloads=(replace(run.workloads[0], client="java, 4.9.8"),))), ENOUGH)
    assert not kinds_of(verdict)
    assert kind in {note.kind for note in verdict.notes}
    assert verdict.workload_lines[-1] == "driver: java, 4.9.8"

"""Dropping old events bounds the memory, and neither invents nor loses a finding."""

from __future__ import annotations

import gc
import sys
from typing import Any

import pytest

from rmqkit.drills.checks import Role, VerdictStatus
from rmqkit.history import ClientEvent, EventKind, TransactionEnd
from rmqkit.services.api.window import KEPT_FINDINGS, KEPT_FLOWS, Window

SIZE = 50


def event(kind: str, *, at_s: int = 0, **fields: Any) -> ClientEvent:
    return ClientEvent(at_s * 10**9, EventKind(kind), **({"client_group": "billing", "topic": "orders"} | fields))


def add_messages(window: Window, count: int) -> None:
    for number in range(window.added, window.added + count):
        for kind in ("send", "deliver"):
            window.add(event(kind, topic="other", message_id=f"id-{number}", offset=number, checksum=number))
        window.add(event("commit", topic="other", offset=number + 1))


def window_after(dropped: list[ClientEvent], later: list[ClientEvent]) -> Window:
    window = Window(SIZE)
    for each in dropped:
        window.add(each)
    add_messages(window, SIZE)
    window.trim()
    for each in later:
        window.add(each)
    return window


def transaction(message_id: str, *decisions: str, code: int = 0) -> list[ClientEvent]:
    """Return a half message, the end of its local transaction, and the answers to check-backs."""
    ends = [
        event("end-transaction", message_id=message_id, decision=TransactionEnd(decision), answers_check=number > 0)
        for number, decision in enumerate(decisions)
    ]
    return [event("send", message_id=message_id, is_half=True, code=code), *ends]


def test_memory_does_not_grow_with_the_messages() -> None:
    window = window_after([], [])
    add_messages(window, 3000)
    window.trim()  # warm up, so that imports do not count as growth
    gc.collect()
    before = sys.getallocatedblocks()
    for _ in range(2):
        add_messages(window, 3000)
        window.trim()
    gc.collect()
    assert sys.getallocatedblocks() - before < 5000
    assert window.dropped.events == window.added - SIZE


def test_only_the_counts_of_idle_groups_are_dropped() -> None:
    window = Window()
    for number in range(KEPT_FLOWS + 5):
        window.add(event("deliver"))
        window.add(event("send", client_group=f"sender-{number}"))
    assert len(window.totals) == KEPT_FLOWS
    assert window.dropped.flows == 6
    assert window.totals[Role.HANDLER, "billing", "orders"].messages == KEPT_FLOWS + 5


@pytest.mark.parametrize(
    ("dropped", "later"),
    [
        pytest.param([event("route")], [event("route", code=17)], id="a topic whose broker is down"),
        pytest.param(
            [event("subscribe"), event("commit", offset=9), event("commit", offset=2)],
            [event("deliver", offset=3), event("route", at_s=60)],
            id="a committed message that comes again",
        ),
        pytest.param(transaction("a", "commit"), transaction("b", "rollback", "commit"), id="a repeated request"),
        pytest.param(transaction("a"), transaction("a", "commit", "rollback"), id="a half message that is sent again"),
    ],
)
def test_dropping_invents_no_finding_and_no_pass(dropped: list[ClientEvent], later: list[ClientEvent]) -> None:
    verdict = window_after(dropped, later).verdict()
    assert verdict.status is VerdictStatus.INCONCLUSIVE
    assert [doubt.kind for doubt in verdict.doubts] == ["events-dropped"]
    was_open = ["transaction-open"] if dropped[-1].is_half else []
    assert [note.kind for note in verdict.notes] == was_open


def test_findings_outlast_their_events_and_count_once() -> None:
    window = window_after([event("dead-letter"), *transaction("a", "rollback", "commit")], [event("dead-letter")])
    add_messages(window, SIZE)
    window.add(event("send", code=2))
    window.trim()
    window.add(event("send"))  # the retry of a send that had failed when the window was cut
    verdict = window.verdict()
    assert [violation.kind for violation in verdict.violations] == ["rollback-committed"]
    assert [(note.kind, note.count) for note in verdict.notes] == [("dead-letter", 2)]


def test_many_findings_of_one_rule_are_dropped_but_hide_no_other() -> None:
    letters = [event("dead-letter", client_group=f"group-{number}") for number in range(KEPT_FINDINGS + 3)]
    window = window_after(letters, transaction("a", "rollback", "commit"))
    add_messages(window, SIZE)
    verdict = window.verdict()
    assert len(verdict.notes) == KEPT_FINDINGS
    assert "3 findings" in window.dropped.text
    assert [violation.kind for violation in verdict.violations] == ["rollback-committed"]


def test_huge_names_are_cut() -> None:
    window = Window()
    window.add(event("send", client_group="g" * 100_000, topic="t" * 100_000))
    assert len(str(window.events())) < 2000


def test_a_new_member_is_compared_with_one_that_joined_long_ago() -> None:
    old = event("subscribe", connection=1, client="a", subscription="orders (*)")
    new = event("subscribe", connection=2, client="b", subscription="refunds (*)")
    assert [each.kind for each in window_after([old], [new]).verdict().violations] == ["different-subscriptions"]

"""Rules about the messages that consumer groups received."""

from __future__ import annotations

from dataclasses import replace

import pytest
from model_runs import TOPIC, Run, deliveries_of, plain_run
from verdict_helpers import ENOUGH, INCONCLUSIVE, PASSED, kinds

from rmqkit.drills.checks import judge
from rmqkit.history import History, ReceiveRecord


def received(
    run: Run, *deliveries: ReceiveRecord, drained: bool | None = True, topics: tuple[str, ...] = ()
) -> History:
    """Return the run with the deliveries to group ``g``. With ``drained=None``, its end is not recorded."""
    history = run.history()
    for delivery in deliveries:
        history.add_receive(delivery)
    if drained is not None:
        history.add_consumer_end("g", drained=drained, topics=topics, reason="" if drained else "it was stopped")
    return history


def test_a_group_that_received_everything_passes() -> None:
    run = plain_run()
    result = judge(received(run, *deliveries_of(run)), replace(ENOUGH, min_consumers=1, ordered=True))
    assert result.status is PASSED, result
    assert (result.counts["consumers"], result.counts["received"]) == (1, 10)


def test_members_of_a_group_share_the_messages() -> None:
    run = plain_run()
    both = [replace(item, consumer=f"g/{number % 2}") for number, item in enumerate(deliveries_of(run))]
    assert judge(received(run, *both), ENOUGH).status is PASSED


@pytest.mark.parametrize(
    ("drained", "text"),
    [(False, "g was not drained: it was stopped"), (None, "it is unknown whether g was drained")],
)
def test_a_group_that_was_not_drained_proves_nothing(drained: bool | None, text: str) -> None:
    run = plain_run()
    result = judge(received(run, *deliveries_of(run)[:3], drained=drained), ENOUGH)
    assert result.status is INCONCLUSIVE
    assert [(doubt.kind, doubt.text) for doubt in result.doubts] == [("group-not-drained", text)]


def test_only_messages_of_consumed_topics_can_be_lost() -> None:
    assert judge(received(plain_run(), topics=("Other",)), ENOUGH).status is PASSED
    assert kinds(judge(received(plain_run(), topics=("Other", TOPIC)), ENOUGH)) == {"consumer-lost"}


def test_queues_of_different_broker_groups_have_no_common_order() -> None:
    """Both have a queue 0, and one of them had a thousand messages before."""
    run = plain_run()
    other = replace(run.sends[0], message_id="x", address="b:1", offset=1000)
    deliveries = deliveries_of(run)
    deliveries.insert(3, replace(deliveries[2], message_id="x", offset=1000))
    history = received(replace(run, sends=[*run.sends, other]), *deliveries)
    assert kinds(judge(history, replace(ENOUGH, ordered=True))) >= {"out-of-order"}
    history.add_peer(run.sends[0].address, "one")
    history.add_peer("b:1", "two")
    assert kinds(judge(history, replace(ENOUGH, ordered=True))) == set()

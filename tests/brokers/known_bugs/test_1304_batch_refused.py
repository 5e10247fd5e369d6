"""rocketmq #690, #1304, #2139: every batch is rejected. Affects 4.5.0 to 4.7.x; 4.8.0 added batches (PR #2406).

DLedgerCommitLog.putMessages returns MESSAGE_ILLEGAL (13) for every batch, regardless of its content. A service that
sends batches therefore always fails, while the same leader accepts single messages from another service.

Seen on 4.5.1:
    in-batches/0: 120 messages 13 MESSAGE_ILLEGAL
    singly/0: 40 messages acknowledged
The verdict:
    outage: nothing acknowledged to client in-batches/0 for up to 5.83 s; 5 s are allowed
"""

from __future__ import annotations

import secrets
import time
from collections import Counter
from collections.abc import Sequence

import pytest
from by_verdict import finding_from, judge_topic
from known_bug import BugFinding, Check, red_and_green

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import SendOutcome
from rmqkit.client.producer import QueueTarget, send_batch_to, send_to
from rmqkit.client.records import send_record
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.history import History
from rmqkit.waiting import Deadline, Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

MAX_OUTAGE_S = 5.0
SINGLY, IN_BATCHES = "singly", "in-batches"


def send_both_ways(cluster: Cluster, target: QueueTarget, topic: str, history: History) -> None:
    """Alternate between one message and a batch of three, for longer than the allowed outage."""
    end = Deadline.after(MAX_OUTAGE_S + 1)

    def record(service: str, messages: Sequence[OutgoingMessage], outcomes: Sequence[SendOutcome], since: int) -> None:
        for message, outcome in zip(messages, outcomes, strict=True):
            history.add_send(send_record(outcome, message.topic, since, time.monotonic_ns(), f"{service}/0"))

    def both() -> bool | Pending:
        one, *three = (OutgoingMessage(topic, b"Test") for _ in range(4))
        since = time.monotonic_ns()
        record(SINGLY, [one], [send_to(cluster.pool, target, one, timeout_s=3)], since)
        since = time.monotonic_ns()
        record(
            IN_BATCHES,
            three,
            send_batch_to(cluster.pool, target, three, producer_group="known_bugs", timeout_s=3),
            since,
        )
        return end.passed or Pending(f"{history.send_count} messages sent")

    wait_until(both, label="both have sent for long enough", timeout_s=60, interval_s=0.05)


def send_batches(cluster: Cluster) -> BugFinding:
    topic, history = f"batch-{secrets.token_hex(4)}", History()
    create_topic(cluster, topic, queues=1, wait=False)
    leader = cluster.leader()
    assert leader.address is not None
    target = QueueTarget.of(leader.address, topic=topic, queue_id=0, producer_group="known_bugs")
    send_both_ways(cluster, target, topic, history)
    counts = Counter((send.sender, send.reason or "acknowledged") for send in history.sends())
    refusals = [what for _, what in counts if what != "acknowledged"]
    assert all(what.startswith("13 MESSAGE_ILLEGAL") for what in refusals), f"not for being a batch: {refusals}"
    return finding_from(
        "batch-refused",
        history,
        judge_topic(cluster, topic, history, Thresholds(fault_required=False, max_outage_s=MAX_OUTAGE_S), on=[leader]),
        "outage",
        *(f"{sender}: {count} messages {what}" for (sender, what), count in sorted(counts.items())),
    )


@red_and_green("4.5.1", "4.9.8")
def test_every_batch_is_rejected(check: Check) -> None:
    check(send_batches)

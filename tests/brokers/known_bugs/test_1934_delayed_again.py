"""rocketmq #1934, #2357: a new leader repeats every delayed message since its own start. 4.5.x to 4.8.0.

Followers copy the delivery progress of delayed messages into a file (SlaveSynchronize.syncDelayOffset). But a new
leader continues from the progress that it loaded at startup, so it delivers all of them again. Since 4.9.0 (#2518),
it repeats only those that became due after its last copy. The test waits for that copy.

Seen on 4.5.1:
    verdict: FAILED
    duplicated: n0 has more copies of 20 messages than the client sent
"""

from __future__ import annotations

import secrets
import time
from dataclasses import replace

import pytest
from by_verdict import finding_from, judge_topic
from held_back import wait_copied_by_followers
from known_bug import BugFinding, Check, red_and_green

from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.producer import Producer
from rmqkit.client.pull import read_topic_from
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.faults import kill_leader
from rmqkit.history import History, Outcome, SendRecord
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

MESSAGES = 20
LEVEL = 1  # one second


def send_delayed(cluster: Cluster, topic: str, history: History) -> set[str]:
    """Send delayed messages, wait until each is delivered to its topic, and return their ids."""
    producer = Producer(cluster.pool, cluster.nameservers)
    ids = set()
    for n in range(MESSAGES):
        started = time.monotonic_ns()
        outcome = producer.send(topic, f"{n}".encode(), delay_level=LEVEL, retries=3)
        assert isinstance(outcome, Acknowledged), outcome
        times = (started, time.monotonic_ns())
        # The receipt gives a position in the delay queue, not in the topic, so the checks cannot use it.
        record = SendRecord(outcome.message_id, topic, *times, Outcome.ACKNOWLEDGED, -1, -1, "", "")
        history.add_send(replace(record, attempts=len(outcome.attempts)))
        ids.add(outcome.message_id)
    leader = cluster.leader()
    assert leader.address is not None
    address = leader.address

    def delivered() -> bool | Pending:
        stored = {message.unique_key for message in read_topic_from(cluster.pool, address, topic)}
        return stored >= ids or Pending(f"{len(stored & ids)} of {len(ids)}")

    wait_until(delivered, label="the delayed messages are delivered", timeout_s=30, interval_s=0.1)
    return ids


def change_the_leader(cluster: Cluster) -> BugFinding:
    topic, history = f"delayed-{secrets.token_hex(4)}", History()
    create_topic(cluster, topic, queues=1)
    before = send_delayed(cluster, topic, history)
    wait_copied_by_followers(cluster, topic)
    with kill_leader(cluster, history=history) as failover:
        # Delivery is in send order, so once these arrive, all redelivered messages have arrived too.
        send_delayed(cluster, topic, history)
    thresholds = Thresholds(min_acked_before=MESSAGES, min_acked_after=MESSAGES, min_replicas=3)
    return finding_from(
        "all-delayed-again",
        history,
        judge_topic(cluster, topic, history, thresholds),
        "duplicated",
        f"{len(before)} were delivered, and each follower knew, before {failover.victim} was killed",
        f"{failover.successor} was elected",
    )


@red_and_green("4.5.1", "4.9.8")
def test_delayed_messages_are_redelivered_after_a_failover(check: Check) -> None:
    check(change_the_leader)

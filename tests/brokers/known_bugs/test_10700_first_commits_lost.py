"""rocketmq #10700: a broker loses some of a consumer group's first commits if they arrive at the same time.

ConsumerOffsetManager.commitOffset creates the group's table of offsets for a topic without a lock. If two threads do
this at once, one table replaces the other. A Java consumer commits all its queues at once. If it then stops, its
successor finds no offset for some queues. No release fixes this, so the control case waits for the first response
before it sends the other commits.

The race needs threads that run in parallel, so the bug may not show on a single core.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import product

import pytest
from known_bug import BugFinding, BugStatus, Check

from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.pull import pull_once
from rmqkit.cluster import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long]

QUEUES = 8
TOPICS = [f"topic-{number}" for number in range(50)]
GROUPS = [f"group-{number}" for number in range(200)]
"""Each pair of a topic and a group has one chance to show the bug."""


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "single"}


def commit_all_queues(cluster: Cluster, *, first_alone: bool) -> BugFinding:
    leader = cluster.leader()
    broker = cluster.broker(leader)
    for topic in TOPICS:
        broker.create_topic(topic, queues=QUEUES)
    for group in GROUPS:  # a pull creates the group, without committing an offset
        pull_once(cluster.pool, broker.address, topic=TOPICS[0], queue_id=0, offset=0, consumer_group=group)
    for topic, group in product(TOPICS, GROUPS):
        fields = {"topic": topic, "consumerGroup": group, "commitOffset": 0}
        commits = [
            Command.request(RequestCode.UPDATE_CONSUMER_OFFSET, ext={**fields, "queueId": queue})
            for queue in range(QUEUES)
        ]
        for batch in (commits[:1], commits[1:]) if first_alone else (commits,):
            for ticket in cluster.pool.begin(broker.address, batch, timeout_s=10):
                assert ticket.answer().code == ResponseCode.SUCCESS
    offsets = broker.consumer_offsets()
    incomplete = [pair for pair in product(TOPICS, GROUPS) if len(offsets[pair]) < QUEUES]
    return BugFinding(
        "first-commits-lost",
        BugStatus.REPRODUCED if incomplete else BugStatus.NOT_SEEN,
        (f"{len(incomplete)} of {len(TOPICS) * len(GROUPS)} pairs of topic and group lost a confirmed commit",),
    )


@pytest.mark.parametrize(
    ("version", "first_alone", "expected"),
    [
        pytest.param("4.5.1", False, BugStatus.REPRODUCED, id="4.5.1-at-once-red"),
        pytest.param("5.5.0", False, BugStatus.REPRODUCED, id="5.5.0-at-once-red"),
        pytest.param("5.5.0", True, BugStatus.NOT_SEEN, id="5.5.0-first-alone-green"),
    ],
)
def test_a_broker_loses_the_first_commits_of_a_consumer_group(first_alone: bool, check: Check) -> None:
    check(commit_all_queues, first_alone=first_alone)

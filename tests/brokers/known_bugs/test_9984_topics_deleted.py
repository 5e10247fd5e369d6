"""rocketmq #9984: followers briefly have no topics, every ten seconds.

To copy its leader's topics, a follower first deletes its own one by one, and then adds the leader's
(SlaveSynchronize.syncTopicConfig, since PR #9207 in 5.3.2; fixed in 5.5.0). Each deletion increments its version, so
the versions never match and every round repeats this. In the meantime readers get "topic not exist", and a follower
elected at that moment lacks most topics. rmqkit's readers retry for three seconds.

Seen on 5.3.2; on 4.9.8 no poll found a topic missing:
    n0 lacked some of 50 topics at 80 looks; it had 0 at the worst
    n2 lacked some of 50 topics at 105 looks; it had 0 at the worst
"""

from __future__ import annotations

import time

import pytest
from known_bug import BugFinding, BugStatus, Check, red_and_green

from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic, wait_topic_everywhere

pytestmark = [pytest.mark.cluster, pytest.mark.long]

TOPICS = 50
"""A deletion takes about 10 ms: it persists."""
ROUNDS_S = 35.0
"""Three rounds of copying, ten seconds apart."""


def watch_topics(cluster: Cluster) -> BugFinding:
    names = {f"watched-{number}" for number in range(TOPICS)}
    for name in names:
        create_topic(cluster, name, queues=1, wait=False)
    for name in names:
        wait_topic_everywhere(cluster, name)
    followers = cluster.followers()
    polls, fewest = dict.fromkeys(followers, 0), dict.fromkeys(followers, TOPICS)
    began = time.monotonic()
    while time.monotonic() - began < ROUNDS_S:
        for peer in followers:
            topic_count = len(names & cluster.broker(peer).topic_configs().keys())
            polls[peer] += topic_count < TOPICS
            fewest[peer] = min(fewest[peer], topic_count)
    return BugFinding(
        "topics-deleted",
        BugStatus.REPRODUCED if any(polls.values()) else BugStatus.NOT_SEEN,
        tuple(
            f"{peer} lacked some of {TOPICS} topics at {polls[peer]} looks; it had {fewest[peer]} at the worst"
            for peer in followers
        ),
    )


@red_and_green("5.3.2", "4.9.8")
def test_followers_have_no_topics_for_a_moment(check: Check) -> None:
    check(watch_topics)

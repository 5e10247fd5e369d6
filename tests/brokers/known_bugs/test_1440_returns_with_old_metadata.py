"""rocketmq #1440: a broker that was away can lead without the topics and offsets of that time.

Raft elects any broker with a complete log, but topics and offsets are not in the log. A broker that starts copies the
log at once, and the rest only after its first periodic registration, ten seconds later (BrokerController.start).

In the test, a topic is created and a group makes progress while a follower is down. As soon as that follower is back,
the other one is killed, and then the leader. Only the returned broker has the last message, so it is elected.
"""

from __future__ import annotations

from collections.abc import Mapping

import pytest
from by_verdict import MIN_ACKED, send_acked
from held_back import wait_successor
from known_bug import WITH_FIXES, BugFinding, BugStatus, Check, red_and_green
from test_2178_lagging_peer_leads import wait_led
from test_7790_offsets_go_back import GROUP, commit

from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.history import History

pytestmark = [pytest.mark.cluster, pytest.mark.long]

TOPIC = "Orders"


@pytest.fixture
def config() -> Mapping[str, str]:
    """As in the Compose file."""
    return {"brokerRole": "SLAVE"}


def elect_a_returning_broker(cluster: Cluster) -> BugFinding:
    leader, (absent, other) = cluster.leader(), cluster.followers()
    cluster.kill(absent)
    create_topic(cluster, TOPIC, queues=1)
    send_acked(cluster, TOPIC, History())
    commit(cluster, TOPIC, MIN_ACKED)

    cluster.start_process(absent)
    wait_led(cluster, [absent], [leader])
    cluster.kill(other)
    send_acked(cluster, TOPIC, History(), 1)
    cluster.kill(leader)
    cluster.start_process(other)
    assert wait_successor(cluster, leader) == absent

    has_topic = TOPIC in cluster.broker(absent).topic_configs()
    offset = cluster.broker(absent).consumer_offsets().get((TOPIC, GROUP), {}).get(0)
    return BugFinding(
        "returns-with-old-metadata",
        BugStatus.NOT_SEEN if has_topic and offset == MIN_ACKED else BugStatus.REPRODUCED,
        (
            f"{absent} leads {'with' if has_topic else 'without'} the topic",
            f"offset {MIN_ACKED} was committed during its absence; it has {offset}",
        ),
    )


@red_and_green("4.9.8", WITH_FIXES)
def test_a_returning_broker_leads_without_topics_and_offsets(check: Check) -> None:
    check(elect_a_returning_broker)

"""rocketmq #9804, #9864: topics are lost when another broker becomes the master, and their messages cannot be read.

To copy its master's topics, a slave first deletes its own, and then adds the master's one by one with
updateSingleTopicConfigWithoutPersist (SlaveSynchronize.syncTopicConfig, since PR #9207 in 5.3.2). That method is meant
for admin requests, and rejects a topic that has attributes, such as ``message.type``. Copying therefore stops at the
first such topic, and the slave lacks it and all later ones. 5.4.0 uses putTopicConfig instead. DLedger groups copy
their topics in the same way.

Seen on 5.3.2:
    n0 replaced n2 as the master, and lacks 21 of 21 topics
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

import pytest
from known_bug import BugFinding, BugStatus, Check, red_and_green

from rmqkit.cluster import Cluster
from rmqkit.cluster.replication import CONTROLLER
from rmqkit.cluster.topics import create_topic
from rmqkit.errors import WaitTimeoutError
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

COPIED_WITHIN_S = 35.0
"""Three rounds of copying, ten seconds apart."""


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "controller"}


def change_the_master(cluster: Cluster) -> BugFinding:
    names = {f"plain-{number}" for number in range(20)} | {"payments"}
    for name in names:
        create_topic(cluster, f"{name}:TRANSACTION" if name == "payments" else name, queues=1, wait=False)

    def missing() -> dict[str, set[str]]:
        return {str(peer): names - cluster.broker(peer).topic_configs().keys() for peer in cluster.peers}

    def copied() -> bool | Pending:
        return not any(missing().values()) or Pending(f"missing: {missing()}")

    with suppress(WaitTimeoutError):  # with the bug, this wait times out
        wait_until(copied, label="the slaves have the topics", timeout_s=COPIED_WITHIN_S, interval_s=1)
    old, new = cluster.leader(), cluster.followers()[0]
    CONTROLLER.transfer_leadership(cluster.pool, new, cluster.peers)
    lost = names - cluster.broker(new).topic_configs().keys()
    return BugFinding(
        "typed-topics-lost",
        BugStatus.REPRODUCED if lost else BugStatus.NOT_SEEN,
        (f"{new} replaced {old} as the master, and lacks {len(lost)} of {len(names)} topics",),
    )


@red_and_green("5.3.2", "5.5.0")
def test_topics_are_lost_when_another_broker_becomes_the_master(check: Check) -> None:
    check(change_the_master)

"""Not reported: a master with too few replicas in sync forgets the POP messages that were not acknowledged.

When the invisible time is over, PopReviveService copies a message to the retry topic. Below ``minInSyncReplicas``, that
fails. So does the new checkpoint for another attempt, but ``rePutCK`` ignores the result, and the service moves on.
Every new master is in this state until a slave has joined it. The test kills both slaves instead; the control run, one.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

import pytest
from by_verdict import send_acked
from known_bug import BugFinding, BugStatus, Check

from rmqkit.client.pop import PopConsumer
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic, prepare_consumer_group
from rmqkit.drills.load.workloads import Pop
from rmqkit.errors import WaitTimeoutError
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

TOPIC, CONSUMER_GROUP = "Orders", "billing"


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "controller"}


@pytest.fixture
def config() -> Mapping[str, str]:
    return Pop.config


def kill_slaves_before_the_retry(cluster: Cluster, killed: int) -> BugFinding:
    create_topic(cluster, TOPIC, queues=1, wait=False)
    prepare_consumer_group(cluster, CONSUMER_GROUP, topic=TOPIC)
    send_acked(cluster, TOPIC, History())
    cluster.wait_caught_up()
    master, slaves = cluster.broker(cluster.leader()), cluster.followers()[:killed]

    def revived() -> bool | Pending:
        return any("REVIVE_LOG" in "".join(key) for key in master.consumer_offsets()) or Pending("no offset")

    with PopConsumer(cluster.nameservers, CONSUMER_GROUP, topic=TOPIC) as consumer:
        messages = wait_until(lambda: consumer.poll(1) or Pending("none"), label="messages arrive", timeout_s=30)
        for message in messages:
            consumer.send_back(message)
        for slave in slaves:
            cluster.kill(slave)
        wait_until(revived, label="the master has handled the checkpoint", timeout_s=60, interval_s=0.5)
        for slave in slaves:
            cluster.start_process(slave)
        cluster.wait_ready()
        missing = {message.unique_key for message in messages}

        def returned() -> bool | Pending:
            missing.difference_update(message.unique_key for message in consumer.poll(1))
            return not missing or Pending(f"{len(missing)} are missing")

        with suppress(WaitTimeoutError):  # a second attempt would come after 10 s, and a third one 20 s later
            wait_until(returned, label="the messages come again", timeout_s=45)
    evidence = f"{len(missing)} of {len(messages)} unacknowledged messages did not come again"
    return BugFinding("pop-retries-dropped", BugStatus.REPRODUCED if missing else BugStatus.NOT_SEEN, (evidence,))


@pytest.mark.parametrize("version", ["5.5.1"])
@pytest.mark.parametrize(
    ("killed", "expected"),
    [pytest.param(2, BugStatus.REPRODUCED, id="two-red"), pytest.param(1, BugStatus.NOT_SEEN, id="one-green")],
)
def test_a_master_without_slaves_forgets_unacknowledged_messages(killed: int, check: Check) -> None:
    check(kill_slaves_before_the_retry, killed)

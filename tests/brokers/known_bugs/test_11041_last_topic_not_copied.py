"""rocketmq #11041: a slave misses the newest topic, and does not ask for it again. 5.4.0 and later.

Slaves fetch the master's topics in pages, and stop one topic too early (BrokerOuterAPI.getAllTopicConfig). They then
have the master's data version, so later rounds skip the copy (SlaveSynchronize.syncTopicConfig). The test shrinks the
pages until the new topic is alone on the last one.

According to the source, this can also happen with one page: AdminBrokerProcessor.getAllTopicConfig copies the table
before it reads the version, so a topic that is created in between is only counted in the version.
"""

from __future__ import annotations

from collections.abc import Mapping

import pytest
from broker_requests import update_config
from known_bug import BugFinding, BugStatus, Check

from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic, wait_topic_everywhere
from rmqkit.errors import WaitTimeoutError

pytestmark = [pytest.mark.cluster, pytest.mark.long]

TOPIC = "zzz"
"""Pages are sorted by name."""
COPY_TIMEOUT_S = 25.0
"""Two rounds of copying, ten seconds apart."""


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "controller"}


def is_copied(cluster: Cluster) -> bool:
    try:
        wait_topic_everywhere(cluster, TOPIC, timeout_s=COPY_TIMEOUT_S)
    except WaitTimeoutError:
        return False
    return True


def create_topic_on_last_page(cluster: Cluster) -> BugFinding:
    create_topic(cluster, "first", queues=1)
    wait_topic_everywhere(cluster, "first")
    master = cluster.broker(cluster.leader())
    update_config(master, {"splitMetadataSize": str(len(master.topic_configs()))})
    create_topic(cluster, TOPIC, queues=1, wait=False)
    at_first = is_copied(cluster)
    update_config(master, {"splitMetadataSize": "2000"})
    later = is_copied(cluster)
    create_topic(cluster, "another", queues=1, wait=False)
    assert is_copied(cluster), "a change of any topic makes the slaves copy all of them"
    return BugFinding(
        "last-topic-not-copied",
        BugStatus.NOT_SEEN if at_first or later else BugStatus.REPRODUCED,
        (f"copied from the last page: {at_first}", f"copied later, with the default page size: {later}"),
    )


@pytest.mark.parametrize(
    ("version", "config", "expected"),
    [
        pytest.param("5.5.0", {"enableSplitMetadata": "true"}, BugStatus.REPRODUCED, id="5.5.0-pages-red"),
        pytest.param("5.5.0", {}, BugStatus.NOT_SEEN, id="5.5.0-green"),
    ],
)
def test_a_slave_misses_the_last_topic(check: Check) -> None:
    check(create_topic_on_last_page)

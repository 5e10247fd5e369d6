"""Unreported: on a new 4.x broker, deleting any topic drops open transactions without a check.

After a deletion, DefaultMessageStore.cleanUnusedTopic removes the queues of all topics that have no configuration.
RMQ_SYS_TRANS_HALF_TOPIC gets its configuration only at the first check of transactions, a minute after the first
election. Until then, its queue is removed too. The queue then begins at offset 0 again, so the results of earlier
transactions also seem to belong to the next ones. 5.x keeps the queues of system topics.
"""

from __future__ import annotations

from collections.abc import Mapping

import pytest
from known_bug import BugFinding, BugStatus, Check, red_and_green

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.transactions import Decision, TransactionProducer
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic, delete_topic
from rmqkit.errors import WaitTimeoutError
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

CHECK_INTERVAL_S = 30


@pytest.fixture
def config() -> Mapping[str, str]:
    """Halves the wait for a check. The topic must be deleted before the first one."""
    return {"transactionCheckInterval": str(CHECK_INTERVAL_S * 1000)}


def delete_another_topic(cluster: Cluster) -> BugFinding:
    for topic in ("Payments", "Unused"):
        create_topic(cluster, topic, queues=1, wait=False)
    with TransactionProducer(
        cluster.nameservers, producer_group="payments", check=lambda _: Decision.COMMIT
    ) as producer:
        half = producer.send(OutgoingMessage("Payments", b"pay"), lambda _: Decision.UNKNOWN).half
        assert isinstance(half, Acknowledged), half
        cluster.wait_caught_up()  # the half message is now in its queue
        delete_topic(cluster, "Unused")
        try:
            wait_until(lambda: producer.checks or Pending("none"), label="a check", timeout_s=2.5 * CHECK_INTERVAL_S)
            seen, evidence = BugStatus.NOT_SEEN, "the broker checked the open transaction"
        except WaitTimeoutError as error:
            seen, evidence = BugStatus.REPRODUCED, f"the open transaction was not checked in {error.waited_s:.0f} s"
    return BugFinding("transactions-dropped", seen, (evidence,))


@red_and_green("4.9.8", "5.3.2")
def test_deleting_a_topic_drops_open_transactions(check: Check) -> None:
    check(delete_another_topic)

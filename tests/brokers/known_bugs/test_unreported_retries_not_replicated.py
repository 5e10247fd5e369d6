"""Not reported: in Controller mode, a master accepts a failed message for a retry without copying it to a slave.

AbstractSendMessageProcessor.consumerSendMsgBack stores the retry with ``WAIT=false``. CommitLog.needHandleHA then
ignores ``allAckInSyncStateSet`` and ``minInSyncReplicas``. The consumer commits past the message, so it is lost if the
master is replaced. DLedger waits for a majority for every message.
"""

from __future__ import annotations

from functools import partial
from itertools import takewhile

import pytest
from by_verdict import send_acked
from firewall import dropped
from held_back import read_when_due, wait_successor
from known_bug import BugFinding, BugStatus, Check, raw_fault

from rmqkit.client.message import retry_topic
from rmqkit.client.protocol.messages import StoredMessage
from rmqkit.client.pull import read_topic_from
from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.topics import create_topic, prepare_consumer_group, wait_topic_everywhere
from rmqkit.errors import RemoteError, RequestTimeoutError
from rmqkit.faults import Isolate
from rmqkit.history import History

pytestmark = [pytest.mark.cluster, pytest.mark.long]

TOPIC, CONSUMER_GROUP = "Orders", "billing"
RETRIES = retry_topic(CONSUMER_GROUP)


def send_back(cluster: Cluster, leader: Peer, message: StoredMessage) -> bool:
    try:
        cluster.broker(leader).send_back(message, consumer_group=CONSUMER_GROUP, delay_level=1)
    except RemoteError, RequestTimeoutError:
        return False
    return True


def fail_during_a_partition(cluster: Cluster) -> BugFinding:
    for topic in (TOPIC, RETRIES):
        create_topic(cluster, topic, queues=1, wait=False)
    prepare_consumer_group(cluster, CONSUMER_GROUP, topic=TOPIC)
    wait_topic_everywhere(cluster, RETRIES)
    send_acked(cluster, TOPIC, History())
    cluster.wait_caught_up()
    old = cluster.leader()
    first, *others = read_topic_from(cluster.pool, old.address, TOPIC)
    assert send_back(cluster, old, first)
    cluster.wait_caught_up()
    port = next(peer.replication_port for _, peer in cluster.spec.all_peers() if peer.id == old.id)
    # Isolate drops only requests, and a master pushes its log over connections that the slaves have opened.
    with raw_fault(cluster, Isolate(old.id)), dropped(cluster, [f"-p tcp -m tcp --sport {port}"]):
        accepted = {message.unique_key for message in takewhile(partial(send_back, cluster, old), others)}
        new = wait_successor(cluster, old)
    retried = read_when_due(cluster, new, RETRIES, delay_level=1)
    assert first.unique_key in retried, "the retry from before the partition is missing"
    lost = accepted - retried
    return BugFinding(
        "retries-not-replicated",
        BugStatus.REPRODUCED if lost else BugStatus.NOT_SEEN,
        (f"{old} accepted {len(accepted)} retries while it was isolated", f"{new} lacks {len(lost)} of them"),
    )


@pytest.mark.parametrize(
    ("version", "spec_overrides", "expected"),
    [
        pytest.param("5.5.1", {"mode": "controller"}, BugStatus.REPRODUCED, id="5.5.1-controller-red"),
        pytest.param("4.9.8", {}, BugStatus.NOT_SEEN, id="4.9.8-dledger-green"),
    ],
)
def test_a_master_accepts_retries_that_no_other_broker_has(check: Check) -> None:
    check(fail_during_a_partition)

"""Not reported upstream: a leader with an open transaction needs a minute to step down, and cannot lead meanwhile.

A master that becomes a slave stops its TransactionalMessageCheckService and waits for it. The service wakes up and
checks the open transactions once more. It must store each half message again, which a slave refuses. It retries without
a pause for 60 s (TransactionalMessageServiceImpl.check, MAX_PROCESS_TIME_LIMIT). The broker's next change of role waits
in the same thread (DLedgerRoleChangeHandler), so if it is elected again, the group has no master for the rest of that
minute.

The test transfers the leadership to a follower and back, with an open transaction and with a committed one.
"""

from __future__ import annotations

import time
from collections.abc import Mapping

import pytest
from by_verdict import MIN_ACKED, finding_from, judge_topic
from known_bug import WITH_FIXES, BugFinding, BugStatus, Check

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.transactions import Decision, TransactionProducer
from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.topics import create_topic, wait_topic_everywhere
from rmqkit.drills.checks import Thresholds
from rmqkit.drills.load import SteadyTraffic
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

MAX_OUTAGE_S = 30.0


@pytest.fixture
def config() -> Mapping[str, str]:
    """Transactions are checked when they are one second old, instead of six."""
    return {"transactionTimeOut": "1000"}


def transfer(cluster: Cluster, successor: Peer) -> None:
    """Transfer the leadership, without waiting for a master."""
    cluster.peer_set.replication.transfer_leadership(cluster.pool, successor, cluster.peers, timeout_s=30)


def transfer_there_and_back(cluster: Cluster, decision: Decision) -> BugFinding:
    history = History()
    for topic in ("Orders", "Payments"):
        create_topic(cluster, topic, queues=1, wait=False)
    with TransactionProducer(
        cluster.nameservers, producer_group="payments", check=lambda _message: decision
    ) as producer:
        producer.send(OutgoingMessage("Payments", b"pay"), lambda _message: decision)
    wait_topic_everywhere(cluster, "Orders")
    leader, follower = cluster.leader(), cluster.followers()[0]
    with SteadyTraffic(cluster.nameservers, topic="Orders", history=history, rate=20) as traffic:
        traffic.wait_acknowledged(MIN_ACKED, timeout_s=60)
        traffic.run_for(5)  # the transaction is now due to be checked
        history.add_fault_event("transfer", "injected", str(follower))
        transfer(cluster, follower)
        transfer(cluster, leader)
        elected_at = time.monotonic()

        def serves() -> bool | Pending:
            group = cluster.status().groups[0]
            return leader in group.serving or Pending(group.summary)

        wait_until(serves, label=f"{leader} is the master again", timeout_s=120, interval_s=0.2)
        served_after_s = time.monotonic() - elected_at
        history.add_fault_event("transfer", "undone", str(follower))
        traffic.wait_acknowledged(MIN_ACKED, timeout_s=60)
        assert traffic.wait_all_served(timeout_s=60)
    return finding_from(
        "open-transaction",
        history,
        judge_topic(cluster, "Orders", history, Thresholds(max_outage_s=MAX_OUTAGE_S), on=[leader]),
        "outage",
        f"{leader} was the master again {served_after_s:.0f} s after its election",
    )


@pytest.mark.parametrize("version", ["4.9.8", "5.3.2"])
@pytest.mark.parametrize(
    ("decision", "expected"),
    [
        pytest.param(Decision.UNKNOWN, BugStatus.REPRODUCED, id="open-red"),
        pytest.param(Decision.COMMIT, BugStatus.NOT_SEEN, id="committed-green"),
    ],
)
def test_an_open_transaction_delays_the_next_change_of_role(decision: Decision, check: Check) -> None:
    check(transfer_there_and_back, decision)


CHECKED_OFTEN = {"transactionTimeOut": "1000", "transactionCheckInterval": "2000", "transactionCheckMax": "1000"}
"""The first check creates the topic of half messages. With the fixes, a former leader cannot do that."""


@pytest.mark.parametrize(
    ("version", "expected", "config"),
    [pytest.param(WITH_FIXES, BugStatus.NOT_SEEN, CHECKED_OFTEN, id="4.9.8+fixes-green")],
)
def test_the_fixes_end_the_check_of_a_former_leader(check: Check) -> None:
    check(transfer_there_and_back, Decision.UNKNOWN)

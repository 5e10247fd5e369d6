"""Unreported: in Controller mode on 5.5.0, messages that a master acknowledges during a network partition are lost.

The master and one slave lose contact with the controllers and the other slave. The master removes that slave from its
own SyncStateSet as soon as their connection closes, without waiting for the controllers (AutoSwitchHAService,
removeConnection, since PR #9897). It then acknowledges messages that only two brokers have. The controllers still count
the third one as in sync, and elect it. When the partition ends, the others follow it and truncate their logs.
``allAckInSyncStateSet`` and ``minInSyncReplicas=2`` do not help. Up to 5.3.2 the master goes on waiting for the third
broker until the controllers agree, and acknowledges nothing.

Seen on 5.5.0 (5.4.0 and 5.5.1 have the same code); on 5.3.3 nothing was lost:
    n0 and n1 were cut off from n2 and the controllers, which elected n2
    data loss: 1819 of 1819 messages searched for
    verdict: FAILED
    acknowledged-lost: n0 lacks 1819 of 1954 acknowledged messages
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from contextlib import suppress

import pytest
from by_verdict import finding_from, judge_topic, send_acked, senders
from known_bug import BugFinding, Check, raw_fault, red_and_green

from rmqkit.cluster import Cluster
from rmqkit.cluster.replication.controller import ControllerClient
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.drills.runs.execution import find_lost
from rmqkit.errors import WaitTimeoutError
from rmqkit.faults import Isolate
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "controller"}


def partition_the_master_and_a_slave(cluster: Cluster) -> BugFinding:
    topic, history = f"parted-{secrets.token_hex(4)}", History()
    create_topic(cluster, topic, queues=1)
    master = cluster.leader()
    companion, successor = cluster.followers()
    controllers = ControllerClient(cluster.pool, master.leadership_address.split(";"))

    def elected() -> bool | Pending:
        state = controllers.state(master.group)
        return state.master == successor.address or Pending(f"the master is {state.master}")

    def rejoined() -> bool | Pending:
        in_sync = sum(replica.in_sync for replica in controllers.state(master.group).replicas)
        return in_sync == len(cluster.peers) or Pending(f"{in_sync} in sync")

    with senders(cluster, topic, master, history) as acked:
        wait_until(lambda: acked() >= 100 or Pending(f"{acked()}"), label="100 messages", timeout_s=60)
        history.add_fault_event("isolate", "injected", master.id, companion.id)
        with raw_fault(cluster, Isolate(f"{master.id},{companion.id}", traffic="raft,copy,nameserver")):
            wait_until(elected, label=f"the controllers elect {successor}", timeout_s=60)
            history.add_fault_event("isolate", "elected", successor.id)
        history.add_fault_event("isolate", "undone", master.id, companion.id)
    # wait_ready would restart a broker that is slow to rejoin, which can trigger other bugs.
    with suppress(WaitTimeoutError):
        wait_until(rejoined, label="the brokers rejoin by themselves", timeout_s=120, interval_s=0.5)
    cluster.wait_ready()
    send_acked(cluster, topic, history)
    verdict = judge_topic(cluster, topic, history, Thresholds(min_replicas=3))
    places = find_lost(cluster, verdict, history)
    return finding_from(
        "lost-by-partition",
        history,
        verdict,
        "acknowledged-lost",
        f"{master} and {companion} were cut off from {successor} and the controllers, which elected {successor}",
        *(places.lines(shown=0)[:1] if places is not None else ()),
    )


# Not 5.3.2 or 5.3.3: there, the truncation can leave a gap in a queue of the old master (#9811).
@red_and_green("5.5.0", "5.3.1")
def test_a_master_in_a_partition_acknowledges_messages_that_will_be_lost(check: Check) -> None:
    check(partition_the_master_and_a_slave)

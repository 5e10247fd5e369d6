"""Not reported: in Controller mode on 5.5.0, messages that are being sent when the master is replaced can be lost.

The controllers elect another master while the old one is still running, for example because its machine is overloaded
and its heartbeats are late. The slaves close their connections to the old master. It removes them from its own
SyncStateSet at once (AutoSwitchHAService, removeConnection, since PR #9897), and is the only member then. So it
acknowledges all messages that were waiting for the slaves (GroupTransferService, doWaitTransfer), which no other
broker has. ``minInSyncReplicas=2`` does not help, because it is only checked when a message arrives. Up to 5.3.2 the
old master goes on waiting for the slaves, and these sends fail.

``rmqkit chaos`` found it on an overloaded machine: one of 75,540 acknowledged messages was lost. Another time, four
planned changes of master cost seven of 1,278 messages. Here, 32 clients are sending, the old master does not hear of
the election, and the last messages do not reach the new master. So each client loses one message.

Seen on 5.5.0 (5.4.0 and 5.5.1 have the same code); on 5.3.2 nothing was lost:
    n0 replaced n1, which was still running
    verdict: FAILED
    acknowledged-lost: n0 lacks 32 of 795 acknowledged messages
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping

import pytest
from by_verdict import finding_from, judge_topic, send_acked, senders
from firewall import accepted_from, dropped, ports_towards
from known_bug import BugFinding, BugStatus, Check, raw_fault, red_and_green

from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.producer import Producer
from rmqkit.client.pull import read_topic_from
from rmqkit.cluster import Cluster
from rmqkit.cluster.replication import CONTROLLER
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.errors import WaitTimeoutError
from rmqkit.faults import Isolate
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "controller"}


def replace_the_master(cluster: Cluster) -> BugFinding:
    topic, history = f"replaced-{secrets.token_hex(4)}", History()
    create_topic(cluster, topic, queues=1)
    old, new = cluster.leader(), cluster.followers()[0]
    assert cluster.spec is not None
    specs = {peer.id: peer for _, peer in cluster.spec.all_peers()}

    port = specs[old.id].replication_port
    connections = ports_towards(cluster, uid=specs[new.id].uid, port=port)

    def left() -> bool | Pending:
        return not accepted_from(cluster, connections, port=port) or Pending("it is still connected")

    server = cluster.spec.nameservers[0]
    unaware = [
        f"-p tcp -m owner --uid-owner {specs[old.id].uid} -m tcp --dport {server.controller_port}",
        f"-p tcp -m owner --uid-owner {server.uid} -m tcp --dport {specs[old.id].listen_port}",
    ]
    with senders(cluster, topic, old, history, threads=32) as acked:
        wait_until(lambda: acked() >= 300 or Pending(f"{acked()}"), label="300 messages", timeout_s=60)
        history.add_fault_event("isolate", "injected", str(old))
        # Block replication to the new master, so that the next sends wait for it.
        copies = [f"-p tcp -m tcp --sport {port} --dport {connection}" for connection in connections]
        with dropped(cluster, [*unaware, *copies]):
            CONTROLLER.transfer_leadership(cluster.pool, new, cluster.peers)
            history.add_fault_event("isolate", "elected", new.id)
            wait_until(left, label=f"{new} leaves {old}", timeout_s=60)
        history.add_fault_event("isolate", "undone", str(old))
    verdict = judge_topic(cluster, topic, history, Thresholds(min_replicas=1, min_acked_after=0), on=[new])
    if verdict.violations:
        # The messages are located as a data loss only when the other brokers have overwritten their copies.
        cluster.wait_ready()
        send_acked(cluster, topic, History(), 100)
        cluster.wait_caught_up()
    return finding_from(
        "late-acknowledgement",
        history,
        verdict,
        "acknowledged-lost",
        f"{new} replaced {old}, which was still running",
    )


@red_and_green("5.5.0", "5.3.2")
def test_a_replaced_master_acknowledges_messages_that_no_other_broker_has(check: Check) -> None:
    check(replace_the_master)


def read_from_an_isolated_master(cluster: Cluster) -> BugFinding:
    """The same cause lets consumers read what no slave has. A delayed message is stored even without slaves."""
    create_topic(cluster, "Orders", queues=1, wait=False)
    master = cluster.leader()
    outcome = Producer(cluster.pool, cluster.nameservers).send("Orders", b"due in 30 s", delay_level=4)
    assert isinstance(outcome, Acknowledged), outcome

    def delivered() -> bool | Pending:
        return any(read_topic_from(cluster.pool, master.address, "Orders")) or Pending("nothing")

    with raw_fault(cluster, Isolate(master.id)):
        assert delivered() is not True, "the message was due before the partition"
        try:
            wait_until(delivered, label="the message is delivered", timeout_s=45, interval_s=0.5)
        except WaitTimeoutError:
            return BugFinding("late-acknowledgement", BugStatus.NOT_SEEN, (f"{master} held the message back",))
    evidence = f"{master} delivered a message that it had put into the topic during the partition"
    return BugFinding("late-acknowledgement", BugStatus.REPRODUCED, (evidence,))


@red_and_green("5.5.1", "5.3.2")
def test_an_isolated_master_delivers_messages_that_no_other_broker_has(check: Check) -> None:
    check(read_from_an_isolated_master)

"""Unreported: in DLedger mode since 5.2.0, a killed leader comes back with damaged consume queues.

The leader's last messages were not replicated when it was killed. At its restart, it adds them to the consume queues
(DLedgerCommitLog.dledgerRecoverAbnormally). DLedger then replaces them by those of the new leader, but the queues still
point to where the old ones were, so a pull there returns garbage.

On 5.3.2, another bug usually hides this one: the broker underestimates the end of its log by 48 bytes per message in
the last file (#9084), and truncates the queues there. That is only enough if the file has many committed messages.
It also requires that the queues reached that far before the restart, which they often do not after a power failure.
A queue is flushed when it has two pages, or 410 entries, of new data (flushConsumeQueueLeastPages), so the test with
the power failure sends fewer messages than that.
5.5.0 does not truncate the queues; see docs/known-bugs.md.

Under steady traffic, only some kills leave unreplicated messages. So the test isolates the leader first.

Seen on 5.5.0 and 5.3.2:
    n1 was killed with messages that no follower had
    verdict: FAILED
    corrupt: found 16 damaged messages
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import replace

import pytest
from by_verdict import SENDERS, finding_from, judge_topic, send_acked, senders
from known_bug import BugFinding, BugStatus, Check, raw_fault

from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.faults import Fault, Isolate, Kill, PowerCut
from rmqkit.history import History, Outcome
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def spec_overrides(fault: Fault) -> Mapping[str, object]:
    return fault.spec_overrides


def kill_a_leader_with_unreplicated_messages(cluster: Cluster, *, committed: int, fault: Fault) -> BugFinding:
    topic, history = f"queues-{secrets.token_hex(4)}", History()
    create_topic(cluster, topic, queues=1)
    send_acked(cluster, topic, history, committed)
    cluster.wait_caught_up()
    old = cluster.leader()

    def timed_out() -> bool | Pending:
        count = sum(send.outcome is Outcome.UNKNOWN for send in history.sends())
        return count >= SENDERS or Pending(f"{count} have")

    history.add_fault_event("kill", "injected", str(old))
    with ExitStack() as down, raw_fault(cluster, Isolate(old.id)):
        with senders(cluster, topic, old, history):
            wait_until(timed_out, label=f"{SENDERS} sends have timed out", timeout_s=30)
        down.enter_context(raw_fault(cluster, replace(fault, target=old.id)))
        # These messages are longer, so they begin at other positions of the log.
        send_acked(cluster, topic, history, body=b"a longer message")
    cluster.wait_ready()
    history.add_fault_event("kill", "undone", str(old))
    send_acked(cluster, topic, history)
    verdict = judge_topic(cluster, topic, history, Thresholds(min_replicas=3))
    return finding_from(
        "damaged-queues",
        history,
        verdict,
        "corrupt",
        f"{old} was killed with messages that no follower had",
        allowed=("acknowledged-lost", "divergent"),  # the damaged entries hide the new leader's messages
    )


@pytest.mark.parametrize(
    ("version", "committed", "fault", "expected"),
    [
        pytest.param("5.5.0", 500, Kill(), BugStatus.REPRODUCED, id="5.5.0-long-log-red"),
        pytest.param("5.3.2", 300, Kill(), BugStatus.NOT_SEEN, id="5.3.2-long-log-green"),
        pytest.param("5.3.2", 20, Kill(), BugStatus.REPRODUCED, id="5.3.2-short-log-red"),
        pytest.param("5.3.2", 300, PowerCut(), BugStatus.REPRODUCED, id="5.3.2-power-cut-red"),
        pytest.param("4.9.8", 20, Kill(), BugStatus.NOT_SEEN, id="4.9.8-short-log-green"),
    ],
)
def test_a_killed_leader_comes_back_with_damaged_queues(check: Check, *, committed: int, fault: Fault) -> None:
    check(kill_a_leader_with_unreplicated_messages, committed=committed, fault=fault)

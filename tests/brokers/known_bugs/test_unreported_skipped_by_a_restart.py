"""Not reported: in Controller mode, a broker that is stopped with unconfirmed messages never delivers the first one.

Messages enter the consume queues only when all replicas in the SyncStateSet have them. After a normal stop,
CommitLog.recoverNormally dispatches the rest of the log, except for its first message. The test freezes one slave, so
that nothing is confirmed, and stops the other. The control run sends nothing in between.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping

import pytest
from by_verdict import finding_from, judge_topic, send_acked, store_unacknowledged
from known_bug import BugFinding, BugStatus, Check

from rmqkit.cluster import Cluster
from rmqkit.cluster.cluster import wait_exited
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.faults.process import freeze, thaw
from rmqkit.history import History

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "controller"}


@pytest.fixture
def config() -> Mapping[str, str]:
    """The master must keep the frozen slave in its SyncStateSet until the other one has stopped."""
    return {"haHousekeepingInterval": "60000", "haMaxTimeSlaveNotCatchup": "60000"}


def restart_a_slave(cluster: Cluster, *, unconfirmed: int) -> BugFinding:
    topic, history = f"restarted-{secrets.token_hex(4)}", History()
    create_topic(cluster, topic, queues=1)
    send_acked(cluster, topic, history)
    cluster.wait_caught_up()
    master, (slave, other) = cluster.leader(), cluster.followers()
    history.add_fault_event("stop", "injected", str(slave))
    freeze(cluster, other)
    if unconfirmed:
        store_unacknowledged(cluster, topic, master, history, unconfirmed)
    cluster.terminate(slave)
    wait_exited(cluster, slave)
    thaw(cluster, other)
    cluster.start_process(slave)
    history.add_fault_event("stop", "undone", str(slave))
    cluster.wait_ready()
    send_acked(cluster, topic, history)
    verdict = judge_topic(cluster, topic, history, Thresholds(min_replicas=3))
    evidence = f"{slave} was stopped with SIGTERM and {unconfirmed} unconfirmed messages"
    return finding_from("skipped-by-restart", history, verdict, "divergent", evidence)


@pytest.mark.parametrize("version", ["5.5.1"])
@pytest.mark.parametrize(
    ("unconfirmed", "expected"),
    [pytest.param(20, BugStatus.REPRODUCED, id="behind-red"), pytest.param(0, BugStatus.NOT_SEEN, id="idle-green")],
)
def test_a_slave_that_is_stopped_normally_skips_a_message(unconfirmed: int, check: Check) -> None:
    check(restart_a_slave, unconfirmed=unconfirmed)

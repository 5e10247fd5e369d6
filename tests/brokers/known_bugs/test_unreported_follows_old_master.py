"""Unreported: a slave keeps copying from the old master, and never gets back in sync.

A slave that learns of a new master asks the NameServer where to copy from. If the new master has not registered yet,
the slave gets the old master's address. That broker is now a slave, but accepts the connection and forwards what it
copies. The slave learns the right address at its next registration, but only uses it once the connection breaks
(AutoSwitchHAClient.updateHaMasterAddress). The master does not know this slave, and never adds it to the SyncStateSet.
The group is one replica short until the slave or the old master is restarted.

``rmqkit chaos`` found the bug when the controller was frozen for a few seconds and then elected another master. The
test briefly blocks the registration of the old and the new master. Without that, the bug follows only some changes of
master, and never one in which the old master is dead.

Seen on 5.5.0, if the old master runs:
    n1 replaced n0 as the master; n2 is connected to n0 1 times
    afterwards: RaftNode00: all agree, n1 leads; but n2 is not in the SyncStateSet
"""

from __future__ import annotations

from collections.abc import Mapping

import pytest
from firewall import ports_towards
from known_bug import BugFinding, BugStatus, Check, raw_fault

from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.readiness import RESTART_AFTER_S
from rmqkit.cluster.replication import CONTROLLER
from rmqkit.drills.checks import judge
from rmqkit.errors import NotReadyError
from rmqkit.faults import CutNameServer, inject, kill_leader
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

IN_SYNC_WITHIN_S = RESTART_AFTER_S - 5
"""Four registrations, ten seconds apart. Usually it takes six seconds. Later, rmqkit would restart the slave."""


@pytest.fixture
def spec_overrides() -> Mapping[str, str]:
    return {"mode": "controller"}


def connections(cluster: Cluster, slave: Peer, master: Peer) -> set[int]:
    """Return the local ports of the connections over which ``slave`` copies from ``master``."""
    assert cluster.spec is not None
    specs = {peer.id: peer for _, peer in cluster.spec.all_peers()}
    return set(ports_towards(cluster, uid=specs[slave.id].uid, port=specs[master.id].replication_port))


def transfer(cluster: Cluster, *, old: Peer, new: Peer, slave: Peer) -> None:
    """Make ``new`` the master, and wait until ``slave`` connects to ``old`` again."""
    before = connections(cluster, slave, old)
    CONTROLLER.transfer_leadership(cluster.pool, new, cluster.peers)
    wait_until(
        lambda: bool(connections(cluster, slave, old) - before) or Pending("not connected"),
        label=f"{slave} connects to {old} again",
        timeout_s=60,
    )


def change_the_master(cluster: Cluster, *, old_master_runs: bool) -> BugFinding:
    old = cluster.leader()
    new, slave = cluster.followers()
    if old_master_runs:
        with raw_fault(cluster, CutNameServer(f"{old.id},{new.id}")):
            transfer(cluster, old=old, new=new, slave=slave)
    else:
        with kill_leader(cluster) as failover:
            new = failover.successor
    try:
        status = cluster.wait_caught_up(timeout_s=IN_SYNC_WITHIN_S)
    except NotReadyError:
        status = cluster.status().groups[0]
    connected = len(connections(cluster, slave, old))
    return BugFinding(
        "follows-old-master",
        BugStatus.NOT_SEEN if len(status.in_sync) == len(cluster.peers) else BugStatus.REPRODUCED,
        (
            f"{new} replaced {old} as the master; {slave} is connected to {old} {connected} times",
            f"afterwards: {status.summary}",
        ),
    )


@pytest.mark.parametrize(
    ("version", "old_master_runs", "expected"),
    [
        pytest.param("5.5.0", True, BugStatus.REPRODUCED, id="5.5.0-old-master-runs-red"),
        pytest.param("5.5.0", False, BugStatus.NOT_SEEN, id="5.5.0-old-master-killed-green"),
    ],
)
def test_a_slave_goes_on_copying_from_the_old_master(old_master_runs: bool, check: Check) -> None:
    check(change_the_master, old_master_runs=old_master_runs)


@pytest.mark.parametrize("version", ["5.5.0"])
def test_rmqkit_restarts_the_slave_and_the_verdict_notes_it(cluster: Cluster) -> None:
    old = cluster.leader()
    new, slave = cluster.followers()
    with inject(cluster, CutNameServer(f"{old.id},{new.id}"), timeout_s=150) as injection:
        transfer(cluster, old=old, new=new, slave=slave)
    assert len(cluster.status().groups[0].in_sync) == len(cluster.peers)
    assert f"restarted: {slave} did not rejoin" in str(judge(injection.history))

"""On every version, the leader stays broker 0 in the NameServer while a follower restarts.

Before 4.6.0, a broker that starts as a master registers as broker 0 even if another broker leads (rocketmq #1464, PR
#1471). rmqkit's brokers start as slaves. ``tests/brokers/known_bugs`` covers brokers that start as masters.
"""

from __future__ import annotations

import pytest
from killed_peers import kill_peers

from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.failover, pytest.mark.kills_broker]


def other_broker_zeros_during_restart(cluster: Cluster, victim: Peer) -> list[str | None]:
    """Restart a follower, and return every broker other than the leader that was broker 0 in the meantime."""
    leader, nameserver = cluster.leader(), cluster.nameserver()
    masters: list[str | None] = []

    with kill_peers(cluster, [victim]):

        def unregistered() -> bool | Pending:
            ids = nameserver.cluster_info().brokers[leader.group].addresses
            return victim.address not in ids.values() or Pending(f"{ids}")

        wait_until(unregistered, label=f"{victim} is gone from the NameServer", timeout_s=20)
        cluster.start_process(victim)

        def back_as_follower() -> bool | Pending:
            ids = nameserver.cluster_info().brokers[leader.group].addresses
            if not masters or masters[-1] != ids.get(0):
                masters.append(ids.get(0))
            settled = victim.address in ids.values() and ids.get(0) == leader.address
            return settled or Pending(f"the NameServer says {ids}")

        wait_until(back_as_follower, label=f"{victim} is back under an id of its own", timeout_s=90, interval_s=0.01)

    assert cluster.leader() == leader, "the restart of a follower must not move the leadership"
    return [master for master in masters if master != leader.address]


def test_a_restarted_follower_never_takes_broker_0_from_the_leader(healthy_cluster: Cluster) -> None:
    assert other_broker_zeros_during_restart(healthy_cluster, healthy_cluster.followers()[0]) == []

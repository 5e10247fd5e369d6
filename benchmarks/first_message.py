"""Time from test start to the first acknowledged message, for ``RocketMQContainer`` and ``DLedgerCluster``.

Both begin with the image on the engine. The test creates its topic first.
"""

from __future__ import annotations

import os
import time

from _pairs import options, ratio, row

from rmqkit.client.broker import BrokerClient
from rmqkit.client.nameserver import NameServerClient
from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.producer import Producer
from rmqkit.testcontainers import DLedgerCluster, RocketMQContainer
from rmqkit.transport.pool import ChannelPool


def first_message_s(started: RocketMQContainer | DLedgerCluster) -> float:
    """Start the broker or cluster, send a message, and return the elapsed seconds."""
    began = time.perf_counter()
    with started, ChannelPool() as pool:
        nameserver = started.get_namesrv_address()
        (group,) = NameServerClient(pool, nameserver).cluster_info().brokers.values()
        assert group.master is not None
        BrokerClient(pool, group.master).create_topic("Orders")
        outcome = Producer(pool, [nameserver], producer_group="benchmark").send("Orders", b"first")
        assert isinstance(outcome, Acknowledged), outcome
        return time.perf_counter() - began


def main() -> None:
    """Alternate the two, ``--rounds`` times."""
    chosen = options(__doc__ or "", rounds=6)
    os.environ["TESTCONTAINERS_RYUK_DISABLED"] = "true"  # keep Ryuk's startup out of the measurement
    single: list[float] = []
    group: list[float] = []
    for _ in range(chosen.rounds):
        single.append(first_message_s(RocketMQContainer(chosen.version)))
        group.append(first_message_s(DLedgerCluster(chosen.version)))
    row("RocketMQContainer to the first message", single)
    row("DLedgerCluster to the first message", group)
    ratio("one container / three brokers", single, group)


if __name__ == "__main__":
    main()

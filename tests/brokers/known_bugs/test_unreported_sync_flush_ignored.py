"""DLedger ignores SYNC_FLUSH, so a power failure of all brokers loses acknowledged messages.

A message is acknowledged when a majority has it in memory. Another thread flushes the log, with a pause of 10 ms
(DLedgerMmapFileStore.FlushDataService). The test slows the disks down, so that this thread falls further behind.
It reads the disks before the brokers start again, because a torn entry can leave them without a master.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from typing import Any

import pytest
from by_verdict import finding_from, judge_topic, send_acked
from known_bug import WITH_FIXES, BugFinding, BugStatus, Check, in_store, raw_fault, red_and_green

from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.drills.load import SteadyTraffic
from rmqkit.faults import PowerCut, SlowDisk
from rmqkit.history import History, Outcome

pytestmark = [pytest.mark.cluster, pytest.mark.long]

TOPIC = "Orders"
DISK_KIB_PER_S = 256
BODY = secrets.token_bytes(3000)
"""200 of these per second are more than the disks can write."""


@pytest.fixture
def spec_overrides() -> Mapping[str, Any]:
    """A separate disk for each broker."""
    return PowerCut.spec_overrides


@pytest.fixture
def config() -> Mapping[str, str]:
    return {"brokerRole": "SLAVE", "flushDiskType": "SYNC_FLUSH"}


def cut_the_power_under_traffic(cluster: Cluster) -> BugFinding:
    history, brokers = History(), [peer.id for peer in cluster.peers]
    create_topic(cluster, TOPIC, queues=1)
    with (
        raw_fault(cluster, SlowDisk("all", kib_per_s=DISK_KIB_PER_S)),
        SteadyTraffic(cluster.nameservers, topic=TOPIC, history=history, threads=16, rate=200, body=BODY) as traffic,
    ):
        traffic.wait_acknowledged(200, timeout_s=cluster.timeout_s)
        history.add_fault_event("power-cut", "injected", *brokers)
        switch_on = PowerCut("all").apply(cluster, cluster.peers)
    logs = [in_store(cluster, peer, "head -c 8000000 dledger-*/data/*") for peer in cluster.peers]
    acked = [send.message_id.encode() for send in history.sends() if send.outcome is Outcome.ACKNOWLEDGED]
    copies = [sum(message_id in log for log in logs) for message_id in acked]
    evidence = f"of {len(acked)} acknowledged messages, {copies.count(0)} are on no disk, and {copies.count(1)} on one"
    if min(copies) < 2:
        return BugFinding("sync-flush-ignored", BugStatus.REPRODUCED, (evidence,))
    switch_on()
    history.add_fault_event("power-cut", "undone", *brokers)
    cluster.wait_ready()
    send_acked(cluster, TOPIC, history)
    verdict = judge_topic(cluster, TOPIC, history, Thresholds(min_replicas=3))
    return finding_from("sync-flush-ignored", history, verdict, "acknowledged-lost", evidence)


@red_and_green("4.9.8", WITH_FIXES)
def test_a_power_failure_loses_acknowledged_messages_despite_sync_flush(check: Check) -> None:
    check(cut_the_power_under_traffic)

"""Unreported: an entry that a power failure has torn is copied to all brokers, and leaves the group without a master.

DLedgerMmapFileStore.recover checks only the header of an entry. If its body is torn, the dispatch to the consume queues
never catches up, and a new leader waits for that. If its properties are torn, consumers get it without them.

A power failure with busy disks does this by itself (test_unreported_sync_flush_ignored.py). This test erases the end of
an unacknowledged entry instead, so that it can choose the place.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping

import pytest
from by_verdict import finding_from, judge_topic, send_acked
from known_bug import WITH_FIXES, BugFinding, BugStatus, Check, in_store, red_and_green, times_logged
from test_2178_lagging_peer_leads import wait_led

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.producer import QueueTarget, send_to
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds
from rmqkit.errors import NotReadyError
from rmqkit.history import History

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SECTOR_BYTES = 512
SERVED_WITHIN_S = 30
LOG = "dledger-*/data/*"
LONG_TEXT = secrets.token_hex(1500)
MESSAGES = {
    "body": OutgoingMessage("Torn", LONG_TEXT.encode()),
    "properties": OutgoingMessage("Torn", b"short", properties={"note": LONG_TEXT}),
}


@pytest.fixture
def config() -> Mapping[str, str]:
    """As in the Compose file."""
    return {"brokerRole": "SLAVE"}


def tear_the_last_entry(cluster: Cluster, part: str) -> BugFinding:
    history = History()
    for topic in ("Torn", "Orders"):
        create_topic(cluster, topic, queues=1, wait=topic == "Orders")
    send_acked(cluster, "Orders", history)
    leader, (first, second) = cluster.leader(), cluster.followers()
    assert leader.address is not None
    cluster.kill(first)
    cluster.kill(second)
    target = QueueTarget.of(leader.address, topic="Torn", queue_id=0, producer_group="known_bugs")
    send_to(cluster.pool, target, MESSAGES[part], timeout_s=2)
    cluster.kill(leader)
    sector = in_store(cluster, leader, f"head -c 1000000 {LOG}").index(LONG_TEXT.encode()) // SECTOR_BYTES + 1
    in_store(cluster, leader, f"dd if=/dev/zero of=$(ls {LOG}) bs={SECTOR_BYTES} seek={sector} count=16 conv=notrunc")
    in_store(cluster, leader, "rm -f dledger-*/rmqkit.synced")  # a power failure tears only what was not synced

    cluster.start_process(leader)
    cluster.start_process(first)
    wait_led(cluster, [leader, first], [leader, first])
    cluster.start_process(second)
    try:
        cluster.wait_ready(timeout_s=SERVED_WITHIN_S)
    except NotReadyError:
        assert times_logged(cluster, first, "[BUG]read total count not equals msg total size")
        return BugFinding("torn-entry", BugStatus.REPRODUCED, (f"no master {SERVED_WITHIN_S} s after the election",))
    if cluster.broker(cluster.leader()).max_offset("Torn", 0):
        return BugFinding("torn-entry", BugStatus.REPRODUCED, (f"consumers can read the message with the torn {part}",))
    send_acked(cluster, "Orders", history)
    verdict = judge_topic(cluster, "Orders", history, Thresholds(fault_required=False, min_replicas=3))
    return finding_from("torn-entry", history, verdict, "acknowledged-lost", f"the entry with the torn {part} is gone")


@pytest.mark.parametrize("part", MESSAGES)
@red_and_green("4.9.8", WITH_FIXES)
def test_a_torn_entry_is_copied_to_all_brokers(check: Check, part: str) -> None:
    check(tear_the_last_entry, part)

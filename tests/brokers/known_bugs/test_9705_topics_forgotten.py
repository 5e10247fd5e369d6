"""rocketmq #9705, #5905: after a power failure, a broker loses its topics, and their messages cannot be read.

Before 5.4.0, a broker does not flush topics.json. 4.9.8 writes a new file and renames it (MixAll.string2File). On ext4,
such a file can be empty on disk for up to 30 s, so a broker that lost power starts without topics. The messages are
still stored, and can be read once the topic is recreated with the same number of queues. 5.4.0 flushes the file
(ConfigManager.persist, PR #9706).

Seen on 4.9.8:
    after the power failure, n0 does not know the topic
    verdict: PASSED, after the topic was created again
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from typing import Any

import pytest
from by_verdict import judge_topic, send_acked
from known_bug import BugFinding, BugStatus, Check, raw_fault, red_and_green

from rmqkit.checks import Thresholds, VerdictStatus
from rmqkit.cluster import Cluster
from rmqkit.cluster.sidecar import run_beside
from rmqkit.cluster.topics import create_topic
from rmqkit.faults import PowerCut
from rmqkit.history import History
from rmqkit.spec.broker_conf import STORE_DIR

pytestmark = [pytest.mark.cluster, pytest.mark.long]

QUEUES = 4


@pytest.fixture
def spec_overrides() -> Mapping[str, Any]:
    """One broker with its own disk."""
    return {"mode": "single", **PowerCut.spec_overrides}


@pytest.fixture
def config() -> Mapping[str, str]:
    """Every message is flushed before it is acknowledged, so that only the topic can be lost."""
    return {"flushDiskType": "SYNC_FLUSH"}


def cut_the_power(cluster: Cluster) -> BugFinding:
    topic, history = f"forgotten-{secrets.token_hex(4)}", History()
    (broker,) = cluster.peers
    create_topic(cluster, topic, queues=QUEUES, wait=False)
    send_acked(cluster, topic, history)
    # This puts the new file's name on disk, which would otherwise take up to five seconds.
    run_beside(cluster, broker, ["sync", f"{STORE_DIR}/config"])
    with raw_fault(cluster, PowerCut("all", flush_config=False)):
        pass
    cluster.wait_ready()
    forgotten = topic not in cluster.broker(broker).topic_configs()
    create_topic(cluster, topic, queues=QUEUES, wait=False)
    verdict = judge_topic(cluster, topic, history, Thresholds(fault_required=False))
    assert verdict.status is VerdictStatus.PASSED, f"something else, too: {verdict}"
    return BugFinding(
        "topics-forgotten",
        BugStatus.REPRODUCED if forgotten else BugStatus.NOT_SEEN,
        (
            f"after the power failure, {broker} {'does not know' if forgotten else 'knows'} the topic",
            f"verdict: {verdict.status}, after the topic was created {'again' if forgotten else 'a second time'}",
        ),
    )


@red_and_green("4.9.8", "5.5.0")
def test_a_broker_forgets_its_topics_in_a_power_failure(check: Check) -> None:
    check(cut_the_power)

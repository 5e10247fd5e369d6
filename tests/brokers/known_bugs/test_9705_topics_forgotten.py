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
from known_bug import (
    WITH_FIXES,
    BugFinding,
    BugStatus,
    Check,
    in_store,
    raw_fault,
)

from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import Thresholds, VerdictStatus
from rmqkit.faults import PowerCut
from rmqkit.history import History

pytestmark = [pytest.mark.cluster, pytest.mark.long]

QUEUES = 4


@pytest.fixture
def spec_overrides(mode: str) -> Mapping[str, Any]:
    """A separate disk for each broker. With the fast timing, followers copy the topic before Linux writes it."""
    return {"mode": mode, "timing": "fast", **PowerCut.spec_overrides}


@pytest.fixture
def config() -> Mapping[str, str]:
    """Every message is flushed before the power fails, so that only the topic can be lost."""
    return {"flushDiskType": "SYNC_FLUSH"}


def cut_the_power(cluster: Cluster) -> BugFinding:
    topic, history = f"forgotten-{secrets.token_hex(4)}", History()
    create_topic(cluster, topic, queues=QUEUES)
    send_acked(cluster, topic, history)
    cluster.wait_caught_up()
    for peer in cluster.peers:
        # The folder config has the new file's name, which would otherwise take up to five seconds to reach the disk.
        in_store(cluster, peer, "find . ! -path './config/*' ! -name lost+found -exec sync {} + -o -prune")
    with raw_fault(cluster, PowerCut("all", flush_config=False)):
        pass
    cluster.wait_ready()
    broker = cluster.leader()
    forgotten = topic not in cluster.broker(broker).topic_configs()
    create_topic(cluster, topic, queues=QUEUES)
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


@pytest.mark.parametrize(
    ("version", "mode", "expected"),
    [
        pytest.param("4.9.8", "single", BugStatus.REPRODUCED, id="4.9.8-single-red"),
        pytest.param("5.5.0", "single", BugStatus.NOT_SEEN, id="5.5.0-single-green"),
        pytest.param("4.9.8", "dledger", BugStatus.REPRODUCED, id="4.9.8-dledger-red"),
        pytest.param(WITH_FIXES, "dledger", BugStatus.NOT_SEEN, id="4.9.8+fixes-dledger-green"),
    ],
)
def test_a_broker_forgets_its_topics_in_a_power_failure(check: Check) -> None:
    check(cut_the_power)

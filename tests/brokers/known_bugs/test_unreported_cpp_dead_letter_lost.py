"""Not reported: on RocketMQ 5.5, the dead letters of the C++ client are lost.

Its send-backs have no originTopic, which the broker needs for the metrics of a dead letter. The last one fails, and the
client commits past the message. There is no fault: the interceptor only shortens the 16 retries from almost five hours.
"""

from __future__ import annotations

import pytest
from known_bug import BugFinding, BugStatus, Check, red_and_green
from official_clients import CPP, SEND_OK, Client

from rmqkit import open_sandbox
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import judge_clients, traces

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def spec_overrides() -> dict[str, str]:
    return {"mode": "single"}


def fail_every_attempt(cluster: Cluster, version: str) -> BugFinding:
    create_topic(cluster, "orders", queues=1)
    with open_sandbox(cluster) as sandbox, Client(CPP, sandbox.namesrv_addr, "orders", version=version) as client:
        client.consume()
        sandbox.wait_consuming()
        assert client.produce("fail-99") == SEND_OK
        sandbox.wait_consumed(timeout_s=90)
        assert client.bodies == ["fail-99"] * 17
        # The broker fills its queues in the order of its log, so a dead letter would be visible before this message.
        assert client.produce("later") == SEND_OK
        client.wait_handled("later")
    dead_letters = cluster.broker(cluster.leader()).max_offset("%DLQ%orders", 0)
    verdict = judge_clients(sandbox.history)
    (finding,) = (*verdict.violations, *verdict.notes)
    assert finding.kind == ("dead-letter" if dead_letters else "lost-after-send-back")
    return BugFinding(
        "dead-letter-lost",
        BugStatus.NOT_SEEN if dead_letters else BugStatus.REPRODUCED,
        (f"messages in %DLQ%orders: {dead_letters}", finding.text, *traces(sandbox.history)[0].lines()[-3:]),
        judged=(verdict, sandbox.history),
    )


@red_and_green("5.5.1", "4.9.8")
def test_a_message_of_the_cpp_client_never_reaches_the_dead_letter_topic(check: Check, version: str) -> None:
    check(fail_every_attempt, version)

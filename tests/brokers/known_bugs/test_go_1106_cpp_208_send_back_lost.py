"""rocketmq-client-go #1106, rocketmq-client-cpp #208: a message is lost if the broker refuses its send-back.

Both clients commit past the message. The control run uses the Java client, which sends it to the retry topic itself.
"""

from __future__ import annotations

import pytest
from known_bug import BugFinding, BugStatus, Check
from official_clients import CPP, GO, JAVA, SEND_OK, Client

from rmqkit import open_sandbox
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import judge_clients, traces
from rmqkit.services.message_faults import RefuseSendBack

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def spec_overrides() -> dict[str, str]:
    return {"mode": "single"}


def refuse_the_send_back(cluster: Cluster, language: str) -> BugFinding:
    create_topic(cluster, "orders", queues=1)
    with (
        open_sandbox(cluster) as sandbox,
        Client(language, sandbox.namesrv_addr, "orders", version="5.5.1") as client,
    ):
        client.consume()
        sandbox.wait_consuming()
        with sandbox.inject(RefuseSendBack()) as fault:
            assert client.produce("fail-1") == SEND_OK
            sandbox.wait_consumed()
        assert fault.hits == 1
        # These retries work, and take longer than the 5 s after which a client would retry by itself.
        assert client.produce("fail-6") == SEND_OK
        client.wait_handled(*["fail-6"] * 7)
        is_lost = client.bodies.count("fail-1") == 1
    verdict = judge_clients(sandbox.history)
    assert [violation.kind for violation in verdict.violations] == ["lost-after-send-back"] * is_lost
    return BugFinding(
        "send-back-lost",
        BugStatus.REPRODUCED if is_lost else BugStatus.NOT_SEEN,
        tuple(line for trace in traces(sandbox.history, key="fail-1") for line in trace.lines()),
        judged=(verdict, sandbox.history),
    )


@pytest.mark.parametrize("version", ["4.9.8"])
@pytest.mark.parametrize(
    ("language", "expected"), [(GO, BugStatus.REPRODUCED), (CPP, BugStatus.REPRODUCED), (JAVA, BugStatus.NOT_SEEN)]
)
def test_a_message_is_lost_after_a_refused_send_back(check: Check, language: str) -> None:
    check(refuse_the_send_back, language)

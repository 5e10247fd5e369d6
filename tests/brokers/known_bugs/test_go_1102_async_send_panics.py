"""rocketmq-client-go #1102: an asynchronous send that gets no answer crashes the process. Affects v2.1.2.

defaultProducer.sendAsync passes the timeout to the callback, and then reads the missing answer. The control run uses
the Java client.
"""

from __future__ import annotations

import pytest
from known_bug import BugFinding, BugStatus, Check
from official_clients import GO, JAVA, SEND_OK, Client

from rmqkit import open_sandbox
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import judge_clients
from rmqkit.errors import DriverError
from rmqkit.services.message_faults import LostAck

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def spec_overrides() -> dict[str, str]:
    return {"mode": "single"}


def lose_the_answer(cluster: Cluster, language: str) -> BugFinding:
    create_topic(cluster, "orders")
    with (
        open_sandbox(cluster) as sandbox,
        Client(language, sandbox.namesrv_addr, "orders", version="5.5.1") as client,
    ):
        client.produce_until_acknowledged("first")
        assert client.produce("answered", mode="async") == SEND_OK
        with sandbox.inject(LostAck()) as fault:
            try:
                result = client.produce("unanswered", mode="async")
                for _ in range(100):  # the crash follows the callback
                    assert client.produce("later") == SEND_OK
                seen, evidence = BugStatus.NOT_SEEN, [f"the {language} client went on after {result[:120]}"]
            except DriverError:
                client.release()
                seen, evidence = BugStatus.REPRODUCED, [line for line in client.last_lines if "SendResponse" in line]
        assert fault.hits == 1
    judged = judge_clients(sandbox.history), sandbox.history
    return BugFinding("async-send-panics", seen, tuple(evidence), judged, output=tuple(client.last_lines))


@pytest.mark.parametrize(
    ("version", "language", "expected"), [("4.9.8", GO, BugStatus.REPRODUCED), ("4.9.8", JAVA, BugStatus.NOT_SEEN)]
)
def test_an_unanswered_asynchronous_send_crashes_the_process(check: Check, language: str) -> None:
    check(lose_the_answer, language)

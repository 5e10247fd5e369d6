"""The requests behind the live page, on real brokers."""

from __future__ import annotations

import json
import secrets
import socket
from collections.abc import Iterator
from typing import Any

import pytest
from http_api import call
from official_clients import CPP, GO, JAVA, SEND_OK, Client

from rmqkit.client.consumer import GroupConsumer
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.nameserver import NameServerClient
from rmqkit.client.producer import Producer
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.services.api import ApiServer, serve_api
from rmqkit.services.api.window import KEPT_EVENTS
from rmqkit.services.sandbox import Sandbox
from rmqkit.waiting import Pending, wait_until

pytestmark = pytest.mark.cluster


@pytest.fixture
def topic() -> str:
    return f"live-{secrets.token_hex(4)}"


@pytest.fixture
def api(rmq_sandbox: Sandbox) -> Iterator[ApiServer]:
    with serve_api(rmq_sandbox, bounded=True) as server:
        yield server


def find(api: ApiServer, key: str) -> Any:
    (message,) = call(api, f"GET /messages/newest?key={key}")["messages"]
    return message


def wait_for_group(api: ApiServer, name: str, **expected: object) -> None:
    def probe() -> bool | Pending:
        groups = {group["name"]: group for group in call(api, "GET /overview")["consumer_groups"]}
        return groups.get(name, {}).items() >= expected.items() or Pending(str(groups))

    wait_until(probe, label=f"{name} has {expected}", timeout_s=30)


def test_a_message_that_nobody_received_has_its_whole_body(api: ApiServer, topic: str) -> None:
    body = "订单" * 5000
    call(api, "POST /messages", topic=topic, body=body, keys=["order-1"], properties={"shop": "7"}, delay_level=16)
    call(api, "POST /messages", topic=topic, body="other")
    assert [each["body"] for each in call(api, "GET /messages/newest")["messages"]] == ["other", body[:200]]
    path = f"/messages/{find(api, 'order-1')['id']}"
    wait_until(
        lambda: call(api, f"GET {path}")["body"] == body or Pending("only its beginning"),
        label="the body is readable",
        timeout_s=30,
    )
    assert call(api, f"GET {path}")["properties"]["shop"] == "7"
    call(api, f"POST {path}/redeliver", 409)
    assert call(api, "GET /verdict")["status"] == "INCONCLUSIVE"
    call(api, "POST /reset")
    call(api, f"GET {path}", 404)


def test_a_message_without_an_id_is_readable_whatever_its_names(
    api: ApiServer, rmq_sandbox: Sandbox, topic: str
) -> None:
    call(api, "POST /topics", name=topic)
    nameserver = NameServerClient(rmq_sandbox.cluster.pool, rmq_sandbox.namesrv_addr.split(";")[0])
    (broker,) = nameserver.cluster_info().brokers.values()
    fields = {"producerGroup": "\ud800", "topic": topic, "defaultTopic": topic, "defaultTopicQueueNums": "1"}
    fields |= dict.fromkeys(("queueId", "sysFlag", "bornTimestamp", "flag"), "0")
    request = {"code": RequestCode.SEND_MESSAGE, "flag": 0, "opaque": 1, "version": 400, "extFields": fields}
    header = json.dumps(request).encode()
    frame = len(header).to_bytes(4) + header + b"x" * 300
    with socket.create_connection(tuple(broker.master.split(":")), timeout=60) as connection:
        connection.sendall(len(frame).to_bytes(4) + frame)
        assert connection.recv(1)
    assert "\\ud800" in [flow["group"] for flow in call(api, "GET /overview")["flows"]]
    path = f"/messages/{find(api, 'xxx')['id']}"
    wait_until(
        lambda: call(api, f"GET {path}")["is_complete"] or Pending("only its beginning"),
        label="the body is readable",
        timeout_s=30,
    )


@pytest.mark.parametrize("language", [GO, *(pytest.param(name, marks=pytest.mark.long) for name in (JAVA, CPP))])
def test_an_official_client_gets_a_message_early_and_again(
    api: ApiServer, rmq_sandbox: Sandbox, rmq_version: str, topic: str, language: str
) -> None:
    with Client(language, rmq_sandbox.namesrv_addr, topic, version=rmq_version) as client:
        client.consume()
        rmq_sandbox.wait_consuming(topic)
        assert client.produce("fail-1") == SEND_OK
        assert client.produce("committed", mode="sync" if language != JAVA else "transaction") == SEND_OK
        for body in ("early", "late"):
            call(api, "POST /messages", topic=topic, body=body, delay_level=16)
        call(api, f"POST /messages/{find(api, 'early')['id']}/due")
        client.wait_handled("early", "committed")
        for body in ("early", "committed"):
            call(api, f"POST /messages/{find(api, body)['id']}/redeliver")
        client.wait_handled("early", "early", "committed", "committed", "fail-1", "fail-1")
        wait_for_group(api, topic, members=1, lag=0, retries=1, dead_letters=0)

    assert find(api, "late")["is_delayed"]
    assert find(api, "early").items() >= {"deliveries": 2, "is_delayed": False}.items()
    assert {event["kind"] for event in find(api, "early")["events"]} == {"send", "made-due", "deliver", "commit"}
    assert {"topic": topic, "role": "handler", "group": topic, "messages": 5} in call(api, "GET /overview")["flows"]
    wait_for_group(api, topic, members=0)
    call(api, "POST /messages", topic=topic, body="unread")
    wait_for_group(api, topic, lag=1)
    call(api, "POST /reset")
    wait_for_group(api, topic, members=0, lag=1)


def test_a_consumer_that_is_stuck_from_its_start_has_a_lag(api: ApiServer, rmq_sandbox: Sandbox, topic: str) -> None:
    call(api, "POST /messages", topic=topic, body="unread")
    with GroupConsumer(rmq_sandbox.namesrv_addr.split(";"), topic, topics={topic: "*"}, timeout_s=60):
        wait_for_group(api, topic, members=1, lag=1)
        call(api, "POST /reset")
        wait_for_group(api, topic, members=1, lag=1)


@pytest.mark.parametrize("bounded", [True, pytest.param(False, marks=pytest.mark.long)])
def test_only_serve_drops_events_and_says_so(rmq_sandbox: Sandbox, topic: str, bounded: bool) -> None:
    rmq_sandbox.use_topic(topic)
    producer = Producer(rmq_sandbox.cluster.pool, rmq_sandbox.namesrv_addr.split(";"), timeout_s=60)
    with serve_api(rmq_sandbox, bounded=bounded) as api:
        recorded = rmq_sandbox.whole_history.client_event_count
        producer.send(topic, b"first", properties={"__STARTDELIVERTIME": "1"})
        for _ in range(2 * KEPT_EVENTS // 100):
            producer.send_batch([OutgoingMessage(topic, b"x") for _ in range(100)])
        assert call(api, "GET /verdict")["status"] == ("INCONCLUSIVE" if bounded else "PASSED")
        assert "delay-ignored" in [finding["kind"] for finding in call(api, "GET /overview")["findings"]]
        assert ("dropped the oldest" in call(api, "GET /messages?key=first")["text"]) is bounded
        assert (rmq_sandbox.whole_history.client_event_count == recorded) is bounded


@pytest.mark.long
def test_the_api_answers_while_the_leader_is_dead(api: ApiServer, rmq_sandbox: Sandbox, topic: str) -> None:
    leader = rmq_sandbox.cluster.leader()
    call(api, "POST /topics", name=topic)
    call(api, "POST /messages", topic=topic, body="kept")
    path = f"/messages/{find(api, 'kept')['id']}"
    fault = call(api, "POST /leader/kill")
    assert not rmq_sandbox.cluster.state(leader).running
    assert "undo" in call(api, "POST /leader/kill", 409)["hint"]
    assert call(api, "GET /overview")["flows"]
    assert call(api, f"GET {path}")["body"] == "kept"
    call(api, f"DELETE /faults/{fault['id']}")
    call(api, f"POST {path}/redeliver")

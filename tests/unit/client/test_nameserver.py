"""Requests to NameServers, and routes from several of them."""

from __future__ import annotations

from typing import Any

import pytest
from captured_answers import VERSIONS, fail, replay, request, respond
from scripted_pool import Handler, ScriptedPool

from rmqkit.client.nameserver import NameServerClient, Routes
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command, encode
from rmqkit.errors import ConnectFailedError, UsageError

ONE, TWO = "127.0.0.1:9876", "127.0.0.1:9877"
ROUTE = RequestCode.GET_ROUTEINTO_BY_TOPIC
LEADERLESS = (
    b'{"brokerDatas":[{"brokerAddrs":{2:"10.0.0.2:30921"},"brokerName":"RaftNode00","cluster":"RaftCluster"}],'
    b'"queueDatas":[{"brokerName":"RaftNode00","perm":6,"readQueueNums":4,"topicSynFlag":0,"writeQueueNums":4}]}'
)


@pytest.fixture
def pool() -> ScriptedPool:
    return ScriptedPool()


def sent(pool: ScriptedPool) -> bytes:
    return encode(pool.requests[-1].command, opaque=7)


@pytest.mark.parametrize("version", VERSIONS)
def test_requests_and_answers_match_captured_ones(pool: ScriptedPool, version: str) -> None:
    client = NameServerClient(pool, ONE)
    pool.on(ONE, RequestCode.GET_BROKER_CLUSTER_INFO, replay(version, "cluster_info"))
    pool.on(ONE, ROUTE, replay(version, "route"))
    pool.on(ONE, RequestCode.GET_ALL_TOPIC_LIST_FROM_NAMESERVER, replay(version, "topics"))

    group = client.cluster_info().brokers["RaftNode00"]
    assert group.master is not None
    assert sent(pool) == request(version, "cluster_info")

    route = client.topic_route("VectorTopic")
    assert route.broker("RaftNode00") == group
    assert sent(pool) == request(version, "route")

    assert "VectorTopic" in client.topics()
    assert sent(pool) == request(version, "topics")


def test_the_next_nameserver_is_asked_if_one_is_down_or_has_no_route(pool: ScriptedPool) -> None:
    routes = Routes(pool, [ONE, TWO])
    pool.on(TWO, ROUTE, replay("4.9.8", "route"))
    assert routes.get("VectorTopic").queues
    routes.refresh("VectorTopic")
    assert pool.codes(ONE) == (ROUTE,), "a dead NameServer must not cost a timeout for every route"
    pool.on(ONE, ROUTE, replay("4.9.8", "route"))
    pool.on(TWO, ROUTE, replay("4.9.8", "route_unknown"))
    routes.forget("VectorTopic")
    assert routes.get("VectorTopic").queues
    assert pool.codes(ONE) == (ROUTE, ROUTE)


def test_if_a_nameserver_knows_no_master_the_next_one_is_asked(pool: ScriptedPool) -> None:
    pool.on(ONE, ROUTE, respond(body=LEADERLESS))
    pool.on(TWO, ROUTE, replay("4.9.8", "route"))
    (led,) = Routes(pool, [ONE, TWO]).get("VectorTopic").brokers
    assert led.master is not None
    pool.on(TWO, ROUTE, respond(body=LEADERLESS))
    (leaderless,) = Routes(pool, [ONE, TWO]).get("VectorTopic").brokers
    assert dict(leaderless.addresses) == {2: "10.0.0.2:30921"}, (
        "where nobody knows a master, what is known is the route"
    )


def led_by(address: str) -> Handler:
    body = (
        f'{{"brokerDatas":[{{"brokerAddrs":{{0:"{address}"}},"brokerName":"b","cluster":"c"}}],"queueDatas":'
        '[{"brokerName":"b","perm":6,"readQueueNums":4,"topicSynFlag":0,"writeQueueNums":4}]}'
    )
    return respond(body=body.encode())


def test_a_nameserver_with_an_old_leader_does_not_win(pool: ScriptedPool) -> None:
    """A NameServer that is cut off from the brokers names the old leader for two minutes."""
    pool.on(ONE, ROUTE, led_by("old:1"))
    pool.on(TWO, ROUTE, led_by("new:1"))
    routes = Routes(pool, [ONE, TWO])
    assert [broker.master for broker in routes.get("T").brokers] == ["old:1"]
    routes.forget("T", failed="old:1")
    assert [broker.master for broker in routes.get("T").brokers] == ["new:1"]
    assert [broker.master for broker in routes.refresh("T", doubted=["old:1"]).brokers] == ["new:1"]
    pool.on(TWO, ROUTE, led_by("old:1"))
    routes.forget("T", failed="old:1")
    assert [broker.master for broker in routes.get("T").brokers] == ["old:1"], "nobody knows better"


def test_an_unreachable_nameserver_costs_little_time(pool: ScriptedPool) -> None:
    waited: list[tuple[str, float]] = []
    request = pool.request

    def noted(address: str, command: Any, *, timeout_s: float) -> Any:
        waited.append((address, timeout_s))
        return request(address, command, timeout_s=timeout_s)

    pool.request = noted  # type: ignore[method-assign]
    pool.on(ONE, ROUTE, respond(body=LEADERLESS))
    pool.on(TWO, ROUTE, fail(ConnectFailedError("down", address=TWO, request_sent=False)))
    assert Routes(pool, [ONE, TWO], timeout_s=3).get("T").queues
    assert waited == [(ONE, 3), (TWO, 0.3)]


@pytest.mark.parametrize("nameservers", [" ; ", []])
def test_routes_need_a_nameserver(pool: ScriptedPool, nameservers: Any) -> None:
    with pytest.raises(UsageError, match="give at least one address"):
        Routes(pool, nameservers)


def test_a_route_that_lacks_one_master_expires(pool: ScriptedPool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, a producer never returns to a group after its election."""
    monkeypatch.setattr("rmqkit.client.nameserver._PARTIAL_ROUTE_S", -60)
    partial = LEADERLESS.replace(b"[", b'[{"brokerAddrs":{0:"10.0.0.3:1"},"brokerName":"b","cluster":"c"},', 1)
    routes = Routes(pool, [ONE])
    pool.on(ONE, ROUTE, lambda command: Command.answer(command, body=partial))
    first = routes.get("T")
    pool.on(ONE, ROUTE, lambda command: Command.answer(command, code=1))
    assert routes.get("T") is first, "it is better than none"
    pool.on(ONE, ROUTE, lambda command: Command.answer(command, body=partial.replace(b"{2:", b"{0:")))
    assert all(broker.master for broker in routes.get("T").brokers)
    assert routes.get("T") is routes.get("T")

"""`rmqkit status` compares busy queues by the positions of their messages in the log."""

from __future__ import annotations

import itertools
import json
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, cast

import pytest
from memory_broker import stored
from scripted_group import N0, N1, NAMESRV, PEER_SET, PEERS, ScriptedGroup
from scripted_pool import Handler
from stored_bytes import encode_stored

from rmqkit.cli.metrics import collect_metrics
from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.status import ClusterStatus, fetch_status
from rmqkit.deployments import copies

RANGE = {"nextBeginOffset": 10, "minOffset": 0, "maxOffset": 10}
EMPTY = partial(Command.answer, code=ResponseCode.PULL_RETRY_IMMEDIATELY, ext=RANGE)


def at(position: int) -> Handler:
    return partial(Command.answer, ext=RANGE, body=encode_stored(replace(stored(0, 9), physical_offset=position)))


def with_body(body: object) -> Handler:
    return partial(Command.answer, body=json.dumps(body).encode())


def refusal(code: int) -> Handler:
    return partial(Command.answer, code=code)


def offsets(value: Callable[[], int]) -> Handler:
    return lambda request: Command.answer(request, ext={"offset": value() if int(request.ext["queueId"]) < 2 else 0})


class BusyGroup(ScriptedGroup):
    """Brokers of 4.5.1 with two queues. They grow from 8 to 10 messages during the comparison, so the ends agree."""

    def __init__(self) -> None:
        super().__init__()
        topics = {"topicConfigTable": {"Orders": {"readQueueNums": 2, "writeQueueNums": 2, "perm": 6}}}
        route = {"queueDatas": [{"brokerName": N0.group, "readQueueNums": 2, "writeQueueNums": 2, "perm": 6}]}
        self.pool.on(NAMESRV, RequestCode.GET_ROUTEINTO_BY_TOPIC, with_body(route))
        self.pool.on(NAMESRV, RequestCode.GET_ALL_TOPIC_LIST_FROM_NAMESERVER, with_body({"topicList": ["Orders"]}))
        for peer in PEERS:
            self.on(peer, RequestCode.GET_ALL_TOPIC_CONFIG, with_body(topics))
            self.on(peer, RequestCode.QUERY_CONSUME_QUEUE, Command.answer)
            self.on(peer, RequestCode.GET_MIN_OFFSET, offsets(lambda: 0))
            self.on(peer, RequestCode.GET_MAX_OFFSET, offsets(lambda: 10))
            self.on(peer, RequestCode.PULL_MESSAGE, at(500))
        self.on(N0, RequestCode.GET_MAX_OFFSET, offsets(itertools.chain([8, 8], itertools.repeat(10)).__next__))

    def on(self, peer: Peer, code: RequestCode, *handlers: Handler) -> None:
        self.pool.on(str(peer.address), code, *handlers)

    def compare(self) -> ClusterStatus:
        pool = cast("Any", self.pool)
        return copies.compare_copies(pool, fetch_status(pool, PEER_SET, [NAMESRV]))

    def in_sync(self) -> list[str]:
        lines = collect_metrics(cast("Any", self.pool), PEER_SET, [NAMESRV])
        return [line.partition("peer=")[2] for line in lines if line.startswith("rmqkit_replica_in_sync")]


@pytest.mark.parametrize("peer", [N0, N1], ids=["leader", "follower"])
@pytest.mark.parametrize("pull", [EMPTY, refusal(ResponseCode.SYSTEM_ERROR)], ids=["empty", "an error"])
def test_an_unreadable_queue_is_not_healthy(peer: Peer, pull: Handler) -> None:
    group, scraped = BusyGroup(), BusyGroup()
    for each in (group, scraped):
        each.on(peer, RequestCode.PULL_MESSAGE, pull)
    status = group.compare()
    assert not status.healthy
    (problem,) = status.problems
    assert problem.kind == "not-compared"
    assert str(peer.address) in problem.cause
    assert scraped.in_sync() == []


def test_a_refused_queue_is_named_and_hides_no_gap_in_another() -> None:
    group = BusyGroup()
    group.on(N1, RequestCode.PULL_MESSAGE, refusal(ResponseCode.NO_PERMISSION), at(500))
    status = group.compare()
    assert status.healthy
    assert "not compared in RaftNode00: queues of n1 that may not be read: Orders/" in str(status.not_checked)

    group = BusyGroup()
    group.on(N1, RequestCode.PULL_MESSAGE, refusal(ResponseCode.NO_PERMISSION), at(600))
    assert [problem.kind for problem in group.compare().problems] == ["queues-differ"]


def test_a_follower_gets_time_to_copy_a_new_topic() -> None:
    group = BusyGroup()
    group.on(N1, RequestCode.PULL_MESSAGE, refusal(ResponseCode.TOPIC_NOT_EXIST), at(500))
    status = group.compare()
    assert (status.healthy, status.not_checked) == (True, ())


@pytest.mark.parametrize("peer", [N0, N1], ids=["leader", "follower"])
def test_an_expired_message_is_not_read(peer: Peer) -> None:
    group = BusyGroup()
    group.on(peer, RequestCode.GET_MIN_OFFSET, offsets(lambda: 10))
    group.on(peer, RequestCode.PULL_MESSAGE, EMPTY)
    status = group.compare()
    assert (status.healthy, status.not_checked) == (True, ())
    assert RequestCode.PULL_MESSAGE not in group.pool.codes(str(peer.address))


@pytest.mark.parametrize("peer", [N0, N1], ids=["leader", "follower"])
def test_the_broker_with_the_later_message_at_an_offset_has_the_gap(peer: Peer) -> None:
    group, scraped = BusyGroup(), BusyGroup()
    for each in (group, scraped):
        each.on(peer, RequestCode.PULL_MESSAGE, at(600))
    (problem,) = group.compare().problems
    assert problem.subject == peer.id
    assert "Orders/0 (a gap at or before offset 9)" in problem.cause
    assert f"repair {peer.id} " in problem.remedy
    assert ("stop the producers" in problem.remedy) == (peer == N0)
    assert scraped.in_sync() == [f'"{each.id}"}} {float(each != peer)}' for each in PEERS]


def test_a_leader_with_shorter_queues_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copies, "PUSHED_WITHIN_S", 0)
    group = BusyGroup()
    group.on(N0, RequestCode.GET_MAX_OFFSET, offsets(lambda: 8))
    (problem,) = group.compare().problems
    assert problem.subject == "n0"
    assert "Orders/0 (ends at 8, not 10)" in problem.cause

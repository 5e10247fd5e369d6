"""Outgoing messages, their ids, and the choice of their queue."""

from __future__ import annotations

import os
import time
import zlib
from typing import Any

import pytest

from rmqkit.client.message import OutgoingMessage, new_message_id, pack_body
from rmqkit.client.producer import TopicTargets
from rmqkit.client.protocol.bodies import BrokerData, QueueData, TopicRoute
from rmqkit.client.protocol.frames import MAX_FRAME_BYTES
from rmqkit.client.protocol.messages import SendHeader, SendRequest, decode_properties
from rmqkit.errors import UsageError


def test_ids_keys_delay_and_sharding_key_travel_as_properties() -> None:
    message = OutgoingMessage(
        "T", b"x", keys=("k1", "m"), properties={"p": "q"}, delay_level=3, sharding_key="k", tags="A", message_id="m"
    )
    assert decode_properties(message.encoded_properties) == {
        "p": "q",
        "KEYS": "k1 m",
        "UNIQ_KEY": "m",
        "TAGS": "A",
        "DELAY": "3",
        "__SHARDINGKEY": "k",
    }


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"topic": ""}, "not a topic name"),
        ({"topic": "T" * 128}, "not a topic name"),
        ({"topic": ["T"]}, "not a topic name"),
        ({"body": b""}, "no body"),
        ({"body": bytes(16_777_216)}, "a body of 16777216 bytes does not fit"),
        ({"keys": ["a b"]}, "not a message key"),
        ({"keys": "abc"}, "keys is the string"),
        ({"delay_level": -1}, "delay_level is"),
        *(
            ({"properties": {name: "1"}}, f"properties may not contain {name}")
            for name in ("KEYS", "DELAY", "TRAN_MSG", "PGROUP", "__SHARDINGKEY", "REAL_TOPIC", "UNIQ_KEY")
        ),
        ({"properties": {"p": ""}}, "property 'p' is empty"),
        ({"properties": {"a": "b\x01c"}}, "neither may contain"),
        ({"properties": {"p": "é" * 16_400}}, "properties of 328"),
        ({"tags": "a\x02b"}, "neither may contain"),
        ({"body": "paid"}, "the body is 'paid' (str)"),
        ({"body": None}, "the body is None (NoneType)"),
        ({"keys": [7]}, "not a message key: 7 (int)"),
        ({"properties": {"price": 0}}, "property 'price' is 0 (int)"),
        ({"tags": "\udcff"}, r"contain '\udcff', which is half of a surrogate pair"),
    ],
)
def test_messages_that_would_arrive_changed_are_refused(options: dict[str, Any], text: str) -> None:
    with pytest.raises(UsageError) as caught:
        OutgoingMessage(**({"topic": "T", "body": b"x"} | options))
    assert text in caught.value.what


def test_the_largest_allowed_message_fits_into_a_frame() -> None:
    message = OutgoingMessage("T", bytes(15_728_640), properties={"p": "\U0001f600" * 8_100})
    header = SendHeader.of(producer_group="g" * 255, topic="T" * 127, queue_id=10**9, broker_name="b" * 255)
    request = SendRequest(header, properties=message.encoded_properties, body=message.body, sys_flag=1, born_ms=10**13)
    assert len(request.frame(2**31 - 1)) <= MAX_FRAME_BYTES + 4


def test_long_bodies_are_compressed_where_it_helps() -> None:
    assert pack_body(b"a" * 4096, over=4096) == (b"a" * 4096, 0)
    packed, flag = pack_body(b"a" * 4097, over=4096)
    assert (zlib.decompress(packed), flag) == (b"a" * 4097, 1)
    noise = os.urandom(5000)
    assert pack_body(noise, over=4096) == (noise, 0)
    assert pack_body(b"a" * 99999, over=None) == (b"a" * 99999, 0)


def test_message_ids_are_unique_even_if_the_clock_jumps(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [1_790_000_000_000_000_000]
    monkeypatch.setattr(time, "time_ns", lambda: now[0])
    values = set()
    for number in range(70_000):
        if number % 1000 == 0:
            now[0] += (-1) ** (number // 1000) * 40 * 86_400 * 10**9  # jump back and forth by more than a month
        values.add(new_message_id())
    assert len(values) == 70_000
    assert {len(item) for item in values} == {32}


def targets(*groups: tuple[str, int, str | None]) -> TopicTargets:
    route = TopicRoute(
        queues=tuple(QueueData(name, read_queues=n, write_queues=n, perm=6) for name, n, _ in groups),
        brokers=tuple(BrokerData(name, "c", {0: master} if master else {1: "x:1"}) for name, _, master in groups),
    )
    return TopicTargets("T", route, producer_group="g")


@pytest.mark.parametrize(("key", "queue"), [("TagA", 7), ("hello world", 4), ("polygenelubricants", 0), ("订单", 3)])
def test_a_sharding_key_selects_the_same_queue_as_in_java(key: str, queue: int) -> None:
    target, _ = targets(("b", 8, "a:1")).choose(sharding_key=key)
    assert target is not None
    assert target.queue_id == queue


def test_a_key_whose_group_has_no_leader_is_refused_and_not_moved() -> None:
    all_up, one_down = targets(("a", 4, "a:1"), ("b", 4, "b:1")), targets(("a", 4, None), ("b", 4, "b:1"))
    moved = 0
    for number in range(50):
        before, _ = all_up.choose(sharding_key=f"k{number}")
        now, why = one_down.choose(sharding_key=f"k{number}")
        assert before is not None
        if before.broker_name == "a":
            assert now is None
            assert "to which the sharding key belongs" in why
            moved += 1
        else:
            assert now is not None
            assert (now.address, now.queue_id) == (before.address, before.queue_id)
    assert moved


def test_queue_and_sharding_key_exclude_each_other() -> None:
    with pytest.raises(UsageError, match="both queue_id=1 and a sharding key"):
        targets(("b", 8, "a:1")).choose(queue_id=1, sharding_key="k")

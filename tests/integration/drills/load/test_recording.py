"""Recording sends, deliveries and committed offsets."""

from __future__ import annotations

import json
import threading
from dataclasses import replace
from typing import Self

import pytest
from scripted_pool import ScriptedPool

from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.records import send_record
from rmqkit.drills.checks import Thresholds, judge
from rmqkit.drills.load.plan import ReceivePlan
from rmqkit.drills.load.recording import CommittedOffsets, ReceivedRow, record_received, sample_offsets
from rmqkit.history import History, OffsetRecord, Outcome, ReceiveRecord
from rmqkit.waiting import Pending, wait_until


def test_received_messages_are_recorded() -> None:
    history = History()
    plan = ReceivePlan(consumer_group="g", topic="T")
    record_received(history, plan, [])
    record_received(history, plan, [ReceivedRow("m1", 0, 3, 7, 10), ReceivedRow("m2", 1, 0, 2, 11, retried=True)])
    assert list(history.receives()) == [
        ReceiveRecord("g/0", "m1", "T", 3, 7, 10),
        ReceiveRecord("g/1", "m2", "T", -1, -1, 11),
    ]


LEADER = "127.0.0.1:30911"
NAMESERVER = "127.0.0.1:1"
ANY = Thresholds(min_acked_before=0, min_acked_after=0, fault_required=False)
ACKED, REFUSED, UNKNOWN = Outcome.ACKNOWLEDGED, Outcome.REFUSED, Outcome.UNKNOWN


def test_committed_offsets_are_recorded() -> None:
    pool, history = ScriptedPool(), History()
    table = {"T@g": {"0": 5, "1": 9}, "T@h": {"0": 3}, "U@g": {"0": 1}}
    body = json.dumps({"offsetTable": table}).encode()
    pool.on(LEADER, RequestCode.GET_ALL_CONSUMER_OFFSET, lambda command: Command.answer(command, body=body))
    assert sample_offsets(pool, LEADER, consumer_group="g", topic="T", history=history) == {0: 5, 1: 9}
    records = list(history.offsets())
    assert [replace(item, start_ns=0, end_ns=0) for item in records] == [
        OffsetRecord("g", "T", 0, 5, 0, 0),
        OffsetRecord("g", "T", 1, 9, 0, 0),
    ]
    assert all(history.start_ns <= item.start_ns <= item.end_ns for item in records)


# ---- sampling during a load


class Pool(ScriptedPool):
    """A stand-in for a pool that is used in a ``with`` block."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        return


class Topic:
    """The answers of a NameServer and brokers about topic T and group g."""

    def __init__(self) -> None:
        self.pool = Pool()
        self.masters = {"b": LEADER}
        self.role = "SYNC_MASTER"
        self.committed = 5
        self.polled = threading.Semaphore(0)
        self.pool.on(NAMESERVER, RequestCode.GET_ROUTEINTO_BY_TOPIC, self._route)
        self.pool.on(LEADER, RequestCode.GET_BROKER_CONFIG, self._config)
        self.pool.on(LEADER, RequestCode.GET_ALL_CONSUMER_OFFSET, self._offsets)

    def _route(self, command: Command) -> Command:
        brokers = [{"brokerName": name, "brokerAddrs": {"0": at}} for name, at in self.masters.items()]
        return Command.answer(command, body=json.dumps({"queueDatas": [], "brokerDatas": brokers}).encode())

    def _config(self, command: Command) -> Command:
        self.polled.release()
        return Command.answer(command, body=f"brokerId=0\nbrokerRole={self.role}\n".encode())

    def _offsets(self, command: Command) -> Command:
        return Command.answer(command, body=json.dumps({"offsetTable": {"T@g": {"0": self.committed}}}).encode())


@pytest.fixture
def topic(monkeypatch: pytest.MonkeyPatch) -> Topic:
    records = Topic()
    monkeypatch.setattr("rmqkit.cluster.samples.ChannelPool", lambda **_: records.pool)
    return records


def sampled(history: History, *, interval_s: float = 60.0) -> CommittedOffsets:
    return CommittedOffsets([NAMESERVER], consumer_group="g", topic="T", history=history, interval_s=interval_s)


def test_offsets_are_sampled_from_the_start_to_the_last_commit(topic: Topic) -> None:
    history = History()
    with sampled(history, interval_s=0.01):
        for _ in range(3):
            assert topic.polled.acquire(timeout=10)
        topic.committed = 9
    offsets = [record.offset for record in history.offsets()]
    assert (offsets[0], offsets[-1]) == (5, 9)
    assert len(offsets) >= 4
    assert judge(history, ANY).violations == (), "they only rose"


def test_sampled_offsets_show_an_offset_that_moves_back(topic: Topic) -> None:
    history = History()
    with sampled(history):
        assert topic.polled.acquire(timeout=10)
        wait_until(lambda: history.offset_count > 0 or Pending("none yet"), label="the first one", timeout_s=10)
        topic.committed = 4
    assert [finding.kind for finding in judge(history, ANY).violations] == ["offset-moved-back"]


def test_only_brokers_that_call_themselves_master_are_asked(topic: Topic) -> None:
    """A starting broker registers as broker 0 (rocketmq #1464), but its offsets are stale."""
    topic.role = "SLAVE"
    history = History()
    with sampled(history):
        assert topic.polled.acquire(timeout=10)
    assert history.offset_count == 0


def test_a_group_that_is_down_does_not_hide_the_offsets_of_another(topic: Topic) -> None:
    topic.masters = {"a": "127.0.0.1:2", **topic.masters}
    history = History()
    with sampled(history):
        pass
    assert {record.broker_group for record in history.offsets()} == {"b"}


def test_an_unreachable_cluster_does_not_end_the_load(topic: Topic) -> None:
    history = History()
    with CommittedOffsets(["127.0.0.1:9", "127.0.0.1:8"], consumer_group="g", topic="T", history=history):
        pass
    assert history.offset_count == 0


@pytest.mark.parametrize(
    ("broker_message_id", "offset", "position"),
    [
        pytest.param("7F000001000078BF0000000000001030", 0, 0x1030, id="IPv4"),
        pytest.param("0" * 31 + "1000078BF0000000000001030", 0, 0x1030, id="IPv6"),
        pytest.param("7F0000010001AAAA0000000000001030", -1, -1, id="the id of a client that hides the receipt"),
        pytest.param("01" + "0" * 28 + "1030", 0, -1, id="the id of a gRPC client"),
        pytest.param("x" * 32, 0, -1, id="not hexadecimal"),
    ],
)
def test_the_position_in_the_log_is_taken_from_the_receipt(broker_message_id: str, offset: int, position: int) -> None:
    receipt = Acknowledged(
        message_id="m",
        address="a:1",
        latency_ms=1.0,
        broker_message_id=broker_message_id,
        queue_id=0,
        queue_offset=offset,
    )
    assert send_record(receipt, "T", 1, 2, "").log_position == position

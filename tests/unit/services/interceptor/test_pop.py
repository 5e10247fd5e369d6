"""What gRPC consumers make others wait for, and the clusters that cannot have a proxy."""

from __future__ import annotations

import json

import pytest
from wire import Client, Wire

from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.messages import decode_messages, encode_record
from rmqkit.cluster.backends import features
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.errors import SpecError
from rmqkit.services.interception import run_proxy
from rmqkit.services.interceptor import pop
from rmqkit.services.message_faults import DeliverConcurrently, Redeliver

GROUP = {"consumerGroup": "billing", "topic": "orders"}


def receive(wire: Wire, consume_type: str = "CONSUME_PASSIVELY", *, count: int = 1) -> Client:
    proxy, member = Client(wire), {"group": "billing", "clientId": "a", "subscriptionDataSet": [{"topic": "orders"}]}
    proxy.send(
        json.dumps({"heartbeatType": "REGISTER", "consumeType": consume_type, **member}), topic=pop.HEARTBEAT_TOPIC
    )
    for queue in range(count):
        proxy.ask(RequestCode.POP_MESSAGE, **GROUP, queueId=-1, invisibleTime=10_000)
        record = encode_record(b"order", "", topic="orders", queue_id=queue, physical_offset=0, host=bytes(8))
        proxy.serve(body=record, popTime=0, msgOffsetInfo=f"0 {queue} 0")
    return proxy


@pytest.mark.parametrize(("consume_type", "seconds"), [("CONSUME_PASSIVELY", 3), ("CONSUME_ACTIVELY", 10)])
def test_a_group_that_has_stopped_is_not_connected(consume_type: str, seconds: int) -> None:
    receive(wire := Wire(), consume_type)
    wire.advance(seconds - 1)
    assert "billing has not acknowledged 1 message" in wire.dispatcher.unfinished(None)
    wire.advance(2)
    assert list(wire.dispatcher.unfinished(None)) == ["no consumer is connected"]


def test_a_concurrent_copy_comes_with_its_offset() -> None:
    wire = Wire(DeliverConcurrently())
    answer = receive(wire).got[-1]
    assert (len(decode_messages(answer.body)), answer.ext["msgOffsetInfo"]) == (2, "0 0 0,0")
    assert wire.hits() == ["deliver-concurrently"]


def test_a_later_copy_follows_the_acknowledgement() -> None:
    wire = Wire(Redeliver())
    proxy = receive(wire)
    original = proxy.got[-1].body
    assert proxy.ask(RequestCode.POP_MESSAGE, **GROUP, queueId=-1, invisibleTime=10_000)
    proxy.ask(RequestCode.ACK_MESSAGE, **GROUP, queueId=0, offset=0)
    proxy.serve()
    assert wire.hits() == []
    assert not proxy.ask(RequestCode.POP_MESSAGE, **GROUP, queueId=-1, invisibleTime=10_000)
    assert (proxy.got[-1].body, wire.hits()) == (original, ["redeliver"])


def test_a_fifo_queue_goes_on_when_its_copy_is_dropped() -> None:
    wire = Wire(Redeliver())
    proxy = receive(wire, count=0)
    proxy.ask(RequestCode.POP_MESSAGE, **GROUP, queueId=0, invisibleTime=10_000, order="true")
    record = encode_record(b"order", "", topic="orders", queue_id=0, physical_offset=0, host=bytes(8))
    proxy.serve(body=record, popTime=0, msgOffsetInfo="0 0 0")
    assert not proxy.ask(RequestCode.ACK_MESSAGE, **GROUP, queueId=0, offset=0)
    wire.dispatcher.undo(*wire.dispatcher.shared.triggers)
    assert proxy.at_server[-1].code == RequestCode.ACK_MESSAGE
    assert proxy.ask(RequestCode.POP_MESSAGE, **GROUP, queueId=0, invisibleTime=10_000, order="true")


@pytest.mark.parametrize(("policy", "is_kept"), [({"type": "CUSTOMIZED"}, False), ({"type": "EXPONENTIAL"}, True)])
def test_only_the_default_retry_policy_is_shortened(policy, is_kept: bool) -> None:
    proxy = Client(Wire())
    proxy.ask(RequestCode.GET_SUBSCRIPTIONGROUP_CONFIG, group="billing")
    proxy.serve(body=json.dumps({"retryMaxTimes": 2, "groupRetryPolicy": policy}).encode())
    assert (json.loads(proxy.got[-1].body)["groupRetryPolicy"] == policy) == is_kept


def test_a_popped_message_leads_to_the_interceptor() -> None:
    proxy = receive(Wire())
    assert proxy.connection.endpoint.packed in proxy.got[-1].body


@pytest.mark.parametrize("ext", [{"invisibleTime": 60_000}, {"invisibleTime": 1000, "suspend": "true"}])
def test_the_proxys_own_changes_of_the_invisible_time_are_not_failures(ext) -> None:
    proxy = receive(wire := Wire())
    proxy.ask(RequestCode.CHANGE_MESSAGE_INVISIBLETIME, **GROUP, queueId=0, offset=0, **ext)
    proxy.serve()
    assert [event.kind for event in wire.history.client_events() if event.kind != "extend"] == ["deliver"]


def test_messages_that_are_never_acknowledged_take_limited_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pop, "MAX_ENTRIES", 10)
    monkeypatch.setattr(pop, "_MAX_DUPLICATE_BYTES", 6000)
    receive(wire := Wire(Redeliver()), count=30)
    group = wire.dispatcher.groups.get_as(pop.PopGroup, "billing")
    assert [len(table) for table in (group.leases, group.positions, group.duplicates, group.open_pops)] == [
        10,
        10,
        1,
        0,
    ]


def test_rocketmq_4_has_no_proxy() -> None:
    spec = ClusterSpec.local(version="4.9.8", base_port=20000)
    starting = run_proxy(None, None, spec=spec, namesrv_addr="", host="127.0.0.1", port=None, timeout_s=1)
    with pytest.raises(SpecError, match=r"RocketMQ 4\.9\.8 has no proxy"), starting:
        pass


def test_a_remote_engine_is_refused() -> None:
    backend = DockerBackend(None)
    backend.address = "192.0.2.1"
    assert "cannot reach the interceptor" in backend.unsupported_reason(features.PROXY)

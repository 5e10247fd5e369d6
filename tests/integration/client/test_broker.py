"""Administration requests to a broker."""

from __future__ import annotations

import pytest
from broker_requests import view_message
from captured_answers import VERSIONS, replay, request, respond
from scripted_pool import ScriptedPool
from stored_bytes import encode_stored, host_bytes

from rmqkit.client.broker import BrokerClient
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import encode
from rmqkit.client.protocol.messages import StoredMessage, encode_properties
from rmqkit.errors import RemoteError, UsageError, WaitTimeoutError, WireError

ADDRESS = "127.0.0.1:30911"
TOPIC = "VectorTopic"


@pytest.fixture
def pool() -> ScriptedPool:
    return ScriptedPool()


def sent(pool: ScriptedPool) -> bytes:
    return encode(pool.requests[-1].command, opaque=7)


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize(
    ("name", "code", "call"),
    [
        ("runtime_info_leader", 28, lambda broker: broker.runtime_info()),
        ("config_leader", 26, lambda broker: broker.config()),
        ("topic_configs", 21, lambda broker: broker.topic_configs()),
        ("topic_stats", 202, lambda broker: broker.topic_stats(TOPIC)),
        ("max_offset", 30, lambda broker: broker.max_offset(TOPIC, 0)),
        ("min_offset", 31, lambda broker: broker.min_offset(TOPIC, 0)),
        ("consumer_offsets", 43, lambda broker: broker.consumer_offsets()),
        ("subscription_groups", 201, lambda broker: broker.subscription_groups()),
        ("delete_topic", 215, lambda broker: broker.delete_topic(TOPIC)),
        (
            "query_consumer_offset",
            14,
            lambda broker: broker.query_consumer_offset(TOPIC, 0, consumer_group="vector_group"),
        ),
        (
            "update_consumer_offset",
            15,
            lambda broker: broker.update_consumer_offset(TOPIC, 0, 3, consumer_group="vector_group"),
        ),
    ],
)
def test_requests_equal_those_captured_from_real_clients(
    pool: ScriptedPool, version: str, name: str, code: int, call: object
) -> None:
    pool.on(ADDRESS, code, replay(version, name))
    call(BrokerClient(pool, ADDRESS))  # type: ignore[operator]
    assert sent(pool) == request(version, name)


@pytest.mark.parametrize("version", VERSIONS)
def test_runtime_figures_have_names_types_and_units(version: str) -> None:
    pool = ScriptedPool()
    pool.on(ADDRESS, RequestCode.GET_BROKER_RUNTIME_INFO, replay(version, "runtime_info_leader"))
    info = BrokerClient(pool, ADDRESS).runtime_info()
    assert info.version == f"V{version.replace('.', '_')}"
    assert info.number("bootTimestamp") > 1_700_000_000_000
    assert (info.committed_position, info.min_position, info.dispatch_behind_bytes) == (0, 0, 0)
    assert (info.number("putTps"), info.number("sendThreadPoolQueueSize")) == (0, 0)
    assert info.earliest_message_ms is None
    assert info.disk_ratio is None if version == "4.5.1" else 0 < (info.disk_ratio or 0) < 1


def test_runtime_info_waits_only_for_the_first_statistics_of_a_new_broker(pool: ScriptedPool) -> None:
    too_early = respond(
        code=1, remark="java.util.NoSuchElementException, java.util.LinkedList.getLast(LinkedList.java:257)"
    )
    ready = replay("4.9.8", "runtime_info_leader")
    broker = BrokerClient(pool, ADDRESS)

    pool.on(ADDRESS, RequestCode.GET_BROKER_RUNTIME_INFO, too_early, too_early, ready)
    assert broker.runtime_info().version == "V4_9_8"

    pool.on(ADDRESS, RequestCode.GET_BROKER_RUNTIME_INFO, too_early, ready)
    with pytest.raises(RemoteError, match="NoSuchElementException"):
        broker.runtime_info(wait=False)

    pool.on(ADDRESS, RequestCode.GET_BROKER_RUNTIME_INFO, respond(code=1, remark="No acl config"), ready)
    with pytest.raises(RemoteError, match="No acl config"):
        broker.runtime_info()


def test_creating_a_topic_waits_until_the_broker_has_it(pool: ScriptedPool) -> None:
    pool.on(ADDRESS, RequestCode.UPDATE_AND_CREATE_TOPIC, replay("4.5.1", "create_topic"))
    pool.on(
        ADDRESS,
        RequestCode.GET_ALL_TOPIC_CONFIG,
        respond(body=b'{"topicConfigTable":{}}'),
        replay("4.5.1", "topic_configs"),
    )
    config = BrokerClient(pool, ADDRESS).create_topic(TOPIC, queues=2)
    assert (config.name, config.write_queues) == (TOPIC, 2)
    assert pool.codes(ADDRESS) == (17, 21, 21)
    assert encode(pool.requests[0].command, opaque=7) == request("4.5.1", "create_topic")


@pytest.mark.parametrize(
    ("queues", "text"), [(2, "not in the broker's table"), (5, "write_queues=2")], ids=["absent", "different"]
)
def test_creating_a_topic_fails_if_its_settings_do_not_appear(pool: ScriptedPool, queues: int, text: str) -> None:
    pool.on(ADDRESS, RequestCode.UPDATE_AND_CREATE_TOPIC, respond())
    absent = respond(body=b'{"topicConfigTable":{}}')
    pool.on(ADDRESS, RequestCode.GET_ALL_TOPIC_CONFIG, absent if queues == 2 else replay("4.5.1", "topic_configs"))
    with pytest.raises(WaitTimeoutError, match=text):
        BrokerClient(pool, ADDRESS, timeout_s=0.2).create_topic(TOPIC, queues=queues)


@pytest.mark.parametrize("version", VERSIONS)
def test_a_message_is_viewed_by_its_position(pool: ScriptedPool, version: str) -> None:
    pool.on(ADDRESS, RequestCode.VIEW_MESSAGE_BY_ID, replay(version, "view_message"))
    assert view_message(BrokerClient(pool, ADDRESS), 48).body.decode() == "body 0: 你好"
    assert sent(pool) == request(version, "view_message")
    pool.on(ADDRESS, RequestCode.VIEW_MESSAGE_BY_ID, replay(version, "view_message_none"))
    with pytest.raises(RemoteError, match="can not find message"):
        view_message(BrokerClient(pool, ADDRESS), 10**12)
    pool.on(ADDRESS, RequestCode.VIEW_MESSAGE_BY_ID, respond())
    with pytest.raises(WireError, match="returned 0 messages for position 48"):
        view_message(BrokerClient(pool, ADDRESS), 48)


def test_an_unknown_message_type_is_refused_without_a_request(pool: ScriptedPool) -> None:
    with pytest.raises(UsageError, match="unknown message_type 'ORDERED'"):
        BrokerClient(pool, ADDRESS).create_topic(TOPIC, message_type="ORDERED")
    assert pool.requests == []


def message_with(key: str, *, unique: str, topic: str = TOPIC, store_ms: int = 1) -> bytes:
    properties = encode_properties({"KEYS": f"{unique} {key}", "UNIQ_KEY": unique}).encode()
    return encode_stored(
        StoredMessage(
            queue_id=0,
            queue_offset=0,
            physical_offset=store_ms,
            sys_flag=0,
            born_ms=0,
            store_ms=store_ms,
            born_host_bytes=host_bytes("127.0.0.1", 1),
            store_host_bytes=host_bytes("127.0.0.1", 2),
            reconsume_times=0,
            prepared_offset=0,
            stored_body=b"x",
            body_crc=0,
            topic=topic,
            properties_bytes=properties,
        )
    )


def test_a_query_ignores_messages_with_a_colliding_key_hash(pool: ScriptedPool) -> None:
    records = (
        message_with("k", unique="u2", store_ms=5),
        message_with("k", unique="u1", store_ms=3),
        message_with("k", unique="u1", store_ms=3),
        message_with("other", unique="u3", store_ms=1),
        message_with("k", unique="u4", topic="Elsewhere", store_ms=7),
    )
    pool.on(ADDRESS, RequestCode.QUERY_MESSAGE, respond(body=b"".join(records)))
    broker = BrokerClient(pool, ADDRESS)
    assert [message.unique_key for message in broker.query_messages(TOPIC, "k")] == ["u1", "u2"]
    assert "_UNIQUE_KEY_QUERY" not in pool.requests[-1].command.ext
    assert [message.unique_key for message in broker.query_messages(TOPIC, "u3", unique=True)] == ["u3"]
    assert pool.requests[-1].command.ext["_UNIQUE_KEY_QUERY"] == "true"

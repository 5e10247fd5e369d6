"""Stored messages, message properties, and the requests that send and pull messages."""

from __future__ import annotations

import zlib
from dataclasses import replace

import cramjam
import pytest
from hypothesis import given
from hypothesis import strategies as st
from single_frame import decode
from stored_bytes import encode_stored, host_bytes

from rmqkit.client.protocol.frames import Command
from rmqkit.client.protocol.messages import (
    MAGIC_FILLER,
    MAGIC_V1,
    MAGIC_V2,
    SendHeader,
    SendRequest,
    StoredMessage,
    decode_messages,
    decode_properties,
    encode_properties,
    java_hash,
    physical_offset_of,
)
from rmqkit.errors import UsageError, WireError

BODY = b"hello"
MESSAGE = StoredMessage(
    queue_id=3,
    queue_offset=12,
    physical_offset=4096,
    sys_flag=0,
    born_ms=1_700_000_000_000,
    store_ms=1_700_000_000_005,
    born_host_bytes=host_bytes("10.0.0.7", 50_000),
    store_host_bytes=host_bytes("127.0.0.1", 30_911),
    reconsume_times=0,
    prepared_offset=0,
    stored_body=BODY,
    body_crc=zlib.crc32(BODY) & 0x7FFFFFFF,
    topic="Orders",
    properties_bytes=encode_properties({"KEYS": "ID k1", "TAGS": "TagA", "UNIQ_KEY": "ID"}).encode(),
)
int32 = st.integers(-(2**31), 2**31 - 1)
int64 = st.integers(-(2**63), 2**63 - 1)
hosts = st.ip_addresses(v=4).map(lambda ip: host_bytes(str(ip), 9876))
hosts6 = st.ip_addresses(v=6).map(lambda ip: host_bytes(str(ip), 9876))


@st.composite
def messages(draw: st.DrawFn) -> StoredMessage:
    born6, store6 = draw(st.booleans()), draw(st.booleans())
    magic = draw(st.sampled_from([MAGIC_V1, MAGIC_V2]))
    topic = draw(st.text(st.characters(codec="ascii"), max_size=127 if magic == MAGIC_V1 else 300))
    return StoredMessage(
        queue_id=draw(int32),
        queue_offset=draw(int64),
        physical_offset=draw(int64),
        sys_flag=(0x10 if born6 else 0) | (0x20 if store6 else 0) | draw(st.sampled_from([0, 2, 4, 8])),
        born_ms=draw(int64),
        store_ms=draw(int64),
        born_host_bytes=draw(hosts6 if born6 else hosts),
        store_host_bytes=draw(hosts6 if store6 else hosts),
        reconsume_times=draw(int32),
        prepared_offset=draw(int64),
        stored_body=draw(st.binary(max_size=80)),
        body_crc=draw(st.integers(0, 2**31 - 1)),
        topic=topic,
        properties_bytes=draw(st.binary(max_size=80)),
        flag=draw(int32),
        magic=magic,
    )


@given(st.lists(messages(), max_size=4))
def test_consecutive_messages_survive_encoding(sent: list[StoredMessage]) -> None:
    records = [encode_stored(message) for message in sent]
    decoded = decode_messages(b"".join(records))
    assert [replace(message, stored_bytes=0) for message in decoded] == sent
    assert [message.stored_bytes for message in decoded] == [len(record) for record in records]


@given(messages(), st.data())
def test_a_damaged_record_only_raises_wire_errors(message: StoredMessage, data: st.DataObject) -> None:
    record = bytearray(encode_stored(message))
    for at in data.draw(st.lists(st.integers(0, len(record) - 1), min_size=1, max_size=4)):
        record[at] = data.draw(st.integers(0, 255))
    cut = data.draw(st.integers(0, len(record)))
    try:
        for decoded in decode_messages(bytes(record[:cut])):
            assert decoded.properties is not None
            assert decoded.broker_message_id
    except WireError:
        pass


@given(st.dictionaries(st.text(min_size=1, max_size=10), st.text(max_size=10), max_size=5))
def test_properties_survive_encoding_or_are_refused(properties: dict[str, str]) -> None:
    joined = "".join([*properties, *properties.values()])
    if "\x01" in joined or "\x02" in joined:
        with pytest.raises(UsageError):
            encode_properties(properties)
    else:
        assert decode_properties(encode_properties(properties)) == properties


def test_a_message_has_the_documented_attributes() -> None:
    (message,) = decode_messages(encode_stored(MESSAGE))
    assert (message.topic, message.queue_id, message.queue_offset) == ("Orders", 3, 12)
    assert (message.keys, message.tags, message.unique_key) == (("ID", "k1"), "TagA", "ID")
    assert message.body == BODY
    assert message.body_is_intact
    assert message.broker_message_id == "7F000001000078BF0000000000001000"


def test_an_offset_id_contains_broker_and_position() -> None:
    four, six = "7F00000100002A9F00000000000001F4", f"{1:032X}00002A9F00000000000001F4"
    assert physical_offset_of(four) == physical_offset_of(six) == 500
    for ip, broker_message_id in (("127.0.0.1", four), ("::1", six)):
        assert (
            replace(MESSAGE, store_host_bytes=host_bytes(ip, 10_911), physical_offset=500).broker_message_id
            == broker_message_id
        )


@pytest.mark.parametrize("text", ["", "xyz", "7F", "7F000001000078BF00000000000010"])
def test_an_invalid_offset_id_is_refused(text: str) -> None:
    with pytest.raises(WireError, match="not an offset message id"):
        physical_offset_of(text)


@pytest.mark.parametrize("compression_bits", [0, 3 << 8])
def test_a_zlib_body_is_decompressed(compression_bits: int) -> None:
    packed = replace(MESSAGE, stored_body=zlib.compress(b"a" * 9000), sys_flag=1 | compression_bits)
    assert packed.body == b"a" * 9000


@pytest.mark.parametrize(("bits", "codec"), [(1, cramjam.lz4), (2, cramjam.zstd)])
def test_lz4_and_zstd_bodies_are_read_up_to_the_largest_size(bits: int, codec) -> None:
    message = replace(MESSAGE, sys_flag=1 | bits << 8)
    for body in (b"order", bytes(4 << 20)):
        assert replace(message, stored_body=bytes(codec.compress(body))).body == body
    with pytest.raises(WireError, match="cannot be decompressed"):
        _ = replace(message, stored_body=bytes(codec.compress(bytes(17 << 20)))).body


@pytest.mark.parametrize(("bits", "name"), [(1, "LZ4"), (2, "ZSTD"), (7, "an unknown method")])
def test_an_unreadable_body_only_affects_its_message(bits: int, name: str) -> None:
    message = replace(MESSAGE, sys_flag=1 | bits << 8)
    assert message.unique_key == "ID"
    with pytest.raises(WireError, match=name):
        _ = message.body


@pytest.mark.parametrize("stored", [b"no zlib", zlib.compress(b"a" * 9000)[:-9]])
def test_a_body_that_does_not_decompress_is_a_wire_error(stored: bytes) -> None:
    with pytest.raises(WireError, match="compressed body"):
        _ = replace(MESSAGE, stored_body=stored, sys_flag=1).body


def test_a_decompression_bomb_is_refused() -> None:
    bomb = replace(MESSAGE, stored_body=zlib.compress(bytes(20_000_000)), sys_flag=1)
    with pytest.raises(WireError, match="exceeds 16777216 bytes"):
        _ = bomb.body


def test_fillers_between_messages_are_skipped() -> None:
    record = encode_stored(MESSAGE)
    filler = (24).to_bytes(4, "big") + MAGIC_FILLER.to_bytes(4, "big") + bytes(16)
    assert len(decode_messages(record + filler + record)) == 2


@pytest.mark.parametrize(
    "raw",
    [
        b"",
        b"UNIQ_KEY\x01a\x02",
        b"x\x01y\x02UNIQ_KEY\x01a",
        b"XUNIQ_KEY\x01a\x02",
        b"v\x01UNIQ_KEY\x01a\x02",
        b"UNIQ_KEY\x01a\x02UNIQ_KEY\x01b\x02",
        b"UNIQ_KEY\x01\x02TAGS\x01t",
        b"UNIQ_KEY\x02TAGS\x01t\x02",
        b"UNIQ_KEY\x01\xff\x02",
    ],
)
def test_the_key_and_tags_are_those_of_the_properties(raw: bytes) -> None:
    message = replace(MESSAGE, properties_bytes=raw)
    assert message.unique_key == decode_properties(raw).get("UNIQ_KEY", "")
    assert message.tags == decode_properties(raw).get("TAGS", "")


@pytest.mark.parametrize(
    ("text", "expected"),  # as Java prints "…".hashCode()
    [
        ("", 0),
        ("a", 97),
        ("TagA", 2598919),
        ("hello world", 1794106052),
        ("polygenelubricants", -2147483648),
        ("订单", 1129459),
        ("\U0001f600", 1772899),
    ],
)
def test_string_hashes_are_those_of_java(text: str, expected: int) -> None:
    assert java_hash(text) == expected


def send_request(
    *, batch: bool = False, broker_name: str = "b", properties: str = "KEYS\x01k\x02", body: bytes = b"x"
) -> SendRequest:
    header = SendHeader.of(producer_group="g", topic="T", queue_id=3, broker_name=broker_name, batch=batch)
    return SendRequest(header, properties=properties, body=body, sys_flag=1, born_ms=17)


def test_the_fast_encoder_for_sends_equals_the_general_one() -> None:
    ext = {"a": "g", "b": "T", "c": "TBW102", "d": 4, "e": 3, "f": 1, "g": 17, "h": 0, "i": '色\x01"\\\n\x02'}
    long_way = Command.request(310, ext={**ext, "j": 0, "k": False, "m": False, "n": "b"}, body=b"x")
    assert decode(send_request(properties='色\x01"\\\n\x02').frame(99)) == decode(long_way.frame(99))


def test_a_wrong_size_is_a_wire_error() -> None:
    record = bytearray(encode_stored(MESSAGE)) + b"\x00"
    record[:4] = len(record).to_bytes(4, "big")
    with pytest.raises(WireError, match="its parts total"):
        decode_messages(bytes(record))


def test_an_unknown_magic_number_is_a_wire_error() -> None:
    record = encode_stored(MESSAGE)
    with pytest.raises(WireError, match="its magic is 0x00000000"):
        decode_messages(record[:4] + bytes(4) + record[8:])

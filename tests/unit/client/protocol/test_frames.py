"""Encoding and decoding of frames."""

from __future__ import annotations

import contextlib
import struct
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from single_frame import decode

from rmqkit.client.protocol.frames import MAX_FRAME_BYTES, Command, FrameDecoder, encode
from rmqkit.errors import FrameTooLargeError, WireError

BINARY = Path(__file__).parents[3] / "vectors/4.9.8/route_unknown_binary.answer.bin"
text = st.text(st.characters(exclude_categories=["Cs"]), max_size=40)
commands = st.builds(
    Command,
    code=st.integers(-(2**15), 2**15 - 1),
    opaque=st.integers(-(2**31), 2**31 - 1),
    flag=st.integers(0, 3),
    remark=text,
    ext=st.dictionaries(text, text, max_size=5),
    body=st.binary(max_size=200),
)


@given(st.lists(commands, max_size=4), st.data())
def test_frames_are_found_in_any_split_of_the_bytes(sent: list[Command], data: st.DataObject) -> None:
    stream = b"".join(encode(command) for command in sent)
    cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=6)))
    decoder, decoded = FrameDecoder(), []
    for start, end in zip([0, *cuts], [*cuts, len(stream)], strict=True):
        decoded += list(decoder.feed(stream[start:end]))
    assert decoded == sent
    assert decoder.buffered == 0


@given(st.binary(max_size=300))
def test_garbage_only_raises_wire_errors(garbage: bytes) -> None:
    with contextlib.suppress(WireError):
        list(FrameDecoder().feed(garbage))


@given(st.one_of(commands.map(encode), st.just(BINARY.read_bytes())), st.data())
def test_a_damaged_frame_only_raises_wire_errors(whole: bytes, data: st.DataObject) -> None:
    frame = bytearray(whole)
    for at in data.draw(st.lists(st.integers(4, len(frame) - 1), min_size=1, max_size=4)):
        frame[at] = data.draw(st.integers(0, 255))
    with contextlib.suppress(WireError):
        decode(bytes(frame))


def test_a_frame_over_the_limit_is_refused() -> None:
    with pytest.raises(FrameTooLargeError, match="16777216"):
        encode(Command(10, body=bytes(MAX_FRAME_BYTES)))


def test_an_oversized_frame_is_refused_before_its_body_arrives() -> None:
    decoder = FrameDecoder()
    with pytest.raises(FrameTooLargeError, match="announces 16777217 bytes"):
        list(decoder.feed((MAX_FRAME_BYTES + 1).to_bytes(4, "big")))


@pytest.mark.parametrize(
    "first_bytes", [b"HTTP/1.1 400 Bad Request\r\n", b"\x15\x03\x03\x00\x02\x02\x16", b"+OK ready\r\n"]
)
def test_another_protocol_is_reported_with_its_first_bytes(first_bytes: bytes) -> None:
    with pytest.raises(WireError, match="is this a RocketMQ port") as caught:
        list(FrameDecoder().feed(first_bytes))
    assert repr(first_bytes[:4])[2:-1] in str(caught.value)


def test_commands_before_the_garbage_are_still_returned() -> None:
    decoded = FrameDecoder().feed(encode(Command(1)) + b"HTTP/1.1")
    assert next(decoded).code == 1
    with pytest.raises(WireError, match="a frame announces"):
        next(decoded)


@pytest.mark.parametrize(
    "header",
    [
        b"",
        b"[]",
        b"{}",
        b'{"code":1}',
        b'{"code":"x","opaque":1}',
        b'{"code":true,"opaque":1}',
        b'{"code":1,"opaque":1,"extFields":[1]}',
        b'{"code":1,"opaque":1,"remark":5}',
        b'{"code":1,"opaque":1}{}',
        b"\xff\xfe",
    ],
)
def test_a_json_header_without_its_fields_is_a_wire_error(header: bytes) -> None:
    frame = (4 + len(header)).to_bytes(4, "big") + len(header).to_bytes(4, "big") + header
    with pytest.raises(WireError, match="JSON header cannot be parsed"):
        decode(frame)


def test_the_fields_of_a_binary_header_are_read_within_their_lengths() -> None:
    def frame(fields: bytes) -> bytes:
        header = struct.pack(">hbhiiii", 17, 0, 0, 4, 1, 0, len(fields)) + fields
        return struct.pack(">ii", 4 + len(header), 1 << 24 | len(header)) + header

    assert decode(frame(b"\0\1a\0\0\0\2xy")) == Command(17, opaque=4, flag=1, ext={"a": "xy"})
    with pytest.raises(WireError, match=r"binary header cannot be parsed \(3 bytes at"):
        decode(frame(b"\0\1a\0\0\0\3xy"))


def test_null_fields_of_a_java_header_count_as_absent() -> None:
    header = b'{"code":0,"extFields":{"a":null,"b":1},"flag":1,"opaque":4,"remark":null,"version":315}'
    frame = (4 + len(header)).to_bytes(4, "big") + len(header).to_bytes(4, "big") + header
    command = decode(frame)
    assert (command.remark, dict(command.ext)) == ("", {"a": "", "b": "1"})

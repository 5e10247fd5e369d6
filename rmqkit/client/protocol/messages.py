"""Messages: the record that a broker stores, and the requests that send messages.

Sources: MessageDecoder, MessageSysFlag, MessageVersion and UtilAll of RocketMQ's common module;
SendMessageRequestHeaderV2.
"""

import json
import re
import struct
import zlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, fields
from json.encoder import encode_basestring_ascii as _json_string
from types import MappingProxyType
from typing import Any

from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import CLIENT_LANGUAGE, CLIENT_VERSION, FLAG_DIRECT, FLAG_ONEWAY, join_frame
from rmqkit.errors import DamagedMessageError, UsageError, WireError

MAGIC_V1 = 0xDAA320A7
MAGIC_V2 = 0xDAA320AB  # 5.x: two bytes for the topic's length
MAGIC_FILLER = 0xCBD43194  # end of a commit-log file

FLAG_COMPRESSED = 0x1
FLAG_BORN_HOST_V6 = 0x10
FLAG_STORE_HOST_V6 = 0x20
_HOST_FLAGS_V6 = FLAG_BORN_HOST_V6 | FLAG_STORE_HOST_V6
_COMPRESSIONS = {0: "zlib", 1: "LZ4", 2: "ZSTD", 3: "zlib"}

KEYS = "KEYS"
TAGS = "TAGS"
UNIQUE_KEY = "UNIQ_KEY"
_TAGS_MARK = b"\x02TAGS\x01"
_UNIQUE_KEY_MARK = b"\x02UNIQ_KEY\x01"
MAX_PROPERTIES_BYTES = 32_767
"""Brokers refuse messages with larger properties (DefaultMessageStore.checkMessage)."""
MAX_BODY_BYTES = 16_777_216

_LENGTH_AND_MAGIC = struct.Struct(">II")
_FIXED = {
    flags: struct.Struct(
        f">IIIiiqqiq{20 if flags & FLAG_BORN_HOST_V6 else 8}sq{20 if flags & FLAG_STORE_HOST_V6 else 8}siqi"
    )
    for flags in (0, FLAG_BORN_HOST_V6, FLAG_STORE_HOST_V6, _HOST_FLAGS_V6)
}
"""The fixed fields at the beginning of a record, by the flags that say which addresses are IPv6."""
_FIXED_V4 = _FIXED[0]
_SHORT = struct.Struct(">H")
_BATCH_HEAD = struct.Struct(">iiiii")  # size, magic, CRC, flag, length of the body; the broker reads only the last two

TEMPLATE_TOPIC = "TBW102"
"""The topic whose settings a broker copies when it creates a topic on the first send."""
_TEMPLATE_QUEUES = 4  # DefaultMQProducer.defaultTopicQueueNums


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredMessage:
    """One message as a broker stores it. Properties and body are decoded when they are read."""

    queue_id: int
    queue_offset: int
    physical_offset: int
    sys_flag: int
    born_ms: int
    store_ms: int
    born_host_bytes: bytes
    store_host_bytes: bytes
    reconsume_times: int
    prepared_offset: int
    stored_body: bytes
    body_crc: int
    topic: str
    properties_bytes: bytes
    flag: int = 0
    magic: int = MAGIC_V1
    stored_bytes: int = 0
    _properties: list[Mapping[str, str]] = field(default_factory=list, init=False, repr=False, compare=False)

    @property
    def properties(self) -> Mapping[str, str]:
        """The message's properties. Brokers add some and drop WAIT, so compare single keys, not the whole mapping."""
        if not self._properties:
            self._properties.append(MappingProxyType(decode_properties(self.properties_bytes)))
        return self._properties[0]

    @property
    def body(self) -> bytes:
        """The body, decompressed. Raises :class:`WireError` if that fails."""
        if not self.sys_flag & FLAG_COMPRESSED:
            return self.stored_body
        return decompress(self.stored_body, self.sys_flag, self.broker_message_id)

    @property
    def body_is_intact(self) -> bool:
        """Whether the body matches its stored CRC. DLedger itself keeps no checksum."""
        return zlib.crc32(self.stored_body) & 0x7FFFFFFF == self.body_crc

    @property
    def keys(self) -> tuple[str, ...]:
        """The KEYS property, split at white space."""
        return tuple(self.properties.get(KEYS, "").split())

    @property
    def tags(self) -> str:
        """The TAGS property, or an empty string."""
        return self._one_property(_TAGS_MARK)

    @property
    def unique_key(self) -> str:
        """The id that the producer assigned (UNIQ_KEY), or an empty string."""
        return self._one_property(_UNIQUE_KEY_MARK)

    def _one_property(self, mark: bytes) -> str:
        """Read one property without parsing all of them: tags and unique key are read for every message."""
        data = self.properties_bytes
        at = data.rfind(mark)  # the last one wins, as in decode_properties
        if at < 0:
            if not data.startswith(mark[1:]):
                return ""
            at = -1
        at += len(mark)
        end = data.find(b"\x02", at)
        return (data[at:end] if end >= 0 else data[at:]).decode("utf-8", errors="replace")

    @property
    def broker_message_id(self) -> str:
        """The broker's address and the position in its log, in hex (MessageDecoder.createMessageId)."""
        return (self.store_host_bytes + self.physical_offset.to_bytes(8, "big", signed=True)).hex().upper()


def decompress(body: bytes, sys_flag: int, message_id: str) -> bytes:
    """Decompress a body with the method that its flags name. Raises :class:`WireError`, which names the message."""
    kind = _COMPRESSIONS.get(sys_flag >> 8 & 0x7)
    if kind is None:
        raise WireError(f"the body of {message_id} is compressed with an unknown method")
    if kind == "zlib":
        return inflate(body, message_id)
    import cramjam  # noqa: PLC0415 - few producers change the default, zlib

    codec = cramjam.lz4 if kind == "LZ4" else cramjam.zstd
    for limit in (MAX_BODY_BYTES // 64, MAX_BODY_BYTES):  # the larger buffer takes milliseconds to create
        output = bytearray(limit)
        with suppress(cramjam.DecompressionError):
            size = codec.decompress_into(body, output)
            return bytes(output[:size])
    raise WireError(f"the {kind} body of {message_id} cannot be decompressed, or exceeds {MAX_BODY_BYTES} bytes")


def inflate(data: bytes, broker_message_id: str, *, is_gzip: bool = False) -> bytes:
    """Decompress a body in zlib or gzip format. Raises :class:`WireError` if it is damaged or too large."""
    decompressor = zlib.decompressobj(zlib.MAX_WBITS | 16 if is_gzip else zlib.MAX_WBITS)
    try:
        body = decompressor.decompress(data, MAX_BODY_BYTES)
    except zlib.error as error:
        raise WireError(f"the compressed body of {broker_message_id} cannot be decompressed: {error}") from error
    if not decompressor.eof:
        raise WireError(f"the compressed body of {broker_message_id} is cut short or exceeds {MAX_BODY_BYTES} bytes")
    return body


class _Draft:
    """A :class:`StoredMessage` under construction: the same slots, but assignable.

    The constructor of a frozen class calls ``object.__setattr__`` 17 times, which costs three times as much as the rest
    of decoding.
    """

    __slots__ = tuple(item.name for item in fields(StoredMessage))


def decode_messages(data: bytes) -> tuple[StoredMessage, ...]:
    """Decode all records in ``data``, which is the body of a PULL, VIEW or QUERY answer. Fillers are skipped.

    Raises :class:`DamagedMessageError`. A consumer's throughput depends on this loop.
    """
    messages: list[StoredMessage] = []
    at = 0
    topic = ""  # all messages of a pull have the same topic: decode it once
    topic_bytes = b""
    try:
        while at < len(data):
            size, magic = _LENGTH_AND_MAGIC.unpack_from(data, at)
            end = at + size
            if size < _LENGTH_AND_MAGIC.size or end > len(data):
                raise ValueError(f"it announces {size} bytes, but {len(data) - at} are left")
            if magic == MAGIC_FILLER:
                at = end
                continue
            if magic not in (MAGIC_V1, MAGIC_V2):
                raise ValueError(f"its magic is 0x{magic:08X}, not 0x{MAGIC_V1:08X} or 0x{MAGIC_V2:08X}")
            layout = _FIXED_V4
            fixed = layout.unpack_from(data, at)
            if fixed[7] & _HOST_FLAGS_V6:
                layout = _FIXED[fixed[7] & _HOST_FLAGS_V6]
                fixed = layout.unpack_from(data, at)
            body_at = at + layout.size
            topic_at = body_at + fixed[14] + 1
            topic_length = data[topic_at - 1]
            if magic == MAGIC_V2:
                topic_length = topic_length << 8 | data[topic_at]
                topic_at += 1
            properties_at = topic_at + topic_length + 2
            properties_length = data[properties_at - 2] << 8 | data[properties_at - 1]
            if fixed[14] < 0 or properties_at + properties_length != end:
                raise ValueError(
                    f"it announces {size} bytes, but its parts total {properties_at + properties_length - at}"
                )
            if data[topic_at : properties_at - 2] != topic_bytes:
                topic_bytes = data[topic_at : properties_at - 2]
                topic = topic_bytes.decode()
            draft: Any = _Draft()
            (
                draft.stored_bytes,
                draft.magic,
                draft.body_crc,
                draft.queue_id,
                draft.flag,
                draft.queue_offset,
                draft.physical_offset,
                draft.sys_flag,
                draft.born_ms,
                draft.born_host_bytes,
                draft.store_ms,
                draft.store_host_bytes,
                draft.reconsume_times,
                draft.prepared_offset,
                body_length,
            ) = fixed
            draft.stored_body = data[body_at : body_at + body_length]
            draft.topic = topic
            draft.properties_bytes = data[properties_at:end]
            draft._properties = []  # noqa: SLF001 - the draft becomes the message
            draft.__class__ = StoredMessage
            messages.append(draft)
            at = end
    except (struct.error, IndexError, ValueError) as error:
        raise DamagedMessageError(f"a stored message at byte {at} cannot be decoded: {error}") from error
    return tuple(messages)


def split_records(data: bytes) -> Iterator[bytes]:
    """Yield the records of stored messages, or of a batch. Raises :class:`DamagedMessageError`."""
    at = 0
    while at < len(data):
        size = int.from_bytes(data[at : at + 4])
        if not _LENGTH_AND_MAGIC.size <= size <= len(data) - at:
            raise DamagedMessageError(f"a message at byte {at} announces {size} bytes, but {len(data) - at} are left")
        yield data[at : at + size]
        at += size


def replace_store_host(data: bytes, host: bytes) -> bytes:
    """Return stored messages with another broker's IPv4 address and port (8 bytes). No checksum covers them."""
    records = list(map(bytearray, split_records(data)))
    for record in records:
        if len(record) > _FIXED_V4.size:  # not a filler
            flags = _FIXED_V4.unpack_from(record)[7]
            at = 76 if flags & FLAG_BORN_HOST_V6 else 64
            address = bytes(10) + b"\xff\xff" + host if flags & FLAG_STORE_HOST_V6 else host
            record[at : at + len(address)] = address
    return b"".join(records)


def encode_record(
    body: bytes,
    properties: str,
    *,
    topic: str,
    queue_id: int,
    queue_offset: int = 0,
    physical_offset: int,
    flag: int = 0,
    sys_flag: int = 0,
    born_ms: int = 0,
    reconsume_times: int = 0,
    host: bytes,
) -> bytes:
    """Return a message as the broker at ``host`` (IPv4 address and port, 8 bytes) would store it."""
    name = topic.encode()
    text = properties.encode()
    rest = b"".join((body, bytes([len(name)]), name, _SHORT.pack(len(text)), text))
    start = (_FIXED_V4.size + len(rest), MAGIC_V1, zlib.crc32(body) & 0x7FFFFFFF)
    place = (queue_id, flag, queue_offset, physical_offset, sys_flag & ~_HOST_FLAGS_V6)
    return _FIXED_V4.pack(*start, *place, born_ms, host, born_ms, host, reconsume_times, 0, len(body)) + rest


# -- Properties and ids


def encode_properties(properties: Mapping[str, str]) -> str:
    """Encode properties for a broker: ``name \\x01 value \\x02`` for each.

    Raises :class:`UsageError` if a name is empty, or if a name or value contains one of the two separators.
    """
    text = "".join([f"{name}\x01{value}\x02" for name, value in properties.items()])
    if text.count("\x01") == text.count("\x02") == len(properties) and "" not in properties:
        return text
    name, value = next(item for item in properties.items() if not item[0] or re.search("[\x01\x02]", "".join(item)))
    raise UsageError(
        f"message property {name!r}={value!r}: a name must not be empty, and neither may contain \\x01 or \\x02",
        hint="the protocol separates properties with these two characters and cannot escape them",
    )


def decode_properties(data: bytes | str) -> dict[str, str]:
    """Decode the properties of a record. Like MessageDecoder, drops items without a separator or name."""
    text = data if isinstance(data, str) else data.decode("utf-8", errors="replace")
    properties: dict[str, str] = {}
    for item in text.split("\x02"):
        name, separator, value = item.partition("\x01")
        if separator and name:
            properties[name] = value
    return properties


def physical_offset_of(broker_message_id: str) -> int:
    """Return the log position in a :attr:`StoredMessage.broker_message_id`. Raises :class:`WireError`."""
    if not re.fullmatch("[0-9A-Fa-f]{32}|[0-9A-Fa-f]{56}", broker_message_id):
        raise WireError(
            f"not an offset message id: {broker_message_id!r}", hint="it has 32 hex characters, or 56 for IPv6"
        )
    return int(broker_message_id[-16:], 16)


def java_hash(text: str) -> int:
    """Return Java's ``String.hashCode()``. Brokers compare tags by it, and clients choose queues by it."""
    value = 0
    units = text.encode() if text.isascii() else memoryview(text.encode("utf-16", "surrogatepass")[2:]).cast("H")
    for unit in units:  # UTF-16 code units, without the byte order mark
        value = (value * 31 + unit) & 0xFFFFFFFF
    return value - 0x1_0000_0000 if value & 0x8000_0000 else value


# -- Requests that send messages


@dataclass(frozen=True, slots=True)
class SendHeader:
    """The part of a send request's header that is the same for all messages to one queue. It is encoded once.

    The header is JSON, the default of the Java clients. A binary header would save 0.2 µs of 1.4 µs per message.
    """

    code: int
    start: str

    @classmethod
    def of(
        cls, producer_group: str, *, topic: str, queue_id: int, broker_name: str = "", batch: bool = False
    ) -> SendHeader:
        """Return the header for single messages or for batches from ``producer_group``."""
        code = int(RequestCode.SEND_BATCH_MESSAGE if batch else RequestCode.SEND_MESSAGE_V2)
        ext = {
            "a": producer_group,
            "b": topic,
            "c": TEMPLATE_TOPIC,
            "d": str(_TEMPLATE_QUEUES),
            "e": str(queue_id),
            "h": "0",
            "j": "0",
            "k": "false",
            "m": "true" if batch else "false",
        }
        if broker_name:
            ext["n"] = broker_name
        header = {
            "code": code,
            "language": CLIENT_LANGUAGE,
            "version": CLIENT_VERSION,
            "serializeTypeCurrentRPC": "JSON",
            "extFields": ext,
        }
        # The other extFields and the closing braces are added for each message.
        return cls(code=code, start=json.dumps(header, separators=(",", ":"))[:-2])


@dataclass(slots=True)
class SendRequest:
    """A request to send one message or one batch. Treat it as read-only: a frozen class would be slower."""

    header: SendHeader
    properties: str
    body: bytes
    sys_flag: int
    born_ms: int

    @property
    def code(self) -> int:
        return self.header.code

    def frame(self, opaque: int, *, oneway: bool = False) -> bytes:
        text = (
            f'{self.header.start},"f":"{self.sys_flag}","g":"{self.born_ms}","i":{_json_string(self.properties)}}}'
            f',"flag":{FLAG_DIRECT | (FLAG_ONEWAY if oneway else 0)},"opaque":{opaque}}}'
        )
        return join_frame(text.encode("ascii"), self.body)


def encode_batch(messages: Iterable[tuple[bytes, str]]) -> bytes:
    """Return the body of SEND_BATCH_MESSAGE, from pairs of a message's body and its encoded properties."""
    parts: list[bytes] = []
    for body, properties in messages:
        text = properties.encode()
        size = _BATCH_HEAD.size + len(body) + _SHORT.size + len(text)
        parts += (_BATCH_HEAD.pack(size, 0, 0, 0, len(body)), body, _SHORT.pack(len(text)), text)
    return b"".join(parts)


def decode_batch(data: bytes) -> Iterator[tuple[bytes, str]]:
    """Yield the pairs that :func:`encode_batch` takes. Raises :class:`DamagedMessageError`."""
    for record in split_records(data):
        body_end = _BATCH_HEAD.size + int.from_bytes(record[_BATCH_HEAD.size - 4 : _BATCH_HEAD.size])
        yield record[_BATCH_HEAD.size : body_end], record[body_end + _SHORT.size :].decode(errors="replace")

"""Messages to send, their ids, and message queues."""

import os
import re
import time
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from types import MappingProxyType

from rmqkit.client.protocol.frames import MAX_FRAME_BYTES
from rmqkit.client.protocol.messages import (
    FLAG_COMPRESSED,
    KEYS,
    MAX_PROPERTIES_BYTES,
    TAGS,
    UNIQUE_KEY,
    encode_properties,
)
from rmqkit.clock import unix_ns
from rmqkit.errors import UsageError

DEFAULT_DELAYS_S = (1, 5, 10, 30, *range(60, 601, 60), 1200, 1800, 3600, 7200)
"""The delay of each level, unless a broker's ``messageDelayLevel`` sets others (MessageStoreConfig)."""


def new_message_id() -> str:
    """Return a new id of 32 hex characters, unique across threads, processes and hosts. Java's tools can search for it.

    Java's ids (MessageClientIDSetter of 4.5.1 to 5.3.2) have the milliseconds since the start of the month in local
    time in bytes 11 to 14. Java's tools search from one second before that time (MQAdminImpl.queryMessageByUniqKey).
    Nothing reads the other parts: here they are random.
    """
    now_ms = unix_ns() // 1_000_000
    rest = os.urandom(12).hex().upper()
    return f"{rest[:20]}{now_ms - _month_start_ms(now_ms // 900_000):08X}{rest[20:]}"


@lru_cache(maxsize=2)
def _month_start_ms(quarter: int) -> int:
    """Return the first millisecond of the local month that contains this quarter of an hour since the epoch."""
    local = time.localtime(quarter * 900)
    return int(time.mktime((local.tm_year, local.tm_mon, 1, 0, 0, 0, 0, 0, -1)) * 1000)


RETRY_PREFIX = "%RETRY%"
DLQ_PREFIX = "%DLQ%"


def retry_topic(consumer_group: str) -> str:
    """Return the topic from which ``consumer_group`` receives messages again (MixAll.getRetryTopic)."""
    return RETRY_PREFIX + consumer_group


def java_order(text: str) -> bytes:
    """Return a sort key for the order of String.compareTo: by UTF-16 code units."""
    return text.encode("utf-16-be", "surrogatepass")


@dataclass(frozen=True, slots=True)
class MessageQueue:
    """Queue ``queue_id`` of ``topic`` in the broker group ``broker_name``."""

    topic: str
    broker_name: str
    queue_id: int

    def __str__(self) -> str:
        return f"{self.topic} {self.broker_name}/{self.queue_id}"

    @property
    def order(self) -> tuple[bytes, bytes, int]:
        """Sort key: topic, broker name, queue id (MessageQueue.compareTo)."""
        return java_order(self.topic), java_order(self.broker_name), self.queue_id


DELAY = "DELAY"
TIMER_DELAY = "TIMER_DELAY_SEC"
"""The property of a timer message. The broker adds it to its own time, so the client's clock does not matter."""
SHARDING_KEY = "__SHARDINGKEY"
TRANSACTION_PREPARED = "TRAN_MSG"
PRODUCER_GROUP = "PGROUP"

COMPRESS_OVER_BYTES = 4096
"""Longer bodies are compressed (DefaultMQProducer.compressMsgBodyOverHowmuch)."""

_COMPRESS_LEVEL = 5  # MixAll.MESSAGE_COMPRESS_LEVEL's default

_TOPIC = re.compile(r"[%|a-zA-Z0-9_-]{1,127}")
_RESERVED_PROPERTIES = {
    KEYS: "keys",
    TAGS: "tags",
    UNIQUE_KEY: "message_id",
    DELAY: "delay_level",
    SHARDING_KEY: "sharding_key",
    TRANSACTION_PREPARED: "a TransactionProducer",
    PRODUCER_GROUP: "a TransactionProducer",
    "REAL_TOPIC": "topic",
    "REAL_QID": "queue_id",
}
_MAX_HEADER_BYTES = 1_048_576
_NO_PROPERTIES: Mapping[str, str] = MappingProxyType({})


def check_topic(topic: str) -> str:
    """Return ``topic``. Raises :class:`UsageError` for a name that brokers refuse."""
    if not isinstance(topic, str) or not _TOPIC.fullmatch(topic):
        raise UsageError(
            f"not a topic name: {topic!r}", hint="use 1 to 127 characters from a-z A-Z 0-9 _ - % | (TopicValidator)"
        )
    return topic


def check_fits(size: int, *, what: str) -> None:
    """Raise :class:`UsageError` if a body of ``size`` bytes leaves no room for a header in the largest frame."""
    if size > MAX_FRAME_BYTES - _MAX_HEADER_BYTES:
        raise UsageError(
            f"{what} of {size} bytes does not fit into a frame of {MAX_FRAME_BYTES} bytes",
            hint="brokers accept 4 MiB by default (maxMessageSize)",
        )


@dataclass(frozen=True, slots=True)
class OutgoingMessage:
    """A message to send. ``message_id`` is sent as UNIQ_KEY, and with ``id_as_key`` also in place of ``keys``.

    ``delay_level`` is the broker's delay level (messageDelayLevel: 1 is 1 s, 2 is 5 s, … 18 is 2 h), or 0 for no delay.
    Messages with the same ``sharding_key`` go to the same queue: see :class:`~rmqkit.client.producer.Producer`. Raises
    :class:`UsageError` for a message that cannot be sent or that would be altered on its way to consumers.
    """

    topic: str
    body: bytes
    tags: str = field(default="", kw_only=True)
    keys: Sequence[str] = field(default=(), kw_only=True)
    properties: Mapping[str, str] = field(default_factory=lambda: _NO_PROPERTIES, kw_only=True)
    message_id: str = field(default_factory=new_message_id, kw_only=True)
    delay_level: int = field(default=0, kw_only=True)
    sharding_key: str = field(default="", kw_only=True)
    id_as_key: bool = field(default=True, kw_only=True)
    encoded_properties: str = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        check_topic(self.topic)
        _check_body(self.body)
        if self.delay_level.__class__ is not int or self.delay_level < 0:
            raise UsageError(f"delay_level is {self.delay_level!r}", hint="use 0 for no delay, or a level of 1 or more")
        if self.keys != ():
            if isinstance(self.keys, str):
                raise UsageError(f"keys is the string {self.keys!r}", hint="give a sequence of strings")
            object.__setattr__(self, "keys", tuple(self.keys))
        for key in (self.message_id, *self.keys):
            if not isinstance(key, str) or len(key.split()) != 1 or key != key.strip():
                raise UsageError(
                    f"not a message key: {_describe_value(key)}", hint="keys are strings without whitespace"
                )
        if self.properties is not _NO_PROPERTIES:
            object.__setattr__(self, "properties", _freeze_properties(self.properties))
        encoded = self._encode_properties()
        _check_size(encoded)
        object.__setattr__(self, "encoded_properties", encoded)

    def _encode_properties(self) -> str:
        properties = dict(self.properties)
        if self.keys or self.id_as_key:
            properties[KEYS] = " ".join(self.keys) or self.message_id
        properties[UNIQUE_KEY] = self.message_id
        if self.tags:
            properties[TAGS] = self.tags
        if self.delay_level:
            properties[DELAY] = str(self.delay_level)
        if self.sharding_key:
            properties[SHARDING_KEY] = self.sharding_key
        return encode_properties(properties)


def _check_body(body: bytes) -> None:
    if body.__class__ is not bytes and not isinstance(body, bytes | bytearray | memoryview):
        raise UsageError(f"the body is {_describe_value(body)}", hint='give bytes; for a string, use "…".encode()')
    if not body:
        raise UsageError("the message has no body", hint="RocketMQ's own clients refuse an empty body too")
    check_fits(len(body), what="a body")


def _freeze_properties(properties: Mapping[str, str]) -> Mapping[str, str]:
    """Return an immutable copy. Raises :class:`UsageError` for reserved names and empty or non-string values."""
    reserved = [name for name in _RESERVED_PROPERTIES if name in properties]
    if reserved:
        instead = ", ".join(dict.fromkeys(_RESERVED_PROPERTIES[name] for name in reserved))
        raise UsageError(f"properties may not contain {', '.join(reserved)}", hint=f"use {instead}")
    for name, value in properties.items():
        if not isinstance(value, str):
            raise UsageError(f"property {name!r} is {_describe_value(value)}", hint="properties are strings: use str()")
        if not value:
            raise UsageError(
                f"property {name!r} is empty",
                hint="brokers since 4.9 and Java clients drop it (MessageDecoder.string2messageProperties)",
            )
    return MappingProxyType(dict(properties))


def _check_size(properties: str) -> None:
    """Raise :class:`UsageError` for properties that brokers refuse, or that would be altered when sent."""
    try:
        size = len(properties) if properties.isascii() else len(properties.encode())
    except UnicodeEncodeError as error:  # a surrogate, as in file names that are not UTF-8, would be sent as "?"
        raise UsageError(
            f"tags, keys or properties contain {properties[error.start]!r}, which is half of a surrogate pair",
            hint="for a file name, use os.fsencode(name).decode(errors='replace')",
        ) from None
    if size > MAX_PROPERTIES_BYTES:
        raise UsageError(
            f"properties of {size} bytes; {MAX_PROPERTIES_BYTES} is the maximum", hint="move large values into the body"
        )


def _describe_value(value: object) -> str:
    text = repr(value)
    return f"{text if len(text) < 50 else f'{text[:45]}…'} ({type(value).__name__})"


def pack_body(body: bytes, *, over: int | None) -> tuple[bytes, int]:
    """Compress ``body`` with zlib if it is longer than ``over`` bytes and becomes shorter. Returns body and sysFlag.

    If ``over`` is None, it is never compressed. All clients from 3.x to 5.x can read the result: bit 0 without a type
    in bits 8 to 10 means zlib (MessageSysFlag, CompressionType).
    """
    if over is None or len(body) <= over:
        return body, 0
    compressed = zlib.compress(body, _COMPRESS_LEVEL)
    return (compressed, FLAG_COMPRESSED) if len(compressed) < len(body) else (body, 0)

"""Stored messages as bytes, which only brokers write."""

from __future__ import annotations

import struct
from ipaddress import ip_address

from rmqkit.client.protocol.messages import MAGIC_V1, StoredMessage


def host_bytes(ip: str, port: int) -> bytes:
    """An address in the form that stored messages use."""
    return ip_address(ip).packed + port.to_bytes(4, "big")


def encode_stored(message: StoredMessage) -> bytes:
    """The record of ``message``, the inverse of ``decode_messages``. ``stored_bytes`` is computed."""
    topic = message.topic.encode()
    rest = b"".join(
        (
            struct.pack(
                ">iiqqiq",
                message.queue_id,
                message.flag,
                message.queue_offset,
                message.physical_offset,
                message.sys_flag,
                message.born_ms,
            ),
            message.born_host_bytes,
            message.store_ms.to_bytes(8, "big", signed=True),
            message.store_host_bytes,
            struct.pack(">iqi", message.reconsume_times, message.prepared_offset, len(message.stored_body)),
            message.stored_body,
            len(topic).to_bytes(1 if message.magic == MAGIC_V1 else 2, "big"),
            topic,
            len(message.properties_bytes).to_bytes(2, "big"),
            message.properties_bytes,
        )
    )
    return struct.pack(">III", 12 + len(rest), message.magic, message.body_crc) + rest

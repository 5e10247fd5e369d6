"""The positions and stored form of messages that no broker has stored."""

from __future__ import annotations

from itertools import count
from typing import Final

from rmqkit.client.protocol.messages import UNIQUE_KEY, encode_properties, encode_record
from rmqkit.services.interceptor.connection import Endpoint
from rmqkit.services.interceptor.exchange import Shared
from rmqkit.services.interceptor.gate.model import Message

_FIRST_POSITION: Final = 1 << 40
"""Far beyond the log of the real broker."""


class Records:
    """Gives each message id a position in an imaginary log. Clients derive ``offsetMsgId`` from it."""

    def __init__(self, shared: Shared) -> None:
        self.ids: set[str] = set()
        self._shared = shared
        self._numbers = count(_FIRST_POSITION)
        self._positions: dict[str, int] = {}

    def new_position(self, message_id: str) -> int:
        position = next(self._numbers)
        self._positions.setdefault(message_id, position)
        self.ids.add(message_id)
        return position

    def first_position(self, message_id: str) -> int:
        return self._positions.get(message_id) or self.new_position(message_id)

    def offset_id(self, endpoint: Endpoint, position: int) -> str:
        offset_id = f"{endpoint.packed.hex().upper()}{position:016X}"
        self.ids.add(offset_id)
        return offset_id

    def encode(
        self, message: Message, endpoint: Endpoint, *, position: int, queue: int = 0, offset: int = 0, attempt: int = 0
    ) -> bytes:
        """Return a message as a broker stores it."""
        self.offset_id(endpoint, position)  # adds the id that the client will derive to ``ids``
        added = {UNIQUE_KEY: message.id, "CLUSTER": self._shared.clusters.get(endpoint.group, "")}
        return encode_record(
            message.body,
            encode_properties({**message.properties, **added}),
            topic=message.topic,
            queue_id=queue,
            queue_offset=offset,
            physical_offset=position,
            flag=message.flag,
            born_ms=message.born_ms,
            reconsume_times=attempt,
            host=endpoint.packed,
        )

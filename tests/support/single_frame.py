"""Decode one captured or encoded frame. rmqkit itself only decodes streams."""

from __future__ import annotations

from rmqkit.client.protocol.frames import Command, FrameDecoder
from rmqkit.errors import WireError


def decode(frame: bytes) -> Command:
    """Return the command in ``frame``. Raises :class:`WireError` unless that is exactly one complete frame."""
    decoder = FrameDecoder()
    commands = list(decoder.feed(frame))
    if len(commands) != 1 or decoder.buffered:
        raise WireError(f"expected one whole frame, found {len(commands)} and {decoder.buffered} bytes of another")
    return commands[0]

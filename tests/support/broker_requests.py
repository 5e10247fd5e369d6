"""Requests to a broker that only tests make."""

from __future__ import annotations

import json
from collections.abc import Mapping

from rmqkit.client.broker import BrokerClient
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import SendOutcome
from rmqkit.client.producer import QueueTarget, send_to
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import FLAG_DIRECT, Request, join_frame
from rmqkit.client.protocol.messages import StoredMessage, decode_messages
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.errors import WireError


def update_config(broker: BrokerClient, values: Mapping[str, str]) -> None:
    """Change live settings and save them. Some settings take effect only after a restart.

    The broker reads the values as ``java.util.Properties``, so backslashes must be doubled.
    """
    body = "".join(f"{name}={value}\n" for name, value in values.items())
    broker._request(RequestCode.UPDATE_BROKER_CONFIG, body=body.encode())


def view_message(broker: BrokerClient, physical_offset: int) -> StoredMessage:
    """Return the message at a byte position below the log's committed position. Raises RemoteError if none is."""
    messages = decode_messages(broker._request(RequestCode.VIEW_MESSAGE_BY_ID, offset=physical_offset).body)
    if len(messages) != 1:
        raise WireError(f"{broker.address} returned {len(messages)} messages for position {physical_offset}")
    return messages[0]


def send_once(
    pool: ChannelPool, address: str, message: OutgoingMessage, *, queue_id: int, broker_name: str = ""
) -> SendOutcome:
    """Send a message to a queue of the broker at ``address``, whatever the route says."""
    target = QueueTarget.of(address, "rmqkit", topic=message.topic, queue_id=queue_id, broker_name=broker_name)
    return send_to(pool, target, message, timeout_s=3.0)


class OfficialPool(ChannelPool):
    """Asks as RocketMQ's own clients do: it takes each broker for the master, so a follower passes its requests on."""

    def _sign(self, command: Request) -> Request:
        return _Indirect(super()._sign(command))


class _Indirect:
    def __init__(self, request: Request) -> None:
        self._request = request
        self.code = request.code

    def frame(self, opaque: int, *, oneway: bool = False) -> bytes:
        frame = self._request.frame(opaque, oneway=oneway)
        end = 8 + int.from_bytes(frame[5:8])
        header = json.loads(frame[8:end])
        header["flag"] &= ~FLAG_DIRECT
        return join_frame(json.dumps(header).encode(), frame[end:])

"""How the gate reads the compressed bodies of gRPC clients."""

import gzip

import pytest

from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.protocol.messages import FLAG_COMPRESSED
from rmqkit.errors import WireError
from rmqkit.services.interceptor.connection import Frame
from rmqkit.services.interceptor.gate.sends import messages_of
from rmqkit.services.interceptor.producers import SendFields

PACKED = gzip.compress(b"order 7")


def body_of(packed: bytes) -> bytes:
    ext = {"topic": "orders", "queueId": 0, "sysFlag": FLAG_COMPRESSED}
    request = Command.request(RequestCode.SEND_MESSAGE, ext=ext, body=packed)
    return messages_of(SendFields(Frame.of(request)))[0].body


def test_a_gzip_body_is_unpacked() -> None:
    assert body_of(PACKED) == b"order 7"


@pytest.mark.parametrize("packed", [PACKED[:-9], PACKED[:-8] + bytes(8)], ids=["cut short", "wrong checksum"])
def test_a_damaged_gzip_body_is_an_error_of_the_client(packed: bytes) -> None:
    with pytest.raises(WireError, match="a message to orders"):
        body_of(packed)

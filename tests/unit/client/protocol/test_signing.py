"""Signatures, compared with frames that RocketMQ's own client signed (tests/vectors/signing)."""

from __future__ import annotations

import base64
import json
from dataclasses import asdict, replace
from pathlib import Path

import pytest
from single_frame import decode

from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command, Credentials, Secret, SignedRequest
from rmqkit.client.protocol.messages import SendHeader, SendRequest
from rmqkit.errors import UsageError

VECTORS = Path(__file__).parents[3] / "vectors" / "signing"
RELEASES = sorted(path.stem for path in VECTORS.glob("*.txt"))
PLAIN = Credentials("RocketMQ", Secret("12345678"))
WITH_TOKEN = Credentials("rmqkit-密钥", Secret("s3crét/+="), Secret("token-1"))
FRAMES = {
    f"{release}-{name}": (WITH_TOKEN if "SecurityToken" in decode(base64.b64decode(frame)).ext else PLAIN, frame)
    for release in RELEASES
    for name, frame in (line.split() for line in (VECTORS / f"{release}.txt").read_text().splitlines())
}


def signed(command: Command, credentials: Credentials) -> Command:
    return decode(SignedRequest(command, credentials).frame(command.opaque))


def unsigned(command: Command) -> Command:
    added_fields = ("Signature", "AccessKey", "SecurityToken")
    return replace(command, ext={name: value for name, value in command.ext.items() if name not in added_fields})


@pytest.mark.parametrize("name", FRAMES)
def test_requests_are_signed_as_in_the_java_client(name: str) -> None:
    credentials, frame = FRAMES[name]
    captured = decode(base64.b64decode(frame))
    assert captured.ext["Signature"]
    assert signed(unsigned(captured), credentials).ext == captured.ext


def test_requests_with_their_own_encoder_are_signed_too() -> None:
    header = SendHeader.of(producer_group="producer", topic="topicB", queue_id=1)
    send = SendRequest(header, properties="KEYS\x01订单-1\x02", body="Test 消息".encode(), sys_flag=0, born_ms=1)
    assert decode(SignedRequest(send, PLAIN).frame(5)) == signed(decode(send.frame(5)), PLAIN)
    assert SignedRequest(send, PLAIN).code == send.code
    oneway = decode(SignedRequest(send, PLAIN).frame(6, oneway=True))
    assert oneway.is_oneway
    assert oneway.opaque == 6


def test_fields_that_releases_sign_differently_are_left_out() -> None:
    query = Command.request(RequestCode.QUERY_MESSAGE, ext={"key": "k", "_UNIQUE_KEY_QUERY": "true"})
    assert set(signed(query, PLAIN).ext) == {"key", "AccessKey", "Signature"}


def test_secrets_are_never_shown() -> None:
    texts = [repr(WITH_TOKEN), str(WITH_TOKEN), f"{WITH_TOKEN.secret_key}", format(WITH_TOKEN), str(asdict(WITH_TOKEN))]
    assert not any("s3cr" in text or "token-1" in text for text in texts)
    assert all("rmqkit-密钥" in text for text in texts if "Credentials" in text)
    with pytest.raises(TypeError):
        json.dumps(asdict(WITH_TOKEN))
    with pytest.raises(UsageError) as error:
        Credentials("name", Secret(" s3crét"))
    assert "s3cr" not in str(error.value)


def test_keys_may_be_plain_strings_but_not_empty() -> None:
    assert Credentials("RocketMQ", "12345678").secret_key.reveal() == "12345678"
    with pytest.raises(UsageError, match="the secret key is empty"):
        Credentials("RocketMQ", "")

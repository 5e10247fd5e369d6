"""The interceptor hides a short outage from the producers of the tests."""

from __future__ import annotations

import pytest
from wire import Client, Wire

from rmqkit.client.protocol.codes import ResponseCode

REFUSED = ResponseCode.SERVICE_NOT_AVAILABLE


@pytest.mark.parametrize(("after_s", "answer"), [(1, ResponseCode.SUCCESS), (2.8, REFUSED)])
def test_a_send_is_repeated_until_it_is_stored_or_would_time_out(after_s: float, answer: int) -> None:
    wire = Wire()
    wire.dispatcher.shared.repeats_sends = lambda group, _topic: group == "feed"
    assert Client(wire).send(group="desk", answer=REFUSED) == REFUSED

    feed = Client(wire)
    assert feed.send(group="feed", answer=REFUSED) is None
    wire.advance(after_s)
    feed.serve(answer, msgId="0" * 32, queueId=0, queueOffset=0)
    assert feed.last_code == answer

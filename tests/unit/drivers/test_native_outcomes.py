"""Promises of the table of the native client's words: refused only where that is certain."""

from __future__ import annotations

import pytest

from rmqkit.drivers.python_client import NATIVE_RULES
from rmqkit.history import Outcome

SEEN_LIVE = {
    "the message body size over max value, MAX: 131072,error:-1,in file rocketmq-client-cpp/src/common/Validators.cpp"
    " line:99": Outcome.REFUSED,
    "the message body is empty,error:-1,in file rocketmq-client-cpp/src/common/Validators.cpp line:93": Outcome.REFUSED,
    "No route info of this topic: T1,error:-1,in file"
    " rocketmq-client-cpp/src/producer/DefaultMQProducer.cpp line:402": Outcome.UNKNOWN,
}


def outcome_of(error: str, text: str) -> Outcome:
    return next(rule for rule in NATIVE_RULES if rule.matches(error, text)).outcome


@pytest.mark.parametrize(("text", "outcome"), SEEN_LIVE.items())
def test_the_error_texts_of_version_0_4_4_are_recognised(text: str, outcome: Outcome) -> None:
    assert outcome_of("ProducerSendSyncFailed", text) is outcome


@pytest.mark.parametrize(
    ("text", "outcome"),
    [
        ("No route info for this topic", Outcome.REFUSED),  # one letter: the path that tries once
        ("No route info of this topic, ", Outcome.UNKNOWN),
        ("response is null,error:-1", Outcome.UNKNOWN),
        ("The broker[RaftNode00] not exist", Outcome.UNKNOWN),
        ("the topic[TBW102] is conflict with default topic.", Outcome.REFUSED),
        ("the specified topic is blank", Outcome.REFUSED),
        ("", Outcome.UNKNOWN),
        ("None", Outcome.UNKNOWN),
    ],
)
def test_unclear_error_texts_are_unknown_outcomes(text: str, outcome: Outcome) -> None:
    assert outcome_of("ProducerSendSyncFailed", text) is outcome

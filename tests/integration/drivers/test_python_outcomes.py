"""Errors of the native and the gRPC client. A send is refused only if it certainly stored nothing."""

from __future__ import annotations

import pytest

from rmqkit.client.outcomes import ResponseRule
from rmqkit.drivers import Target
from rmqkit.drivers.python_client import GRPC_RULES, NATIVE_RULES, GrpcProducer
from rmqkit.errors import UsageError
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
        ("No route info for this topic", Outcome.REFUSED),  # "for" instead of "of": the path without retries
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


def rule_for(error: str, text: str) -> ResponseRule:
    return next(rule for rule in GRPC_RULES if rule.matches(error, text))


@pytest.mark.parametrize(
    ("error", "text", "outcome"),
    [
        ("IllegalArgumentException", "current message type not match with queue accept message types", Outcome.REFUSED),
        ("Exception", "failed to fetch topic:Nope route.", Outcome.REFUSED),
        ("BadRequestException", "40003, topic is illegal", Outcome.REFUSED),
        ("PayloadTooLargeException", "41301, the body is too large", Outcome.REFUSED),
        ("InternalErrorException", "50001, connect to 127.0.0.1:21911 failed", Outcome.UNKNOWN),
        ("ProxyTimeoutException", "50400, timed out", Outcome.UNKNOWN),
        ("TooManyRequestsException", "42900, busy", Outcome.UNKNOWN),
        ("AioRpcError", "UNAVAILABLE", Outcome.UNKNOWN),
    ],
)
def test_an_error_is_refused_only_if_no_attempt_can_have_arrived(error: str, text: str, outcome: Outcome) -> None:
    assert rule_for(error, text).outcome is outcome


def test_a_route_without_a_leader_is_given_as_the_reason() -> None:
    rule = rule_for("IllegalArgumentException", "no available message queues for selection.")
    assert rule.outcome is Outcome.REFUSED
    assert "from a moment without a leader" in rule.reason


def test_without_a_cluster_the_driver_needs_the_address_of_a_proxy() -> None:
    with pytest.raises(UsageError, match="needs the address of a proxy"):
        GrpcProducer(Target(nameservers=("127.0.0.1:1",)))

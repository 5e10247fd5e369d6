"""Outcomes of sends with the gRPC client: a send is only refused if the first attempt certainly stored nothing."""

from __future__ import annotations

import pytest

from rmqkit.client.outcomes import Rule
from rmqkit.drivers import Target
from rmqkit.drivers.python_client import GRPC_RULES, GrpcProducer
from rmqkit.errors import UsageError
from rmqkit.history import Outcome


def rule_for(error: str, text: str) -> Rule:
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


def test_a_client_that_asked_for_its_route_during_an_election_says_so() -> None:
    rule = rule_for("IllegalArgumentException", "no available message queues for selection.")
    assert rule.outcome is Outcome.REFUSED
    assert "from a moment without a leader" in rule.reason


def test_without_a_cluster_the_driver_needs_the_address_of_a_proxy() -> None:
    with pytest.raises(UsageError, match="needs the address of a proxy"):
        GrpcProducer(Target(nameservers=("127.0.0.1:1",)))

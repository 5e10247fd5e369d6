"""The outcomes of the Java client's answers."""

from __future__ import annotations

from typing import Any

import pytest

from rmqkit.client.outcomes import Acknowledged, OutcomeUnknown, Refused, RequestKind, SendOutcome
from rmqkit.drivers.java import classify_attempt, classify_outcomes
from rmqkit.history import Outcome

BROKER = "127.0.0.1:30911"


def attempt(error: str | None = None, message: str = "", code: int | None = None, **fields: Any) -> dict[str, Any]:
    """Return an attempt as the driver's hook reports it."""
    out: dict[str, Any] = {"broker": BROKER, "queueId": 3, "startNanos": 1_000_000, "endNanos": 3_000_000, **fields}
    if error is not None:
        out["error"] = {"class": error, "message": message, **({} if code is None else {"code": code})}
    return out


def answer(*attempts: dict[str, Any], error: str | None = None, **fields: Any) -> dict[str, Any]:
    """The driver's answer to a send."""
    out: dict[str, Any] = {"id": 1, "ok": error is None, "attempts": list(attempts), **fields}
    if error is not None:
        out["error"] = {"class": error, "message": f"{error} said this"}
    return {"startNanos": 0, "endNanos": 5_000_000, **out}


def outcome_of(line: dict[str, Any]) -> SendOutcome:
    """The outcome of a single message."""
    (outcome,) = classify_outcomes(line, ["m"])
    return outcome


def batch_outcomes(line: dict[str, Any], *message_ids: str) -> tuple[SendOutcome, ...]:
    return classify_outcomes(line, message_ids, RequestKind.BATCH)


STORED = {"status": "SEND_OK", "offsetMsgId": "7F00", "queueId": 3, "queueOffset": 9, "brokerName": "RaftNode00"}
WAITED = ("RemotingTimeoutException", "wait response on the channel </127.0.0.1:30911> timeout, 3000(ms)")
BROKE = ("RemotingSendRequestException", "send request to <127.0.0.1:30911> failed")
NO_CONNECTION = ("RemotingConnectException", "connect to 127.0.0.1:30911 failed")
NOT_LEADER = ("MQBrokerException", "broker is not the master")


def test_send_ok_is_a_receipt_with_offset_and_latency() -> None:
    outcome = outcome_of(answer(attempt(status="SEND_OK"), **STORED))
    assert isinstance(outcome, Acknowledged)
    assert (outcome.message_id, outcome.address, outcome.broker_message_id) == ("m", BROKER, "7F00")
    assert (outcome.queue_id, outcome.queue_offset, outcome.broker_name) == (3, 9, "RaftNode00")
    assert (outcome.latency_ms, outcome.attempts[0].latency_ms) == (5.0, 2.0)


@pytest.mark.parametrize(
    ("status", "code"), [("FLUSH_DISK_TIMEOUT", 10), ("SLAVE_NOT_AVAILABLE", 11), ("FLUSH_SLAVE_TIMEOUT", 12)]
)
def test_stored_but_not_confirmed_is_unknown(status: str, code: int) -> None:
    outcome = outcome_of(answer(attempt(status=status), **{**STORED, "status": status}))
    assert isinstance(outcome, OutcomeUnknown)
    assert (outcome.code, outcome.reason.partition(":")[0]) == (code, status)


@pytest.mark.parametrize(
    ("error", "message", "outcome"),
    [
        (*NO_CONNECTION, Outcome.REFUSED),
        ("RemotingTooMuchRequestException", "sendKernelImpl call timeout", Outcome.REFUSED),
        ("RemotingTimeoutException", "invokeSync call timeout", Outcome.REFUSED),
        ("RemotingTimeoutException", "invokeSync call the addr[127.0.0.1:30911] timeout", Outcome.REFUSED),
        ("RemotingTimeoutException", "invokeAsyncImpl call timeout", Outcome.REFUSED),
        (*WAITED, Outcome.UNKNOWN),
        ("RemotingTimeoutException", "some other text", Outcome.UNKNOWN),
        (*BROKE, Outcome.UNKNOWN),
        ("InterruptedException", "", Outcome.UNKNOWN),
        ("RemotingCommandException", "decode", Outcome.UNKNOWN),
        ("OutOfMemoryError", "", Outcome.UNKNOWN),
    ],
)
def test_exceptions_are_interpreted_as_in_the_client_source(error: str, message: str, outcome: Outcome) -> None:
    assert classify_attempt(attempt(error, message)).outcome is outcome
    kind = Refused if outcome is Outcome.REFUSED else OutcomeUnknown
    assert isinstance(outcome_of(answer(attempt(error, message), error=error)), kind)


@pytest.mark.parametrize(
    ("code", "remark", "kind"), [(14, "x", Refused), (2, "[OVERLOAD]", Refused), (1, "?", OutcomeUnknown)]
)
def test_response_codes_have_the_same_meaning_as_in_the_built_in_client(code: int, remark: str, kind: type) -> None:
    outcome = outcome_of(answer(attempt("MQBrokerException", remark, code), error="MQClientException"))
    assert isinstance(outcome, kind)
    assert (outcome.code, outcome.remark) == (code, remark)  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("attempts", "kind"),
    [
        ([attempt(*NOT_LEADER, 14), attempt(*NO_CONNECTION), attempt(*NO_CONNECTION)], Refused),
        ([attempt(*WAITED), attempt(*NO_CONNECTION), attempt(*NOT_LEADER, 14)], OutcomeUnknown),
        ([attempt(*BROKE), attempt(*NO_CONNECTION)], OutcomeUnknown),
        ([], Refused),
    ],
    ids=["all refused", "the first timed out", "the first broke", "none reached the network"],
)
def test_an_unknown_attempt_is_not_hidden_by_a_later_refusal(attempts: list[dict[str, Any]], kind: type) -> None:
    outcome = outcome_of(answer(*attempts, error="MQClientException"))
    assert isinstance(outcome, kind)
    assert len(outcome.attempts) == len(attempts)  # type: ignore[attr-defined]


def test_a_one_way_send_is_unknown_once_written_and_refused_without_a_connection() -> None:
    assert isinstance(outcome_of(answer(attempt())), OutcomeUnknown)
    refused = outcome_of(answer(attempt(*NO_CONNECTION), error="RemotingConnectException"))
    assert isinstance(refused, Refused)


def test_a_batch_has_a_receipt_for_each_message_at_consecutive_offsets() -> None:
    line = answer(attempt(status="SEND_OK"), **{**STORED, "offsetMsgId": "A,B,C"})
    outcomes = batch_outcomes(line, "x", "y", "z")
    assert [(o.message_id, o.broker_message_id, o.queue_offset) for o in outcomes if isinstance(o, Acknowledged)] == [
        ("x", "A", 9),
        ("y", "B", 10),
        ("z", "C", 11),
    ]


def test_a_batch_that_is_not_acknowledged_has_one_outcome_for_all_messages() -> None:
    short = batch_outcomes(answer(attempt(status="SEND_OK"), **STORED), "x", "y")
    assert [type(outcome) for outcome in short] == [OutcomeUnknown, OutcomeUnknown]
    line = answer(attempt("MQBrokerException", "message illegal", 13), error="MQBrokerException")
    assert [type(outcome) for outcome in batch_outcomes(line, "x", "y")] == [Refused, Refused]


def test_a_batch_that_the_store_rejected_may_be_partly_stored() -> None:
    line = answer(attempt("MQBrokerException", "[PC_SYNCHRONIZED]broker busy", 2), error="MQBrokerException")
    assert [type(outcome) for outcome in batch_outcomes(line, "x", "y")] == [OutcomeUnknown] * 2
    assert isinstance(outcome_of(line), Refused)


def test_a_success_without_an_offset_is_no_receipt() -> None:
    assert isinstance(outcome_of(answer(attempt(status="SEND_OK"), status="SEND_OK")), OutcomeUnknown)


def test_an_unfinished_attempt_is_unknown() -> None:
    begun = {"broker": BROKER, "queueId": 0, "startNanos": 1}
    assert isinstance(outcome_of(answer(begun, error="NullPointerException")), OutcomeUnknown)

"""Leadership transfer is requested from the leader, retried, and refused if the brokers do not support it."""

from __future__ import annotations

import pytest
from fake_engine import FakeEngine, fake_cluster
from scripted_group import N1
from transferring import Transferring

from rmqkit.errors import FaultError, NotSupportedError, UsageError
from rmqkit.faults import TransferLeadership, inject


def test_a_leadership_transfer_only_sends_one_request_to_the_leader() -> None:
    group, engine = Transferring(200), FakeEngine()
    with inject(fake_cluster(group, engine=engine), TransferLeadership("n1")) as injection:
        assert injection.targets == (N1,)
    assert group.transfers == [
        {"group": "RaftNode00", "remoteId": "n0", "transferId": "n0", "transfereeId": "n1", "term": 7}
    ]
    assert engine.calls == []


def test_a_temporary_refusal_is_retried() -> None:
    """417 FALL_BEHIND_TOO_MUCH, 418 TAKE_LEADERSHIP_FAILED, 500 INTERNAL_ERROR, 506 LEADER_TRANSFERRING."""
    group = Transferring(417, 418, 500, 506, 200)
    with inject(fake_cluster(group), TransferLeadership()):
        assert len(group.transfers) == 5
        assert group.codes == []


def test_a_third_peer_that_wins_the_election_is_asked_next(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.faults.process.TRANSFER_TIMEOUT_S", 5)
    group = Transferring(418, 200)
    group.on_transfer = lambda _target: group.lead(group.peer_set.one("n2"))
    with inject(fake_cluster(group), TransferLeadership("n1")):
        assert [(asked["transferId"], asked["transfereeId"]) for asked in group.transfers] == [
            ("n0", "n1"),
            ("n2", "n1"),
        ]


def test_a_transfer_without_effect_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.faults.process.TRANSFER_TIMEOUT_S", 0.3)
    with (
        pytest.raises(FaultError, match=r"did not move from n0 to n1 within .* s: n0: 417 FALL_BEHIND_TOO_MUCH"),
        inject(fake_cluster(Transferring(*[417] * 99)), TransferLeadership("n1")),
    ):
        pytest.fail("entered")


@pytest.mark.parametrize(
    ("target", "text"), [("n0", "n0 already leads RaftNode00"), ("all", "cannot be transferred to 3 peers")]
)
def test_a_transfer_needs_exactly_one_target(target: str, text: str) -> None:
    group = Transferring(200)
    with pytest.raises(UsageError, match=text), inject(fake_cluster(group), TransferLeadership(target)):
        pytest.fail("entered")
    assert group.transfers == []


@pytest.mark.parametrize("version", ["V4_5_1", "V4_7_1"])
def test_brokers_without_leadership_transfer_are_reported_with_their_version(version: str) -> None:
    group = Transferring(version=version)
    with pytest.raises(NotSupportedError) as caught, inject(fake_cluster(group), TransferLeadership()):
        pytest.fail("entered")
    number = version[1:].replace("_", ".")
    assert f"n0 runs RocketMQ {number}, whose DLedger has no leadership transfer" in caught.value.what
    assert "use version 4.8.0 or later" in caught.value.what
    assert group.transfers == []

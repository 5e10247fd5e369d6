"""The leadership transfer before a rehearsal replaces a leader."""

from __future__ import annotations

from typing import Any

from logged import each_message
from scripted_group import GROUP, N1, N2, NAMESRV, PEER_SET, ScriptedGroup
from transferring import Transferring

from rmqkit.cluster.rolling import transfer_targets, try_leadership_transfer
from rmqkit.cluster.status import GroupStatus, fetch_status
from rmqkit.replication import DLEDGER


def group_status(group: ScriptedGroup) -> GroupStatus:
    pool: Any = group.pool
    return fetch_status(pool, PEER_SET, [NAMESRV]).group(GROUP)


def transfer(group: Transferring, *, stopping: str = "n0", changed: tuple[str, ...] = ()) -> tuple[bool, list[str]]:
    pool: Any = group.pool
    messages: list[str] = []
    now = group_status(group)
    successors = transfer_targets(now, stopping={stopping}, changed=changed)
    if successors:
        with each_message(messages.append):
            try_leadership_transfer(pool, now, successors, replication=DLEDGER)
    return any("transferred leadership" in line for line in messages), messages


def test_the_new_leader_should_be_a_broker_that_is_already_changed() -> None:
    group = group_status(ScriptedGroup())
    assert transfer_targets(group, stopping={"n0"}, changed={"n2"}) == [N2, N1]
    assert transfer_targets(group, stopping={"n0"}, changed={"n1", "n2"}) == [N1, N2]


def test_the_leader_hands_over_before_it_is_stopped() -> None:
    group = Transferring(417, 200)
    done, messages = transfer(group, changed=("n2",))
    assert done
    assert [asked["transfereeId"] for asked in group.transfers] == ["n2", "n2"]
    assert messages[0].startswith("RaftNode00: n0 transferred leadership to n2 in ")
    assert group_status(group).reported_leader == N2


def test_leadership_is_only_transferred_to_suitable_brokers() -> None:
    """A dledger 0.1 follower answers "not supported", and its leader refuses every append from then on."""
    group = Transferring(200, versions={"n1": "V4_5_1"})
    done, _ = transfer(group, changed=("n1",))
    assert done
    assert [asked["transfereeId"] for asked in group.transfers] == ["n2"]
    group = Transferring(200, versions={"n1": "V4_5_1", "n2": "V4_7_1"})
    done, messages = transfer(group)
    assert not done
    assert messages[0].endswith("n1 runs RocketMQ 4.5.1, whose DLedger has no leadership transfer")
    assert group.transfers == []


def test_stopping_a_follower_needs_no_transfer() -> None:
    assert transfer_targets(group_status(ScriptedGroup()), stopping={"n1"}, changed=()) == []
    group = Transferring(200)
    assert transfer(group, stopping="n1") == (False, [])
    assert group.transfers == []


def test_a_refused_transfer_does_not_stop_the_rehearsal() -> None:
    group = Transferring(411)
    done, messages = transfer(group)
    assert not done
    assert "411 UNEXPECTED_ARGUMENT" in messages[0]

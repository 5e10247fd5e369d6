"""Promises of a group's member about whom it follows where NameServers disagree."""

from __future__ import annotations

from contextlib import closing

import pytest
from loopback_group import LoopbackGroup
from test_group_consumer import take, until

import rmqkit.client.consumer
from rmqkit.client.consumer import GroupConsumer


def test_a_nameserver_that_still_names_the_dead_leader_does_not_keep_a_member_from_the_next_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rmqkit.client.consumer, "ROUTES_EVERY_S", 0.05)
    with closing(LoopbackGroup()) as peer, closing(LoopbackGroup()) as behind:
        behind.leader = "127.0.0.1:1"  # cut off from the brokers, it goes on naming whom it knew
        with GroupConsumer([behind.address, peer.address], group="g", topics={"T": "*"}, timeout_s=5) as member:
            for number in range(1, 6):
                peer.queues[0] = number
                assert [message.queue_offset for message in take(member, 1)] == [number - 1]
                asked = len(behind.asked)
                until(lambda asked=asked: len(behind.asked) > asked + 2)  # looked at again, and not followed
                assert member.problem is None

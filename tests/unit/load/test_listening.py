"""Promises of a consumer group beside steady traffic: what it was handed is in the history, and whether it was all."""

from __future__ import annotations

import threading
from contextlib import AbstractContextManager

import pytest
from fake_group import QUEUES, FakeGroup

from rmqkit.errors import ClusterError
from rmqkit.history import History
from rmqkit.load.clients import SteadyConsumer


def listeners(group: FakeGroup, history: History) -> AbstractContextManager[SteadyConsumer]:
    return SteadyConsumer(["127.0.0.1:1"], topic="TopicTest", queues=QUEUES, history=history, open_consumer=group.open)


def test_a_drained_group_has_recorded_all_messages() -> None:
    group, history = FakeGroup(), History()
    with listeners(group, history) as listening:
        for number in range(50):
            group.put(f"m-{number}", queue=number % QUEUES)
        assert listening.drain(timeout_s=30)
        assert {each.message_id for each in history.receives()} == {f"m-{number}" for number in range(50)}
    (end,) = history.consumers.values()
    assert (end.group, end.drained, end.topics) == ("TopicTest_group", True, ("TopicTest",))
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("rmqkit-load")]


def test_a_group_that_is_not_drained_in_time_is_reported() -> None:
    group, history = FakeGroup(), History()
    group.hold_back = {"held"}
    with listeners(group, history) as listening:
        group.put("held")
        assert not listening.drain(timeout_s=1.5)
    (end,) = history.consumers.values()
    assert not end.drained
    assert "1 behind" in end.reason


def test_errors_of_the_cluster_are_tolerated() -> None:
    group, history = FakeGroup(), History()
    with listeners(group, history) as listening:
        group.problem.append(ClusterError("no leader"))
        group.put("after")
        assert listening.drain(timeout_s=30)
    assert [each.message_id for each in history.receives()] == ["after"]


def test_an_error_in_the_block_is_raised(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ZeroDivisionError), listeners(FakeGroup(), History()):
        raise ZeroDivisionError

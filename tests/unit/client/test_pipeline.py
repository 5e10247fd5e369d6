"""The pipelined producer, tested against a real socket on loopback."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from loopback_broker import LoopbackBroker, stored

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import Acknowledged, Refused, SendOutcome
from rmqkit.client.producer import PipelinedProducer
from rmqkit.protocol.frames import Command
from rmqkit.transport.pool import ChannelPool

Done = list[tuple[str, SendOutcome]]


@pytest.fixture
def broker() -> Iterator[LoopbackBroker]:
    with LoopbackBroker() as broker:
        yield broker


@pytest.fixture
def pool() -> Iterator[ChannelPool]:
    with ChannelPool() as pool:
        yield pool


def submit(pipeline: PipelinedProducer, count: int, done: Done) -> None:
    for number in range(count):
        pipeline.submit(
            OutgoingMessage("T", f"{number}".encode(), message_id=f"m{number}"),
            on_done=lambda message, outcome: done.append((message.message_id, outcome)),
        )


def kinds(done: Done) -> list[str]:
    return [type(outcome).__name__ for _, outcome in done]


def test_every_message_gets_its_own_outcome(broker: LoopbackBroker, pool: ChannelPool) -> None:
    done: Done = []
    with PipelinedProducer(pool, [broker.address], window=10) as pipeline:
        submit(pipeline, 100, done)
    assert [message_id for message_id, _ in done] == [f"m{number}" for number in range(100)]
    assert [outcome.queue_offset for _, outcome in done if isinstance(outcome, Acknowledged)] == list(range(100))
    assert broker.route_requests == 1
    assert pipeline.in_flight == 0


def test_the_window_limits_the_messages_in_flight(broker: LoopbackBroker, pool: ChannelPool) -> None:
    held: list[Command] = []

    def answer_late(command: Command, number: int) -> Command | None:
        held.append(command)
        return stored(command, number) if len(held) > 20 else None

    broker.answer = answer_late
    done: Done = []
    with PipelinedProducer(pool, [broker.address], window=8, gather=2, timeout_s=0.3) as pipeline:
        submit(pipeline, 8, done)
        assert (pipeline.in_flight, done, len(broker.sends) <= 8) == (8, [], True)
        submit(pipeline, 1, done)
        assert done, "it waited until there was room"
        assert pipeline.in_flight <= 8


def test_a_timeout_is_unknown_and_a_new_connection_is_used(broker: LoopbackBroker, pool: ChannelPool) -> None:
    broker.answer = lambda command, number: None if number == 0 else stored(command, number)
    done: Done = []
    with PipelinedProducer(pool, [broker.address], timeout_s=1.0) as pipeline:
        submit(pipeline, 1, done)
        pipeline.flush()
        submit(pipeline, 1, done)
    assert kinds(done) == ["OutcomeUnknown", "Acknowledged"]
    assert "no answer came" in done[0][1].attempts[0].reason
    assert broker.route_requests == 2, "the route is asked for anew after a failure"


def test_a_lost_connection_makes_all_messages_in_flight_unknown(broker: LoopbackBroker, pool: ChannelPool) -> None:
    def hang_up(command: Command, number: int) -> Command:
        if number == 5:
            raise ConnectionError
        return stored(command, number)

    broker.answer = hang_up
    done: Done = []
    with PipelinedProducer(pool, [broker.address], window=64, gather=16) as pipeline:
        submit(pipeline, 16, done)
        pipeline.flush()
        assert len(done) == 16
        assert {message_id for message_id, _ in done} == {f"m{number}" for number in range(16)}
        assert set(kinds(done)) == {"OutcomeUnknown"}, "answers of the same write were not sent either"
        submit(pipeline, 3, done)
    assert kinds(done)[16:] == ["Acknowledged"] * 3


def test_without_a_connection_sends_are_refused(pool: ChannelPool) -> None:
    with LoopbackBroker() as broker:
        nameserver = broker
        done: Done = []
        dead = LoopbackBroker()
        dead.__exit__(None, None, None)
        nameserver.master_address = dead.address
        with PipelinedProducer(pool, [nameserver.address]) as pipeline:
            submit(pipeline, 5, done)
    assert kinds(done) == ["Refused"] * 5


def test_a_refusal_only_concerns_its_own_message(broker: LoopbackBroker, pool: ChannelPool) -> None:
    broker.answer = lambda command, number: (
        Command.answer(command, code=2, remark="[OVERLOAD]system busy") if number % 3 == 1 else stored(command, number)
    )
    done: Done = []
    with PipelinedProducer(pool, [broker.address]) as pipeline:
        submit(pipeline, 6, done)
    assert kinds(done) == ["Acknowledged", "Refused", "Acknowledged"] * 2
    refused = done[1][1]
    assert isinstance(refused, Refused)
    assert refused.is_flow_control


def test_an_error_in_a_callback_is_raised_and_loses_no_outcome(broker: LoopbackBroker, pool: ChannelPool) -> None:
    done: Done = []

    def on_done(message: OutgoingMessage, outcome: SendOutcome) -> None:
        done.append((message.message_id, outcome))
        if message.message_id == "m1":
            raise LookupError("mine")

    with PipelinedProducer(pool, [broker.address]) as pipeline:
        for number in range(4):
            pipeline.submit(OutgoingMessage("T", b"x", message_id=f"m{number}"), on_done=on_done)
        with pytest.raises(LookupError, match="mine"):
            pipeline.flush()
        pipeline.flush()
    assert [message_id for message_id, _ in done] == ["m0", "m1", "m2", "m3"]


def test_without_a_leader_a_message_is_refused_at_once(broker: LoopbackBroker, pool: ChannelPool) -> None:
    broker.master = False
    done: Done = []
    with PipelinedProducer(pool, [broker.address]) as pipeline:
        submit(pipeline, 2, done)
        assert kinds(done) == ["Refused"] * 2
        broker.master = True
        submit(pipeline, 1, done)
    assert kinds(done) == ["Refused", "Refused", "Acknowledged"]
    refused = done[0][1]
    assert isinstance(refused, Refused)
    assert "no broker has a master" in refused.reason

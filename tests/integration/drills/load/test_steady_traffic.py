"""Steady traffic and its consumer record every message once, and raise the errors of their threads."""

from __future__ import annotations

import itertools
import socket
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest
from fake_group import QUEUES, FakeGroup
from loopback_broker import LoopbackBroker

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import Acknowledged, OutcomeUnknown, Refused, SendOutcome
from rmqkit.client.producer import Producer
from rmqkit.drills.load import SteadyTraffic
from rmqkit.drills.load.clients import SteadyConsumer
from rmqkit.errors import ClusterError, UsageError, WaitTimeoutError
from rmqkit.history import History, Outcome
from rmqkit.waiting import Pending, wait_until

Answer = Callable[[OutgoingMessage], SendOutcome]


def receipt(message: OutgoingMessage) -> Acknowledged:
    return Acknowledged(
        message_id=message.message_id,
        address="127.0.0.1:1",
        latency_ms=1.0,
        broker_name="b",
        queue_id=3,
        queue_offset=7,
        broker_message_id="x",
    )


def refused(message: OutgoingMessage) -> Refused:
    return Refused(
        message_id=message.message_id,
        address="127.0.0.1:1",
        latency_ms=1.0,
        code=14,
        remark="",
        reason="no leader",
    )


def unknown(message: OutgoingMessage) -> OutcomeUnknown:
    return OutcomeUnknown(
        message_id=message.message_id, address="127.0.0.1:1", latency_ms=1.0, code=None, remark="", reason="no answer"
    )


def answer_with(monkeypatch: pytest.MonkeyPatch, *answers: Answer) -> None:
    """Let every producer answer with ``answers`` in turn, for ever."""
    turn = itertools.cycle(answers)
    lock = threading.Lock()

    def send_message(_self: Producer, message: OutgoingMessage) -> SendOutcome:
        with lock:
            answer = next(turn)
        return answer(message)

    monkeypatch.setattr(Producer, "send_message", send_message)


def traffic(history: History, **changes: object) -> SteadyTraffic:
    options: dict[str, object] = {"topic": "T", "history": history, "rate": 2000.0, "threads": 2}
    return SteadyTraffic(["127.0.0.1:9876"], **(options | changes))  # type: ignore[arg-type]


def test_all_three_outcomes_are_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    answer_with(monkeypatch, receipt, refused, unknown)
    history = History()
    with traffic(history) as running:
        running.wait_acknowledged(20, timeout_s=20)
    by_outcome = {outcome: [s for s in history.sends() if s.outcome is outcome] for outcome in Outcome}
    assert len(by_outcome[Outcome.ACKNOWLEDGED]) == running.acknowledged >= 20
    assert {(s.queue, s.offset, s.reason) for s in by_outcome[Outcome.ACKNOWLEDGED]} == {(3, 7, "")}
    assert {(s.queue, s.offset, s.reason) for s in by_outcome[Outcome.REFUSED]} == {(-1, -1, "no leader")}
    assert {(s.queue, s.offset, s.reason) for s in by_outcome[Outcome.UNKNOWN]} == {(-1, -1, "no answer")}


def test_every_message_has_a_unique_id(monkeypatch: pytest.MonkeyPatch) -> None:
    """No send is retried, so a message that is read back twice was duplicated by the broker."""
    answer_with(monkeypatch, receipt, refused)
    one, two = History(), History()
    with traffic(one) as first, traffic(two) as second:
        first.wait_acknowledged(20, timeout_s=20)
        second.wait_acknowledged(20, timeout_s=20)
    ids = [send.message_id for history in (one, two) for send in history.sends()]
    assert len(ids) == len(set(ids))


def test_nothing_is_sent_after_the_block(monkeypatch: pytest.MonkeyPatch) -> None:
    answer_with(monkeypatch, receipt)
    history = History()
    with traffic(history) as running:
        running.wait_acknowledged(5, timeout_s=20)
    assert history.send_count == running.acknowledged
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("rmqkit-load-")]


def test_threads_keep_the_rate(monkeypatch: pytest.MonkeyPatch) -> None:
    """However busy the machine is, no message is sent before it is due."""
    answer_with(monkeypatch, receipt)
    history = History()
    began = time.monotonic_ns()
    with traffic(history, threads=1, rate=100.0) as running:
        running.wait_acknowledged(5, timeout_s=20)
    sends = list(history.sends())
    assert all(send.start_ns - began >= number * 10_000_000 for number, send in enumerate(sends))


def test_an_error_in_a_thread_is_raised(monkeypatch: pytest.MonkeyPatch) -> None:
    event = threading.Event()

    def bug(_message: OutgoingMessage) -> SendOutcome:
        event.set()
        raise ZeroDivisionError("a bug")

    answer_with(monkeypatch, bug)
    with pytest.raises(ZeroDivisionError, match="a bug"), traffic(History()) as running:
        running.wait_acknowledged(1, timeout_s=20)
    with pytest.raises(ZeroDivisionError, match="a bug"), traffic(History()) as running:
        running.run_for(120)
    event.clear()
    with pytest.raises(ZeroDivisionError, match="a bug"), traffic(History()):
        assert event.wait(20)


def test_an_error_in_the_block_is_not_hidden(monkeypatch: pytest.MonkeyPatch) -> None:
    def bug(_message: OutgoingMessage) -> SendOutcome:
        raise ZeroDivisionError("a bug")

    answer_with(monkeypatch, bug)

    def block() -> None:
        with traffic(History()) as running:
            while running._threads.failure is None:
                time.sleep(0.001)
            raise KeyError("mine")

    with pytest.raises(KeyError, match="mine"):
        block()


def test_too_few_acknowledgements_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    answer_with(monkeypatch, refused)
    with (
        traffic(History()) as running,
        pytest.raises(WaitTimeoutError, match="5 more sends are acknowledged; last seen: 0 of 5") as caught,
    ):
        running.wait_acknowledged(5, timeout_s=0.1)
    assert "rmqkit status" in str(caught.value)


def test_the_traffic_can_continue_until_all_clients_are_served_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """A total count is not enough: the other clients would reach it alone."""
    back = threading.Event()

    def send_message(_self: Producer, message: OutgoingMessage) -> SendOutcome:
        cut_off = message.message_id.split("-")[1] == "1"
        return refused(message) if cut_off and not back.is_set() else receipt(message)

    monkeypatch.setattr(Producer, "send_message", send_message)
    history = History()
    with traffic(history) as running:
        running.wait_acknowledged(20, timeout_s=20)
        assert not running.wait_all_served(timeout_s=0.1)
        back.set()
        assert running.wait_all_served(timeout_s=20)
    last = {send.sender: send.outcome for send in history.sends()}
    assert last == dict.fromkeys(["built-in/0", "built-in/1"], Outcome.ACKNOWLEDGED)


def test_without_a_cluster_every_send_is_refused() -> None:
    """The real client sends to a port that nothing listens on."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    history = History()
    with SteadyTraffic([address], topic="T", history=history, rate=200):
        wait_until(
            lambda: history.send_count > 0 or Pending("none"), label="a send ended", timeout_s=20, interval_s=0.01
        )
    assert {send.outcome for send in history.sends()} == {Outcome.REFUSED}


def test_new_clients_notice_a_missing_route(loopback_broker: LoopbackBroker) -> None:
    """A client that is served keeps its route, so it would not notice rocketmq #1464 and #5374."""
    history, address = History(), loopback_broker.address
    options = {"topic": "TopicTest", "history": history, "rate": 200.0, "threads": 1}
    with SteadyTraffic([address], **options) as settled, SteadyTraffic([address], **options, always_new=True) as new:
        settled.wait_acknowledged(5, timeout_s=20)
        new.wait_acknowledged(5, timeout_s=20)
        loopback_broker.topics.clear()

        def lost() -> set[tuple[str, Outcome]] | Pending:
            failed = {
                (send.sender, send.outcome) for send in history.sends() if send.outcome is not Outcome.ACKNOWLEDGED
            }
            return failed or Pending("every send is acknowledged")

        wait_until(lost, label="a send failed", timeout_s=20, interval_s=0.01)
        settled.wait_acknowledged(20, timeout_s=20)
        assert lost() == {("newcomer/1-0", Outcome.REFUSED)}
        loopback_broker.topics.add("TopicTest")
        new.wait_acknowledged(5, timeout_s=20)
    assert {send.sender for send in history.sends()} == {"built-in/0", "newcomer/1-0"}, "two clients"


@pytest.mark.parametrize("changes", [{"rate": 0}, {"rate": -1.0}, {"rate": float("nan")}, {"threads": 0}])
def test_a_rate_of_zero_is_refused(changes: dict[str, float]) -> None:
    with pytest.raises(UsageError, match="both must be positive"):
        traffic(History(), **changes)


def listeners(group: FakeGroup, history: History) -> AbstractContextManager[SteadyConsumer]:
    return SteadyConsumer(["127.0.0.1:1"], topic="TopicTest", queues=QUEUES, history=history, open_consumer=group.open)


def test_a_drained_group_has_recorded_all_messages() -> None:
    group, history = FakeGroup(), History()
    with listeners(group, history) as listening:
        for number in range(50):
            group.put(f"m-{number}", queue=number % QUEUES)
        assert listening.drain(timeout_s=30)
        assert {record.message_id for record in history.receives()} == {f"m-{number}" for number in range(50)}
    (end,) = history.consumers.values()
    assert (end.consumer_group, end.drained, end.topics) == ("TopicTest_group", True, ("TopicTest",))
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("rmqkit-load")]


def test_a_group_that_is_not_drained_in_time_is_reported() -> None:
    group, history = FakeGroup(), History()
    group.withheld = {"held"}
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
    assert [record.message_id for record in history.receives()] == ["after"]


def test_an_error_in_the_block_is_raised(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ZeroDivisionError), listeners(FakeGroup(), History()):
        raise ZeroDivisionError

"""A whole load ends cleanly and at the right time, and its summary is correct."""

from __future__ import annotations

import os
import re
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest
from fake_group import QUEUES, FakeGroup
from loopback_broker import LoopbackBroker

import rmqkit.drills.load.clients
import rmqkit.drills.load.runner
from rmqkit.drills.load.plan import ReceivePlan, SendPlan
from rmqkit.drills.load.runner import Load
from rmqkit.drivers import Target
from rmqkit.errors import ConnectionLostError, NotFoundError, RmqkitError, WaitTimeoutError

MakeLoad = Callable[..., Load]


@pytest.fixture(autouse=True)
def _quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rmqkit.drills.load.runner, "TICK_S", 0.01)
    monkeypatch.setattr(rmqkit.drills.load.clients, "LAG_INTERVAL_S", 0.02)
    monkeypatch.setattr(rmqkit.drills.load.clients, "_RETRY_DELAY_S", 0.02)


@pytest.fixture
def group() -> FakeGroup:
    return FakeGroup()


@pytest.fixture
def make_load(loopback_broker: LoopbackBroker, group: FakeGroup) -> MakeLoad:
    """Create a load whose consumers are members of ``group``, which gets every message that the broker accepts."""

    class Delivering(list[str]):
        def append(self, message_id: str) -> None:
            group.put(message_id, queue=len(self) % QUEUES)
            super().append(message_id)

    loopback_broker.ids = Delivering()
    return partial(Load, Target(nameservers=(loopback_broker.address,)), open_consumer=group.open)


def test_a_given_number_of_messages_is_sent(make_load: MakeLoad, loopback_broker: LoopbackBroker) -> None:
    summary = make_load(send=SendPlan(threads=4, count=200)).run()
    assert (summary.ended_by, summary.consumed) == ("count", None)
    assert summary.produced.sent == summary.produced.acknowledged == summary.produced.latency.count == 200
    assert len(set(loopback_broker.ids)) == 200


def test_flow_control_slows_down_the_load(make_load: MakeLoad, loopback_broker: LoopbackBroker) -> None:
    loopback_broker.busy = 5
    produced = make_load(send=SendPlan(threads=1, count=20)).run().produced
    assert (produced.flow_control, produced.refused, produced.acknowledged) == (5, 5, 15)
    assert produced.backed_off_s > 0.05
    assert [(error.kind, error.count) for error in produced.errors] == [("flow control", 5)]


def test_a_duration_ends_the_traffic(make_load: MakeLoad) -> None:
    summary = make_load(send=SendPlan(threads=1, rate=100, duration_s=0.2)).run()
    assert summary.ended_by == "duration"
    assert summary.produced.sent + summary.produced.unsent == 20
    assert 0.2 <= summary.duration_s < 5


@pytest.mark.parametrize("group", [FakeGroup(members=2)])
def test_the_load_ends_when_all_messages_were_received(make_load: MakeLoad, group: FakeGroup) -> None:
    consumed = make_load(send=SendPlan(threads=1, count=50), receive=ReceivePlan(threads=2)).run().consumed
    assert (consumed.unique, consumed.redelivered, consumed.missing, consumed.drained) == (50, 0, 0, True)
    assert consumed.lag == {f"b/{queue}": 0 for queue in range(QUEUES)}
    assert group.opened == group.closed == 2


@pytest.mark.parametrize("lag_interval_s", [0.02, 60], ids=["current lag", "lag from before the traffic"])
def test_a_message_that_is_not_received_is_missing(
    make_load: MakeLoad, group: FakeGroup, monkeypatch: pytest.MonkeyPatch, lag_interval_s: float
) -> None:
    monkeypatch.setattr(rmqkit.drills.load.runner, "IDLE_TIMEOUT_S", 0.2)
    monkeypatch.setattr(rmqkit.drills.load.clients, "LAG_INTERVAL_S", lag_interval_s)
    load = make_load(send=SendPlan(threads=1, count=10), receive=ReceivePlan())
    group.withheld.add(f"{load.run_id}-0-3")
    consumed = load.run().consumed
    assert (consumed.unique, consumed.missing, consumed.drained) == (9, 1, False)


@pytest.mark.parametrize(
    "problem",
    [ConnectionLostError("lost", address="a:1", request_sent=True), NotFoundError("there is no topic 'TopicTest'")],
    ids=["a lost connection", "a route that the NameServers dropped in a long outage"],
)
def test_errors_of_the_cluster_do_not_end_a_consumer(
    make_load: MakeLoad, group: FakeGroup, problem: RmqkitError
) -> None:
    group.problem = [problem] * 3
    summary = make_load(send=SendPlan(threads=1, count=10), receive=ReceivePlan()).run()
    assert summary.consumed is not None
    assert summary.consumed.missing == 0
    assert group.opened == 4


def test_a_missing_topic_ends_the_load(make_load: MakeLoad) -> None:
    @contextmanager
    def nowhere() -> Iterator[Any]:
        raise NotFoundError("there is no topic 'TopicTest'")
        yield

    load = make_load(receive=ReceivePlan(duration_s=5), open_consumer=nowhere)
    assert load.run().ended_by == "error"
    assert isinstance(load.failure, NotFoundError)


def test_sending_starts_after_all_queues_are_assigned(
    make_load: MakeLoad, loopback_broker: LoopbackBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rmqkit.drills.load.runner, "ASSIGNMENT_TIMEOUT_S", 0.2)
    load = make_load(send=SendPlan(count=10), receive=ReceivePlan(), open_consumer=FakeGroup(members=2).open)
    with pytest.raises(WaitTimeoutError, match="2 of 4 queues"):
        load.run()
    assert loopback_broker.ids == []


@pytest.mark.parametrize(("plan", "why"), [({"count": 6}, "count"), ({"duration_s": 0.2}, "duration")])
def test_a_consumer_ends_after_its_count_or_duration(make_load: MakeLoad, plan: dict[str, Any], why: str) -> None:
    group = FakeGroup()
    for number in range(8):
        group.put(f"other-{number}", queue=number % QUEUES)
    summary = make_load(receive=ReceivePlan(**plan), open_consumer=group.open).run()
    assert summary.ended_by == why
    assert summary.consumed is not None
    assert (summary.consumed.received, summary.consumed.unique, summary.consumed.missing) == (8, 0, None)
    assert summary.produced is None


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_ends_the_load_cleanly(make_load: MakeLoad, loopback_broker: LoopbackBroker, number: int) -> None:
    before = signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)
    load = make_load(send=SendPlan(threads=4))

    def soon() -> None:
        while not loopback_broker.ids:
            time.sleep(0.01)
        os.kill(os.getpid(), number)

    threading.Thread(target=soon, daemon=True).start()  # a daemon, so that a failed run does not hang
    summary = load.run()
    assert summary.ended_by == "interrupt"
    assert summary.produced.sent == len(loopback_broker.ids)
    assert (signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)) == before
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("rmqkit-load")]


def test_ctrl_c_before_the_start_sends_nothing(
    make_load: MakeLoad, loopback_broker: LoopbackBroker, group: FakeGroup
) -> None:
    load = make_load(send=SendPlan(count=10), receive=ReceivePlan())
    load.stop()
    with pytest.raises(KeyboardInterrupt):
        load.run()
    assert loopback_broker.ids == []
    assert group.opened == group.closed


def test_the_third_ctrl_c_interrupts_at_once(make_load: MakeLoad) -> None:
    group = FakeGroup()
    load = make_load(receive=ReceivePlan(), open_consumer=group.open)
    for _ in range(3):
        load.stop()
    with pytest.raises(KeyboardInterrupt):
        load.run()
    assert group.opened == group.closed


def test_progress_shows_rates_and_latencies(
    make_load: MakeLoad, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(rmqkit.drills.load.runner, "PROGRESS_INTERVAL_S", 0.1)
    caplog.set_level("INFO", "rmqkit")
    make_load(send=SendPlan(threads=1, rate=100, count=50), receive=ReceivePlan()).run()
    assert re.search(r"[1-9]\d* acked/s  p50 .* ms  [1-9]\d* received/s, lag \d", caplog.text)


def test_progress_shows_a_lasting_error_once(
    make_load: MakeLoad, group: FakeGroup, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def lag() -> None:
        seen = caplog.text.count("lag unknown")
        if seen >= 3 and not load._stop_requests:
            load.stop()
        raise RmqkitError(f"cannot connect to a:1 (timed out, after 2.0{seen} s)")

    monkeypatch.setattr(rmqkit.drills.load.runner, "PROGRESS_INTERVAL_S", 0.0)
    monkeypatch.setattr(rmqkit.drills.load.clients, "LAG_INTERVAL_S", 0.0)
    monkeypatch.setattr(group, "lag", lag)
    caplog.set_level("INFO", "rmqkit")
    load = make_load(receive=ReceivePlan(duration_s=30))
    load.run()
    assert caplog.text.count("cannot connect") == 1


def test_two_quick_signals_skip_the_drain(
    make_load: MakeLoad, group: FakeGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt_twice(*_: object, **__: object) -> None:
        load.stop()
        load.stop()

    monkeypatch.setattr(group, "put", interrupt_twice)
    load = make_load(send=SendPlan(threads=1, count=1), receive=ReceivePlan())
    began = time.monotonic()
    assert load.run().consumed.missing == 1
    assert time.monotonic() - began < rmqkit.drills.load.runner.IDLE_TIMEOUT_S


def test_a_consumer_that_does_not_end_still_leaves_a_summary(
    make_load: MakeLoad, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rmqkit.drills.load.clients, "_JOIN_TIMEOUT_S", 0.05)
    group, released = FakeGroup(), threading.Event()

    @contextmanager
    def stuck() -> Iterator[Any]:
        with group.open() as member:
            yield member
            released.wait(10)

    load = make_load(receive=ReceivePlan(duration_s=0.2), open_consumer=stuck)
    try:
        summary = load.run()
    finally:
        released.set()
    assert summary.consumed is not None
    assert "rmqkit-load-consumer-0" in str(load.failure)

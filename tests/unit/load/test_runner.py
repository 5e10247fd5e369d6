"""A whole load ends cleanly and at the right time, and its summary is correct."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from fake_group import QUEUES, FakeGroup
from loopback_cluster import LoopbackCluster
from test_statistics import receipt

import rmqkit.load.clients
import rmqkit.load.runner
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import SendOutcome
from rmqkit.errors import ConnectionLostError, NotFoundError, RmqkitError, WaitTimeoutError
from rmqkit.history import History, Outcome
from rmqkit.load.plan import ReceivePlan, SendPlan
from rmqkit.load.runner import Load, LoadConfig, Progress


@pytest.fixture(autouse=True)
def _quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rmqkit.load.runner, "TICK_S", 0.01)
    monkeypatch.setattr(rmqkit.load.clients, "LAG_INTERVAL_S", 0.02)
    monkeypatch.setattr(rmqkit.load.clients, "_RETRY_DELAY_S", 0.02)


def parts(cluster: LoopbackCluster | None = None, **changes: Any) -> LoadConfig:
    options = {"command": "run", "run": "ab12"}
    return LoadConfig(nameservers=(cluster.address if cluster else "127.0.0.1:1",), **(options | changes))


class FakeProducer:
    """Acknowledge every message, and put it into the group's queues at once."""

    hidden_retries = False

    def __init__(self, group: FakeGroup | None = None) -> None:
        self.ids: list[str] = []
        self._group = group

    def send(self, message: OutgoingMessage) -> SendOutcome:
        if self._group is not None:
            self._group.put(message.message_id, queue=len(self.ids) % QUEUES)
        self.ids.append(message.message_id)
        return receipt()


def test_a_given_number_of_messages_is_sent_and_recorded(loopback_cluster: LoopbackCluster) -> None:
    history = History()
    plan = SendPlan(threads=4, count=200, seed=7)
    load = Load(parts(loopback_cluster, command="produce", send=plan), history=history)
    summary = load.run()
    assert load.failure is None
    assert (summary.command, summary.run_id, summary.seed, summary.ended_by) == ("produce", "ab12", 7, "count")
    assert summary.produced is not None
    assert summary.consumed is None
    traffic = summary.produced.traffic
    assert (traffic.sent, traffic.acknowledged, traffic.refused, traffic.unknown) == (200, 200, 0, 0)
    assert sum(window.acknowledged for window in summary.per_second) == 200
    assert traffic.latency.count == traffic.service_time.count == 200
    records = list(history.sends())
    assert sorted(record.message_id for record in records) == sorted(loopback_cluster.ids)
    assert {record.outcome for record in records} == {Outcome.ACKNOWLEDGED}
    assert {record.sender for record in records} == {f"built-in/{number}" for number in range(4)}
    assert all(record.start_ns >= summary.start_ns for record in records)
    assert history.run_prefixes == ("ab12-",)


def test_without_a_history_no_operation_is_kept(loopback_cluster: LoopbackCluster) -> None:
    load = Load(parts(loopback_cluster, send=SendPlan(threads=2, count=20)))
    load.run()
    assert load.history.send_count == 0


def test_flow_control_slows_down_the_load(loopback_cluster: LoopbackCluster) -> None:
    loopback_cluster.busy = 5
    summary = Load(parts(loopback_cluster, send=SendPlan(threads=1, count=20))).run()
    assert summary.produced is not None
    assert summary.produced.traffic.flow_control == summary.produced.traffic.refused == 5
    assert summary.produced.traffic.acknowledged == 15
    assert summary.produced.backed_off_s > 0.05
    assert [(error.kind, error.count) for error in summary.produced.errors] == [("flow control", 5)]


def test_a_duration_ends_the_traffic() -> None:
    sender = FakeProducer()
    plan = SendPlan(threads=1, rate=100, duration_s=0.2)
    summary = Load(parts(send=plan, producers={"built-in": sender})).run()
    assert summary.ended_by == "duration"
    assert len(sender.ids) <= 20
    assert 0.2 <= summary.duration_s < 5


def test_the_load_ends_when_all_messages_were_received() -> None:
    group = FakeGroup(members=2)
    sender = FakeProducer(group)
    history = History()
    options = parts(
        send=SendPlan(threads=1, count=50),
        receive=ReceivePlan(threads=2),
        open_consumer=group.open,
        queues=QUEUES,
        producers={"built-in": sender},
    )
    summary = Load(options, history=history).run()
    assert summary.consumed is not None
    assert (summary.consumed.unique, summary.consumed.redelivered, summary.consumed.missing) == (50, 0, 0)
    assert summary.consumed.drained
    assert summary.consumed.lag == {f"b/{queue}": 0 for queue in range(QUEUES)}
    assert history.receive_count == 50
    assert {record.consumer for record in history.receives()} == {"test_consumer_group/0", "test_consumer_group/1"}
    assert history.consumers["test_consumer_group"].drained
    assert group.opened == group.closed == 2


def test_a_message_that_is_not_received_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rmqkit.load.runner, "IDLE_TIMEOUT_S", 0.2)
    group = FakeGroup()
    group.withheld.add("ab12-0-3")
    history = History()
    options = parts(
        send=SendPlan(threads=1, count=10),
        receive=ReceivePlan(),
        open_consumer=group.open,
        queues=QUEUES,
        producers={"built-in": FakeProducer(group)},
    )
    summary = Load(options, history=history).run()
    assert summary.consumed is not None
    assert (summary.consumed.unique, summary.consumed.missing, summary.consumed.drained) == (9, 1, False)
    assert not history.consumers["test_consumer_group"].drained


@pytest.mark.parametrize(
    "problem",
    [ConnectionLostError("lost", address="a:1", request_sent=True), NotFoundError("there is no topic 'TopicTest'")],
    ids=["a lost connection", "a route that the NameServers dropped in a long outage"],
)
def test_errors_of_the_cluster_do_not_end_a_consumer(problem: RmqkitError) -> None:
    group = FakeGroup()
    group.problem = [problem] * 3
    sender = FakeProducer(group)
    options = parts(
        send=SendPlan(threads=1, count=10),
        receive=ReceivePlan(),
        open_consumer=group.open,
        queues=QUEUES,
        producers={"built-in": sender},
    )
    summary = Load(options).run()
    assert summary.consumed is not None
    assert summary.consumed.missing == 0
    assert group.opened == 4


def test_a_missing_topic_ends_the_load() -> None:
    @contextmanager
    def nowhere() -> Iterator[Any]:
        raise NotFoundError("there is no topic 'TopicTest'")
        yield

    load = Load(parts(receive=ReceivePlan(duration_s=5), open_consumer=nowhere))
    assert load.run().ended_by == "error"
    assert isinstance(load.failure, NotFoundError)


def test_sending_starts_after_all_queues_are_assigned(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rmqkit.load.runner, "ASSIGNMENT_TIMEOUT_S", 0.2)
    group = FakeGroup()
    sender = FakeProducer(group)
    options = parts(
        send=SendPlan(threads=1, count=10),
        receive=ReceivePlan(),
        open_consumer=group.open,
        queues=QUEUES + 1,
        producers={"built-in": sender},
    )
    with pytest.raises(WaitTimeoutError, match="4 of 5 queues"):
        Load(options).run()
    assert sender.ids == []


@pytest.mark.parametrize(("plan", "why"), [({"count": 6}, "count"), ({"duration_s": 0.2}, "duration")])
def test_a_consumer_ends_after_its_count_or_duration(plan: dict[str, Any], why: str) -> None:
    group = FakeGroup()
    for number in range(8):
        group.put(f"other-{number}", queue=number % QUEUES)
    summary = Load(parts(command="consume", receive=ReceivePlan(**plan), open_consumer=group.open)).run()
    assert summary.ended_by == why
    assert summary.consumed is not None
    assert (summary.consumed.received, summary.consumed.unique, summary.consumed.missing) == (8, 0, None)
    assert summary.produced is None


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_ends_the_load_cleanly(loopback_cluster: LoopbackCluster, number: int) -> None:
    before = signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)
    history = History()
    reports: list[Progress] = []
    load = Load(parts(loopback_cluster, send=SendPlan(threads=4)), history=history, on_progress=reports.append)

    def soon() -> None:
        while not loopback_cluster.ids:
            time.sleep(0.01)
        os.kill(os.getpid(), number)

    threading.Thread(target=soon, daemon=True).start()  # a daemon, so that a failed run does not hang
    summary = load.run()
    assert summary.ended_by == "interrupt"
    assert history.send_count == len(loopback_cluster.ids)
    assert (signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)) == before
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("rmqkit-load")]


def test_ctrl_c_before_the_start_sends_nothing() -> None:
    group = FakeGroup()
    sender = FakeProducer(group)
    options = parts(
        send=SendPlan(threads=1, duration_s=5),
        receive=ReceivePlan(),
        open_consumer=group.open,
        queues=QUEUES + 1,  # the members can never hold this many
        producers={"built-in": sender},
    )
    load = Load(options)
    load.stop()
    began = time.monotonic()
    with pytest.raises(KeyboardInterrupt):
        load.run()
    assert time.monotonic() - began < 5
    assert sender.ids == []
    assert group.opened == group.closed == 1


def test_the_third_ctrl_c_interrupts_at_once() -> None:
    group = FakeGroup()
    load = Load(parts(command="consume", receive=ReceivePlan(), open_consumer=group.open))
    for _ in range(3):
        load.stop()
    with pytest.raises(KeyboardInterrupt):
        load.run()
    assert group.opened == group.closed


def test_an_error_in_a_parallel_action_fails_the_load(
    loopback_cluster: LoopbackCluster,
) -> None:
    times: list[float] = []

    def act(load: Load) -> None:
        assert load.wait_for(0.1)
        times.append((time.monotonic_ns() - load.start_ns) / 1e9)
        load.history.add_fault_event("kill-leader", "injected", "n0")
        raise ZeroDivisionError("the act failed")

    load = Load(parts(loopback_cluster, send=SendPlan(threads=1)), background_action=act)
    summary = load.run()
    assert 0.1 <= times[0] < 5
    assert isinstance(load.failure, ZeroDivisionError)
    assert summary.ended_by == "error"
    assert [(step.kind, step.step, step.target) for step in summary.faults] == [("kill-leader", "injected", "n0")]
    assert 0.1 <= summary.as_dict()["faults"][0]["at_s"] < 5


def test_progress_is_reported_every_second(loopback_cluster: LoopbackCluster) -> None:
    reports: list[Progress] = []
    plan = SendPlan(threads=1, rate=50, duration_s=2.3)
    Load(parts(loopback_cluster, send=plan), on_progress=reports.append).run()
    assert 1 <= len(reports) <= 4
    assert reports[-1].phase == "sending"
    assert reports[-1].acknowledged > 0
    assert reports[-1].window.latency.count > 0


def run_with_a_late_message(*, signals: int, monkeypatch: pytest.MonkeyPatch) -> History:
    """Press Ctrl-C during the only send. The message never arrives, and the member's lag predates it."""
    monkeypatch.setattr(rmqkit.load.clients, "LAG_INTERVAL_S", 60)
    group, history = FakeGroup(), History()
    group.withheld.add("ab12-0-0")

    class Interrupted(FakeProducer):
        def send(self, message: OutgoingMessage) -> SendOutcome:
            for _ in range(signals):
                load.stop()
            return super().send(message)

    options = parts(
        send=SendPlan(threads=1, count=1),
        receive=ReceivePlan(),
        open_consumer=group.open,
        queues=QUEUES,
        producers={"built-in": Interrupted(group)},
    )
    load = Load(options, history=history)
    load.run()
    return history


def test_two_quick_signals_skip_the_drain(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rmqkit.load.runner, "IDLE_TIMEOUT_S", 8)
    began = time.monotonic()
    run_with_a_late_message(signals=2, monkeypatch=monkeypatch)
    assert time.monotonic() - began < 8


def test_an_outdated_lag_does_not_count_as_drained(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the verdict would report the messages that are still in the queues as lost."""
    monkeypatch.setattr(rmqkit.load.runner, "IDLE_TIMEOUT_S", 0.2)
    history = run_with_a_late_message(signals=0, monkeypatch=monkeypatch)
    assert not history.consumers["test_consumer_group"].drained


def test_a_consumer_that_does_not_end_still_leaves_a_summary(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rmqkit.load.clients, "_JOIN_TIMEOUT_S", 0.05)
    group, released = FakeGroup(), threading.Event()

    @contextmanager
    def stuck() -> Iterator[Any]:
        with group.open() as member:
            yield member
            released.wait(10)

    load = Load(parts(receive=ReceivePlan(duration_s=0.2), open_consumer=stuck))
    try:
        summary = load.run()
    finally:
        released.set()
    assert summary.consumed is not None
    assert "rmqkit-load-consumer-0" in str(load.failure)

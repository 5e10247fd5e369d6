"""Sending threads send each message once, pause only for flow control, and report every outcome."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from typing import Any

import pytest
from loopback_broker import LoopbackBroker
from test_statistics import BUSY_OR_STORED, receipt, refused, unknown

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import SendOutcome
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.drills.load.clients import MIN_RETRY_INTERVAL_S, Worker, WorkerPool
from rmqkit.drills.load.plan import FIRST_BACKOFF_S, SendPlan
from rmqkit.drills.load.recording import SendRow
from rmqkit.waiting import Pending, ThreadGroup, wait_until


class FakeSender:
    """Answers with ``answer``, which gets the number of the message."""

    def __init__(self, answer: Callable[[int], SendOutcome]) -> None:
        self.ids: list[str] = []
        self.calls: list[int] = []
        self.open = 0
        self._answer = answer

    def __call__(self, messages: Sequence[OutgoingMessage]) -> Iterator[SendOutcome]:
        self.calls.append(len(messages))
        for message in messages:
            self.ids.append(message.message_id)
            yield self._answer(len(self.ids) - 1)

    @contextmanager
    def opener(self) -> Iterator[Any]:
        self.open += 1
        yield self
        self.open -= 1


def worker_of(plan: SendPlan, record: Callable[[SendRow], None], *, number: int = 0, start_ns: int = 0) -> Worker:
    return Worker("ab12", plan, number, start_ns=start_ns or time.monotonic_ns(), body=b"x", record=record)


def run_worker(sender: FakeSender, plan: SendPlan) -> tuple[Worker, list[SendRow]]:
    rows: list[SendRow] = []
    worker = worker_of(plan, rows.append)
    worker.run(sender.opener(), threading.Event())
    assert sender.open == 0
    return worker, rows


def test_the_count_is_exact_with_batches() -> None:
    sender = FakeSender(lambda _number: receipt())
    run_worker(sender, SendPlan(threads=1, count=10, batch=4))
    assert sender.calls == [4, 4, 2]
    assert len(set(sender.ids)) == 10


def test_only_flow_control_causes_a_backoff() -> None:
    busy = refused(code=2)
    plan = SendPlan(threads=1, count=4)
    worker, rows = run_worker(FakeSender(lambda number: busy if number < 3 else receipt()), plan)
    waits = [(later.start_ns - earlier.start_ns) / 1e9 for earlier, later in pairwise(rows)]
    assert all(wait >= FIRST_BACKOFF_S / 2 * 2**step for step, wait in enumerate(waits))
    assert worker.backed_off_s >= sum(FIRST_BACKOFF_S / 2 * 2**step for step in range(3))
    worker, rows = run_worker(FakeSender(lambda _number: refused()), plan)
    assert worker.backed_off_s == 0
    for outcome in (unknown(), BUSY_OR_STORED):
        worker, rows = run_worker(FakeSender(lambda _number, it=outcome: it), SendPlan(threads=1, count=4, rate=1000))
        assert worker.backed_off_s == 0


def test_a_refused_batch_causes_one_backoff() -> None:
    sender = FakeSender(lambda number: refused(code=2) if number < 8 else receipt())
    worker, _ = run_worker(sender, SendPlan(threads=1, count=16, batch=8))
    assert FIRST_BACKOFF_S / 2 <= worker.backed_off_s < 1, "each refusal was waited for"


def test_refused_connections_cause_no_busy_loop() -> None:
    """Ten threads in a busy loop would slow down the election that they measure."""
    _, rows = run_worker(FakeSender(lambda _number: refused(code=None)), SendPlan(threads=1, count=5))
    starts = [row.start_ns / 1e9 for row in rows]
    assert all(later - earlier >= MIN_RETRY_INTERVAL_S * 0.99 for earlier, later in pairwise(starts))


def test_with_a_rate_latency_includes_the_delay() -> None:
    def slow_first(number: int) -> SendOutcome:
        if number == 0:
            time.sleep(0.1)
        return receipt()

    _, rows = run_worker(FakeSender(slow_first), SendPlan(threads=1, rate=100, count=8))
    due = [row.due_ns for row in rows]
    assert all(later - earlier == pytest.approx(10_000_000, abs=2) for earlier, later in pairwise(due))
    late_s = [(row.start_ns - row.due_ns) / 1e9 for row in rows]
    assert late_s[1] >= 0.085
    assert late_s[1] > late_s[4]
    assert all(row.due_ns <= row.start_ns <= row.end_ns for row in rows)


def test_threads_share_the_rate() -> None:
    plan = SendPlan(threads=4, rate=100, count=8)
    began = time.monotonic_ns()
    due: list[int] = []
    for number in range(4):
        worker = worker_of(plan, lambda row: due.append(row.due_ns), number=number, start_ns=began)
        worker.run(FakeSender(lambda _number: receipt()).opener(), threading.Event())
    assert [round((item - began) / 1e6) for item in sorted(due)] == [0, 10, 20, 30, 40, 50, 60, 70]


def rows_of(sends: list[SendRow]) -> list[str]:
    return [row.message_id for row in sends]


def take_until_done(pool: WorkerPool) -> list[SendRow]:
    """Collect sends until all threads have ended."""
    batches: list[SendRow] = []

    def ended() -> bool | Pending:
        batches.extend(pool.take())
        return not pool.threads.running or Pending(f"{len(batches)} batches")

    wait_until(ended, label="the senders end", timeout_s=60, interval_s=0.02)
    batches.extend(pool.take())
    return batches


def test_every_message_is_reported_once(loopback_broker: LoopbackBroker) -> None:
    with WorkerPool("ab12", SendPlan(threads=3, count=300), [loopback_broker.address]) as pool:
        pool.start(time.monotonic_ns())
        rows = rows_of(take_until_done(pool))
        pool.finish()
    assert pool.threads.failure is None
    assert sorted(rows) == sorted(loopback_broker.ids)
    assert len(set(rows)) == 300
    assert pool.cpu_s > 0


def test_batches_also_report_every_message(loopback_broker: LoopbackBroker) -> None:
    plan = SendPlan(threads=2, batch=5, count=200)
    with WorkerPool("ab12", plan, [loopback_broker.address]) as pool:
        pool.start(time.monotonic_ns())
        rows = rows_of(take_until_done(pool))
        pool.finish()
    assert pool.threads.failure is None
    assert sorted(rows) == sorted(f"ab12-{worker}-{number}" for worker in range(2) for number in range(100))


def test_stopping_waits_for_messages_in_flight(loopback_broker: LoopbackBroker) -> None:
    plan = SendPlan(threads=4)
    with WorkerPool("ab12", plan, [loopback_broker.address]) as pool:
        pool.start(time.monotonic_ns())
        batches: list[SendRow] = []

        def some() -> bool | Pending:
            batches.extend(pool.take())
            return bool(batches) or Pending("none")

        wait_until(some, label="sends", timeout_s=60)
        pool.stop()
        rows = rows_of(batches + take_until_done(pool))
        pool.finish()
    assert sorted(rows) == sorted(loopback_broker.ids)


def test_messages_sent_before_an_error_are_reported(loopback_broker: LoopbackBroker) -> None:
    """These messages are stored. If the history lacked them, they would be judged as phantoms."""
    answer, requests = loopback_broker.answer, itertools.count(1)
    sent = 0

    def replaced(command: Command) -> Command | None:
        nonlocal sent
        if command.code == RequestCode.SEND_BATCH_MESSAGE:
            sent = next(requests)
            if sent == 50:
                loopback_broker.version = "V4_5_1"  # the next leader does not support batches
        return answer(command)

    loopback_broker.answer = replaced  # type: ignore[method-assign]
    plan = SendPlan(threads=2, batch=2)
    with WorkerPool("ab12", plan, [loopback_broker.address]) as pool:
        pool.start(time.monotonic_ns())
        rows = rows_of(take_until_done(pool))
    assert "runs RocketMQ 4.5.1, whose DLedger mode has no batches" in str(pool.threads.failure)
    assert len(rows) == 2 * sent


def test_threads_end_if_the_start_of_their_group_is_interrupted(monkeypatch: pytest.MonkeyPatch) -> None:
    """``__exit__`` is not called if ``__enter__`` fails, so nothing else would stop them."""

    def interrupt() -> None:
        raise KeyboardInterrupt

    def work(_number: int, stop: threading.Event) -> None:
        stop.wait(10)

    threads = ThreadGroup(work, range(2), name="interrupted")
    monkeypatch.setattr(threads._threads[1], "start", interrupt)
    with pytest.raises(KeyboardInterrupt):
        threads.start()
    wait_until(lambda: not threads.running or Pending("it runs"), label="the first thread ends", timeout_s=3)

"""Promises of the sending threads of a load: they report every message, also after an error."""

from __future__ import annotations

import itertools
import time

import pytest
from loopback_cluster import LoopbackCluster

from rmqkit.load.clients import WorkerPool
from rmqkit.load.plan import SendPlan
from rmqkit.load.recording import SendRow
from rmqkit.protocol.codes import RequestCode
from rmqkit.protocol.frames import Command
from rmqkit.waiting import Pending, wait_until


def rows_of(sends: list[SendRow]) -> list[str]:
    return [row.message_id for row in sends]


def run_out(pool: WorkerPool) -> list[SendRow]:
    """Take until nobody sends any more."""
    batches: list[SendRow] = []

    def ended() -> bool | Pending:
        batches.extend(pool.take())
        return not pool.running or Pending(f"{len(batches)} batches")

    wait_until(ended, label="the senders end", timeout_s=60, every_s=0.02)
    batches.extend(pool.take())
    return batches


def test_every_message_is_reported_once(loopback_cluster: LoopbackCluster) -> None:
    with WorkerPool("ab12", SendPlan(threads=3, count=300), [loopback_cluster.address]) as pool:
        pool.start(time.monotonic_ns())
        told = rows_of(run_out(pool))
        pool.finish()
    assert pool.failure is None
    assert sorted(told) == sorted(loopback_cluster.ids)
    assert len(set(told)) == 300
    assert pool.cpu_s > 0


@pytest.mark.parametrize(("window", "batch"), [(16, 1), (0, 5)])
def test_windows_and_batches_tell_every_message_too(loopback_cluster: LoopbackCluster, window: int, batch: int) -> None:
    plan = SendPlan(threads=2, window=window, batch=batch, count=200)
    with WorkerPool("ab12", plan, [loopback_cluster.address]) as pool:
        pool.start(time.monotonic_ns())
        told = rows_of(run_out(pool))
        pool.finish()
    assert pool.failure is None
    assert sorted(told) == sorted(f"ab12-{worker}-{number}" for worker in range(2) for number in range(100))


def test_stopping_waits_for_messages_in_flight(loopback_cluster: LoopbackCluster) -> None:
    plan = SendPlan(threads=4)
    with WorkerPool("ab12", plan, [loopback_cluster.address]) as pool:
        pool.start(time.monotonic_ns())
        batches: list[SendRow] = []

        def some() -> bool | Pending:
            batches.extend(pool.take())
            return bool(batches) or Pending("none")

        wait_until(some, label="sends", timeout_s=60)
        pool.stop()
        told = rows_of(batches + run_out(pool))
        pool.finish()
    assert sorted(told) == sorted(loopback_cluster.ids)


def test_messages_sent_before_an_error_are_reported(loopback_cluster: LoopbackCluster) -> None:
    """Such a message is there: missing in the history, it would be found as one that nobody sent."""
    answer, requests = loopback_cluster.answer, itertools.count(1)
    sent = 0

    def replaced(command: Command) -> Command | None:
        nonlocal sent
        if command.code == RequestCode.SEND_BATCH_MESSAGE:
            sent = next(requests)
            if sent == 50:
                loopback_cluster.version = "V4_5_1"  # the next leader, which takes no batches
        return answer(command)

    loopback_cluster.answer = replaced  # type: ignore[method-assign]
    plan = SendPlan(threads=2, batch=2)
    with WorkerPool("ab12", plan, [loopback_cluster.address]) as pool:
        pool.start(time.monotonic_ns())
        told = rows_of(run_out(pool))
    assert "runs RocketMQ 4.5.1, whose DLedger mode has no batches" in str(pool.failure)
    assert len(told) == 2 * sent

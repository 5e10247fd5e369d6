"""Negative controls: ``rmqkit load run`` and ``rmqkit status`` fail in broken worlds, with the cause."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import ExitStack

import pytest
from broken_worlds import EMPTY_LEADER, HIDDEN_QUEUE, NO_SURVIVOR, losing_stored_messages, skip_under_traffic

from rmqkit.cli import main
from rmqkit.cluster import Cluster
from rmqkit.drills.load.clients import Consumers, WorkerPool
from rmqkit.drills.load.runner import Load

pytestmark = pytest.mark.cluster
NOTHING_LOST = "no acknowledged message was lost"
Run = Callable[[str], tuple[int, str]]


@pytest.fixture
def rmqkit(rmq_cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> Run:
    """Run a command, and return its exit code and its output."""

    def run(command: str) -> tuple[int, str]:
        code = main([*command.split(), "--namesrv", rmq_cluster.namesrv_addr])
        return code, "".join(capsys.readouterr())

    return run


def test_a_load_passes_on_a_sound_broker(rmqkit: Run, rmq_topic: str) -> None:
    for batch in (1, 4):  # the second load begins in the middle of the queues
        code, output = rmqkit(f"load run --topic {rmq_topic} --count 40 --threads 1 --batch {batch}")
        assert (code, NOTHING_LOST in output) == (0, True), output


@pytest.mark.parametrize(
    ("world", "expected_code", "cause"),
    [
        (EMPTY_LEADER, 1, "(?s)lacks 5 acknowledged messages in queue 0.*lost 40 acknowledged messages"),
        (HIDDEN_QUEUE, 1, "(?s)hides 5 acknowledged messages in queue 7.*lost 35 acknowledged messages"),
        (NO_SURVIVOR, 3, "could not be read back: .*(route|connect|master)"),
    ],
    ids=[EMPTY_LEADER, HIDDEN_QUEUE, NO_SURVIVOR],
)
def test_a_load_misses_messages_that_its_consumer_had_received(
    rmqkit: Run, rmq_cluster: Cluster, rmq_topic: str, world: str, expected_code: int, cause: str
) -> None:
    drain = Load._drain

    def drain_and_lose(load: Load, consumers: Consumers) -> None:
        drain(load, consumers)
        stack.enter_context(losing_stored_messages(world, rmq_cluster, rmq_topic))

    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        stack.callback(rmq_cluster.wait_recovered)
        patch.setattr(Load, "_drain", drain_and_lose)
        code, output = rmqkit(f"load run --topic {rmq_topic} --count 40 --threads 1")
        if world == NO_SURVIVOR:
            status_code, status = rmqkit("status")
            assert status_code != 0
            assert "no broker" in status
    assert (code, NOTHING_LOST in output) == (expected_code, False), output
    assert re.search(cause, output), output


def test_a_load_misses_messages_that_its_group_skips(
    rmqkit: Run, rmq_cluster: Cluster, rmq_topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    start = WorkerPool.start

    def start_and_skip(workers: WorkerPool, start_ns: int) -> None:
        start(workers, start_ns)
        skip_under_traffic(rmq_cluster, rmq_topic, "skipping")

    monkeypatch.setattr(WorkerPool, "start", start_and_skip)
    monkeypatch.setattr("rmqkit.drills.load.runner.IDLE_TIMEOUT_S", 5)
    code, output = rmqkit(f"load run --topic {rmq_topic} --consumer-group skipping --rate 50 --count 250 --threads 1")
    assert (code, NOTHING_LOST in output) == (1, False), output
    assert re.search(r"the consumer group did not receive \d+ acknowledged messages", output), output

"""The fixtures in a suite that freezes the clock before rmqkit has loaded its modules or started a cluster."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from rmqkit.cluster.cluster import Cluster
from rmqkit.settings import Settings

pytestmark = pytest.mark.cluster

SUITE = """
import os, time
import freezegun, pytest, time_machine
import rmqkit
from rmqkit.errors import WaitTimeoutError

CLOCK = eval(os.environ["CLOCK"])

@pytest.fixture(scope="session", autouse=True)
def frozen():
    with CLOCK:
        at = time.time()
        yield
        assert time.time() == at

def test_a_missing_message_ends_the_wait(rmq_consumer):
    with pytest.raises(WaitTimeoutError):
        rmq_consumer.expect(1, timeout_s=0.2)

def test_a_correct_service(rmq_topic, rmq_sandbox, rmq_producer, rmq_assert_once):
    with rmqkit.RmqConsumer(rmq_sandbox.namesrv_addr, topic=rmq_topic) as service:
        rmq_producer.send_acked(rmq_topic, b"invoice-1")
        (message,) = service.expect(1)
        assert abs(message.born_ms - message.store_ms) < 60_000
        service.poll(timeout_s=0)
        rmq_assert_once(["invoice-1"], lambda: [message.body.decode()], timeout_s=20)

def test_report(rmq_topic, rmq_sandbox, rmq_producer, rmq_consumer, monkeypatch):
    monkeypatch.setattr("rmqkit.client.producer.unix_ns", lambda: 10**18)  # as a service's own client would
    rmq_producer.send_acked(rmq_topic, b"invoice-1")
    rmq_consumer.expect(1)
    with rmqkit.RmqConsumer(rmq_sandbox.namesrv_addr, topic=rmq_topic) as service:
        service.expect(1)
    raise RuntimeError("intended")

def test_failover(rmq_topic, rmq_producer, rmq_consumer, rmq_kill_leader):
    invoices = rmq_producer.send_many(rmq_topic, 10)
    with rmq_kill_leader() as failover:
        rmq_consumer.assert_received(invoices)
    assert 0 < failover.failover_s < 90
"""
FREEZEGUN = "freezegun.freeze_time('2024-01-31')"
TIME_MACHINE = "time_machine.travel(4e9, tick=False)"


def run(folder: Path, clock: str, *options: str) -> str:
    (folder / "test_inner.py").write_text(SUITE)
    command = [sys.executable, "-m", "pytest", "--timeout=100", *options]
    env = os.environ | {"CLOCK": clock}
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    return done.stdout


@pytest.mark.parametrize(
    "clock", [FREEZEGUN, pytest.param(TIME_MACHINE, marks=pytest.mark.long)], ids=["freezegun", "time-machine"]
)
def test_waits_end_and_reports_are_true(clock: str, tmp_path: Path, rmq_cluster: Cluster) -> None:
    output = run(tmp_path, clock, f"--rmq-cluster={rmq_cluster.name}", "-k", "not failover")
    assert "1 failed, 2 passed, 1 deselected in" in output
    assert "RuntimeError: intended" in output
    assert "has 1 of 1 acknowledged messages" in output
    assert "before this test" not in output


@pytest.mark.long
@pytest.mark.parametrize("clock", [FREEZEGUN, TIME_MACHINE], ids=["freezegun", "time-machine"])
def test_a_cluster_starts_and_fails_over(clock: str, tmp_path: Path, rmq_version: str, rmq_settings: Settings) -> None:
    options = (f"--rmq-version={rmq_version}", f"--rmq-backend={rmq_settings.backend}")
    assert "1 passed, 3 deselected in" in run(tmp_path, clock, *options, "-k", "failover")

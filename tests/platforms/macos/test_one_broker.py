"""Brokers and services as processes. These tests use nothing that only Linux has, and expect ``--rmq-mode single``."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from rmqkit.resources import pid_namespace
from rmqkit.system.processes import GuardedProcess
from rmqkit.waiting import Pending, wait_until

pytestmark = pytest.mark.cluster

PARENT = """
import pathlib, subprocess, sys
child = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
pathlib.Path("new").write_text(str(child.pid))
pathlib.Path("new").rename("child")
child.wait()
"""


def wait_for_child(folder: Path) -> psutil.Process:
    file = folder / "child"
    wait_until(lambda: file.exists() or Pending("no file"), label="the child starts", timeout_s=60)
    return psutil.Process(int(file.read_text()))


def wait_ended(process: psutil.Process) -> None:
    def probe() -> bool | Pending:
        try:
            return process.status() == psutil.STATUS_ZOMBIE or Pending(str(process))
        except psutil.NoSuchProcess:
            return True

    wait_until(probe, label="the process ends", timeout_s=60)


def test_the_imitation_of_macos_is_in_effect(pytestconfig: pytest.Config) -> None:
    is_linux = sys.platform == "linux" and not pytestconfig.pluginmanager.has_plugin("like_macos")
    assert (pid_namespace() != "0") is is_linux


def test_a_command_ends_with_its_child(tmp_path: Path) -> None:
    with GuardedProcess([sys.executable, "-c", PARENT], cwd=tmp_path):
        child = wait_for_child(tmp_path)
    wait_ended(child)


def test_a_service_is_killed_with_its_child(rmq_service, tmp_path: Path) -> None:
    service = rmq_service([sys.executable, "-c", PARENT], consumer_group=None, cwd=tmp_path)
    child = wait_for_child(tmp_path)
    service.kill()
    wait_ended(child)


def test_a_killed_broker_returns_with_its_messages(rmq_cluster, rmq_topic, rmq_producer, rmq_make_consumer) -> None:
    sent = rmq_producer.send_acked(rmq_topic, "订单".encode())
    broker = rmq_cluster.leader()
    rmq_cluster.kill(broker)
    rmq_cluster.start_process(broker)
    rmq_cluster.wait_ready()
    rmq_make_consumer().assert_received([sent.message_id])


@pytest.mark.long
def test_no_process_outlives_a_killed_run(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "rmqkit", "run", "--", sys.executable, "-c", PARENT]
    with subprocess.Popen(command, cwd=tmp_path, env=os.environ | {"TMPDIR": str(tmp_path)}) as run:
        try:
            wait_for_child(tmp_path)
            processes = psutil.Process(run.pid).children(recursive=True)
            for process in psutil.process_iter(["cmdline"]):  # init has adopted the supervisor
                if f"rmqkit-{run.pid}-" in " ".join(process.info["cmdline"] or ()):
                    processes.append(process)
            assert any(process.name().startswith("java") for process in processes)
        finally:
            run.kill()
    for process in processes:
        wait_ended(process)

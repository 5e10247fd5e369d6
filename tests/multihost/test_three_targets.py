"""Runs one test file against a new local cluster, a running Compose project and a deployment on three hosts.

The tests must pass on each target and leave existing clusters unchanged.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest
from commands import VERSION, CommandResult, rmqkit, write_spec
from doc_runner import RENDER, DocRunner
from hosts import Host

from rmqkit.cluster import Cluster
from rmqkit.errors import RmqkitError
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SUITE = """
import pytest

from rmqkit.faults import NameServerPause, Pause, inject


def test_a_message_goes_round(rmq_topic, rmq_producer, rmq_consumer):
    sent = rmq_producer.send_many(rmq_topic, 20)
    rmq_consumer.assert_received(sent, timeout_s=60)


@pytest.mark.failover
def test_a_killed_leader_takes_nothing_acknowledged_with_it(
    rmq_cluster, rmq_topic, rmq_producer, rmq_consumer, rmq_kill_leader
):
    rmq_cluster.wait_ready()
    acknowledged = rmq_producer.send_many(rmq_topic, 50)
    with rmq_kill_leader() as failover:
        assert failover.successor != failover.victim
        acknowledged += rmq_producer.send_many(rmq_topic, 50)
    rmq_consumer.assert_received(acknowledged, timeout_s=120)


@pytest.mark.failover
@pytest.mark.parametrize("fault", [Pause("follower"), NameServerPause()], ids=lambda fault: fault.kind)
def test_what_was_frozen_runs_on(rmq_cluster, fault):
    rmq_cluster.wait_ready()
    assert fault.unsupported_reason(rmq_cluster) == ""
    with inject(rmq_cluster, fault):
        pass
    assert rmq_cluster.wait_ready().healthy
"""
TESTS = 4


@pytest.fixture
def suite(tmp_path: Path) -> Path:
    """A folder with the test file."""
    file = tmp_path / "test_service.py"
    file.write_text(SUITE, encoding="utf-8")
    return file


def run(suite: Path, *options: object, environment: Mapping[str, str] | None = None) -> CommandResult:
    """Run pytest as a user would."""
    argv = ("--strict-markers", "-p", "no:cacheprovider", "--rmq-timeout", 180, "--rmq-artifacts", "off", *options)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", suite.name, *map(str, argv)],
        cwd=suite.parent,
        env={**os.environ, **(environment or {})},
        capture_output=True,
        text=True,
        check=False,
        timeout=900,
    )
    print(done.stdout)
    return CommandResult(done.returncode, done.stdout, done.stderr)


def all_passed(result: CommandResult) -> None:
    assert result.code == 0, str(result)
    assert re.search(rf"\b{TESTS} passed\b", result.out), str(result)


def wait_until_unchanged(nameservers: str, *, brokers: int = 3) -> None:
    """Wait until every broker is up, all views agree, and no broker has a test topic."""

    def probe() -> bool | Pending:
        with Cluster.attach(nameservers) as cluster:
            registered = [peer for peer in cluster.peers if peer.address is not None]
            if len(registered) < brokers:
                return Pending(f"registered: {', '.join(map(str, registered))}")
            status = cluster.status()
            if not status.healthy:
                return Pending("; ".join(status.lines()))
            left = {f"{name} on {peer}" for peer in registered for name in cluster.broker(peer).topic_configs()}
            left = {name for name in left if name.startswith("test_")}
            return Pending(f"topics {', '.join(sorted(left))}") if left else True

    wait_until(
        probe, label="the cluster is as it was before the tests", timeout_s=180, interval_s=1, tolerate=(RmqkitError,)
    )


def test_against_a_local_cluster_started_by_the_tests(suite: Path) -> None:
    all_passed(run(suite, "--rmq-backend", "docker", "--rmq-version", VERSION))


def test_against_a_running_compose_project(suite: Path, three_hosts: tuple[Host, ...], tmp_path: Path) -> None:
    """Uses the first host and its engine, where the ports are free."""
    host = three_hosts[0]
    nameserver = f"{host.address}:9876"
    with DocRunner.at(tmp_path, [host]) as runner:
        write_spec(runner.spec, [host], name="alone", share_hosts=True)
        runner.copy_image()
        runner.check_output(f"{RENDER}copy {host.name}\neach_group {host.name} 'up --wait'")
        wait_until_unchanged(nameserver)
        named = ("--rmq-namesrv", nameserver, "--rmq-project", "alone-raftnode00")
        all_passed(run(suite, *named, "--rmq-allow-faults", environment={"DOCKER_HOST": host.engine}))
        wait_until_unchanged(nameserver)


def test_against_a_deployment_on_three_hosts(suite: Path, three_hosts: tuple[Host, ...], tmp_path: Path) -> None:
    """Faults are rejected unless they are allowed. If they are, the leader is killed through its host's engine."""
    spec = write_spec(tmp_path / "cluster.yaml", three_hosts)
    nameservers = ";".join(f"{host.address}:9876" for host in three_hosts)
    with DocRunner.at(tmp_path, three_hosts) as runner:
        runner.start()
        refused = run(suite, "--rmq-cluster", spec, "-k", "killed_leader")
        assert refused.code == 1, str(refused)
        assert "ReadOnlyClusterError: cannot act on n0: this cluster was up before the tests" in refused.out
        assert "--rmq-allow-faults" in refused.out
        all_passed(run(suite, "--rmq-cluster", spec, "--rmq-allow-faults"))
        killed = rmqkit("kill-leader", spec, "--timeout", 180)
        assert killed.code == 0, str(killed)
        wait_until_unchanged(nameservers)

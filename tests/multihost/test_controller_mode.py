"""A deployment in Controller mode on three hosts, with a controller embedded in each NameServer."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from commands import SMALL, rmqkit, write_spec
from doc_runner import ROLL, STATUS, DocRunner
from hosts import Host
from loads import under_load

from rmqkit.cluster.replication import CONTROLLER

pytestmark = [pytest.mark.cluster, pytest.mark.long]

VERSION = "5.5.1"
BEFORE = "5.3.2"


@pytest.fixture
def doc_runner(three_hosts: tuple[Host, ...], tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[DocRunner]:
    """A runner with a running deployment, which is removed afterwards."""
    brokers = SMALL["brokers"]
    # The tests read every replica. Also, 5.x brokers would write 39 MB per second (see TEST_CONFIG).
    config = {**brokers["config"], "slaveReadEnable": "true", "timerFlushIntervalMs": "10000"}
    version = getattr(request, "param", VERSION)
    with DocRunner.at(tmp_path, three_hosts) as runner:
        mode = {"mode": "controller", "allow_message_loss": True}
        write_spec(runner.spec, three_hosts, version=version, **mode, brokers={**brokers, "config": config})
        try:
            runner.start()
            yield runner
        finally:
            for host in three_hosts:  # pytest shows these logs if the test has failed
                print(runner.run(f"each_group {host.name} 'logs --tail 150'"))


def test_acknowledged_messages_survive_a_killed_master(doc_runner: DocRunner) -> None:
    with doc_runner.attach() as cluster:
        assert cluster.peer_set.replication is CONTROLLER
        assert len(cluster.peers[0].leadership_address.split(";")) == 3
        master = cluster.leader()
        with under_load(cluster, "killed") as load:
            load.note("kill", "injected", str(master))
            killed = rmqkit("kill-leader", doc_runner.spec, "--yes")
            load.note("kill", "undone", str(master))
            assert killed.code == 0, str(killed)
            assert cluster.leader() != master
            cluster.wait_ready()
            load.note("kill", "caught-up", str(master))
    doc_runner.retry_until_ok(STATUS)


def test_a_rolling_config_change_loses_no_acknowledged_message(doc_runner: DocRunner) -> None:
    before = doc_runner.containers()
    doc_runner.edit("heap: 256m", "heap: 300m")
    doc_runner.edit("heap: 512m", "heap: 600m")
    with doc_runner.attach() as cluster, under_load(cluster, "rolling") as load, load.restarting():
        doc_runner.check_output(ROLL)
    assert not doc_runner.containers() & before


@pytest.mark.parametrize("doc_runner", [BEFORE], indirect=True)
def test_an_upgrade_under_load_loses_no_acknowledged_message(doc_runner: DocRunner) -> None:
    doc_runner.edit(f"version: {BEFORE}", f"version: {VERSION}")
    doc_runner.copy_image()
    with doc_runner.attach() as cluster, under_load(cluster, "upgrade") as load, load.restarting():
        doc_runner.check_output(ROLL)
    assert doc_runner.containers("{{.Image}}") == {f"rmqkit/rocketmq:{VERSION}"}

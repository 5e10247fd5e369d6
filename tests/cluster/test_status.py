"""`rmqkit status` fails, with the cause, exactly while real brokers refuse clients."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from broker_requests import update_config

from rmqkit.cli import main
from rmqkit.client.broker import BrokerClient
from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.producer import Producer
from rmqkit.client.protocol.frames import Command
from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import discover
from rmqkit.cluster.start import start_cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.errors import ClusterError
from rmqkit.faults import DiskFull, Isolate, inject
from rmqkit.fixtures.helpers import RmqProducer
from rmqkit.settings import Settings
from rmqkit.waiting import Pending, wait_until

pytestmark = pytest.mark.cluster

WIPE_WRITE_PERM_OF_BROKER = 205
Status = Callable[..., dict[str, Any]]


@pytest.fixture
def status(capsys: pytest.CaptureFixture[str]) -> Status:
    """Run `rmqkit status --json` on a cluster as an operator would, who knows only its NameServers."""

    def run(cluster: Cluster, *options: str) -> dict[str, Any]:
        capsys.readouterr()
        code = main(["status", "--namesrv", cluster.namesrv_addr, "--json", *options])
        found: dict[str, Any] = json.loads(capsys.readouterr().out)
        assert code == (0 if found["healthy"] else 1)
        return found

    return run


def blocking(found: dict[str, Any]) -> dict[str, list[str]]:
    return {problem["kind"]: problem["blocks"] for problem in found["problems"]}


def refusal(cluster: Cluster, topic: str) -> str:
    """Send with a new producer until a send fails, and return the reason."""

    def send() -> str | Pending:
        outcome = Producer(cluster.pool, cluster.nameservers).send(topic, b"order")
        return Pending("acknowledged") if isinstance(outcome, Acknowledged) else outcome.reason

    return wait_until(send, label="a send fails", timeout_s=90, interval_s=0.5)


@contextmanager
def setting(cluster: Cluster, key: str, value: str) -> Iterator[None]:
    broker = BrokerClient(cluster.pool, cluster.leader().address or "", timeout_s=10)
    before = broker.config()[key]
    update_config(broker, {key: value})
    try:
        yield
    finally:
        update_config(broker, {key: before})


def test_a_healthy_cluster_has_no_problem(rmq_cluster: Cluster, status: Status) -> None:
    rmq_cluster.wait_ready()
    rmq_cluster.wait_caught_up()
    found = status(rmq_cluster, "--wait")
    assert found["healthy"], found
    assert not [text for text in found["not_checked"] if re.search("permissions? (of|at)|did not report|closed", text)]


def test_a_warning_follows_the_live_setting(rmq_settings: Settings, status: Status) -> None:
    with start_cluster(settings=rmq_settings, mode="single") as cluster:
        found = status(cluster, "--wait")
        assert found["healthy"], found
        assert "lost-at-power-failure" in {warning["kind"] for warning in found["warnings"]}
        assert not [text for text in found["not_checked"] if text.startswith("the version")]
        with setting(cluster, "flushDiskType", "SYNC_FLUSH"):
            assert "lost-at-power-failure" not in {warning["kind"] for warning in status(cluster)["warnings"]}


@pytest.mark.scenario
def test_closed_brokers_and_routes_are_named(rmq_settings: Settings, status: Status) -> None:
    with start_cluster(settings=rmq_settings, mode="single") as cluster:
        close_in_every_way(cluster, status)


def close_in_every_way(cluster: Cluster, status: Status) -> None:
    create_topic(cluster, "Orders", queues=1, wait=False)
    with setting(cluster, "startAcceptSendRequestTimeStamp", str(4 * 10**12)):
        assert 'the broker says "broker unable to service, until' in refusal(cluster, "Orders")
        assert blocking(status(cluster)) == {"not-accepting-yet": ["send"]}
    with setting(cluster, "brokerPermission", "4"):
        refusal(cluster, "Orders")
        assert blocking(status(cluster)) == {"broker-permission": ["send"]}
    assert status(cluster, "--wait")["healthy"]

    wipe = Command.request(WIPE_WRITE_PERM_OF_BROKER, ext={"brokerName": cluster.leader().group})

    def wiped() -> bool | Pending:
        """The next registration undoes it if the broker's topics have changed since the last one."""
        for nameserver in cluster.nameservers:
            assert cluster.pool.request(nameserver, wipe, timeout_s=10).code == 0
        found = blocking(status(cluster))
        return found == {"write-permission-wiped": ["send"]} or Pending(f"{found}")

    wait_until(wiped, label="the status shows the wiped permission", timeout_s=30)
    refusal(cluster, "Orders")

    # The broker goes on listening on its old port. Setting its permission makes it register the new one at once.
    update_config(
        BrokerClient(cluster.pool, cluster.leader().address or ""), {"listenPort": "1", "brokerPermission": "6"}
    )
    found = status(cluster)
    assert blocking(found) == {"unreachable": ["send", "receive"]}
    assert "brokerIP1" in found["problems"][0]["remedy"]
    with pytest.raises(ClusterError, match=r"(?s)registered at 127.0.0.1:1, but this machine cannot.*brokerIP1"):
        discover(cluster.pool, cluster.nameservers)


@pytest.mark.long
@pytest.mark.docker
def test_a_full_disk_is_named(rmq_settings: Settings, status: Status) -> None:
    with start_cluster(settings=rmq_settings, store="limited:1g") as cluster:
        create_topic(cluster, "Orders", queues=1, wait=False)
        leader = cluster.leader()
        with inject(cluster, DiskFull("leader", ratio=0.82), allow_quorum_loss=True):
            warnings = {warning["kind"]: warning["brokers"] for warning in status(cluster)["warnings"]}
            assert warnings["disk-almost-full"] == [f"{leader.group}/{leader.id}"]
        with inject(cluster, DiskFull("leader", ratio=0.92), allow_quorum_loss=True):
            assert "the broker says" in refusal(cluster, "Orders")
            found = status(cluster)
            assert blocking(found) == {"disk-full": ["send"]}
            assert found["problems"][0]["cause"].startswith(f"the disk of {leader} is 9")
            assert f"stop {leader}, so that" in found["problems"][0]["remedy"]
            cluster.terminate(leader)
            with RmqProducer(cluster.nameservers) as producer:
                producer.send_acked("Orders", b"order", timeout_s=60)
            wait_until(lambda: not cluster.state(leader).running or Pending("running"), label="it stops", timeout_s=60)
            cluster.start_process(leader)
        assert status(cluster, "--wait")["healthy"]


@pytest.mark.long
@pytest.mark.docker
def test_a_synchronous_master_without_its_slave_is_named(rmq_settings: Settings, status: Status) -> None:
    config = {"haHousekeepingInterval": "3000"}  # how long the master keeps a silent connection
    with start_cluster(settings=rmq_settings, mode="master-slave", config=config) as cluster:
        create_topic(cluster, "Orders", queues=1, wait=False)
        master, slave = cluster.peers
        host, _, port = (master.address or "").partition(":")
        replication_address = f"{host}:{int(port) + 1}"
        assert status(cluster, "--wait")["healthy"]
        with inject(cluster, Isolate("follower", traffic="raft"), allow_quorum_loss=True):

            def names_the_port() -> bool | Pending:
                """RocketMQ 5 reports the lost connection. RocketMQ 4 does not, and the status says so."""
                found = status(cluster)
                return replication_address in f"{found['problems']}{found['not_checked']}" or Pending(f"{found}")

            wait_until(names_the_port, label="the idle group's status names the replication port", timeout_s=60)

            def after_a_send() -> dict[str, Any] | Pending:
                """Until the master drops the connection, its messages may still reach the slave."""
                with (
                    RmqProducer(cluster.nameservers, timeout_s=10) as producer,
                    pytest.raises(ClusterError, match="too few replicas"),
                ):
                    producer.send_acked("Orders", b"order", timeout_s=0)
                found = status(cluster)
                return Pending("healthy") if found["healthy"] else found

            found = wait_until(after_a_send, label="the status fails", timeout_s=30)
            assert blocking(found) == {"too-few-replicas": ["send"]}
            assert replication_address in found["problems"][0]["remedy"]
        assert status(cluster, "--wait")["healthy"]
        cluster.kill(slave)
        assert blocking(status(cluster))["too-few-replicas"] == ["send"]

"""``RocketMQContainer`` and ``DLedgerCluster``, used like any other testcontainers class."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from leftovers import resources_of
from testcontainers.core.network import Network

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.producer import Producer
from rmqkit.cluster.build import image_name
from rmqkit.drivers import GRPC, Target, open_consumer, open_producer
from rmqkit.errors import BrokerExitedError, ReadOnlyClusterError
from rmqkit.fixtures.helpers import RmqConsumer, RmqProducer
from rmqkit.testcontainers import DLedgerCluster, RocketMQContainer
from rmqkit.transport.pool import ChannelPool

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("without_ryuk"), pytest.mark.scenario]

KILLED = """
import os, signal, sys
from rmqkit.testcontainers import RocketMQContainer

RocketMQContainer(sys.argv[1]).with_kwargs(labels={"team": "orders"}).start()
os.kill(os.getpid(), signal.SIGKILL)
"""


def test_clients_on_this_machine_and_in_the_containers_network_use_the_same_broker(rmq_version: str) -> None:
    with (
        Network() as network,
        RocketMQContainer(rmq_version).with_network(network).with_network_aliases("mq") as in_network,
        RocketMQContainer(rmq_version) as other,
    ):
        inside = Target(nameservers=["mq:9876"])
        with open_producer("java", inside, image=image_name(rmq_version), network=network.name) as producer:
            # Both JVMs load their classes during this send. On a busy machine, that takes more than the default 3 s.
            outcome = producer.send(OutgoingMessage("Orders", b"from its network"), timeout_s=30)
        assert isinstance(outcome, Acknowledged), outcome
        here = Target(nameservers=[in_network.get_namesrv_address()])
        with open_consumer("built-in", here, topic="Orders", consumer_group="g") as consumer:
            assert [message.body for message in consumer.poll(10)] == [b"from its network"]

        other.create_topic("Orders")
        with ChannelPool() as pool:
            outcome = Producer(pool, [other.get_namesrv_address()], producer_group="g").send(
                "Orders", b"from this machine"
            )
            assert isinstance(outcome, Acknowledged), outcome


def test_message_faults_hit_the_clients_of_a_container(rmq_version: str) -> None:
    with RocketMQContainer(rmq_version) as mq, mq.sandbox() as sandbox:
        sandbox.create_topic("Orders")
        with RmqProducer([sandbox.namesrv_addr]) as producer, sandbox.inject("duplicate-send:times=1") as fault:
            producer.send_acked("Orders", b"tea")
            producer.send_acked("Orders", b"coffee")
        assert fault.hits == 1
        with RmqConsumer([sandbox.namesrv_addr], topic="Orders") as consumer:
            assert sorted(message.body for message in consumer.drain()) == [b"coffee", b"tea", b"tea"]
        with pytest.raises(ReadOnlyClusterError), sandbox.inject("kill"):
            pass


@pytest.mark.proxy
def test_grpc_clients_use_a_container_with_a_proxy(rmq_version: str) -> None:
    with RocketMQContainer(rmq_version).with_proxy() as mq:
        mq.create_topic("Orders:FIFO")
        target = Target(nameservers=[mq.get_namesrv_address()])
        with (
            open_producer(GRPC, target, endpoint=mq.get_grpc_endpoint()) as producer,
            open_consumer(
                GRPC, target, topic="Orders", consumer_group="g", endpoint=mq.get_grpc_endpoint()
            ) as consumer,
        ):
            outcome = producer.send(OutgoingMessage("Orders", b"in order", sharding_key="order-7"))
            assert isinstance(outcome, Acknowledged), outcome
            assert [message.body for message in consumer.poll(20)] == [b"in order"]


def test_a_failed_start_leaves_nothing_behind_and_removes_what_a_killed_process_left(rmq_version: str) -> None:
    before = resources_of(os.getpid())
    with subprocess.Popen([sys.executable, "-c", KILLED, rmq_version]) as killed:
        assert killed.wait(timeout=90) == -9
    with (
        pytest.raises(BrokerExitedError, match="'lots' is no JVM size"),
        RocketMQContainer(rmq_version).with_env("RMQ_HEAP", "lots"),
    ):
        pass
    assert resources_of(os.getpid()) == before
    assert resources_of(killed.pid) == set()


def test_a_group_starts_and_stops_like_a_container(rmq_version: str) -> None:
    group = DLedgerCluster(rmq_version, peers=1).start()
    try:
        assert group.get_namesrv_address() == group.cluster.namesrv_addr
        assert group.cluster.leader().id == "n0"
    finally:
        group.stop()
    assert group.cluster.name not in str(resources_of(os.getpid()))

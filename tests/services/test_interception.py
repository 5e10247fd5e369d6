"""The interceptor in front of every replication mode, on both backends."""

from __future__ import annotations

import pytest

import rmqkit
from rmqkit.drills.checks import judge_clients
from rmqkit.errors import NotSupportedError
from rmqkit.faults import inject
from rmqkit.services.message_faults import Busy, DuplicateSend

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    "options",
    [
        {"backend": "process", "version": "4.9.8", "mode": "single", "groups": 2, "nameservers": 2},
        pytest.param({"backend": "docker", "version": "store_with_dledger", "mode": "dledger"}, marks=pytest.mark.long),
        pytest.param({"backend": "process", "version": "4.9.8", "mode": "master-slave"}, marks=pytest.mark.long),
        pytest.param({"backend": "docker", "version": "5.5.1", "mode": "controller"}, marks=pytest.mark.long),
    ],
    ids=lambda options: f"{options['mode']}-{options['backend']}",
)
def test_all_traffic_passes_through_the_interceptor(options) -> None:
    bodies = [f"order-{number}".encode() for number in range(16)]
    with rmqkit.start_cluster(**options) as cluster:
        rmqkit.RmqAdmin(cluster).create_topic("orders")
        with pytest.raises(NotSupportedError, match="no interceptor"), inject(cluster, Busy()):
            pass
        with (
            rmqkit.open_sandbox(cluster) as sandbox,
            rmqkit.RmqProducer(sandbox.namesrv_addr.split(";")) as producer,
            rmqkit.RmqConsumer(sandbox.namesrv_addr.split(";"), topic="orders") as consumer,
        ):
            with sandbox.inject(DuplicateSend(times=0)) as injection:
                for body in bodies:
                    producer.send_acked("orders", body)
            consumer.drain()
            verdict = judge_clients(sandbox.history)
            assert (verdict.status, injection.hits) == ("PASSED", 16), verdict
            delivered = [event for event in sandbox.history.client_events() if event.kind == "deliver"]
            assert sorted(event.body.encode() for event in delivered) == sorted(bodies * 2)
            assert {event.broker_group for event in delivered} == set(cluster.peer_set.groups)

            with sandbox.inject(Busy(topic="another")):
                producer.send_acked("orders", b"unharmed")
            assert [doubt.kind for doubt in judge_clients(sandbox.history).doubts] == ["fault-without-hit"]

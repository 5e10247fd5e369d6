"""Every public function that takes NameServers accepts RocketMQ's own ``"a:9876;b:9876"``."""

from __future__ import annotations

import inspect
import pkgutil
import re
import socket
from collections.abc import Callable, Iterator, Sequence

import pytest
from loopback_broker import LoopbackBroker
from public_api import NAMES

import rmqkit
from rmqkit.client.consumer import GroupConsumer
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.producer import Producer
from rmqkit.client.transactions import TransactionProducer
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.peers import PeerSet
from rmqkit.drivers import Target, open_producer

TOPIC = "TopicTest"


def cluster(nameservers: Sequence[str]) -> None:
    with ChannelPool() as pool:
        rmqkit.Cluster(peer_set=PeerSet(()), nameservers=nameservers, pool=pool).nameserver(1).cluster_info()


def attach(nameservers: Sequence[str]) -> None:
    with rmqkit.Cluster.attach(nameservers) as attached:
        assert len(attached.nameservers) == 2


def group_consumer(nameservers: Sequence[str]) -> None:
    with GroupConsumer(nameservers, "billing", topics={TOPIC: "*"}):
        pass


def producer(nameservers: Sequence[str]) -> None:
    with ChannelPool() as pool:
        Producer(pool, nameservers).send(TOPIC, b"tea")


def rmq_consumer(nameservers: Sequence[str]) -> None:
    with rmqkit.RmqConsumer(nameservers, topic=TOPIC):
        pass


def rmq_producer(nameservers: Sequence[str]) -> None:
    with rmqkit.RmqProducer(nameservers) as client:
        client.send_acked(TOPIC, b"tea")


def steady_traffic(nameservers: Sequence[str]) -> None:
    with rmqkit.SteadyTraffic(nameservers, topic=TOPIC, history=rmqkit.History(), threads=1) as traffic:
        traffic.wait_acknowledged(1, timeout_s=30)


def target(nameservers: Sequence[str]) -> None:
    with open_producer("built-in", Target(nameservers=nameservers)) as client:
        client.send(OutgoingMessage(TOPIC, b"tea"))


def transaction_producer(nameservers: Sequence[str]) -> None:
    with TransactionProducer(
        nameservers, producer_group="shop", check=lambda _: pytest.fail("nothing was sent"), topics=[TOPIC]
    ):
        pass


USES = {
    "Cluster": cluster,
    "Cluster.attach": attach,
    "GroupConsumer": group_consumer,
    "Producer": producer,
    "RmqConsumer": rmq_consumer,
    "RmqProducer": rmq_producer,
    "SteadyTraffic": steady_traffic,
    "Target": target,
    "TransactionProducer": transaction_producer,
}


def public_callables() -> Iterator[tuple[str, Callable[..., object]]]:
    """Yield the functions, classes and methods of the API reference."""
    for path, members in NAMES.items():
        name = path.rpartition(".")[2]
        item = pkgutil.resolve_name(path)
        yield name, item
        for member in members:
            if inspect.isroutine(method := getattr(item, member, None)):
                yield f"{name}.{member}", method


def test_every_public_function_that_takes_addresses_of_nameservers_is_tested() -> None:
    found = set()
    for name, item in public_callables():
        for parameter in inspect.signature(item).parameters.values():
            if re.match("namesrv|nameservers", parameter.name) and "str" in str(parameter.annotation):
                found.add(name)
    assert found
    assert found <= set(USES)


@pytest.mark.parametrize("in_a_list", [False, True])
@pytest.mark.parametrize("name", USES)
def test_the_second_nameserver_of_a_string_is_asked_if_the_first_is_down(name: str, in_a_list: bool) -> None:
    with socket.socket() as down, LoopbackBroker(TOPIC) as server:
        down.bind(("127.0.0.1", 0))
        server.config |= {"enableDLegerCommitLog": "false", "brokerRole": "ASYNC_MASTER", "brokerName": "b"}
        text = f"127.0.0.1:{down.getsockname()[1]};{server.address}"
        USES[name]([text] if in_a_list else text)
        assert server.requests

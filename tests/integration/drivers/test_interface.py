"""What all drivers share: names, targets, and the check of a group's subscription."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from loopback_broker import LoopbackBroker
from memory_broker import ONLINE

from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command, Credentials, Secret
from rmqkit.client.transport.connect import NO_SECURITY, ClientSecurity
from rmqkit.cluster.spec.spec import ClusterSpec, TlsSpec
from rmqkit.drivers import DRIVERS, Target, check_driver, open_consumer, open_producer
from rmqkit.errors import OtherSubscriptionError, UsageError

TARGET = Target(nameservers=("127.0.0.1:1",))


@pytest.mark.parametrize("nameservers", ["", ()])
def test_a_target_needs_a_nameserver(nameservers: object) -> None:
    with pytest.raises(UsageError, match="nameservers is"):
        Target(nameservers=nameservers)  # type: ignore[arg-type]


def test_an_unknown_driver_is_an_error_that_lists_all_drivers() -> None:
    assert [check_driver(name) for name in DRIVERS] == list(DRIVERS)
    for use in (
        lambda: open_producer("rust", TARGET),
        lambda: open_consumer("rust", TARGET, topic="T", consumer_group="g"),
    ):
        with pytest.raises(
            UsageError, match="there is no driver 'rust'\nWhat to do: use one of built-in, native, java"
        ):
            use()


@pytest.mark.parametrize("driver", ["native", "java"])
def test_a_driver_without_tls_is_refused_for_a_secured_cluster(driver: str) -> None:
    tls = TlsSpec(nameserver_mode="enforcing")
    cluster: Any = SimpleNamespace(spec=ClusterSpec.local(base_port=20_000, tls=tls), security=NO_SECURITY)
    with pytest.raises(UsageError, match=f"the {driver} driver uses plain text"):
        open_producer(driver, Target(nameservers=("h:1",), cluster=cluster))
    with pytest.raises(UsageError, match=f"the {driver} driver uses plain text"):
        open_consumer(driver, Target(nameservers=("h:1",), cluster=cluster), topic="t", consumer_group="g")


def test_the_native_driver_refuses_credentials() -> None:
    security = ClientSecurity(credentials=Credentials("operator", Secret("hunter2")))
    with pytest.raises(UsageError, match="does not sign requests"):
        open_producer("native", Target(nameservers=("h:1",), security=security))


def test_a_target_uses_the_access_settings_of_its_cluster_by_default() -> None:
    security, other = (
        ClientSecurity(credentials=Credentials(name, Secret("hunter2"))) for name in ("operator", "service")
    )
    cluster: Any = SimpleNamespace(nameservers=["h:1"], security=security, spec=None)
    assert Target.of(cluster).security == security
    assert Target(nameservers=("h:1",), cluster=cluster, security=other).security == other
    assert Target(nameservers=("h:1",)).security == NO_SECURITY


CLASSES = {"java": "rmqkit.drivers.java.JavaConsumer", "native": "rmqkit.drivers.python_client.NativeConsumer"}


@pytest.fixture
def cluster() -> Iterator[LoopbackBroker]:
    """A broker whose group g is online and subscribes to tag A of topic T."""
    cluster = LoopbackBroker("T", queues=2)
    cluster.override[RequestCode.GET_CONSUMER_CONNECTION_LIST] = lambda asked: Command.answer(asked, body=ONLINE)
    yield cluster
    cluster.close()


@pytest.fixture(params=sorted(CLASSES))
def driver(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Each driver that has its own client. No client is started here."""
    name: str = request.param
    monkeypatch.setattr(CLASSES[name], lambda _target, **options: options)
    return name


def opened(driver: str, address: str, **options: Any) -> Any:
    return open_consumer(driver, Target(nameservers=(address,)), **{"topic": "T", "consumer_group": "g", **options})


def test_joining_a_group_with_a_different_subscription_is_refused(cluster: LoopbackBroker, driver: str) -> None:
    with pytest.raises(OtherSubscriptionError, match="T: they have A, this consumer B"):
        opened(driver, cluster.address, expression="B")


def test_joining_with_the_same_or_an_unknown_subscription_is_allowed(cluster: LoopbackBroker, driver: str) -> None:
    assert opened(driver, cluster.address, expression="A")["expression"] == "A"
    assert opened(driver, cluster.address, topic="not there yet")["topic"] == "not there yet"
    assert opened(driver, "127.0.0.1:1")["expression"] == "*"

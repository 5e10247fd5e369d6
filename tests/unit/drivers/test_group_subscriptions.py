"""Promise: no client of any driver joins a group that consumes something else, and whoever does not is not held up."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from loopback_group import LoopbackGroup
from test_group_requests import ONLINE

from rmqkit.drivers import Target, open_consumer
from rmqkit.errors import OtherSubscriptionError
from rmqkit.protocol.codes import RequestCode
from rmqkit.protocol.frames import Command

CLASSES = {"java": "rmqkit.drivers.java.JavaConsumer", "native": "rmqkit.drivers.python_client.NativeConsumer"}


@pytest.fixture
def cluster() -> Iterator[LoopbackGroup]:
    """One whose group g is online and subscribes to the tag A of topic T."""
    cluster = LoopbackGroup()
    cluster.override[RequestCode.GET_CONSUMER_CONNECTION_LIST] = lambda asked: Command.answer(asked, body=ONLINE)
    yield cluster
    cluster.close()


@pytest.fixture(params=sorted(CLASSES))
def driver(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Each driver with a client of its own, which starts nothing here."""
    name: str = request.param
    monkeypatch.setattr(CLASSES[name], lambda _target, **options: options)
    return name


def opened(driver: str, address: str, **options: Any) -> Any:
    return open_consumer(driver, Target(nameservers=(address,)), **{"topic": "T", "group": "g", **options})


def test_joining_a_group_with_a_different_subscription_is_refused(cluster: LoopbackGroup, driver: str) -> None:
    with pytest.raises(OtherSubscriptionError, match="T: they have A, this consumer B"):
        opened(driver, cluster.address, expression="B")


def test_joining_with_the_same_or_an_unknown_subscription_is_allowed(cluster: LoopbackGroup, driver: str) -> None:
    assert opened(driver, cluster.address, expression="A")["expression"] == "A"
    assert opened(driver, cluster.address, topic="not there yet")["topic"] == "not there yet"
    assert opened(driver, "127.0.0.1:1")["expression"] == "*"

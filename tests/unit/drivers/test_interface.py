"""Promises of the drivers' interface: names, capabilities, the id of a message, what a target must be."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from rmqkit.drivers import DRIVERS, Target, check_driver, open_consumer, open_producer
from rmqkit.errors import UsageError
from rmqkit.protocol.frames import Credentials, Secret
from rmqkit.spec.spec import ClusterSpec, TlsSpec
from rmqkit.transport.connect import OPEN, Access

TARGET = Target(nameservers=("127.0.0.1:1",))


@pytest.mark.parametrize("nameservers", ["127.0.0.1:9876", ()])
def test_the_nameservers_of_a_target_are_a_sequence(nameservers: object) -> None:
    with pytest.raises(UsageError, match="nameservers is"):
        Target(nameservers=nameservers)  # type: ignore[arg-type]


def test_an_unknown_driver_is_an_error_that_lists_the_known() -> None:
    assert [check_driver(name) for name in DRIVERS] == list(DRIVERS)
    for use in (lambda: open_producer("rust", TARGET), lambda: open_consumer("rust", TARGET, topic="T", group="g")):
        with pytest.raises(
            UsageError, match="there is no driver 'rust'\nWhat to do: use one of built-in, native, java"
        ):
            use()


@pytest.mark.parametrize("driver", ["native", "java"])
def test_a_driver_without_tls_is_refused_for_a_secured_cluster(driver: str) -> None:
    tls = TlsSpec(nameserver_mode="enforcing")
    cluster: Any = SimpleNamespace(spec=ClusterSpec.pod(base_port=20_000, tls=tls), access=OPEN)
    with pytest.raises(UsageError, match=f"the {driver} driver uses plain text"):
        open_producer(driver, Target(nameservers=("h:1",), cluster=cluster))
    with pytest.raises(UsageError, match=f"the {driver} driver uses plain text"):
        open_consumer(driver, Target(nameservers=("h:1",), cluster=cluster), topic="t", group="g")


def test_the_native_driver_refuses_credentials() -> None:
    access = Access(credentials=Credentials("operator", Secret("hunter2")))
    with pytest.raises(UsageError, match="does not sign requests"):
        open_producer("native", Target(nameservers=("h:1",), access=access))


def test_a_target_speaks_to_a_cluster_as_the_cluster_does_unless_it_is_told_otherwise() -> None:
    access, other = (Access(credentials=Credentials(name, Secret("hunter2"))) for name in ("operator", "service"))
    cluster: Any = SimpleNamespace(nameservers=["h:1"], access=access, spec=None)
    assert Target.of(cluster).access == access
    assert Target(nameservers=("h:1",), cluster=cluster, access=other).access == other
    assert Target(nameservers=("h:1",)).access == OPEN

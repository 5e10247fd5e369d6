"""Which clients of a container get the mapped ports."""

from ipaddress import IPv4Address, IPv4Interface

import pytest

from rmqkit.errors import UsageError
from rmqkit.services.interceptor.connection import Endpoint
from rmqkit.services.interceptor.exposure import View, is_neighbour, resolve_host


@pytest.mark.parametrize(
    ("client", "expected"),
    [("127.0.0.1", True), ("172.18.0.3", True), ("172.18.0.1", False), ("172.18.0.2", False), ("192.168.65.1", False)],
)
def test_only_direct_connections_are_neighbours(client: str, expected: bool) -> None:
    assert is_neighbour(IPv4Address(client), IPv4Interface("172.18.0.2/16")) is expected


def test_routes_and_ids_have_the_mapped_port_of_the_same_broker() -> None:
    mapped = Endpoint("127.0.0.1", 10911, (), view=View("10.0.0.1", {10911: 0x8001}))
    assert mapped.address == "10.0.0.1:32769"
    assert mapped.packed.hex() == "0a00000100008001"
    assert mapped == Endpoint("127.0.0.1", 10911, ())


@pytest.mark.parametrize("host", ["", "0", "a..b", "a\0"])
def test_a_host_without_an_address_is_refused(host: str) -> None:
    with pytest.raises(UsageError, match="cannot advertise"):
        resolve_host(host)

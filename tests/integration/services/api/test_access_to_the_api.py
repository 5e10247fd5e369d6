"""Access control of the HTTP API. No request here reaches a broker, so the sandbox is a stub."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from unittest.mock import Mock

import pytest
import requests

from rmqkit.errors import PortInUseError
from rmqkit.services.api import ApiServer, serve_api


def stub_sandbox() -> Mock:
    return Mock(cluster=Mock(timeout_s=60))


@pytest.fixture(scope="module")
def api() -> Iterator[ApiServer]:
    with serve_api(stub_sandbox()) as server:
        yield server


def status_of(api: ApiServer, method: str, path: str, authorization: str | None) -> int:
    return requests.request(method, api.url + path, headers={"Authorization": authorization}, timeout=60).status_code


@pytest.fixture(scope="module")
def description(api: ApiServer) -> dict:
    return requests.get(f"{api.url}/openapi.json", headers={"Authorization": f"Bearer {api.token}"}, timeout=60).json()


def test_the_description_has_the_fields_of_faults(description: dict) -> None:
    faults = {each["title"]: each for each in description["components"]["schemas"]["NewFault"]["anyOf"]}
    assert faults["busy"]["properties"]["nth"]["type"] == "integer"


def test_every_request_needs_the_token(api: ApiServer, description: dict) -> None:
    paths = description["paths"] | {"/openapi.json": ["get"]}
    routes = [(method.upper(), path) for path in paths for method in paths[path]]
    assert ("POST", "/faults") in routes
    wrong = (None, "Bearer", "Bearer é", f"Bearer {api.token[:-1]}", f"Bearer {api.token}0", f"Basic {api.token}")
    assert {status_of(api, method, path, header) for method, path in routes for header in wrong} == {401}
    assert status_of(api, "POST", "/reset", f"Bearer {api.token}") == 200


def test_each_server_has_its_own_token(api: ApiServer) -> None:
    with serve_api(stub_sandbox()) as other:
        assert status_of(other, "POST", "/reset", f"Bearer {api.token}") == 401


def test_the_api_has_its_port_only_on_loopback(api: ApiServer) -> None:
    port = int(api.url.rpartition(":")[2])
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.2", port))
    with pytest.raises(PortInUseError), serve_api(stub_sandbox(), port=port):
        pass

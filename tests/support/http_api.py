"""Calls the HTTP API."""

from __future__ import annotations

from typing import Any

import requests

from rmqkit.services.api import ApiServer


def call(api: ApiServer, request: str, status: int = 200, /, **body: Any) -> Any:
    """Send a request such as ``GET /faults``, check the status, and return the JSON of the answer."""
    method, path = request.split()
    headers = {"Authorization": f"Bearer {api.token}"}
    answer = requests.request(method, api.url + path, json=body or None, headers=headers, timeout=120)
    assert answer.status_code == status, answer.text
    return answer.json()

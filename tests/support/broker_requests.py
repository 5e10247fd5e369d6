"""Requests to a broker that only tests make."""

from __future__ import annotations

from collections.abc import Mapping

from rmqkit.client.broker import BrokerClient
from rmqkit.protocol.codes import RequestCode


def update_config(broker: BrokerClient, values: Mapping[str, str]) -> None:
    """Change live settings and save them. Some settings take effect only after a restart.

    The broker reads the values as ``java.util.Properties``, so backslashes must be doubled.
    """
    body = "".join(f"{name}={value}\n" for name, value in values.items())
    broker._request(RequestCode.UPDATE_BROKER_CONFIG, body=body.encode())

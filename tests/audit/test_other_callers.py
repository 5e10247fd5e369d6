"""Somebody else uses the service during its audit."""

import os
import shlex
import socket
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from rmqkit.audit.lab import Lab

pytestmark = [pytest.mark.cluster, pytest.mark.long]

EXAMPLE = Path(__file__).parents[2] / "examples" / "audit-sqlite"


def test_the_same_request_from_another_user_stops_the_audit(rmq_audit, sqlite, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setenv("SHOP_PORT", str(server.getsockname()[1]))
    orders = []
    deliver = Lab.deliver

    def order_and_deliver(*arguments, **options):
        if not orders and any(tmp_path.rglob("backup-replaced*")):
            urlopen(f"http://127.0.0.1:{os.environ['SHOP_PORT']}/orders", data=b'{"account": 1}', timeout=60).close()
            orders.extend(sqlite.run("SELECT id FROM orders"))
        return deliver(*arguments, **options)

    monkeypatch.setattr(Lab, "deliver", order_and_deliver)
    with pytest.raises(pytest.fail.Exception) as raised:
        rmq_audit(
            [sys.executable, str(EXAMPLE / "order.py")],
            service=shlex.join([sys.executable, str(EXAMPLE / "shop.py")]),
            db=sqlite.url,
            allow_writes=True,
            only="billing",
            experiment="redeliver",
        )
    assert sqlite.run("SELECT id FROM orders") == orders == [(1,), (2,)]
    assert "another client called the service" in str(raised.value)

"""One quick ``rmqkit run`` that needs only Python. tests/services has the others."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from rmqkit.cli import main

pytestmark = [pytest.mark.cluster, pytest.mark.one_version]

ORDER_DESK = """
import os, pathlib, sys
from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.producer import Producer
from rmqkit.client.transport.pool import ChannelPool

with ChannelPool() as pool:
    outcome = Producer(pool, [os.environ["NAMESRV_ADDR"]], timeout_s=30).send("orders", b"tea")
if not isinstance(outcome, Acknowledged):
    report = pathlib.Path("TEST-desk.xml")
    if report.exists():
        sys.exit(7)
    report.write_text('<testcase classname="Desk" name="keepsOrders"><failure message="lost"/></testcase>')
"""
"""It does not repeat a refused send. It reports that with failed tests first, and then only with its exit code."""


@pytest.mark.long
def test_a_service_that_loses_an_order_fails(
    rmq_version: str,
    pytestconfig: pytest.Config,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    options = ["--version", rmq_version, "--mode", "single", "--topic", "orders", "--faults", "busy", "--json"]
    if backend := pytestconfig.getoption("--rmq-backend"):
        options += ["--backend", backend]

    code = main(["run", *options, "--", sys.executable, "-c", ORDER_DESK])

    result = json.loads(capsys.readouterr().out)
    assert (code, result["reason"]) == (1, "2 findings; senders and handlers tested: 1 of 1")
    baseline, busy = result["trials"]
    assert not baseline["failures"]
    assert busy["new_failures"] == ["Desk.keepsOrders", "(exit-code)"]
    assert [attempt["hits"]["busy"] for attempt in busy["attempts"]] == [1, 1]

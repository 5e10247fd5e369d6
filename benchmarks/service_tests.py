"""Times the failover tests of a service against stock timing, and the second test of an orderly consumer.

    python benchmarks/service_tests.py --version 4.9.7 --rounds 10

``--rounds`` is the number of tests. The service uses the official Java client, whose processes each test starts anew.
A test's time includes its wait for the broker that the test before it killed. Needs JDK 25.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import xml.etree.ElementTree as ET
from pathlib import Path

from _pairs import options

SUITE = """
import json, os, time, pytest
from official_clients import JAVA
from shops import Billing, Desk

@pytest.mark.failover
@pytest.mark.parametrize("number", range(int(os.environ["TESTS"])))
def test_failover(number, record_property, rmq_sandbox, rmq_topic, rmq_kill_leader, rmq_assert_once):
    address = rmq_sandbox.namesrv_addr
    billing = Billing(JAVA, address, rmq_topic, group="billing")
    with billing, Desk(JAVA, address, rmq_topic, retry_s=120) as desk:
        began = time.monotonic()
        with rmq_kill_leader(during=desk.place_order) as failover:
            rmq_assert_once(failover.results, billing.idempotent_charges)
        record_property("figures", json.dumps(dict(outage=desk.outage_s, block=time.monotonic() - began)))

@pytest.mark.parametrize("number", range(3))
def test_orderly(number, record_property, rmq_sandbox):
    began = time.monotonic()
    with Billing(JAVA, rmq_sandbox.namesrv_addr, "entries", group="ledger", orderly=True):
        rmq_sandbox.wait_consuming("ledger", timeout_s=120)
        record_property("figures", json.dumps(dict(start=time.monotonic() - began)))
"""


def run(version: str, tests: int, *arguments: str) -> list[dict[str, float]]:
    """Return the figures of each test. The first one only starts the cluster, and is left out."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "test_suite.py").write_text(SUITE)
        command = [sys.executable, "-m", "pytest", "-q", "--junitxml=junit.xml", "-o", "junit_family=xunit1"]
        command += [f"--rmq-version={version}", "--rmq-backend=process", *arguments]
        env = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1] / "tests" / "support"), "TESTS": str(tests + 1)}
        subprocess.run(command, cwd=folder, env=env, check=True, stdout=sys.stderr)
        cases = ET.parse(Path(folder, "junit.xml")).findall(".//testcase")
    figures = []
    for case in cases:
        (text,) = (each.attrib["value"] for each in case.iter("property") if each.get("name") == "figures")
        figures.append(json.loads(text) | {"test": float(case.attrib["time"])})
    return figures


def main() -> None:
    """Measure, and print each figure with its aim."""
    chosen = options(__doc__ or "", rounds=10, version="4.9.7")
    stock = sum(each["test"] for each in run(chosen.version, chosen.rounds, "-mfailover", "--rmq-timing=stock")[1:])
    short = sum(each["test"] for each in run(chosen.version, chosen.rounds, "-mfailover", "--rmq-outage=1s")[1:])
    print(f"{chosen.rounds} tests: {short:.0f} s with outage_s=1, {stock:.0f} s stock: {short / stock:.2f} (aim 0.15)")
    for each in run(chosen.version, 2, "-mfailover")[1:]:
        beyond = f"block {each['block'] - each['outage']:.1f} s, whole test {each['test'] - each['outage']:.1f} s"
        print(f"default options: outage {each['outage']:.1f} s; beyond it: {beyond} (aim 3 s)")
    starts = ", ".join(f"{each['start']:.1f} s" for each in run(chosen.version, 0, "-korderly"))
    print(f"an orderly consumer starts in three tests after {starts} (aim: the same)")


if __name__ == "__main__":
    main()

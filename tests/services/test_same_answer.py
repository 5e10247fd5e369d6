"""``rmqkit run``, the fixtures and the HTTP API give the same answer for the same service."""

from __future__ import annotations

import os
import re
import secrets
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import requests

from rmqkit.faults.registry import FaultChoice
from rmqkit.services.api import serve_api
from rmqkit.services.sandbox import Sandbox

pytestmark = pytest.mark.cluster

WRONG = [sys.executable, str(Path(__file__).with_name("billing_program.py"))]
CORRECT = [*WRONG, "--idempotent"]
SUITE = """
import os, subprocess

def test_billing(rmq_sandbox, rmq_topic):
    env = dict(os.environ, TOPIC=rmq_topic, **rmq_sandbox.environment())
    assert subprocess.run({service!r}, env=env).returncode == 0
"""


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rmq_version: str) -> None:
    monkeypatch.chdir(tmp_path)
    for name, value in {"RMQKIT_VERSION": rmq_version, "RMQKIT_BACKEND": "process", "COLUMNS": "200"}.items():
        monkeypatch.setenv(name, value)


def answer_of(*arguments: str) -> list[str]:
    """Return the verdict, the cells of the table, the hits, and the faults that were left out."""
    done = subprocess.run([sys.executable, "-m", *arguments], capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    pattern = r"(?m)^(?:PASSED|FAILED|INCONCLUSIVE|hits|tested nothing|left out): .*|(?<=\w)  +(?:survived|FAILED|- ).*"
    lines = [" ".join(line.split()) for line in re.findall(pattern, done.stdout.rpartition("tests under faults")[2])]
    assert (done.returncode == 0) == lines[0].startswith("PASSED")
    return lines


def answer_of_run(service: list[str], faults: str) -> list[str]:
    return answer_of("rmqkit", "run", "-v", "--faults", faults, "--", *service)


def answer_of_pytest(service: list[str], faults: str, cluster_option: str) -> list[str]:
    Path("test_billing.py").write_text(SUITE.format(service=service))
    return answer_of("pytest", "-v", f"--rmq-faults={faults}", "--rmq-artifacts=off", cluster_option)


def row_of_api(service: list[str], fault: str, sandbox: Sandbox) -> str:
    topic = f"orders-{secrets.token_hex(4)}"
    with serve_api(sandbox) as api:

        def call(method: str, path: str, **body: object) -> Any:
            headers = {"Authorization": f"Bearer {api.token}"}
            return requests.request(method, api.url + path, json=body or None, headers=headers, timeout=120).json()

        call("POST", "/reset")
        call("POST", "/topics", name=topic)
        choice = FaultChoice.parse(fault)
        call("POST", "/faults", fault=choice.kind.kind, **choice.values)
        env = dict(os.environ, TOPIC=topic, **call("GET", "/addresses")["environment"])
        done = subprocess.run(service, env=env, check=False)
        hits = call("DELETE", "/faults/1")["hits"]
        assert call("GET", "/verdict")["status"] == "PASSED"  # the traffic does not show a double charge
    return f"{fault} {hits} {'FAILED' if done.returncode else 'passed'}"


@pytest.mark.long
@pytest.mark.parametrize(
    ("service", "verdict", "row"),
    [
        pytest.param(WRONG, "FAILED: 1 finding", "duplicate-send 3 FAILED", id="wrong"),
        pytest.param(CORRECT, "PASSED: your tests pass under 2 faults", "duplicate-send 3 passed", id="correct"),
    ],
)
def test_all_three_agree(rmq_sandbox: Sandbox, service: list[str], verdict: str, row: str) -> None:
    faults = "duplicate-send,busy:times=3"
    rows = [row, "busy:times=3 3 passed"]
    billing = "FAILED" if service is WRONG else "survived"
    expected = [
        f"{verdict}; senders and handlers tested: 2 of 2",
        "survived",
        billing,
        "hits: duplicate-send 3, busy:times=3 3",
    ]
    assert [row_of_api(service, fault, rmq_sandbox) for fault in faults.split(",")] == rows
    assert answer_of_pytest(service, faults, f"--rmq-cluster={rmq_sandbox.cluster.name}") == expected
    assert answer_of_run(service, faults) == expected


@pytest.mark.long
def test_all_means_the_same_faults_for_run_and_pytest() -> None:
    def without_hits(lines: list[str]) -> list[str]:
        """The hits of some faults depend on how messages are pulled."""
        return [line for line in lines if not line.startswith("hits: ")]

    of_pytest = answer_of_pytest(CORRECT, "all", "--rmq-mode=single")
    assert of_pytest[0].startswith("PASSED")
    assert without_hits(answer_of_run(CORRECT, "all")) == without_hits(of_pytest)

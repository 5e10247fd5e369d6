"""Real failures say which known bug they match. tests/brokers/known_bugs checks the signatures of the bugs."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from rmqkit.cli import main

pytestmark = pytest.mark.cluster

CPP_SERVICE = f"""
import os, sys, time
sys.path.append({str(Path(__file__).parents[2] / "support")!r})
from official_clients import CPP, Client

def fail_once(namesrv_addr, topic):
    with Client(CPP, namesrv_addr, topic, version="4.9.8") as client:
        client.consume()
        while not client.handled:  # it skips what was sent before it had its queues
            client.produce("first")
            time.sleep(0.2)
        client.produce("fail-1")
        client.wait_handled("fail-1")
        client.produce("fail-3")  # the client commits during these retries
        client.wait_handled(*["fail-3"] * 4)

def test_it(rmq_sandbox, rmq_topic, rmq_inject):
    from rmqkit.services.message_faults import RefuseSendBack
    with rmq_inject(RefuseSendBack()):
        fail_once(rmq_sandbox.namesrv_addr, rmq_topic)

if __name__ == "__main__":
    fail_once(os.environ["NAMESRV_ADDR"], "orders")
"""
SEND_BACK_BUG = "matches a known bug: The Go and C++ clients drop a message after a refused send-back"


@pytest.mark.long
def test_a_loss_with_asynchronous_flush_is_not_a_bug(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    cluster = "--version 4.9.8 --backend docker --mode single --config flushIntervalCommitLog=60000"
    schedule = tmp_path / "power-cut.json"
    schedule.write_text(
        '{"steps": [{"fault": "power-cut", "target": "all", "gap_s": 5, "hold_s": 1, "allow_quorum_loss": true}]}'
    )
    traffic = f"--schedule {schedule} --rate 50 --acked 20 --no-consume"
    assert main(["chaos", *cluster.split(), *traffic.split(), "--report", str(tmp_path / "run")]) == 1
    out = capsys.readouterr().out
    assert "not a bug: " in out
    assert "known bug" not in out
    summary = tmp_path / "run" / "summary.json"
    assert json.loads(summary.read_text())["options"]["mode"] == "single"
    assert main(["report", str(summary.parent)]) == 1
    assert "ASYNC_FLUSH does not wait for the disk" in capsys.readouterr().out


@pytest.mark.long
def test_a_trial_names_the_bug_of_its_client(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    options = "--version 4.9.8 --backend process --topic orders --faults refuse-send-back"
    assert main(["run", *options.split(), "--report", str(tmp_path), "--", sys.executable, "-c", CPP_SERVICE]) == 1
    assert SEND_BACK_BUG in capsys.readouterr().out
    assert SEND_BACK_BUG in (tmp_path / "index.html").read_text()


def test_a_failed_test_names_the_bug_of_its_client(tmp_path: Path) -> None:
    (tmp_path / "test_service.py").write_text(CPP_SERVICE)
    command = [sys.executable, "-m", "pytest", "--rmq-version=4.9.8", "--rmq-backend=process", "--rmq-mode=single"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert SEND_BACK_BUG in done.stdout, done.stdout

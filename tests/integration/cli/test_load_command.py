"""Tests of the options, output and exit code of ``rmqkit load``."""

from __future__ import annotations

import dataclasses
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from fake_runs import raising
from loopback_broker import LoopbackBroker

from rmqkit.cli import main
from rmqkit.cli.load import find_failures, summary_lines
from rmqkit.cli.output import EXIT_CLUSTER, EXIT_FAILED, EXIT_INCONCLUSIVE, EXIT_INTERRUPTED, EXIT_OK, EXIT_USAGE
from rmqkit.client.broker import BrokerClient
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.drills.load.statistics import ConsumerSummary, Ending, ErrorCount, Statistics, Summary
from rmqkit.errors import ClusterError

Result = tuple[int, str, str]


@pytest.fixture
def run_load(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Callable[..., Result]:
    """Run the command in this process, and return its exit code, standard output and standard error."""
    monkeypatch.delenv("RMQKIT_NAMESRV", raising=False)

    def run(*argv: str) -> Result:
        code = main(["load", *argv])
        out, err = capsys.readouterr()
        assert "Traceback" not in out + err
        return code, out, err

    return run


@pytest.fixture
def cluster() -> Iterator[LoopbackBroker]:
    with LoopbackBroker() as made:
        yield made


# ---- usage errors


@pytest.mark.parametrize(
    ("argv", "expected"),
    [
        (["produce", "--rate", "0"], "--rate 0 is out of range"),
        (["produce", "--duration", "0"], "--duration 0 is out of range"),
        (["produce", "--count", "-1"], "--count -1 is"),
        (["produce", "--topic", "a topic"], "not a topic name: 'a topic'"),
        (["produce", "--namesrv", "127.0.0.1:1", "--cluster", "r"], "--namesrv and --cluster name two clusters"),
        (["consume", "--members", "0"], "--members 0 is"),
        (["run", "--members", "0"], "--members 0 is"),
        (["consume", "--consumer-group", "a group"], "not a group name: 'a group'"),
        (["consume", "--expression", "A ||"], "invalid --expression 'A ||'"),
    ],
)
def test_usage_errors_are_reported_before_the_load(
    run_load: Callable[..., Result], argv: list[str], expected: str
) -> None:
    code, out, err = run_load(*argv)
    assert (code, out) == (EXIT_USAGE, "")
    assert expected in err
    assert len(err.splitlines()) <= 12


def test_an_unreachable_nameserver_is_a_cluster_error(run_load: Callable[..., Result]) -> None:
    code, out, err = run_load("produce", "--namesrv", "127.0.0.1:1", "--count", "1")
    assert (code, out) == (EXIT_CLUSTER, "")
    assert "no NameServer answers" in err
    assert "cannot connect to 127.0.0.1:1" in err


# ---- behaviour


def test_no_consumer_group_is_left_if_attaching_fails(
    run_load: Callable[..., Result], cluster: LoopbackBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    created: list[str] = []
    cluster.config["autoCreateSubscriptionGroup"] = "false"
    monkeypatch.setattr(BrokerClient, "subscription_groups", lambda _broker: {})
    monkeypatch.setattr(BrokerClient, "create_subscription_group", lambda _broker, name: created.append(name))
    monkeypatch.setattr("rmqkit.cluster.cluster.Cluster.attach", raising(ClusterError("it cannot be attached")))
    code, _, err = run_load("consume", "--namesrv", cluster.address, "--duration", "1s")
    assert (code, created) == (EXIT_CLUSTER, [])
    assert "it cannot be attached" in err


def test_the_summary_goes_to_standard_output(run_load: Callable[..., Result], cluster: LoopbackBroker) -> None:
    code, out, err = run_load("produce", "--namesrv", cluster.address, "--count", "30", "--threads", "3")
    assert code == EXIT_OK, err
    assert "sent 30: 30 acknowledged" in out
    assert "ended by count" in out
    assert len(cluster.ids) == 30


def test_json_output_is_only_the_summary(run_load: Callable[..., Result], cluster: LoopbackBroker) -> None:
    code, out, _ = run_load("produce", "--namesrv", cluster.address, "--count", "30", "--json", "--size", "100")
    assert code == EXIT_OK
    printed = json.loads(out)
    assert printed["produced"]["acknowledged"] == 30
    assert {len(send.body) for send in cluster.received(RequestCode.SEND_MESSAGE_V2)} == {100}


def test_unacknowledged_sends_set_the_exit_code(run_load: Callable[..., Result], cluster: LoopbackBroker) -> None:
    cluster.busy = 3
    code, out, err = run_load("produce", "--namesrv", cluster.address, "--count", "30", "--threads", "2")
    assert code == EXIT_FAILED
    assert err.splitlines()[-1] == "exit code 1: the brokers did not acknowledge 3 of 30 sends"
    assert "27 acknowledged" in out
    assert "3  flow control: 2 SYSTEM_BUSY" in out
    assert "held back" in out


@pytest.mark.parametrize(("limits", "code"), [((), EXIT_OK), (("--duration", "300"), EXIT_INTERRUPTED)])
def test_ctrl_c_ends_the_load_with_a_summary(cluster: LoopbackBroker, limits: tuple[str, ...], code: int) -> None:
    """Without a limit, Ctrl-C is the normal end of a load."""
    command = [sys.executable, "-m", "rmqkit", "load", "produce", "--namesrv", cluster.address, "--threads", "2"]
    process = subprocess.Popen(
        [*command, *limits],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONUNBUFFERED": "1"},
    )
    try:
        assert process.stderr is not None
        assert "acked/s" in process.stderr.readline()
        process.send_signal(signal.SIGINT)
        out, err = process.communicate(timeout=60)
    finally:
        process.kill()
    assert process.returncode == code, err
    assert "ended by interrupt" in out
    assert f"{len(cluster.ids)} acknowledged" in out
    assert "Traceback" not in out + err


# ---- text and exit codes


PRODUCED = dataclasses.replace(Statistics().summarize_sends(1), sent=2, acknowledged=2, acked_per_s=2)
CONSUMED = ConsumerSummary(
    consumer_group="g",
    members=1,
    received=2,
    unique=2,
    redelivered=0,
    missing=0,
    received_per_s=2,
    drained=True,
    lag={},
)


def summary_with(produced: dict[str, Any], consumed: dict[str, Any]) -> Summary:
    return Summary(
        run_id="ab12",
        topic="T",
        duration_s=1,
        ended_by=Ending.COUNT,
        produced=dataclasses.replace(PRODUCED, **produced),
        consumed=dataclasses.replace(CONSUMED, **consumed),
        lost=0,
        notes=("a note",),
    )


@pytest.mark.parametrize(
    ("produced", "consumed", "code", "reason"),
    [
        ({"sent": 3}, {}, EXIT_FAILED, "did not acknowledge 1 of 3 sends"),
        ({"sent": 0, "acknowledged": 0}, {}, EXIT_FAILED, "no message was sent"),
        ({}, {"drained": False}, EXIT_INCONCLUSIVE, "in time"),
        ({}, {"drained": False, "missing": 3}, EXIT_INCONCLUSIVE, "in time"),
        ({}, {"missing": 3}, EXIT_FAILED, "did not receive 3 acknowledged messages"),
        ({}, {"received": 0}, EXIT_FAILED, "no message was received"),
    ],
)
def test_each_failure_has_an_exit_code_and_a_reason(
    produced: dict[str, Any], consumed: dict[str, Any], code: int, reason: str
) -> None:
    ((found_code, found_reason),) = find_failures(summary_with(produced, consumed), has_limit=True)
    assert found_code == code
    assert reason in found_reason


@pytest.mark.parametrize(
    ("produced", "consumed", "is_proven"),
    [
        ({}, {}, True),
        ({"sent": 3}, {}, True),
        ({"acknowledged": 0, "unknown": 2}, {}, False),
        ({}, {"drained": False}, False),
        ({}, {"missing": 1}, False),
    ],
)
def test_only_a_load_that_proves_it_says_that_nothing_was_lost(
    produced: dict[str, Any], consumed: dict[str, Any], is_proven: bool
) -> None:
    assert ("no acknowledged message was lost" in summary_lines(summary_with(produced, consumed))) == is_proven


def test_the_summary_text_explains_failures() -> None:
    errors = tuple(ErrorCount(kind="unknown", reason=f"reason {number}", count=9 - number) for number in range(12))
    produced = {"errors": errors, "unsent": 5, "refused": 1, "unknown_busy": 3}
    consumed = {"drained": False, "missing": 1, "lag": {"b/0": 4, "b/1": 0}}
    output = "\n".join(summary_lines(summary_with(produced, consumed)))
    for expected in (
        "2 acknowledged (2/s), 1 refused, 0 unknown",
        "5 messages due but not sent",
        "3 of the unknown sends: the broker reported busy, but may have stored them",
        "unknown: reason 0",
        "and 2 more reasons",
        "1 acknowledged and not received",
        "not drained: 4 behind in 1 queue",
        "a note",
    ):
        assert expected in output
    assert "reason 11" not in output

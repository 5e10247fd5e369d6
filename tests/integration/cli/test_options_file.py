"""The options of ``rmqkit run`` in ``rmqkit.toml``."""

from __future__ import annotations

import shlex
import socket
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import pytest

from rmqkit.cli import main
from rmqkit.errors import UsageError
from rmqkit.services.runner import TrialPlan, repeat_command
from rmqkit.services.sandbox import SandboxPlan

FILE = """
faults = "busy,redeliver"
time-limit = "2m"
version = "4.9.8"
proxy = true
auto-create = false
topic = ["orders", "refunds"]
config = "maxMessageSize=1024"
"""


@pytest.fixture(autouse=True)
def in_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("rmqkit.toml").write_text(FILE)
    for name in ("VERSION", "BACKEND", "MODE", "TIMING", "PROXY"):
        monkeypatch.delenv(f"RMQKIT_{name}", raising=False)


def parse(line: str) -> Any:
    with patch("rmqkit.cli.run.CommandRunner", Mock(side_effect=UsageError("parsed"))) as runner:
        main(shlex.split(line)[1:])
    return runner.call_args.kwargs


def test_the_file_sets_the_options_of_run_and_serve() -> None:
    expected = SandboxPlan(
        version="4.9.8", proxy=True, auto_create=False, topic=("orders", "refunds"), config=("maxMessageSize=1024",)
    )
    parsed = parse("rmqkit run -- true")
    assert parsed["plan"] == TrialPlan(faults="busy,redeliver", time_limit_s=120)
    assert parsed["sandbox_plan"] == expected
    with patch("rmqkit.cli.serve.start_sandbox", Mock(side_effect=UsageError("parsed"))) as start:
        main(["serve"])
    assert replace(start.call_args.args[0], namesrv_port=None) == expected


def test_the_command_line_and_variables_win(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RMQKIT_VERSION", "5.3.2")
    parsed = parse("rmqkit run --no-proxy --auto-create --topic other --faults none -- true")
    settings = parsed["sandbox_plan"].settings()
    assert (settings.version, settings.proxy, settings.auto_create) == ("5.3.2", False, True)
    assert parsed["sandbox_plan"].topic == ("other",)
    assert parsed["plan"].choices() == []


def test_a_namespace_ignores_the_options_of_a_new_cluster() -> None:
    assert parse("rmqkit run --namespace staging -- true")["sandbox_plan"].version is None


@pytest.mark.parametrize(
    ("options", "fault", "expected"),
    [
        ("", "busy", "--faults busy"),
        ("", "none", "--faults none"),
        ("--auto-create --no-proxy", "busy", "--auto-create --no-proxy --faults busy"),
    ],
)
def test_the_command_to_repeat_has_what_differs_from_the_file(options: str, fault: str, expected: str) -> None:
    parsed = parse(f"rmqkit run {options} -- true")
    line = repeat_command(["true"], parsed["plan"], parsed["sandbox_plan"], fault=fault, from_file=parsed["from_file"])
    assert line == f"rmqkit run {expected} -- true"
    assert parse(line)["sandbox_plan"] == parsed["sandbox_plan"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("faults = all", "line 1"),
        ("namesrv_port = 1", "did you mean namesrv-port?"),
        ("[run]", "the keys are auto-create,"),
        ("proxy = 'yes'", "valid boolean"),
        ("time-limit = 'soon'", "not a duration"),
        ("faults = 'bussy'", "did you mean busy"),
        ("backend = 'podman'", "'docker'"),
        ("allow-faults = true", "a file cannot set"),
        ("namespace = 'production'", "a file cannot set"),
        ("advertise = '10.0.0.1'", "a file cannot set"),
        ("namesrv-env = ['MQ_ADDRESS', 'LD_PRELOAD']", "not LD_PRELOAD"),
        ("namesrv-env = 'ROCKETMQ_HOME'", "not ROCKETMQ_HOME"),
        ("accept = true", "a file cannot set"),
        ("accepted = '../.bashrc'", "a file cannot set"),
        ("version = 'image:evil'", "only a release"),
        ("config = ['messageStorePlugIn=Evil']", "messageStorePlugIn"),
    ],
)
def test_a_wrong_or_unsafe_file_is_refused(text: str, expected: str, capsys: pytest.CaptureFixture[str]) -> None:
    Path("rmqkit.toml").write_text(text)
    assert main(["run", "--", "true"]) == 2
    error = " ".join(capsys.readouterr().err.split())
    assert "rmqkit.toml: " in error
    assert expected in error


@pytest.mark.parametrize("command", ["run -- true", "serve"])
def test_a_taken_port_is_refused_before_a_cluster_starts(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        Path("rmqkit.toml").write_text(f"namesrv-port = {port}")
        assert main(command.split()) == 4
    error = capsys.readouterr().err
    assert f"port {port} on 127.0.0.1 already taken" in error
    assert "starting" not in error

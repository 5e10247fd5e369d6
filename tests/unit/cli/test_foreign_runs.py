"""A saved run may come from anybody: it chooses no code, user or address, and leads to no file outside its folder."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from fake_runs import FAILED, FakeRuns

import rmqkit
from rmqkit.cli.output import EXIT_FAILED, EXIT_USAGE
from rmqkit.spec.spec import ClusterSpec, TlsSpec

RunRmqkit = Callable[..., tuple[int, str, str]]
COMMAND = "-XX:OnOutOfMemoryError=id"


@pytest.fixture
def run(fake: FakeRuns, tmp_path: Path) -> Path:
    fake.verdict_of = lambda _run: FAILED
    rmqkit.run_plan(folder=tmp_path / "run")
    fake.started.clear()
    return tmp_path / "run"


def change(file: Path, path: str, value: object) -> None:
    """Set a value in a JSON file. ``path`` has the keys and indexes that lead to it, separated by dots."""
    node = data = json.loads(file.read_text())
    *parents, last = (int(key) if key.isdigit() else key for key in path.split("."))
    for key in parents:
        node = node[key]
    node[last] = value
    file.write_text(json.dumps(data))


@pytest.mark.parametrize(
    ("path", "value", "shown"),
    [
        ("java_opts", COMMAND, COMMAND),
        ("store", "/etc", "store: '/etc'"),
        ("image", "theirs:1", "image: 'theirs:1'"),
        ("nameservers.0.name", "etc", "name='etc'"),
        ("nameservers.0.uid", 4242, "uid=4242"),
        ("nameservers.0.port", 30000, "port=30000"),
        ("groups.0.peers.1.uid", 1000, "uid=1000"),
        ("groups.0.peers.1.replication_host", "192.0.2.1", "192.0.2.1"),
        ("groups.0.peers.1.config.rocketmqHome", "id", "config of n1: rocketmqHome=id"),
        ("topology", "host", "topology"),
        ("acl", {"file": "/etc/shadow"}, "/etc/shadow"),
        ("tls", {"certificate": "/etc/passwd", "key": "/etc/shadow"}, "/etc/shadow"),
        ("config.rocketmqHome", "1", "rocketmqHome=1"),
        ("config.filterServerNums", "1", "filterServerNums=1"),
        ("config.fetchNamesrvAddrByAddressServer", "true", "fetchNamesrvAddrByAddressServer"),
        ("config.metricsPromExporterPort", "5557", "metricsPromExporterPort"),
        ("config.haMasterAddress", "192.0.2.1:1", "haMasterAddress"),
        ("config.keyOfALaterRelease", "1", "keyOfALaterRelease"),
        ("config.maxMessageSize", "$(id)", "maxMessageSize"),
        ("nameserver_config.kvConfigPath", "/etc/passwd", "kvConfigPath"),
    ],
)
def test_a_replay_refuses_code_paths_users_and_addresses(
    fake: FakeRuns, run_rmqkit: RunRmqkit, run: Path, *, path: str, value: Any, shown: str
) -> None:
    change(run / "spec.json", path, value)
    code, _, err = run_rmqkit("replay", run)
    assert (code, fake.started) == (EXIT_USAGE, [])
    assert shown in err
    assert "--trust" in err


@pytest.mark.parametrize(
    ("file", "path", "value"),
    [
        ("spec.json", "broker_heap", "900g"),
        ("spec.json", "nameserver_heap", "900000m"),
        ("spec.json", "store", "limited:900g"),
        ("spec.json", "config.sendMessageThreadPoolNums", "900000"),
        ("spec.json", "config.serverWorkerThreads", "900000"),
        ("summary.json", "options.rate", 9e9),
    ],
)
def test_a_replay_refuses_absurd_sizes(
    fake: FakeRuns, run_rmqkit: RunRmqkit, run: Path, *, file: str, path: str, value: object
) -> None:
    change(run / file, path, value)
    code, _, err = run_rmqkit("replay", run)
    assert (code, fake.started) == (EXIT_USAGE, [])
    assert path.rpartition(".")[2] in err
    assert "--trust" in err


def test_a_replay_refuses_strange_versions_and_fault_options(fake: FakeRuns, run_rmqkit: RunRmqkit, run: Path) -> None:
    change(run / "spec.json", "image", "rmqkit/rocketmq:x-id")
    change(run / "spec.json", "version", "x;id")
    change(run / "schedule.json", "steps.0", {"fault": "damage", "topic": "$(id)"})
    code, _, err = run_rmqkit("replay", run)
    assert (code, fake.started) == (EXIT_USAGE, [])
    assert "version: 'x;id'" in err
    assert "topic of step 1: '$(id)'" in err


@pytest.mark.parametrize("command", [["replay"], ["shrink", "--max-runs", "1"]], ids=lambda words: words[0])
def test_trust_allows_all_settings(fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, command: list[str]) -> None:
    fake.verdict_of, fake.full_history = lambda _run: FAILED, True
    rmqkit.run_plan(folder=tmp_path)
    change(tmp_path / "spec.json", "java_opts", COMMAND)
    assert (run_rmqkit(*command, tmp_path)[0], len(fake.started)) == (EXIT_USAGE, 1)
    _, out, err = run_rmqkit(*command, tmp_path, "--trust")
    assert fake.started[-1].java_opts == COMMAND
    assert "--trust" in out + err, "the command that repeats the run needs it, too"


@pytest.mark.parametrize(
    "options",
    [
        {"peers": 5, "groups": 2, "nameservers": 3},
        {"mode": "controller", "version": "5.5.0", "nameservers": 3, "proxy": True},
        {"mode": "master-slave", "tls": TlsSpec()},
        {"store": "limited:1g", "own_clocks": True, "timing": "fast", "java_opts": "", "broker_heap": "1g"},
        {"version": "image:apache/rocketmq:5.5.0", "image": "rmqkit/rocketmq:image-apache-rocketmq-5.5.0"},
        {"config": {"flushDiskType": "SYNC_FLUSH", "timerWheelEnable": "false", "messageDelayLevel": "1s 5m"}},
        {"advertise": "192.0.2.1"},  # a remote engine
    ],
    ids="-".join,
)
def test_ordinary_clusters_are_replayed_on_loopback(
    fake: FakeRuns, run_rmqkit: RunRmqkit, run: Path, options: dict[str, Any]
) -> None:
    saved = ClusterSpec.local(base_port=20003, **options)  # a replay may begin at any port
    (run / "spec.json").write_text(saved.to_json())
    change(run / "summary.json", "options.group", "RaftNode00")
    code, _, err = run_rmqkit("replay", run)
    assert code == EXIT_FAILED, err
    (started,) = fake.started
    assert started == saved.advertising("127.0.0.1").shifted(min(started.ports()) - 20003).replace(name=started.name)


@pytest.mark.parametrize("name", ["plots", "index.html", "history", "history/history.jsonl", "spec.json", "logs/n0/x"])
@pytest.mark.parametrize("kind", ["symbolic link", "special file"])
def test_links_and_pipes_are_refused(run_rmqkit: RunRmqkit, run: Path, tmp_path: Path, *, name: str, kind: str) -> None:
    path, outside = run / name, tmp_path / "outside"
    if path.exists():
        shutil.move(path, outside)
    else:
        outside.mkdir()
    if kind == "symbolic link":
        path.symlink_to(outside)
    else:
        os.mkfifo(path)
    commands: list[list[Any]] = [[command, run] for command in ("report", "check", "replay", "shrink")]
    commands += [["locate", "--history", run], *([["sql", run, "select 1"]] if "history" in name else [])]
    for command in commands:
        code, _, err = run_rmqkit(*command)
        assert code == EXIT_USAGE
        assert f"{name} is a {kind}" in " ".join(err.split())


def test_matplotlib_does_not_read_settings_from_the_current_folder(run: Path) -> None:
    """Some versions pass a setting to ``eval``. All of them report this invalid one."""
    (run / "matplotlibrc").write_text("axes.prop_cycle: theirs\n")
    done = subprocess.run(
        [sys.executable, "-m", "rmqkit", "report", "."], cwd=run, capture_output=True, text=True, check=False
    )
    assert "theirs" not in done.stderr
    assert done.stdout, done.stderr


def test_a_history_file_does_not_lead_to_a_linked_part(run_rmqkit: RunRmqkit, run: Path, tmp_path: Path) -> None:
    (part,) = (run / "history").glob("*.parquet")
    part.symlink_to(part.rename(tmp_path / "outside.parquet"))
    assert "is a symbolic link" in " ".join(run_rmqkit("check", run / "history/history.jsonl")[2].split())


@pytest.mark.parametrize(
    ("file", "path", "value"),
    [
        *(("report.json", "thresholds.max_outage_s", value) for value in ("15", None, 10**400, float("nan"), -1)),
        ("report.json", "thresholds.min_replicas", "1); COPY (SELECT 1) TO 'x'; --"),
        ("report.json", "thresholds.ordered", "false"),
        ("report.json", "thresholds", []),
        ("report.json", "title", 5),
        ("report.json", "command", [1]),
        ("report.json", "environment", {"system": []}),
        ("report.json", "verdict", {}),
        ("summary.json", "notes", 5),
        ("summary.json", "options.max_outage_s", 10**400),
        ("schedule.json", "steps.0.gap_s", 10**400),
        ("schedule.json", "steps.0", {"fault": "clock-skew", "by_s": float("nan")}),
    ],
    ids=lambda value: str(value)[:25],
)
def test_a_value_of_the_wrong_type_is_a_usage_error(
    run_rmqkit: RunRmqkit, run: Path, *, file: str, path: str, value: object
) -> None:
    change(run / file, path, value)
    code, _, err = run_rmqkit("replay", run)
    assert (code, file in err) == (EXIT_USAGE, True)


def test_saved_text_cannot_fake_a_line_of_the_result(run_rmqkit: RunRmqkit, tmp_path: Path, fake: FakeRuns) -> None:
    fake.verdict_of, fake.full_history = lambda _run: FAILED, True
    rmqkit.run_plan(folder=tmp_path)
    (tmp_path / "SHA256SUMS").unlink()
    text = "x\nPASSED: a\u2028PASSED: b"
    for path in ("title", "verdict"):
        change(tmp_path / "report.json", path, text)
    change(tmp_path / "summary.json", "notes", [text])
    change(tmp_path / "summary.json", "cluster.build", text)
    index = tmp_path / "history/history.jsonl"
    lines = index.read_text().replace('"n0"', json.dumps(text)).splitlines(keepends=True)[:-1]
    index.write_text("".join(lines) + json.dumps({"type": "end", "lines": len(lines)}) + "\n")
    for command in (["check", "-v"], ["report"], ["replay"], ["shrink", "--max-runs", "1"]):
        _, out, err = run_rmqkit(*command, tmp_path)
        assert "PASSED: a" in out + err
        assert [line for line in (out + err).split("\n") if line.startswith("PASSED")] == [], command


def test_a_deeply_nested_schedule_is_a_usage_error(run_rmqkit: RunRmqkit, run: Path) -> None:
    (run / "schedule.json").write_text('{"steps": ' + "[" * 100_000 + "]" * 100_000 + "}")
    assert run_rmqkit("replay", run)[0] == EXIT_USAGE


def test_printed_commands_quote_the_folder(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("rmqkit.artifacts.saving.RUNS_FOLDER", tmp_path / "张 三")
    fake.verdict_of = lambda _run: FAILED
    printed = run_rmqkit("drill")[2].rpartition("for details: ")[2].splitlines()[0]
    assert shlex.split(printed) == ["rmqkit", "check", "-v", str(next((tmp_path / "张 三").iterdir()))]

"""Tests of ``rmqkit status`` and its option ``--watch``."""

from __future__ import annotations

import io
import json
import re
import tarfile
import time
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from rich.console import Console
from scripted_group import N0, N1, NAMESRV, PEER_SET, ScriptedGroup

from rmqkit.cli import main
from rmqkit.cli import status as command
from rmqkit.cli.output import EXIT_FAILED, EXIT_OK
from rmqkit.cli.status import watch_status
from rmqkit.cli.status_table import Layout, show_status
from rmqkit.client.transport.connect import NO_SECURITY
from rmqkit.cluster.backends import docker_command, process
from rmqkit.cluster.backends.backend import RunningCluster
from rmqkit.cluster.build import BUILD_INFO_PATH
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.status import ClusterStatus, fetch_status

INFO = {"version": "4.9.8", "source": "release", "rocketmq_version": "4.9.8", "dledger_version": "0.3.1.2"}
BUILD = "4.9.8: RocketMQ 4.9.8 from release"


@pytest.fixture(autouse=True)
def running_cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """A healthy group, and a fake `docker` that copies the build information out of one broker."""
    group = ScriptedGroup()
    cluster = Cluster(peer_set=PEER_SET, nameservers=[NAMESRV], pool=MagicMock(security=NO_SECURITY))
    run = RunningCluster("t", "4.9.8", "", True, lambda: docker_command._container_build("the-broker"))
    monkeypatch.setattr("rmqkit.cli.attach.choose_cluster", lambda *_, **__: run)
    monkeypatch.setattr("rmqkit.deployments.attach.attach_cluster", lambda *_, **__: nullcontext(cluster))
    monkeypatch.setattr(command, "choose_cluster", lambda _name: run)
    monkeypatch.setattr(command, "ChannelPool", lambda **_: nullcontext(group.pool))
    monkeypatch.setattr(command, "discover", lambda *_: PEER_SET)
    monkeypatch.setattr(command, "fetch_status", lambda *_: fetch_status(group.pool, PEER_SET, [NAMESRV]))  # type: ignore[arg-type]
    raw = json.dumps(INFO).encode()
    with tarfile.open(tmp_path / "notes.tar", "w") as archive:
        entry = tarfile.TarInfo("BUILD-INFO.json")
        entry.size = len(raw)
        archive.addfile(entry, io.BytesIO(raw))
    asked = f"cp the-broker:{BUILD_INFO_PATH} -"
    (tmp_path / "docker").write_text(f"#!/bin/sh\n[ \"$*\" = '{asked}' ] && exec /bin/cat {tmp_path}/notes.tar\n")
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))


@pytest.mark.parametrize("options", [(), ("--namesrv", NAMESRV)], ids=["started by the kit", "another cluster"])
def test_status_shows_the_build_of_its_own_clusters(
    options: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["status", *options]) == EXIT_OK
    assert (f"\nbuild: {BUILD}" in capsys.readouterr().out) is not bool(options)
    assert main(["status", *options, "--json"]) == EXIT_OK
    build = json.loads(capsys.readouterr().out)["build"]
    assert build == "" if options else build.startswith(BUILD)


def test_the_build_of_a_cluster_that_has_just_ended_is_unknown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    record = MagicMock(distribution=str(tmp_path / "gone"), java_version="8")
    monkeypatch.setattr(process, "cluster_records", lambda _cache: [(tmp_path, record)])
    monkeypatch.setattr(process, "supervisor_answers", lambda _folder: True)
    monkeypatch.setenv("RMQKIT_BACKEND", "process")
    (cluster,) = command.running_clusters()
    assert cluster.read_build() == ""


# ---- --watch


STAMP = r"\d\d:\d\d:\d\dZ "
HEALTHY = "RaftNode00: all agree, n0 leads"
Step = Callable[[ScriptedGroup], None]


def nothing(_: ScriptedGroup) -> None:
    """A step that changes nothing."""


def leader_dies(group: ScriptedGroup) -> None:
    group.silent.add("n0")
    group.votes = dict.fromkeys(group.votes)


def n1_leads(group: ScriptedGroup) -> None:
    group.lead(N1)


def all_are_back(group: ScriptedGroup) -> None:
    group.silent.clear()


class Script:
    """A group that changes by one step after each status. Ctrl-C follows the last step."""

    def __init__(self, *steps: Step) -> None:
        self.group = ScriptedGroup()
        self._steps = iter(steps)
        self.status_calls = 0

    def ask(self, *_: object) -> ClusterStatus:
        self.status_calls += 1
        return fetch_status(self.group.pool, PEER_SET, [NAMESRV])  # type: ignore[arg-type]

    def pause(self, seconds: float) -> None:
        assert seconds == 1.0
        step = next(self._steps, None)
        if step is None:
            raise KeyboardInterrupt
        step(self.group)


def screen(width: int, height: int = 40) -> Console:
    return Console(file=io.StringIO(), force_terminal=True, width=width, height=height, color_system=None)


def pictures(console: Console) -> list[str]:
    """Return the successive contents of the screen. rich clears each line before it draws it again."""
    assert isinstance(console.file, io.StringIO)
    text = console.file.getvalue()
    drawn = re.split(r"(?:\x1b\[1A\x1b\[2K|\x1b\[2K\x1b\[1A|\r\x1b\[2K)+", text)
    return [re.sub(r"\x1b\[[?\d;]*[A-Za-z]", "", line) for line in drawn if line.strip()]


@pytest.fixture
def scripted(monkeypatch: pytest.MonkeyPatch) -> Callable[..., Script]:
    """Make the command ask a scripted group."""

    def use(*steps: Step) -> Script:
        script = Script(*steps)
        monkeypatch.setenv("RMQKIT_NAMESRV", NAMESRV)
        monkeypatch.setattr(command, "discover", lambda *_: PEER_SET)
        monkeypatch.setattr(command, "fetch_status", script.ask)
        monkeypatch.setattr(command, "time", SimpleNamespace(**{**vars(time), "sleep": script.pause}))
        return script

    return use


def test_watch_prints_only_changes(scripted: Callable[..., Script], capsys: pytest.CaptureFixture[str]) -> None:
    script = scripted(nothing, leader_dies, nothing, nothing, n1_leads, all_are_back, nothing)
    assert main(["status", "--watch"]) == EXIT_OK
    out, err = capsys.readouterr()
    lines = out.splitlines()
    assert script.status_calls == 8
    assert err == "", "Ctrl-C is the end that was asked for: nothing was started, nothing is taken down"
    assert all(re.match(STAMP, line) for line in lines)
    assert [re.sub(STAMP, "", line) for line in lines[::2]] == [
        "The cluster is healthy.",
        "Group RaftNode00 has no agreed leader: an election is under way.",
        "Every group has a leader, but the cluster is degraded.",
        "The cluster is healthy.",
    ]
    messages = [re.sub(STAMP, "", line) for line in lines[1::2]]
    assert messages[0] == HEALTHY
    assert messages[1].startswith("RaftNode00: DISAGREE: ")
    assert messages[2].startswith("RaftNode00: all agree, n1 leads; but n0 does not answer")
    assert messages[3:] == ["RaftNode00: all agree, n1 leads"]


@pytest.mark.parametrize(
    ("steps", "code"), [((), EXIT_OK), ((leader_dies,), EXIT_FAILED), ((leader_dies, all_are_back), EXIT_FAILED)]
)
def test_the_exit_code_follows_the_last_status(
    scripted: Callable[..., Script], steps: tuple[Step, ...], code: int
) -> None:
    scripted(*steps)
    assert main(["status", "--watch"]) == code


def test_a_terminal_shows_the_current_status_and_recent_changes(scripted: Callable[..., Script]) -> None:
    script, console = scripted(leader_dies, n1_leads), screen(200)
    assert watch_status(script.ask, console=console) == EXIT_FAILED
    first, *_, last = pictures(console)
    assert re.search(r"n0 +0 +127\.0\.0\.1:30911 .* SYNC_MASTER", first)
    assert "n1 leads" not in first
    assert re.search(r"n1 +0 +127\.0\.0\.1:30921 .* SYNC_MASTER", last)
    changed = [line for line in last.splitlines() if re.match(STAMP + "RaftNode00", line)]
    assert len(changed) == 3, "what was there for a second only is still to be read"
    assert "DISAGREE" in changed[1]


def test_a_low_terminal_shows_the_newest_changes(scripted: Callable[..., Script]) -> None:
    script, console = scripted(*(leader_dies, all_are_back) * 6, leader_dies, n1_leads), screen(100, height=24)
    watch_status(script.ask, console=console)
    changed = [line for line in pictures(console)[-1].splitlines() if re.match(STAMP + "RaftNode00", line)]
    assert "n1 leads" in changed[0]


def test_the_table_of_three_brokers_has_100_columns_and_wide_adds_the_rest(
    scripted: Callable[..., Script], capsys: pytest.CaptureFixture[str]
) -> None:
    script = scripted()
    address = "192.168.100.100:30911"
    view = replace(script.ask().groups[0].peers[0], peer=replace(N0, address=address))
    status = ClusterStatus((replace(script.ask().groups[0], peers=(view,) * 3),), ())
    show_status(status, Layout())
    assert max(map(len, capsys.readouterr().out.splitlines())) <= 100
    show_status(status, Layout(wide=True))
    assert re.search(r"Behind .*Cluster .*InTPS\(LOAD\) .*SPACE .*Committed", capsys.readouterr().out)


def test_a_silent_nameserver_is_shown_and_watched(
    scripted: Callable[..., Script], capsys: pytest.CaptureFixture[str]
) -> None:
    script = scripted(lambda group: group.silent.add("namesrv"), all_are_back)
    assert main(["status", "--watch"]) == EXIT_OK
    error = f"NameServer {NAMESRV}: namesrv is silent"
    assert re.findall(STAMP + "(NameServer .*)", capsys.readouterr().out) == [
        error,
        f"NameServer {NAMESRV} answers again",
    ]
    script.group.silent.add("namesrv")
    assert main(["status"]) == EXIT_FAILED
    assert error in capsys.readouterr().out.splitlines()

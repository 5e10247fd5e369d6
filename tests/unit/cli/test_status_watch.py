"""Promises of ``rmqkit status --watch``: it shows what changes, loses nothing to the width, and Ctrl-C ends it well."""

from __future__ import annotations

import io
import re
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console

from rmqkit.cli import main
from rmqkit.cli import status as command
from rmqkit.cli.output import EXIT_FAILED, EXIT_OK
from rmqkit.cli.status import show_status, watch_status
from rmqkit.cluster.status import ClusterStatus, ask

sys.path.append(str(Path(__file__).parents[1] / "cluster"))

from scripted_group import MEMBERS, N0, N1, NAMESRV, ScriptedGroup

STAMP = r"\d\d:\d\d:\d\dZ "
HEALTHY = "RaftNode00: all agree, n0 leads"
Step = Callable[[ScriptedGroup], None]


def nothing(_: ScriptedGroup) -> None:
    """Nothing happens."""


def leader_dies(group: ScriptedGroup) -> None:
    group.silent.add("n0")
    group.votes = dict.fromkeys(group.votes)


def n1_leads(group: ScriptedGroup) -> None:
    group.lead(N1)


def all_are_back(group: ScriptedGroup) -> None:
    group.silent.clear()


class Script:
    """A group to which one thing happens after each answer; when there is no more, Ctrl-C comes in the pause."""

    def __init__(self, *steps: Step) -> None:
        self.group = ScriptedGroup()
        self._steps = iter(steps)
        self.asked = 0

    def ask(self, *_: object) -> ClusterStatus:
        self.asked += 1
        return ask(self.group.pool, MEMBERS, [NAMESRV])  # type: ignore[arg-type]

    def pause(self, seconds: float) -> None:
        assert seconds == 1.0
        step = next(self._steps, None)
        if step is None:
            raise KeyboardInterrupt
        step(self.group)


def screen(width: int, height: int = 40) -> Console:
    return Console(file=io.StringIO(), force_terminal=True, width=width, height=height, color_system=None)


def pictures(console: Console) -> list[str]:
    """What was on the screen, one after the other: rich clears a line before it draws it again."""
    assert isinstance(console.file, io.StringIO)
    text = console.file.getvalue()
    drawn = re.split(r"(?:\x1b\[1A\x1b\[2K|\x1b\[2K\x1b\[1A|\r\x1b\[2K)+", text)
    return [re.sub(r"\x1b\[[?\d;]*[A-Za-z]", "", each) for each in drawn if each.strip()]


@pytest.fixture
def scripted(monkeypatch: pytest.MonkeyPatch) -> Callable[..., Script]:
    """The command itself, on a script."""

    def use(*steps: Step) -> Script:
        script = Script(*steps)
        monkeypatch.setenv("RMQKIT_NAMESRV", NAMESRV)
        monkeypatch.setattr(command, "discover", lambda *_: MEMBERS)
        monkeypatch.setattr(command, "ask", script.ask)
        monkeypatch.setattr("rmqkit.cli.status.time.sleep", lambda _: None)
        monkeypatch.setattr(watch_status, "__kwdefaults__", {"pause": script.pause, "console": None})
        return script

    return use


def test_watch_prints_only_changes(scripted: Callable[..., Script], capsys: pytest.CaptureFixture[str]) -> None:
    script = scripted(nothing, leader_dies, nothing, nothing, n1_leads, all_are_back, nothing)
    assert main(["status", "--watch"]) == EXIT_OK
    out, err = capsys.readouterr()
    lines = out.splitlines()
    assert script.asked == 8
    assert err == "", "Ctrl-C is the end that was asked for: nothing was started, nothing is taken down"
    assert all(re.match(STAMP, line) for line in lines)
    said = [re.sub(STAMP, "", line) for line in lines]
    assert said[0] == HEALTHY
    assert said[1].startswith("RaftNode00: DISAGREE: ")
    assert said[2].startswith("RaftNode00: all agree, n1 leads; but n0 does not answer")
    assert said[3:] == ["RaftNode00: all agree, n1 leads"]


@pytest.mark.parametrize(
    ("steps", "code"), [((), EXIT_OK), ((leader_dies,), EXIT_FAILED), ((leader_dies, all_are_back), EXIT_FAILED)]
)
def test_the_exit_code_follows_the_last_status(
    scripted: Callable[..., Script], steps: tuple[Step, ...], code: int
) -> None:
    scripted(*steps)
    assert main(["status", "--watch"]) == code


def test_a_terminal_shows_the_current_status_and_recent_changes() -> None:
    script, console = Script(leader_dies, n1_leads), screen(200)
    assert watch_status(script.ask, pause=script.pause, console=console) == EXIT_FAILED
    first, *_, last = pictures(console)
    assert re.search(r"n0 +0 +127\.0\.0\.1:30911 .* SYNC_MASTER", first)
    assert "n1 leads" not in first
    assert re.search(r"n1 +0 +127\.0\.0\.1:30921 .* SYNC_MASTER", last)
    changed = [line for line in last.splitlines() if re.match(STAMP + "RaftNode00", line)]
    assert len(changed) == 3, "what was there for a second only is still to be read"
    assert "DISAGREE" in changed[1]


def test_a_low_terminal_shows_the_newest_changes() -> None:
    script, console = Script(*(leader_dies, all_are_back) * 6, leader_dies, n1_leads), screen(100, height=24)
    watch_status(script.ask, pause=script.pause, console=console)
    changed = [line for line in pictures(console)[-1].splitlines() if re.match(STAMP + "RaftNode00", line)]
    assert "n1 leads" in changed[0]


def test_the_table_of_three_brokers_has_100_columns_and_wide_adds_the_rest(
    scripted: Callable[..., Script], capsys: pytest.CaptureFixture[str]
) -> None:
    script = scripted()
    address = "192.168.100.100:30911"
    view = replace(script.ask().groups[0].peers[0], peer=replace(N0, address=address))
    status = ClusterStatus((replace(script.ask().groups[0], peers=(view,) * 3),), ())
    show_status(status)
    assert max(map(len, capsys.readouterr().out.splitlines())) <= 100
    show_status(status, wide=True)
    assert re.search(r"Behind .*Cluster .*InTPS\(LOAD\) .*SPACE .*Committed", capsys.readouterr().out)

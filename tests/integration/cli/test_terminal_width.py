"""No line of a result is wider than the terminal, and nothing is left out."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from rmqkit.cli import output, status, status_table
from rmqkit.cluster.backends.backend import RunningCluster

RunRmqkit = Callable[..., tuple[int, str, str]]

HISTORIES = Path(__file__).parents[2] / "histories"
DRILL = HISTORIES / "passed-drill-4.5.1-leader-killed.jsonl"
WIDTH = 40


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (output, status_table):
        monkeypatch.setattr(module, "terminal_width", lambda: WIDTH)


def widest(text: str) -> int:
    return max(map(len, text.splitlines()))


@pytest.mark.usefixtures("terminal")
def test_json_is_never_wrapped(run_rmqkit: RunRmqkit) -> None:
    out = run_rmqkit("report", DRILL, "--json")[1]
    assert widest(out) > WIDTH
    assert json.loads(out)["verdict"]


def test_cells_are_aligned_by_display_width_and_are_never_markup() -> None:
    rows = [("group", "state"), ("订单服务", "[red]a[/b] :smile:"), ("a\nb", "\x1b[2J")]
    assert output.table(rows) == [
        "group     state",
        "订单服务  [red]a[/b] :smile:",
        "a b       \\u001b[2J",
    ]


@pytest.mark.usefixtures("terminal")
@pytest.mark.parametrize("count", [1, 4, 20])
def test_a_wide_table_fits_and_is_complete(count: int) -> None:
    lines = output.table([["name"] * count, ["单" * 30] * count])
    assert max(len(line) + line.count("单") for line in lines) <= WIDTH
    assert "".join(lines).count("单") == 30 * count


@pytest.mark.usefixtures("terminal")
def test_a_table_with_an_empty_column_can_be_wrapped() -> None:
    lines = output.table([("", "text"), ("", "word " * WIDTH)])
    assert " ".join(lines).split() == ["text", *["word"] * WIDTH]
    assert max(map(len, lines)) <= WIDTH


@pytest.mark.usefixtures("terminal")
def test_escaped_control_characters_count_towards_the_width(capsys: pytest.CaptureFixture[str]) -> None:
    output.show(["\x1b" * WIDTH])
    assert widest(capsys.readouterr().out) <= WIDTH


@pytest.mark.usefixtures("terminal")
def test_the_list_of_clusters_is_wrapped(run_rmqkit: RunRmqkit, monkeypatch: pytest.MonkeyPatch) -> None:
    running = RunningCluster("rmqkit-1", "4.9.8", "me@host:" + "/folder" * 9, kept=True, read_build=str)
    monkeypatch.setattr(status, "running_clusters", lambda: [running])
    assert widest(run_rmqkit("status", "--list")[1]) <= WIDTH

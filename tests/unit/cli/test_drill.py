"""Tests of ``rmqkit drill`` with a fake scenario: its exit code, and its output as the documents show it."""

from __future__ import annotations

import json
import re
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rmqkit.checks import judge
from rmqkit.cli import main
from rmqkit.cli.output import EXIT_FAILED, EXIT_INCONCLUSIVE, EXIT_OK, EXIT_USAGE
from rmqkit.cluster.build import BuildInfo
from rmqkit.cluster.peers import from_spec
from rmqkit.faults import Injection, Kill, Schedule, Step
from rmqkit.history import Event, History, Outcome, ReadRecord, ReceiveRecord, SendRecord, load_history
from rmqkit.runs.execution import RunPlan, RunResult
from rmqkit.spec.spec import ClusterSpec

ROOT = Path(__file__).parents[3]
PEER_SET = from_spec(ClusterSpec.local(base_port=20000, name="t"))
BUILD = BuildInfo.parse(
    b'{"version": "4.9.8", "source": "release", "rocketmq_version": "4.9.8", '
    b'"rocketmq_checksum": "sha1:55a2e03936a10f", "dledger_version": "0.3.1.2", '
    b'"dledger_source": "sources-jar", "runtime_jdk": "1.8.0_504"}'
)
Result = tuple[int, str, str]
SECOND = 1_000_000_000
RATE = 40
GROUP = "rmqkit_run_1a2b3c4d_group"


class Drill:
    """A fake scenario: the leader is killed after one second, and the outage lasts six."""

    def __init__(self) -> None:
        self.before_s = 1.0
        self.after_s = 3.0
        self.lost: set[str] = set()
        self.lost_at = ("n0", "n1", "n2")
        self.unread: dict[str, str] = {}
        self.during_run: Callable[[], object] = lambda: None

    def __call__(
        self, _cluster: object, _schedule: Schedule, *, plan: RunPlan, history: History, **_: object
    ) -> RunResult:
        self.during_run()
        history.add_run_prefix("r-")
        zero = history.start_ns
        killed, back = self.before_s, self.before_s + 6.0
        number = 0
        for number in range(int((back + self.after_s) * RATE)):
            at, away = zero + number * SECOND // RATE, killed < number / RATE < back
            outcome = Outcome.UNKNOWN if number % 20 == 0 else Outcome.REFUSED
            send = SendRecord(
                f"r-{number}",
                "T",
                at,
                at + 1000,
                outcome if away else Outcome.ACKNOWLEDGED,
                0,
                number,
                "",
                "",
                "built-in/0",
            )
            history.add_send(send)
            for peer in () if away else PEER_SET.peers:
                if f"r-{number}" not in self.lost or peer.id not in self.lost_at:
                    history.add_read(ReadRecord(peer.id, f"r-{number}", "T", 0, number))
            if not away:
                history.add_receive(ReceiveRecord(f"{GROUP}/0", f"r-{number}", "T", 0, number, at + 2000))
        for step, at_s, target in (
            ("injected", killed + 0.02, "n0"),
            ("leader-lost", back - 2, "n1"),
            ("leader-lost", back - 2, "n2"),
            ("elected", back - 1, "n1"),
            ("registered", back - 0.2, "n1"),
            ("serving", back - 0.1, "n1"),
            ("probe-acked", back, "n1"),
            ("undone", back + 1, "n0"),
            ("caught-up", back + 2, "n0"),
        ):
            known = 0 if step in ("injected", "undone", "caught-up") else 20_000_000
            took = 200_000_000 if step == "injected" else 0
            history.fault_events.append(Event("kill", step, target, zero + int(at_s * SECOND), known, took))
        for peer in PEER_SET.peers:
            history.add_read_end(peer.id, reached_end=peer.id not in self.unread)
        history.add_consumer_end(GROUP, drained=True)
        injection = Injection(Kill(), PEER_SET.peers[:1], "n0", PEER_SET)
        schedule = Schedule((Step(Kill(), failover=True),))
        verdict = judge(history, plan.thresholds(3))
        return RunResult("RaftNode00", schedule, (injection,), verdict, history, self.unread)


@pytest.fixture
def drill(monkeypatch: pytest.MonkeyPatch) -> Drill:
    scenario = Drill()
    cluster: Any = SimpleNamespace(
        peer_set=PEER_SET,
        build_info=lambda: BUILD,
        timing="stock",
        status=lambda: SimpleNamespace(group=lambda name: SimpleNamespace(summary=f"{name}: all agree")),
        nameservers=("127.0.0.1:20000",),
        name="t",
    )

    @contextmanager
    def up(*_: object, **__: object) -> Iterator[Any]:
        yield cluster

    monkeypatch.setattr("rmqkit.runs.execution.run_schedule", scenario)
    monkeypatch.setattr("rmqkit.cli.runs.new_cluster", up)
    monkeypatch.setattr("rmqkit.cli.results.collecting_artifacts", lambda *_, **__: nullcontext())
    return scenario


@pytest.fixture
def run_drill(run_rmqkit: Callable[..., Result]) -> Callable[..., Result]:
    return partial(run_rmqkit, "drill")


def verdict_of(run_drill: Callable[..., Result], *argv: str) -> tuple[int, str]:
    """Return the exit code and the verdict, and check that ``--json`` agrees."""
    code, out, _ = run_drill(*argv, "--acked", "50")
    status = out.partition(": ")[0]
    again, output, _ = run_drill(*argv, "--acked", "50", "--json")
    assert (again, json.loads(output)["verdict"]["status"]) == (code, status)
    return code, status


def test_a_passed_drill_exits_with_0(drill: Drill, run_drill: Callable[..., Result]) -> None:
    assert verdict_of(run_drill) == (EXIT_OK, "PASSED")


@pytest.mark.parametrize("where", [("n0", "n1", "n2"), ("n2",)], ids=["everywhere", "one replica"])
def test_a_lost_message_exits_with_1(drill: Drill, run_drill: Callable[..., Result], where: tuple[str, ...]) -> None:
    drill.lost, drill.lost_at = {"r-7"}, where
    assert verdict_of(run_drill) == (EXIT_FAILED, "FAILED")


def test_a_replica_that_was_not_read_to_its_end_exits_with_3_and_is_named(
    drill: Drill, run_drill: Callable[..., Result]
) -> None:
    drill.unread = {"n2": "it does not answer"}
    assert verdict_of(run_drill) == (EXIT_INCONCLUSIVE, "INCONCLUSIVE")
    assert "n2 was not read to its end: it does not answer" in run_drill("--acked", "50", "-v")[1]


def test_the_result_shows_the_verdict_and_the_fault(drill: Drill, run_drill: Callable[..., Result]) -> None:
    _, out, _ = run_drill("--acked", "50")
    assert out.splitlines() == [
        "PASSED: none of the 161 acknowledged messages was lost",
        "",
        "Fault  Target  Outage  Election  Recovery",
        "kill   n0      6.0 s   5.0 s     1.0 s",
        "",
        "timing: stock (RocketMQ's own: a dead leader is detected after 4 to 6 s)",
    ]


# ---- sample output in the documentation


def shape(text: str) -> list[str]:
    """Return the lines of a drill's output with placeholders for numbers and peers.

    Simultaneous phases may come in either order, and the verdict's notes differ between runs.
    """
    text = re.sub(r"rmqkit_run_[0-9a-f]+", "topic", text)
    lines = [line.strip() for line in text.splitlines() if line.strip() and not line.strip().startswith("·")]
    lines = [re.sub(r"\bn\d\b", "n?", re.sub(r"\b[0-9a-f]*\d[\w.]*\b", "#", line)) for line in lines]
    # The last acknowledgement may come before or after the kill. The first line has no time difference.
    return sorted(re.sub(r"^-?# s +(\(\+ *#\) +)?", "# s ", line) for line in lines)


def test_a_failed_drill_keeps_its_artifacts(drill: Drill, run_drill: Callable[..., Result], runs: Path) -> None:
    """The cluster is gone by then."""
    assert run_drill("--acked", "50")[0] == EXIT_OK
    assert not runs.exists(), "what passed leaves nothing that was not asked for"
    drill.lost = {"r-7"}
    code, _, err = run_drill("--acked", "50")
    (kept,) = runs.iterdir()
    assert code == EXIT_FAILED
    assert f"is kept in {kept}" in err
    assert main(["check", str(kept)]) == EXIT_FAILED


@pytest.mark.parametrize(
    ("somewhere", "lost", "code"),
    [("runs", {"r-7"}, EXIT_FAILED), ("temporary", set(), EXIT_OK), ("nowhere", {"r-7"}, EXIT_FAILED)],
    ids=["runs", "temporary", "nowhere"],
)
def test_results_that_cannot_be_written_are_kept_in_a_temporary_folder(
    drill: Drill,
    run_drill: Callable[..., Result],
    runs: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    somewhere: str,
    lost: set[str],
    code: int,
) -> None:
    wanted, temporary = tmp_path / "wanted", tmp_path / "temporary"
    wanted.mkdir()
    temporary.mkdir()

    def a_file_is_in_the_way() -> None:
        wanted.rmdir()
        for folder in {"runs": [wanted], "temporary": [wanted, runs], "nowhere": [wanted, runs]}[somewhere]:
            folder.touch()
        monkeypatch.setattr(tempfile, "tempdir", str(temporary if somewhere != "nowhere" else wanted))

    drill.lost, drill.during_run = lost, a_file_is_in_the_way
    monkeypatch.setattr("rmqkit.report.page.render_files", lambda *_: {"index.html": b"a page"})
    options = ("--acked", "50", "--report", str(wanted / "report"), "--history", str(wanted / "history.jsonl"))
    ended, out, err = run_drill(*options)
    assert ended == code
    assert out.startswith("PASSED: " if code == EXIT_OK else "FAILED: ")
    assert str(wanted / "report") in err
    if somewhere == "nowhere":
        assert err.count("could not be written anywhere") == 2
        return
    (page,) = re.findall("report: (.*)/index.html", err)
    (history,) = re.findall("history saved to (.*)", err)
    assert Path(page).is_relative_to(runs if somewhere == "runs" else temporary)
    assert main(["check", page]) == code
    assert load_history(Path(history)).send_count == 400


def sample_in(name: str) -> str:
    """Return the sample output of a drill in a document."""
    found = re.search(r"```text\n\$ [^\n]*drill.*?\n…\n(.*?)```", (ROOT / name).read_text("utf-8"), re.DOTALL)
    assert found, name
    return found[1]


@pytest.mark.parametrize(
    ("name", "options"), [("README.md", ()), ("README.zh-CN.md", ()), ("docs/verdict.md", ("--verbose",))]
)
def test_the_documented_output_matches_the_real_one(
    drill: Drill, run_drill: Callable[..., Result], name: str, options: tuple[str, ...]
) -> None:
    code, out, _ = run_drill("--acked", "50", *options)
    assert code == EXIT_OK
    assert shape(sample_in(name)) == shape(out)


@pytest.mark.parametrize("mode", ["single", "master-slave"])
def test_a_drill_without_elections_does_not_start_a_cluster(run_drill: Callable[..., Result], mode: str) -> None:
    code, _, err = run_drill("--mode", mode)
    assert code == EXIT_USAGE
    assert f"there is none in the mode {mode}" in err

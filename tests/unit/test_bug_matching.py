"""Which known bugs a run matches. The scenarios in tests/known_bugs check this on real brokers."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import asdict, replace
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest
from fake_engine import fake_cluster

from rmqkit.artifacts.circumstances import group_losses, read_circumstances
from rmqkit.artifacts.locate import LocationReport, MessageLocation, MessageState
from rmqkit.artifacts.saved_runs import recheck_run
from rmqkit.bugs.catalog import known_bugs
from rmqkit.bugs.matching import BugMatches, Circumstances, Loss, match_bugs
from rmqkit.checks import Finding, Thresholds, Verdict, VerdictStatus
from rmqkit.checks.verdict import ADVICE
from rmqkit.cli.saved_runs import check
from rmqkit.cluster.peers import from_spec
from rmqkit.faults import FAULTS
from rmqkit.history import History, Outcome, SendRecord, load_history, query
from rmqkit.replication import MODES
from rmqkit.report import write_report
from rmqkit.spec.spec import ClusterSpec

HIDDEN, GONE, ON_ONE = Loss("not dispatched", ("n0",)), Loss("data loss"), Loss("lost on some replicas", ("n0",))
OURS = {"brokerRole": "SLAVE", "recheckReputOffsetFromCq": "true", "allAckInSyncStateSet": "true"}
ELECTED = "[ChangeRoleToLeader] from term: 1"
SECOND = 10**9


def history_of(faults: Sequence[str], target: str = "n0") -> History:
    """Return a history whose faults begin after 100 s, 200 s and so on, and last 10 s."""
    history = History()
    for number, kind in enumerate(faults, 1):
        history.add_fault_event(kind, "injected", target, at_ns=100 * number * SECOND)
        history.add_fault_event(kind, "undone", target, at_ns=(100 * number + 10) * SECOND)
    return history


def match(run: str, *losses: Loss, findings: str = "acknowledged-lost", **more: Any) -> BugMatches:
    release, mode, *faults = run.split()
    verdict = Verdict(VerdictStatus.FAILED, tuple(Finding(kind, 1, kind) for kind in findings.split()), (), (), {})
    circumstances = Circumstances(releases=[release], mode=mode, config=OURS, losses=losses)
    return match_bugs(verdict, history_of(faults), replace(circumstances, **more))


@pytest.mark.parametrize(
    ("run", "loss", "more", "expected"),
    [
        ("4.9.8 dledger power-cut", HIDDEN, {}, "queues-not-rebuilt"),
        ("5.2.0 dledger power-cut", HIDDEN, {}, ""),
        ("main dledger power-cut", HIDDEN, {}, ""),
        ("4.9.8 single power-cut", HIDDEN, {}, ""),
        ("4.9.8 dledger kill", HIDDEN, {}, ""),
        ("4.9.8 dledger power-cut", GONE, {"logged": {ELECTED: 1}}, ""),
        ("4.9.8 dledger power-cut", GONE, {"logged": {ELECTED: 2}}, "forgotten-term"),
        ("5.3.2 dledger kill", HIDDEN, {}, ""),
        ("5.3.2 dledger kill", HIDDEN, {"config": {"recheckReputOffsetFromCq": "false"}}, "queue-ends-cut"),
        ("5.3.2 dledger kill", HIDDEN, {"findings": "acknowledged-lost corrupt"}, "damaged-queues"),
        ("5.3.2 dledger kill damage", HIDDEN, {"findings": "corrupt"}, "damaged-bodies"),
        ("5.5.1 controller kill pause", replace(GONE, during=("pause",)), {}, "late-acknowledgement"),
        ("5.5.1 controller kill pause", replace(GONE, during=("kill",)), {}, ""),
        ("5.3.2 controller pause", replace(GONE, during=("pause",)), {}, ""),
        ("5.5.1 controller kill kill", ON_ONE, {}, "truncation-undone"),
        ("5.5.1 controller kill", ON_ONE, {}, ""),
        ("5.5.1 controller kill kill", replace(ON_ONE, peers=("n1",)), {}, ""),
        ("4.9.8 dledger stop", GONE, {"findings": "outage", "config": {"forceRegister": "true"}}, ""),
    ],
)
def test_a_bug_matches_only_if_all_conditions_hold(run: str, loss: Loss, more: dict[str, Any], expected: str) -> None:
    found = match(run, loss, **more)
    assert [each.id for each in found.matches] == expected.split()
    assert bool(found.unexplained) == (not expected)
    assert found.lines()[0].startswith("matches a known bug: " if expected else "no known bug matches;")


def test_what_a_match_does_not_explain_is_named() -> None:
    found = match("4.9.8 dledger power-cut", HIDDEN, GONE, findings="acknowledged-lost divergent phantom")
    assert found.lines()[-1].startswith(
        'no known bug explains the rest: phantom; 1 lost message located as "data loss"'
    )


def test_an_allowed_loss_is_not_blamed_on_a_bug() -> None:
    found = match("4.9.8 dledger power-cut", replace(GONE, allowed="was not flushed"), logged={ELECTED: 2})
    assert found.lines() == ["not a bug: 1 lost message was not flushed"]


@pytest.mark.parametrize(
    ("mode", "setting", "fault", "acked_s", "is_allowed"),
    [
        ("single", "flushDiskType=ASYNC_FLUSH", "power-cut n0", 95, True),
        ("single", "flushDiskType=ASYNC_FLUSH", "power-cut n0", 80, False),
        ("single", "flushDiskType=ASYNC_FLUSH", "power-cut n0", 120, False),
        ("single", "flushDiskType=ASYNC_FLUSH", "kill n0", 99, False),
        ("single", "flushDiskType=SYNC_FLUSH", "power-cut n0", 99, False),
        ("master-slave", "flushDiskType=ASYNC_FLUSH", "power-cut n1", 99, False),
        ("dledger", "flushDiskType=SYNC_FLUSH", "power-cut n0,n1,n2", 99, True),
        ("dledger", "flushDiskType=ASYNC_FLUSH", "power-cut n0,n1,n2", 95, False),
        ("dledger", "flushDiskType=ASYNC_FLUSH", "power-cut n0", 99, False),
        ("dledger", "allAckInSyncStateSet=false", "kill n0", 99, False),
        ("controller", "allAckInSyncStateSet=false", "isolate n0", 108, True),
        ("controller", "allAckInSyncStateSet=false", "isolate n0", 50, False),
        ("controller", "allAckInSyncStateSet=true", "isolate n0", 108, False),
    ],
)
def test_which_losses_are_allowed(mode: str, setting: str, fault: str, acked_s: int, *, is_allowed: bool) -> None:
    peers = from_spec(ClusterSpec.local(base_port=21000, version="5.5.1", mode=mode))
    (kind, target), (key, value), at_ns = fault.split(), setting.split("="), acked_s * SECOND
    history = history_of([kind], target)
    history.add_send(SendRecord("m", "T", at_ns, at_ns, Outcome.ACKNOWLEDGED, 0, 0, str(peers.peers[0].address), ""))
    states = MessageState.DATA_LOSS, MessageState.NOT_DISPATCHED
    report = LocationReport(tuple(MessageLocation("m", state, (), "", None, ()) for state in states))
    assert [bool(loss.allowed) for loss in group_losses(report, history, peers, {key: value})] == [is_allowed, False]


def test_a_line_counts_once_for_each_broker_even_if_several_bugs_look_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, line = fake_cluster(), "[ChangeRoleToLeader] from term: 4"
    monkeypatch.setattr(cluster, "build_info", lambda: None)
    monkeypatch.setattr(cluster.backend, "log_files", lambda _: [("broker.log", BytesIO(line.encode()))], raising=False)
    assert read_circumstances(cluster, History()).logged == {line: 3}


def test_signatures_name_only_things_that_exist() -> None:
    for bug in known_bugs().values():
        assert set(bug.modes) <= set(MODES), bug.id
        assert all(re.fullmatch(r"(\d+\.\d+\.\d+)?\.\.(\d+\.\d+\.\d+)?", text) for text in bug.releases), bug.id
        for each in bug.match:
            assert {*each.findings, *each.explains} <= set(ADVICE), bug.id
            assert {*each.faults, *each.without_faults, *each.lost_during} <= {*FAULTS, "upgrade", "rollback"}, bug.id
            assert set(each.lost) <= set(MessageState), bug.id
            assert not each.log or not re.search(each.log, ""), bug.id
            assert not each.sql or (each.shows and not query(History(), each.sql)[1]), bug.id


@pytest.mark.parametrize("data", [None, [], {"releases": 1}, asdict(Circumstances()) | {"logged": {"a": "b"}}])
def test_invalid_circumstances_are_unknown(data: object) -> None:
    assert Circumstances.parse(data) == Circumstances()


def test_a_saved_run_names_its_bug_everywhere(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = Path(__file__).parents[1] / "histories" / "failed-acknowledged-lost-on-the-old-leader.jsonl"
    assert "the release of RocketMQ is unknown" in recheck_run(file).known_bugs.lines()[0]
    config = {"recheckReputOffsetFromCq": "false"}
    run = Circumstances(releases=["5.3.2"], mode="dledger", config=config, losses=[HIDDEN])
    summary = {"format": 1, "command": "chaos", "circumstances": asdict(run)}
    history = load_history(file)
    history.add_fault_event("kill", "injected", "n0", at_ns=history.fault_events[-1].at_ns)
    page = write_report(tmp_path, history=history, summary=summary, thresholds=Thresholds())
    assert check(tmp_path) == 1
    for text in (capsys.readouterr().out, page.read_text("utf-8"), (tmp_path / "verdict.md").read_text("utf-8")):
        assert re.search(r"matches a known bug: .*9084.*why: .*workaround: .*known-bugs\.md", text, re.S)
    check(tmp_path, as_json=True)
    assert json.loads(capsys.readouterr().out)["known_bugs"]["matches"][0]["id"] == "queue-ends-cut"

"""The options, the verdict and the reports of ``rmqkit run``."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from rmqkit.checks import Finding, Trace, Traffic, Verdict, VerdictStatus
from rmqkit.cli import main
from rmqkit.errors import UsageError
from rmqkit.faults import Busy, Kill, LostCommit, NameServerKill
from rmqkit.faults.registry import FaultChoice
from rmqkit.report.trials import render_markdown, render_page
from rmqkit.services.results import Attempt, Trial, TrialResults
from rmqkit.services.sandbox import SandboxPlan
from rmqkit.services.trials import TrialPlan, read_accepted, shown_command

CLEAN = Verdict(VerdictStatus.PASSED, (), (), (), {})
GOOD = Attempt(folder="busy", clients=CLEAN, hits=3)
BAD = replace(GOOD, exit_code=1, failed_tests={"T.a": "twice"})
MISSED = replace(GOOD, hits=0, clients=replace(CLEAN, doubts=(Finding("fault-without-hit", 1, "nothing"),)))
NO_CLIENT = replace(GOOD, hits=0, clients=replace(CLEAN, doubts=(Finding("no-client", 1, "no client"),)))
REJECTED = replace(CLEAN, doubts=(Finding("connection-rejected", 1, "TLS"),))
VIOLATION = replace(GOOD, clients=replace(CLEAN, violations=(Finding("duplicate-client-id", 1, "same id"),)))


def results_of(*trials: Trial, **fields: Any) -> TrialResults:
    return TrialResults(command="mvn test", trials=[Trial("none", [replace(GOOD, hits=None)]), *trials], **fields)


@pytest.mark.parametrize(
    ("attempts", "fields", "status", "cell"),
    [
        ([GOOD], {}, "PASSED", "passed"),
        ([BAD, BAD], {}, "FAILED", "FAILED  T.a"),
        ([BAD, replace(BAD, failed_tests={"T.b": ""})], {}, "FAILED", "FAILED  T.a, T.b"),
        ([BAD, GOOD], {}, "INCONCLUSIVE", "FLAKY  T.a"),
        ([replace(BAD, exit_code=0)] * 2, {}, "FAILED", "FAILED  T.a"),
        ([replace(GOOD, exit_code=2)] * 2, {}, "FAILED", "FAILED  (exit-code)"),
        ([VIOLATION], {}, "FAILED", "FAILED  (duplicate-client-id)"),
        ([BAD], {"accepted": {"T.a"}}, "PASSED", "accepted  T.a"),
        ([replace(BAD, timed_out=True)] * 2, {"accepted": {"T.a"}}, "FAILED", "FAILED  (time-limit)"),
        ([replace(BAD, exit_code=137)] * 2, {"accepted": {"T.a"}}, "FAILED", "FAILED  (exit-code)"),
        ([replace(BAD, was_aborted=True)], {"accepted": {"T.a"}}, "INCONCLUSIVE", "INCONCLUSIVE  T.a"),
        ([BAD], {"error": "a broker exited"}, "INCONCLUSIVE", "INCONCLUSIVE  T.a"),
        ([replace(BAD, clients=REJECTED)], {}, "INCONCLUSIVE", "INCONCLUSIVE  T.a"),
        ([MISSED], {}, "INCONCLUSIVE", "no hit"),
        ([MISSED], {"is_optional": True}, "PASSED", "no hit"),
        ([NO_CLIENT], {"is_optional": True}, "INCONCLUSIVE", "no hit"),
        ([replace(BAD, hits=0)], {"is_optional": True}, "INCONCLUSIVE", "no hit  T.a"),
        ([replace(GOOD, unread_reports=["cut"])], {}, "INCONCLUSIVE", "INCONCLUSIVE"),
        ([GOOD], {"error": "interrupted"}, "INCONCLUSIVE", "INCONCLUSIVE"),
        ([], {"is_optional": True}, "INCONCLUSIVE", "INCONCLUSIVE"),
    ],
)
def test_the_verdict(attempts: list[Attempt], fields: dict[str, Any], status: str, cell: str) -> None:
    trial = Trial("busy", attempts, **fields)
    assert (results_of(Trial("kill", [GOOD]), trial).status, trial.row[2]) == (status, cell)


def test_faults_that_hit_nothing_are_not_counted_as_passed() -> None:
    missed = Trial("busy", [MISSED], is_optional=True)
    assert results_of(missed, Trial("kill", [GOOD])).reason == "your tests pass under 1 fault"
    assert results_of(missed).status == results_of(left_out={"busy": "no send"}).status == "INCONCLUSIVE"


def test_an_accepted_failure_is_stale_only_if_its_fault_was_tried_to_the_end() -> None:
    trials = Trial("busy", [BAD]), Trial("kill", [MISSED]), Trial("stop", [replace(GOOD, timed_out=True)])
    accepted = {fault: {"T.a", "T.b"} for fault in ("busy", "kill", "stop", "pause")}
    assert results_of(*trials, accepted=accepted).stale == ["busy T.b"]


@pytest.mark.parametrize("line", ["busy", "bussy T.a", "none (exit-code)"])
def test_an_invalid_accepted_failure_is_refused(tmp_path: Path, line: str) -> None:
    path = tmp_path / "accepted"
    path.write_text("# why\n\nbusy:times=5\tT.a  b #1\n")
    assert read_accepted(path, missing_ok=False) == {"busy:times=5": {"T.a b #1"}}
    path.write_text(path.read_text() + line)
    with pytest.raises(UsageError, match="line 4"):
        read_accepted(path, missing_ok=False)


def test_all_has_the_faults_that_fit_and_a_named_fault_is_always_tried() -> None:
    choices = TrialPlan(faults="all, busy:times=5:topic=7,lost-commit").choices()
    faults = {choice.name: choice.for_traffic(Traffic(sends=1)) for choice in choices}
    assert "busy" not in faults
    assert faults["busy:times=5:topic=7"] == Busy(times=5, topic="7")
    assert (faults["kill"], faults["redeliver"], faults["lost-commit"]) == (Kill(), None, LostCommit())


def test_a_cluster_fault_has_a_moment_and_a_duration() -> None:
    choice = FaultChoice.parse("kill:target=follower:nth=2:hold_s=3")
    assert (choice.for_traffic(Traffic()), choice.nth, choice.hold_s) == (Kill("follower"), 2, 3)


def test_the_sandbox_is_as_small_as_its_faults_allow(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("VERSION", "MODE", "PROXY"):
        monkeypatch.delenv(f"RMQKIT_{name}", raising=False)
    modes = [SandboxPlan().settings([fault]).mode for fault in (Busy(), NameServerKill(), Kill())]
    assert modes == ["single", "single", "dledger"]
    assert [SandboxPlan(proxy=proxy).settings().version for proxy in (False, True)] == ["4.9.7", "5.5.1"]
    monkeypatch.setenv("RMQKIT_VERSION", "4.9.8")
    assert (SandboxPlan().complete().version, SandboxPlan().complete().mode) == ("4.9.8", None)


@pytest.mark.parametrize(
    ("option", "expected"),
    [
        ("--faults=redelivr", "did you mean redeliver"),
        ("--faults=", "no fault is named"),
        ("--faults=busy:5", "busy:times=5"),
        ("--faults=busy:times=many", "a valid integer"),
        ("--faults=busy:hold_s=1", "no field"),
        ("--faults=kill:nth=0", "positive"),
        ("--topic=a:b", "no message type"),
        ("--topic=a,b", "not a topic name"),
        ("--namesrv-env=A=b", "not the name of a variable"),
        ("--time-limit=0", "not between"),
        ("--accepted=missing.txt", "--accept creates"),
        ("mvn test", "not a program"),
    ],
)
def test_a_mistake_is_refused_before_a_cluster_starts(
    option: str, expected: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["run", option, "--", "true"]) == 2
    assert expected in capsys.readouterr().err


def test_reports_escape_all_text() -> None:
    evil = "<img src=x>|\x1b"
    attempt = replace(BAD, failed_tests={evil: evil}, timed_out=True, tail=[evil], traces=[Trace(*[evil] * 4, ())])
    results = replace(results_of(Trial(evil, [attempt], repeat=f"a\n{evil}"), build=evil), command=evil)
    page, markdown = render_page(results), render_markdown(results)
    prose = "".join(line for line in markdown.splitlines() if not line.startswith("    "))
    assert "&lt;img" in page
    assert "<img" not in page + prose
    assert "\x1b" not in page + markdown


@pytest.mark.parametrize("words", [["--password=hunter"], ["--db-password", "a hunter"], ["-Ddb.password=hunter"]])
def test_results_do_not_show_a_password_of_the_command(words: list[str]) -> None:
    shown = shown_command(["mvn", *words, "-Dtest=PasswordTest", "test"])
    assert "hunter" not in shown
    assert shown.endswith(" -Dtest=PasswordTest test")

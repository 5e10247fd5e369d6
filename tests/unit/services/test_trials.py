"""The options, the verdict and the reports of ``rmqkit run``."""

from __future__ import annotations

import json
import shlex
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from trial_records import REFUSED, attempt, results_of, trial

from rmqkit.cli import main
from rmqkit.cluster.options import NamespaceFaultOptions, declared_options
from rmqkit.drills.bugs.matching import BugMatch, BugMatches
from rmqkit.drills.checks import Trace, Verdict, VerdictStatus
from rmqkit.errors import UsageError
from rmqkit.faults import Kill, NameServerKill
from rmqkit.history import ClientEvent
from rmqkit.history.history import EventKind
from rmqkit.report.assessment import render_markdown
from rmqkit.report.trials import render_page, result_json
from rmqkit.services.accepted import read_accepted
from rmqkit.services.judgement import assess
from rmqkit.services.message_faults import Busy
from rmqkit.services.results import Attempt, TrialResults
from rmqkit.services.runner import TrialPlan, repeat_command, shown_command
from rmqkit.services.sandbox import SandboxPlan

CLEAN = Verdict(VerdictStatus.PASSED, (), (), (), {})
BAD = Attempt(folder="busy", clients=CLEAN, hits={"busy": 3}, exit_code=1, failed_tests={"T.a": "twice"})


@pytest.mark.parametrize("line", ["busy", "bussy T.a", "none (exit-code)", "busy (time-limit)"])
def test_an_invalid_accepted_failure_is_refused(tmp_path: Path, line: str) -> None:
    path = tmp_path / "accepted"
    path.write_text("# why\n\nbusy:times=5\tT.a  b #1\n")
    assert read_accepted(path, missing_ok=False) == {"busy:times=5": {"T.a b #1"}}
    path.write_text(path.read_text() + line)
    with pytest.raises(UsageError, match="line 4"):
        read_accepted(path, missing_ok=False)


def test_results_survive_json() -> None:
    trace = Trace("id", "orders", "key", "body", (ClientEvent(1, EventKind.SEND),))
    bugs = BugMatches([BugMatch("id", "title", "why", "workaround", "link")], [], [])
    failed = attempt(REFUSED, failed={"T.a": "lost"}, tail=["end"], traces=[trace], known_bugs=bugs)
    results = results_of(trial("busy", failed), left_out={"kill": "why"}, accepted={"busy": {"T.b"}})
    assert TrialResults.from_dict(json.loads(json.dumps(results.as_dict()))) == results
    assert (
        assess(TrialResults.from_dict({**result_json(results, assess(results)), "status": "PASSED"})).status == "FAILED"
    )
    with pytest.raises(UsageError, match=r"trials\.0\.attempts"):
        TrialResults.from_dict({"trials": [{"attempts": [{}]}]})


TEXTS = {
    "faults": "busy:times=5",
    "backend": "process",
    "mode": "dledger",
    "timing": "stock",
    "config": "a=b c",
    "advertise": "127.0.0.2",
}
"""Values for the options that do not take just any text."""


def other_value(plan: type, name: str) -> object:
    """Return a value for an option that is not its default."""
    default = getattr(plan(), name)
    kind = declared_options(plan)[name][0]
    text = TEXTS.get(name, "-text")
    if kind in (bool, bool | None):
        return not default
    if isinstance(default, tuple):
        return text, f"{text}2"
    return text if issubclass(str, kind) else 77


@pytest.mark.parametrize(
    ("kind", "name"), [(kind, name) for kind in (TrialPlan, SandboxPlan) for name in declared_options(kind)]
)
def test_the_command_to_repeat_has_the_same_plan(kind: type, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for variable in ("VERSION", "BACKEND", "MODE", "TIMING", "PROXY"):
        monkeypatch.delenv(f"RMQKIT_{variable}", raising=False)
    values = {name: other_value(kind, name)}
    if name in declared_options(NamespaceFaultOptions):
        values["namespace"] = "staging"
    plan = TrialPlan(**values) if kind is TrialPlan else TrialPlan()
    sandbox_plan = SandboxPlan(**values) if kind is SandboxPlan else SandboxPlan()
    runner = Mock(side_effect=UsageError("parsed"))
    monkeypatch.setattr("rmqkit.cli.run.CommandRunner", runner)

    line = repeat_command(["sh", "-c", "a b"], plan, sandbox_plan, fault=plan.faults or "none")
    main(shlex.split(line)[1:])

    parsed = runner.call_args.kwargs
    assert parsed["argv"] == ["sh", "-c", "a b"]
    assert parsed["sandbox_plan"] == sandbox_plan
    assert parsed["plan"] == replace(plan, accept=False)  # or the repetition would hide the failure


def test_the_sandbox_is_as_small_as_its_faults_allow(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("VERSION", "MODE", "PROXY"):
        monkeypatch.delenv(f"RMQKIT_{name}", raising=False)
    modes = [SandboxPlan().settings(fault).mode for fault in (Busy(), NameServerKill(), Kill())]
    assert modes == ["single", "single", "controller"]
    assert SandboxPlan().settings().version == "5.5.1"
    assert SandboxPlan(version="4.9.8").settings(Kill()).mode == "dledger"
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
        ("--consumer-group=a:DELAY", "a:FIFO"),
        ("--namesrv-port=70000", "65535"),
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
    failed = replace(BAD, failed_tests={evil: evil}, timed_out=True, tail=[evil], traces=[Trace(*[evil] * 4, ())])
    results = replace(results_of(trial("busy", failed, repeat=f"a\n{evil}"), build=evil), command=evil)
    page, markdown = render_page(results), render_markdown(assess(results))
    prose = "".join(line for line in markdown.splitlines() if not line.startswith("    "))
    assert "&lt;img" in page
    assert "<img" not in page + prose
    assert "\x1b" not in page + markdown


@pytest.mark.parametrize("words", [["--password=hunter"], ["--db-password", "a hunter"], ["-Ddb.password=hunter"]])
def test_results_do_not_show_a_password_of_the_command(words: list[str]) -> None:
    shown = shown_command(["mvn", *words, "-Dtest=PasswordTest", "test"])
    assert "hunter" not in shown
    assert shown.endswith(" -Dtest=PasswordTest test")

"""The framework of the known-bug tests, without Docker: an unexpected result fails, and findings are printed."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
from known_bugs_page import PAGE, REPORTS, render

from rmqkit.drills.bugs.catalog import known_bugs
from rmqkit.drills.checks import Thresholds, judge
from rmqkit.history import load_history

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "tests" / "brokers" / "known_bugs"
ENOUGH = Thresholds(min_acked_before=5, min_acked_after=5, min_replicas=3)

SCENARIO = """
import contextlib
import pytest
from known_bug import BugFinding, BugStatus, TriggerMissedError, red_and_green

@pytest.fixture
def new_cluster():
    return contextlib.nullcontext

@red_and_green("1.0.0", "2.0.0")
def test_it(version, check):
    hits = iter({red!r} if version == "1.0.0" else {green!r})
    def seen():
        hit = next(hits)
        if hit is None:
            raise TriggerMissedError("too late")
        return BugStatus.REPRODUCED if hit else BugStatus.NOT_SEEN
    check(lambda cluster: BugFinding("offsets-go-back", seen(), {evidence!r}))
"""
EVIDENCE = ("n0 said so",)


@pytest.fixture
def frame(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    for name in ("conftest.py", "known_bug.py"):
        (pytester.path / name).write_text((FOLDER / name).read_text(encoding="utf-8"), encoding="utf-8")
    return pytester


@pytest.mark.parametrize(
    ("red", "green", "evidence", "outcomes", "expected"),
    [
        ([True], [False], EVIDENCE, {"passed": 2}, "*2.0.0: *: NOT SEEN"),
        ([False, False, True], [False], EVIDENCE, {"passed": 2}, "1.0.0 (attempt 3): *: REPRODUCED"),
        ([False] * 99, [False], EVIDENCE, {"passed": 1, "failed": 1}, "*on 1.0.0, REPRODUCED was expected*NOT SEEN*"),
        ([True], [True, False], EVIDENCE, {"passed": 1, "failed": 1}, "*on 2.0.0, NOT SEEN was expected*REPRODUCED*"),
        ([True], [False], (), {"failed": 2}, "*without evidence*"),
        ([True], [None, False], EVIDENCE, {"passed": 2}, "2.0.0 (attempt 2): *: NOT SEEN"),
        ([True], [None] * 99, EVIDENCE, {"passed": 1, "failed": 1}, "*on 2.0.0, * missed the trigger"),
    ],
    ids=[
        "as known",
        "race missed twice",
        "not reproduced",
        "not fixed",
        "without evidence",
        "trigger missed",
        "no trigger",
    ],
)
def test_an_unexpected_result_fails(
    frame: pytest.Pytester,
    red: list[bool],
    green: list[bool | None],
    evidence: tuple[str, ...],
    outcomes: dict[str, int],
    expected: str,
) -> None:
    frame.makepyfile(SCENARIO.format(red=red, green=green, evidence=evidence))
    result = frame.runpytest("-p", "no:cacheprovider")
    result.assert_outcomes(**outcomes)
    result.stdout.fnmatch_lines([expected])
    if evidence:
        result.stdout.fnmatch_lines(["*known bugs*", "1.0.0: Committed offsets move back *: *", "  n0 said so"])


def found_in(saved: str, *, kind: str, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the known-bug harness's result for a saved history, where a violation of ``kind`` is the bug."""
    monkeypatch.syspath_prepend(str(FOLDER))
    from by_verdict import finding_from

    history = load_history(ROOT / "tests" / "histories" / f"{saved}.jsonl")
    return str(finding_from("offsets-go-back", history, judge(history, ENOUGH), kind, "n0 said so"))


def test_a_violation_of_its_kind_reproduces_a_bug_and_a_passed_run_does_not(monkeypatch: pytest.MonkeyPatch) -> None:
    red = found_in("failed-offset-moved-back-after-the-fault", kind="offset-moved-back", monkeypatch=monkeypatch)
    assert "REPRODUCED\n  n0 said so\n  verdict: FAILED\n  offset-moved-back: a committed offset of" in red
    green = found_in("passed-drill-4.5.1-leader-killed", kind="offset-moved-back", monkeypatch=monkeypatch)
    assert green.endswith("NOT SEEN\n  n0 said so\n  verdict: PASSED")


def test_the_page_and_the_reports_are_up_to_date() -> None:
    page = PAGE.read_text(encoding="utf-8") + REPORTS.read_text(encoding="utf-8")
    assert render(page) == page, "edit rmqkit/drills/bugs/known_bugs.toml, and run scripts/known-bugs"
    for bug in known_bugs().values():
        assert f"scripts/known-bugs: {bug.section} " in page, f"the page has no section {bug.section}"
        assert page.count(f'<a id="{bug.anchor[1:]}">') == 1, f"a failed run links to {bug.anchor}"
        assert render(page.replace(bug.title, "stale")) == page


def test_every_bug_that_we_found_has_a_complete_report() -> None:
    for bug in known_bugs().values():
        if bug.report or bug.test.startswith("test_unreported_"):
            parts = re.findall(r"^\*\*([\w ]+)", bug.report, re.MULTILINE)
            assert parts == ["Versions", "Steps", "Expected", "Actual", "Cause", "Suggested fix"], bug.id


def test_the_command_of_each_report_selects_a_reproduction_and_a_control() -> None:
    files = re.findall(r"^scripts/known-bugs reproduce -k (.+)", REPORTS.read_text(encoding="utf-8"), re.MULTILINE)
    collect = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--all", FOLDER, "-k", " or ".join(files)]
    collected = subprocess.run(collect, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    for bug in known_bugs().values():
        if bug.report:
            cases = re.findall(rf"/{bug.test}::\w+\[.*\b(red|green)\b", collected)
            assert set(cases) == {"red", "green"}, bug.id


def test_every_fix_has_a_scenario_that_runs_with_the_fixes() -> None:
    sources = (ROOT / "images/rocketmq/java/fixes/src/main").rglob("*.java")
    fixes = {path.stem for path in sources if "\n@Fix\n" in path.read_text(encoding="utf-8")}
    fixed = [bug for bug in known_bugs().values() if bug.our_fix]
    of_bugs = {bug.our_fix for bug in fixed}
    assert of_bugs <= fixes
    scenarios = [*ROOT.glob("tests/fixes/test_*.py"), *ROOT.glob("tests/simulator/test_*.py")]
    scenarios.append(ROOT / "tests/cluster/test_permissions.py")  # accounts need Docker
    titles = "".join(path.read_text(encoding="utf-8").split('"""')[1] for path in scenarios)
    assert not [fix for fix in fixes - of_bugs if fix not in titles]
    for bug in fixed:
        assert "WITH_FIXES" in (FOLDER / bug.test).read_text(encoding="utf-8"), bug.id


def test_every_scenario_belongs_to_a_bug_and_expects_both_results() -> None:
    ids = {bug.test: bug.id for bug in known_bugs().values()}
    scenarios = sorted(FOLDER.glob("test_*.py"))
    assert len(scenarios) >= 5
    for path in scenarios:
        text = path.read_text(encoding="utf-8")
        assert f'"{ids.get(path.name)}"' in text, f"{path.name} and its bug in known_bugs.toml must name each other"
        assert "red_and_green(" in text or {"BugStatus.REPRODUCED", "BugStatus.NOT_SEEN"} <= set(
            re.findall(r"BugStatus\.\w+", text)
        )
        assert "pytest.mark.long" in text, f"{path.name} would run by default"

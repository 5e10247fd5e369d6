"""Which tests a command ran. pytest and unittest run here; the others are recorded (tests/vectors/README.md)."""

from __future__ import annotations

import os
import shlex
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path

import pytest
from trial_records import USUAL, attempt, deliver, send, trial

from rmqkit.errors import UsageError
from rmqkit.services.accepted import accept_findings
from rmqkit.services.assessment import Assessment
from rmqkit.services.evidence.collector import Evidence, claim_project, runner_environment
from rmqkit.services.evidence.go_output import GoOutput
from rmqkit.services.evidence.junit import read_report
from rmqkit.services.judgement import assess
from rmqkit.services.results import Attempt, Trial, TrialResults

RECORDED = Path(__file__).resolve().parents[2] / "vectors" / "runners"
PYTEST = shlex.join([sys.executable, "-m", "pytest", "-q", "--color=yes"])
UNITTEST = shlex.join([sys.executable, "-m", "unittest"])
SHOP = """
import os, unittest
class ShopTest(unittest.TestCase):
    def test_old(self):
        self.assertFalse(os.environ.get("OLD"))
    def test_new(self):
        if os.environ.get("SKIP"):
            self.skipTest("no broker")
        if os.environ.get("NEW"):
            with self.subTest(order=1):
                print("a log line")
                try:
                    raise OSError("the cause")
                except OSError as error:
                    raise ValueError("no order") from error
"""
OLD = "ShopTest.test_old"
PLAIN = attempt(USUAL)
HIT = attempt(send() + deliver(fault="redeliver"))


@pytest.fixture(autouse=True)
def in_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    Path("test_shop.py").write_text(SHOP)
    Path("recorded").symlink_to(RECORDED)


def run(command: str | list[str], *, junit: tuple[str, ...] = ()) -> Attempt:
    argv = ["sh", "-c", command] if isinstance(command, str) else command
    folder = Path(tempfile.mkdtemp(dir=".", prefix="an attempt"))
    evidence = Evidence(argv, junit=junit, folder=folder)
    return evidence.add_to(PLAIN, evidence.run(env=os.environ, log=folder / "log", limit_s=120))


def results_of(*under_fault: Attempt, usual: Attempt = PLAIN) -> TrialResults:
    attempts = [replace(each, hits=HIT.hits, activity=HIT.activity) for each in under_fault]
    return TrialResults(trials=[Trial((), [usual]), trial("redeliver", *attempts, accepted={OLD})])


def judge(*under_fault: Attempt, usual: Attempt = PLAIN) -> Assessment:
    return assess(results_of(*under_fault, usual=usual))


# ---- pytest and unittest


@pytest.mark.parametrize(("runner", "names"), [(PYTEST, ("ShopTest.test_new",)), (UNITTEST, ())], ids=["py", "unit"])
def test_a_test_that_skips_under_a_fault_has_not_passed(runner: str, names: tuple[str, ...]) -> None:
    usual = run(runner)
    assert judge(usual, usual=usual).status == "PASSED"
    (finding,) = judge(run(f"SKIP=1 {runner}"), usual=usual).findings
    assert (finding.outcome, finding.evidence) == ("INCONCLUSIVE", names)
    assert finding.title.startswith("1 test passed without a fault, but")


@pytest.mark.parametrize("runner", [f"{PYTEST} -rs", f"{UNITTEST} --buffer"], ids=["pytest", "unittest"])
def test_an_accepted_test_does_not_hide_a_subtest(runner: str) -> None:
    assert judge(run(f"OLD=1 {runner}")).status == "PASSED"
    both = run(f"OLD=1 NEW=1 {runner}")
    assert judge(both).status == "FAILED"
    (name,) = both.failures.keys() - {OLD}
    assert name.startswith("ShopTest.test_new")
    assert both.failures[name] == "ValueError: no order\nCaused by: OSError: the cause"


@pytest.mark.parametrize(
    ("step", "status"),
    [
        ("true", "PASSED"),
        ("false", "INCONCLUSIVE"),
        ("exit 3", "FAILED"),
        ("no-such-program", "FAILED"),
        ("kill -9 $$", "FAILED"),
    ],
)
def test_an_accepted_test_does_not_hide_a_later_step(step: str, status: str) -> None:
    assert judge(run(f"OLD=1 {UNITTEST}; {step}")).status == status


def test_a_shell_with_more_options_also_runs_a_script() -> None:
    assert judge(run(["sh", "-uc", f"OLD=1 {UNITTEST} -v; false"])).status == "INCONCLUSIVE"


@pytest.mark.parametrize("runner", [f"{PYTEST} --continue-on-collection-errors", UNITTEST], ids=["pytest", "unittest"])
def test_a_file_that_cannot_be_loaded_is_never_accepted(runner: str) -> None:
    Path("test_broken.py").write_text("import no_such_module")
    results = results_of(run(f"OLD=1 {runner}"))
    accept_findings(results, Path("accepted"))
    assert "(exit-code)" not in Path("accepted").read_text()
    assert assess(results).status == "FAILED"


def test_each_pytest_of_a_script_counts() -> None:
    wait = "until test -e an*/pytest-1.xml; do sleep 0.01; done"
    made = run(f"{PYTEST} -k new; {wait}; OLD=1 {PYTEST} -k old")
    assert (made.passed_tests, list(made.failures), made.tests_run) == (["ShopTest.test_new"], [OLD], 2)


@pytest.mark.parametrize(
    ("option", "junit", "failure"), [("", (), OLD), ("-rs", (), "(exit-code)"), ("", ("own.xml",), OLD)]
)
def test_pytest_may_write_its_report_elsewhere(option: str, junit: tuple[str, ...], failure: str) -> None:
    made = run(f"OLD=1 {PYTEST} --junitxml=own.xml {option}", junit=junit)
    assert (list(made.failures), made.tests_run) == ([failure], 2)


def test_a_suite_that_stops_at_an_accepted_test_has_not_passed() -> None:
    assert judge(run(f"OLD=1 {PYTEST} -x")).status == "INCONCLUSIVE"


# ---- any runner


def test_a_plain_script_is_judged_by_its_exit_code() -> None:
    usual = run("echo 'ERROR logs.py::place - send failed, retrying'; echo 'ERROR: send (orders)'")
    assert judge(usual, usual=usual).status == "PASSED"
    assert judge(run("exit 1"), usual=usual).status == "FAILED"


def test_a_rerun_by_pytest_hides_no_failure() -> None:
    made = run("cp recorded/pytest-reruns.xml TEST-a.xml")
    assert (list(made.failed_tests), made.passed_tests) == (["test_x.test_a", "test_x.test_b"], ["test_x.test_c"])
    assert made.failed_tests["test_x.test_b"] == "assert 0"


@pytest.mark.parametrize(("content", "failed"), [("", []), ("<failure/>", ["T.a"])])
def test_the_same_test_in_two_suites_is_no_rerun(content: str, failed: list[str]) -> None:
    suite = '<testsuite name="pytest"><testcase classname="T" name="a">{}</testcase></testsuite>'
    Path("merged").write_text(f"<testsuites>{suite.format(content)}{suite.format('')}</testsuites>")
    made = run("cp merged TEST-a.xml")
    assert made.tests_run
    assert list(made.failed_tests) == failed


def test_a_random_name_is_no_missing_test() -> None:
    usual = replace(PLAIN, passed_tests=["T.a", "T.b[4711]"])
    assert judge(replace(PLAIN, passed_tests=["T.a", "T.b[815]"]), usual=usual).status == "PASSED"
    assert judge(replace(PLAIN, passed_tests=["T.b[815]"]), usual=usual).status == "INCONCLUSIVE"


@pytest.mark.parametrize("name", ["T.b[x{}]", "T.b(String) {}", "TestB/{}", "T.order 0123456{} is paid"])
def test_a_new_name_stands_in_only_for_the_same_test(name: str) -> None:
    usual = replace(PLAIN, passed_tests=["T.pay", name.format("a")])
    assert replace(PLAIN, passed_tests=[name.format("b"), name.format("c")]).missing_tests(usual) == ["T.pay"]


def test_a_test_that_did_not_run_again_is_not_flaky() -> None:
    usual = replace(PLAIN, passed_tests=["T.a"])
    failed = replace(PLAIN, failed_tests={"T.a": "twice"})
    assert judge(failed, usual, usual=usual).findings[0].outcome == "FLAKY"
    assert judge(failed, PLAIN, usual=usual).findings[0].outcome == "FAILED"


@pytest.mark.parametrize("other", ["shop", "shop/billing", "."])
def test_a_second_run_in_the_same_project_is_refused(other: str) -> None:
    Path("shop/billing").mkdir(parents=True)
    Path("copy").mkdir()
    second = ["mvn", "-f", other]
    with claim_project(["mvn", "-f", "shop/pom.xml"]), claim_project(["gradle", "-p", "copy"]):
        refused = pytest.raises(UsageError, match="another rmqkit run")
        with refused, claim_project(second):
            pass
    with claim_project(second):
        pass


# ---- Maven and Gradle


def test_the_project_may_follow_an_equals_sign() -> None:
    Path("shop").mkdir()
    Path("copy").mkdir()
    with claim_project(["mvn", "--file=shop/pom.xml"]), claim_project(["gradle", "--project-dir=copy"]):
        pass


@pytest.mark.parametrize(
    ("tool", "names"),
    [("maven", ["places", "refunds(String)[1]", "ships(String)[1]"]), ("gradle", ["places()", "[1] a", "[1] a #2"])],
)
def test_each_failure_in_java_has_its_name_and_causes(tool: str, names: list[str]) -> None:
    Path("TEST-stale.xml").write_text('<testcase name="old"><failure/></testcase>')
    made = run(f"mkdir out; cp recorded/{tool}.xml out/TEST-a.xml; cat recorded/{tool}.txt; exit 1")
    assert made.failures.keys() == {f"BillingTest.{name}" for name in names}
    assert made.failures[f"BillingTest.{names[0]}"] == (
        "java.lang.IllegalStateException: no order\nCaused by: java.io.IOException: CODE: 2 broker busy"
    )
    assert (made.tests_run, len(made.passed_tests), len(made.skipped_tests)) == (4, 1, 1)


@pytest.mark.parametrize(
    ("tool", "written_s", "began_s"),
    [("maven", 1798546712.796, 1798546709.185), ("gradle", 1798546895.122, 1798546891.371)],
)
def test_a_report_tells_when_a_test_ran(tool: str, written_s: float, began_s: float) -> None:
    report = Path("report.xml")
    report.write_bytes((RECORDED / f"{tool}.xml").read_bytes())
    os.utime(report, (written_s, written_s))
    (case,) = [case for case in read_report(report) if "places" in case.name]
    start_s, end_s = (each + time.time() - time.monotonic() - began_s for each in case.between_s)
    assert -3 < start_s < 0.25  # the test before it took 3 s
    assert end_s > 1


@pytest.mark.parametrize(
    ("output", "text"), [("maven", "3 failed tests"), ("gradle", "3 failed tests"), ("maven-crash", "JVM")]
)
def test_an_ignored_failure_without_a_report_has_not_passed(output: str, text: str) -> None:
    (finding,) = judge(run(f"cat recorded/{output}.txt")).findings
    assert text in finding.title


def test_reports_are_found_beside_the_pom(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("mvn").write_text("#!/bin/sh\ncp ../recorded/maven.xml ../TEST-a.xml")
    Path("mvn").chmod(0o755)
    Path("other").mkdir()
    monkeypatch.chdir("other")
    assert len(run(["../mvn", "test", "-f", "../pom.xml"]).failed_tests) == 3
    for unseen in (run(["../mvn", "test"]), run("true", junit=("absent/*.xml",))):
        assert judge(unseen, usual=unseen).findings[0].title == "no test is known to have run"


def test_hidden_reruns_equal_classes_and_cut_reports_count() -> None:
    rerun = "<flakyFailure><stackTrace>twice</stackTrace></flakyFailure>"
    cases = f'<testcase classname="a.T" name="x">{rerun}</testcase><testcase classname="b.T" name="x"/>'
    made = run(f"echo '<testsuite>{cases}</testsuite>' >TEST-a.xml; echo '<testsuite>' >TEST-cut.xml")
    assert (made.failed_tests, made.passed_tests) == ({"a.T.x": "twice"}, ["b.T.x"])
    assert [doubt.kind for doubt in made.doubts] == ["unread-report"]


# ---- Go


def test_the_go_flags_of_the_user_stay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GOFLAGS", "-mod=vendor")
    assert runner_environment()["GOFLAGS"].endswith(" -mod=vendor")


@pytest.mark.parametrize("form", ["verbose", "json", "plain"])
def test_failures_in_go_have_their_messages_but_no_logs(form: str) -> None:
    made = run(f"cat recorded/go-{form}.txt; exit 1")
    same = "TestSame" if form == "plain" else "shop/b.TestSame"
    assert made.failures == {
        "TestEventually": "a_test.go:4: Error: Not equal: expected: 1 actual : 2 Messages: order-17\n"
        "a_test.go:4: Error: Condition never satisfied",
        "TestSend": "a_test.go:5: Error: Received unexpected error: CODE: 2, DESC: broker busy",
        "TestTable/bad_one": "a_test.go:6: got 2 want 1",
        same: "b_test.go:3: twice",
    }
    if form != "plain":
        assert set(made.passed_tests) == {"shop/a.TestSame", "TestTable/good", "TestOther"}
        assert made.skipped_tests == ["TestSkip"]


def test_crashes_and_compile_errors_in_go_are_failures() -> None:
    made = run("cat recorded/go-crashes.txt; exit 1")
    assert made.was_aborted
    assert made.failures == {
        "TestPanic": "panic: duplicate key [recovered, repanicked]",
        "TestFatal": "broker busy",
        "(exit-code)": "the command exited with code 1; shop/e [build failed]",
    }


def test_output_that_go_has_held_back_tells_when_a_test_ran() -> None:
    output = GoOutput()
    for line in (RECORDED / "go-verbose.txt").read_text().splitlines():
        output.read(line, at_s=104)
    times = {case.name: case.between_s for case in output.cases()}
    assert times["TestEventually"] == pytest.approx((101, 103), abs=0.1)
    assert times["TestOther"] is None  # its package has waited for the first one

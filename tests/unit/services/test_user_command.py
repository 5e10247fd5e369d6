"""The user's command as a real process: its signals, its end, and the names of its failed tests."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from rmqkit.resources import start_time
from rmqkit.services.command import GRACE_S, TAIL_LINES, Command, find_reports, read_reports, uncached_environment
from rmqkit.signals import Terminated


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def start(*argv: str, limit_s: float = 60) -> Command:
    return Command(argv, env=os.environ, log=Path("log"), limit_s=limit_s)


def finish(script: str, *, limit_s: float = 60) -> Command:
    with start("sh", "-c", script, limit_s=limit_s) as command:
        command.wait()
    return command


@pytest.mark.parametrize(("end", "code"), [("exit 0", 0), ("exit 7", 7), ("kill -9 $$", 137)])
def test_the_exit_code_and_the_end_of_the_output_are_kept(end: str, code: int) -> None:
    command = finish(f"cat; seq 30000; printf 'last\\377' >&2; {end}")
    assert (command.exit_code, command.timed_out, len(command.tail)) == (code, False, TAIL_LINES)
    assert list(command.tail)[-2:] == ["30000", "last\N{REPLACEMENT CHARACTER}"]


def test_a_hanging_command_is_stopped() -> None:
    assert finish("sleep 600", limit_s=0.2).timed_out


def test_background_jobs_and_daemons_end_with_the_command() -> None:
    command = finish("sleep 60 & echo $!; setsid -w sh -c 'sleep 60 & echo $!'")
    assert [start_time(int(pid)) for pid in command.tail] == ["", ""]


@pytest.mark.parametrize(("error", "number"), [(KeyboardInterrupt, signal.SIGINT), (Terminated, signal.SIGTERM)])
def test_a_signal_reaches_a_grandchild_once_and_lets_it_clean_up(error: type[BaseException], number: int) -> None:
    Path("child.py").write_text(
        "import signal\nsignal.pthread_sigmask(signal.SIG_BLOCK, {2, 15})\nprint('ready')\n"
        "print(int(signal.sigwait({2, 15})), signal.sigtimedwait({2, 15}, 0.3))"
    )
    with suppress(error), start("sh", "-c", '"$0" -u child.py; true', sys.executable) as command:
        assert command.wait(lambda: "ready" in command.tail)
        raise error
    assert list(command.tail) == ["ready", f"{number} None"]


def test_a_second_ctrl_c_ends_a_command_that_ignores_the_first() -> None:
    script = f"trap 'kill -INT {os.getpid()}' INT; echo ready; while :; do sleep 0.05; done"
    with suppress(KeyboardInterrupt), start("sh", "-c", script) as command:
        command.wait(lambda: "ready" in command.tail)
        raise KeyboardInterrupt
    assert command.exit_code == 137
    assert command.duration_s < GRACE_S


def test_failures_of_pytest_are_named() -> None:
    Path("test_a.py").write_text(
        "import pytest\n@pytest.mark.parametrize('x', ['a - b', ''])\ndef test_x(x): assert not x, 'twice'"
    )
    with start(sys.executable, "-m", "pytest", "-q", "--color=yes") as command:
        command.wait()
    assert command.failed_tests == {"test_a.py::test_x[a - b]": "AssertionError: twice"}


def test_the_go_flags_of_the_user_stay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GOFLAGS", "-mod=vendor")
    assert uncached_environment()["GOFLAGS"] == "-count=1 -mod=vendor"


def test_only_changed_reports_are_new(tmp_path: Path) -> None:
    names = ["a/target/surefire-reports/TEST-a.xml", "build/test-results/test/TEST-b.xml", "x.xml", "TEST-stale.xml"]
    for path in map(Path, names):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        os.utime(path, (1, 1))
    old = find_reports(())
    for name in names[:3]:
        Path(name).touch()
    assert {Path(path) for path, _ in find_reports(()) - old} == set(map(Path, names[:2]))
    assert [path for path, _ in find_reports([f"{tmp_path}/**/x.*"])] == [f"{tmp_path}/x.xml"]


def test_reports_name_failures_errors_and_hidden_reruns() -> None:
    tags = ("failure", "error", "flakyFailure", "skipped", "system-out")
    cases = "".join(f'<testcase classname="shop.T" name="{tag}"><{tag}>a\n b</{tag}></testcase>' for tag in tags)
    Path("good.xml").write_text(f"<testsuites><testsuite>{cases}</testsuite></testsuites>")
    Path("cut.xml").write_text("<testsuite>")
    failed, (problem,) = read_reports(["good.xml", "cut.xml"])
    assert failed == {"T.failure": "a b", "T.error": "a b", "T.flakyFailure": "a b"}
    assert problem.startswith("cut.xml cannot be read")


def test_classes_with_the_same_name_keep_their_packages() -> None:
    cases = '<testcase classname="a.T" name="x"><failure/></testcase><testcase classname="b.T" name="x"/>'
    Path("two.xml").write_text(f"<testsuite>{cases}</testsuite>")
    assert list(read_reports(["two.xml"])[0]) == ["a.T.x"]


def test_a_failed_subtest_of_go_is_one_failure() -> None:
    command = finish("echo '--- FAIL: TestA (0.1s)'; echo '    --- FAIL: TestA/b (0.1s)'")
    assert list(command.failed_tests) == ["TestA/b"]


@pytest.mark.parametrize("option", ["-x", "-q"])
def test_a_suite_that_stops_early_is_noticed(option: str) -> None:
    Path("test_two.py").write_text("def test_a(): assert 0\ndef test_b(): assert 0\n")
    command = finish(f"PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 '{sys.executable}' -m pytest {option} test_two.py")
    assert (len(command.failed_tests), command.was_aborted) == ((1, True) if option == "-x" else (2, False))

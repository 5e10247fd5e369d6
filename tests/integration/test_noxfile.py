"""The stages of noxfile.py, run by the real nox and pytest in a checkout with a few tests of its own."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest

from rmqkit.waiting import Pending, wait_until

ROOT = Path(__file__).resolve().parents[2]

CLEANS_UP_SLOWLY = """
import pathlib, time

def test_hangs():
    try:
        pathlib.Path("running").touch()
        time.sleep(120)
    finally:
        time.sleep(0.5)
        pathlib.Path("cleaned up").touch()
"""


def copy_runner(checkout: Path, tests: str) -> None:
    shutil.copy(ROOT / "noxfile.py", checkout)
    shutil.copytree(ROOT / "scripts", checkout / "scripts")
    (checkout / "tests/unit").mkdir(parents=True)
    (checkout / "tests/unit/test_it.py").write_text(tests)


def unit_stage(checkout: Path, tests: str) -> AbstractContextManager[subprocess.Popen[str]]:
    copy_runner(checkout, tests)
    return run_nox(checkout, "unit")


@contextmanager
def run_nox(checkout: Path, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, "-m", "nox", "--", *arguments]
    env = {**os.environ, "PYTEST_ADDOPTS": "--maxprocesses 1"}
    with subprocess.Popen(command, cwd=checkout, env=env, text=True, stdout=subprocess.PIPE, process_group=0) as nox:
        try:
            yield nox
        finally:
            nox.terminate()


@pytest.mark.parametrize(
    ("body", "code", "last_line"),
    [
        ("pass", 0, "2 passed, 0 failed"),
        ("assert False", 1, "1 passed, 1 failed"),
        ("pytest.skip()", 1, "1 passed, 1 failed"),
    ],
)
def test_a_run_passes_only_if_every_test_passed(tmp_path: Path, body: str, code: int, last_line: str) -> None:
    with unit_stage(tmp_path, f"import pytest\ndef test_one(): pass\ndef test_two(): {body}") as nox:
        output, _ = nox.communicate()
    assert (nox.returncode, output.splitlines()[-1]) == (code, last_line)


def test_a_run_without_tests_fails(tmp_path: Path) -> None:
    with unit_stage(tmp_path, "") as nox:
        output, _ = nox.communicate()
    assert (nox.returncode, output.splitlines()[-1]) == (1, "0 passed, 1 failed")


def test_after_ctrl_c_the_tests_clean_up_before_the_run_ends(tmp_path: Path) -> None:
    with unit_stage(tmp_path, CLEANS_UP_SLOWLY) as nox:
        running = tmp_path / "running"
        wait_until(lambda: running.exists() or Pending("no such file"), label="the test to start", timeout_s=120)
        os.killpg(nox.pid, signal.SIGINT)
        nox.wait()
        assert (tmp_path / "cleaned up").exists()
        output, _ = nox.communicate()
    assert (nox.returncode, output.splitlines()[-1]) == (130, "0 passed, 1 failed")


@pytest.mark.parametrize(("options", "last_line"), [([], "1 passed, 0 failed"), (["--all"], "1 passed, 1 failed")])
def test_long_tests_run_only_with_all(tmp_path: Path, options: list[str], last_line: str) -> None:
    copy_runner(tmp_path, "import pytest\ndef test_plain(): pass\n@pytest.mark.long\ndef test_long(): assert False")
    shutil.copy(ROOT / "conftest.py", tmp_path)
    with run_nox(tmp_path, "unit", *options) as nox:
        output, _ = nox.communicate()
    assert output.splitlines()[-1] == last_line


LEAVES_THINGS = """
import os, pathlib, subprocess, tempfile, time

def test_leaks():
    tempfile.mkdtemp(prefix=f"rmqkit-test-{os.getpid()}-ours")
    daemon = "sleep 170 >/dev/null 2>&1 & echo $! > daemon"
    subprocess.run(["sh", "-c", daemon], start_new_session=True)
    pathlib.Path("running").touch()
    while not pathlib.Path("go on").exists():
        time.sleep(0.05)
"""
WATCHED_STAGE = """
from scripts.runner import machine
machine.build = lambda targets, logs: None

@stage(builds=["nothing"])
def watched(run):
    run.pytest("watched", "tests/unit")
"""


def test_a_run_reports_its_own_leftovers_and_not_those_of_another(tmp_path: Path, monkeypatch) -> None:
    copy_runner(tmp_path, LEAVES_THINGS)
    with (tmp_path / "noxfile.py").open("a") as noxfile:
        noxfile.write(WATCHED_STAGE)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    leak = "import os, tempfile; tempfile.mkdtemp(prefix=f'rmqkit-test-{os.getpid()}-foreign')"
    with run_nox(tmp_path, "watched") as nox:
        running = tmp_path / "running"
        wait_until(lambda: running.exists() or Pending("no such file"), label="the test to start", timeout_s=120)
        daemon = int((tmp_path / "daemon").read_text())
        try:
            subprocess.run([sys.executable, "-c", leak], check=True)
            with subprocess.Popen([sys.executable, "-c", "open(0).read()  # foreign"], stdin=subprocess.PIPE):
                (tmp_path / "go on").touch()
                output, _ = nox.communicate()
        finally:
            os.kill(daemon, signal.SIGKILL)
    assert output.splitlines()[-1] == "1 passed, 1 failed"
    assert f"process {daemon} sleep 170" in output
    assert "-ours" in output
    assert "foreign" not in output


TWO_STAGES = """
import os, pathlib
from scripts.runner import processes
from scripts.runner.sessions import stage

processes.LOWEST_PRIORITY = os.nice(0) + 1  # the real one would starve beside the other tests

@stage(needs="nothing", can_wait=True)
def patient(run):
    pathlib.Path("priority").write_text(str(os.nice(0)))
    run.check("first", "true")
    run.check("second", "{}")

@stage(needs="nothing")
def urgent(run):
    run.check("third", "true")
"""


@pytest.mark.parametrize(
    ("program", "code", "last_line"), [("true", 0, "3 passed, 0 failed"), ("false", 1, "2 passed, 1 failed")]
)
def test_a_stage_in_the_background_counts(tmp_path: Path, program: str, code: int, last_line: str) -> None:
    copy_runner(tmp_path, "")
    (tmp_path / "noxfile.py").write_text(TWO_STAGES.format(program))
    with run_nox(tmp_path, "--others") as nox:
        output, _ = nox.communicate()
    assert (nox.returncode, output.splitlines()[-1]) == (code, last_line)
    assert (tmp_path / "priority").read_text() == str(os.nice(0) + 1)


def test_plain_pytest_collects_every_test_file() -> None:
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=170, check=False)
    assert result.returncode == 0, result.stdout[-5000:]

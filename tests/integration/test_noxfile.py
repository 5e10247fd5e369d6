"""The stages of noxfile.py, run by the real nox and pytest in a checkout with a few tests of its own."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from rmqkit.waiting import Pending, wait_until

ROOT = Path(__file__).resolve().parents[2]
TESTS = ROOT / "tests"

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


@contextmanager
def unit_stage(checkout: Path, tests: str) -> Iterator[subprocess.Popen[str]]:
    shutil.copy(ROOT / "noxfile.py", checkout)
    shutil.copytree(ROOT / "scripts", checkout / "scripts")
    (checkout / "tests/unit").mkdir(parents=True)
    (checkout / "tests/unit/test_it.py").write_text(tests)
    command = [sys.executable, "-m", "nox", "--", "unit"]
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


def test_every_folder_of_tests_has_a_stage() -> None:
    table = subprocess.check_output([sys.executable, "-m", "nox", "--", "--list"], cwd=ROOT, text=True)
    stages = {line.split()[0] for line in table.splitlines()}
    assert {path.relative_to(TESTS).parts[0] for path in TESTS.rglob("test_*.py")} == stages - {"lint"}


def test_the_tests_that_seldom_run_can_be_imported() -> None:
    folders = [TESTS / stage for stage in ("brokers", "examples", "kubernetes", "platforms")]
    command = [sys.executable, "-m", "pytest", "--collect-only", "--all", *folders]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 0, result.stdout

"""What the ``conftest.py`` of the unit tests refuses."""

from pathlib import Path

import pytest

SLOW_TESTS = """
import contextlib, socket, subprocess, threading, time

def test_logic(): pass
def test_process(): subprocess.run(["true"])
def test_connection(): socket.create_connection(("127.0.0.1", 1))
def test_timeout(): threading.Event().wait(0.001)
def test_hidden_sleep():
    with contextlib.suppress(BaseException): time.sleep(0.001)
"""


def test_a_unit_test_may_neither_start_a_process_nor_wait(pytester: pytest.Pytester) -> None:
    pytester.makeconftest((Path(__file__).parents[1] / "unit" / "conftest.py").read_text(encoding="utf-8"))
    pytester.makepyfile(SLOW_TESTS)
    pytester.runpytest().assert_outcomes(passed=2, failed=3, errors=4)

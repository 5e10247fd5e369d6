"""Test selection: long tests only run on request, and then replace their short substitutes."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

CONFTEST = Path(__file__).parents[2] / "conftest.py"
TESTS = """
import pytest

def test_always(): pass

@pytest.mark.long
def test_whole(): pass

@pytest.mark.short
def test_in_its_place(): pass
"""


@pytest.mark.parametrize(
    ("options", "ran"), [((), "test_always test_in_its_place"), (("--all",), "test_always test_whole")]
)
def test_a_short_test_replaces_a_long_one_and_they_never_run_together(
    pytester: pytest.Pytester, options: tuple[str, ...], ran: str
) -> None:
    pytester.makeconftest(CONFTEST.read_text(encoding="utf-8"))
    pytester.makepyfile(TESTS)
    result = pytester.runpytest_inprocess("-v", "-p", "no:cacheprovider", *options)
    result.assert_outcomes(passed=2, deselected=1)
    result.stdout.fnmatch_lines([f"*::{name} PASSED*" for name in ran.split()])


def test_a_test_that_hangs_fails_at_its_time_limit(pytester: pytest.Pytester) -> None:
    pytester.makeconftest(CONFTEST.read_text(encoding="utf-8") + "\nDEFAULT_TIME_LIMIT_S = 0.2\n")
    pytester.makepyfile("import threading\ndef test_hangs(): threading.Event().wait()")
    result = pytester.runpytest_subprocess(timeout=120)
    result.stdout.fnmatch_lines(["E *Timeout*", "FAILED*test_hangs*"])


def test_all_tiers_can_be_collected_in_one_run() -> None:
    """pytest imports test files and their helpers by base name, so the names must be unique."""
    names = [path.name for path in Path(__file__).parents[1].rglob("*.py") if path.name != "conftest.py"]
    assert [name for name, times in Counter(names).items() if times > 1] == []

"""The database that is kept after a verdict is closed before Python shuts down."""

import subprocess
import sys

import pytest


@pytest.mark.parametrize("handler", ["", "atexit.register(lambda: judge(History()))"])
def test_python_exits_without_an_error_after_a_verdict(handler: str) -> None:
    script = f"""if True:
        import atexit, sys
        {handler}
        from rmqkit.drills.checks import judge
        from rmqkit.history import History, database
        sys.held = database  # as in pytest, the module outlives the import system
        judge(History())"""
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")

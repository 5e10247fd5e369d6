"""Only ``run`` and ``serve`` need the extra ``api``."""

import subprocess
import sys
from pathlib import Path

import pytest

HIDE_THE_EXTRA = "import sys; sys.modules.update(dict.fromkeys(['anyio', 'fastapi', 'starlette', 'uvicorn']))"


def run_without_the_extra(code: str, folder: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", f"{HIDE_THE_EXTRA}; {code}"]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False, timeout=60)


@pytest.mark.parametrize("arguments", [["run", "--", "true"], ["serve"]], ids=["run", "serve"])
def test_a_command_names_the_extra_before_it_starts_a_cluster(arguments: list[str], tmp_path: Path) -> None:
    done = run_without_the_extra(f"from rmqkit.cli import main; sys.exit(main({arguments}))", tmp_path)
    assert done.returncode == 4
    problem, remedy = done.stderr.splitlines()
    assert "extra api" in problem
    assert "pip install" in remedy
    assert "fastapi" in remedy


def test_the_public_names_the_plugin_and_the_help_work_without_it(tmp_path: Path) -> None:
    imports = "from rmqkit import *; import rmqkit.fixtures.plugin, rmqkit.testcontainers; from rmqkit.cli import main"
    done = run_without_the_extra(f"{imports}; sys.exit(main(['--help']))", tmp_path)
    assert done.returncode == 0, done.stderr

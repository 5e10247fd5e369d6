"""The first drill passes without Docker, even if the default branch is gone or does not compile."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from git_host import BRANCH, WARNING, make_repositories, redirect

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    ("branch", "reason"),
    [("develop", f"no branch, tag or commit '{BRANCH}'"), (BRANCH, "RocketMQ does not build: Broken.java")],
    ids=["no such branch", "does not compile"],
)
def test_a_drill_passes_after_a_fallback(tmp_path: Path, branch: str, reason: str) -> None:
    host = make_repositories(tmp_path / "host", branch=branch)
    own = {"RMQKIT_CACHE": str(tmp_path / "cache"), "RMQKIT_FALLBACK": "true", "RMQKIT_VERSION": ""}
    drill = subprocess.run(
        [sys.executable, "-m", "rmqkit", "drill", "--backend", "process"],
        cwd=tmp_path,
        env=os.environ | redirect(f"file://{host}") | own | {"COLUMNS": "500"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert drill.returncode == 0, drill.stdout
    assert "PASSED" in drill.stdout
    (note,) = (line for line in drill.stdout.splitlines() if "instead of the branch" in line)
    assert WARNING + reason in note

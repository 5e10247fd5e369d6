"""Without Docker, the default branch is kept if it works. If it does not, the first drill still passes."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from git_host import BRANCH, WARNING, make_built_repositories, make_repositories, redirect

from rmqkit.cluster.backends.distribution import Cache, build_distribution, unpack_jars
from rmqkit.cluster.backends.java import find_javas
from rmqkit.cluster.build import BuildRequest


def test_a_branch_whose_broker_starts_is_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The check runs on this machine's JDK. To save a Maven build, the branch contains published jars."""
    cache = Cache(tmp_path / "cache")
    request = BuildRequest(version=BRANCH)
    unpack_jars("4.5.1", tmp_path / "jars", request=request, downloads=cache.downloads)
    host = make_built_repositories(tmp_path / "host", tmp_path / "jars")
    for name, value in redirect(f"file://{host}").items():
        monkeypatch.setenv(name, value)
    (tmp_path / "mvn").write_text("#!/bin/sh\n")
    (tmp_path / "mvn").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    info = build_distribution(request, cache=cache, javas=find_javas()).info
    assert (info.source, info.note) == ("git", "")


@pytest.mark.long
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

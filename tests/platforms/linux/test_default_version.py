"""Without Docker, the default version comes from published jars. A build keeps the branch only if it works."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from git_host import BRANCH, WARNING, make_built_repositories, make_repositories, redirect

from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.choice import build_if_missing, process_backend
from rmqkit.cluster.backends.distribution_build import unpack_jars
from rmqkit.cluster.build import BuildRequest
from rmqkit.settings import Settings


def test_only_an_explicit_build_compiles_the_branch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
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
    settings = Settings(version=BRANCH, cache=cache.root)
    with process_backend(settings) as backend:
        build_if_missing(settings, backend=backend)
        downloaded = backend.build_info(BRANCH)
        assert (downloaded.source, downloaded.rocketmq_version) == ("jars", "4.5.1")
        assert f"to compile it, run `rmqkit build --backend process {BRANCH}`" in downloaded.note

        backend.build(request)
        build_if_missing(settings, backend=backend)
        compiled = backend.build_info(BRANCH)
        assert (compiled.source, compiled.note) == ("git", "")


@pytest.mark.long
@pytest.mark.parametrize(
    ("branch", "reason"),
    [("develop", f"no branch, tag or commit '{BRANCH}'"), (BRANCH, "RocketMQ does not build: Broken.java")],
    ids=["no such branch", "does not compile"],
)
def test_a_drill_passes_after_a_fallback(tmp_path: Path, branch: str, reason: str) -> None:
    host = make_repositories(tmp_path / "host", branch=branch)
    own = {"RMQKIT_CACHE": str(tmp_path / "cache"), "RMQKIT_FALLBACK": "true", "RMQKIT_VERSION": ""}

    def run(command: str) -> str:
        done = subprocess.run(
            [sys.executable, "-m", "rmqkit", command, "--backend", "process"],
            cwd=tmp_path,
            env=os.environ | redirect(f"file://{host}") | own | {"COLUMNS": "500"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout
        return done.stdout

    (note,) = (line for line in run("build").splitlines() if "instead of the branch" in line)
    assert WARNING + reason in note
    assert "PASSED" in run("drill")

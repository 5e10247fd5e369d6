"""`pip install rmqkit && rmqkit drill` works in an empty home with only Python, Maven and a JDK, without root."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
import venv
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from process_parts import AS_USER, USER

from rmqkit.cluster.backends.cache import Cache
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.failover, pytest.mark.long]

ROOT = Path(__file__).resolve().parents[3]
ABSENT = {"docker", "docker-compose", "dockerd", "git", "podman"}
NOT_THE_USERS = ("COVERAGE_", "DOCKER_", "PYTEST_", "PYTHON", "RMQKIT_", "VIRTUAL_ENV", "XDG_")
OF_THE_MACHINE = ("RMQKIT_CA_BUNDLE", "RMQKIT_JAVA", "RMQKIT_MAVEN_SETTINGS")
"""How it reaches Maven's repositories, and the JDK that it is to take."""


class NewUser:
    """A user with an empty home, and rmqkit installed from its wheel."""

    def __init__(self, folder: Path) -> None:
        self.home, self.bin, self.programs = folder / "home", folder / "venv" / "bin", folder / "programs"
        for path in (self.home, self.home / "tmp"):
            path.mkdir()
            os.chown(path, USER, USER)
        self.programs.mkdir()
        for place in os.environ["PATH"].split(os.pathsep):
            for program in Path(place).iterdir() if Path(place).is_dir() else ():
                if program.name not in ABSENT and not (self.programs / program.name).is_symlink():
                    (self.programs / program.name).symlink_to(program)

    def environment(self) -> dict[str, str]:
        """The system-wide environment, plus the user's own folders."""
        kept = {name: text for name, text in os.environ.items() if not name.startswith(NOT_THE_USERS)}
        kept |= {name: os.environ[name] for name in OF_THE_MACHINE if name in os.environ}
        if (settings := Path.home() / ".m2" / "settings.xml").is_file():
            kept.setdefault("RMQKIT_MAVEN_SETTINGS", str(settings))
        return {**kept, "HOME": str(self.home), "TMPDIR": str(self.home / "tmp"), "PATH": str(self.programs)}

    def drill(self) -> tuple[dict[str, Any], str]:
        """Run a drill with default options, assert that it passed, and return its result and output."""
        began = time.monotonic()
        done = subprocess.run(
            [*AS_USER, self.bin / "rmqkit", "drill", "--json", "--timeout", "180"],
            capture_output=True,
            text=True,
            timeout=1200,
            check=False,
            cwd=self.home,
            env=self.environment(),
        )
        assert done.returncode == 0, f"{done.stdout}\n{done.stderr}"
        print(f"{time.monotonic() - began:.0f} s:\n{done.stderr}")
        return json.loads(done.stdout), done.stderr


@pytest.fixture
def newcomer(tmp_path: Path) -> Iterator[NewUser]:
    """Install as root, because pip needs root's settings to reach the package index. Only the user runs rmqkit."""
    build = [sys.executable, "-m", "build", "--wheel", "--no-isolation", "--outdir", str(tmp_path), str(ROOT)]
    subprocess.run(build, check=True, capture_output=True, cwd=tmp_path)
    (wheel,) = tmp_path.glob("*.whl")
    venv.create(tmp_path / "venv", with_pip=True)
    pip = [str(tmp_path / "venv" / "bin" / "python"), "-m", "pip", "install", "--quiet", str(wheel)]
    subprocess.run(pip, check=True, cwd=tmp_path, env={**os.environ, "PYTHONPATH": ""})
    yield NewUser(tmp_path)
    shutil.rmtree(tmp_path)  # half a gigabyte


def processes_of_user() -> list[str]:
    """List the user's running processes, excluding zombies."""
    done = subprocess.run(
        ["ps", "-U", str(USER), "-o", "stat=,pid=,args="], capture_output=True, text=True, check=False
    )
    return [line for line in done.stdout.splitlines() if not line.startswith("Z")]


def test_the_first_drill_builds_and_the_second_starts_immediately(newcomer: NewUser) -> None:
    for built in (True, False):
        found, output = newcomer.drill()
        assert ("is not built yet" in output) is built
        assert "as plain processes" in output
        assert found["verdict"]["status"] == "PASSED"
        assert found["faults"][0]["target"] != found["faults"][0]["successor"]
        assert found["longest_outage_s"] > 1.0, "nothing was interrupted: was the leader really killed?"
    wait_until(
        lambda: not (remaining := processes_of_user()) or Pending(f"{remaining}"),
        label="nothing of it runs",
        timeout_s=30,
    )
    assert list(Cache(newcomer.home / ".cache" / "rmqkit").clusters.iterdir()) == []
    assert list((newcomer.home / "tmp").iterdir()) == []

"""Installs the wheel in a new venv, outside any checkout, and checks that it is complete and runs the example."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import venv
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml
from own_names import own_name

from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.distribution import find_distribution

ROOT = Path(__file__).resolve().parents[2]
EXAMPLE = ROOT / "examples" / "python"
LEFTOVERS = ("build", "dist", "*.egg-info", "rmqkit/data")
WHERE = """
import json, rmqkit, rmqkit.resources as resources
images = resources.images_dir()
found = {"package": rmqkit.__file__, "images": images, "compose": images.parent / "compose"}
print(json.dumps(found, default=str))
"""

pytestmark = pytest.mark.cluster


@dataclass(frozen=True, slots=True)
class WheelInstall:
    """A separate directory in which rmqkit is only available from its wheel."""

    folder: Path
    packed: Mapping[str, tuple[bool, str]]

    @property
    def example(self) -> Path:
        """The copy of the example."""
        return self.folder / "shop"

    @property
    def bin(self) -> Path:
        """The environment's bin directory."""
        return self.folder / "venv" / "bin"

    def run(self, *command: str | Path, path: Path | None = None, **environment: str) -> str:
        """Run a command that must succeed, without access to the checkout, and return its output.

        ``path`` is prepended to PATH.
        """
        return _run([str(part) for part in command], cwd=self.example, path=path, **environment)

    def pytest(self, *arguments: str) -> str:
        """Run the example's tests and return the output."""
        return self.run(self.bin / "python", "-m", "pytest", "-p", "no:cacheprovider", *arguments)

    def places(self) -> dict[str, Path]:
        """Return where the environment's Python finds the package and its folders."""
        answer = self.run(self.bin / "python", "-c", WHERE)
        return {what: Path(path) for what, path in json.loads(answer).items()}


def _run(command: Sequence[str], *, cwd: Path, path: Path | None = None, **more: str) -> str:
    foreign = ("PYTHON", "PYTEST_", "RMQKIT_", "COVERAGE_", "VIRTUAL_ENV")
    environment = {key: value for key, value in os.environ.items() if not key.startswith(foreign)} | more
    if path is not None:
        environment["PATH"] = f"{path}{os.pathsep}{environment['PATH']}"
    done = subprocess.run(
        command,
        cwd=cwd,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=900,
        check=False,
    )
    assert done.returncode == 0, f"{' '.join(command)} ended with exit code {done.returncode}:\n{done.stdout}"
    return done.stdout


def _contents(*folders: Path) -> dict[str, tuple[bool, str]]:
    """Return the executable bit and checksum of each file under ``folders``, except Maven's output."""
    return {
        f"{folder.name}/{file.relative_to(folder)}": (
            bool(file.stat().st_mode & 0o111),
            hashlib.sha256(file.read_bytes()).hexdigest(),
        )
        for folder in folders
        for file in sorted(folder.rglob("*"))
        if file.is_file() and file.suffix != ".pyc"  # pip compiles what it installs
        if "target" not in file.relative_to(folder).parts
    }


def _leftovers() -> set[Path]:
    return {found for pattern in LEFTOVERS for found in ROOT.glob(pattern)}


@pytest.fixture(scope="module")
def outside() -> Iterator[WheelInstall]:
    """The wheel built from this checkout and installed elsewhere, with a copy of the example."""
    with tempfile.TemporaryDirectory(prefix=own_name("outside")) as name:
        here = WheelInstall(folder=Path(name), packed=_contents(ROOT / "images", ROOT / "compose"))
        before = _leftovers()
        build = [sys.executable, "-m", "build", "--wheel", "--no-isolation", "--outdir", str(here.folder), str(ROOT)]
        _run(build, cwd=here.folder)
        assert _leftovers() == before, "building the wheel left something in the checkout"
        wheels = list(here.folder.glob("*.whl"))
        assert len(wheels) == 1, wheels
        venv.create(here.folder / "venv", with_pip=True)
        pip = [str(here.bin / "python"), "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        _run([*pip, str(wheels[0]), "-r", str(EXAMPLE / "requirements.txt")], cwd=here.folder)
        _run([str(here.bin / "rmqkit"), "install-librocketmq"], cwd=here.folder)
        shutil.copytree(EXAMPLE, here.example, ignore=shutil.ignore_patterns("__pycache__", ".*_cache", ".venv"))
        yield here


def test_the_wheel_contains_the_package_and_the_image_sources(outside: WheelInstall) -> None:
    found = outside.places()
    for path in found.values():
        assert path.is_relative_to(outside.folder / "venv"), found
        assert "site-packages" in path.parts, found
    assert _contents(found["images"], found["compose"]) == outside.packed
    assert not list(found["images"].rglob("target")), "the wheel contains Maven's output"
    assert "images/rocketmq/Dockerfile" in outside.packed
    assert any(executable for executable, _ in outside.packed.values())


def test_both_ways_to_build_an_image_use_the_wheels_dockerfile(outside: WheelInstall, tmp_path: Path) -> None:
    found = outside.places()
    context = str(found["images"] / "rocketmq")
    # A docker stub that only prints its arguments. The image seems to exist, so rmqkit goes on to read its build info.
    docker = tmp_path / "docker"
    docker.write_text(f'#!/bin/sh\nprintf "%s\\n" "$@" >{tmp_path}/asked\n')
    docker.chmod(0o755)
    outside.run(outside.bin / "rmqkit", "build", path=tmp_path)
    asked = (tmp_path / "asked").read_text().splitlines()
    assert asked[0] == "build"
    assert asked[-1] == context

    compose_file = found["compose"] / "docker-compose.dledger.yml"
    config = json.loads(outside.run("docker", "compose", "-f", compose_file, "config", "--format", "json"))
    contexts = {service["build"]["context"] for service in config["services"].values() if "build" in service}
    assert contexts == {context}


def test_the_failover_marker_is_registered_and_selects_tests(outside: WheelInstall) -> None:
    def collected(expression: str) -> set[str]:
        lines = outside.pytest("--strict-markers", "--collect-only", "-q", "-m", expression).splitlines()
        return {line.partition("::")[2].partition("[")[0] for line in lines if "::" in line}

    assert collected("failover") == {"test_orders_survive_a_dead_leader"}
    assert "@pytest.mark.failover(timing=None): the test breaks a real RocketMQ cluster" in outside.pytest("--markers")


@pytest.mark.long
def test_the_examples_tests_pass_in_two_workers_on_its_own_version(outside: WheelInstall) -> None:
    output = outside.pytest("-n", "2", "-v")
    assert " 11 passed in " in output
    assert set(re.findall(r"\[(gw\d)\].* PASSED .*4\.9\.7", output)) == {"gw0", "gw1"}


def test_python_alone_is_enough_for_a_drill(outside: WheelInstall, tmp_path: Path) -> None:
    """A user with an empty home, and with Python as the only program in the PATH."""
    wheel = next(outside.folder.glob("*.whl"))
    outside.run(outside.bin / "python", "-m", "pip", "install", "--quiet", f"{wheel}[embedded]")
    programs = tmp_path / "bin"
    programs.mkdir()
    for name in ("python3", "rmqkit"):
        (programs / name).symlink_to(outside.bin / name)
    began = time.monotonic()
    output = outside.run(
        *(outside.bin / "rmqkit", "drill", "--timing", "fast"), HOME=str(tmp_path), PATH=str(programs), DOCKER_HOST=""
    )
    print(f"{time.monotonic() - began:.0f} s:\n{output}")
    assert "using the published jars of release 4.5.1" in output
    assert "PASSED: none of the" in output


# ---- the recipes of docs/ci.md, run as a CI runner would


@pytest.fixture
def repository(outside: WheelInstall) -> WheelInstall:
    """The example as a repository that a CI job has checked out, with the wheel in its requirements."""
    shutil.rmtree(outside.example)
    shutil.copytree(EXAMPLE, outside.example, ignore=shutil.ignore_patterns("__pycache__", ".*_cache", ".venv"))
    wheel = next(outside.folder.glob("*.whl"))
    with (outside.example / "requirements.txt").open("a", encoding="utf-8") as requirements:
        requirements.write(f"{wheel}\n")
    return outside


def recipe(language: str, title: str) -> str:
    """Return the recipe under a heading of docs/ci.md."""
    section = (ROOT / "docs" / "ci.md").read_text(encoding="utf-8").partition(f"## {title}\n")[2]
    return section.partition(f"```{language}\n")[2].partition("```")[0]


def jenkins_stage(name: str) -> str:
    """Return a stage, with the step that docs/ci.md names for rocketmq-client-python in a new environment."""
    stage = recipe("groovy", "Jenkins").partition(f"stage('{name}')")[2].partition("stage(")[0]
    return stage.replace("-r requirements.txt", "-r requirements.txt && .venv/bin/rmqkit install-librocketmq")


@pytest.mark.long
def test_the_quickest_recipe_needs_only_python(repository: WheelInstall, tmp_path: Path) -> None:
    requirements = repository.example / "requirements.txt"
    requirements.write_text(requirements.read_text("utf-8").replace(".whl", ".whl[embedded]"), "utf-8")
    job = yaml.safe_load(recipe("yaml", "The quickest job"))["jobs"]["failover"]
    script = "\n".join(step["run"] for step in job["steps"] if "run" in step)
    environment = {**job["env"], "PATH": str(repository.bin), "RMQKIT_CACHE": str(tmp_path), "JAVA_HOME": ""}
    repository.run("/bin/sh", "-ec", script, **environment)
    assert find_distribution(Cache(tmp_path), "4.9.7").info.source == "jars"
    assert "dead_leader" in (repository.example / "junit.xml").read_text(encoding="utf-8")


@pytest.mark.long
def test_the_recipe_for_github_actions_runs(repository: WheelInstall) -> None:
    job = yaml.safe_load(recipe("yaml", "GitHub Actions"))["jobs"]["failover"]
    summary = repository.example / "step-summary.md"
    environment = {key: str(value) for key, value in job["env"].items() if "${{" not in str(value)}
    for step in job["steps"]:
        if "run" in step:
            bash = ("bash", "-e", "-c", step["run"])
            repository.run(*bash, path=repository.bin, GITHUB_STEP_SUMMARY=str(summary), **environment)
    assert "## RocketMQ tests: 1 passed, 0 failed" in summary.read_text(encoding="utf-8")
    assert "dead_leader" in (repository.example / "junit.xml").read_text(encoding="utf-8")
    assert (repository.example / "rocketmq.tar").stat().st_size > 50 << 20


@pytest.mark.long
def test_the_recipe_for_jenkins_runs(repository: WheelInstall) -> None:
    text = jenkins_stage("Failover tests")
    version = re.findall(r"RMQKIT_VERSION = '(.+)'", text)
    for command in re.findall(r"sh '(.+)'", text):
        repository.run("sh", "-xe", "-c", command, RMQKIT_VERSION=version[0])
    assert 'failures="0"' in (repository.example / "junit.xml").read_text(encoding="utf-8")


def fault_commands(system: str) -> list[str]:
    """Return the commands of a CI system's recipe for ``rmqkit run``."""
    if system == "Jenkins":
        return re.findall(r"sh '(.+)'", jenkins_stage("Faults"))
    jobs = yaml.safe_load(recipe("yaml", system))
    if system == "GitLab CI":
        return jobs["faults"]["script"]
    return [step["run"] for step in jobs["jobs"]["faults"]["steps"] if "run" in step]


@pytest.mark.parametrize(
    "system", ["GitHub Actions", *(pytest.param(name, marks=pytest.mark.long) for name in ("GitLab CI", "Jenkins"))]
)
def test_a_recipe_for_rmqkit_run_runs(repository: WheelInstall, system: str) -> None:
    """The example's order desk takes the place of Maven, which is slow to start."""
    requirements = repository.example / "requirements.txt"
    requirements.write_text(requirements.read_text("utf-8").replace(".whl", ".whl[api,embedded]"), "utf-8")
    place = 'import os, orders; desk = orders.OrderDesk(os.environ["NAMESRV_ADDR"], "orders")'
    place += '; desk.place("order-1"); desk.close()'
    script = "\n".join(fault_commands(system)).replace("mvn -q test", f"python -c '{place}'")
    output = repository.run("sh", "-ec", script, path=repository.bin, FAULTS="busy", GITHUB_STEP_SUMMARY="summary.md")
    assert "PASSED: your tests pass under 1 fault" in output

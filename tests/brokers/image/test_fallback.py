"""If the default branch cannot be built or started, the image has the release, and the build says so in one line."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from git_host import BRANCH, WARNING, make_built_repositories, make_repositories
from image_builds import CONTEXT, BuildResult, base_and_secrets, build, build_info, context_with_host, docker, fetched
from logged import each_message

from rmqkit.cluster.backends import docker as docker_backend
from rmqkit.cluster.build import BuildRequest, image_name
from rmqkit.settings import Settings

pytestmark = pytest.mark.cluster

NO_BRANCH = ("develop", f"no branch, tag or commit '{BRANCH}'")
COMPILE_ERROR = (BRANCH, "RocketMQ does not build: Broken.java")


def prepare(folder: Path, branch: str) -> Path:
    """Return a build context whose default repositories are inside the build. RocketMQ has only this branch."""
    context = context_with_host(folder / "images" / "rocketmq", "file:///checkout")
    make_repositories(context / "checkout", branch=branch)
    return context


def assert_one_warning(built: BuildResult, reason: str) -> None:
    assert built.ok, built.output[-3000:]
    (warning,) = (line for line in built.script_lines() if line.startswith("WARNING"))
    assert warning.startswith(f"WARNING: {WARNING}{reason}")


def test_the_release_is_fetched_if_the_host_has_no_such_branch(test_tag: Callable[[str], str], tmp_path: Path) -> None:
    branch, reason = NO_BRANCH
    assert_one_warning(build(test_tag("fallback"), context=prepare(tmp_path, branch), target="fetch"), reason)
    facts = fetched(test_tag("fallback"))
    assert (facts["requested_source"], facts["source"], facts["rocketmq_ref"]) == ("auto", "release", "4.5.1")
    assert facts["rocketmq_checksum"].partition(":")[0] in ("sha1", "sha512")
    assert facts["note"].startswith(WARNING + reason)


@pytest.mark.long
@pytest.mark.parametrize(
    ("missing_jar", "reason"),
    [
        ("rocketmq-store", "rmqkit's launcher does not compile against it: error: package org.apache.rocketmq.store"),
        ("commons-cli", "its broker does not start: java.lang.NoClassDefFoundError: org/apache/commons/cli"),
    ],
    ids=["launcher does not compile", "broker does not start"],
)
def test_the_release_is_fetched_if_the_branch_builds_but_does_not_work(
    container: Callable[..., str], test_tag: Callable[[str], str], tmp_path: Path, missing_jar: str, reason: str
) -> None:
    """To save a Maven build, the repositories contain the result of the good branch's build, without one jar."""
    context = context_with_host(tmp_path / "context", "file:///checkout")
    with (context / "build/common.sh").open("a", encoding="utf-8") as script:
        script.write("mvn_quiet() { :; }\n")
    distribution = tmp_path / "distribution"
    docker("cp", f"{container(command=('idle',))}:/opt/rocketmq", str(distribution))
    next(distribution.glob(f"lib/{missing_jar}-*.jar")).unlink()
    make_built_repositories(context / "checkout", distribution)
    assert_one_warning(build(test_tag("unusable"), context=context, target="fetch"), reason)
    facts = fetched(test_tag("unusable"))
    assert (facts["source"], facts["rocketmq_ref"]) == ("release", "4.5.1")


def with_compose(folder: Path, image: str, _: pytest.MonkeyPatch) -> BuildResult:
    shutil.copytree(CONTEXT.parents[1] / "compose", folder / "compose", ignore=shutil.ignore_patterns(".env"))
    variables = {"RMQ_IMAGE": image, "RMQ_VERSION": BRANCH}
    for option in base_and_secrets()[1::2]:
        name, value = option.removeprefix("id=").replace(",src=", "=").split("=", 1)
        variables[f"RMQ_{name.upper()}"] = value
    command = ["docker", "compose", "--progress=plain", "-f", "compose/docker-compose.dledger.yml", "build"]
    done = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True, check=False)
    return BuildResult(ok=done.returncode == 0, output=done.stdout + done.stderr)


def with_rmqkit(folder: Path, image: str, monkeypatch: pytest.MonkeyPatch) -> BuildResult:
    monkeypatch.setattr(docker_backend, "images_dir", lambda: folder / "images")
    settings = Settings.read(environ=os.environ)
    names = ("build_image", "runtime_image", "ca_bundle", "maven_settings")
    request = BuildRequest(version=BRANCH, tag=image, **{name: getattr(settings, name) for name in names})
    lines: list[str] = []
    with docker_backend.DockerBackend.connect() as backend, each_message(lines.append):
        backend.build(request)
    return BuildResult(ok=True, output="\n".join(lines))


@pytest.fixture
def version() -> Iterator[str]:
    """A name for the image, so that the machine's image of the default version is not replaced."""
    name = f"test-fallback-{uuid.uuid4().hex[:8]}"
    yield name
    docker("rmi", "-f", image_name(name), check=False)


@pytest.mark.long
@pytest.mark.parametrize("builder", [with_compose, with_rmqkit])
@pytest.mark.parametrize("host", [NO_BRANCH, COMPILE_ERROR], ids=["no such branch", "does not compile"])
def test_a_drill_passes_after_a_fallback(
    host: tuple[str, str],
    builder: Callable[[Path, str, pytest.MonkeyPatch], BuildResult],
    version: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    branch, reason = host
    prepare(tmp_path, branch)
    assert_one_warning(builder(tmp_path, image_name(version), monkeypatch), reason)
    info = build_info(image_name(version))
    assert (info["version"], info["source"], info["rocketmq_version"]) == (BRANCH, "release", "4.5.1")
    assert info["note"].startswith(WARNING + reason)
    # With -version, the JVM exits at once.
    variables = ["--env=RMQ_JAVA_OPTS=-version", "--env=RMQ_LISTEN_ON=127.0.0.1"]
    container = ["docker", "run", "--rm", *variables, image_name(version), "namesrv"]
    log = subprocess.run(container, capture_output=True, text=True, check=True).stderr
    assert log.startswith(f"rmq: note: {WARNING}{reason}")
    command = [sys.executable, "-m", "rmqkit", "drill", "--backend", "docker", "--version", version]
    drill = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert drill.returncode == 0, drill.stdout + drill.stderr
    assert "PASSED" in drill.stdout

"""Image builds: the arguments passed to Docker, and the errors of a failed build."""

from __future__ import annotations

import subprocess
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from git_host import DEFAULT_URLS, redirect

from rmqkit.cluster.backends import docker
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.build import BuildInfo, BuildRequest, build_failure, check_git_ref
from rmqkit.errors import EngineError, ImageError, UsageError

INFO = {
    "version": "store_with_dledger",
    "source": "release",
    "rocketmq_version": "4.5.1",
    "rocketmq_checksum": "sha512:0123456789abcdef0123",
    "dledger_version": "0.1",
    "dledger_source": "sources",
    "runtime_jdk": "1.8.0_504",
}


@pytest.mark.parametrize(
    ("request_", "arguments"),
    [
        pytest.param(BuildRequest(version="4.9.8"), {"VERSION": "4.9.8"}, id="only what the user named is passed on"),
        pytest.param(BuildRequest(version="4.9.8", refresh="7"), {"VERSION": "4.9.8", "REFRESH": "7"}, id="refresh"),
        pytest.param(
            BuildRequest(version="image:apache/rocketmq:5.5.0"),
            {
                "VERSION": "image:apache/rocketmq:5.5.0",
                "SOURCE": "image",
                "IMAGE": "apache/rocketmq:5.5.0",
                "ROCKETMQ_REF": "apache/rocketmq:5.5.0",
                "RUNTIME_IMAGE": "apache/rocketmq:5.5.0",
            },
            id="RocketMQ and Java of an image",
        ),
        pytest.param(
            BuildRequest(
                version="store_with_dledger",
                rocketmq_url="file:///r",
                rocketmq_ref="mine",
                dledger_url="file:///d",
                dledger_ref="v0.1",
                build_image="jdk:8",
                runtime_image="jre:8",
            ),
            {
                "VERSION": "store_with_dledger",
                "ROCKETMQ_URL": "file:///r",
                "ROCKETMQ_REF": "mine",
                "DLEDGER_URL": "file:///d",
                "DLEDGER_REF": "v0.1",
                "BUILD_IMAGE": "jdk:8",
                "RUNTIME_IMAGE": "jre:8",
            },
            id="urls, refs and base images are passed on",
        ),
    ],
)
def test_a_request_becomes_build_arguments(request_: BuildRequest, arguments: dict[str, str]) -> None:
    assert request_.arguments() == arguments


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, ("git", "store_with_dledger", "4.5.1")),
        ({"fallback": False}, ("git", "store_with_dledger", "")),
        ({"source": "git"}, ("git", "store_with_dledger", "")),
        ({"source": "release"}, ("release", "4.5.1", "")),
        ({"rocketmq_ref": "store_with_dledger"}, ("git", "store_with_dledger", "")),
        ({"rocketmq_url": DEFAULT_URLS["rocketmq"]}, ("git", "store_with_dledger", "")),
        ({"dledger_url": "file:///d"}, ("git", "store_with_dledger", "")),
        ({"dledger_ref": "v0.1"}, ("git", "store_with_dledger", "")),
        ({"version": "my_store_with_dledger"}, ("git", "my_store_with_dledger", "")),
        ({"version": "4.9.8"}, ("release", "4.9.8", "")),
        ({"version": "4.9.8", "fallback": False}, ("release", "4.9.8", "")),
        ({"version": "4.9.8", "rocketmq_url": "file:///r"}, ("git", "4.9.8", "")),
        *(({"version": ref}, ("git", ref, "")) for ref in ("4.9", "4.9.x", "4.9.8.1", "1234567")),
    ],
    ids=str,
)
def test_only_the_default_version_falls_back_and_only_if_no_source_is_named(
    options: dict[str, Any], expected: tuple[str, str, str]
) -> None:
    kind, release, _, ref, fallback = BuildRequest(**{"version": "store_with_dledger", **options}).sources()
    assert (kind, ref if kind == "git" else release, fallback) == expected


@pytest.mark.parametrize("version", ["", "a b", "-x", "a;b", "ünï"])
def test_an_invalid_version_is_refused(version: str) -> None:
    with pytest.raises(UsageError, match="is neither a release number nor a git ref") as caught:
        BuildRequest(version=version)
    assert "4.9.8" in caught.value.hint


def test_a_checkout_needs_a_pom(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"is not a checkout of RocketMQ: it has no pom\.xml"):
        BuildRequest(version="mine", checkout=tmp_path)


# ---- build information


@pytest.mark.parametrize(
    "raw",
    [b"", b"{", b"[]", b"null", b'"text"', b'{"version": "x"}', "ü".encode("latin-1")],
    ids=["empty", "cut short", "a list", "null", "a text", "fields missing", "not UTF-8"],
)
def test_an_image_without_readable_build_info_is_an_error(raw: bytes) -> None:
    with pytest.raises(ImageError, match=r"BUILD-INFO\.json of the image is not readable") as caught:
        BuildInfo.parse(raw)
    assert "rmqkit build" in caught.value.hint


# ---- failed builds


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("ERROR: failed to do request: Head https://reg/v2: dial tcp: lookup reg: no such host", "make-base-image"),
        ("pull access denied for x, repository does not exist", "make-base-image"),
        ("#9 1.2 PKIX path building failed: unable to find valid certification path", "RMQKIT_CA_BUNDLE"),
        ("#9 1.2 curl: (60) SSL certificate problem: self signed certificate in chain", "RMQKIT_CA_BUNDLE"),
    ],
)
def test_the_hint_matches_the_build_error(line: str, advice: str, tmp_path: Path) -> None:
    assert advice in build_failure(ImageError, "image i", [line], log=tmp_path / "log").hint


NO_RELEASE = """\
#12 3.201 [rmqkit] ==> downloading the sources of RocketMQ 9.9.9
#12 9.611
#12 9.611 [rmqkit] ERROR: there is no source release org.apache.rocketmq:rocketmq-all:9.9.9
#12 9.611 [rmqkit]   a branch or tag is built with SOURCE=git and ROCKETMQ_REF
#12 ERROR: process "/bin/sh -c sh /rmqkit/build/fetch.sh" did not complete successfully: exit code: 1
------
 > [fetch 5/5] RUN sh /rmqkit/build/fetch.sh:
9.611 [rmqkit] ERROR: there is no source release org.apache.rocketmq:rocketmq-all:9.9.9
9.611 [rmqkit]   a branch or tag is built with SOURCE=git and ROCKETMQ_REF
------
"""
NO_COMPILE = """\
#15 31.0 [INFO] Building rocketmq-store 4.9.8                                    [7/19]
#15 40.1 [ERROR] COMPILATION ERROR :
#15 40.1 [ERROR] /src/rocketmq/store/Broken.java:[1,1] class, interface, or enum expected
#15 40.2 [ERROR]
#15 40.2 [ERROR] Re-run Maven using the -X switch to enable full debug logging.
#15 40.2 [ERROR] [Help 1] http://cwiki.apache.org/confluence/display/MAVEN/MojoFailureException
#15 40.3 [rmqkit] ERROR: RocketMQ does not build
#15 40.3 [rmqkit]   the last lines of Maven's output:
#15 40.3 [rmqkit]   [INFO] Compiling 200 source files
#15 40.3 [INFO] 1 error
"""
ANYTHING = "\n".join(f"line {number}" for number in range(100))


@pytest.mark.parametrize(
    ("output", "shown"),
    [
        (
            NO_RELEASE,
            [
                "ERROR: there is no source release org.apache.rocketmq:rocketmq-all:9.9.9",
                "  a branch or tag is built with SOURCE=git and ROCKETMQ_REF",
            ],
        ),
        (
            NO_COMPILE,
            [
                "[ERROR] COMPILATION ERROR :",
                "[ERROR] /src/rocketmq/store/Broken.java:[1,1] class, interface, or enum expected",
                "ERROR: RocketMQ does not build",
            ],
        ),
        (ANYTHING, [f"line {number}" for number in range(90, 100)]),
    ],
    ids=["the scripts know why", "Maven does", "nobody does"],
)
def test_a_failed_build_shows_the_relevant_lines(output: str, shown: list[str], tmp_path: Path) -> None:
    error = build_failure(ImageError, "image rmqkit/rocketmq:x", output.splitlines(), log=tmp_path / "build.log")
    assert error.what == f"building image rmqkit/rocketmq:x failed; the whole log: {tmp_path / 'build.log'}"
    assert list(error.details) == shown


class NoImages(DockerBackend):
    """An engine without images."""

    def __init__(self, name: str = "Engine") -> None:
        super().__init__(cast("Any", SimpleNamespace(version=lambda: {"Components": [{"Name": name}]})))

    def image_id(self, _image: str) -> None:
        return None


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A typical source tree: a clone that has been built and opened in an IDE."""
    tree = tmp_path / "rocketmq"
    for name in ("pom.xml", "store/src/A.java", "store/target/classes/A.class", ".git/HEAD", ".idea/workspace.xml"):
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        (tree / name).write_text(name, encoding="utf-8")
    return tree


@pytest.fixture
def context_seen(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, str]]:
    """Record the context of `docker build`, mapping each path to its content or link target."""
    seen: list[dict[str, str]] = []

    def record_context(_log: object, command: list[str], *_: object, **__: object) -> int:
        folder = Path(command[-1])
        found = [path for path in folder.rglob("*") if path.is_symlink() or path.is_file()]
        seen.append(
            {
                str(path.relative_to(folder)): f"-> {path.readlink()}" if path.is_symlink() else path.read_text("utf-8")
                for path in found
            }
        )
        return 0

    monkeypatch.setattr(docker.BuildLog, "run", record_context)
    monkeypatch.setattr(NoImages, "build_info", lambda *_, **__: None)
    return seen


def build_of(checkout: Path) -> None:
    engine = NoImages()
    engine.build(BuildRequest(version="mine", checkout=checkout))


def test_build_output_and_ide_files_of_a_checkout_are_not_sent(
    checkout: Path, context_seen: list[dict[str, str]]
) -> None:
    before = sorted(checkout.rglob("*"))
    build_of(checkout)
    (seen,) = context_seen
    theirs = {name.removeprefix("checkout/") for name in seen if name.startswith("checkout/")}
    # The commit that BUILD-INFO.json names is read from .git.
    assert theirs == {"README.txt", "pom.xml", "store/src/A.java", ".git/HEAD"}
    assert "Dockerfile" in seen
    assert sorted(checkout.rglob("*")) == before


def test_symlinks_of_a_checkout_are_not_followed(
    checkout: Path, context_seen: list[dict[str, str]], tmp_path: Path
) -> None:
    """If followed, these links would cause an endless copy, an error, and a copy of files outside the tree."""
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside" / "secret").touch()
    for name, target in {"loop": ".", "gone": "no-such-file", "out": "../outside"}.items():
        (checkout / name).symlink_to(target)
    build_of(checkout)
    links = {name: text for name, text in context_seen[0].items() if text.startswith("-> ")}
    assert links == {"checkout/loop": "-> .", "checkout/gone": "-> no-such-file", "checkout/out": "-> ../outside"}


@pytest.mark.parametrize("file", ["other", "docker"], ids=["absent", "not executable"])
def test_a_build_without_the_docker_command_is_refused(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, file: str
) -> None:
    (tmp_path / file).touch()
    monkeypatch.setenv("PATH", str(tmp_path))
    engine = NoImages()
    with pytest.raises(EngineError, match="there is no `docker` in the PATH"):
        engine.build(BuildRequest(version="4.9.8"))


def test_podman_does_not_build_images() -> None:
    with pytest.raises(EngineError, match="cannot build images with Podman") as caught:
        NoImages("Podman Engine").build(BuildRequest(version="4.9.8"))
    assert "docker save rmqkit/rocketmq:4.9.8 | podman load" in caught.value.hint


def test_a_mistyped_version_is_found_before_anything_is_built(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    repository = tmp_path / "rocketmq"
    identity = ["-c", "user.name=a", "-c", "user.email=a@b.invalid"]
    for command in (
        ["init", "-q", "-b", "develop", str(repository)],
        ["-C", str(repository), *identity, "commit", "-q", "--allow-empty", "-m", "first"],
        ["-C", str(repository), *identity, "tag", "-a", "rocketmq-all-4.9.8", "-m", "4.9.8"],
    ):
        subprocess.run(["git", *command], check=True)

    def check(version: str, host: str = f"file://{tmp_path}", **more: Any) -> None:
        for name, value in redirect(host).items():
            monkeypatch.setenv(name, value)
        check_git_ref(BuildRequest(version=version, **more))

    for right in ("develop", "rocketmq-all-4.9.8", "4.9.8", "store_with_dledger", "0123abcd"):
        check(right)
    with pytest.raises(UsageError, match="develp is neither a release number nor a branch or tag of https:") as caught:
        check("develp")
    assert caught.value.hint == "did you mean develop?"
    with pytest.raises(UsageError, match=r"develop is not a release number, .* cannot read .* connect"):
        check("develop", "http://127.0.0.1:9")
    check("develop", "http://127.0.0.1:9", source="git")

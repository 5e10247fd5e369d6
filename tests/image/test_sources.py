"""An image is built from git, a release or a local checkout, and always reports which."""

from __future__ import annotations

import hashlib
import shutil
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest
from image_builds import CONTEXT, MARKER_DLEDGER, MARKER_ROCKETMQ, BuildResult, Repositories, build, build_info, docker

pytestmark = pytest.mark.cluster

Tag = Callable[[str], str]


@pytest.fixture
def unreachable(tmp_path: Path) -> Path:
    """A build context whose default repositories are unreachable. A URL passed by a test is not a default."""
    context = tmp_path / "context"
    shutil.copytree(CONTEXT, context)
    for path in (context / "Dockerfile", context / "build/git-sources.sh"):
        text = path.read_text()
        for url, name in (("apache/rocketmq", "rocketmq"), ("openmessaging/dledger", "dledger")):
            assert text.count(f"https://github.com/{url}.git") == 1
            text = text.replace(f"https://github.com/{url}.git", f"git://127.0.0.1:9/{name}")
        path.write_text(text)
    return context


def test_both_builds_from_git_are_in_the_image(jar_entries: Path) -> None:
    broker, dledger = next(jar_entries.glob("rocketmq-broker-*.jar")), next(jar_entries.glob("dledger-*.jar"))
    assert MARKER_ROCKETMQ in zipfile.ZipFile(broker).namelist()
    assert MARKER_DLEDGER in zipfile.ZipFile(dledger).namelist()


def test_the_image_records_its_sources(git_image: str, repositories: Repositories, jar_entries: Path) -> None:
    info = build_info(git_image)
    dledger_jar = next(jar_entries.glob("dledger-*.jar")).read_bytes()
    expected = {
        "version": "test-version",
        "requested_source": "auto",
        "source": "git",
        "rocketmq_ref": "store_with_dledger",
        "rocketmq_commit": repositories.rocketmq_commit,
        "rocketmq_version": "4.5.1",
        "dledger_source": "git",
        "dledger_ref": "v0.1",
        "dledger_commit": repositories.dledger_commit,
        "dledger_version": "0.1",
        "dledger_jar": f"sha256:{hashlib.sha256(dledger_jar).hexdigest()}",
    }
    assert expected.items() <= info.items()
    assert info["build_jdk"].startswith("1.8")
    assert info["runtime_jdk"].startswith("1.8")
    assert "note" not in info


def test_a_rebuild_of_the_same_sources_is_cached(git_image: str, repositories: Repositories, test_tag: Tag) -> None:
    again = build(test_tag("git"), network="host", VERSION="test-version", **repositories.arguments())
    assert again.ok, again.output
    assert again.script_lines() == []
    assert again.output.count("\n") > 10


def assert_fails(built: BuildResult, *expected: str) -> None:
    """Assert that the build failed with this text, and did not fall back to a release."""
    assert not built.ok
    text = "\n".join(built.script_lines())
    assert "building the source release" not in text, text
    assert "source release" not in text, text
    for fragment in expected:
        assert fragment in text, text


def test_a_wrong_ref_fails_and_does_not_fall_back(repositories: Repositories, test_tag: Tag) -> None:
    wrong = build(
        test_tag("x"), network="host", target="fetch", **repositories.arguments(), ROCKETMQ_REF="no_such_branch"
    )
    assert_fails(wrong, "no branch, tag or commit 'no_such_branch'", "branches there: master store_with_dledger")


def test_a_wrong_repository_fails_and_does_not_fall_back(repositories: Repositories, test_tag: Tag) -> None:
    urls = repositories.arguments() | {"ROCKETMQ_URL": f"{repositories.url}/no-such"}
    assert_fails(build(test_tag("x"), network="host", target="fetch", **urls), "cannot list", "not exported")


def test_a_failed_build_fails_and_does_not_fall_back(repositories: Repositories, test_tag: Tag) -> None:
    broken = build(test_tag("x"), network="host", target="compile", DLEDGER_REF="broken", **repositories.arguments())
    assert_fails(broken, "DLedger does not build")
    assert "Broken.java" in broken.output


def test_a_dledger_of_another_version_is_never_silently_replaced(repositories: Repositories, test_tag: Tag) -> None:
    other = build(test_tag("x"), network="host", target="fetch", DLEDGER_REF="master", **repositories.arguments())
    assert_fails(other, "needs DLedger 0.1, but master of", "is version 0.2-SNAPSHOT")


def test_auto_downloads_a_numbered_release_without_using_git(test_tag: Tag, unreachable: Path) -> None:
    built = build(test_tag("named"), context=unreachable, target="fetch", ROCKETMQ_REF="4.9.8")
    assert built.ok, built.output[-3000:]
    meta = docker("run", "--rm", "--entrypoint", "cat", test_tag("named"), "/meta/source.env").stdout
    facts = dict(line.split("=", 1) for line in meta.splitlines())
    assert (facts["requested_source"], facts["source"], facts["rocketmq_ref"]) == ("auto", "release", "4.9.8")
    assert "note" not in facts


def test_auto_falls_back_with_a_one_line_notice_if_git_is_unreachable(test_tag: Tag, unreachable: Path) -> None:
    fallen = build(test_tag("fallen"), context=unreachable, target="fetch", RELEASE="4.5.1", REFRESH=test_tag("fallen"))
    assert fallen.ok, fallen.output[-3000:]
    notes = [line for line in fallen.script_lines() if "NOTE" in line]
    assert len(notes) == 1, notes
    assert "git hosting cannot be reached (git://127.0.0.1:9/rocketmq" in notes[0]
    assert "building the source release 4.5.1 instead" in notes[0]
    meta = docker("run", "--rm", "--entrypoint", "cat", test_tag("fallen"), "/meta/source.env").stdout
    facts = dict(line.split("=", 1) for line in meta.splitlines())
    assert (facts["requested_source"], facts["source"], facts["rocketmq_ref"]) == ("auto", "release", "4.5.1")
    assert facts["rocketmq_checksum"].partition(":")[0] in ("sha1", "sha512")
    assert facts["note"] in notes[0]


def test_a_release_without_sources_is_assembled_from_its_published_jars(test_tag: Tag) -> None:
    built = build(test_tag("jars"), target="compile", ROCKETMQ_REF="4.9.7")
    assert built.ok, built.output[-3000:]
    command = "cat /out/build.env; cd /out/rocketmq; ls lib conf"
    listing = docker("run", "--rm", "--entrypoint", "sh", test_tag("jars"), "-c", command).stdout.splitlines()
    assert {"rocketmq_version=4.9.7", "rocketmq-broker-4.9.7.jar", "logback_broker.xml"} <= set(listing)


def test_a_local_checkout_is_built_without_contacting_a_repository(
    repositories: Repositories, git_image: str, test_tag: Tag, tmp_path: Path
) -> None:
    """Both trees are in the build context. They match the git sources, so Docker reuses its cache."""
    shutil.copytree(CONTEXT, tmp_path / "context")
    for name in ("rocketmq", "dledger"):
        docker("cp", f"{repositories.container}:/src/{name}", str(tmp_path / "context/checkout" / name))
    at = tmp_path / "context/checkout/dledger"
    docker("exec", repositories.container, "git", "-C", "/src/dledger", "archive", "-o", "/tmp/v0.1.tar", "v0.1")
    docker("cp", f"{repositories.container}:/tmp/v0.1.tar", str(tmp_path / "v0.1.tar"))
    shutil.rmtree(at)
    shutil.unpack_archive(tmp_path / "v0.1.tar", at)
    nobody = {"ROCKETMQ_URL": "git://127.0.0.1:9/rocketmq", "DLEDGER_URL": "git://127.0.0.1:9/dledger"}
    # The network is part of Docker's cache key, so use the same one as the git build.
    built = build(test_tag("path"), context=tmp_path / "context", network="host", SOURCE="path", **nobody)
    assert built.ok, built.output[-3000:]
    info = build_info(test_tag("path"))
    assert (info["source"], info["dledger_source"], info["dledger_version"]) == ("path", "path", "0.1")
    assert info["rocketmq_commit"] == repositories.rocketmq_commit
    assert info["rocketmq_checksum"].startswith("sha256:")


def test_an_empty_checkout_is_rejected_by_name(test_tag: Tag) -> None:
    built = build(test_tag("x"), target="fetch", SOURCE="path")
    assert_fails(built, "checkout/ of the build context does not contain RocketMQ")


def test_an_unknown_source_kind_is_rejected_by_name(test_tag: Tag) -> None:
    assert_fails(build(test_tag("x"), target="fetch", SOURCE="svn"), "SOURCE=svn is none of: auto, git, release, path")


@pytest.mark.long
def test_the_build_fails_if_maven_substitutes_the_published_dledger(
    repositories: Repositories, git_image: str, test_tag: Tag, tmp_path: Path
) -> None:
    """The built jar is deleted between the two builds, so Maven silently downloads the published one."""
    shutil.copytree(CONTEXT, tmp_path / "context")
    script = tmp_path / "context/build/compile.sh"
    text = script.read_text()
    second = 'say "RocketMQ: mvn'
    assert text.count(second) == 1
    script.write_text(text.replace(second, f'rm -rf "$RMQKIT_M2/io/openmessaging"\n{second}'))
    swapped = build(
        test_tag("x"), context=tmp_path / "context", network="host", target="compile", **repositories.arguments()
    )
    assert_fails(swapped, "the DLedger jar in the distribution is not the one that was built")

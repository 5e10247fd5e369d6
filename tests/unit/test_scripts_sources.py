"""The script that fetches an image's sources, without Docker."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest
from script_machine import ROOT, Machine

from rmqkit.cluster.build import BuildRequest


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


def test_refresh_changes_the_build_input() -> None:
    assert "REFRESH" not in BuildRequest(version="4.9.8").arguments()
    assert BuildRequest(version="4.9.8", refresh="7").arguments()["REFRESH"] == "7"


UNREACHABLE = "http://user:to%40ken@127.0.0.1:1/rocketmq.git"


def fetched(machine: Machine, **arguments: str) -> str:
    """Return the build's output and recorded source if both git hosting and the Maven repository are unreachable."""
    build = machine.temp / "rmqkit/build"
    shutil.copytree(ROOT / "images/rocketmq/build", build)
    git = build / "git-sources.sh"
    git.write_text(re.sub(r"(?m)^(DEFAULT_\w+_URL)=.*", rf"\1={UNREACHABLE}", git.read_text()))
    machine.program(
        machine.stubs / "mvn", "#!/bin/sh\necho '[ERROR] see https://user:to@ken@mirror.invalid/x'\nexit 1\n"
    )
    done = machine.run(
        "sh",
        str(build / "fetch.sh"),
        RMQKIT_TMP=str(machine.temp / "run"),
        RMQKIT_M2=str(machine.temp / "m2"),
        RMQKIT_ROOT=str(machine.temp),
        no_proxy="127.0.0.1",
        **{"ROCKETMQ_URL": UNREACHABLE, "DLEDGER_URL": UNREACHABLE} | arguments,
    )
    assert done.returncode == 1
    return done.stdout + done.stderr + (machine.temp / "meta/source.env").read_text()


@pytest.mark.parametrize("source", ["git", "auto"])
def test_a_token_in_a_repository_url_is_neither_shown_nor_stored(machine: Machine, source: str) -> None:
    output = fetched(machine, SOURCE=source, ROCKETMQ_REF="store_with_dledger")
    assert "http://127.0.0.1:1/rocketmq.git" in output
    # If git was requested explicitly, the build does not fall back to a release.
    assert ("source release" in output) is ("https://mirror.invalid/x" in output) is (source == "auto")
    assert "user" not in output
    assert "ken" not in output


@pytest.mark.parametrize(
    ("ref", "release"),
    [("store_with_dledger", "store_with_dledger"), ("store_with_dledger", "4.5.1"), ("4.9.8", "4.9.8"), ("4.9.8", "")],
)
def test_auto_downloads_numbered_releases_and_uses_git_for_the_default_branch(
    machine: Machine, ref: str, release: str
) -> None:
    output = fetched(machine, SOURCE="auto", ROCKETMQ_REF=ref, RELEASE=release)
    expected = "4.5.1" if ref == "store_with_dledger" else ref
    assert f"official source release of RocketMQ {expected}, by" in output
    assert ("git hosting cannot be reached" in output) is (ref == "store_with_dledger")


@pytest.mark.parametrize("release", ["feature", "4.5.1"])
def test_an_unavailable_branch_is_never_replaced_by_a_release(machine: Machine, release: str) -> None:
    output = fetched(machine, SOURCE="auto", ROCKETMQ_REF="feature", RELEASE=release)
    assert "and no release can replace feature" in output
    assert "source release" not in output


@pytest.mark.parametrize(
    ("ref", "named"),
    [
        ("store_with_dledger", {"ROCKETMQ_URL": "http://127.0.0.1:1/fork"}),
        ("4.9.8", {"DLEDGER_URL": "http://127.0.0.1:1/fork"}),
        ("4.9.8", {"DLEDGER_REF": "v0.1"}),
    ],
    ids=["ROCKETMQ_URL", "DLEDGER_URL", "DLEDGER_REF"],
)
def test_explicit_sources_are_never_replaced_by_a_release(machine: Machine, ref: str, named: dict[str, str]) -> None:
    output = fetched(machine, SOURCE="auto", ROCKETMQ_REF=ref, **named)
    assert f"no release can replace {ref}, because a repository or a ref of DLedger was named" in output
    assert "source release" not in output

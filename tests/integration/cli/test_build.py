"""Tests of the output of ``rmqkit build``."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from process_parts import fake_distribution

from rmqkit.cli import main
from rmqkit.cli.output import EXIT_INTERRUPTED, EXIT_USAGE
from rmqkit.cluster import build
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.choice import build_if_missing
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.cluster.build import BuildInfo, BuildLog
from rmqkit.resources import start_time
from rmqkit.settings import Settings
from rmqkit.waiting import Pending, wait_until

NOTE = "using release 4.5.1 instead of the branch store_with_dledger: there is no git in the PATH"
STEP = "downloading the sources of RocketMQ 4.5.1"
LINES = [
    "#11 [fetch 3/3] RUN /rmqkit/build/fetch.sh",
    f"#11 1.204 [rmqkit] WARNING: {NOTE}",
    f"#11 1.205 [rmqkit] ==> {STEP}",
    "#11 2.001 Downloading something",
    "#14 CACHED",
    '#15 0.1 + echo "[rmqkit] ==> an echoed command"',
]


class AnyEngine(DockerBackend):
    """A reachable engine with a fake build."""

    @classmethod
    def connect(cls) -> AnyEngine:
        return cls(cast("Any", SimpleNamespace(version=dict)))

    def image_id(self, image: str) -> str | None:
        return "sha256:1" if image.endswith(":4.9.8") else None

    def _has_own_files(self, _image: str) -> bool:
        return True

    def close(self) -> None:
        pass


@pytest.fixture
def built(monkeypatch: pytest.MonkeyPatch) -> Callable[[list[str], str], None]:
    def prepare(lines: list[str], note: str) -> None:
        def build(_self: Any, _request: Any, **_: Any) -> BuildInfo:
            with BuildLog() as log:
                for line in lines:
                    log.add(line)
            facts = {"note": note} if note else {}
            return BuildInfo("store_with_dledger", "release", "4.5.1", "0.1", facts)

        monkeypatch.setattr(AnyEngine, "build", build)
        monkeypatch.setattr("rmqkit.cluster.backends.docker.DockerBackend", AnyEngine)

    return prepare


def test_a_fallback_to_a_release_is_reported_once(
    built: Callable[[list[str], str], None], capsys: pytest.CaptureFixture[str]
) -> None:
    built(LINES, NOTE)
    assert main(["build"]) == 0
    out, err = capsys.readouterr()
    assert [line.partition(" s] ")[2] for line in err.splitlines()[1:]] == [STEP]
    assert out.splitlines()[1] == f"note: {NOTE}"


def test_a_missing_image_is_built_unless_turned_off(
    built: Callable[[list[str], str], None], caplog: pytest.LogCaptureFixture
) -> None:
    built(LINES, "")
    engine = AnyEngine.connect()
    build_if_missing(Settings(version="4.9.8"), backend=engine)
    build_if_missing(Settings(version="5.3.2", build="never"), backend=engine)
    assert caplog.messages == []
    build_if_missing(Settings(version="5.3.2"), backend=engine)
    first, second, last = caplog.messages
    assert first.startswith("RocketMQ 5.3.2 is not built yet")
    assert caplog.records[0].levelname == "WARNING", "a program without a handler shows it, too"
    assert second == STEP
    assert "was built in 0 s" in last


def test_an_unknown_release_is_refused_before_the_build(
    built: Callable[[list[str], str], None], capsys: pytest.CaptureFixture[str]
) -> None:
    built(LINES, "")
    for command in (["up", "--version"], ["drill", "--version"], ["build"]):
        assert main([*command, "4.9.9"]) == EXIT_USAGE
        first, second = capsys.readouterr().err.splitlines()
        assert first == "rmqkit: there is no RocketMQ 4.9.9; the release before it is 4.9.8"
        assert "--source release" in second
    assert main(["drill", "--version", "5.3.4"]) == EXIT_USAGE
    assert capsys.readouterr().err.splitlines()[0].endswith("of RocketMQ 5.3.4; use 5.3.3")


# A build that never finishes, and sends SIGTERM to its caller.
TERMINATED = """#!/bin/sh
echo $$ >"$BUILDING"
kill -TERM "$CALLER"
exec sleep 10
"""


def test_a_terminated_build_leaves_nothing_behind(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    checkout, programs, temp, building = (tmp_path / name for name in ("checkout", "bin", "tmp", "building"))
    for folder in (checkout, programs, temp):
        folder.mkdir()
    (checkout / "pom.xml").touch()
    (programs / "docker").write_text(TERMINATED)
    (programs / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
    monkeypatch.setenv("CALLER", str(os.getpid()))
    monkeypatch.setenv("BUILDING", str(building))
    monkeypatch.setattr("tempfile.tempdir", str(temp))
    monkeypatch.setattr("rmqkit.cluster.backends.docker.DockerBackend", AnyEngine)
    unheard: list[int] = []
    before = signal.signal(signal.SIGTERM, lambda number, _frame: unheard.append(number))
    try:
        code = main(["build", "mine", "--backend", "docker", "--checkout", str(checkout)])
    finally:
        signal.signal(signal.SIGTERM, before)
    assert (code, unheard) == (EXIT_INTERRUPTED, [])
    assert "rmqkit: interrupted" in capsys.readouterr().err
    assert list(temp.iterdir()) == []
    pid = int(building.read_text())  # it would sleep for 10 s
    wait_until(lambda: not start_time(pid) or Pending("it runs"), label="the build has ended", timeout_s=5)


# ---- progress -----------------------------------------------------------------------------------------------------

MAVEN = [
    "[rmqkit] ==> compiling RocketMQ",
    "[INFO] Building Apache RocketMQ 4.9.8                                    [1/19]",
    "[INFO] Building jar: target/rocketmq-common-4.9.8.jar",
    "[INFO] Building rocketmq-broker 4.9.8                                   [13/19]",
]


def test_the_current_module_is_logged_regularly(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with BuildLog() as log:
        for line in MAVEN:
            log.add(line)
        monkeypatch.setattr(build, "PROGRESS_INTERVAL_S", 0.0)
        for line in MAVEN[2:]:
            log.add(line)
    assert caplog.messages == ["compiling RocketMQ", "compiling module 13 of 19"]


def test_the_details_of_a_build_are_logged_only_on_request(caplog: pytest.LogCaptureFixture) -> None:
    lines = [
        "[rmqkit] trusting the JDK's authorities and 144 of the given bundle",
        "[rmqkit] ==> downloading the sources of RocketMQ 4.9.8",
        "#15 61.2 [rmqkit] built in 61 s: RocketMQ 4.9.8 with DLedger 0.3.1.2 (central)",
    ]
    for level, expected in (("INFO", ["downloading the sources of RocketMQ 4.9.8"]), ("DEBUG", lines)):
        caplog.clear()
        with caplog.at_level(level, build.__name__), BuildLog() as log:
            for line in lines:
                log.add(line)
        assert caplog.messages == expected


def test_the_process_backend_only_builds_what_is_missing(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    asked: list[str] = []

    def build(request: Any, **_: Any) -> Any:
        asked.append(request.version)
        return fake_distribution(Cache(tmp_path), request.version)

    monkeypatch.setattr("rmqkit.cluster.backends.process.build_distribution", build)
    machine = ProcessBackend(cache=Cache(tmp_path), javas=[])
    for _ in range(2):
        build_if_missing(Settings(version="4.9.8"), backend=machine)
    assert asked == ["4.9.8"]


def test_verbose_shows_every_line_of_the_build(
    built: Callable[[list[str], str], None], capsys: pytest.CaptureFixture[str]
) -> None:
    built(LINES, "")
    assert main(["build", "--verbose"]) == 0
    assert capsys.readouterr().err.splitlines()[1:] == LINES

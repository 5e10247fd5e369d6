"""``rmqkit status`` shows what a cluster was built from, if the kit started it."""

from __future__ import annotations

import io
import json
import sys
import tarfile
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from rmqkit.cli import main
from rmqkit.cli import status as command
from rmqkit.cli.output import EXIT_OK
from rmqkit.cli.status import RunningCluster
from rmqkit.cluster.backends import process
from rmqkit.cluster.build import BUILD_INFO_PATH
from rmqkit.cluster.status import ask
from rmqkit.spec.spec import ClusterSpec

sys.path.append(str(Path(__file__).parents[1] / "cluster"))

from scripted_group import MEMBERS, NAMESRV, ScriptedGroup

INFO = {"version": "4.9.8", "source": "release", "rocketmq_version": "4.9.8", "dledger_version": "0.3.1.2"}
BUILD = "4.9.8: RocketMQ 4.9.8 from release"


@pytest.fixture(autouse=True)
def running_cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """A healthy group, and a `docker` that copies the notes out of one broker."""
    group = ScriptedGroup()
    spec_json = ClusterSpec.pod(base_port=20000, name="t").to_json()
    run = RunningCluster("t", "4.9.8", spec_json, "", True, lambda: command._container_build("the-broker"))
    monkeypatch.setattr(command, "choose_run", lambda _name: run)
    monkeypatch.setattr(command, "from_spec", lambda _spec: MEMBERS)
    monkeypatch.setattr(command, "discover", lambda *_: MEMBERS)
    monkeypatch.setattr(command, "ask", lambda *_: ask(group.pool, MEMBERS, [NAMESRV]))  # type: ignore[arg-type]
    raw = json.dumps(INFO).encode()
    with tarfile.open(tmp_path / "notes.tar", "w") as archive:
        entry = tarfile.TarInfo("BUILD-INFO.json")
        entry.size = len(raw)
        archive.addfile(entry, io.BytesIO(raw))
    asked = f"cp the-broker:{BUILD_INFO_PATH} -"
    (tmp_path / "docker").write_text(f"#!/bin/sh\n[ \"$*\" = '{asked}' ] && exec /bin/cat {tmp_path}/notes.tar\n")
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))


@pytest.mark.parametrize("options", [(), ("--namesrv", NAMESRV)], ids=["started by the kit", "another cluster"])
def test_status_shows_the_build_of_its_own_clusters(
    options: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["status", *options]) == EXIT_OK
    assert (f"\nbuild: {BUILD}" in capsys.readouterr().out) is not bool(options)
    assert main(["status", *options, "--json"]) == EXIT_OK
    build = json.loads(capsys.readouterr().out)["build"]
    assert build == "" if options else build.startswith(BUILD)


def test_the_build_of_a_cluster_that_has_just_ended_is_unknown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    record = MagicMock(distribution=str(tmp_path / "gone"), java_version="8")
    monkeypatch.setattr(process, "process_runs", lambda _cache: [(tmp_path, record)])
    monkeypatch.setattr(process, "supervisor_answers", lambda _folder: True)
    monkeypatch.setenv("RMQKIT_BACKEND", "process")
    (cluster,) = command.running_clusters()
    assert cluster.read_build() == ""

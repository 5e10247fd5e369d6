"""Collecting logs and status samples never ends a run or hides its error."""

from __future__ import annotations

import io
import json
import tarfile
import threading
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from rmqkit.client.transport.connect import NO_SECURITY
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.samples import StatusSamples
from rmqkit.cluster.spec.spec import AclSpec, ClusterSpec
from rmqkit.drills.artifacts import collect as copying
from rmqkit.drills.artifacts.collect import ArtifactCollector, artifact_folder, collecting_artifacts
from rmqkit.errors import EngineError
from rmqkit.faults import Kill, Schedule, Step
from rmqkit.waiting import Pending, wait_until

SPEC = ClusterSpec.local(base_port=20000, name="t")
SCHEDULE = Schedule((Step(Kill()),), seed=7)


def tar_chunks(**files: bytes) -> list[bytes]:
    """Return a tar archive in arbitrary chunks, as an engine sends it."""
    whole = io.BytesIO()
    with tarfile.open(fileobj=whole, mode="w") as archive:
        folder = tarfile.TarInfo("logs/rocketmqlogs")
        folder.type = tarfile.DIRTYPE
        archive.addfile(folder)
        for name, content in files.items():
            member = tarfile.TarInfo(f"logs/rocketmqlogs/{name}")
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    text = whole.getvalue()
    return [text[start : start + 700] for start in range(0, len(text), 700)]


class Cluster:
    """A fake cluster with the logs of two services. It counts the status requests."""

    def __init__(self) -> None:
        self.polled = threading.Semaphore(0)
        self.error: Exception | None = None
        self.peer_set, self.nameservers = self, ("127.0.0.1:1",)
        self.security = NO_SECURITY
        self.spec: ClusterSpec | None = SPEC
        self.services = ("n0", "namesrv0", "net")
        self.archives = {"n0": tar_chunks(**{"broker.log": b"b", "gc-1.log.0.current": b"g", "stats.log": b"s"})}
        self.archives["namesrv0"] = tar_chunks(**{"namesrv.log": b"n", "namesrv_default.log": b""})
        self.backend: Any = DockerBackend(cast("Any", SimpleNamespace(api=self)))
        self.backend.logs = self._console

    def process_id_of(self, service: str) -> str:
        return service

    def _console(self, container: str, *, tail: int) -> list[str]:
        assert tail > 0
        if self.error is not None:
            raise self.error
        return [f"{container} says é"]

    def get_archive(self, container: str, path: str) -> tuple[Iterator[bytes], None]:
        assert path == "/var/lib/rocketmq/logs"
        if self.error is not None:
            raise self.error
        return iter(self.archives[container]), None

    def status(self) -> Any:
        self.polled.release()
        if self.error is not None:
            raise self.error
        return SimpleNamespace(as_dict=lambda: {"healthy": True})


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Any:
    found = Cluster()
    monkeypatch.setattr(
        "rmqkit.cluster.samples.fetch_status", lambda _pool, peer_set, _nameservers, metrics: peer_set.status()
    )
    return found


@pytest.fixture
def collector(tmp_path: Path) -> ArtifactCollector:
    return ArtifactCollector(tmp_path)


def samples(folder: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (folder / "status.jsonl").read_text().splitlines()]


def test_specification_schedule_status_and_logs_are_kept(cluster: Any, collector: ArtifactCollector) -> None:
    with collecting_artifacts(cluster, collector, schedule=SCHEDULE):
        pass
    assert ClusterSpec.from_json((collector.folder / "spec.json").read_text()) == SPEC
    assert Schedule.parse((collector.folder / "schedule.json").read_text()) == SCHEDULE
    assert [sample["healthy"] for sample in samples(collector.folder)] == [True, True], (
        "one at the beginning, one at the end"
    )
    logs = {
        path.relative_to(collector.folder / "logs").as_posix(): path.read_text("utf-8") for path in _files(collector)
    }
    assert logs == {
        "n0/console.log": "n0 says é\n",
        "n0/broker.log": "b",
        "n0/gc-1.log.0.current": "g",
        "namesrv0/console.log": "namesrv0 says é\n",
        "namesrv0/namesrv.log": "n",
    }
    assert collector.problems == []


def _files(collector: ArtifactCollector) -> list[Path]:
    return [path for path in (collector.folder / "logs").rglob("*") if path.is_file()]


def test_logs_are_kept_without_the_secrets_of_accounts(
    cluster: Any, collector: ArtifactCollector, tmp_path: Path
) -> None:
    accounts = tmp_path / "plain_acl.yml"
    accounts.write_text("accounts:\n- {accessKey: operator, secretKey: hunter2hunter2, admin: true}\n")
    cluster.spec = SPEC.replace(acl=AclSpec(file=str(accounts)))
    log = b'x hunter2hunter2\nBroker plain acl conf data is : {"secretKey":"of-last-week"}\n\xff kept\n'
    cluster.archives["n0"] = tar_chunks(**{"broker.log": log})
    with collecting_artifacts(cluster, collector):
        pass
    assert (collector.folder / "logs" / "n0" / "broker.log").read_bytes() == (
        b"x ***\nBroker plain acl conf data is : ***\n\xff kept\n"
    )
    content = b"".join(path.read_bytes() for path in collector.folder.rglob("*") if path.is_file() and path != accounts)
    assert b"hunter2" not in content
    assert b"of-last-week" not in content


def test_status_samples_are_recorded_in_order(cluster: Any, tmp_path: Path) -> None:
    with StatusSamples(cluster, tmp_path / "status.jsonl", interval_s=0.01):
        for _ in range(4):
            assert cluster.polled.acquire(timeout=10)
    found = samples(tmp_path)
    assert len(found) >= 5
    assert [item["at_ns"] for item in found] == sorted(item["at_ns"] for item in found)


def test_samples_are_written_at_once(cluster: Any, tmp_path: Path) -> None:
    def probe() -> bool | Pending:
        path = tmp_path / "status.jsonl"
        return (path.exists() and path.read_text().endswith("\n")) or Pending("not yet")

    with StatusSamples(cluster, tmp_path / "status.jsonl", interval_s=60):
        wait_until(probe, label="the first sample", timeout_s=10, interval_s=0.01)


def test_missing_artifacts_are_reported_and_hide_no_error(cluster: Any, collector: ArtifactCollector) -> None:
    cluster.error = EngineError("the engine is gone")
    with pytest.raises(KeyError, match="the run's own"), collecting_artifacts(cluster, collector):
        raise KeyError("the run's own")
    assert all("EngineError: the engine is gone" in sample["error"] for sample in samples(collector.folder))
    assert [line for line in collector.problems if "n0" in line] == [
        "the console of n0 could not be read: the engine is gone",
        "the log files of n0 could not be read: the engine is gone",
    ]
    assert not (collector.folder / "schedule.json").exists()


def test_an_unwritable_folder_does_not_end_the_run(cluster: Any, tmp_path: Path) -> None:
    collector = ArtifactCollector(tmp_path / "gone")
    with collecting_artifacts(cluster, collector):
        pass
    assert len(collector.problems) >= 2
    assert all("could not be written" in line for line in collector.problems)


def test_a_shortened_log_begins_with_a_whole_line(monkeypatch: pytest.MonkeyPatch) -> None:
    """A partial line may contain part of a secret, which would not be redacted."""
    monkeypatch.setattr(copying, "MAX_BYTES", 8)
    log = b"secret\nwhole\n"
    assert list(copying.read_log_tails([("broker.log", io.BytesIO(log))])) == [("broker.log", b"whole\n")]


def test_only_the_status_of_an_attached_cluster_is_kept(cluster: Any, collector: ArtifactCollector) -> None:
    cluster.backend = cluster.spec = None
    with collecting_artifacts(cluster, collector):
        pass
    assert [path.name for path in collector.folder.iterdir()] == ["status.jsonl"]
    assert collector.problems == []


def test_the_temporary_folder_is_removed() -> None:
    with artifact_folder() as collector:
        (collector.folder / "x").write_text("x")
    assert not collector.folder.exists()


# ---- in memory

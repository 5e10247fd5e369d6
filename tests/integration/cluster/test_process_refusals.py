"""Bad input and missing prerequisites give a clear error and leave nothing behind."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.cluster.ports import reserve_block
from rmqkit.cluster.spec.security import AclSpec
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.errors import (
    EngineError,
    MachineError,
    NotFoundError,
    NotSupportedError,
    PortInUseError,
    UsageError,
)


def refused(machine: ProcessBackend, spec: ClusterSpec, error: type[Exception], expected: str) -> str:
    with pytest.raises(error, match=expected) as raised, machine.launch(spec, cluster_name="r"):
        pass
    assert not machine.cache.clusters.is_dir() or not list(machine.cache.clusters.iterdir()), (
        "something was left behind"
    )
    return str(raised.value)


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0"])
def test_a_port_in_use_is_reported(machine: ProcessBackend, spec: ClusterSpec, host: str) -> None:
    with socket.socket() as other:
        other.bind((host, spec.ports()[1]))
        other.listen()
        refused(machine, spec, PortInUseError, f"port {spec.ports()[1]} on 127.0.0.1 already taken")


def test_options_that_need_containers_are_refused(machine: ProcessBackend, spec: ClusterSpec) -> None:
    refused(
        machine,
        spec.replace(store="limited:256m"),
        NotSupportedError,
        "cannot have disks of their own here: its owner is not root",
    )
    refused(machine, spec.replace(own_clocks=True), NotSupportedError, "libfaketime")
    refused(machine, spec.replace(acl=AclSpec(file="/etc/plain_acl.yml")), NotSupportedError, "acl with processes")
    refused(machine, spec.replace(image="mine:1"), NotSupportedError, "image='mine:1'")
    refused(machine, ClusterSpec.stock(), UsageError, "processes run a local cluster")


def test_a_store_directory_of_the_user_is_kept_and_never_shared(
    machine: ProcessBackend, spec: ClusterSpec, tmp_path: Path
) -> None:
    own_folder = tmp_path / "my stores"
    own = spec.replace(store=str(own_folder))
    with machine.launch(own, cluster_name="r") as up:
        assert machine.data_of(up["n0"]) == own_folder / "n0"
        with reserve_block(40) as block:
            before = (own_folder / "n0" / "conf" / "broker.conf").read_text()
            moved = own.shifted(block.base - min(spec.ports()) // 10 * 10)
            with (
                pytest.raises(EngineError, match=r"my stores/.* is locked by another cluster"),
                machine.launch(moved, cluster_name="s"),
            ):
                pass
        assert machine.state("r/n0").running
        assert (own_folder / "n0" / "conf" / "broker.conf").read_text() == before, "it is the first run's still"
    assert (own_folder / "n0" / "conf" / "broker.conf").is_file()


def test_an_existing_folder_is_never_given_to_a_broker(
    machine: ProcessBackend, spec: ClusterSpec, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rmqkit.cluster.backends.process.users_unsupported_reason", lambda: "")
    monkeypatch.setattr("rmqkit.cluster.backends.process.network_unsupported_reason", lambda _advertise: "")
    existing = tmp_path / "stores" / "namesrv0"
    existing.mkdir(parents=True)
    refused(machine, spec.replace(store=str(existing.parent)), UsageError, "namesrv0 exists and belongs to user")
    assert (existing.stat().st_uid, list(existing.iterdir())) == (tmp_path.stat().st_uid, [])


def test_a_java_that_cannot_be_started_leaves_nothing(machine: ProcessBackend, spec: ClusterSpec) -> None:
    machine.javas[0].executable.unlink()
    refused(machine, spec, EngineError, "No such file or directory")


def test_a_full_disk_is_reported(machine: ProcessBackend, spec: ClusterSpec, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> None:
        raise OSError(28, "No space left on device", "run.json.new")

    monkeypatch.setattr("rmqkit.cluster.backends.process.ClusterRecord.write", full)
    text = refused(machine, spec, MachineError, r"could not write to run\.json\.new: No space left on device")
    assert "free some space" in text


def test_an_unknown_run_lists_the_existing_ones(machine: ProcessBackend, spec: ClusterSpec) -> None:
    with machine.launch(spec, cluster_name="here"), pytest.raises(NotFoundError) as raised:
        machine.find("elsewhere")
    assert "existing clusters: here" in str(raised.value)

"""The process backend with a fake Java: each process's arguments and lifecycle, and other cluster operations."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from process_parts import NOT_ROOT, cluster_of, fake_distribution, fake_java

from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.process import SIDECARS_FOLDER, ProcessBackend, cluster_records, supervisor_answers
from rmqkit.cluster.backends.supervisor import Supervisor
from rmqkit.cluster.sidecar import copy_store, run_beside
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.drills.artifacts.collect import copy_logs
from rmqkit.errors import EngineError, MachineError, NotSupportedError
from rmqkit.faults.network import NetworkFault
from rmqkit.faults.registry import UnderTest, all_faults, parse_kind
from rmqkit.resources import start_time
from rmqkit.waiting import Pending, wait_until

SERVICES = ["namesrv0", "n0", "n1", "n2"]


def wait_for_output(machine: ProcessBackend, process: str) -> list[str]:
    """Wait until the fake Java has printed its arguments, and return its output."""
    return wait_until(
        lambda: lines if "-c" in (lines := machine.logs(process, tail=None)) else Pending(f"{lines}"),
        label=f"{process} spoke",
        timeout_s=60,
    )


def gone(pid: int) -> None:
    wait_until(lambda: not start_time(pid) or Pending("it runs"), label=f"{pid} is gone", timeout_s=60, interval_s=0.02)


def test_each_process_has_its_own_folder_configuration_and_home(machine: ProcessBackend, spec: ClusterSpec) -> None:
    with machine.launch(spec, cluster_name="r") as up:
        assert list(up) == SERVICES
        for service, process in up.items():
            data = machine.data_of(process)
            output = wait_for_output(machine, process)
            role = "namesrv" if service == "namesrv0" else "broker"
            assert f"-Duser.home={data}" in output
            assert output[1] == f"home {data} tool None"
            conf = Path(output[output.index("-c") + 1])
            assert conf == data / "conf" / f"{role}.conf"
            keys = dict(line.split("=", 1) for line in conf.read_text().splitlines())
            if role == "broker":
                assert keys["storePathRootDir"] == f"{data}/store"
                assert keys["brokerIP1"] == "127.0.0.1"
                assert keys["dLegerSelfId"] == service
        folders = {machine.data_of(process) for process in up.values()}
        assert len(folders) == len(SERVICES)
        assert machine.open_addresses("r") == set()


def test_other_users_cannot_enter_the_folders_of_a_cluster(machine: ProcessBackend, spec: ClusterSpec) -> None:
    """They contain accounts and private keys."""
    with machine.launch(spec, cluster_name="r") as up:
        folders = [machine.cache.clusters / "r", *map(machine.data_of, up.values())]
        modes = {folder: folder.stat().st_mode & 0o777 for folder in folders}
    assert modes == dict.fromkeys(folders, 0o700)


def test_java_tool_options_are_removed_and_limits_are_set(
    machine: ProcessBackend, spec: ClusterSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("JAVA_TOOL_OPTIONS", "-Xmx8g")
    with machine.launch(spec.replace(broker_heap="1g"), cluster_name="r"):
        output = wait_for_output(machine, "r/n0")
    assert "tool None" in output[1]
    _, files, data = output[0].split()
    assert int(files) >= 1024
    assert int(data) == (1024 + 1024 + 3072) << 20


LISTENING_JAVA = f"""#!{sys.executable} -IS
import socket, sys, time
host = next((word[7:] for word in sys.argv if word.startswith("-Dhost=")), sys.argv[sys.argv.index("ListenOn") + 1])
server = socket.create_server((host, 0))
print("-c", flush=True)
time.sleep(3600)
"""


def test_a_process_that_listens_on_another_address_is_refused(
    machine: ProcessBackend, tmp_path: Path, spec: ClusterSpec
) -> None:
    machine.javas = (fake_java(tmp_path / "java", program=LISTENING_JAVA),)
    with machine.launch(spec, cluster_name="r") as up:
        for process in up.values():
            wait_for_output(machine, process)
        machine.check_listeners("r")
    with machine.launch(spec.replace(java_opts="-Dhost=127.0.0.2"), cluster_name="r"):
        wait_for_output(machine, "r/n1")
        with pytest.raises(MachineError, match="other machines could reach it") as raised:
            machine.check_listeners("r")
    assert any(line.startswith("n1 listens on 127.0.0.2, port ") for line in raised.value.details)


def test_other_systems_refuse_a_process_whose_sockets_are_unknown(
    machine: ProcessBackend, spec: ClusterSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    with machine.launch(spec, cluster_name="r"):
        monkeypatch.setattr("rmqkit.cluster.backends.supervisor.LINUX", False)
        with pytest.raises(MachineError, match="does not show where namesrv0 listens"):
            machine.check_listeners("r")


@pytest.mark.parametrize("variables", [{}, {"LANG": "zh_XX.UTF-8"}, {"LC_ALL": "C"}, {"LC_ALL": "zh_CN.GBK"}])
def test_a_jvm_gets_a_locale_that_can_encode_its_folders(
    tmp_path: Path, spec: ClusterSpec, monkeypatch: pytest.MonkeyPatch, variables: dict[str, str]
) -> None:
    for name in ("LANG", "LC_ALL", "LC_CTYPE"):
        monkeypatch.delenv(name, raising=False)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    cache = Cache(tmp_path / "张 三")
    fake_distribution(cache)
    java = fake_java(tmp_path / "java", program="#!/bin/sh\nlocale charmap\necho -c\n")
    machine = ProcessBackend(cache=cache, javas=[java])
    with machine.launch(spec, cluster_name="r"):
        assert wait_for_output(machine, "r/n0") == ["UTF-8", "-c"]


def test_a_folder_whose_name_is_not_utf_8_is_named(tmp_path: Path, spec: ClusterSpec) -> None:
    cache = Cache(tmp_path / os.fsdecode(b"\xff\xff"))
    fake_distribution(cache)
    machine = ProcessBackend(cache=cache, javas=[fake_java(tmp_path / "java")])
    with pytest.raises(MachineError, match="its name is not UTF-8") as raised, machine.launch(spec, cluster_name="r"):
        pass
    assert "RMQKIT_CACHE" in raised.value.hint
    assert str(cache.root) in raised.value.what


def test_processes_can_be_killed_started_stopped_and_paused(machine: ProcessBackend, spec: ClusterSpec) -> None:
    with machine.launch(spec, cluster_name="r"):
        wait_for_output(machine, "r/n0")
        pid = machine.pid("r/n0")
        machine.kill("r/n0")
        assert not start_time(pid)
        state = machine.state("r/n0")
        assert (state.running, state.exit_code) == (False, 137)
        with pytest.raises(EngineError):
            machine.kill("r/n0")
        machine.start("r/n0")
        assert machine.state("r/n0").running
        wait_for_output(machine, "r/n1")
        machine.kill("r/n1", signal="SIGTERM")
        wait_until(lambda: not machine.state("r/n1").running or Pending("runs"), label="n1 has ended", timeout_s=20)
        assert machine.state("r/n1").exit_code == 143
        machine.pause("r/n2")
        assert machine.state("r/n2").paused
        assert machine.state("r/n2").running
        machine.unpause("r/n2")
        with pytest.raises(EngineError, match="is not paused"):
            machine.unpause("r/n2")
        machine.pause("r/n2")
        machine.kill("r/n2")
        assert not machine.state("r/n2").running
        with pytest.raises(EngineError, match="n9"):
            machine.start("r/n9")


@pytest.mark.parametrize(("end", "keep"), [("well", False), ("well", True), ("badly", True)])
def test_only_a_kept_cluster_survives_its_run(machine: ProcessBackend, spec: ClusterSpec, end: str, keep: bool) -> None:
    try:
        with machine.launch(spec, cluster_name="r", keep=keep):
            pids = [machine.pid(f"r/{service}") for service in SERVICES]
            if end == "badly":
                raise KeyboardInterrupt
    except KeyboardInterrupt:
        pass
    if keep and end == "well":
        assert all(start_time(pid) for pid in pids)
        assert machine.remove_stale() == []
        found, containers = machine.find("r")
        assert found == spec
        assert sorted(containers) == sorted(SERVICES)
        assert [(owned.name, owned.kept) for owned in machine.owned_clusters()] == [("r", True)]
        machine.remove_cluster("r")
    for pid in pids:
        gone(pid)
    assert list(cluster_records(machine.cache)) == []
    assert not list(machine.cache.clusters.iterdir())


OWNER = """
import json, sys
from pathlib import Path
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.java import find_javas
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.cluster.spec.spec import ClusterSpec
machine = ProcessBackend(cache=Cache(Path(sys.argv[1])), javas=find_javas(Path(sys.argv[2])))
with machine.launch(ClusterSpec.from_json(sys.argv[3]), cluster_name="r") as up:
    print(json.dumps([machine.pid(each) for each in up.values()]), flush=True)
    sys.stdin.read()
"""


def test_the_cluster_ends_when_its_owner_is_killed(machine: ProcessBackend, spec: ClusterSpec) -> None:
    argv = [str(machine.cache.root), str(machine.javas[0].home), spec.to_json()]
    with subprocess.Popen(
        [sys.executable, "-c", OWNER, *argv], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as owner:
        assert owner.stdout is not None
        pids = json.loads(owner.stdout.readline())
        assert len(pids) == len(SERVICES)
        owner.send_signal(signal.SIGKILL)
        for pid in pids:
            gone(pid)
    wait_until(
        lambda: not list(machine.cache.clusters.iterdir()) or Pending("there"), label="its folder is gone", timeout_s=60
    )


def test_leftovers_of_a_killed_supervisor_are_removed(machine: ProcessBackend, spec: ClusterSpec) -> None:
    with machine.launch(spec, cluster_name="r", keep=True):
        pid = machine.pid("r/n0")
    ((folder, record),) = cluster_records(machine.cache)
    os.kill(int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1]), signal.SIGKILL)
    gone(pid)
    assert not supervisor_answers(folder)
    assert machine.remove_stale() == [], "its stores are not a start's to remove"
    elsewhere = replace(record, owner=replace(record.owner, host="other-4026531836-12345678"))
    elsewhere.write(folder)
    assert machine.remove_stale(kept=True) == [], "nobody here can tell whether it runs there"
    record.write(folder)
    assert machine.remove_stale(kept=True) == ["r"]
    assert not folder.exists()


# ---- other cluster operations -------------------------------------------------------------------------------------


@pytest.fixture
def cluster(machine: ProcessBackend, spec: ClusterSpec) -> Iterator[Cluster]:
    with machine.launch(spec, cluster_name="r") as up, ChannelPool() as pool:
        yield cluster_of(machine, spec, up, pool)


NEEDS_ROOT = {
    "power-cut",
    *(kind for kind, fault in all_faults(UnderTest.CLUSTER).items() if issubclass(fault, NetworkFault)),
}


def test_faults_that_cannot_work_say_what_is_missing(cluster: Cluster) -> None:
    for kind in all_faults(UnderTest.CLUSTER).keys() - {
        "transfer"
    }:  # a transfer depends on the brokers, not the backend
        why = parse_kind(kind)().unsupported_reason(cluster)
        if kind in ("disk-full", "slow-disk", "clock-skew", "damage"):
            assert re.fullmatch(r"it needs .*--backend docker.*, but this cluster runs as plain processes", why)
        elif kind in NEEDS_ROOT:
            assert re.match(rf"it needs .* (of their own|for each broker), which .* lacks: {NOT_ROOT}; use Docker", why)
        else:
            assert why == ""


@pytest.mark.parametrize("kind", ["delete-pod", "drain"])
def test_faults_on_pods_need_kubernetes(cluster: Cluster, kind: str) -> None:
    assert parse_kind(kind)().unsupported_reason(cluster) == (
        "it needs a cluster on Kubernetes (--namespace, --rmq-namespace), but this cluster runs as plain processes"
    )


def test_sidecar_commands_need_containers(cluster: Cluster) -> None:
    assert cluster.network_mode == "host"
    assert str(cluster.build_info()).endswith("JDK 17.0.15")
    with pytest.raises(NotSupportedError, match="a command beside n0"):
        run_beside(cluster, cluster.peer("n0"), ["true"])


def test_stores_are_copied_sparsely_and_logs_are_collected(
    cluster: Cluster, machine: ProcessBackend, tmp_path: Path
) -> None:
    peer = cluster.peer("n0")
    data = machine.data_of("r/n0")
    (data / "store" / "consumequeue").mkdir()
    with (data / "store" / "consumequeue" / "0").open("wb") as file:
        file.truncate(50 << 20)
        file.write(b"end")
    copied = copy_store(cluster, peer, tmp_path / "copy")
    found = copied / "consumequeue" / "0"
    assert found.read_bytes()[:3] == b"end"
    assert found.stat().st_blocks * 512 < 1 << 20
    (data / "logs" / "rocketmqlogs").mkdir()
    (data / "logs" / "rocketmqlogs" / "broker.log").write_text("said\n")
    (data / "logs" / "rocketmqlogs" / "watermark.log").write_text("not wanted\n")
    wait_for_output(machine, "r/n0")
    assert copy_logs(cluster, tmp_path / "logs") == []
    assert {path.name for path in (tmp_path / "logs" / "n0").iterdir()} == {"console.log", "broker.log"}
    shutil.rmtree(tmp_path / "logs")


def test_a_sidecar_that_is_being_started_is_not_orphaned(machine: ProcessBackend) -> None:
    (machine.cache.clusters / "r" / SIDECARS_FOLDER / "sidecar-1").mkdir(parents=True)
    assert machine.orphaned_sidecars("r") == {}


def test_an_ended_supervisor_leaves_the_next_cluster_of_the_same_name_alone(tmp_path: Path) -> None:
    folder = tmp_path / "r"
    folder.mkdir()
    ending = Supervisor({"owner": os.getpid(), "services": {}}, folder, [], {})
    ending.end()  # on request
    folder.mkdir()  # the caller has its answer, and starts the next cluster
    ending.end()  # on exit
    assert folder.exists()

"""scripts/kubernetes gives a working cluster, and leaves the host as it was, however it ends.

These tests compare the whole host, so nothing else may start or stop containers meanwhile.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import stat
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import kube
import pytest

from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

IMAGE = f"rmqkit/rocketmq:{kube.DLEDGER_VERSION}"
POD_WITH_CLAIM = f"""
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: data}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 4Gi}}}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: idle}}
spec:
  nodeSelector: {{kubernetes.io/hostname: node1}}
  securityContext: {{runAsUser: 0, sysctls: [{{name: net.ipv4.tcp_retries2, value: "5"}}]}}
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: data}}}}]
  containers:
    - {{name: idle, image: "{IMAGE}", command: [sleep, infinity], volumeMounts: [{{name: data, mountPath: /mnt}}]}}
"""


@pytest.fixture
def disposable_kubernetes() -> None:
    """These tests start their own instances."""


def host_settings() -> set[str]:
    """Return what even a running instance must not change: sysctls, links, routes, firewall rules and mounts."""
    commands = ("ip -brief link", "ip route show table all", "ip rule", "ip netns", "iptables-save", "findmnt --raw")
    found = {
        f"{command}: " + re.sub(r"\[\d+:\d+\]|expires \d+sec", "", line)
        for command in commands
        for line in kube.run(*command.split()).splitlines()
        if not line.startswith("#")
    }
    for path in Path("/proc/sys").rglob("*"):
        with suppress(OSError):
            if path.stat().st_mode & stat.S_IWUSR and path.name != "ns_last_pid":
                found.add(f"{path}: {path.read_text()}")
    return found


def listeners() -> set[str]:
    return {line.split()[3] for line in kube.run("ss", "-ltnH").splitlines()}


def resources() -> set[str]:
    """Return what an instance has while it runs. Its cgroups last as long as its processes and namespaces do."""
    folders = [*Path("/sys/fs/cgroup").glob("*/*/"), *Path(tempfile.gettempdir()).glob("rmqkit-kubernetes-*")]
    started_by_hand = "rmqkit-kubernetes-1-"
    return listeners() | {str(folder) for folder in folders if not folder.name.startswith(started_by_hand)}


@pytest.fixture(autouse=True)
def host_is_unchanged() -> Iterator[None]:
    settings, before = host_settings(), resources()
    yield
    assert sorted(host_settings() ^ settings) == []
    assert sorted(resources() - before) == []


def up(owner: int) -> dict[str, str]:
    """Start an instance and return its variables."""
    words = shlex.split(kube.run(kube.SCRIPT, "up", "--owner", str(owner)))
    return dict(os.path.expandvars(word).split("=", 1) for word in words[1:])


@contextmanager
def instance() -> Iterator[Path]:
    with pytest.MonkeyPatch.context() as patch:
        for name, value in up(os.getpid()).items():
            patch.setenv(name, value)
        try:
            yield Path(os.environ["RMQKIT_KUBERNETES"])
        finally:
            kube.run(kube.SCRIPT, "down")


def signal_during_start(number: signal.Signals) -> int:
    """Signal the process group of ``up``, as a terminal does, when its first node runs. Return its exit code."""
    with subprocess.Popen([kube.SCRIPT, "up", "--owner", str(os.getpid())], start_new_session=True) as process:
        try:
            first_node = f"rmqkit-kubernetes-{os.getpid()}-*/node1.pid"
            wait_until(
                lambda: any(Path(tempfile.gettempdir()).glob(first_node)) or Pending("it has not booted"),
                label="the first node",
                timeout_s=300,
            )
        finally:
            os.killpg(process.pid, number)
        return process.wait(timeout=120)


def test_an_instance_survives_a_power_cut_and_opens_only_one_port_on_the_host() -> None:
    def eventually(*command: str | Path) -> str:
        return wait_until(
            lambda: kube.run(*command), label=str(command), timeout_s=120, interval_s=1, tolerate=(AssertionError,)
        )

    settings, ports = host_settings(), listeners()
    with instance() as folder:
        kube.load_image(IMAGE)
        with kube.fresh_namespace() as namespace:
            in_pod = ("kubectl", "-n", namespace, "exec", "idle", "--")
            kube.kubectl("-n", namespace, "apply", "-f", "-", stdin=POD_WITH_CLAIM)
            eventually(*in_pod, "touch", "/mnt/kept", "/gone")
            with kube.power_cut("node1"):
                eventually(*kube.client_command("bash", "-c", ": </dev/tcp/kubernetes.default.svc/443"))
            eventually(*in_pod, "test", "-e", "/mnt/kept", "-a", "!", "-e", "/gone")
            assert sorted(host_settings() ^ settings) == []
            assert [address.split(":")[0] for address in listeners() - ports] == ["127.0.0.1"]
            (kept,) = folder.glob("node1/lib/volumes/*/kept")
            volumes = len(kube.get("pv")["items"])

        def volume_is_replaced() -> bool | Pending:
            free = sum(volume["status"]["phase"] == "Available" for volume in kube.get("pv")["items"])
            return (free == volumes and not kept.exists()) or Pending(f"{free} of {volumes} are available")

        wait_until(volume_is_replaced, label="an empty volume", timeout_s=120, interval_s=1)


def test_ctrl_c_during_the_start_removes_the_instance() -> None:
    assert signal_during_start(signal.SIGINT) == 130


def test_the_next_start_removes_the_instances_of_killed_owners() -> None:
    with subprocess.Popen(["sleep", "infinity"]) as owner:
        try:
            folder = Path(up(owner.pid)["RMQKIT_KUBERNETES"])
            assert signal_during_start(signal.SIGKILL) == -signal.SIGKILL
            assert folder.exists(), "its owner is still running"
        finally:
            owner.kill()
    with instance():
        assert not folder.exists()

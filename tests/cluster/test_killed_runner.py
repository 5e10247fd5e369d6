"""kill -9 a whole test run at random times. The next run must start cleanly and remove all leftovers.

Signals that can be caught are covered by test_interrupt.py.

The two runs share a private temporary folder, so anything left in it is theirs. Other tests may run in parallel, and
any cluster start removes the leftovers of dead owners. The run's resources are therefore inspected while it is stopped
but still alive, and its ports are not reused until they have been checked.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random, SystemRandom
from typing import Any

import pytest
from leftovers import resources_of

from rmqkit.cluster.ports import ports_in_use, reserve_block
from rmqkit.cluster.spec.spec import local_ports_needed
from rmqkit.fixtures.options import versions
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.one_version, pytest.mark.scenario]

MOMENTS = 8
FAULTS = ("kill", "pause", "isolate", "power-cut")
SEED = "RMQKIT_TEST_SEED"
"""Environment variable: the seed of a run to reproduce."""

TO_BE_KILLED = """
import os
import time
from pathlib import Path

import pytest

from rmqkit.cluster.ports import PortBlock
from rmqkit.faults import inject, create_fault
from rmqkit.cluster.spec.spec import local_ports_needed


@pytest.fixture(scope="session")
def rmq_ports():
    return PortBlock(int(os.environ["PORTS"]), local_ports_needed())


@pytest.fixture(scope="session")
def rmq_spec(rmq_spec):
    return rmq_spec.replace(store="limited:1g")


def test_it(rmq_cluster, rmq_topic, rmq_producer):
    rmq_producer.send_acked(rmq_topic, b"before")
    Path("serves").touch()
    for _ in range(20):
        with inject(rmq_cluster, create_fault(os.environ["FAULT"])):
            time.sleep(1)  # the fault is there for a while: the moment to die may come in it
"""

NEXT = """
def test_it(rmq_cluster, rmq_topic, rmq_producer):
    rmq_producer.send_acked(rmq_topic, b"a clean start")
"""


@pytest.fixture(scope="module")
def seed() -> int:
    """Return a random seed, unless one is set to reproduce a run."""
    return int(os.environ.get(SEED) or SystemRandom().randrange(2**32))


@dataclass(frozen=True, slots=True)
class KillPoint:
    """When to kill a run: seconds after its start or, with a ``fault``, after its cluster became ready."""

    fault: str
    after_s: float

    @classmethod
    def drawn(cls, seed: int, number: int) -> KillPoint:
        """Every fifth run is killed during startup, the others before, during or after their faults."""
        after = Random(f"{seed}/{number}")
        fault = ("", *FAULTS)[number % 5]
        return cls(fault, after.uniform(0, 15 if fault else 12))


class Run:
    """A pytest run in its own process group. Everything it starts dies with it, except containers."""

    def __init__(self, folder: Path, text: str, *, temporary: Path, version: str, **environment: str) -> None:
        self.folder = folder
        folder.mkdir()
        (folder / "test_run.py").write_text(text, encoding="utf-8")
        self._output = (folder / "output").open("wb")
        options = ["-q", "-p", "no:cacheprovider", f"--basetemp={folder / 'pytest'}", f"--rmq-version={version}"]
        self.process = subprocess.Popen(
            [sys.executable, "-m", "pytest", *options, "--rmq-timeout=180", "test_run.py"],
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=self._output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            env={**os.environ, "TMPDIR": str(temporary), **environment},
        )

    def read_output(self) -> str:
        return (self.folder / "output").read_text(encoding="utf-8", errors="replace")

    def keep_running(self, seconds: float) -> None:
        """Let it run for a time, and assert that it stays alive."""
        try:
            self.process.wait(timeout=seconds)
        except subprocess.TimeoutExpired:
            return
        pytest.fail(f"it ended by itself: {self.read_output()}")

    def wait_until_ready(self) -> None:
        def probe() -> bool | Pending:
            if self.process.poll() is not None:
                pytest.fail(f"it ended by itself: {self.read_output()}")
            return (self.folder / "serves").exists() or Pending("it does not serve yet")

        wait_until(probe, label="the run's cluster serves", timeout_s=180, interval_s=0.05)

    def stop(self) -> None:
        """Suspend the whole process group with SIGSTOP."""
        os.killpg(self.process.pid, signal.SIGSTOP)

    def kill(self) -> None:
        """Send SIGKILL to the whole process group. Safe to call repeatedly."""
        if self.process.returncode is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
        self._output.close()


@dataclass(frozen=True, slots=True)
class UnlabelledResources:
    """Resources of a run that do not carry its owner's name.

    These are unlabelled volumes, loop devices, the network namespace with the fault's rules, and published ports.
    """

    mounts: frozenset[str]
    disks: frozenset[str]
    networks: frozenset[str]
    ports: tuple[int, ...]

    @classmethod
    def by(cls, pid: int) -> UnlabelledResources:
        """Find the resources by inspecting the run's containers."""
        names = [thing.split()[1] for thing in resources_of(pid) if thing.startswith("container ")]
        found = inspected(names)
        volumes = {mount["Name"] for container in found for mount in container["Mounts"] if mount["Type"] == "volume"}
        devices = {(volume["Options"] or {}).get("device", "") for volume in inspected([*volumes])} - {""}
        return cls(
            frozenset(volumes),
            frozenset(filter(None, map(attached, devices))),
            namespaces() & {Path(container["NetworkSettings"]["SandboxKey"]).name for container in found},
            tuple(
                sorted(
                    int(binding["HostPort"])
                    for container in found
                    for bindings in (container["HostConfig"]["PortBindings"] or {}).values()
                    for binding in bindings
                )
            ),
        )

    def remaining(self) -> set[str]:
        """Return the resources that still exist."""
        volumes = set(docker("volume", "ls", "--quiet").split())
        return {
            *(f"volume {name}" for name in self.mounts & volumes),
            *(f"disk {disk}" for disk in self.disks if attached(disk.split()[0]) == disk),
            *(f"network namespace {name}" for name in self.networks & namespaces()),
            *(f"port {port}" for port in ports_in_use(self.ports)),
        }


def docker(*argv: str) -> str:
    return subprocess.run(["docker", *argv], capture_output=True, text=True, timeout=60, check=True).stdout


def attached(device: str) -> str:
    """Return a loop device and its backing file, or an empty value if there is none."""
    command = ["losetup", "--noheadings", "--raw", "--output", "NAME,BACK-INO,BACK-MAJ:MIN", device]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False).stdout.strip()


def namespaces() -> frozenset[str]:
    """List the network namespaces that are still mounted. A dead one leaves an empty file for a minute."""
    mounts = (line.split() for line in Path("/proc/self/mounts").read_text(encoding="utf-8").splitlines())
    return frozenset(Path(mount[1]).name for mount in mounts if mount[2] == "nsfs")


def inspected(names: Sequence[str]) -> list[dict[str, Any]]:
    return json.loads(docker("inspect", *names)) if names else []


@pytest.mark.parametrize("number", range(MOMENTS))
def test_a_run_after_a_killed_run_starts_clean_and_removes_the_leftovers(
    number: int, seed: int, tmp_path: Path, pytestconfig: pytest.Config
) -> None:
    moment = KillPoint.drawn(seed, number)
    print(f"{SEED}={seed}: {moment}")
    version = versions(pytestconfig)[0]
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    # A run meant to be killed during startup may already be ready, and then it has a fault too.
    with reserve_block(local_ports_needed()) as block:
        given = {"FAULT": moment.fault or FAULTS[0], "PORTS": str(block.base)}
        killed = Run(tmp_path / "killed", TO_BE_KILLED, temporary=temporary, version=version, **given)
        pid = killed.process.pid
        try:
            if moment.fault:
                killed.wait_until_ready()
            killed.keep_running(moment.after_s)
            killed.stop()
            left = UnlabelledResources.by(pid)
            print(f"left: {resources_of(pid)}, {left}")
        finally:
            killed.kill()
        if moment.fault:
            assert left.ports, "a cluster that served had no port: nothing was left to go"
            assert len(left.disks) == 3
            assert left.networks

        following = Run(tmp_path / "next", NEXT, temporary=temporary, version=version)
        try:
            assert following.process.wait(timeout=300) == 0, following.read_output()
        finally:
            following.kill()
        assert resources_of(pid) | resources_of(following.process.pid) == set()
        assert list(temporary.iterdir()) == []
        assert left.remaining() == set()

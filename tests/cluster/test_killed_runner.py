"""kill -9 of a whole test run at random moments: the next one starts clean, and nothing of the dead one is left.

What belongs here: the end that no code of the kit sees. What does not: signals that can be caught (test_interrupt.py).

Both runs have the same folder for temporary files, which is theirs alone, so that what is left in it is theirs. Others
work beside them: whoever starts a cluster removes what a dead owner left, so that it is looked at while the run is
stopped, and not yet dead; and the dead one's ports are given to nobody before they were looked at.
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
from leftovers import things_of

from rmqkit.cluster.ownership import ports_in_use, reserve_block
from rmqkit.fixtures.plugin import versions
from rmqkit.spec.spec import pod_ports_needed
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.one_version]

MOMENTS = 8
FAULTS = ("kill", "pause", "isolate", "power-cut")
SEED = "RMQKIT_TEST_SEED"
"""Environment variable: the seed of a run that is to be repeated."""

TO_BE_KILLED = """
import os
import time
from pathlib import Path

import pytest

from rmqkit.cluster.ownership import PortBlock
from rmqkit.faults import inject, make
from rmqkit.spec.spec import pod_ports_needed


@pytest.fixture(scope="session")
def rmq_ports():
    return PortBlock(int(os.environ["PORTS"]), pod_ports_needed())


@pytest.fixture(scope="session")
def rmq_spec(rmq_spec):
    return rmq_spec.replace(store="limited:1g")


def test_it(rmq_cluster, rmq_topic, rmq_producer):
    rmq_producer.send_acked(rmq_topic, b"before", retries=3)
    Path("serves").touch()
    for _ in range(20):
        with inject(rmq_cluster, make(os.environ["FAULT"])):
            time.sleep(1)  # the fault is there for a while: the moment to die may come in it
"""

NEXT = """
def test_it(rmq_cluster, rmq_topic, rmq_producer):
    rmq_producer.send_acked(rmq_topic, b"a clean start")
"""


@pytest.fixture(scope="module")
def seed() -> int:
    """Another one each time, unless one is to be repeated."""
    return int(os.environ.get(SEED) or SystemRandom().randrange(2**32))


@dataclass(frozen=True, slots=True)
class Moment:
    """When a run dies: so many seconds after it began or, with a ``fault``, after its cluster first served."""

    fault: str
    after_s: float

    @classmethod
    def drawn(cls, seed: int, number: int) -> Moment:
        """Every fifth run dies on its way up; the others before, in and after their faults."""
        after = Random(f"{seed}/{number}")
        fault = ("", *FAULTS)[number % 5]
        return cls(fault, after.uniform(0, 15 if fault else 12))


class Run:
    """A pytest run with a process group of its own: all that it starts dies with it, but for what the engine runs."""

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

    def said(self) -> str:
        return (self.folder / "output").read_text(encoding="utf-8", errors="replace")

    def lives_on(self, seconds: float) -> None:
        """Let it do what it wants for a time, to the end of which it must live."""
        try:
            self.process.wait(timeout=seconds)
        except subprocess.TimeoutExpired:
            return
        pytest.fail(f"it ended by itself: {self.said()}")

    def until_it_serves(self) -> None:
        def probe() -> bool | Pending:
            if self.process.poll() is not None:
                pytest.fail(f"it ended by itself: {self.said()}")
            return (self.folder / "serves").exists() or Pending("it does not serve yet")

        wait_until(probe, label="the run's cluster serves", timeout_s=180, every_s=0.05)

    def stop(self) -> None:
        """SIGSTOP to the whole group: it lives, and does nothing any more."""
        os.killpg(self.process.pid, signal.SIGSTOP)

    def kill(self) -> None:
        """SIGKILL to the whole group, however often it is called."""
        if self.process.returncode is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
        self._output.close()


@dataclass(frozen=True, slots=True)
class Left:
    """What a run had beside what carries its owner's name: volumes without a label, the loop devices of its disks, the
    network's namespace with the fault's rules in it, published ports."""

    mounts: frozenset[str]
    disks: frozenset[str]
    networks: frozenset[str]
    ports: tuple[int, ...]

    @classmethod
    def by(cls, pid: int) -> Left:
        """As its containers tell."""
        names = [thing.split()[1] for thing in things_of(pid) if thing.startswith("container ")]
        found = inspected(names)
        volumes = {mount["Name"] for each in found for mount in each["Mounts"] if mount["Type"] == "volume"}
        devices = {(each["Options"] or {}).get("device", "") for each in inspected([*volumes])} - {""}
        return cls(
            frozenset(volumes),
            frozenset(filter(None, map(attached, devices))),
            namespaces() & {Path(each["NetworkSettings"]["SandboxKey"]).name for each in found},
            tuple(
                sorted(
                    int(binding["HostPort"])
                    for each in found
                    for bindings in (each["HostConfig"]["PortBindings"] or {}).values()
                    for binding in bindings
                )
            ),
        )

    def still_there(self) -> set[str]:
        """Those that have not gone."""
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
    """A loop device and the file behind it; empty if there is none."""
    command = ["losetup", "--noheadings", "--raw", "--output", "NAME,BACK-INO,BACK-MAJ:MIN", device]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False).stdout.strip()


def namespaces() -> frozenset[str]:
    """The names of those network namespaces that a mount holds: of a dead one, an empty file stays for a minute."""
    mounts = (line.split() for line in Path("/proc/self/mounts").read_text(encoding="utf-8").splitlines())
    return frozenset(Path(mount[1]).name for mount in mounts if mount[2] == "nsfs")


def inspected(names: Sequence[str]) -> list[dict[str, Any]]:
    return json.loads(docker("inspect", *names)) if names else []


@pytest.mark.parametrize("number", range(MOMENTS))
def test_after_a_run_was_killed_the_next_one_starts_clean_and_nothing_of_it_is_left(
    number: int, seed: int, tmp_path: Path, pytestconfig: pytest.Config
) -> None:
    moment = Moment.drawn(seed, number)
    print(f"{SEED}={seed}: {moment}")
    version = versions(pytestconfig)[0]
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    # One that is to die on its way up may be there already, and then has a fault, too.
    with reserve_block(pod_ports_needed()) as block:
        given = {"FAULT": moment.fault or FAULTS[0], "PORTS": str(block.base)}
        killed = Run(tmp_path / "killed", TO_BE_KILLED, temporary=temporary, version=version, **given)
        pid = killed.process.pid
        try:
            if moment.fault:
                killed.until_it_serves()
            killed.lives_on(moment.after_s)
            killed.stop()
            left = Left.by(pid)
            print(f"left: {things_of(pid)}, {left}")
        finally:
            killed.kill()
        if moment.fault:
            assert left.ports, "a cluster that served had no port: nothing was left to go"
            assert len(left.disks) == 3
            assert left.networks

        following = Run(tmp_path / "next", NEXT, temporary=temporary, version=version)
        try:
            assert following.process.wait(timeout=300) == 0, following.said()
        finally:
            following.kill()
        assert things_of(pid) | things_of(following.process.pid) == set()
        assert list(temporary.iterdir()) == []
        assert left.still_there() == set()

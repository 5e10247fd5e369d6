"""Nothing of a process-backend cluster survives if its owner is killed with SIGKILL at any moment."""

from __future__ import annotations

import os
import random
import select
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from rmqkit.cluster import Cluster
from rmqkit.cluster.backends import distribution
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.process import ANY_ADDRESS, ProcessBackend, cluster_records
from rmqkit.cluster.ports import ports_in_use, reserve_block
from rmqkit.cluster.spec.spec import ClusterSpec, local_ports_needed
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.failover, pytest.mark.long]

KILLS = 20
GONE_WITHIN_S = 30.0
"""The supervisor looks four times a second; the rest is for a machine that is busy."""
OWNER = """
import sys
from pathlib import Path
from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.java import find_javas
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.cluster.spec.spec import ClusterSpec
machine = ProcessBackend(cache=Cache(Path(sys.argv[1])), javas=find_javas(Path(sys.argv[2])))
with Cluster.start(ClusterSpec.from_json(sys.argv[3]), backend=machine, timeout_s=180):
    print("it serves", flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def private_cache(machine: ProcessBackend, tmp_path: Path) -> ProcessBackend:
    """A private cache, whose path identifies everything started from it. Reuses the user's distributions and Java."""
    cache = Cache(tmp_path / "cache")
    cache.distributions.parent.mkdir(parents=True)
    cache.distributions.symlink_to(machine.cache.distributions)
    return ProcessBackend(cache=cache, javas=[machine.java_for(distribution.find_distribution(cache, "4.9.8"))])


def processes_of(cache: Cache, owner_pid: int) -> Iterator[str]:
    """List the processes that have the cache or a folder of the owner in their command line or working directory.

    As root, brokers run in a folder outside the cache, which is named after the cluster.
    """
    marks = (os.fsencode(cache.root), f"/rmqkit-{owner_pid}-".encode())
    for entry in Path("/proc").iterdir():
        # Ignore processes that have exited in the meantime.
        with suppress(OSError):
            if entry.name.isdigit() and (
                any(mark in (entry / "cmdline").read_bytes() for mark in marks)
                or any(mark in os.fsencode((entry / "cwd").readlink()) for mark in marks)
            ):
                yield f"{entry.name} {(entry / 'comm').read_text().strip()}"


def disks_of(cache: Cache) -> Iterator[str]:
    """List the loop devices that are backed by a file in the cache."""
    for device in Path("/sys/block").glob("loop*"):
        with suppress(OSError):
            if str(cache.root) in (device / "loop" / "backing_file").read_text():
                yield device.name


class Owner:
    """A process that starts a cluster and keeps it until it is killed."""

    def __init__(self, machine: ProcessBackend, spec: ClusterSpec, temporary: Path) -> None:
        self.machine = machine
        argv = [str(machine.cache.root), str(machine.javas[0].home), spec.to_json()]
        self.process = subprocess.Popen(
            [sys.executable, "-c", OWNER, *argv],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**os.environ, "TMPDIR": str(temporary)},
        )

    def wait_for_run_folder(self) -> None:
        """Wait until the run has a folder. From then on, something could be left behind."""
        folders = f"rmqkit-{self.process.pid}-*"

        def probe() -> bool | Pending:
            assert self.process.poll() is None, "it ended by itself"
            return any(self.machine.cache.clusters.glob(folders)) or Pending("it has no folder")

        wait_until(probe, label="its run begins", timeout_s=120, interval_s=0.002)

    def serves_within(self, seconds: float) -> bool:
        """Return whether the process reports a ready cluster in time."""
        assert self.process.stdout is not None
        ready, _, _ = select.select([self.process.stdout], [], [], seconds)
        assert not ready or self.process.stdout.readline() == b"it serves\n"
        return bool(ready)

    def killed(self) -> None:
        """Send SIGKILL to this process only."""
        self.process.kill()
        with self.process:
            pass


def test_an_owner_killed_at_any_moment_leaves_nothing_and_the_next_start_is_clean(
    private_cache: ProcessBackend, tmp_path: Path
) -> None:
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    seed = random.SystemRandom().randrange(2**32)
    rng = random.Random(seed)
    print(f"seed {seed}")
    with reserve_block(local_ports_needed()) as block:
        spec = ClusterSpec.local(base_port=block.base, version="4.9.8", store="limited:1g")

        def left() -> bool | Pending:
            listening = [
                port for host in (spec.advertise, ANY_ADDRESS) for port in ports_in_use(spec.ports(), host=host)
            ]
            remaining = [*processes_of(private_cache.cache, owner.process.pid), *disks_of(private_cache.cache)]
            remaining += (f"port {port}" for port in sorted(set(listening)))
            return not remaining or Pending(", ".join(remaining))

        span = 0.0
        for number in range(KILLS + 1):
            owner = Owner(private_cache, spec, temporary)
            try:
                owner.wait_for_run_folder()
                began = time.monotonic()
                # Let the first one start completely, to measure how long that takes.
                moment = rng.uniform(0, span) if number else 180.0
                served = owner.serves_within(moment)
                assert served or number, "it never served"
                span = span or time.monotonic() - began
            finally:
                owner.killed()
            killed = time.monotonic()
            wait_until(left, label=f"nothing is left of owner {number}", timeout_s=GONE_WITHIN_S, interval_s=0.02)
            when = f"{min(moment, span):.3f} of {span:.3f} s{' (it served)' if served else ''}"
            print(f"killed {when}: all gone after {time.monotonic() - killed:.3f} s")

        with Cluster.start(spec, backend=private_cache, timeout_s=180) as cluster:
            assert cluster.wait_ready().healthy
            assert [record.name for _, record in cluster_records(private_cache.cache)] == [cluster.name]
            assert [path.name for path in private_cache.cache.clusters.iterdir()] == [cluster.name]
    assert list(private_cache.cache.clusters.iterdir()) == []
    assert list(temporary.iterdir()) == []

"""Shared by produce.py and consume.py: client placement, message counts and CPU time.

Both sides run inside the cluster's network (rmqkit's side through nsenter, which needs root), or both outside it,
through the published ports. Messages are counted at the broker, so that neither side counts its own.
"""

from __future__ import annotations

import argparse
import os
import secrets
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from rmqkit.cluster import Cluster
from rmqkit.cluster.build import image_name
from rmqkit.cluster.ownership import Owner
from rmqkit.cluster.ports import reserve_block
from rmqkit.spec.spec import ClusterSpec, local_ports_needed
from rmqkit.waiting import Pending, wait_until

INSIDE, OUTSIDE = "inside", "outside"
_TICKS = os.sysconf("SC_CLK_TCK")


def add_place(parser: argparse.ArgumentParser) -> None:
    """Add ``--place``, which defaults to inside if possible."""
    can = os.geteuid() == 0 and shutil.which("nsenter") is not None
    parser.add_argument("--place", choices=[INSIDE, OUTSIDE], default=INSIDE if can else OUTSIDE)


@dataclass(frozen=True)
class Site:
    """A cluster, and where its clients run."""

    cluster: Cluster
    place: str

    @property
    def network(self) -> str:
        """The network of the Java side's container."""
        return self.cluster.network_mode if self.place == INSIDE else "host"

    def ours(self, script: str, *words: str) -> list[str]:
        """Return the command that runs one of our scripts in the same network."""
        python = [sys.executable, script, *words]
        if self.place == OUTSIDE:
            return python
        assert self.cluster.backend is not None
        container = self.cluster.backend.client.api.inspect_container(self.cluster.process_id_of("net"))
        return ["nsenter", f"--net=/proc/{container['State']['Pid']}/ns/net", *python]

    def broker_pids(self) -> list[int]:
        """The brokers' pids on this machine."""
        assert self.cluster.backend is not None
        inspect = self.cluster.backend.client.api.inspect_container
        return [int(inspect(self.cluster.process_id_of(peer))["State"]["Pid"]) for peer in self.cluster.peers]

    def stored(self, topic: str) -> int:
        """Return the number of committed messages in ``topic`` on the leader."""
        stats = self.cluster.broker(self.cluster.leader()).topic_stats(topic)
        return sum(queue.max_offset - queue.min_offset for queue in stats.values())

    @contextmanager
    def java_main(self, name: str, *words: str) -> Iterator[int]:
        """Run RocketMQ's benchmark class in a container, with the heap of benchmark/runclass.sh. Yields its pid."""
        assert self.cluster.spec is not None
        assert self.cluster.backend is not None
        container = f"{self.cluster.name}-bench-{secrets.token_hex(3)}"
        labels = [
            f"--label={key}={text}" for key, text in Owner.current().labels(self.cluster.name, kept=False).items()
        ]
        heap = ["-server", "-Xms1g", "-Xmx1g", "-Xmn256m"]
        command = ["docker", "run", "--detach", "--rm", "--pull=never", "--name", container, *labels]
        command += ["--network", self.network, "--user", "21900", "--tmpfs", "/var/lib/rocketmq:mode=1777,size=256m"]
        command += ["--no-healthcheck", self.cluster.spec.image_ref, "java", "-Duser.home=/var/lib/rocketmq", *heap]
        command += ["-cp", "/opt/rocketmq/lib/*", f"org.apache.rocketmq.example.benchmark.{name}", *words]
        subprocess.run(command, check=True, capture_output=True)
        try:
            yield int(self.cluster.backend.client.api.inspect_container(container)["State"]["Pid"])
        finally:
            subprocess.run(["docker", "rm", "--force", container], check=False, capture_output=True)


@contextmanager
def full_speed(version: str) -> Iterator[Cluster]:
    """A cluster whose brokers use both JIT compilers, unlike those in tests."""
    with reserve_block(local_ports_needed()) as block:
        spec = ClusterSpec.local(
            base_port=block.base, version=version, image=image_name(version), java_opts="", timer_slack_ms=0
        )
    with Cluster.start(spec) as cluster:
        yield cluster


def cpu_s(pid: int) -> float:
    """Return the CPU time of a local process, including its exited children (/proc/PID/stat)."""
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
    return sum(int(fields[number]) for number in (11, 12, 13, 14)) / _TICKS


@dataclass(frozen=True)
class Rate:
    """The result of one side in one round."""

    per_s: float
    cpu_us: float
    broker_cores: float | None = None
    """Cores that the group's three brokers used together: near what the machine has, they are the limit."""


def measured(site: Site, topic: str, pids: Sequence[int], *, warm_s: float, seconds: float) -> Rate:
    """Count messages at the broker for ``seconds``, after the first message and ``warm_s`` of warm-up."""
    before = site.stored(topic)
    wait_until(
        lambda: site.stored(topic) > before or Pending(f"still {before}"), label="the first message", timeout_s=60
    )
    time.sleep(warm_s)  # a fixed warm-up time, not a wait for a condition
    brokers = site.broker_pids()
    began, first, cpu = time.perf_counter(), site.stored(topic), sum(map(cpu_s, pids))
    theirs = sum(map(cpu_s, brokers))
    time.sleep(seconds)
    last, ended, spent = site.stored(topic), time.perf_counter(), sum(map(cpu_s, pids)) - cpu
    theirs = sum(map(cpu_s, brokers)) - theirs
    count = last - first
    if count <= 0:
        raise SystemExit(f"nothing was stored in {seconds} s")
    return Rate(count / (ended - began), spent * 1e6 / count, theirs / (ended - began))


def rate_row(name: str, rates: Sequence[Rate]) -> None:
    """Format messages per second, and client CPU time per message."""
    values = [rate.per_s for rate in rates]
    cpu = statistics.median(rate.cpu_us for rate in rates)
    cores = [rate.broker_cores for rate in rates if rate.broker_cores is not None]
    brokers = f"; brokers {statistics.median(cores):.2f} of {os.cpu_count()} cores" if cores else ""
    print(
        f"{name:44s} min {min(values):10.0f}  median {statistics.median(values):10.0f}  max {max(values):10.0f} msg/s"
        f"  {cpu:6.1f} µs CPU a message{brokers}  (n={len(values)})",
        flush=True,
    )

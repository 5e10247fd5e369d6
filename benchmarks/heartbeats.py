"""The gains and costs of shorter DLedger heartbeats. Prints a Markdown table with a row per interval.

    python benchmarks/heartbeats.py --version 4.9.8 --timings 200ms,500ms,1000ms,stock

The gain is a shorter outage after a leader kill. The cost is unnecessary elections: under full load, during a full
garbage collection on the leader, and when the leader is briefly frozen. Producers and brokers share one machine's CPUs
here, so three hosts would have more headroom. Needs root to trigger a garbage collection in a broker's JVM.
"""

from __future__ import annotations

import argparse
import os
import signal
import socket
import statistics
import time
from collections.abc import Callable
from contextlib import chdir
from functools import partial
from pathlib import Path
from typing import Final

from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.peers import Peer
from rmqkit.faults import kill_leader
from rmqkit.runs.execution import measure_throughput
from rmqkit.waiting import Pending, wait_until

FREEZES_S: Final = (0.25, 0.5, 0.75, 1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0)
COLLECTIONS: Final = 10
KILLS: Final = 5
PRODUCTION: Final = {"java_opts": "", "timer_slack_ms": 0, "broker_heap": "1g"}
"""Both of the JVM's compilers, its usual collector, and no timers that are woken late, unlike clusters of tests."""


def term(cluster: Cluster) -> int:
    """Return the group's term, which increases with each election."""
    cluster.wait_ready()
    return max(view.term or 0 for view in cluster.status(metrics=True).groups[0].peers)


def elections(cluster: Cluster, act: Callable[[], object]) -> int:
    """Count the terms that began from the start of ``act`` until the group was healthy again."""
    before = term(cluster)
    act()
    return term(cluster) - before


def java_pid(cluster: Cluster, peer: Peer) -> int:
    """Return the pid of a peer's JVM on this machine."""
    assert isinstance(cluster.backend, DockerBackend)
    return int(cluster.backend.client.api.inspect_container(cluster.process_id_of(peer))["State"]["Pid"])


def collect(pid: int) -> None:
    """Trigger a full garbage collection in a container's JVM, like ``jcmd 1 GC.run``, which a JRE lacks.

    Uses HotSpot's attach protocol: the version, the command and three arguments, each terminated by a zero byte.
    """
    owner = Path(f"/proc/{pid}").stat()
    folder = Path(f"/proc/{pid}/root/tmp")
    request, listener = folder / ".attach_pid1", folder / ".java_pid1"
    request.touch()
    os.chown(request, owner.st_uid, owner.st_gid)
    os.kill(pid, signal.SIGQUIT)
    wait_until(
        lambda: listener.exists() or Pending("no socket"), label="the JVM listens", timeout_s=10, interval_s=0.05
    )
    with socket.socket(socket.AF_UNIX) as connection, chdir(folder):
        # The JVM only accepts connections from its own user.
        os.setegid(owner.st_gid)
        os.seteuid(owner.st_uid)
        try:
            connection.connect(listener.name)
        finally:
            os.seteuid(0)
            os.setegid(0)
        connection.sendall(b"1\0jcmd\0GC.run\0\0\0")
        answer = b"".join(iter(lambda: connection.recv(4096), b""))
    if not answer.startswith(b"0"):
        raise SystemExit(f"no collection: {answer!r}")


def shortest_freeze(cluster: Cluster) -> str:
    """Find the shortest freeze that makes a leader lose its leadership."""

    def freeze(seconds: float) -> None:
        leader = cluster.leader()
        cluster.pause(leader)
        time.sleep(seconds)  # this is the fault itself
        cluster.unpause(leader)

    for seconds in FREEZES_S:
        if elections(cluster, partial(freeze, seconds)):
            return f"{seconds:g} s"
    return f"over {FREEZES_S[-1]:g} s"


def row(version: str, timing: str, load_s: float) -> str:
    """Measure one interval on a new cluster."""
    with Cluster.start(version=version, spec_overrides={**PRODUCTION, "timing": timing}, timeout_s=180) as cluster:
        speeds: list[float] = []
        under_load = elections(cluster, lambda: speeds.append(measure_throughput(cluster, seconds=load_s)))
        collecting = sum(
            elections(cluster, lambda: collect(java_pid(cluster, cluster.leader()))) for _ in range(COLLECTIONS)
        )
        frozen = shortest_freeze(cluster)
        outages = []
        for _ in range(KILLS):
            with kill_leader(cluster) as failover:
                outages.append(failover.failover_s)
    middle = f"{statistics.median(outages):.1f} s ({min(outages):.1f}–{max(outages):.1f})"
    return f"| {version} | {timing} | {middle} | {under_load} | {collecting} | {frozen} | {speeds[0]:.0f} |"


def main() -> None:
    """Print the table for one version."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--version", default="4.9.8")
    parser.add_argument("--timings", default="200ms,500ms,1000ms,stock")
    parser.add_argument("--load", type=float, default=60, metavar="SECONDS")
    chosen = parser.parse_args()
    columns = (
        "version",
        "heartbeats",
        "outage when the leader is killed",
        f"elections in {chosen.load:g} s at full speed",
        f"in {COLLECTIONS} full collections",
        "shortest freeze that costs an election",
        "messages a second",
    )
    print(f"| {' | '.join(columns)} |\n|{'---|' * len(columns)}")
    for timing in chosen.timings.split(","):
        print(row(chosen.version, timing, chosen.load), flush=True)


if __name__ == "__main__":
    main()

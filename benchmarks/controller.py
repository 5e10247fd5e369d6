"""Compares timing profiles in Controller mode: the outage of clients when the master is killed or frozen.

    python benchmarks/controller.py --version 5.5.1 --timings stock,fast --kills 5 --pauses 3

Each profile gets a new cluster with steady traffic. A frozen master resumes when clients are served again, or after
30 s. The ratio compares the mean outage with that of the first profile.
"""

from __future__ import annotations

import argparse
import statistics
import time
from contextlib import suppress
from pathlib import Path

from rmqkit import start_cluster
from rmqkit.artifacts.collect import copy_logs
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic, wait_topic_everywhere
from rmqkit.errors import WaitTimeoutError
from rmqkit.faults import Fault, Kill, Pause, inject
from rmqkit.history import History
from rmqkit.load import SteadyTraffic

THREADS = 2
LONGEST_FAULT_S = 30


def epoch(cluster: Cluster) -> int:
    """Return the master's epoch, which increases with each election."""
    return max(view.term or 0 for view in cluster.status(metrics=True).groups[0].peers)


def outage_s(cluster: Cluster, fault: Fault) -> float:
    """Return the time from a fault until clients are served again, or ``LONGEST_FAULT_S``."""
    with SteadyTraffic(cluster.nameservers, topic="orders", history=History(), rate=50, threads=THREADS) as traffic:
        traffic.wait_acknowledged(100, timeout_s=60)
        with inject(cluster, fault):
            began = time.monotonic()
            with suppress(WaitTimeoutError):
                # Each thread may still get one answer from the old master.
                traffic.wait_acknowledged(THREADS + 1, timeout_s=LONGEST_FAULT_S)
            return time.monotonic() - began


def main() -> None:
    """Print a Markdown table with a row for each profile and fault."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--version", default="5.5.1")
    parser.add_argument("--timings", default="stock,fast")
    parser.add_argument("--kills", type=int, default=5)
    parser.add_argument("--pauses", type=int, default=3)
    parser.add_argument("--logs", type=Path, help="copy the logs to this folder")
    chosen = parser.parse_args()
    baseline: dict[str, float] = {}
    print("| timing | fault | outages (s) | mean | ratio | needless elections |\n|---|---|---|---|---|---|")
    for timing in chosen.timings.split(","):
        with start_cluster(version=chosen.version, mode="controller", timing=timing, timeout_s=180) as cluster:
            create_topic(cluster, "orders")
            wait_topic_everywhere(cluster, "orders")
            for fault, count in ((Kill("leader"), chosen.kills), (Pause("leader"), chosen.pauses)):
                before = epoch(cluster)
                if outages := [outage_s(cluster, fault) for _ in range(count)]:
                    mean, needless = statistics.mean(outages), epoch(cluster) - before - count
                    ratio = mean / baseline.setdefault(fault.kind, mean)
                    each = ", ".join(f"{seconds:.1f}" for seconds in outages)
                    print(f"| {timing} | {fault.kind} | {each} | {mean:.1f} | {ratio:.2f} | {needless} |", flush=True)
            if chosen.logs:
                (chosen.logs / timing).mkdir(parents=True)
                copy_logs(cluster, chosen.logs / timing)


if __name__ == "__main__":
    main()

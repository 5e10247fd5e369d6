"""Compares the fast timing profile with RocketMQ's defaults for a start, a new topic and a leader kill.

    python benchmarks/failover.py --version 4.9.8 --rounds 3

Each round starts one cluster of each profile, in turn.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterator

from _pairs import options, timed

from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic, wait_topic_everywhere
from rmqkit.faults import kill_leader
from rmqkit.timing import FAST, STOCK


def steps(cluster: Cluster) -> Iterator[tuple[str, float]]:
    """Yield the duration of each step, in seconds."""
    assert cluster.start_times is not None
    yield "start, to the first acknowledged write", cluster.start_times.first_write_s
    create_topic(cluster, "orders", wait=False)
    yield "a new topic on every replica", timed(lambda: wait_topic_everywhere(cluster, "orders"))

    def kill() -> None:
        with kill_leader(cluster) as failover:
            outages.append(failover.failover_s)

    outages: list[float] = []
    block_s = timed(kill)
    yield "leader killed, to the first acknowledged send", outages[0]
    yield "the same, until the old leader has caught up", block_s


def main() -> None:
    """Alternate the two profiles ``--rounds`` times, and print medians, ranges and their ratio."""
    chosen = options(__doc__ or "", rounds=3)
    seen: dict[str, dict[str, list[float]]] = {}
    for _ in range(chosen.rounds):
        for timing in (STOCK, FAST):
            with Cluster.start(version=chosen.version, spec_overrides={"timing": timing}) as cluster:
                for name, seconds in steps(cluster):
                    seen.setdefault(name, {STOCK: [], FAST: []})[timing].append(seconds)
    print("| what | stock | fast | fast / stock |\n|---|---|---|---|")
    for name, times in seen.items():
        middle = {timing: statistics.median(values) for timing, values in times.items()}
        cells = [f"{middle[t]:.1f} s ({min(times[t]):.1f}–{max(times[t]):.1f})" for t in (STOCK, FAST)]
        print(f"| {name} | {cells[0]} | {cells[1]} | {middle[FAST] / middle[STOCK]:.2f} |")


if __name__ == "__main__":
    main()

"""Do many consumer groups slow down an idle leader, or a commit? Each has a retry topic, and offsets in two topics.

The clusters run at the same time, so that other load affects them alike. Needs Linux, and uses plain processes.
"""

from __future__ import annotations

import argparse
import json
import os
import time
from collections import defaultdict
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from _pairs import row, timed

from rmqkit import start_cluster
from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.cluster.cluster import wait_exited
from rmqkit.cluster.replication.mode import Peer

WARM_UP_S, IDLE_S = 30, 60


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("counts", type=int, nargs="*", default=[10, 10_000], help="numbers of consumer groups")
    options = {"timing": "stock", "java_opts": "", "timer_slack_ms": 0}
    with ExitStack() as stack:
        clusters = {}
        for count in parser.parse_args().counts:
            cluster = start_cluster(version="4.9.8", backend="process", fixes=True, **options)
            clusters[count] = stack.enter_context(cluster)
            restart_with_groups(clusters[count], count)
        time.sleep(WARM_UP_S)
        folders = {count: data_of(cluster, cluster.leader()) for count, cluster in clusters.items()}
        before_s = {count: cpu_s(folder) for count, folder in folders.items()}
        time.sleep(IDLE_S)
        for count, folder in folders.items():
            print(f"{count} groups: the idle leader uses {(cpu_s(folder) - before_s[count]) / IDLE_S:.1%} of a core")
        leaders = {count: cluster.broker(cluster.leader()) for count, cluster in clusters.items()}
        commits_s = defaultdict(list)
        for offset in range(1, 501):
            for count, leader in leaders.items():
                commit = partial(leader.update_consumer_offset, "events", 0, offset, consumer_group="worker-0")
                commits_s[count].append(timed(commit))
        for count, seconds in commits_s.items():
            row(f"{count} groups: a commit is answered", seconds)


def data_of(cluster: Cluster, peer: Peer) -> Path:
    assert isinstance(cluster.backend, ProcessBackend)
    return cluster.backend.data_of(cluster.process_id_of(peer))


def restart_with_groups(cluster: Cluster, count: int) -> None:
    """Write the tables as files, because RocketMQ saves all of them for each request that adds an entry."""
    groups = [f"worker-{number}" for number in range(count)]
    queues = {"events": 4} | {f"%RETRY%{group}": 1 for group in groups}
    topics = {name: {"topicName": name, "readQueueNums": n, "writeQueueNums": n} for name, n in queues.items()}
    offsets = {
        f"{topic}@{group}": dict.fromkeys(range(queues[topic]), 0)
        for group in groups
        for topic in ("events", f"%RETRY%{group}")
    }
    files = {
        "topics": {"topicConfigTable": topics},
        "subscriptionGroup": {"subscriptionGroupTable": {group: {"groupName": group} for group in groups}},
        "consumerOffset": {"offsetTable": offsets},
    }
    for peer in cluster.peers:
        cluster.terminate(peer)
    for peer in cluster.peers:
        wait_exited(cluster, peer)
        for name, table in files.items():
            (data_of(cluster, peer) / f"store/config/{name}.json").write_text(json.dumps(table))
    for peer in cluster.peers:
        cluster.start_process(peer)
    cluster.wait_ready()
    assert len(cluster.broker(cluster.leader()).subscription_groups()) >= count


def cpu_s(data: Path) -> float:
    """Return the CPU time of the JVM that has this folder."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "comm").read_text() == "java\n" and bytes(data) + b"/" in (process / "cmdline").read_bytes():
                user, system = (process / "stat").read_text().split()[13:15]
                return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
    raise SystemExit(f"no JVM uses {data}")


if __name__ == "__main__":
    main()

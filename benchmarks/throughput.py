"""Compares the Compose default with stock RocketMQ 4.9.8, under the load of the official Java client.

    python benchmarks/throughput.py                   # the main loads, in three rounds
    python benchmarks/throughput.py --loads others    # other kinds of sends, and distant hosts

Each round starts each variant anew, warms it up, and reads back every acknowledged message. Needs a JDK, 15 GB of disk
space, and the machine to itself. RMQKIT_BACKEND applies.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from rmqkit import Cluster, ClusterSpec, start_cluster
from rmqkit.cluster.backends.choice import process_backend
from rmqkit.cluster.backends.distribution import find_distribution
from rmqkit.cluster.topics import create_topic
from rmqkit.faults import Latency, inject
from rmqkit.settings import Settings

VERSION = "4.9.8"
Ask = Callable[[str], dict[str, float]]


@dataclass(frozen=True)
class Load:
    kind: str = "sync"
    threads: int = 16
    size: int = 1024
    topics: int = 1
    delay_ms: float = 0


MAIN = {
    "64 threads, 1 KB": Load(threads=64),
    "10 threads, 4 bytes": Load(threads=10, size=4),
    "1 thread, 128 bytes": Load(threads=1, size=128),
    "16 threads, 64 KB": Load(size=65536),
}
OTHERS = {
    **{kind: Load(kind) for kind in ("batch", "ordered", "delayed", "transactional")},
    "async": Load("async", threads=256),
    "oneway": Load("oneway", threads=1),
    "from send to delivery": Load("delivery", threads=1),
    "4 MB": Load(threads=2, size=4_000_000),
    "2 ms between hosts, 64 threads": Load(threads=64, delay_ms=2),
    "2 ms between hosts, 1 thread": Load(threads=1, delay_ms=2),
    "2,000 topics": Load(threads=64, topics=2000),
}
VARIANTS: dict[str, dict[str, Any]] = {
    "stock": {"timing": "stock", "config": {"flushDiskType": "ASYNC_FLUSH"}},
    "rmqkit": {"fixes": True, "timing": "fast", "config": {"flushDiskType": "SYNC_FLUSH"}},
    "master and slave": {"mode": "master-slave", "timing": "stock", "config": {"flushDiskType": "ASYNC_FLUSH"}},
}
# What test clusters change, back at the values of the Compose file.
PRODUCTION = {
    **ClusterSpec.stock().config,
    "sendMessageThreadPoolNums": str(psutil.cpu_count()),
    "mappedFileSizeCommitLog": str(1 << 30),
    "maxHashSlotNum": "5000000",
    "maxIndexNum": "20000000",
}


def cluster_of(variant: str, **more: Any) -> AbstractContextManager[Cluster]:
    options = {"java_opts": "", **VARIANTS[variant], **more}
    options["config"] = PRODUCTION | options["config"]
    return start_cluster(version=VERSION, timer_slack_ms=0, **options)


@contextmanager
def java_client(cluster: Cluster) -> Iterator[Ask]:
    """Yield a function that gives Load.java a line, and returns its answer."""
    libraries = find_distribution(process_backend(Settings.read(environ=os.environ)).cache, VERSION).home / "lib" / "*"
    with tempfile.TemporaryDirectory() as logs:
        command = ["java", "-Xmx2g", "-XX:+UseParallelGC", f"-Drocketmq.client.logRoot={logs}", "-cp", str(libraries)]
        command += [str(Path(__file__).with_name("Load.java")), cluster.namesrv_addr]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:

            def ask(line: str) -> dict[str, float]:
                assert client.stdin
                assert client.stdout
                print(line, file=client.stdin, flush=True)
                return dict(json.loads(next(answer for answer in client.stdout if answer.startswith("{"))))

            yield ask


def brokers_of(cluster: Cluster) -> list[psutil.Process]:
    """Return the brokers' JVMs, also those in containers: the processes that listen on their ports."""
    ports = {peer.listen_port for group in cluster.spec.groups for peer in group.peers}
    jvms = [process for process in psutil.process_iter(["name"]) if process.info["name"] == "java"]
    found = [process for process in jvms if listening_ports(process) & ports]
    if len(found) != len(ports):
        sys.exit(f"found {len(found)} of {len(ports)} brokers; run this as root on the brokers' machine, alone")
    return found


def listening_ports(process: psutil.Process) -> set[int]:
    # psutil reads this namespace's table of sockets, which lacks those of containers.
    own = {link.readlink().name for link in Path(f"/proc/{process.pid}/fd").iterdir() if link.exists()}
    rows = [line.split() for line in Path(f"/proc/{process.pid}/net/tcp").read_text().splitlines()[1:]]
    return {int(row[1].split(":")[1], 16) for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in own}


def cpu_s(processes: list[psutil.Process]) -> float:
    return sum(process.cpu_times().user + process.cpu_times().system for process in processes)


def measure(cluster: Cluster, ask: Ask, load: Load, *, name: str, seconds: int) -> dict[str, float]:
    """Send to new topics, and read them back."""
    topics = [f"{name}-{number}" for number in range(load.topics)]
    for topic in topics:
        create_topic(cluster, topic, queues=8 if load.topics == 1 else 1, wait=False)
    brokers = brokers_of(cluster)
    with inject(cluster, Latency("leader", ms=load.delay_ms), wait=False) if load.delay_ms else nullcontext():
        before_s = cpu_s(brokers)
        sent = ask(f"{load.kind} {load.threads} {load.size} {seconds} {' '.join(topics)}")
        used_s = cpu_s(brokers) - before_s
    read = ask("read")
    count = sent["acknowledged"]
    if read["missing"] or not count:
        sys.exit(f"{load}: {read['missing']} of {count} acknowledged messages cannot be read")
    figures = {"messages/s": count / sent["s"], "CPU µs/message": 1e6 * used_s / count, "failed sends": sent["failed"]}
    if load.kind != "oneway":
        figures |= {"p50 ms": sent["p50_ms"], "p99 ms": sent["p99_ms"], "read back/s": count / read["s"]}
    return figures


def run_round(variant: str, loads: dict[str, Load], options: argparse.Namespace) -> dict[str, dict[str, float]]:
    results = {}
    with cluster_of(variant) as cluster, java_client(cluster) as ask:
        measure(cluster, ask, Load(threads=32, size=512), name="warm-up", seconds=options.warm_up)
        for number, (name, load) in enumerate(loads.items()):
            if not (load.delay_ms and "mode" in VARIANTS[variant]):  # the fault delays only Raft
                results[name] = measure(cluster, ask, load, name=f"load{number}", seconds=options.seconds)
                print(variant, name, {key: round(value, 1) for key, value in results[name].items()}, file=sys.stderr)
    return results


def report(rounds: dict[str, list[dict[str, dict[str, float]]]]) -> None:
    """Print each median, and its ratios to the first variant's figures of the same rounds."""
    baseline = next(iter(rounds.values()))
    for load, figures in baseline[0].items():
        print(load)
        for figure in figures:
            for variant, results in rounds.items():
                if load not in results[0]:
                    continue
                values = [result[load][figure] for result in results]
                line = f"  {figure:15} {variant:17} {statistics.median(values):10.1f}"
                theirs = [result[load][figure] for result in baseline]
                if results is not baseline and all(theirs):
                    ratios = [mine / other for mine, other in zip(values, theirs, strict=True)]
                    line += f"  ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
                print(line)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--loads", choices=["main", "others"], default="main")
    parser.add_argument("--variants", nargs="+", choices=VARIANTS, default=list(VARIANTS))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--warm-up", type=int, default=60, metavar="SECONDS")
    parser.add_argument("--seconds", type=int, default=10, help="for each load")
    options = parser.parse_args()
    rounds = defaultdict(list)
    for variant in options.variants * options.rounds:
        rounds[variant].append(run_round(variant, MAIN if options.loads == "main" else OTHERS, options))
    report(rounds)


if __name__ == "__main__":
    main()

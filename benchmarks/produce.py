"""Producing: the built-in client compared with RocketMQ's benchmark Producer, on the same cluster and network.

    python benchmarks/produce.py --version 4.9.8 --rounds 4
    python benchmarks/produce.py --version 4.9.8 --modes sync,pipelined,batch --processes 2

In each round, every side warms up and is then measured at the broker for ``--seconds``. The Java side is
org.apache.rocketmq.example.benchmark.Producer with ``--threads`` synchronous threads, as in the tutorial.
"""

from __future__ import annotations

import argparse
import json
import signal
import subprocess
import sys
import threading
from collections.abc import Callable

from _pairs import ratio
from _sides import Rate, Site, add_place, full_speed, measured, rate_row

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.producer import Producer
from rmqkit.cluster.topics import create_topic
from rmqkit.settings import DEFAULT_VERSION
from rmqkit.transport.pool import ChannelPool

BATCH = 32


def send_for_ever(task: dict[str, object]) -> None:
    """Send with the built-in client in a child process, until the process is stopped."""
    modes: dict[str, Callable[[ChannelPool, dict[str, object]], None]] = {
        "sync": _sync,
        "pipelined": _pipelined,
        "batch": _batch,
    }
    work = modes[str(task["mode"])]
    # All threads share one pool, and so one connection per broker, like the single Java client.
    with ChannelPool() as pool:
        for _ in range(int(str(task["threads"]))):
            threading.Thread(target=work, args=(pool, task), daemon=True).start()
        signal.pause()


def _servers(task: dict[str, object]) -> list[str]:
    return str(task["nameservers"]).split(";")


def _message(task: dict[str, object]) -> OutgoingMessage:
    return OutgoingMessage(str(task["topic"]), b"x" * int(str(task["bytes"])))


def _sync(pool: ChannelPool, task: dict[str, object]) -> None:
    producer = Producer(pool, _servers(task))
    while True:
        producer.send_message(_message(task))


def _batch(pool: ChannelPool, task: dict[str, object]) -> None:
    producer = Producer(pool, _servers(task))
    while True:
        producer.send_batch([_message(task) for _ in range(BATCH)])


def _pipelined(pool: ChannelPool, task: dict[str, object]) -> None:
    from rmqkit.client.producer import PipelinedProducer  # noqa: PLC0415 - the other modes do not need it

    with PipelinedProducer(pool, _servers(task), window=int(str(task["window"]))) as producer:
        while True:
            producer.submit(_message(task))


def ours(site: Site, options: argparse.Namespace, mode: str) -> Rate:
    """Run one turn of the built-in client, with the threads split over ``--processes`` (one each if pipelined)."""
    per_process = 1 if mode == "pipelined" else max(1, options.threads // options.processes)
    task = {"mode": mode, "threads": per_process, "topic": options.topic, "bytes": options.bytes}
    task |= {"nameservers": site.cluster.namesrv_addr, "window": options.window}
    command = site.ours(__file__, "--task", json.dumps(task))
    processes = [subprocess.Popen(command) for _ in range(options.processes)]
    try:
        pids = [process.pid for process in processes]
        return measured(site, options.topic, pids, warm_s=options.warm, seconds=options.seconds)
    finally:
        for process in processes:
            process.kill()
            process.wait()


def java(site: Site, options: argparse.Namespace) -> Rate:
    """Run one turn of RocketMQ's benchmark class."""
    words = ["-n", site.cluster.namesrv_addr, "-t", options.topic, "-w", str(options.threads), "-s", str(options.bytes)]
    with site.java_main("Producer", *words) as pid:
        return measured(site, options.topic, [pid], warm_s=options.warm, seconds=options.seconds)


def options() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--version", default=DEFAULT_VERSION)
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=8.0)
    parser.add_argument("--warm", type=float, default=6.0, help="seconds before each measurement (JIT)")
    parser.add_argument("--threads", type=int, default=10)
    parser.add_argument("--processes", type=int, default=1, help="of ours, to share the threads")
    parser.add_argument("--bytes", type=int, default=128)
    parser.add_argument("--window", type=int, default=256)
    parser.add_argument("--modes", default="sync", help="of ours, separated by commas: sync, pipelined, batch")
    add_place(parser)
    chosen = parser.parse_args()
    # BenchmarkTest is a system topic with 1024 queues, which brokers create themselves.
    chosen.topic = "rmqkit-benchmark"
    return chosen


def main() -> None:
    """Alternate the sides, ``--rounds`` times."""
    if sys.argv[1:2] == ["--task"]:
        send_for_ever(json.loads(sys.argv[2]))
        return
    chosen = options()
    modes = chosen.modes.split(",")
    figures: dict[str, list[Rate]] = {}
    with full_speed(chosen.version) as cluster:
        site = Site(cluster, chosen.place)
        create_topic(cluster, chosen.topic, queues=8)
        _warm_up(site, chosen, modes)
        for _ in range(chosen.rounds):
            figures.setdefault("Java benchmark Producer", []).append(java(site, chosen))
            for mode in modes:
                figures.setdefault(f"built-in, {mode}", []).append(ours(site, chosen, mode))
    print(f"{chosen.version}, {chosen.place} the cluster's network, {chosen.threads} threads, {chosen.bytes} bytes")
    show(figures)


def _warm_up(site: Site, chosen: argparse.Namespace, modes: list[str]) -> None:
    """Run an unmeasured turn of each side, because the brokers' JIT compilers are busy for the first minute."""
    java(site, chosen)
    for mode in modes:
        ours(site, chosen, mode)


def show(figures: dict[str, list[Rate]]) -> None:
    """Print each side's rate, our ratio to Java, and our gain over our own synchronous sends."""
    for name, rates in figures.items():
        rate_row(name, rates)
    for base in ("Java benchmark Producer", "built-in, sync"):
        for name, rates in figures.items():
            if base in figures and name not in ("Java benchmark Producer", base):
                ratio(f"{name} / {base}", [rate.per_s for rate in rates], [rate.per_s for rate in figures[base]])


if __name__ == "__main__":
    main()

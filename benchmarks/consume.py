"""Consuming: the built-in client and the Java push consumer drain the same topic from the same network.

    python benchmarks/consume.py --version 4.9.8 --count 200000 --rounds 3

The topic is filled once. The sides then take turns draining it from the first message, each time in a new group. The
time is measured from the first received message to the last, and also from the start of the client. The Java side is
DefaultMQPushConsumer with its defaults, run by rmqkit's Java driver, which only counts. RocketMQ's benchmark Consumer
works the same way, but prints a rate every ten seconds and never reports completion.
"""

from __future__ import annotations

import argparse
import json
import resource
import secrets
import subprocess
import sys
import time
from collections.abc import Callable

from _pairs import ratio, row
from _sides import Rate, Site, add_place, cpu_s, full_speed, rate_row

from rmqkit.client.consumer import GroupConsumer
from rmqkit.cluster.topics import create_topic
from rmqkit.drivers import Target
from rmqkit.drivers.java import JavaConsumer, JavaContainer, JavaProcess
from rmqkit.settings import DEFAULT_VERSION
from rmqkit.waiting import Pending, wait_until

LIMIT_S = 600.0
SLOWEST_FILL_PER_S = 500


def drain(task: dict[str, object]) -> None:
    """Drain the topic in a child process. Prints the times of the first and last message, and the CPU time."""
    wanted, topic, group = int(str(task["count"])), str(task["topic"]), str(task["group"])
    servers = str(task["nameservers"]).split(";")
    with GroupConsumer(servers, consumer_group=group, topics={topic: "*"}) as consumer:
        _count(consumer.poll, wanted)


def _count(poll: Callable[[float], tuple[object, ...]], wanted: int) -> None:
    began, first, count, size = time.monotonic(), 0.0, 0, 0
    while count < wanted:
        came = poll(5.0)
        if came and not count:
            first = time.monotonic()
        count += len(came)
        size += sum(len(message.body) for message in came)  # type: ignore[attr-defined]
        if time.monotonic() - began > LIMIT_S:
            raise SystemExit(f"{count} of {wanted} messages within {LIMIT_S:g} s")
    ended = time.monotonic()
    used = resource.getrusage(resource.RUSAGE_SELF)
    line = {"drain_s": ended - first, "whole_s": ended - began, "count": count, "bytes": size}
    print(json.dumps({**line, "cpu_s": used.ru_utime + used.ru_stime}), flush=True)


def ours(site: Site, options: argparse.Namespace) -> tuple[Rate, float]:
    """Drain once with the built-in client. Also returns the seconds since the client started."""
    task = {"count": options.count, "topic": options.topic, "group": f"ours-{secrets.token_hex(4)}"}
    task["nameservers"] = site.cluster.namesrv_addr
    command = site.ours(__file__, "--task", json.dumps(task))
    report = json.loads(
        subprocess.run(command, check=True, capture_output=True, text=True, timeout=LIMIT_S + 60).stdout
    )
    return Rate(report["count"] / report["drain_s"], report["cpu_s"] * 1e6 / report["count"]), report["whole_s"]


def java(site: Site, options: argparse.Namespace) -> tuple[Rate, float]:
    """Drain once with the Java push consumer. Also returns the seconds since the client started."""
    target = Target.of(site.cluster)
    group = f"java-{secrets.token_hex(4)}"
    with JavaProcess(JavaContainer.inside(site.cluster, network=site.network), heap="1g", java_options="") as process:
        assert site.cluster.backend is not None
        pid = int(site.cluster.backend.client.api.inspect_container(process.container)["State"]["Pid"])
        cpu, began = cpu_s(pid), time.monotonic_ns()  # System.nanoTime is the same clock
        # Its defaults: 20 threads, one message per callback, 32 per pull.
        with JavaConsumer(
            target, topic=options.topic, consumer_group=group, process=process, count_only=True, threads=20
        ) as consumer:
            wait_until(
                lambda: consumer.counted()[0] >= options.count or Pending(f"{consumer.counted()[0]} have come"),
                label="the Java consumer has drained the topic",
                timeout_s=LIMIT_S,
                interval_s=0.2,
            )
            count, first, last = consumer.counted()
        spent_s = cpu_s(pid) - cpu
    return Rate(count / ((last - first) / 1e9), spent_s * 1e6 / count), (last - began) / 1e9


def fill(site: Site, options: argparse.Namespace) -> None:
    """Fill the topic with pipelined ``rmqkit load``. A million synchronous sends would take 15 minutes."""
    words = ["--namesrv", site.cluster.namesrv_addr, "--topic", options.topic, "--size", str(options.bytes)]
    words += ["--threads", "2", "--window", "32", "--count", str(options.count)]
    began = time.monotonic()
    # It exits with 1 if a busy broker rejected a message. Only the stored messages matter here.
    result = subprocess.run(
        site.ours("-m", "rmqkit", "load", "produce", *words),
        check=False,
        capture_output=True,
        text=True,
        timeout=LIMIT_S + options.count / SLOWEST_FILL_PER_S,
    )
    if result.returncode not in (0, 1):
        raise SystemExit(f"the topic could not be filled:\n{result.stderr}")
    options.count = site.stored(options.topic)
    print(f"filled: {options.count} messages in {time.monotonic() - began:.1f} s", flush=True)


def main() -> None:
    """Fill once, then alternate the sides, ``--rounds`` times."""
    if sys.argv[1:2] == ["--task"]:
        drain(json.loads(sys.argv[2]))
        return
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--version", default=DEFAULT_VERSION)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--count", type=int, default=200_000)
    parser.add_argument("--bytes", type=int, default=128)
    add_place(parser)
    chosen = parser.parse_args()
    # BenchmarkTest is a system topic with 1024 queues, which brokers create themselves.
    chosen.topic = "rmqkit-benchmark"
    sides: dict[str, Callable[[Site, argparse.Namespace], tuple[Rate, float]]] = {
        "Java push consumer": java,
        "built-in group consumer": ours,
    }
    rates: dict[str, list[Rate]] = {name: [] for name in sides}
    whole: dict[str, list[float]] = {name: [] for name in sides}
    with full_speed(chosen.version) as cluster:
        site = Site(cluster, chosen.place)
        create_topic(cluster, chosen.topic, queues=8)
        fill(site, chosen)
        for _ in range(chosen.rounds):
            for name, side in sides.items():
                rate, seconds = side(site, chosen)
                rates[name].append(rate)
                whole[name].append(seconds)
    print(f"{chosen.version}, {chosen.place} the cluster's network, {chosen.count} messages of {chosen.bytes} bytes")
    for name in sides:
        rate_row(name, rates[name])
        row(f"{name}, from its start to the last", whole[name])
    theirs, mine = (list(each) for each in rates.values())
    ratio("built-in / Java", [rate.per_s for rate in mine], [rate.per_s for rate in theirs])


if __name__ == "__main__":
    main()

"""NameServer throughput: route queries and registrations per second, compared with a broker's responses.

    python benchmarks/nameserver.py --version 4.9.8 --rounds 5

The control is GET_BROKER_RUNTIME_INFO on the leader: another small response from another process, with the same network
and client. Registrations simulate a master with a given number of topics, either all unchanged or all changed, as after
a failover. Each connection has its own process, so that the GIL is not measured. They start together and do not decode
responses.

When client and servers share cores, the server's CPU time per response says more than the response rate: it gives the
rate that a dedicated core could sustain. It includes the server's background work, which is negligible for a
NameServer.
"""

from __future__ import annotations

import argparse
import itertools
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache

from _pairs import ratio
from _sides import Site, add_place, cpu_s, full_speed

from rmqkit.client.request import send_request
from rmqkit.cluster.topics import create_topic
from rmqkit.protocol.codes import RequestCode
from rmqkit.settings import DEFAULT_VERSION
from rmqkit.transport.pool import ChannelPool

TOPIC = "rmqkit-benchmark"
CONNECTIONS = (1, 10)
TOPICS = (1_000, 10_000)
READY, GO = "ready\n", "go\n"


@dataclass(frozen=True)
class Asked:
    """A request to one server. The CPU time of ``container`` is measured. Registrations also have ``topics``."""

    name: str
    address: str
    code: RequestCode
    container: str
    connections: int = 1
    topics: int = 0
    changed: bool = False


@dataclass(frozen=True)
class Turn:
    """The result of one turn: responses per second over all connections, and the server's CPU time per response."""

    per_s: float
    server_us: float


def questions(code: int, topics: int, *, changed: bool) -> Iterator[tuple[dict[str, object], bytes]]:
    """Yield the header fields and body of each request."""
    if code == RequestCode.GET_ROUTEINTO_BY_TOPIC:
        yield from itertools.repeat(({"topic": TOPIC, "acceptStandardJsonOnly": True}, b""))
    if code != RequestCode.REGISTER_BROKER:
        yield from itertools.repeat(({}, b""))
    # A fake broker, which the NameServer forgets when the connection closes.
    ext = {"brokerName": TOPIC, "brokerAddr": "127.0.0.1:1", "clusterName": TOPIC, "haServerAddr": "127.0.0.1:2"}
    for version in itertools.count() if changed else itertools.repeat(0):
        yield {**ext, "brokerId": 0}, registration(topics, version)


@cache
def topic_table(topics: int) -> bytes:
    """Return this many topics in TopicConfig format, with 20-letter names."""
    config = '"order":false,"perm":6,"readQueueNums":8,"topicFilterType":"SINGLE_TAG"'
    names = [f"rmqkit-benchm-{number:06d}" for number in range(topics)]
    return ",".join(f'"{n}":{{{config},"topicName":"{n}","topicSysFlag":0,"writeQueueNums":8}}' for n in names).encode()


def registration(topics: int, version: int) -> bytes:
    """Return a RegisterBrokerBody as a broker writes it."""
    head = (
        f'{{"filterServerList":[],"topicConfigSerializeWrapper":{{"dataVersion":{{"counter":{version},"timestamp":1}},'
    )
    return head.encode() + b'"topicConfigTable":{' + topic_table(topics) + b"}}}"


def ask_on(address: str, code: int, topics: int, changed: bool, seconds: float) -> tuple[int, float]:  # noqa: FBT001
    """Send requests on one connection in a child process. Measures the responses and the elapsed seconds.

    It connects, reports that it is ready, and waits for the start signal.
    """
    count = 0
    asked = questions(code, topics, changed=changed)
    with ChannelPool() as pool:

        def once() -> None:
            ext, body = next(asked)
            send_request(pool, address, RequestCode(code), ext=ext, body=body, timeout_s=10.0)

        once()
        print(READY, end="", flush=True)
        if sys.stdin.readline() != GO:
            raise SystemExit("nobody gave the word to begin")
        began = time.perf_counter()
        while (spent := time.perf_counter() - began) < seconds:
            once()
            count += 1
    return count, spent


def turn(site: Site, asked: Asked, *, seconds: float) -> Turn:
    """Run all connections in parallel."""
    assert site.cluster.backend is not None
    pid = int(site.cluster.backend.client.api.inspect_container(asked.container)["State"]["Pid"])
    told = json.dumps([asked.address, int(asked.code), asked.topics, asked.changed, seconds])
    command = site.ours(__file__, "--ask", told)
    with ExitStack() as stack:
        children = [
            stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
            for _ in range(asked.connections)
        ]
        reports = []
        for child in children:
            assert child.stdout is not None
            if child.stdout.readline() != READY:
                raise SystemExit(f"{asked.name}: a client did not connect")
        before = cpu_s(pid)
        for child in children:
            assert child.stdin is not None
            child.stdin.write(GO)
            child.stdin.flush()
        for child in children:
            assert child.stdout is not None
            reports.append(child.stdout.read())
        spent = cpu_s(pid) - before
    if any(child.returncode for child in children):
        raise SystemExit(f"{asked.name}: a client failed")
    parts = [json.loads(each) for each in reports]
    total = sum(count for count, _ in parts)
    return Turn(sum(count / took for count, took in parts), spent * 1e6 / total)


def row(name: str, turns: Sequence[Turn]) -> None:
    """Format responses per second, the server's CPU time per response, and the resulting rate per core."""
    rates = [each.per_s for each in turns]
    cost = statistics.median(each.server_us for each in turns)
    print(
        f"{name:44s} min {min(rates):8.0f}  median {statistics.median(rates):8.0f}  max {max(rates):8.0f} a second"
        f"  {cost:8.1f} µs of the server's processor each: {1e6 / max(cost, 0.1):8.0f} a second for a core"
        f"  (n={len(turns)})",
        flush=True,
    )


def sides(site: Site) -> list[Asked]:
    """List the cases: queries and the control, over one and ten connections, followed by registrations."""
    cluster = site.cluster
    assert cluster.spec is not None
    leader, server = cluster.leader(), cluster.spec.nameservers[0]
    assert leader.address is not None
    there, own = cluster.process_id_of(server.name), cluster.process_id_of(leader)
    found = []
    for number in CONNECTIONS:
        over = f"{number} connection{'s' if number > 1 else ''}"
        found += [
            Asked(f"route, {over}", server.address, RequestCode.GET_ROUTEINTO_BY_TOPIC, there, number),
            Asked(f"runtime info, {over}", leader.address, RequestCode.GET_BROKER_RUNTIME_INFO, own, number),
        ]
    for topics, changed in itertools.product(TOPICS, (False, True)):
        name = f"registration, {topics:,} topics, {'all changed' if changed else 'none changed'}"
        found.append(Asked(name, server.address, RequestCode.REGISTER_BROKER, there, 1, topics, changed))
    return found


def compare(site: Site, *, rounds: int, seconds: float) -> None:
    """Measure all sides in turn, after one warm-up turn each."""
    figures: dict[str, list[Turn]] = {}
    all_sides = sides(site)
    for number in range(rounds + 1):
        for asked in all_sides:
            result = turn(site, asked, seconds=seconds)
            if number:
                figures.setdefault(asked.name, []).append(result)
    for name, turns in figures.items():
        row(name, turns)
    rates = [[each.per_s for each in turns] for turns in figures.values()]
    for number, connections in enumerate(CONNECTIONS):
        ratio(f"route / runtime info, connections: {connections}", rates[2 * number], rates[2 * number + 1])
    ratio(f"route, {CONNECTIONS[1]} connections / {CONNECTIONS[0]}", rates[2], rates[0])


def main() -> None:
    """Start a cluster with one topic of eight queues, and measure."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--version", default=DEFAULT_VERSION)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=4.0)
    parser.add_argument("--ask", help=argparse.SUPPRESS)
    add_place(parser)
    chosen = parser.parse_args()
    if chosen.ask:
        json.dump(ask_on(*json.loads(chosen.ask)), sys.stdout)
        return
    with full_speed(chosen.version) as cluster:
        create_topic(cluster, TOPIC, queues=8)
        print(f"{chosen.version}, {chosen.place} the cluster's network", flush=True)
        compare(Site(cluster, chosen.place), rounds=chosen.rounds, seconds=chosen.seconds)


if __name__ == "__main__":
    main()

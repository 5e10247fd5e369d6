"""Compares the interceptor with a direct connection: the throughput of sends, and the time of a failover test.

    python benchmarks/interceptor.py --version 4.9.8 --rounds 3

Both use the official Java client in processes of its own, and a DLedger group of plain processes. Needs JDK 25.
"""

from __future__ import annotations

import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from _pairs import options, ratio, row

from rmqkit import Sandbox, open_sandbox, start_cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.faults import Kill

sys.path.append(str(Path(__file__).parents[1] / "tests" / "support"))
from official_clients import JAVA, Client, command_of

PAIRS_PER_ROUND = 3
WARM_UP_MS, MEASURE_MS = 6000, 1000


def start_clients(stack: ExitStack, sandbox: Sandbox, name: str) -> list[Client]:
    """Start a client of the interceptor and a direct one, each with a new topic."""
    cluster = sandbox.cluster
    clients = []
    for side, address in (("intercepted", sandbox.namesrv_addr), ("direct", cluster.namesrv_addr)):
        create_topic(cluster, topic := f"{name}-{side}", queues=4)
        clients.append(stack.enter_context(Client(JAVA, address, topic, version=cluster.spec.version)))
    for client in clients:
        client.produce_until_acknowledged("first")
    return clients


def compare_throughput(sandbox: Sandbox, pairs: int) -> None:
    """Alternate synchronous sends of 128 bytes. The interceptor records all of them."""
    with ExitStack() as stack:
        clients = start_clients(stack, sandbox, "speed")
        for client in clients:
            client.do("flood", threads=16, ms=WARM_UP_MS)
        for threads in (1, 16):
            rates: dict[Client, list[float]] = {client: [] for client in clients}
            for pair in range(pairs):
                for client in reversed(clients) if pair % 2 else clients:
                    rates[client].append(float(client.do("flood", threads=threads, ms=MEASURE_MS)))
            intercepted, direct = map(statistics.median, rates.values())
            print(f"threads={threads}: {intercepted:.0f} messages/s intercepted, {direct:.0f} direct (medians)")
            ratio("throughput, intercepted / direct (aim 0.9)", *rates.values())


def failover_tests(sandbox: Sandbox, number: int) -> list[float]:
    """Return the seconds of a test on each side: start the client, consume, kill the leader, send and consume again.

    Both sides share the start and the kill. The times leave out the start of the cluster and the old leader's return.
    """
    began = time.monotonic()

    def finish(client: Client) -> float:
        client.produce_until_acknowledged("after")
        client.wait_handled("after", timeout_s=90)
        return time.monotonic() - began

    with ExitStack() as stack:
        clients = start_clients(stack, sandbox, f"failover-{number}")
        for client in clients:
            client.consume("from-first")
        for client in clients:
            client.wait_handled("first", timeout_s=90)
        with sandbox.inject(Kill("leader")), ThreadPoolExecutor() as pool:
            return list(pool.map(finish, clients))


def main() -> None:
    """Measure both, and print the ratios."""
    chosen = options(__doc__ or "", rounds=3, version="4.9.8")
    command_of(JAVA, chosen.version)
    # With fast timing, a full load can cause an election.
    with (
        start_cluster(version=chosen.version, backend="process", timing="stock") as cluster,
        open_sandbox(cluster) as sandbox,
    ):
        compare_throughput(sandbox, chosen.rounds * PAIRS_PER_ROUND)
    with (
        start_cluster(version=chosen.version, backend="process", timing="fast") as cluster,
        open_sandbox(cluster) as sandbox,
    ):
        stable, direct = zip(*(failover_tests(sandbox, number) for number in range(chosen.rounds)), strict=True)
    row("failover test, stable address", stable)
    row("failover test, direct", direct)
    ratio("failover test, stable / direct (aim 0.33)", stable, direct)


if __name__ == "__main__":
    main()

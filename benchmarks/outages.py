"""Shows what official clients with their default settings notice of a failover, with stock 4.9.8 and with the fixes.

    python benchmarks/outages.py
    python benchmarks/outages.py --variants rmqkit --clients java --events restart crash

Each client has a topic, a push consumer, and two threads that send plain and ordered messages, each after a pause of
20 ms. All clients run at once, and so meet the same events. Needs a JDK, Go, the extra "native", ten minutes, and the
machine to itself. The brokers are plain processes in the machine's own network, like those of the Compose file.
"""

import argparse
import itertools
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from unittest import mock

from throughput import VERSION, cluster_of

from rmqkit import Cluster, RmqkitError
from rmqkit.cluster.backends import process
from rmqkit.cluster.backends.choice import process_backend
from rmqkit.cluster.backends.distribution import find_distribution
from rmqkit.cluster.cluster import wait_exited
from rmqkit.cluster.topics import create_topic
from rmqkit.settings import Settings
from rmqkit.timing import ROUTE_REFRESH_S
from rmqkit.waiting import Pending, wait_until

PROGRAMS = Path(__file__).with_name("steady")
GO_MODULE = Path(__file__).parents[1] / "tests/support/clients"
CLIENTS = ("java", "cpp", "go", "java-1s")
PAUSE_S = 10
TIMEOUT_S = 180


@dataclass(frozen=True)
class Figures:
    """Of the messages of one event. The outage is a sender's longest time without an acknowledgement."""

    sends: int
    failed: int
    outage_s: float
    slowest_delivery_s: float
    repeats: int
    lost: int
    errors: list[str]


class Client:
    """Notes when a program in steady/ prints ``try``, ``ack``, ``fail`` or ``got``, each with the name of a message."""

    def __init__(self, lines: Iterator[str]) -> None:
        self._times: dict[str, dict[str, float]] = defaultdict(dict)
        self._deliveries = Counter[str]()
        self._errors: dict[str, str] = {}
        self._thread = threading.Thread(target=self._read, args=(lines,), daemon=True)
        self._thread.start()

    def finish(self) -> None:
        """Wait for the last line of a program that has ended."""
        self._thread.join(TIMEOUT_S)

    def _read(self, lines: Iterator[str]) -> None:
        for line in lines:
            verb, name, error, *_ = *line.rstrip().split(maxsplit=2), "", "", ""
            self._times[verb].setdefault(name, time.monotonic())
            self._deliveries[name] += verb == "got"
            if verb == "fail":
                self._errors[name] = error[:300]

    def _tried(self, began: float, ended: float) -> dict[str, float]:
        return {name: at for name, at in self._times["try"].copy().items() if began <= at < ended}

    def works(self, since: float) -> bool:
        """Return whether messages of both kinds have been sent and delivered."""
        got = self._times["got"]
        return len({name.partition("-")[0] for name in self._tried(since, time.monotonic()) if name in got}) == 2

    def missing(self, began: float, ended: float) -> int:
        return sum(name in self._times["ack"] and name not in self._times["got"] for name in self._tried(began, ended))

    def figures(self, began: float, ended: float) -> Figures:
        tried = self._tried(began, ended)
        acknowledged, got = self._times["ack"], self._times["got"]
        outages = []
        for kind in ("plain", "ordered"):
            moments = [acknowledged[name] for name in tried if name.startswith(kind) and name in acknowledged]
            outages += [later - earlier for earlier, later in itertools.pairwise([began, *moments, ended])]
        return Figures(
            sends=len(tried),
            failed=sum(name in self._errors for name in tried),
            outage_s=max(outages),
            slowest_delivery_s=max((got[name] - at for name, at in tried.items() if name in got), default=0),
            repeats=sum(max(self._deliveries[name] - 1, 0) for name in tried),
            lost=self.missing(began, ended),
            errors=[self._errors[name] for name in tried if name in self._errors][:3],
        )


def command_of(client: str, folder: Path, nameservers: str, route_s: float) -> list[str]:
    if client == "go":
        subprocess.run(["go", "build", "-C", GO_MODULE, "-o", folder / "go", PROGRAMS / "steady.go"], check=True)
        return [str(folder / "go"), nameservers, client]
    if client == "cpp":
        return [sys.executable, str(PROGRAMS / "steady.py"), nameservers, client]
    libraries = find_distribution(process_backend(Settings.read(environ=os.environ)).cache, VERSION).home / "lib" / "*"
    java = [
        "java",
        "-XX:TieredStopAtLevel=1",
        "-XX:+UseSerialGC",
        "--sun-misc-unsafe-memory-access=allow",
        f"-Duser.home={folder}",
        "-cp",
        str(libraries),
    ]
    interval_s = 1 if client == "java-1s" else route_s
    interval = [] if interval_s == ROUTE_REFRESH_S else [str(int(interval_s * 1000))]
    return [*java, str(PROGRAMS / "Steady.java"), nameservers, client, *interval]


@contextmanager
def running(client: str, cluster: Cluster, route_s: float) -> Iterator[Client]:
    create_topic(cluster, client, queues=4)
    with tempfile.TemporaryDirectory() as folder:
        command = command_of(client, Path(folder), cluster.namesrv_addr, route_s)
        environment = os.environ | {"HOME": folder}
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
        ) as program:
            assert program.stdout
            reader = Client(program.stdout)
            try:
                yield reader
            finally:
                program.kill()
                reader.finish()


def await_clients(clients: dict[str, Client]) -> None:
    now = time.monotonic()

    def probe() -> Pending | None:
        waiting = [
            name
            for name, client in clients.items()
            if not client.works(now) or client.missing(now, time.monotonic() - 2)
        ]
        return Pending(", ".join(waiting)) if waiting else None

    wait_until(probe, label="all clients send and receive", timeout_s=TIMEOUT_S, interval_s=0.5)


def restart(cluster: Cluster, *, of_all: bool = False) -> None:
    leader = cluster.leader()
    for peer in [*(peer for peer in cluster.peers if of_all and peer != leader), leader]:
        cluster.terminate(peer)
        wait_exited(cluster, peer)
        cluster.start_process(peer)
        cluster.wait_ready()


def crash(cluster: Cluster) -> None:
    leader = cluster.leader()
    cluster.kill(leader)
    cluster.start_process(leader)


def pause(cluster: Cluster, seconds: float = PAUSE_S) -> None:
    leader = cluster.leader()
    cluster.pause(leader)
    time.sleep(seconds)
    cluster.unpause(leader)


EVENTS: dict[str, Callable[[Cluster], None]] = {
    "restart": restart,
    "rolling": lambda cluster: restart(cluster, of_all=True),
    "crash": crash,
    "pause": pause,
    "dead-host": lambda cluster: pause(cluster, 75),  # silent for two route intervals and an election
}


@contextmanager
def unrelayed_cluster(variant: str, route_s: float) -> Iterator[Cluster]:
    """A published port would accept connections for a dead broker, and hide its resets."""
    backend = process_backend(Settings.read(environ=os.environ))
    java_opts = f"-Drmqkit.drainSeconds={int(route_s) + 3}"
    with (
        mock.patch.object(process, "network_unsupported_reason", return_value="the benchmark wants none"),
        cluster_of(variant, backend=backend, java_opts=java_opts, timeout_s=TIMEOUT_S) as cluster,
    ):
        yield cluster


def measure(variant: str, options: argparse.Namespace) -> Iterator[tuple[str, str, Figures]]:
    """Each event lasts until every client has asked for its route, and works again."""
    with unrelayed_cluster(variant, options.route_seconds) as cluster, ExitStack() as stack:
        clients = {name: stack.enter_context(running(name, cluster, options.route_seconds)) for name in options.clients}
        await_clients(clients)
        periods = {}
        for event in options.events:
            began = time.monotonic()
            EVENTS[event](cluster)
            time.sleep(max(began + options.route_seconds + 3 - time.monotonic(), 0))
            cluster.wait_ready()
            await_clients(clients)
            periods[event] = began, time.monotonic()
        first, last = min(periods.values())[0], time.monotonic()
        try:
            wait_until(
                lambda: Pending("some") if any(each.missing(first, last) for each in clients.values()) else None,
                label="all acknowledged messages arrive",
                timeout_s=2 * ROUTE_REFRESH_S,
            )
        except RmqkitError as error:
            print(error, file=sys.stderr)
        await_clients(clients)
        for (event, period), (name, client) in itertools.product(periods.items(), clients.items()):
            yield event, name, client.figures(*period)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--variants", nargs="+", choices=("stock", "rmqkit"), default=["stock", "rmqkit"])
    parser.add_argument(
        "--clients", nargs="+", choices=CLIENTS, default=CLIENTS, help="java-1s asks for routes every second"
    )
    parser.add_argument("--events", nargs="+", choices=EVENTS, default=list(EVENTS))
    parser.add_argument(
        "--route-seconds", type=float, default=ROUTE_REFRESH_S, help="shortens a run of the Java client"
    )
    parser.add_argument("--json", action="store_true", help="print one object for each row, with the first errors")
    options = parser.parse_args()
    if not options.json:
        print("| Cluster | Event | Client | Failed sends | Outage (s) | Slowest delivery (s) | Repeats | Lost |")
        print("|---" * 8 + "|")
    for variant in options.variants:
        for event, client, seen in measure(variant, options):
            row = [variant, event, client, f"{seen.failed} of {seen.sends}", f"{seen.outage_s:.1f}"]
            row += [f"{seen.slowest_delivery_s:.1f}", str(seen.repeats), str(seen.lost)]
            record = {"cluster": variant, "event": event, "client": client, **asdict(seen)}
            print(json.dumps(record) if options.json else f"| {' | '.join(row)} |", flush=True)


if __name__ == "__main__":
    main()

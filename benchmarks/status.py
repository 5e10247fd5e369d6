"""Status in process and as a command, compared with ``mqadmin clusterList`` in a container of the same cluster.

The in-process status is measured by a child in the same network as mqadmin (``--place``), after hundreds of warm-up
requests. It shows what a monitoring service sees, not the cost of the first request after a start.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
from functools import partial

from _pairs import ratio, row, timed
from _sides import Site, add_place, full_speed

from rmqkit.cluster import Cluster
from rmqkit.settings import DEFAULT_VERSION

_SINGLE = 201


def main() -> None:
    """Alternate the ways of getting a status, ``--rounds`` times."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--version", default=DEFAULT_VERSION)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--asked", metavar="NAMESRV", help=argparse.SUPPRESS)
    add_place(parser)
    chosen = parser.parse_args()
    if chosen.asked:
        print(json.dumps(in_process(chosen.asked)))
        return
    with full_speed(chosen.version) as cluster:
        compare(Site(cluster, chosen.place), rounds=chosen.rounds)


def in_process(namesrv: str) -> list[float]:
    """Return the median seconds that a status takes, without and with the brokers' statistics."""
    with Cluster.attach(namesrv) as cluster:
        acts = [cluster.status, partial(cluster.status, metrics=True)]
        return [sorted(timed(act) for _ in range(_SINGLE))[_SINGLE // 2] for act in acts]


def compare(site: Site, *, rounds: int) -> None:
    """Run the commands in turn, and print the results of all rounds."""
    cluster = site.cluster
    admin = [
        "docker",
        "exec",
        cluster.process_id_of("net"),
        "rmq",
        "mqadmin",
        "clusterList",
        "-n",
        cluster.namesrv_addr,
    ]
    process = [sys.executable, "-m", "rmqkit", "status", "--cluster", cluster.name]
    attached = [sys.executable, "-m", "rmqkit", "status", "--namesrv", cluster.namesrv_addr]
    asked = site.ours(__file__, "--asked", cluster.namesrv_addr)
    # An installed Python caches bytecode, so enable that even if the developer has disabled it.
    kept = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}

    def run(command: list[str]) -> str:
        done = subprocess.run(command, check=True, capture_output=True, text=True, timeout=60, env=kept)
        return done.stdout

    for command in (admin, process, attached, asked):
        run(command)
    views: list[float] = []
    figures: list[float] = []
    whole: list[float] = []
    by_address: list[float] = []
    java: list[float] = []
    for _ in range(rounds):
        with_views, with_figures = json.loads(run(asked))
        views.append(with_views)
        figures.append(with_figures)
        whole.append(timed(lambda: run(process)))
        by_address.append(timed(lambda: run(attached)))
        java.append(timed(lambda: run(admin)))
    row(f"status in process (p50 of {_SINGLE}, each round)", views)
    row("status(metrics=True), likewise", figures)
    row("rmqkit status --cluster, whole process", whole)
    row("rmqkit status --namesrv, whole process", by_address)
    row("mqadmin clusterList, whole process", java)
    ratio("in process / mqadmin", views, java)
    ratio("rmqkit status --cluster / mqadmin", whole, java)
    ratio("rmqkit status --namesrv / mqadmin", by_address, java)


if __name__ == "__main__":
    main()

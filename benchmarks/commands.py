"""Whole commands of this rmqkit compared with those of another installation, such as an earlier commit."""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

from _pairs import ratio, row

MESSAGES = "10000"


def main() -> None:
    """Alternate the two installations. Each starts its own cluster of the default version, and uses it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("other", help="the `rmqkit` command of the other installation")
    parser.add_argument("--rounds", type=int, default=4)
    chosen = parser.parse_args()
    programs = {"this": str(Path(sys.executable).with_name("rmqkit")), "other": chosen.other}
    seconds: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))

    def run(side: str, command: str, *options: str) -> str:
        began = time.perf_counter()
        done = subprocess.run([programs[side], *command.split(), *options], stdout=subprocess.PIPE, check=True)
        seconds[command][side].append(time.perf_counter() - began)
        return done.stdout.decode()

    for number in range(chosen.rounds):
        for side in sorted(programs, reverse=number % 2 == 1):
            for asking in ["this", "other", "other", "this"]:
                run(asking, "--help")
            cluster = json.loads(run(side, "up", "--json"))
            try:
                # Both ask the same cluster, because new brokers answer more slowly the sooner `up` returns.
                for asking in ["this", "other", "other", "this"] * 2:
                    run(asking, "status", "--namesrv", cluster["namesrv"])
                run(side, "load produce", "--namesrv", cluster["namesrv"], "--count", MESSAGES)
                run(side, "load consume", "--namesrv", cluster["namesrv"], "--count", MESSAGES)
            finally:
                run(side, "down", cluster["name"])
    for command, sides in seconds.items():
        for side in programs:
            row(f"rmqkit {command}, {side}", sides[side])
        ratio(f"rmqkit {command}, this / other", sides["this"], sides["other"])


if __name__ == "__main__":
    main()

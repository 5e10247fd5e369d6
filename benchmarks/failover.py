"""Compares the time of a failover test, with the start and removal of its cluster, under fast and stock timing.

    python benchmarks/failover.py --version 4.9.8 --rounds 3

Each round runs the first test of docs/fixtures.md with each profile, in a pytest process of its own. Build the version
first. RMQKIT_BACKEND and RMQKIT_MODE apply.
"""

from __future__ import annotations

import argparse
import re
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from rmqkit.settings import DEFAULT_VERSION
from rmqkit.timing import FAST, STOCK

PAGE = Path(__file__).parents[1] / "docs" / "fixtures.md"
PHASES = {"setup": "start and topic", "call": "the test", "teardown": "removal"}


def run_test(folder: str, version: str, timing: str) -> dict[str, float]:
    """Return the seconds of each phase, of their sum, and of the whole process."""
    command = [sys.executable, "-m", "pytest", "--durations=0", "--durations-min=0", "--rmq-build=never"]
    command += [f"--rmq-version={version}", f"--rmq-timing={timing}"]
    began = time.monotonic()
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    process_s = time.monotonic() - began
    if done.returncode != 0:
        sys.exit(done.stdout + done.stderr)
    times = {}
    for phase, label in PHASES.items():
        (seconds,) = re.findall(rf"^([0-9.]+)s {phase} ", done.stdout, flags=re.MULTILINE)
        times[label] = float(seconds)
    return {**times, "all three": sum(times.values()), "the pytest process": process_s}


def median_and_range(values: list[float]) -> str:
    """Format one cell of the table."""
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def main() -> None:
    """Alternate the two profiles, and print their times and the ratios of the pairs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--version", default=DEFAULT_VERSION)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    test = re.findall(r"```python\n(.*?)```", PAGE.read_text(encoding="utf-8"), flags=re.DOTALL)[0]
    runs: dict[str, list[dict[str, float]]] = {STOCK: [], FAST: []}
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "test_failover.py").write_text(test, encoding="utf-8")
        for _ in range(options.rounds):
            for timing, results in runs.items():
                results.append(run_test(folder, options.version, timing))
    print("| | stock (s) | fast (s) | fast / stock |\n|---|---|---|---|")
    for label in runs[STOCK][0]:
        stock = [run[label] for run in runs[STOCK]]
        fast = [run[label] for run in runs[FAST]]
        ratios = [fast_s / stock_s for fast_s, stock_s in zip(fast, stock, strict=True)]
        print(f"| {label} | {median_and_range(stock)} | {median_and_range(fast)} | {median_and_range(ratios)} |")


if __name__ == "__main__":
    main()

"""Samples the resident memory of ``rmqkit load`` over time.

The slope excludes the first quarter, in which connections, routes and buffers are created. With ``--history``, every
operation is kept. Without it, memory grows only by one byte per message that must be received.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import linear_regression

from rmqkit.cluster import Cluster
from rmqkit.settings import DEFAULT_VERSION


def resident_mib(pid: int) -> float:
    """Return the resident size of a process, or 0 if it has exited."""
    try:
        status = Path(f"/proc/{pid}/status").read_text(encoding="utf-8")
    except OSError:
        return 0.0
    return sum(int(line.split()[1]) for line in status.splitlines() if line.startswith("VmRSS")) / 1024


def options() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--version", default=DEFAULT_VERSION)
    parser.add_argument("--seconds", type=float, default=3600.0, help="of traffic")
    parser.add_argument("--every", type=float, default=10.0, help="seconds between samples")
    parser.add_argument("--command", choices=("produce", "run"), default="run")
    parser.add_argument("--rate", type=float, default=1000.0)
    parser.add_argument("--window", type=int, default=0)
    parser.add_argument("--history", action="store_true", help="keep every operation")
    return parser.parse_args()


def main() -> None:
    """Run the load, and print each sample and then the slope."""
    chosen = options()
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster.start(version=chosen.version))
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        command = [sys.executable, "-m", "rmqkit", "load", chosen.command, "--cluster", cluster.name, "--json"]
        command += ["--duration", str(chosen.seconds), "--rate", str(chosen.rate), "--window", str(chosen.window)]
        if chosen.history:
            command += ["--history", str(folder / "history")]
        with (folder / "summary").open("w") as answer, (folder / "progress").open("w") as progress:
            load = subprocess.Popen(command, stdout=answer, stderr=progress)
            samples = sampled(load, interval_s=chosen.every)
        text = (folder / "summary").read_text(encoding="utf-8")
        if not text:
            sys.exit((folder / "progress").read_text(encoding="utf-8"))
        print_slope(samples, json.loads(text))


def sampled(load: subprocess.Popen[bytes], *, interval_s: float) -> list[tuple[float, float]]:
    """Sample seconds and MiB until the process exits."""
    began = time.monotonic()
    samples: list[tuple[float, float]] = []
    while True:
        try:
            load.wait(timeout=interval_s)
        except subprocess.TimeoutExpired:
            samples.append((time.monotonic() - began, resident_mib(load.pid)))
            print(f"{samples[-1][0]:8.1f} s  {samples[-1][1]:8.2f} MiB", flush=True)
            continue
        return samples


def print_slope(samples: list[tuple[float, float]], summary: dict[str, object]) -> None:
    """Print the growth after the first quarter, per hour and per message."""
    traffic = summary["produced"]["traffic"]  # type: ignore[index]
    settled = samples[len(samples) // 4 :]
    if len(settled) < 3:
        sys.exit("too few samples: let it run for longer, or sample more often")
    per_second = linear_regression(*zip(*settled, strict=True)).slope
    rate = traffic["sent"] / summary["duration_s"]
    print(f"{traffic['sent']} messages sent, {rate:.0f}/s; {traffic['acknowledged']} acknowledged")
    print(f"first {samples[0][1]:.2f}, last {samples[-1][1]:.2f}, most {max(mib for _, mib in samples):.2f} MiB")
    print(f"slope {per_second * 3600:.2f} MiB/hour, {per_second / rate * 1024 * 1024:.2f} bytes a message")


if __name__ == "__main__":
    main()

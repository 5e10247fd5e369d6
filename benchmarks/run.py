"""The cost of a further fault in ``rmqkit run``, without the command, compared with the start of a single broker."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path
from statistics import mean

from _pairs import options, ratio, row

from rmqkit import start_cluster

PROGRAM = Path(__file__).resolve().parent.parent / "tests" / "services" / "billing_program.py"


def overhead_s(version: str) -> float:
    """Return the mean time from the beginning of one fault to that of the next, without the command's own time."""
    argv = [sys.executable, "-m", "rmqkit", "run", "--version", version, "--json"]
    argv += ["--faults", "duplicate-send,busy,flush-timeout", "--", sys.executable, str(PROGRAM), "--idempotent"]
    with tempfile.TemporaryDirectory() as folder:
        done = subprocess.run(argv, cwd=folder, capture_output=True, text=True, check=True)
    began = map(float, re.findall(r"([0-9.]+) s\] running .* under", done.stderr))
    own = [trial["attempts"][0]["duration_s"] for trial in json.loads(done.stdout)["trials"][1:-1]]
    return mean(end - start - own_s for (start, end), own_s in zip(pairwise(began), own, strict=True))


def main() -> None:
    """Alternate the two. RMQKIT_BACKEND chooses the backend."""
    chosen = options(__doc__, rounds=5)
    faults, starts, lives = [], [], []
    for _ in range(chosen.rounds):
        faults.append(overhead_s(chosen.version))
        began = time.perf_counter()
        with start_cluster(version=chosen.version, mode="single"):
            starts.append(time.perf_counter() - began)
        lives.append(time.perf_counter() - began)
    row("a further fault, without the command", faults)
    row("start of a single broker", starts)
    row("start and removal", lives)
    ratio("fault / start", faults, starts)
    ratio("fault / start and removal", faults, lives)


if __name__ == "__main__":
    main()

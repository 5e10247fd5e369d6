"""The time of the first ``rmqkit drill`` without Docker, which begins with an empty cache, compared with the second.

It needs Java. The first drill downloads RocketMQ, so the result depends on the network.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from _pairs import options, ratio, row, timed


def drill_s(folder: str, version: str) -> float:
    """Return the seconds that a drill takes with the cache in ``folder``. Exits unless it passes."""
    argv = [sys.executable, "-m", "rmqkit", "drill", "--backend=process", f"--version={version}"]
    env = {**os.environ, "RMQKIT_CACHE": str(Path(folder, "cache"))}

    def drill() -> None:
        done = subprocess.run(argv, cwd=folder, env=env, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            sys.exit(f"rmqkit drill exited with code {done.returncode}:\n{done.stderr}{done.stdout}")

    return timed(drill)


def main() -> None:
    """Run two drills in each round, which has its own cache."""
    chosen = options(__doc__, rounds=3)
    first = []
    second = []
    for _ in range(chosen.rounds):
        with tempfile.TemporaryDirectory() as folder:
            first.append(drill_s(folder, chosen.version))
            second.append(drill_s(folder, chosen.version))
    row("the first drill", first)
    row("the second drill", second)
    ratio("first / second (aim: 2)", first, second)


if __name__ == "__main__":
    main()

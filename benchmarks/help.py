"""``rmqkit --help`` compared with a Python process that does nothing, and with one that only imports typer."""

from __future__ import annotations

import subprocess
import sys
from functools import partial
from pathlib import Path

from _pairs import ratio, row, timed

ROUNDS = 30
COMMANDS = {
    "rmqkit --help": [str(Path(sys.executable).with_name("rmqkit")), "--help"],
    "Python alone": [sys.executable, "-c", ""],
    "import typer": [sys.executable, "-c", "import typer"],
}


def main() -> None:
    """Run the commands in turn, and print their times and ratios."""
    seconds: dict[str, list[float]] = {name: [] for name in COMMANDS}
    for _ in range(ROUNDS):
        for name, command in COMMANDS.items():
            seconds[name].append(timed(partial(subprocess.run, command, capture_output=True, check=True)))
    for name, times in seconds.items():
        row(name, times)
    ours, *others = seconds
    for other in others:
        ratio(f"{ours} / {other}", seconds[ours], seconds[other])


if __name__ == "__main__":
    main()

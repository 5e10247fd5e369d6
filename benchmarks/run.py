"""The time of ``rmqkit run --faults all`` on the Spring Boot example, compared with one run without faults."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from _pairs import options, ratio, row

from rmqkit.settings import SERVICE_VERSION

EXAMPLE = Path(__file__).resolve().parent.parent / "examples" / "spring-boot"
TWO_MISTAKES = "no-retry,not-idempotent"


def run_s(project: Path, *arguments: str, mistakes: str = "") -> float:
    """Return the seconds that ``rmqkit run`` takes, with the start of its clusters. Exits if its verdict is wrong."""
    argv = [sys.executable, "-m", "rmqkit", "run", *arguments, "--", "mvn", "-q", "test"]
    env = {**os.environ, "MISTAKE": mistakes}
    began = time.perf_counter()
    done = subprocess.run(argv, cwd=project, env=env, capture_output=True, text=True, check=False)
    if done.returncode != (1 if mistakes else 0):
        sys.exit(f"rmqkit run exited with code {done.returncode}:\n{done.stderr}{done.stdout}")
    return time.perf_counter() - began


def main() -> None:
    """Alternate the three. RMQKIT_BACKEND chooses the backend."""
    chosen = options(__doc__, rounds=3, version=SERVICE_VERSION)
    version = f"--version={chosen.version}"
    single = []
    correct = []
    wrong = []
    with tempfile.TemporaryDirectory() as folder:
        project = shutil.copytree(EXAMPLE, Path(folder, EXAMPLE.name))
        run_s(project, version)  # downloads and compiles
        for _ in range(chosen.rounds):
            single.append(run_s(project, version))
            correct.append(run_s(project, version, "--faults=all"))
            wrong.append(run_s(project, version, "--faults=all", mistakes=TWO_MISTAKES))
    row("one run", single)
    row("all faults, correct service", correct)
    row("all faults, two mistakes", wrong)
    ratio("correct / one run (aim: 6)", correct, single)
    ratio("two mistakes / one run (aim: 10)", wrong, single)


if __name__ == "__main__":
    main()

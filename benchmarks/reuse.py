"""Compares whole runs of pytest with --rmq-reuse and with a new cluster.

    RMQKIT_BACKEND=process python benchmarks/reuse.py --version 4.9.7 --rounds 3

The failover test is that of the README. Its new cluster has stock timing. Build the version first.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from _pairs import options, ratio, row, timed

README = Path(__file__).parents[1] / "README.md"
PLAIN = """
def test_an_order_arrives(rmq_topic, rmq_producer, rmq_consumer):
    rmq_consumer.assert_received([rmq_producer.send_acked(rmq_topic, b"tea")])
"""


def main() -> None:
    """Alternate the two kinds of run. The kept cluster recovers while the other run takes place."""
    chosen = options(__doc__, rounds=3)
    os.environ.pop("CI", None)
    failover = re.findall(r"```python\n(.*?)```", README.read_text(encoding="utf-8"), flags=re.DOTALL)[0]
    with tempfile.TemporaryDirectory() as folder:

        def run(*arguments: str) -> str:
            command = [sys.executable, "-m", "pytest", f"--rmq-version={chosen.version}", *arguments]
            return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=True).stdout

        for name, test, timing in (("plain", PLAIN, "fast"), ("failover", failover, "stock")):
            Path(folder, "test_it.py").write_text(test, encoding="utf-8")
            (cluster,) = re.findall(r"the tests used (\S+),", run("--rmq-reuse"))
            new, reused = [], []
            for _ in range(chosen.rounds):
                new.append(timed(partial(run, f"--rmq-timing={timing}")))
                reused.append(timed(partial(run, "--rmq-reuse")))
            row(f"{name} test, new cluster, {timing} timing", new)
            row(f"{name} test, --rmq-reuse", reused)
            ratio(f"{name} test, reused / new", reused, new)
        subprocess.run([sys.executable, "-m", "rmqkit", "down", cluster], check=True)


if __name__ == "__main__":
    main()

"""Time and memory of the verdict for histories of different sizes.

Ten producers send to eight queues, three replicas are read back, and two consumers receive everything, which gives five
rows per send. Each size is checked in its own process, from files, as ``rmqkit report`` does. Small histories are
also timed in a process that has started DuckDB, as in a test suite. Needs no cluster.
"""

from __future__ import annotations

import argparse
import json
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from rmqkit.drills.checks import Thresholds, VerdictStatus, judge
from rmqkit.history import Event, History, load_history
from rmqkit.history.table import connect, write_parquet

REPLICAS = ("n0", "n1", "n2")
SMALL = 100
SAVED = Path(__file__).parents[1] / "tests" / "histories"
SENDS = """
CREATE TEMP TABLE sent AS
SELECT 'd3f2a9c01-' || sender || '-' AS id_stem, number AS id_number, 'TopicTest' AS topic,
  number * 100000 + (hash(number, sender) % 90000)::BIGINT AS start_ns,
  start_ns + 400000 + (hash(sender, number) % 2600000)::BIGINT AS end_ns, 'ACKNOWLEDGED' AS outcome,
  (number + sender) % 8 AS queue, number // 8 * 10 + sender AS "offset", '127.0.0.1:30911' AS address, '' AS reason,
  'built-in/' || sender AS sender, 1::BIGINT AS attempts, '' AS sharding_key, 0::BIGINT AS delay_ms, '' AS transaction,
  -1::BIGINT AS log_position, '' AS cause
FROM range({sends} // 10) numbers(number), range(10) senders(sender) ORDER BY number, sender
"""
READS = """
SELECT replica, id_stem, id_number, topic, queue, "offset", true AS intact
FROM sent, (SELECT unnest(['n0', 'n1', 'n2']) AS replica) ORDER BY replica, queue, "offset"
"""
RECEIVES = """
SELECT 'TopicTest_group/' || queue % 2 AS consumer, id_stem, id_number, topic, queue, "offset",
  max(end_ns) OVER (PARTITION BY queue ORDER BY "offset") + 1000000 AS at_ns, 0::BIGINT AS retries, false AS failed
FROM sent ORDER BY at_ns, "offset"
"""
OFFSETS = """
SELECT 'TopicTest_group' AS consumer_group, 'TopicTest' AS topic, queue,
  max(max("offset")) OVER (PARTITION BY queue ORDER BY second) + 1 AS "offset",
  second * 1000000000 AS start_ns, second * 1000000000 + 1000000 AS end_ns, false AS deliberate, '' AS broker_group
FROM (SELECT *, end_ns // 1000000000 AS second FROM sent) GROUP BY queue, second ORDER BY second
"""
TABLES = {"sends": "FROM sent", "reads": READS, "receives": RECEIVES, "offsets": OFFSETS}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sends", type=int, nargs="*", default=[10_000, 100_000, 1_000_000])
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.folder is not None:
        print(json.dumps(judged(options.folder, options.sends[0])))
        return
    print("| sends | rows | wall clock | processor time | peak memory |\n|---|---|---|---|---|")
    for sends in options.sends:
        with tempfile.TemporaryDirectory() as folder:
            with ProcessPoolExecutor(1) as writer:  # a child inherits its parent's peak memory
                writer.submit(write, Path(folder), sends).result()
            command = [sys.executable, __file__, "--folder", folder, str(sends)]
            found = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout)
        print("| {sends:,} | {rows:,} | {wall_s:.1f} s | {cpu_s:.1f} s | {mib:.0f} MiB |".format(**found), flush=True)
    with tempfile.TemporaryDirectory() as folder:
        write(Path(folder), SMALL)
        median_s = statistics.median(judged(Path(folder), SMALL)["wall_s"] for _ in range(9))
    print(f"\n{SMALL} sends, in a process that has started DuckDB: {median_s:.2f} s")
    saved_s = [time_saved(path) for path in sorted(SAVED.glob("*.jsonl")) if not path.name.startswith("unreadable")]
    print(f"{len(saved_s)} saved histories: median {statistics.median(saved_s):.2f} s, longest {max(saved_s):.2f} s")


def time_saved(path: Path) -> float:
    """Return the seconds that it takes to load and judge a saved history."""
    began = time.perf_counter()
    judge(load_history(path))
    return time.perf_counter() - began


def write(folder: Path, sends: int) -> None:
    """Write the operations of a passing run."""
    with connect() as db:
        db.execute(SENDS.format(sends=sends))
        for table, select in TABLES.items():
            write_parquet(db, select, folder / f"{table}.parquet")


def judged(folder: Path, sends: int) -> dict[str, float]:
    """Check the operations in this process."""
    began = time.perf_counter()
    history = History()
    history.add_run_prefix("3f2a9c01-")
    for table in history.tables:
        if table.name in TABLES:
            table.load(folder / f"{table.name}.parquet", rows=None)
    # A fault in the middle, during which traffic continues.
    history.fault_events += [
        Event("kill-leader", step, "n0", sends // 20 * 100_000) for step in ("injected", "probe-acked")
    ]
    for replica in REPLICAS:
        history.add_read_end(replica, reached_end=True)
    history.add_consumer_end("TopicTest_group", drained=True, topics=("TopicTest",))
    verdict = judge(history, Thresholds(min_replicas=len(REPLICAS), min_acked_before=0))
    assert verdict.status is VerdictStatus.PASSED, verdict
    return {
        "sends": sends,
        "rows": history.send_count + history.read_count + history.receive_count,
        "wall_s": time.perf_counter() - began,
        "cpu_s": time.process_time(),
        "mib": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024,
    }


if __name__ == "__main__":
    main()

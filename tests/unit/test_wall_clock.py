"""No wait or outcome depends on the wall clock, which may jump. Only the listed modules may read it."""

from __future__ import annotations

import ast
from pathlib import Path

import rmqkit

PACKAGE = Path(rmqkit.__file__).parent
ON_THE_WALL = {
    ("time", "time"),
    ("time", "time_ns"),
    ("datetime", "now"),
    ("datetime", "today"),
    ("datetime", "utcnow"),
}

MAY = {
    "cli/clusters.py": "a new value for each build that must not come from the cache",
    "runs/matrix.py": "the date of a matrix",
    "runs/recorder.py": "the date of a run",
    "cli/status_table.py": "the age of the oldest message, which a broker gives as a date",
    "client/group.py": "a client's id and a subscription's version, as Java's clients have them",
    "client/broker.py": "whether a date that a broker gives is plausible",
    "client/consumer.py": "when a consumer started, which brokers ask for as a date",
    "cluster/consumer_groups.py": "the age of a message, which a broker gives as a date",
    "cluster/problems.py": "whether the date from which a broker accepts sends has come",
    "client/producer.py": "when a message was born, a field of it",
    "client/message.py": "part of a unique key; one never comes twice whatever it says (test_message.py)",
    "cluster/backends/distribution.py": "the date of a build, in the name of its folder",
    "cluster/backends/supervisor.py": "when a process began and ended, as dates, as an engine says it of containers",
    "drivers/child.py": "when a delayed message is due, which gRPC clients give as a date",
    "ops/engine.py": "it is what is measured: how far a host's clock is off",
    "fixtures/failure.py": "when a test began, as a date to compare with logs",
    "ops/diagnosis.py": "it is what is measured: how far a broker's clock is off",
    "history/history.py": "when a history began, as a date; its times are of the monotonic clock",
    "load/workloads.py": "whether a stored message is new, which its date of birth shows",
    "client/pop.py": "when a request was born, a field of it",
    "load/runner.py": "when a load began, as words",
    "artifacts/run_folder.py": "when a report was written, as words",
    "artifacts/collect.py": "when a sample was taken, as a date to be held against brokers' logs",
}


def reads_wall_clock(source: str) -> bool:
    """Return whether the source calls, references or imports a function that reads the wall clock."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            read = {(node.value.id, node.attr)}
        elif isinstance(node, ast.ImportFrom) and node.module == "time":
            read = {("time", alias.name) for alias in node.names}
        else:
            continue
        if read & ON_THE_WALL:
            return True
    return False


def test_the_wall_clock_is_only_used_for_timestamps() -> None:
    sources = {str(path.relative_to(PACKAGE)): path.read_text("utf-8") for path in PACKAGE.rglob("*.py")}
    found = {name for name, text in sources.items() if "time" in text and reads_wall_clock(text)}
    assert found == set(MAY)

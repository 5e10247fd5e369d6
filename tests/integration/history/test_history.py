"""A history returns what was recorded, from memory and from an exported file."""

from __future__ import annotations

import subprocess
import sys
import threading
from pathlib import Path

import pytest
from history_lines import export_jsonl
from hypothesis import given, settings
from hypothesis import strategies as st
from records import RANGE, READ, RECEIVE, SEND, content, faults, history_with, read_lists, receive_lists, send_lists

from rmqkit.errors import UsageError
from rmqkit.history import (
    Event,
    History,
    Outcome,
    ReadRecord,
    ReceiveRecord,
    SendRecord,
    load_history,
    query,
)


def exported(history: History, tmp_path: Path) -> list[str]:
    path = tmp_path / "h.jsonl"
    export_jsonl(history, path)
    return path.read_text(encoding="utf-8").splitlines(keepends=True)


@settings(deadline=None, max_examples=15)
@given(send_lists, read_lists, receive_lists, st.lists(faults), st.dictionaries(st.text(), st.booleans()))
def test_an_exported_history_is_loaded_unchanged(
    tmp_path_factory: pytest.TempPathFactory,
    some: list[SendRecord],
    found: list[ReadRecord],
    received: list[ReceiveRecord],
    steps: list[Event],
    readers: dict[str, bool],
) -> None:
    path = tmp_path_factory.mktemp("history") / "h.jsonl"
    history = history_with(*some, *found, *received, *steps, readers=readers)
    history.add_run_prefix("run-")
    history.add_read_end("n9", reached_end=False, reason="it was silent")
    history.add_consumer_end("g", drained=False, topics=["T"], reason="it was stopped")
    history.add_range(RANGE)
    history.add_peer("127.0.0.1:1", "broker-a")
    export_jsonl(history, path)
    assert content(load_history(path)) == content(history)


def test_concurrent_writers_lose_nothing() -> None:
    history = History()

    def write(name: str) -> None:
        for number in range(10_000):
            history.add_send(SendRecord(f"{name}-{number}", name, number, number, Outcome.UNKNOWN, 0, 0, name, name))

    counts: list[int] = []
    threads = [threading.Thread(target=write, args=(str(i),)) for i in range(4)]
    for thread in threads:
        thread.start()
    while any(thread.is_alive() for thread in threads):
        counts += [history.send_count, sum(1 for _ in history.sends()), history.send_count]
    for thread in threads:
        thread.join()
    records = list(history.sends())
    assert len(records) == history.send_count == 40_000
    assert counts == sorted(counts), "what was seen once is seen ever after"
    assert all(record.message_id == f"{record.topic}-{record.start_ns}" for record in records), "columns have slipped"


def test_new_records_do_not_affect_a_running_read() -> None:
    history = history_with(readers={"n0": True})
    history.add_peer("a:1", "broker-a")
    history.add_consumer_end("g", drained=True)
    for replica in history.readers:
        history.add_read_end(f"{replica}-later", reached_end=False, reason="it was silent")
    for address in history.peers:
        history.add_peer(f"{address}0", "broker-a")
    for group in history.consumers:
        history.add_consumer_end(f"{group}-later", drained=True)
    assert (len(history.readers), len(history.peers), len(history.consumers)) == (2, 2, 2)


def test_a_history_can_be_queried_while_new_names_are_recorded() -> None:
    history, done = History(), threading.Event()

    def record() -> None:
        for number in range(60_000):
            history.add_peer(f"10.0.0.1:{number}", "broker-a")
            if done.wait(0.002):
                return

    recorder = threading.Thread(target=record)
    recorder.start()
    try:
        counts = [query(history, "SELECT count(*) FROM brokers")[1] for _ in range(3)]
    finally:
        done.set()
        recorder.join()
    assert counts[0] < counts[-1]


def test_queries_can_treat_outcomes_and_transaction_steps_as_strings() -> None:
    history = History()
    history.add_send(SendRecord("a", "T", 0, 1, Outcome.REFUSED, -1, -1, "", "", transaction="half"))
    assert query(history, "SELECT outcome[1:3], transaction[1:2] FROM sends")[1] == [("REF", "ha")]


def test_a_replica_is_complete_only_if_all_readers_finished() -> None:
    history = History()
    history.add_read_end("n0", reached_end=True)
    history.add_read_end("n0", reached_end=False)
    history.add_read_end("n0", reached_end=True)
    assert history.readers == {"n0": False}


def test_a_group_is_drained_only_if_all_members_were() -> None:
    history = History()
    history.add_consumer_end("g", drained=True, topics=["T"])
    history.add_consumer_end("g", drained=False, topics=["U"], reason="it was stopped")
    history.add_consumer_end("g", drained=True, topics=["U"])
    (end,) = history.consumers.values()
    assert (end.consumer_group, end.drained, end.topics, end.reason) == ("g", False, ("T", "U"), "it was stopped")
    with pytest.raises(UsageError, match="'g/0' is a member, not a group"):
        history.add_consumer_end("g/0", drained=True)


def test_a_single_topic_may_be_given_as_a_string() -> None:
    """If the string were iterated, each letter would be an unused topic, and no message could be missing."""
    history = History()
    history.add_consumer_end("g", drained=True, topics="orders")
    assert history.consumers["g"].topics == ("orders",)


def test_the_topics_and_queues_that_were_sent_to_are_known() -> None:
    unknown = SendRecord("m", "U", 1, 2, Outcome.UNKNOWN, -1, -1, "", "")
    assert history_with(SEND, SEND, unknown).sent_to() == {"T": {3}, "U": set()}


def test_an_empty_id_prefix_is_refused() -> None:
    with pytest.raises(UsageError, match="an empty id prefix"):
        History().add_run_prefix("")


def test_duckdb_is_not_imported_at_startup() -> None:
    """Neither `rmqkit status`, the plugin nor a new history needs DuckDB."""
    code = """
import sys
import rmqkit.cli.app, rmqkit.cli.status, rmqkit.cli.drills, rmqkit.fixtures.plugin, rmqkit.drills.runs.execution
from rmqkit.history import History, Outcome, SendRecord
history = History()
history.add_fault_event("kill", "injected", "n0")
history.add_send(SendRecord("m", "T", 1, 2, Outcome.UNKNOWN, -1, -1, "", ""))
assert len(list(history.sends())) == 1
assert not {"duckdb", "prometheus_client"} & sys.modules.keys()
"""
    subprocess.run([sys.executable, "-c", code], check=True)


def test_a_run_is_recorded_judged_and_checked_without_numpy(tmp_path: Path) -> None:
    """Only reports may need numpy, through matplotlib. It is larger than all other dependencies."""
    code = """
import pkgutil, sys
from pathlib import Path
sys.modules["numpy"] = None  # any import of it fails
import rmqkit
for module in pkgutil.walk_packages(rmqkit.__path__, "rmqkit."):
    if not module.name.startswith(("rmqkit.report.", "rmqkit.__main__")):
        __import__(module.name)
from rmqkit import cli
from rmqkit.drills.checks import judge, longest_gap_s, timelines
from rmqkit.history import Outcome, ReadRecord, SendRecord, record_history

folder = Path(sys.argv[1])
with record_history(folder) as history:
    history.add_run_prefix("r-")
    history.add_fault_event("kill", "injected", "n0", at_ns=50)
    history.add_fault_event("kill", "undone", "n0", at_ns=60)
    for at in range(100):
        history.add_send(SendRecord(f"r-0-{at}", "TopicTest", at, at + 1, Outcome.ACKNOWLEDGED, 0, at, "a:1", ""))
        history.add_read(ReadRecord("n0", f"r-0-{at}", "TopicTest", 0, at))
    history.add_read_end("n0", reached_end=True)
assert judge(history).status == "PASSED", judge(history)
assert len(timelines(history)) == 1 and longest_gap_s(history) == 1e-9
sys.exit(cli.main(["report", str(folder), "-v"]))
"""
    subprocess.run([sys.executable, "-c", code, str(tmp_path / "h")], check=True)


# ---- the file


def test_a_truncated_history_is_refused(tmp_path: Path) -> None:
    """Even if it ends after a whole line, a truncated history must not be judged as complete."""
    lines = exported(history_with(SEND, READ, RECEIVE, readers={"n0": True}), tmp_path)
    whole = "".join(lines)
    boundaries = {len("".join(lines[:count])) for count in range(len(lines))}
    for end in sorted(boundaries | set(range(0, len(whole), 17))):
        path = tmp_path / f"{end}.jsonl"
        path.write_text(whole[:end], encoding="utf-8")
        with pytest.raises(UsageError, match=r"was cut short (after|in the middle of) line") as caught:
            load_history(path)
        assert path.name in str(caught.value)


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("garbage", "Expecting value"),
        ("[1, 2]", ""),
        ("{}", "'type' is unknown or missing"),
        ('{"type": "sned"}', "'sned' is unknown or missing"),
        ('{"type": "read", "replica": "n0"}', "'message_id' is missing"),
        (
            '{"type": "read", "replica": "n", "message_id": "m", "topic": "T", "queue": 0, "offset": 0, "x": 1}',
            "has no field 'x'",
        ),
        ('{"type": "receive", "consumer": "g"}', "' is missing"),
        ('{"type": "offset", "consumer_group": "g"}', "' is missing"),
        ('{"type": "range", "replica": "n0"}', "' is missing"),
        ('{"type": "send", "outcome": "LOST"}', "'LOST' is unknown or missing"),
        (
            '{"type": "run", "format": 1, "wall_start": 1, "start_ns": 1}',
            "the first line, and no other, must be the run line",
        ),
        pytest.param("[" * 1_000_000, "while decoding a JSON array", id="nested too deeply"),
    ],
)
def test_an_invalid_line_is_reported_with_its_number(tmp_path: Path, line: str, why: str) -> None:
    lines = exported(history_with(SEND), tmp_path)
    path = tmp_path / "bad.jsonl"
    path.write_text("".join([lines[0], line + "\n", *lines[1:]]), encoding="utf-8")
    with pytest.raises(UsageError, match=r"bad\.jsonl line 2 is not a valid history line") as caught:
        load_history(path)
    assert why in caught.value.what
    assert caught.value.details == (line[:120],)
    assert len(str(caught.value).splitlines()) == 3

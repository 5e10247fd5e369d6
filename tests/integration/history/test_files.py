"""A saved history is either loaded unchanged or rejected. A killed run's history is marked as incomplete."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import duckdb
import pytest
from history_lines import export_jsonl
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from records import OFFSET, RANGE, READ, RECEIVE, SEND, content, history_with, read_lists, receive_lists, send_lists

from rmqkit.drills.checks import VerdictStatus, judge
from rmqkit.errors import MachineError, UsageError
from rmqkit.history import (
    Event,
    History,
    Outcome,
    SendRecord,
    files,
    load_history,
    record_history,
    save_history,
)
from rmqkit.history.table import Part, write_parquet

CUT = "history.jsonl was cut short"


def rewrite(part: Path, select: str, limit: str = "") -> None:
    """Replace a Parquet file with the result of a query on it."""
    duckdb.sql(f"COPY ({select} FROM '{part}' {limit}) TO '{part}.new' (FORMAT parquet)")
    Path(f"{part}.new").rename(part)
    remove_checksums(part.parent)


def remove_checksums(folder: Path) -> None:
    """Make a history look as if another program had written it."""
    index = folder / files.INDEX
    index.write_text(re.sub(r', "sha256": "\w+"', "", index.read_text()))


@pytest.fixture
def whole() -> History:
    history = history_with(SEND, READ, RECEIVE, Event("kill", "injected", "n0", 4), readers={"n0": True, "n1": False})
    history.add_read_end("n1", reached_end=False, reason="it was silent")
    history.add_consumer_end("g", drained=False, topics=["T"], reason="it was stopped")
    history.add_run_prefix("m")
    history.add_offset(OFFSET)
    history.add_range(RANGE)
    history.add_peer("127.0.0.1:1", "broker-a")
    return history


@settings(deadline=None, max_examples=8, suppress_health_check=[HealthCheck.too_slow])
@given(send_lists, read_lists, receive_lists, st.booleans())
def test_a_saved_history_is_loaded_unchanged(
    tmp_path_factory: pytest.TempPathFactory, sent: list, found: list, received: list, recorded: bool
) -> None:
    folder = tmp_path_factory.mktemp("history") / "h"
    history = history_with(*sent, *found, *received)
    if recorded:
        with record_history(folder) as history:
            for send in sent:
                history.add_send(send)
                history.flush()
            history_with(*found, *received, into=history)
        assert content(history) == content(history_with(*sent, *found, *received), like=history)
    else:
        save_history(history, folder)
    assert content(load_history(folder)) == content(history)


def test_a_folder_may_be_named_after_a_test(whole: History, tmp_path: Path) -> None:
    """DuckDB would read the brackets as a glob that matches the other folder, and the version as a column."""
    save_history(history_with(SEND), tmp_path / "test_1=4.5.1")
    save_history(whole, tmp_path / "test_[12]=4.5.1")
    loaded = load_history(tmp_path / "test_[12]=4.5.1")
    assert content(loaded) == content(whole)
    assert list(loaded.sends(ids=[SEND.message_id])) == [SEND]


def test_a_part_without_a_column_is_refused(whole: History, tmp_path: Path) -> None:
    save_history(whole, tmp_path / "h")
    rewrite(tmp_path / "h" / "sends-000000.parquet", "SELECT * EXCLUDE (delay_ms)")
    with pytest.raises(UsageError, match="is from another version of rmqkit: it lacks delay_ms"):
        load_history(tmp_path / "h")


def test_parquet_files_contain_plain_text_columns(whole: History, tmp_path: Path) -> None:
    save_history(whole, tmp_path / "h")
    rows = duckdb.sql(f"SELECT topic, outcome, id_stem, id_number FROM '{tmp_path}/h/sends-000000.parquet'").fetchall()
    assert rows == [("T", "ACKNOWLEDGED", "dm", 1)]


def test_files_name_a_consumer_group_as_sql_does(whole: History, tmp_path: Path) -> None:
    save_history(whole, tmp_path / "h")
    assert duckdb.sql(f"SELECT consumer_group FROM '{tmp_path}/h/offsets-*.parquet'").fetchall() == [("g",)]
    assert '{"type": "consumer", "consumer_group": "g",' in (tmp_path / "h" / "history.jsonl").read_text()


def test_a_large_history_is_written_while_it_is_recorded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.history.table.PART_ROWS", 100)
    sends = [replace(SEND, message_id=f"m-{number}", start_ns=number) for number in range(1000)]
    with record_history(tmp_path / "h") as history:
        history_with(*sends, into=history)
        assert len(list((tmp_path / "h").glob("sends-*.parquet"))) == 10
        assert list(history.sends()) == sends
        assert list(history.sends({"m-7", "m-999"})) == [sends[7], sends[999]]
    assert list(load_history(tmp_path / "h").sends()) == sends


def test_after_an_error_the_history_is_complete(tmp_path: Path) -> None:
    with pytest.raises(RuntimeError), record_history(tmp_path / "h") as history:  # noqa: PT012
        history.add_send(SEND)
        raise RuntimeError
    assert list(load_history(tmp_path / "h").sends()) == [SEND]


# ---- rejected files


def test_nothing_is_overwritten(whole: History, tmp_path: Path) -> None:
    (tmp_path / "h").mkdir()
    with pytest.raises(UsageError, match="already exists"):
        save_history(whole, tmp_path / "h")
    with pytest.raises(UsageError, match="already exists"), record_history(tmp_path / "h"):
        pass
    assert list((tmp_path / "h").iterdir()) == []


@pytest.mark.parametrize("name", ["no/h", "file/h"])
def test_a_folder_that_cannot_be_created_is_a_usage_error(whole: History, tmp_path: Path, name: str) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(UsageError, match="cannot be created"):
        save_history(whole, tmp_path / name)


def test_other_files_are_refused(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="is not a history"):
        load_history(tmp_path)
    with pytest.raises(UsageError, match="nothing does not exist"):
        load_history(tmp_path / "nothing", incomplete_ok=True)


def test_a_missing_or_changed_part_is_refused(whole: History, tmp_path: Path) -> None:
    save_history(whole, tmp_path / "h")
    part = tmp_path / "h" / "sends-000000.parquet"
    remove_checksums(tmp_path / "h")
    good = part.read_bytes()
    for bad in (good[: len(good) // 2], b"", good[:-40] + bytes(40)):
        part.write_bytes(bad)
        with pytest.raises(UsageError, match=r"sends-000000\.parquet is not a readable history file"):
            load_history(tmp_path / "h")
    part.write_bytes((tmp_path / "h" / "reads-000001.parquet").read_bytes())
    with pytest.raises(UsageError, match=r"sends-000000\.parquet is not a readable history file"):
        load_history(tmp_path / "h")
    part.unlink()
    with pytest.raises(UsageError, match=r"sends-000000\.parquet is part of the history but is missing"):
        load_history(tmp_path / "h")


def test_a_damaged_part_is_a_usage_error(whole: History, tmp_path: Path) -> None:
    save_history(whole, tmp_path / "h")
    part = tmp_path / "h" / "sends-000000.parquet"
    good = part.read_bytes()
    remove_checksums(tmp_path / "h")
    part.write_bytes(good[:4] + bytes(100) + good[104:])
    history = load_history(tmp_path / "h")
    for read in (judge, lambda history: list(history.sends()), History.sent_to):
        with pytest.raises(UsageError, match="the history cannot be read"):
            read(history)


def test_missing_rows_are_noticed(whole: History, tmp_path: Path) -> None:
    save_history(whole, tmp_path / "h")
    rewrite(tmp_path / "h" / "sends-000000.parquet", "SELECT *", "LIMIT 0")
    with pytest.raises(UsageError, match="has 0 rows; 1 were written"):
        load_history(tmp_path / "h")


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ('{"type": "part", "table": "sends"}', "'file' is missing"),
        ('{"type": "part", "table": "sents", "file": "x", "rows": 1}', "names an invalid part"),
        ('{"type": "part", "table": "sends", "file": "../x", "rows": 1}', "names an invalid part"),
        ("garbage", "line 2 is not a valid history line"),
        ('{"type": "end", "lines": 1}', "it follows the end line"),
    ],
)
def test_an_invalid_line_of_the_index_is_refused(tmp_path: Path, line: str, why: str) -> None:
    save_history(History(), tmp_path / "h")
    path = tmp_path / "h" / files.INDEX
    first, _ = path.read_text(encoding="utf-8").splitlines()
    path.write_text(f'{first}\n{line}\n{{"type": "end", "lines": 2}}\n', encoding="utf-8")
    with pytest.raises(UsageError, match=why):
        load_history(tmp_path / "h")


@pytest.mark.parametrize("wrong", [None, "1", 1, 1.5, True, [1], {}, 1 << 63, float("nan")], ids=repr)
def test_every_field_is_checked_for_its_type(whole: History, tmp_path: Path, wrong: object) -> None:
    export_jsonl(whole, path := tmp_path / "h.jsonl")
    records = [json.loads(line) for line in path.read_text().splitlines()]
    assert len({record["type"] for record in records}) == 11
    for number, record in enumerate(records[:-1], 1):
        for name, value in record.items():
            types = (int, float) if name == "wall_start" else (type(value),)
            is_valid = wrong in ("1", 1, 1.5) and type(wrong) in types
            is_optional = value is None or (record["type"], name) == ("consumer", "at_ns")
            if name in ("type", "format") or is_valid or (is_optional and (wrong is None or wrong == 1)):
                continue
            changed = [other | {name: wrong} if other is record else other for other in records]
            path.write_text("".join(f"{json.dumps(line)}\n" for line in changed))
            with pytest.raises(UsageError, match=f"line {number} is not a valid history line: {name}="):
                load_history(path)


def test_a_table_that_cannot_be_written_as_parquet_is_saved_as_lines(
    whole: History, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise MachineError("no Parquet")

    monkeypatch.setattr(files, "write_parquet", refuse)
    save_history(whole, tmp_path / "h")
    assert content(load_history(tmp_path / "h")) == content(whole)


def test_a_signal_while_a_part_is_written_does_not_duplicate_its_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    class Interrupting(list[Part]):
        def append(self, part: Part) -> None:
            super().append(part)
            signal.raise_signal(signal.SIGINT)

    history = history_with(SEND)
    monkeypatch.setattr(history.tables[0], "parts", Interrupting())
    with pytest.raises(KeyboardInterrupt):
        history.write()
    assert list(history.sends()) == [SEND]


def test_a_late_record_does_not_damage_the_saved_history(
    whole: History, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = list(whole.sends())

    def slow(*how: Any) -> Part:
        part = write_parquet(*how)
        whole.add_send(SEND)
        return part

    monkeypatch.setattr(files, "write_parquet", slow)
    save_history(whole, tmp_path / "h")
    assert list(load_history(tmp_path / "h").sends()) == before


def test_a_full_disk_is_reported(whole: History, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_args: object, **_options: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(Path, "replace", full)
    with pytest.raises(MachineError, match="No space left on device"):
        save_history(whole, tmp_path / "h")
    with pytest.raises(UsageError, match="is not a history"):
        load_history(tmp_path / "h")


def test_on_a_full_disk_records_stay_in_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    move = Path.replace
    refused = 0

    def full_at_first(path: Path, target: Path) -> Path:
        nonlocal refused
        if refused < 2:
            refused += 1
            raise OSError(28, "No space left on device")
        return move(path, target)

    monkeypatch.setattr(Path, "replace", full_at_first)
    with record_history(tmp_path / "h") as history:
        for _ in range(3):
            history.add_send(SEND)
            history.flush()
    assert refused == 2
    assert list(load_history(tmp_path / "h").sends()) == [SEND] * 3


# ---- a run that was killed

KILLED = """
import os, signal, sys
from pathlib import Path
from rmqkit.history import SendRecord, Outcome, ReadRecord, record_history
with record_history(Path(sys.argv[1])) as history:
    history.add_run_prefix("m-")
    history.add_fault_event("kill", "injected", "n0")
    for number in range(5):
        history.add_send(SendRecord(f"m-{number}", "T", 1, 2, Outcome.REFUSED, -1, -1, "", ""))
    history.add_read(ReadRecord("n0", "m-1", "T", 0, 0))
    history.add_read_end("n0", reached_end=True)
    history.flush()
    history.add_send(SendRecord("m-1", "T", 1, 2, Outcome.UNKNOWN, -1, -1, "", ""))  # it would excuse the phantom
    history.add_fault_event("kill", "undone", "n0")  # written at once: it may be why the run was killed
    os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture
def killed(tmp_path: Path) -> Path:
    ended = subprocess.run([sys.executable, "-c", KILLED, str(tmp_path / "h")], check=False, env=os.environ.copy())
    assert ended.returncode == -signal.SIGKILL
    return tmp_path / "h"


def test_the_folder_of_a_killed_run_is_refused(killed: Path) -> None:
    with pytest.raises(UsageError, match=CUT):
        load_history(killed)


def test_the_history_of_a_killed_run_is_readable_but_incomplete(killed: Path) -> None:
    (killed / "sends-000099.parquet.unfinished").write_bytes(b"PAR1 cut in the middle")
    history = load_history(killed, incomplete_ok=True)
    assert (history.send_count, history.read_count) == (5, 1)
    assert history.readers == {"n0": True}
    assert history.run_prefixes == ("m-",)
    assert [fault.step for fault in history.fault_events] == ["injected", "undone"]
    assert CUT in history.incomplete
    verdict = judge(history)
    assert verdict.status is VerdictStatus.INCONCLUSIVE
    assert verdict.doubts[0].kind == "incomplete"
    assert verdict.violations == ()
    assert [note.kind for note in verdict.notes if note.text.startswith("not counted: ")] == ["phantom"]


def test_an_incomplete_history_stays_incomplete_when_saved(killed: Path, tmp_path: Path) -> None:
    history = load_history(killed, incomplete_ok=True)
    save_history(history, tmp_path / "again")
    export_jsonl(history, tmp_path / "again.jsonl")
    for path in (tmp_path / "again", tmp_path / "again.jsonl"):
        assert load_history(path).incomplete == history.incomplete


def test_a_killed_run_without_operations_is_recognised(tmp_path: Path) -> None:
    with record_history(tmp_path / "h"):
        shutil.copytree(tmp_path / "h", tmp_path / "killed")
    with pytest.raises(UsageError, match=CUT):
        load_history(tmp_path / "killed")
    assert load_history(tmp_path / "killed", incomplete_ok=True).incomplete


def test_an_id_that_is_not_utf8_is_escaped(tmp_path: Path) -> None:
    history = history_with(SendRecord("\ud800", "T", 1, 2, Outcome.UNKNOWN, -1, -1, "", ""))
    save_history(history, tmp_path / "h")
    assert [send.message_id for send in load_history(tmp_path / "h").sends()] == ["\\ud800"]


def test_another_format_is_refused_with_advice(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text('{"type": "run", "format": 99}\n')
    with pytest.raises(UsageError, match="uses format 99; this version reads format 1") as caught:
        load_history(path)
    assert "the version of rmqkit that wrote it" in caught.value.hint

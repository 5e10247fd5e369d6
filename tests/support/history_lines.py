"""Writes a history as one file of JSON lines, the form of the saved histories in ``tests/histories``."""

from __future__ import annotations

import json
import tempfile
from dataclasses import asdict
from pathlib import Path

from rmqkit.history import History, save_history
from rmqkit.history.files import INDEX


def export_jsonl(history: History, path: Path) -> None:
    """Write the index of a saved history, with a line for each operation instead of its Parquet files."""
    with tempfile.TemporaryDirectory() as folder:
        save_history(history, Path(folder, "history"))
        index = Path(folder, "history", INDEX).read_text(encoding="utf-8").splitlines()
    records = [record for record in map(json.loads, index) if record["type"] not in ("part", "end")]
    records += [{"type": "send", **asdict(send), "outcome": send.outcome.name} for send in history.sends()]
    records += [{"type": "read", **asdict(read)} for read in history.reads()]
    records += [{"type": "receive", **asdict(receive)} for receive in history.receives()]
    records += [{"type": "offset", **asdict(offset)} for offset in history.offsets()]
    records.append({"type": "end", "lines": len(records)})
    path.write_text("".join(f"{json.dumps(record)}\n" for record in records), encoding="utf-8")

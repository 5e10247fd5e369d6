"""The scripts that damage and repair a store, on the stores of real brokers (tests/vectors/README.md)."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from rmqkit.artifacts.store import read_store
from rmqkit.faults.disk_clock import DAMAGE, PARTS, REPAIR

VECTORS = Path(__file__).resolve().parents[2] / "vectors" / "store"
CHANGED = {
    "body": ["data/00000000000000008192"],
    "size": ["data/00000000000000008192"],
    "log": ["data/00000000000000008192"],
    "index": ["index/00000000000000000000"],
    "queue": ["0/00000000000000000000"],
    "term": ["currterm", "currterm.bak"],
    "topics": ["config/topics.json"],
}


def perl(script: str, *arguments: str | Path) -> None:
    subprocess.run(["perl", "-e", script, *map(str, arguments)], check=True, timeout=30)


def contents(store: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in sorted(store.rglob("*")) if path.is_file()}


@pytest.mark.parametrize("version", ["4.5.1", "4.9.8"])
@pytest.mark.parametrize("part", PARTS)
def test_a_damaged_part_is_repaired_unless_the_broker_has_replaced_it(version: str, part: str, tmp_path: Path) -> None:
    store, record = Path(shutil.copytree(VECTORS / version, tmp_path / "store")), tmp_path / "record"
    (store / "config").mkdir()
    (store / "config" / "topics.json").write_text("{}")
    before = contents(store)
    perl(DAMAGE, store, part, "", record)
    changed = [path for path, now in contents(store).items() if now != before[path]]
    assert [
        "/".join(path.parts[-len(name.split("/")) :]) for path, name in zip(changed, CHANGED[part], strict=True)
    ] == (CHANGED[part])
    perl(REPAIR, record)
    assert contents(store) == before
    assert not record.exists()

    perl(DAMAGE, store, part, "", record)
    changed[0].write_bytes(b"of the broker")
    perl(REPAIR, record)
    assert changed[0].read_bytes() == b"of the broker"


def test_a_part_that_is_not_in_the_store_is_an_error(tmp_path: Path) -> None:
    store = Path(shutil.copytree(VECTORS / "4.9.8", tmp_path / "store"))
    with pytest.raises(subprocess.CalledProcessError):
        perl(DAMAGE, store, "topics", "", tmp_path / "record")


def test_a_flipped_bit_is_in_the_body_of_a_message_of_the_topic(tmp_path: Path) -> None:
    store = Path(shutil.copytree(VECTORS / "4.9.8", tmp_path / "store"))
    perl(DAMAGE, store, "body", "VectorTopic", tmp_path / "record")
    with read_store(store) as reading:
        sent = json.loads((VECTORS / "4.9.8" / "sent.json").read_text(encoding="utf-8"))
        matches = reading.find([message_id for message_id, _, _ in sent])
    damaged = [places[0].message for places in matches.values() if not places[0].message.body_is_intact]
    assert [message.topic for message in damaged] == ["VectorTopic"]

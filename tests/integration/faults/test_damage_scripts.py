"""The scripts that damage and repair a store, on the stores of real brokers (tests/vectors/README.md)."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
from sidecar_store import Store

from rmqkit.drills.artifacts.store import read_store
from rmqkit.faults.disk_clock import PARTS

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


def copy_vectors(store: Store, version: str) -> Path:
    return Path(shutil.copytree(VECTORS / version, store.folder / "store"))


@pytest.mark.parametrize("version", ["4.5.1", "4.9.8"])
@pytest.mark.parametrize("part", PARTS)
def test_a_damaged_part_is_repaired_unless_the_broker_has_replaced_it(version: str, part: str, store: Store) -> None:
    folder = copy_vectors(store, version)
    store.write("store/config/topics.json", "{}")
    before = store.files()
    with store.injected("damage", part=part):
        changed = [path for path, now in store.files().items() if folder in path.parents and now != before[path]]
    assert all(path.match(name) for path, name in zip(changed, CHANGED[part], strict=True)), changed

    task = store.task("damage", part=part, restart=True)
    assert store.run(task.do)[0] == 0
    damaged = store.files()
    assert (store.run(task.count_effects), store.files()) == ((0, "0"), damaged)
    changed[0].write_bytes(b"of the broker")
    assert store.run(task.count_effects) == (0, "1")
    assert store.run(task.undo)[0] == 0
    assert changed[0].read_bytes() == b"of the broker"


def test_a_part_that_is_not_in_the_store_is_an_error(store: Store) -> None:
    copy_vectors(store, "4.9.8")
    code, output = store.run(store.task("damage", part="topics").do)
    assert code != 0
    assert "no such files" in output


def test_a_flipped_bit_is_in_the_body_of_a_message_of_the_topic(store: Store) -> None:
    folder = copy_vectors(store, "4.9.8")
    sent = json.loads((folder / "sent.json").read_text(encoding="utf-8"))
    with store.injected("damage", part="body", topic="VectorTopic"), read_store(folder) as reading:
        matches = reading.find([message_id for message_id, _, _ in sent])
    damaged = [places[0].message for places in matches.values() if not places[0].message.body_is_intact]
    assert [message.topic for message in damaged] == ["VectorTopic"]

"""The stores of real brokers, as they were captured (see tests/vectors/README.md), whole and spoilt."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from rmqkit.artifacts.store import ENTRY_HEADER, INDEX_UNIT, read_store

VECTORS = Path(__file__).resolve().parents[2] / "vectors" / "store"
VERSIONS = ("4.5.1", "4.9.8")
TOPIC = "VectorTopic"


def sent(version: str) -> dict[str, tuple[int, int]]:
    """What was acknowledged: id to queue and offset."""
    rows = json.loads((VECTORS / version / "sent.json").read_text(encoding="utf-8"))
    assert len(rows) >= 80, "so many the capture sends at least"
    return {message_id: (queue, offset) for message_id, queue, offset in rows}


def copy(version: str, folder: Path) -> Path:
    return Path(shutil.copytree(VECTORS / version, folder / version))


def files(store: Path, part: str) -> list[Path]:
    (log,) = store.glob("dledger-*")
    return sorted((log / part).iterdir())


@pytest.mark.parametrize("version", VERSIONS)
def test_every_acknowledged_message_is_found_at_its_offset(version: str) -> None:
    expected = sent(version)
    with read_store(VECTORS / version) as reading:
        assert reading.damage == []
        assert not reading.is_trimmed
        assert reading.committed_index == reading.end_index >= len(expected)
        assert str(reading).count("of term") >= 2, "a leader was killed in the middle"
        found = reading.find(expected)
        places = {
            name: [(one.message.queue_id, one.message.queue_offset) for one in many] for name, many in found.items()
        }
        assert places == {name: [place] for name, place in expected.items()}
        assert all(one.committed and one.dispatched for many in found.values() for one in many)
        for many in found.values():
            for one in many:
                assert one.message.physical_offset == one.entry.position + ENTRY_HEADER.size
                assert one.message.body_is_intact


@pytest.mark.parametrize("version", VERSIONS)
def test_the_captured_log_has_several_files(version: str) -> None:
    assert len(files(VECTORS / version, "data")) >= 2
    assert sum(path.stat().st_size for path in VECTORS.rglob("*") if path.is_file()) < 200_000


@pytest.mark.parametrize("version", VERSIONS)
def test_a_truncated_data_file_ends_the_log(version: str, tmp_path: Path) -> None:
    store = copy(version, tmp_path)
    first = files(store, "data")[0]
    first.write_bytes(first.read_bytes()[:5000])
    with read_store(store) as reading:
        assert 0 < reading.end_index < 5000 // ENTRY_HEADER.size
        assert "that is cut off" in reading.ended
        told = "\n".join(reading.damage)
        assert "the log ends before" in told
        assert "the index goes on to entry" in told
        assert "but its checkpoint says" in told
        assert 0 < len(reading.find(sent(version))) < len(sent(version))


@pytest.mark.parametrize("version", VERSIONS)
def test_an_index_of_another_log_is_reported(version: str, tmp_path: Path) -> None:
    store = copy(version, tmp_path)
    index = files(store, "index")[0]
    content = index.read_bytes()
    index.write_bytes(content[INDEX_UNIT.size :] + content[: INDEX_UNIT.size])
    with read_store(store) as reading:
        assert "units of the index contradict the data files" in "\n".join(reading.damage)
        assert len(reading.find(sent(version))) == len(sent(version)), "the data files are what counts"


@pytest.mark.parametrize("version", VERSIONS)
def test_without_a_consume_queue_messages_are_stored_but_not_deliverable(version: str, tmp_path: Path) -> None:
    store = copy(version, tmp_path)
    shutil.rmtree(store / "consumequeue" / TOPIC / "0")
    with read_store(store) as reading:
        for many in reading.find(sent(version)).values():
            assert [one.dispatched for one in many] == [many[0].message.queue_id != 0]
            assert many[0].committed

"""Reading store files offline: built ones, and those captured from real brokers (tests/vectors/README.md)."""

from __future__ import annotations

import json
import shutil
import struct
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from store_builder import StoreBuilder, message

from rmqkit.client.protocol.messages import MAGIC_FILLER
from rmqkit.drills.artifacts.store import (
    ENTRY_HEADER,
    INDEX_UNIT,
    QUEUE_UNIT,
    read_store,
)
from rmqkit.errors import StoreError


def build_store(count: int = 5, **options: int) -> StoreBuilder:
    store = StoreBuilder(**options)
    store.append(count)
    return store


def test_an_intact_store_is_described(tmp_path: Path) -> None:
    store = build_store(3)
    store.append(2, term=4)
    with read_store(store.write(tmp_path)) as reading:
        entries = "entries 0 to 2 of term 1, 3 to 4 of term 4"
        assert str(reading) == f"{entries}; committed up to 4 (checkpoint); nothing is written at {store.position}"
        assert (reading.damage, reading.is_truncated, reading.is_trimmed) == ([], False, False)


def test_messages_are_found_with_position_and_state(tmp_path: Path) -> None:
    store = build_store(4)
    store.append(1, term=2, dispatched=False)
    store.states["checkpoint"] = "endIndex=4\ncommittedIndex=3\n"
    with read_store(store.write(tmp_path)) as reading:
        matches = reading.find(["m2", "m4", "not there", "m22", ""])
    assert set(matches) == {"m2", "m4"}
    ((two,), (four,)) = matches["m2"], matches["m4"]
    assert (two.entry.index, two.entry.term, two.entry.position) == (2, 1, store.positions[2])
    assert (two.committed, two.dispatched, two.message.queue_offset) == (True, True, 2)
    assert (four.entry.term, four.committed, four.dispatched) == (2, False, False)


def test_a_log_may_begin_in_term_minus_one(tmp_path: Path) -> None:
    """DLedger 0.1 counts terms from -1. If such entries were taken for garbage, no replica could be read."""
    store = StoreBuilder()
    store.append(3, term=-1)
    store.append(2, term=0)
    with read_store(store.write(tmp_path)) as reading:
        assert str(reading).startswith("entries 0 to 2 of term -1, 3 to 4 of term 0;")
        assert (reading.damage, reading.is_truncated) == ([], False)
        assert set(reading.find(["m0", "m4"])) == {"m0", "m4"}
    older = StoreBuilder()
    older.append(1, term=-2)
    with read_store(older.write(tmp_path / "older")) as reading:
        assert (reading.end_index, reading.is_truncated) == (-1, True)


def test_ids_with_a_common_prefix_are_distinguished(tmp_path: Path) -> None:
    with read_store(build_store(12).write(tmp_path)) as reading:
        assert {name: len(places) for name, places in reading.find(["m1", "m11"]).items()} == {"m1": 1, "m11": 1}
        assert reading.find(["m"]) == {}
        assert set(reading.find(["m", "m1", "m11", "m2x", "n3", "m3" * 999, "m.", "3"])) == {"m1", "m11"}


def test_a_consume_queue_entry_must_point_to_the_message(tmp_path: Path) -> None:
    store = build_store(3)
    unit = QUEUE_UNIT.pack(store.positions[0] + ENTRY_HEADER.size, 100, 0)
    store.queue[QUEUE_UNIT.size : 2 * QUEUE_UNIT.size] = unit
    with read_store(store.write(tmp_path)) as reading:
        matches = reading.find(["m0", "m1", "m2"])
    assert [matches[name][0].dispatched for name in ("m0", "m1", "m2")] == [True, False, True]


def test_a_log_may_begin_at_a_later_file(tmp_path: Path) -> None:
    store = build_store(40, segment=2048)
    gone = next(number for number, position in enumerate(store.positions) if position >= 4096)
    del store.data[0], store.data[2048]
    with read_store(store.write(tmp_path)) as reading:
        assert str(reading).startswith(f"entries {gone} to 39 of term 1;")
        assert (reading.damage, reading.is_trimmed) == ([], True)
        assert sorted(reading.find(["m0", "m39"])) == ["m39"]


def test_a_log_may_begin_in_the_middle_of_a_file(tmp_path: Path) -> None:
    """MmapFileList.rebuildWithPos: a follower that was too far behind begins at its leader's position."""
    store = build_store(6)
    store.data[0][: store.positions[3]] = bytes(store.positions[3])
    store.index[: 3 * INDEX_UNIT.size] = bytes(3 * INDEX_UNIT.size)
    with read_store(store.write(tmp_path)) as reading:
        assert str(reading).startswith("entries 3 to 5 of term 1;")
        assert reading.damage == []


def test_the_folder_of_the_log_is_accepted(tmp_path: Path) -> None:
    with read_store(build_store().write(tmp_path) / "dledger-n0") as reading:
        assert reading.end_index == 4
        assert reading.find(["m1"])["m1"][0].dispatched


def test_a_log_without_dledger_contains_only_messages(tmp_path: Path) -> None:
    """Files of 256 bytes; in the first one, a filler follows the last message that fits."""
    first, queue, number = bytearray(), bytearray(), 0
    while len(first) + len(one := message(f"m{number}", offset=number, position=len(first))) <= 248:
        queue += QUEUE_UNIT.pack(len(first), len(one), 0)
        first += one
        number += 1
    first += struct.pack(">II", 256 - len(first), MAGIC_FILLER)
    second = message(f"m{number}", offset=number, position=256)
    log, consumed = tmp_path / "commitlog", tmp_path / "consumequeue" / "T" / "0"
    log.mkdir()
    consumed.mkdir(parents=True)
    (log / f"{0:020}").write_bytes(first.ljust(256, b"\0"))
    (log / f"{256:020}").write_bytes(second.ljust(256, b"\0"))
    (consumed / f"{0:020}").write_bytes(queue)
    with read_store(tmp_path) as reading:
        assert (reading.end_index, reading.damage, reading.is_trimmed) == (number, [], False)
        assert reading.ended == f"nothing is written at {256 + len(second)}"
        assert str(reading) == f"{number + 1} messages; {reading.ended}"
        matches = reading.find(["m0", f"m{number}"])
        assert [(places[0].entry.position, places[0].dispatched) for places in matches.values()] == [
            (0, True),
            (256, False),
        ]
    (log / f"{0:020}").write_bytes(b"damaged " * 32)
    with read_store(tmp_path) as reading:
        assert reading.damage == [f"the log ends before {256:020}, which was written to"]
        assert reading.is_truncated


def test_other_folders_are_refused(tmp_path: Path) -> None:
    with pytest.raises(StoreError, match="contains no log"):
        read_store(tmp_path / "nowhere")
    for name in ("dledger-n0", "dledger-n1"):
        (tmp_path / name).mkdir()
    with pytest.raises(StoreError, match="several logs: dledger-n0, dledger-n1"):
        read_store(tmp_path)


# ---- damage and leftover bytes are reported -----------------------------------------------------------


def test_the_remains_of_a_truncated_log_are_ignored(tmp_path: Path) -> None:
    """A follower replaced entries of term 1 with one of term 3. The old bytes remain after it."""
    old = build_store(6)
    store = build_store(3)
    store.append(1, term=3)
    store.data[0] += old.data[0][store.position :]
    store.index += old.index[len(store.index) :]
    with read_store(store.write(tmp_path)) as reading:
        assert (reading.end_index, reading.damage, reading.is_truncated) == (3, [], False)
        assert "the rest of a truncated log, or damage" in reading.ended
        assert set(reading.find(["m2", "m3", "m4", "m5"])) == {"m2", "m3"}


def test_a_partly_written_entry_ends_the_log(tmp_path: Path) -> None:
    store = build_store(4)
    del store.data[0][store.positions[3] + 20 :]
    with read_store(store.write(tmp_path / "header", spare=0)) as reading:
        assert reading.end_index == 2
        assert "only 20 bytes are there" in reading.ended
        assert "the index continues to entry 3" in "\n".join(reading.damage)
        assert "its checkpoint says that it had entry 3" in "\n".join(reading.damage)
    store = build_store(4)
    del store.data[0][store.positions[3] + 60 :]
    with read_store(store.write(tmp_path / "cut", spare=0)) as reading:
        assert reading.end_index == 2
        assert "only 60 bytes are there" in reading.ended
    store = build_store(4)
    store.data[0][store.positions[3] + 60 :] = bytes(len(store.data[0]) - store.positions[3] - 60)
    with read_store(store.write(tmp_path / "zeros")) as reading:
        assert reading.end_index == 3
        assert "entry 3, the last, holds no message" in "\n".join(reading.damage)
        assert set(reading.find(["m2", "m3"])) == {"m2"}


def test_an_overwritten_entry_ends_the_log(tmp_path: Path) -> None:
    store = build_store(6)
    store.data[0][store.positions[2] : store.positions[2] + 8] = b"\xde\xad\xbe\xef" * 2
    with read_store(store.write(tmp_path)) as reading:
        assert reading.end_index == 1
        assert reading.is_truncated
        assert "that are not an entry" in reading.ended
        assert "the index continues to entry 5, but the data files end with entry 1" in reading.damage
        assert "the log ends with entry 1, but its checkpoint says that it had entry 5" in reading.damage


def test_a_missing_file_is_reported(tmp_path: Path) -> None:
    store = build_store(40, segment=2048)
    del store.data[2048]
    with read_store(store.write(tmp_path)) as reading:
        assert reading.ended == "the data file that begins at 2048 is missing"
        assert any("the log ends before 00000000000000004096" in line for line in reading.damage)


@pytest.mark.parametrize(("data", "ended"), [({0: bytearray()}, "nothing is written at 0"), ({}, "there are no data")])
def test_a_log_whose_files_were_emptied_or_deleted_is_empty(
    data: dict[int, bytearray], ended: str, tmp_path: Path
) -> None:
    store = build_store()
    store.data = data
    with read_store(store.write(tmp_path)) as reading:
        assert str(reading).startswith(f"an empty log ({ended}")
        assert reading.find(["m0"]) == {}


def test_an_index_behind_the_data_is_no_damage(tmp_path: Path) -> None:
    """The index is written after the data, and the two are copied at different times."""
    store = build_store(6)
    store.index[4 * INDEX_UNIT.size :] = b""
    with read_store(store.write(tmp_path)) as reading:
        assert (reading.end_index, reading.damage) == (5, [])


@pytest.mark.parametrize("text", ["endIndex=x\ncommittedIndex=1\n", "endIndex=4\n", "", "endIndex=\\uZZZZ\n"])
def test_a_damaged_checkpoint_is_reported(tmp_path: Path, text: str) -> None:
    store = build_store()
    store.states["checkpoint"] = text
    with read_store(store.write(tmp_path)) as reading:
        assert "checkpoint is damaged" in "\n".join(reading.damage)
        assert (reading.end_index, reading.committed_index) == (4, -1)


def test_a_checkpoint_that_is_being_replaced_is_read(tmp_path: Path) -> None:
    store = build_store()
    store.states["checkpoint.bak"] = "endIndex=1\ncommittedIndex=1\n"
    store.states["checkpoint.tmp"] = store.states.pop("checkpoint")
    with read_store(store.write(tmp_path)) as reading:
        assert reading.committed_index == 4


def test_without_a_checkpoint_nothing_is_known_to_be_committed(tmp_path: Path) -> None:
    store = build_store()
    del store.states["checkpoint"]
    with read_store(store.write(tmp_path)) as reading:
        assert reading.committed_index == -1
        assert not reading.find(["m0"])["m0"][0].committed


def test_a_damaged_index_in_the_first_entry_is_not_believed(tmp_path: Path) -> None:
    store = build_store(1)
    store.data[0][8] = 1  # the highest byte of the index
    with read_store(store.write(tmp_path)) as reading:
        assert reading.end_index == -1
        assert "damage" in reading.ended


# ---- arbitrary file contents cause no traceback -------------------------------------------------


@settings(max_examples=200, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(data=st.data())
def test_damaged_bytes_never_crash_the_reader(tmp_path_factory: pytest.TempPathFactory, data: st.DataObject) -> None:
    store = build_store(12, segment=1024)
    for content in data.draw(st.lists(st.sampled_from([*store.data.values(), store.index, store.queue]), max_size=3)):
        at = data.draw(st.integers(0, len(content)))
        piece = data.draw(st.binary(max_size=64))
        if data.draw(st.booleans()):
            content[at : at + len(piece)] = piece
        else:
            del content[at : at + len(piece)]
    ids = [f"m{number}" for number in range(12)]
    folder = store.write(tmp_path_factory.mktemp("spoilt"))
    with read_store(folder) as reading:
        assert -1 <= reading.end_index < 12
        assert isinstance(str(reading), str)
        assert set(reading.find(ids)) <= set(ids)


VECTORS = Path(__file__).resolve().parents[3] / "vectors" / "store"
VERSIONS = ("4.5.1", "4.9.8")
TOPIC = "VectorTopic"


def sent(version: str) -> dict[str, tuple[int, int]]:
    """Return queue and offset of each acknowledged message by its id."""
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
        matches = reading.find(expected)
        places = {
            name: [(one.message.queue_id, one.message.queue_offset) for one in many] for name, many in matches.items()
        }
        assert places == {name: [place] for name, place in expected.items()}
        assert all(one.committed and one.dispatched for many in matches.values() for one in many)
        for many in matches.values():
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
        damage = "\n".join(reading.damage)
        assert "the log ends before" in damage
        assert "the index continues to entry" in damage
        assert "but its checkpoint says" in damage
        assert 0 < len(reading.find(sent(version))) < len(sent(version))


@pytest.mark.parametrize("version", VERSIONS)
def test_an_index_of_another_log_is_reported(version: str, tmp_path: Path) -> None:
    store = copy(version, tmp_path)
    index = files(store, "index")[0]
    content = index.read_bytes()
    index.write_bytes(content[INDEX_UNIT.size :] + content[: INDEX_UNIT.size])
    with read_store(store) as reading:
        assert "index units contradict the data files" in "\n".join(reading.damage)
        assert len(reading.find(sent(version))) == len(sent(version)), "the data files are what counts"


@pytest.mark.parametrize("version", VERSIONS)
def test_without_a_consume_queue_messages_are_stored_but_not_deliverable(version: str, tmp_path: Path) -> None:
    store = copy(version, tmp_path)
    shutil.rmtree(store / "consumequeue" / TOPIC / "0")
    with read_store(store) as reading:
        for many in reading.find(sent(version)).values():
            assert [one.dispatched for one in many] == [many[0].message.queue_id != 0]
            assert many[0].committed

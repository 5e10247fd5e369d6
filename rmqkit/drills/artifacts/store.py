"""Read a broker's store files offline: the log, its checkpoint and the consume queues.

In DLedger mode, the log has entries, each with a header and a message. In all other modes it has only the messages.
"""

import mmap
import re
import struct
from array import array
from bisect import bisect_right
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rmqkit.client.protocol.bodies import parse_properties
from rmqkit.client.protocol.messages import MAGIC_FILLER, MAGIC_V1, MAGIC_V2, StoredMessage, decode_messages
from rmqkit.drivers import message_id_of
from rmqkit.errors import StoreError, WireError
from rmqkit.resources import Closing

MAGIC: Final = 1
BLANK_MAGIC: Final = -1
"""Marks the unused rest of a data file, and is followed by its size (MmapFileList.BLANK_MAGIC_CODE)."""

ENTRY_HEADER: Final = struct.Struct(">iiqqqiiii")  # magic, size, index, term, position, channel, two CRCs, body length
INDEX_UNIT: Final = struct.Struct(">iqiqq")  # magic, position, size, index, term
QUEUE_UNIT: Final = struct.Struct(">qiq")  # position, size, tag hash
_MESSAGE_HEADER: Final = struct.Struct(">IIIIIqq")
"""Size, magic, checksum, queue, flag, queue offset, position (MessageExtEncoder)."""

FIRST_TERM: Final = -1
"""The first term of DLedger 0.1 (MemberState.currTerm); later versions begin with 0. If the first election has only one
candidate, it becomes the leader in this term, and the first entries have it."""

PLAIN_LOG: Final = "commitlog"
"""The folder of the log in all modes but DLedger."""

_SEGMENT_NAME = re.compile(r"\d{20}")  # DLedgerUtils.offset2FileName, UtilAll.offset2FileName
_SCAN_BYTES = 1 << 20


@contextmanager
def _store_errors() -> Iterator[None]:
    """Raise StoreError if a file cannot be read."""
    try:
        yield
    except OSError as error:
        raise StoreError(
            f"{error.filename or 'the store'} cannot be read: {error.strerror}",
            hint="read the files as the broker's user or root, or copy them first",
        ) from error


class SegmentFiles(Closing):
    """The files of a log or a queue. Each is named after the position at which it begins.

    They are mapped into memory instead of being read, because they are sparse: a file of 1 GiB may contain only a few
    hundred kB. A missing folder counts as an empty one.
    """

    def __init__(self, folder: Path) -> None:
        paths = sorted(folder.iterdir()) if folder.is_dir() else []
        self.foreign_files = [path for path in paths if not _SEGMENT_NAME.fullmatch(path.name)]
        self.contents = {int(path.name): _map_file(path) for path in paths if path not in self.foreign_files}
        self._starts = list(self.contents)

    def close(self) -> None:
        """Close the files. Nothing can be read afterwards."""
        for content in self.contents.values():
            if isinstance(content, mmap.mmap):
                content.close()

    def read(self, position: int, size: int) -> bytes:
        """Return ``size`` bytes at ``position``: fewer if the file ends earlier, none if there is no such file."""
        number = bisect_right(self._starts, position) - 1
        if number < 0:
            return b""
        at = position - self._starts[number]
        return self.contents[self._starts[number]][at : at + size]


def _map_file(path: Path) -> bytes | mmap.mmap:
    with path.open("rb") as file:
        return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) if path.stat().st_size else b""


def _first_written(content: bytes | mmap.mmap) -> int | None:
    """Return the offset of the first byte that is not zero; None if there is none."""
    for at in range(0, len(content), _SCAN_BYTES):
        rest = content[at : at + _SCAN_BYTES].lstrip(b"\0")
        if rest:
            return min(at + _SCAN_BYTES, len(content)) - len(rest)
    return None


class _LogEndError(Exception):
    """The log ends here. The text describes what follows the last entry."""


class Log:
    """The entries of a log, read in order until there are no more. ``ended`` describes what follows the last one.

    DLedger truncates a log by moving its end back, and old bytes stay in the files until they are overwritten. The rest
    of a truncated log after the last entry is therefore not damage. Complete old entries at the end count as entries,
    because a recovery restores them, too (DLedgerMmapFileStore.recover).
    """

    def __init__(self, data: SegmentFiles, *, plain: bool) -> None:
        self.positions = array("q")
        self.begin = -1
        """The index of the first entry; -1 if there is none."""
        self.terms: dict[int, int] = {}
        """The index of the last entry of each term, in order."""
        self.end_position = 0
        self.ended = "there are no data files"
        read = self._read_message if plain else self._read_entry
        try:
            for start, content in data.contents.items():
                if not self.positions:
                    # Zeros may precede the first entry, whose magic number has three (MmapFileList.rebuildWithPos).
                    self.end_position = start + (0 if plain else max((_first_written(content) or 0) - 3, 0))
                elif start != self.end_position:
                    break
                while (rest := start + len(content) - self.end_position) > 0:
                    at = self.end_position - start
                    self.end_position += read(content[at : at + ENTRY_HEADER.size], self.end_position, rest)
            if data.contents:
                self.ended = f"the data file that begins at {self.end_position} is missing"
        except _LogEndError as end:
            self.ended = str(end)

    @property
    def end(self) -> int:
        """The index of the last entry; -1 if there is none."""
        return self.begin + len(self.positions) - 1 if self.positions else -1

    def _read_entry(self, header: bytes, at: int, rest: int) -> int:
        """Add the entry at a position, and return its size. ``rest`` is what is left of the file."""
        magic, size, index, term, position, _, _, _, body = ENTRY_HEADER.unpack(header.ljust(ENTRY_HEADER.size, b"\0"))
        if magic == BLANK_MAGIC and size >= 8:
            return int(size)  # the next file begins there
        if not any(header):
            raise _LogEndError(f"nothing is written at {at}")
        if rest < ENTRY_HEADER.size:
            raise _LogEndError(f"an entry at {at} that is cut off: only {rest} bytes are there")
        # Older entries may have been deleted, but each of them took at least a header's space.
        is_next = index == self.end + 1 if self.positions else 0 <= index <= at // ENTRY_HEADER.size
        is_intact = magic == MAGIC and position == at and 0 < body == size - ENTRY_HEADER.size
        if not (is_intact and is_next and term >= next(reversed(self.terms), FIRST_TERM)):
            raise _LogEndError(f"bytes at {at} that are not an entry: the rest of a truncated log, or damage")
        if rest < size:
            raise _LogEndError(f"an entry at {at} that is cut off: only {rest} bytes are there")
        self.begin = index if self.begin < 0 else self.begin
        self.terms[term] = index
        self.positions.append(at)
        return int(size)

    def _read_message(self, header: bytes, at: int, rest: int) -> int:
        """Add the message at a position of a log without DLedger entries, and return its size."""
        size, magic, *_, position = _MESSAGE_HEADER.unpack_from(header.ljust(_MESSAGE_HEADER.size, b"\0"))
        if magic == MAGIC_FILLER and size == rest:  # the next message did not fit
            return int(size)
        if not any(header):
            raise _LogEndError(f"nothing is written at {at}")
        if magic not in (MAGIC_V1, MAGIC_V2) or position != at or not 0 < size <= rest:
            raise _LogEndError(f"bytes at {at} that are not a message: the rest of a truncated log, or damage")
        self.begin = 0
        self.positions.append(at)
        return int(size)


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of the log, at ``position`` in the data files. Without DLedger it is a message, and has no ``term``."""

    index: int
    term: int | None
    position: int


@dataclass(frozen=True, slots=True)
class StoreMatch:
    """A message in a store.

    ``committed`` comes from the checkpoint, which lags by up to 3 s, so False means that it is unknown. ``dispatched``
    says whether the message is in its consume queue, so that consumers can receive it.
    """

    entry: Entry
    message: StoredMessage
    committed: bool
    dispatched: bool


class Store(Closing):
    """The content of a store when it was opened with :func:`read_store`. Close it, or use it in a ``with`` block.

    ``end_index`` is the last entry, or -1 in an empty store, and ``ended`` describes what follows it. ``damage``
    describes everything that an intact store cannot contain. ``is_truncated`` says whether the log once had entries
    after the last one, so that missing messages may have been among them.
    """

    def __init__(self, folder: Path, *, log: Path) -> None:
        self._open = ExitStack()
        self._plain = log.name == PLAIN_LOG
        self._data = self._open.enter_context(SegmentFiles(log if self._plain else log / "data"))
        self._log = Log(self._data, plain=self._plain)
        self.end_index = self._log.end
        self.ended = self._log.ended
        self._queues = {(path.parent.name, path.name): path for path in folder.glob("consumequeue/*/*")}
        self._open_queues: dict[tuple[str, str], SegmentFiles] = {}
        self.damage = [f"{path} is not a log file" for path in self._data.foreign_files]
        self.is_truncated = False
        self.committed_index = -1
        """The last entry that is known to be committed; -1 for none. A running peer may be up to 3 s ahead."""
        if not self._plain:
            with SegmentFiles(log / "index") as index:
                self._check_index(index)
            self._read_checkpoint(log)
        for start, content in self._data.contents.items():
            if start > self._log.end_position and _first_written(content) is not None:
                self._mark_truncated(f"the log ends before {start:020}, which was written to")
        if self._log.positions and self._read(len(self._log.positions) - 1)[1] is None:
            self.damage.append(f"entry {self.end_index}, the last, holds no message")

    def close(self) -> None:
        """Close the files. Messages that were already found stay valid."""
        self._open.close()

    @property
    def is_trimmed(self) -> bool:
        """Whether the oldest entries were deleted."""
        return self._log.begin > 0 or (self._plain and bool(self._log.positions) and self._log.positions[0] > 0)

    def __str__(self) -> str:
        if self.end_index < 0:
            return f"an empty log ({self.ended})"
        if self._plain:
            return f"{self.end_index + 1} messages; {self.ended}"
        terms = []
        first = self._log.begin
        for term, last in self._log.terms.items():
            terms.append(f"{first} to {last} of term {term}")
            first = last + 1
        return f"entries {', '.join(terms)}; committed up to {self.committed_index} (checkpoint); {self.ended}"

    def _mark_truncated(self, damage: str) -> None:
        self.damage.append(damage)
        self.is_truncated = True

    def _check_index(self, index: SegmentFiles) -> None:
        """Compare the index with the data files.

        It may lack the last entries, because DLedger writes it after them, and a recovery creates it again.
        """

        def unit(number: int) -> tuple[int, int, int, int]:
            """Return magic, position, index and term; zeros if the unit was not written."""
            data = index.read(number * INDEX_UNIT.size, INDEX_UNIT.size)
            magic, position, _, entry_index, term = INDEX_UNIT.unpack(data.ljust(INDEX_UNIT.size, b"\0"))
            return magic, position, entry_index, term

        if not self._log.positions:
            return
        mismatches = missing = 0
        for number, position in enumerate(self._log.positions, self._log.begin):
            fields = unit(number)
            mismatches += fields[:3] != (MAGIC, position, number)
            missing = 0 if any(fields) else missing + 1
        if mismatches > missing:
            total = len(self._log.positions)
            self.damage.append(f"{mismatches} of {total} index units contradict the data files")
        last = self.end_index
        last_term = next(reversed(self._log.terms))
        while unit(last + 1)[::2] == (MAGIC, last + 1) and unit(last + 1)[3] >= last_term:
            last += 1
        if last > self.end_index:
            self._mark_truncated(
                f"the index continues to entry {last}, but the data files end with entry {self.end_index}"
            )

    def _read_checkpoint(self, log: Path) -> None:
        """Read the last entry and the last committed one.

        They are up to 3 s old, because DLedger writes them every 3 s and at a graceful stop
        (DLedgerMmapFileStore.persistCheckPoint). It deletes the old file before it renames the new one
        (IOUtils.string2File), so a crash may leave only the ``.tmp`` and ``.bak`` files.
        """
        paths = (log / name for name in ("checkpoint", "checkpoint.tmp", "checkpoint.bak"))
        path = next((path for path in paths if path.exists()), None)
        if path is None:
            return
        try:
            checkpoint = parse_properties(path.read_text(encoding="utf-8"))
            end = int(checkpoint["endIndex"])
            committed = int(checkpoint["committedIndex"])
        except (KeyError, ValueError) as error:
            self.damage.append(f"{path.name} is damaged: {error!r}")
            return
        self.committed_index = min(committed, self.end_index)
        if end > self.end_index:
            self._mark_truncated(
                f"the log ends with entry {self.end_index}, but its checkpoint says that it had entry {end}"
            )

    @_store_errors()
    def find(self, ids: Collection[str]) -> dict[str, tuple[StoreMatch, ...]]:
        """Return all matches for each id (:func:`ids_of`). Takes a few seconds per million entries."""
        searched = frozenset(ids) - {""}
        matches: dict[str, tuple[StoreMatch, ...]] = {}
        for number in range(len(self._log.positions) if searched else 0):
            entry, message = self._read(number)
            if message is None:
                continue
            for message_id in ids_of(message) & searched:
                place = StoreMatch(entry, message, entry.index <= self.committed_index, self._is_dispatched(message))
                matches[message_id] = (*matches.get(message_id, ()), place)
        return matches

    def _read(self, number: int) -> tuple[Entry, StoredMessage | None]:
        """Return an entry and its message, or None if that is damaged."""
        position = self._log.positions[number]
        if self._plain:
            entry = Entry(number, None, position)
            start = position
            size = int.from_bytes(self._data.read(position, 4))
        else:
            _, size, index, term, *_ = ENTRY_HEADER.unpack(self._data.read(position, ENTRY_HEADER.size))
            entry = Entry(index, term, position)
            start = position + ENTRY_HEADER.size
            size -= ENTRY_HEADER.size
        try:
            (message,) = decode_messages(self._data.read(start, size))
        except WireError, ValueError:
            return entry, None
        return entry, message

    def _is_dispatched(self, message: StoredMessage) -> bool:
        """Return whether the message is at its offset in its consume queue.

        Brokers add it there shortly after it was committed (DLedgerCommitLog, ReputMessageService). Otherwise it is
        never delivered.
        """
        name = (message.topic, str(message.queue_id))
        if name not in self._queues or message.queue_offset < 0:
            return False
        if name not in self._open_queues:
            self._open_queues[name] = self._open.enter_context(SegmentFiles(self._queues[name]))
        unit = self._open_queues[name].read(message.queue_offset * QUEUE_UNIT.size, QUEUE_UNIT.size)
        return unit[:12] == QUEUE_UNIT.pack(message.physical_offset, message.stored_bytes, 0)[:12]


@_store_errors()
def read_store(folder: Path) -> Store:
    """Open the store in ``folder``: a broker's storePathRootDir, or the folder of the log in it.

    Raises StoreError if there is no store or if it cannot be read.
    """
    if folder.name.startswith("dledger-") or folder.name == PLAIN_LOG:
        return Store(folder.parent, log=folder)
    logs = find_logs(folder)
    if len(logs) != 1:
        names = ", ".join(path.name for path in logs)
        raise StoreError(
            f"{folder} contains {f'several logs: {names}' if logs else 'no log'}",
            hint=f"use a broker's storePathRootDir, which contains one folder dledger-ID, or {PLAIN_LOG}",
        )
    return Store(folder, log=logs[0])


@_store_errors()
def find_logs(folder: Path) -> list[Path]:
    """Return the folders of the logs in a store. There should be one. Raises StoreError."""
    logs = sorted(path for path in folder.glob("dledger-*") if path.is_dir())
    plain_log = folder / PLAIN_LOG  # in DLedger mode, it may exist and be empty
    return logs or ([plain_log] if plain_log.is_dir() and any(plain_log.iterdir()) else [])


def ids_of(message: StoredMessage) -> set[str]:
    """Return a message's UNIQ_KEY and rmqkit's id. They differ if the native or the gRPC driver sent it."""
    return {message.unique_key, message_id_of(message.properties)}

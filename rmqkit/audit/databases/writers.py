"""Tell what the experiments wrote from what schedulers and other clients wrote.

No server tells an ordinary account who wrote a row. ``Visitors`` looks at sessions, and ``Attribution`` at values.
"""

from __future__ import annotations

import os
import re
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import psutil

from rmqkit.audit.databases.database import Database, Session
from rmqkit.audit.state import Change, Key, RedisRow, Row, State, diff

_GENERATED: Final = re.compile(r"\d{4}-\d\d-\d\d[ T][\d:.]+|[\da-f]{8}-[\da-f-]{27}|[\da-f]{16,}|\d{10,}(\.\d+)?", re.I)
_DIGITS: Final = re.compile(r"[\da-f]+", re.I)
_EACH_CHARACTER: Final = re.compile(r".", re.S)
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d([ T][\d:.+-]+)?")
_WORD: Final = re.compile(r"[^\W_]+")


def _ports_of(pids: Iterable[int]) -> set[int]:
    ports: set[int] = set()
    for pid in pids:
        with suppress(psutil.Error):
            ports.update(connection.laddr.port for connection in psutil.Process(pid).net_connections("tcp"))
    return ports


class Visitors:
    """Watches a database for sessions that belong to neither rmqkit nor the services."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._own: set[int] = set()
        self._of_services: set[int] = set()
        self._unseen = 0
        self._looked_at = time.monotonic()
        self.seen: set[int] = set()
        self.were_here: bool | None = None
        """Whether unknown clients were active before the last look. They may be health checks. None if unknowable."""
        self.may_have_written = False
        """The same for the last two looks, because a visit can fall between a snapshot and its look."""
        self.were_unexpected = False
        """Whether the last look found the first visit since ``ready_at``, and no ping or pool explains it."""
        self.are_usual = False
        self.ready_at = time.monotonic()
        self.is_disturbed = False
        """Whether a block or a restart may have made the services connect since the last look."""
        self._open: set[int] = set()
        self._pings = 0

    def look(self, pids: Iterable[int]) -> Session | None:
        """Return a session that is certainly another client's, and may have written since the last look."""
        counts = self._database.connection_counts()
        if counts is None:
            self.may_have_written = True
            return None
        total, connected = counts
        sessions = self._database.sessions()
        elapsed_s = time.monotonic() - self._looked_at
        self._looked_at += elapsed_s
        self.seen.update(session.id for session in sessions)
        active = [session for session in self._unknown(sessions, pids) if session.idle_s <= elapsed_s]
        self._count(total, sessions, are_here=bool(active) or connected > len(sessions))
        suspects = {session.id for session in active if session.may_write}
        # Behind a port of Docker, the server sees other ports than the clients have, and nobody is recognised.
        if not suspects or not self._own or not self._of_services:
            return None
        time.sleep(1)  # the server may not have noticed yet that a service has closed this connection
        return next((session for session in self._database.sessions() if session.id in suspects), None)

    def _count(self, total: int, sessions: list[Session], *, are_here: bool) -> None:
        visits = total - len(self.seen) - self._unseen
        self._unseen += visits
        pings = self._database.pings() - self._pings
        self._pings += pings
        earlier = self._open
        self._open = {session.id for session in sessions}
        have_left = bool(earlier - self._open - self._own - self._of_services)
        were_here = are_here or have_left or visits > 0
        self.may_have_written = were_here or bool(self.were_here)
        self.were_here = were_here
        is_calm = not self.is_disturbed and earlier <= self._open <= earlier | self._own
        self.were_unexpected = is_calm and not self.are_usual and visits > pings
        self.are_usual |= is_calm and were_here
        self.is_disturbed = visits < 0  # the server has yet to count a session

    def _unknown(self, sessions: list[Session], pids: Iterable[int]) -> list[Session]:
        for known, owners in ((self._own, [os.getpid()]), (self._of_services, pids)):
            if any(session.id not in self._own | self._of_services for session in sessions):
                ports = _ports_of(owners)
                known.update(session.id for session in sessions if session.port in ports)
        return [session for session in sessions if session.id not in self._own | self._of_services]


def _words(changes: Iterable[Change], *, without: str = "") -> set[str]:
    """Return the words and numbers in the changed rows, except times and the column ``without``."""
    words = set()
    for change in changes:
        for column, value in (change.after or change.before or {}).items():
            if column != without and value is not None and not isinstance(value, bool):
                words.update(_WORD.findall(_TIME.sub("", str(value))))
    return words


def without_generated(value: object) -> str:
    """Return a value as text, without its times and long ids."""
    if isinstance(value, frozenset):
        return str(sorted(map(without_generated, value)))
    return _GENERATED.sub("0", str(value))


@dataclass(frozen=True, slots=True)
class _Insert:
    change: Change
    run: int
    was_visited: bool = False


class Attribution:
    """Experiments repeat the recorded steps, so they update the same rows, and insert rows that look the same."""

    def __init__(
        self, steps: Sequence[tuple[State, State]], idle: Sequence[Change], generated_key: Callable[[str], str]
    ) -> None:
        self._generated_key = generated_key
        self._run = 0
        self.step = 0.0
        """The checkpoint of the step that is being repeated."""
        self.steps: dict[float, list[Change]] = {}
        self.ends: set[float] = set()
        """The checkpoints after the steps."""
        self._words: set[str] = set()
        self._shrinking_tables: set[str] = set()
        self._masks: dict[tuple[str, str], re.Pattern[str]] = {}
        self._later: list[_Insert] = []
        self._certain: list[_Insert] = []
        """These come back even if a later mask makes them look like the traffic's."""
        self._first_tables: dict[float, set[str]] = {}
        self._first_runs: dict[float, int] = {}
        self._own_rows: dict[tuple[str, Key], list[Row]] = {}
        self._own_values: set[tuple[str, Key, str]] = set()
        self._own_columns: set[tuple[str, str]] = set()
        self._stages: list[_Insert] = []
        """The recorded rows as later steps left them. One run can go through a whole chain of steps."""
        for before, after in steps:
            self.expect(before, after)
        self._idle = self._inserts(idle)
        self.kept_tables = {change.table for change in idle} - {table for table, _ in self._own_rows}
        self.kept_rows = self._rows_of_schedulers(idle)

    def expect(self, before: State, after: State) -> None:
        """Learn what a step changes."""
        changes = diff(before, after)
        self.steps[before.taken_at] = changes
        self.ends.add(after.taken_at)
        self._words |= _words(changes)
        self._shrinking_tables.update(change.table for change in changes if change.after is None)
        inserted = {(each.table, each.key) for step in self.steps.values() for each in step if each.before is None}
        for change in changes:
            self._own_rows.setdefault((change.table, change.key), []).append(change.after or {})
            if change.before and change.after:
                self._own_values.update((change.table, change.key, column) for column in change.columns)
            self._own_columns.update((change.table, column) for column in change.columns)
            if change.after is not None and (change.table, change.key) in inserted:
                self._stages.append(_Insert(change, self._run))

    def _rows_of_schedulers(self, idle: Sequence[Change]) -> set[tuple[str, Key]]:
        """Return the rows that are updated again and again, unless a step changes other columns of their table."""
        updates = [change for change in idle if change.before and change.after]
        columns = {(change.table, column) for change in updates for column in change.columns}
        shared = {table for table, _ in self._own_columns - columns}
        counts = Counter((change.table, change.key) for change in updates)
        return {
            row for row, count in counts.items() if count > 1 and (row[0] not in shared or row not in self._own_rows)
        }

    def is_kept(self, change: Change) -> bool:
        """Whether the row is never restored."""
        return change.table in self.kept_tables or (change.table, change.key) in self.kept_rows

    def is_at_risk(self, change: Change) -> bool:
        """Whether the change would pass for that of an experiment, and be undone for good."""
        if self.is_kept(change):
            return False
        if change.before is None:
            return not self._unlike_the_steps(self._inserts([change]))
        return (change.table, change.key) in self._own_rows

    def observe(
        self, changes: Sequence[Change], checkpoint: float, visited_tables: Collection[str] = ()
    ) -> list[Change]:
        """Note what a run from this checkpoint changed, and return the changes that no step explains."""
        self._run += 1
        changes = [change for change in changes if change.table not in self.kept_tables]
        inserts = self._inserts(changes)
        self._later += [_Insert(each.change, each.run, each.change.table in visited_tables) for each in inserts]
        if checkpoint in self.steps:
            self.step = checkpoint
        if changes and checkpoint in self.steps and checkpoint not in self._first_runs:
            self._first_runs[checkpoint] = self._run
            self._learn_masks(inserts, checkpoint)
        others = [each for each in changes if each.before and (each.table, each.key) not in self._own_rows]
        unexplained = [change for change in others if change.after or change.table not in self._shrinking_tables]
        unlike = [insert.change for insert in self._unlike_the_steps(inserts)]
        if checkpoint in self.steps:
            self._first_tables.setdefault(checkpoint, {change.table for change in unlike})
        unusual = set(visited_tables) - self._first_tables.get(self.step, set())
        self._certain += [_Insert(each, self._run, was_visited=True) for each in unlike if each.table in unusual]
        return unexplained + unlike

    def is_free(self, change: Change, column: str) -> bool:
        """Whether no step updates this column of the row. A Redis key is one value."""
        return not isinstance(change.after, RedisRow) and (change.table, change.key, column) not in self._own_values

    def recorded_rows(self, change: Change) -> list[Row]:
        """Return the row as each step has left it."""
        return self._own_rows.get((change.table, change.key), [])

    def may_be_reaction(self, insert: Change, run: Sequence[Change]) -> bool:
        """Whether a new row may be a lease, or shares a value with the traffic. If it stayed, it could spoil a run."""
        if (insert.table, insert.key) in self._own_rows:
            return True
        if isinstance(insert.after, RedisRow) and insert.after.expires_at is not None:
            return True
        words = _words([insert], without=self._generated_key(insert.table))
        if not words or not words.isdisjoint(self._words):
            return True
        other_tables = {table for table, _ in self._own_rows} - {insert.table}
        return not words.isdisjoint(_words(change for change in run if change.table in other_tables))

    def claim_reactions(self) -> None:
        """Call if nobody else was there in the observed run. Its rows with an id of the traffic never come back."""
        ids = set(filter(_GENERATED.fullmatch, self._words))
        of_schedulers = {insert.change.table for insert in self._idle}

        def is_reaction(insert: _Insert) -> bool:
            if insert.run != self._run or insert.change.table in of_schedulers:
                return False
            return not ids.isdisjoint(_words([insert.change]))

        self._later = [insert for insert in self._later if not is_reaction(insert)]

    def foreign_inserts(self, *, cautious: bool) -> list[Change]:
        """Return the rows that others have probably inserted; if ``cautious``, all that no step explains."""
        alike = defaultdict(list)
        for insert in self._unlike_the_steps(self._later):
            alike[self._signature(insert)].append(insert)
        idle = set(map(self._signature, self._idle))
        foreign = []
        for signature, inserts in alike.items():
            if cautious or signature in idle or not self._is_reaction(inserts):
                foreign += inserts
        unique = {id(insert.change): insert for insert in foreign + self._certain}
        return [insert.change for insert in sorted(unique.values(), key=lambda insert: insert.run)]

    def may_be_foreign(self, change: Change) -> bool:
        """Whether an unknown client may have inserted the row, under a key of its own."""
        return not self.has_own_key(change) and any(each.was_visited for each in self._later if each.change is change)

    def _is_reaction(self, inserts: list[_Insert]) -> bool:
        """Whether equal rows are a reaction to an experiment, which runs twice in a row if it makes a difference."""
        if all(insert.was_visited for insert in inserts):
            return False
        runs = {insert.run for insert in inserts}
        is_steady = len(runs) > 4 and runs >= set(range(min(runs), self._run))
        if is_steady or not runs.isdisjoint(self._first_runs.values()):
            return False
        return all(run - 1 in runs or run + 1 in runs for run in runs)

    def _unlike_the_steps(self, inserts: list[_Insert]) -> list[_Insert]:
        known = set(map(self._signature, self._stages)) - set(map(self._signature, self._idle))
        new_ids = defaultdict(list)
        unlike = []
        for insert in inserts:
            if self._signature(insert) not in known:
                unlike.append(insert)
            elif self._generated_key(insert.change.table):
                new_ids[insert.run].append(insert.change)
        return [
            insert
            for insert in unlike
            if not self.has_own_key(insert.change) and not self._differs_only_in_ids(insert, new_ids[insert.run], known)
        ]

    def _differs_only_in_ids(self, insert: _Insert, parents: list[Change], known: set[tuple[str, ...]]) -> bool:
        """A repeated request gets new ids, which the handlers further down the chain write into their rows."""
        ids = {str(parent.key[0]) for parent in parents if parent.table != insert.change.table}
        if not ids:
            return False
        words = re.split(r"(\d+)", str(self._signature(insert)))
        pattern = "".join(r"\d+" if word in ids else re.escape(word) for word in words)
        return any(re.fullmatch(pattern, str(signature)) for signature in known)

    def has_own_key(self, change: Change) -> bool:
        """Whether a new row has a key that the traffic has chosen, too."""
        return (change.table, change.key) in self._own_rows and not self._generated_key(change.table)

    def _inserts(self, changes: Sequence[Change]) -> list[_Insert]:
        return [_Insert(change, self._run) for change in changes if change.before is None]

    def _learn_masks(self, repeated: list[_Insert], checkpoint: float) -> None:
        """The first run from a checkpoint is undisturbed, so whatever differs from the recording is generated."""
        recorded = self._inserts(self.steps[checkpoint])
        for table in {insert.change.table for insert in recorded}:
            first = [insert.change.after or {} for insert in recorded if insert.change.table == table]
            second = [insert.change.after or {} for insert in repeated if insert.change.table == table]
            if len(first) != len(second):
                continue
            stages = [stage.change.after or {} for stage in self._stages if stage.change.table == table]
            for column in first[0]:
                known = [row.get(column) for row in stages]
                if all(row.get(column) in known for row in second):  # a handler down the chain has set a status
                    continue
                for mask in (_DIGITS, _EACH_CHARACTER):
                    values = [
                        Counter(self._masked(table, column, row.get(column)) for row in rows)
                        for rows in (first, second)
                    ]
                    if values[0] != values[1]:
                        self._masks[table, column] = mask

    def _masked(self, table: str, column: str, value: object) -> str:
        text = without_generated(value)
        mask = self._masks.get((table, column))
        return mask.sub("0", text) if mask else text

    def _signature(self, insert: _Insert) -> tuple[str, ...]:
        table = insert.change.table
        row = insert.change.after or {}
        columns = [column for column in row if column != self._generated_key(table)]
        return table, *(self._masked(table, column, row[column]) for column in columns)

"""Put checkpoints back without losing what others wrote."""

from __future__ import annotations

import copy
import time
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import replace
from typing import Final

from rmqkit.audit.databases.catalog import Catalog, other_writer, row_names, table_names
from rmqkit.audit.databases.surplus import Surplus
from rmqkit.audit.databases.writers import Attribution, Visitors
from rmqkit.audit.state import Change, Key, RedisRow, Row, State, diff, has_expired, is_identical
from rmqkit.errors import RowChangedError, UnsafeDatabaseError, plural
from rmqkit.system.signals import signals_deferred

_ATTEMPTS: Final = 5
_WATCHES_S: Final = (1.5, 1.5, 4.0)
"""The watches that the runs of one step can cause. Random values and schedulers would cause any number of them."""
_LONGEST_WATCH_S: Final = 8.0
_HEALTH_CHECK_S: Final = 33.0
"""By default, Docker runs a health check every 30 s."""


class Restorer:
    """Goes from checkpoint to checkpoint, and at last back to ``home``."""

    def __init__(
        self,
        catalog: Catalog,
        attribution: Attribution,
        pids: Callable[[], Iterable[int]],
        suspended: Callable[[], AbstractContextManager[object]],
        was_called: Callable[[], bool | None],
        *,
        home: State,
        if_killed: Callable[[list[Change], list[Change], set[str | tuple[str, Key]]], None],
    ) -> None:
        self._if_killed = if_killed
        self._surplus = Surplus(attribution)
        self._catalog = catalog
        self.attribution = attribution
        self._pids = pids
        self._last_pids = set(pids())
        self._suspended = suspended
        self._was_called = was_called
        self._watches: Counter[float] = Counter()
        self._cleared: set[Hashable] = set()
        """The surplus after which a watch has seen no other writer."""
        self._kept: list[Change] = []
        self._doubtful: list[Change] = []
        self._had_visitors = False
        self._has_stopped = False
        self._left_alone: set[str | tuple[str, Key]] = {*attribution.kept_tables, *attribution.kept_rows}
        """The tables and rows that stay for another reason than a stop."""
        self._home = home
        self._base = self._home
        self._checkpoint = 0.0

    def begin(self, *, is_restless: bool) -> None:
        """Look for other writers once more, and save all rows. ``is_restless``: rows changed outside any step."""
        self._check_sessions()
        visits = [visitors.were_here for visitors in self._catalog.visitors.values()]
        if True in visits or (is_restless and None in visits):
            self._watch(_WATCHES_S[0])
        for visitors in self._catalog.visitors.values():
            if visitors.were_here:
                visitors.are_usual = True
                visitors.were_here = False
        self._catalog.save(self._home)

    def restore(self, target: State) -> State:
        """Put a checkpoint back. Raises UnsafeDatabaseError, then also in every later call."""
        if self._has_stopped:
            raise UnsafeDatabaseError("no more rows are restored after an earlier error")
        try:
            for _ in range(_ATTEMPTS - 1):
                with suppress(RowChangedError):
                    return self._attempt(target)
            return self._attempt(target)
        except UnsafeDatabaseError:
            self._has_stopped = True
            raise

    def _attempt(self, target: State) -> State:
        now = self._catalog.snapshot()
        watches = self._watches.total()
        self._review(now)
        self._checkpoint = 0.0  # no step runs between two attempts
        if self._watches.total() > watches and diff(now, self._catalog.snapshot()):
            return self._attempt(target)  # a write during the watch would count as work of the next run
        withheld = self._withheld(cautious=True)
        for changes in self._catalog.by_database(self._changes(now, target)):
            with signals_deferred():
                written = _applied(self._base, changes)
                way_home = self._changes(written, self._home)
                for change in list(way_home):  # the next run may leave a row as a step did
                    way_home += [replace(change, before=row or None) for row in self.attribution.recorded_rows(change)]
                self._if_killed(self._changes(self._base, self._home) + way_home, withheld, self._left_alone)
                self._catalog.write(changes)
                self._if_killed(way_home, withheld, self._left_alone)
                self._base = written
        self._checkpoint = target.taken_at
        return self._base

    def _check_sessions(self) -> None:
        pids = list(self._pids())
        for database, visitors in self._catalog.visitors.items():
            with database.explained("list the sessions of"):
                session = visitors.look(pids)
            if session is not None:
                origin = f"port {session.port}" if session.port else "a local socket"
                raise database.refusal(f"others use it: session {session.id} from {origin} belongs to no service")

    def _review(self, now: State, *, is_last: bool = False) -> None:
        """Decide which changes of the last run stay. Raises UnsafeDatabaseError if there is another writer."""
        attribution = self.attribution
        changes = diff(self._base, now)
        subtle = [each for each in diff(self._base, now, is_same=is_identical) if isinstance(each.after, RedisRow)]
        subtle = [each for each in subtle if each.before == each.after]
        subtle += [each for each in _expiring_keys(self._base, now) if abs(_delay_s(each)) > 1]
        self._base = now
        were_restarted = self._were_restarted()
        if were_restarted:
            self._catalog.expect_connections()
        try:
            self._check_sessions()
            visited = {change.table for change in self._of_visitors(changes)}
            if were_restarted:  # their start may empty a table
                visited -= {change.table for change in changes if change.after is None}
            unexplained = attribution.observe(changes, self._checkpoint, visited)
            self._keep([change for change in self._of_visitors(subtle) if not attribution.recorded_rows(change)])
            rows = {(change.table, change.key) for change in unexplained}
            alike = [each for each in changes if (each.table, each.key) not in rows and not attribution.is_kept(each)]
            was_called = self._was_called()
            may_be_called = was_called is None and not were_restarted
            traces = self._surplus.observe(alike, self._checkpoint, visited, may_be_called=may_be_called)
            if was_called and (unexplained or traces):
                raise other_writer(changes, "while another client called the service")
            for change in self._surplus.latest():
                if self._is_stranger(self._visitors_of(change), may_wait=not is_last):
                    raise other_writer([change], "while an unknown client was connected")
            self._doubt_if_partial(alike)
            surplus: set[Hashable] = {(attribution.step, trace) for trace in traces if trace.table in visited}
            surplus |= visited & {change.table for change in unexplained if not attribution.is_kept(change)}
            self._had_visitors |= any(visitors.were_here for visitors in self._catalog.visitors.values())
            if not (is_last and self._had_visitors):  # the last look also finds older changes, in large tables
                if was_called is False and not self._of_visitors(unexplained):
                    attribution.claim_reactions()
                unexplained = self._of_visitors(unexplained)
            if were_restarted:  # their start may replace the first rows of a table
                unexplained = [change for change in unexplained if change.before and change.after]
            self._keep([change for change in unexplained if self._can_stay(change, changes)])
            self._watch_if_new(surplus)
            self._left_alone |= attribution.kept_rows
        except UnsafeDatabaseError:
            self._keep(changes)
            raise

    def _is_stranger(self, visitors: Visitors, *, may_wait: bool) -> bool:
        """Early in an audit, the first visit may be a slow health check. That one comes again, and writes nothing."""
        if not visitors.were_unexpected:
            return False
        if not may_wait or time.monotonic() - visitors.ready_at > _HEALTH_CHECK_S:
            return True
        for _ in range(round(_HEALTH_CHECK_S / 0.5)):
            time.sleep(0.5)
            self._check_sessions()
            if visitors.were_here:
                return any(map(self.attribution.is_at_risk, diff(self._base, self._catalog.snapshot())))
        return True

    def _doubt_if_partial(self, run: Sequence[Change]) -> None:
        """If the service has left work out, a row like its own may be that of an unexpected visitor."""
        step = self.attribution.steps.get(self._checkpoint, [])
        if len(run) < sum(self._catalog.has(change.table) for change in step):
            self._doubtful += [each for each in run if self._visitors_of(each).were_unexpected]

    def _visitors_of(self, change: Change) -> Visitors:
        return self._catalog.visitors[self._catalog.locate(change.table)[0]]

    def _were_restarted(self) -> bool:
        earlier = self._last_pids
        self._last_pids = set(self._pids())
        return bool(self._last_pids) and self._last_pids.isdisjoint(earlier)

    def _can_stay(self, change: Change, run: Sequence[Change]) -> bool:
        is_old = change.key in self._home.tables.get(change.table, {})
        if change.before is not None:
            return is_old
        return not is_old and not self.attribution.may_be_reaction(change, run)

    def _of_visitors(self, changes: Sequence[Change]) -> list[Change]:
        """Return the changes in the databases that an unknown client may have used."""
        return [change for change in changes if self._visitors_of(change).may_have_written]

    def _keep(self, changes: Sequence[Change]) -> None:
        self._kept += changes
        self.attribution.kept_rows.update((change.table, change.key) for change in changes)

    def _watch_if_new(self, surplus: set[Hashable]) -> None:
        step = self.attribution.step
        if surplus <= self._cleared or self._watches[step] == len(_WATCHES_S):
            return
        self._watch(_WATCHES_S[self._watches[step]])
        self._watches[step] += 1
        self._cleared |= surplus

    def _watch(self, duration_s: float) -> None:
        """Whatever changes while the services are suspended is another writer's."""
        with ExitStack() as suspension:
            with self._catalog.between_commits():
                is_running = bool(suspension.enter_context(self._suspended()))
            if self._next_changes(duration_s, is_running=is_running):  # this may be a commit that was on its way
                changes = self._next_changes(_LONGEST_WATCH_S, is_running=is_running)
                if changes:
                    raise other_writer(changes, "while the services were suspended")

    def _next_changes(self, timeout_s: float, *, is_running: bool) -> list[Change]:
        before = self._catalog.snapshot()
        for _ in range(round(timeout_s / 0.5)):
            time.sleep(0.5)
            changes = diff(before, self._catalog.snapshot())
            if is_running:  # the service's schedulers go on
                changes = list(filter(self.attribution.is_at_risk, changes))
            if changes:
                return changes
        return []

    def _changes(self, now: State, target: State) -> list[Change]:
        """Return what to write. A Redis key gets the lifetime that it had left at the checkpoint."""
        changes = [change for change in diff(now, target, is_same=is_identical) if self._catalog.has(change.table)]
        changes += _aged_keys(now, target)
        for table in {change.table for change in changes}:
            is_foreign = table not in self._home.tables
            if is_foreign or table not in now.tables or self._catalog.obstacle_of(table):
                self.attribution.kept_tables.add(table)
        delay_s = time.time() - target.taken_at
        return [_postponed(change, delay_s) for change in changes if not self.attribution.is_kept(change)]

    def finish(self) -> None:
        """Go back to the first state, and insert the rows of others again. After a stop, the last run's rows stay."""
        now = self._catalog.snapshot(thorough=True)
        if self._has_stopped:
            self._keep(diff(self._base, now))
        else:
            try:
                self._review(now, is_last=True)
            except UnsafeDatabaseError as error:
                self._has_stopped = True
                self._catalog.notes.append(error.what)
        way_home = self._changes(now, self._home)
        withheld = self._withheld(cautious=self._has_stopped)
        self._if_killed(way_home, withheld, self._left_alone)
        failed = self._catalog.write_what_fits(way_home)
        renumbered, misfits = self._catalog.give_back(withheld)
        for orphan in filter(self.attribution.may_be_foreign, misfits):
            family = [orphan, *self._surplus.parents(orphan)]
            self._catalog.try_to_write(self._catalog.by_database(family)[0])
        if self._has_stopped:
            self._catalog.undelete(self._home, self._left_alone)
        self._catalog.name_leftovers(self._home)
        self._name_losses(renumbered, misfits)
        if failed:
            raise UnsafeDatabaseError(
                f"could not restore {plural(len(failed), 'row')} of {table_names(failed)}",
                hint=f"take the rows from the backup in {self._catalog.folder} (docs/audit-data.md)",
            )

    def _withheld(self, *, cautious: bool) -> list[Change]:
        """Return what others may have written, and what must be written again at the end. The newest row wins a key."""
        inserts = [*self.attribution.foreign_inserts(cautious=cautious), *self._surplus.inserts()]
        inserts += [change for change in self._doubtful if not change.before]
        missing = [each for each in inserts if not has_expired(each.after, time.time()) and not self._is_in_place(each)]
        updates, _ = self._surplus.updates(self._home)
        return updates + missing[::-1] + self._displaced()

    def _name_losses(self, renumbered: list[Change], misfits: list[Change]) -> None:
        if renumbered:
            self._catalog.notes.append(f"kept with a new id, because theirs was taken: {row_names(renumbered)}")
        now = self._catalog.snapshot()
        misfits = [change for change in misfits if now.tables.get(change.table, {}).get(change.key) != change.after]
        _, undone = self._surplus.updates(self._home)
        undone += [change for change in misfits if change.before or self.attribution.may_be_foreign(change)]
        undone += [change for change in self._doubtful if change.before]
        undone = [change for change in undone if not (change.before and self.attribution.is_kept(change))]
        if undone:
            self._catalog.notes.append(
                f"undid a change of {row_names(undone)} that may not be from the experiments; "
                f"if another client made it, see {self._catalog.replaced_file}"
            )

    def _displaced(self) -> list[Change]:
        """Return the traffic's work on the rows that stay, and its rows whose keys they have taken."""
        displaced = []
        first_changes = {(change.table, change.key): change for change in reversed(self._kept)}
        for change in first_changes.values():
            own = self._home.tables.get(change.table, {}).get(change.key)
            if own is not None and own != change.before:
                displaced.append(replace(change, after=own))
        return displaced

    def _is_in_place(self, change: Change) -> bool:
        return change.table in self.attribution.kept_tables or any(change is kept for kept in self._kept)


def _expiring_keys(before: State, after: State) -> Iterator[Change]:
    """Yield the Redis keys that differ at most in their deadlines."""
    for name, table in before.tables.items():
        if not isinstance(table, dict):  # SQL tables stay packed
            continue
        for key, row in table.items():
            if not isinstance(row, RedisRow) or row.expires_at is None:
                continue
            if is_identical(row, after.tables[name].get(key)):
                yield Change(name, key, row, after.tables[name][key])


def _deadline(row: Row | None) -> float:
    assert isinstance(row, RedisRow)
    return row.expires_at or 0.0


def _delay_s(change: Change) -> float:
    return _deadline(change.after) - _deadline(change.before)


def _aged_keys(now: State, target: State) -> Iterator[Change]:
    """Yield the unchanged Redis keys that could expire too early in an experiment, or whose lifetime was changed."""
    for change in _expiring_keys(now, target):
        left_s = _deadline(change.before) - now.taken_at
        wanted_s = _deadline(change.after) - target.taken_at
        if _delay_s(change) > 1 or not min(wanted_s - 1, 120) <= left_s <= wanted_s + 1:
            yield change


def _postponed(change: Change, delay_s: float) -> Change:
    if not isinstance(change.after, RedisRow) or change.after.expires_at is None:
        return change
    row = copy.copy(change.after)
    row.expires_at = change.after.expires_at + delay_s
    return Change(change.table, change.key, change.before, row)


def _applied(state: State, changes: Sequence[Change]) -> State:
    """A new snapshot would not do: an outbox relay may react to the rows at once."""
    tables = {name: dict(state.tables[name].items()) for name in {change.table for change in changes}}
    for change in changes:
        if change.after is None:
            del tables[change.table][change.key]
        else:
            tables[change.table][change.key] = change.after
    return state.with_tables(tables)

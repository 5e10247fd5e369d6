"""What runs change beyond their steps. The service does so again in a repeated run, but another client does not."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from rmqkit.audit.databases.writers import Attribution, without_generated
from rmqkit.audit.state import Change, Key, State


class Trace(NamedTuple):
    """A part of a run that equal runs share: a new value, a deletion (no column), or a table's nth insert (no key)."""

    table: str
    key: Key = ()
    column: str = ""
    value: str | int = ""


@dataclass(frozen=True, slots=True)
class _Run:
    surplus: dict[Trace, Change]
    inserts: list[Change]
    visited_tables: set[str]
    series: list[set[Trace]]
    """The surplus of all runs from the same kind of checkpoint. This one is at ``position``."""
    position: int
    may_be_called: bool

    def unrepeated(self) -> dict[Trace, Change]:
        neighbours = self.series[max(self.position - 1, 0) : self.position + 2]
        return {
            trace: change
            for trace, change in self.surplus.items()
            if self.may_be_called or trace.table in self.visited_tables
            if sum(trace in surplus for surplus in neighbours) == 1
        }


class Surplus:
    """Follows the changes that look like the traffic's. ``Attribution`` follows the rest."""

    def __init__(self, attribution: Attribution) -> None:
        self._attribution = attribution
        self._runs: list[_Run] = []
        self._series: dict[tuple[float, bool], list[set[Trace]]] = defaultdict(list)
        self._values: dict[Trace, Counter[str | int]] = defaultdict(Counter)
        self._known_steps = set(attribution.steps)

    def observe(
        self, changes: Sequence[Change], checkpoint: float, visited_tables: set[str], *, may_be_called: bool
    ) -> set[Trace]:
        """Note a run, and return its surplus. An unknown client may have written to ``visited_tables``.

        ``may_be_called``: somebody may have written through the service, unnoticed.
        """
        attribution = self._attribution
        steps = attribution.steps
        expected = [change for step in steps.keys() - self._known_steps for change in steps[step]]
        self._known_steps = set(steps)
        is_resumed = checkpoint not in {0.0, *steps, *attribution.ends}  # from the middle of a step
        if is_resumed:
            checkpoint = attribution.step
        usual = set(self._traces(expected + steps.get(checkpoint, [])))
        traces = self._traces(changes)
        if checkpoint in steps:
            undisturbed = self._series[checkpoint, False][:2]  # those of a request include its handlers
            if len(undisturbed) == 2:
                usual |= set.intersection(*undisturbed)
            for trace in traces:
                self._values[trace._replace(value="")][trace.value] += 1
        surplus = {trace: change for trace, change in traces.items() if trace not in usual}
        series = self._series[checkpoint, is_resumed]
        inserts = [change for change in changes if change.before is None]
        self._runs.append(_Run(surplus, inserts, visited_tables, series, len(series), may_be_called))
        series.append(set(surplus))
        return set(surplus)

    def _traces(self, changes: Sequence[Change]) -> dict[Trace, Change]:
        attribution = self._attribution
        traces = {}
        inserts: Counter[str] = Counter()
        for change in changes:
            if change.after is None:
                traces[Trace(change.table, change.key)] = change
                continue
            earlier = attribution.recorded_rows(change)
            if change.before is None:
                inserts[change.table] += 1
                traces[Trace(change.table, value=inserts[change.table])] = change
                if not attribution.has_own_key(change):
                    continue
            else:
                earlier = [change.before]
            for column in change.columns:
                text = str if change.before and attribution.is_free(change, column) else without_generated
                value = text(change.after[column])
                if all(text(row.get(column)) != value for row in earlier):
                    traces[Trace(change.table, change.key, column, value)] = change
        return traces

    def latest(self) -> list[Change]:
        """Return the surplus of the last run that the run before it did not have."""
        return list(self._runs[-1].unrepeated().values())

    def inserts(self) -> Iterator[Change]:
        """Yield the rows that must come back. If a run has one too many, any of them may be the other client's."""
        attribution = self._attribution
        for run in self._runs:
            extra = Counter(trace.table for trace in run.unrepeated() if not trace.key)
            own = Counter(change.table for change in run.inserts) - extra
            for change in run.inserts:
                if not extra[change.table]:
                    continue
                if own[change.table] and change.after in attribution.recorded_rows(change):
                    own[change.table] -= 1
                else:
                    yield change

    def parents(self, orphan: Change) -> list[Change]:
        """Return the experiments' rows whose new keys occur in this row."""
        values = list((orphan.after or {}).values())
        others = [change for run in self._runs for change in run.inserts if change.table != orphan.table]
        return [each for each in others if each.key[0] in values and not self._attribution.recorded_rows(each)]

    def updates(self, home: State) -> tuple[list[Change], list[Change]]:
        """Return the updates that the rows of ``home`` must get, and the changes that stay undone."""
        updates: dict[tuple[str, Key], Change] = {}
        undone = []
        for run in self._runs:
            for trace, change in run.unrepeated().items():
                table, key, column, _ = trace
                row = home.tables.get(table, {}).get(key)
                if row is None or (change.after and change.after[column] == row.get(column)):
                    continue
                fits = (change.before or {}).get(column) == row.get(column)
                if change.after and fits and table in run.visited_tables and self._attribution.is_free(change, column):
                    updated = updates.get((table, key), Change(table, key, row, row)).after or {}
                    # The later value wins.
                    if without_generated(updated.get(column)) != without_generated(row.get(column)):
                        undone.append(change)
                    updates[table, key] = Change(table, key, row, {**updated, column: change.after[column]})
                elif not self._is_random(trace):
                    undone.append(change)
        return list(updates.values()), undone

    def _is_random(self, trace: Trace) -> bool:
        counts = self._values[trace._replace(value="")]
        return len(counts) == counts.total() > 2

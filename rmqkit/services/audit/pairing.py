"""Find the pairs of steps that change the same row, and that nothing keeps in their recorded order."""

from __future__ import annotations

import re
import time
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from typing import Final

from rmqkit.errors import ServiceError
from rmqkit.services.audit import waits
from rmqkit.services.audit.edits import Action, Edit
from rmqkit.services.audit.effects import BaselineEffect
from rmqkit.services.audit.lab import Lab
from rmqkit.services.audit.results import Result, UntestableError, gap
from rmqkit.services.audit.state import State
from rmqkit.services.audit.steps import AnyStep, DeliveryStep, RequestStep, form_of
from rmqkit.services.interceptor.gate import Message

MAX_PAIRS: Final = 20
_MAX_CANDIDATES: Final = 200
_MAX_LOOKALIKES: Final = 3
"""How many candidates with the same two kinds of step are tried."""
_STATE: Final = re.compile(r"\D+|-?\d{1,3}")


@dataclass(frozen=True, slots=True)
class Pair:
    """Two steps, each as it ran alone from the same checkpoint."""

    first: AnyStep
    second: AnyStep
    contested: Sequence[Edit]
    """The first step's edits of the rows that both change from there."""

    @property
    def steps(self) -> tuple[AnyStep, AnyStep]:
        return self.first, self.second

    @property
    def is_unordered(self) -> bool:
        """Whether both are messages without a delay."""
        return all(isinstance(step, DeliveryStep) and not step.message.is_delayed for step in self.steps)


def _is_queued_behind(later: AnyStep, earlier: AnyStep) -> bool:
    return isinstance(later, DeliveryStep) and later.handler.is_orderly and later.parties == earlier.parties


class Pairing:
    """Finds pairs in the ``timeline`` of a recording. What it cannot try is in ``gaps``."""

    def __init__(self, lab: Lab, timeline: Sequence[AnyStep]) -> None:
        self.gaps: list[Result] = []
        self._lab = lab
        self._timeline = timeline
        senders = {message.id: step for step in timeline for message in step.sent}
        self._senders = {step: senders.get(step.message.id) for step in timeline if isinstance(step, DeliveryStep)}
        self._rows = {step: self._edits(step) for step in timeline}
        self._new_rows = {
            step: {row for row, edit in rows.items() if edit.action is Action.INSERT}
            for step, rows in self._rows.items()
        }

    def pairs(self) -> list[Pair]:
        """Run the candidates, and return one pair for each two kinds of step and the tables that they share."""
        pairs: dict[Hashable, Pair] = {}
        for number, (first, second, causes) in enumerate(self._candidates()):
            try:
                if pair := self._try(first, second, causes):
                    kinds = frozenset(step.kind for step in pair.steps)
                    pairs.setdefault((kinds, frozenset(edit.name for edit in pair.contested)), pair)
            except (UntestableError, ServiceError) as error:
                self.gaps += (second if second.parties else first).gaps("pair", error.what, error.hint)
                if isinstance(error, ServiceError):
                    self._lab.kill()
            if len(pairs) > MAX_PAIRS or number >= _MAX_CANDIDATES:
                reason = "too many may share a row, so only the first were tested"
                self.gaps.append(gap("too-many", reason, "Split the audit with --only.", subject="pairs of steps"))
                return list(pairs.values())[:MAX_PAIRS]
        if self._lab.plan.includes("pair"):
            self.gaps += self._unpaired(pairs.values())
        return list(pairs.values())

    def _unpaired(self, pairs: Iterable[Pair]) -> Iterator[Result]:
        """Yield a gap for two kinds of step that lead from one state to different ones, but never met at a row."""
        met = {(edit.name, frozenset(step.wording for step in pair.steps)) for pair in pairs for edit in pair.contested}
        exits: dict[tuple[str, str, str], dict[Hashable, tuple[AnyStep, str]]] = defaultdict(dict)
        for step in filter(self._can_repeat, self._timeline):
            for edit in self._rows[step].values():
                for column, state in edit.new.items():
                    if edit.old and _STATE.fullmatch(state):
                        exits[edit.name, edit.pattern(column), edit.old[column]][step.wording] = (step, state)
        for (table, place, _), ways in exits.items():
            for (first, one), (second, other) in combinations(ways.values(), 2):
                meeting = (table, frozenset([first.wording, second.wording]))
                if one == other or meeting in met or _is_queued_behind(second, first):
                    continue
                if self._is_selected(first, second):
                    met.add(meeting)
                    reason = f"they give {place} different values, but never in the same row, so they did not race"
                    remedy = "Let the traffic do both to one row: for example, pay and then cancel the same order."
                    yield gap("no-pair", reason, remedy, subject=f"{first.name} and {second.name}")

    def _is_selected(self, first: AnyStep, second: AnyStep) -> bool:
        return any(map(self._lab.plan.selects, [*first.parties, *second.parties]))

    def _candidates(self) -> Iterator[tuple[AnyStep, AnyStep, list[AnyStep]]]:
        """Yield two steps, and the causes of the second. Those with the most ids in common come first."""
        kinds = {step: step.kind for step in self._timeline if self._can_repeat(step)}
        ids = {step: set(re.findall(r"\d+", f"{step.content} {list(self._rows[step])}")) for step in kinds}
        candidates = [steps for steps in combinations(kinds, 2) if self._may_conflict(*steps)]
        tried: Counter[Hashable] = Counter()
        for first, second in sorted(candidates, key=lambda steps: -len(ids[steps[0]] & ids[steps[1]])):
            if tried[kinds[first], kinds[second]] < _MAX_LOOKALIKES:
                causes = self._causes(first, second)
                if first not in causes and all(map(self._can_repeat, causes)):
                    tried[kinds[first], kinds[second]] += 1
                    yield first, second, causes

    def _can_repeat(self, step: AnyStep) -> bool:
        if isinstance(step, RequestStep):
            return step.request is not None and step.request.is_repeatable
        is_from_job = step.message.producer_group and not self._senders[step]  # any step may have caused it
        return not step.handler.obstacle and not is_from_job

    def _may_conflict(self, first: AnyStep, second: AnyStep) -> bool:
        """A later step that changed no existing row, or a timeout, may only have come too late."""
        if first.is_rewound or not self._is_selected(first, second):
            return False
        if isinstance(second, DeliveryStep) and second.is_twin_of(first):
            return False
        if self._rows[first].keys() & self._rows[second].keys():
            return True
        is_timeout = isinstance(second, DeliveryStep) and second.message.is_delayed
        return self._updates(first) and not second.is_rewound and (is_timeout or not self._updates(second))

    def _updates(self, step: AnyStep) -> bool:
        return len(self._rows[step]) > len(self._new_rows[step])

    def _causes(self, first: AnyStep, second: AnyStep) -> list[AnyStep]:
        """Return the steps, from the first on, that must run before the second."""
        needed = [second]
        for step in reversed(self._timeline[self._timeline.index(first) : self._timeline.index(second)]):
            if any(self._needs(later, step, may_overtake=step is first) for later in needed):
                needed.insert(0, step)
        return needed[:-1]

    def _needs(self, later: AnyStep, earlier: AnyStep, *, may_overtake: bool) -> bool:
        """Return whether the earlier step sends the later one's message, is ahead in its queue, or creates its row."""
        creates_row = not self._new_rows[earlier].isdisjoint(self._rows[later])
        if isinstance(later, RequestStep):
            return creates_row
        return (
            self._senders[later] is earlier or _is_queued_behind(later, earlier) or (creates_row and not may_overtake)
        )

    def _try(self, first: AnyStep, second: AnyStep, causes: Sequence[AnyStep]) -> Pair | None:
        """Run the second step ahead of the first. Its causes run again, to show that they do not need the first."""
        for step in (first, *causes, second):
            while (step.late_s or step.sent) and step.timed_runs < 2:  # the second run has just missed the job
                self._lab.repeat(step)
        checkpoint = first.before
        sent: list[Message] = []
        for step in (*causes, second):
            early = step
            if isinstance(step, DeliveryStep) and self._senders[step] in causes:
                messages = [each for each in reversed(sent) if form_of(each) == form_of(step.message)]
                if not messages:
                    return None
                early = replace(step, message=max(messages, key=lambda each: each.body == step.message.body))
            early = self._run(early, checkpoint)
            checkpoint = early.after
            sent += early.sent
        rows = self._edits(early)
        recorded = self._rows[first].keys() & self._rows[second].keys()
        # Two new rows can get the same generated key.
        shared = recorded | ((self._rows[first].keys() - self._new_rows[first]) & rows.keys())
        may_swap = recorded and Pair(first, second, ()).is_unordered
        if not may_swap and shared.isdisjoint(rows):
            return None
        if early.kind != second.kind:  # the recording has not seen the background work of this branch
            early = self._run(early, early.before, quiet_s=waits.FAST_JOB_S)
        again = self._run(first, early.before)
        if not causes and not self._edits(again):
            raise UntestableError(f"{first} did not repeat its work, so the two did not race")
        contested = [edit for row, edit in self._edits(again).items() if row in shared and row in rows]
        return Pair(again, early, contested)

    def _run(self, recorded: AnyStep, checkpoint: State, quiet_s: float = 0.0) -> AnyStep:
        """Return a step as it runs from another checkpoint."""
        lab = self._lab
        step = replace(recorded, before=checkpoint)
        if isinstance(step, DeliveryStep):
            step.late_s = max(step.late_s, lab.slowest_deliveries[step.handler].late_s)
        if step.late_s:  # a job's next run can be further away than any that was measured
            step.late_s = max(step.late_s, waits.FAST_JOB_S / 2)
        start = lab.rewind(step)
        lab.wait_for(lab.begin(step))
        ended_at = time.monotonic()
        quiet_s += waits.QUIET_S + waits.with_margin(step.late_s)
        step.after = lab.wait_quiet(quiet_s, expect=lambda _: len(lab.sent()) >= len(recorded.sent))
        step.late_s = max(step.late_s, lab.changed_at - ended_at)
        step.effect = lab.effect(start, step.after)
        step.sent = lab.sent()
        return step

    def _edits(self, step: AnyStep) -> dict[tuple[str, str], Edit]:
        work = BaselineEffect([step.effect], self._lab.roles).work
        return {(edit.table, edit.key): edit for edit in work if not edit.is_send}

"""The experiments on two steps that change the same row. The data must end as if one had run after the other."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations, product
from typing import Any, Final, Self

from rmqkit.services.assessment import Outcome
from rmqkit.services.audit.edits import NULL, Action, Edit, Effect, edits_of
from rmqkit.services.audit.effects import BaselineEffect, Comparison, Difference, IgnoreReason, Kind
from rmqkit.services.audit.exactly_once import leaves_work
from rmqkit.services.audit.experiments.experiment import IF_REPAIRED, Experiment, Observation
from rmqkit.services.audit.experiments.racing import Racing, check_can_race
from rmqkit.services.audit.lab import Lab, Running
from rmqkit.services.audit.pairing import Pair
from rmqkit.services.audit.requests import Answer
from rmqkit.services.audit.results import Result, UntestableError
from rmqkit.services.audit.roles import DataRole, Declaration
from rmqkit.services.audit.state import Row, State
from rmqkit.services.audit.steps import AnyStep, DeliveryStep, Site, form_of
from rmqkit.services.interceptor.gate import Copy

Order = tuple[AnyStep, ...]

_MAX_FOLLOWED: Final = 30
_GUARD: Final = (
    "Check and change the row in one step: use UPDATE … WHERE with the old state or version, and act on its row count, "
    "or read with SELECT … FOR UPDATE. Any other lock must be the same for both, and hold across instances."
)


class SerialRuns:
    """The results of a pair's steps if one runs after the other. Each is found when it is first needed."""

    def __init__(self, lab: Lab, pair: Pair) -> None:
        self._lab = lab
        self._pair = pair
        self._baselines: dict[tuple[Order, bool], BaselineEffect] = {}
        self._answers: dict[AnyStep, list[Answer]] = defaultdict(list)

    def rewind(self) -> State:
        return self._lab.rewind(max(self._pair.steps, key=lambda step: step.is_remembered))

    def baseline(self, order: Order, *, follow: bool = False) -> BaselineEffect:
        if (order, follow) not in self._baselines:
            runs = [self.run(order, follow=follow), self.run(order, follow=follow)]
            self._baselines[order, follow] = BaselineEffect(runs, self._lab.roles)
        baseline = self._baselines[order, follow]
        self._lab.unsteady |= baseline.unsteady
        if not baseline.is_repeatable:
            raise UntestableError("the two do different work in each run, even one after the other")
        return baseline

    def run(self, order: Order, *, follow: bool = False) -> Effect:
        """A delivery that fails is retried at the end, since it may need the other step."""
        lab = self._lab
        start = self.rewind()
        failed = []
        for step in order:
            running = self._run_step(step)
            if isinstance(running, Copy) and not running.is_acked:
                failed.append((step, running))
            elif not isinstance(running, Copy) and step is order[0]:
                self._answers[step].append(running.result())
        for step, copy in failed:
            lab.finish(copy)
            lab.settle(step)
        if follow:
            self.follow()
        return lab.effect(start)

    def _run_step(self, step: AnyStep) -> Running:
        """Also wait for its messages: a relay's measured delay is too short if it happened to run at once."""
        lab = self._lab
        count = len(lab.sent()) + len(step.sent)
        running = lab.begin(step)
        lab.wait_for(running)
        lab.settle(step, lambda _: len(lab.sent()) >= count)
        return running

    def follow(self) -> None:
        """Deliver the messages that were sent without a delay, and those that they lead to."""
        lab = self._lab
        for number in range(_MAX_FOLLOWED):
            messages = [each for each in lab.sent() if not each.is_delayed]
            if number >= len(messages):
                return
            for handler in lab.gate.handlers_of(messages[number]):
                lab.finish(lab.gate.deliver(handler.group, messages[number]))
                lab.settle(lab.slowest_deliveries.get(handler, self._pair.first))

    def is_usual(self, step: AnyStep, answer: Answer) -> bool:
        """Return whether a request got the answer that it gets when it comes first."""
        usual = self._answers[step]
        return answer.resembles(usual) and answer.fields.keys() == usual[-1].fields.keys()


@dataclass
class PairExperiment(Experiment):
    """Its results are in the row of ``step``, which is a delivery if the pair has one."""

    other: AnyStep
    pair: Pair
    serial: SerialRuns
    start: State = field(default_factory=State)

    def result(self, outcome: Outcome, text: str = "", **fields: Any) -> Result:
        subject = f"{self.step.subject} with {self.other.name}".lstrip()
        return replace(super().result(outcome, text, **fields), subject=subject)

    def compare(self, baseline: BaselineEffect, effects: Sequence[Effect]) -> Comparison:
        """Leave out times such as ``updated_at`` also in the rows that this baseline does not change."""
        comparison = baseline.compare(*effects)
        ignored = BaselineEffect(effects[:1], baseline.roles).ignored
        differences = [each for each in comparison.differences if ignored.get(each.name) != IgnoreReason.TIME.value]
        return replace(comparison, differences=differences)


class Reorder(PairExperiment):
    """Deliver two messages without a delay in the opposite order. A different result needs your review."""

    name = "reorder"
    column = "order"

    def fits(self) -> bool:
        return self.pair.is_unordered

    def reset(self, lab: Lab) -> None:  # noqa: ARG002
        self.baseline = self.serial.baseline(self.pair.steps)

    def run(self, lab: Lab) -> Observation:  # noqa: ARG002
        return Observation(effect=self.serial.run(self.pair.steps[::-1]))

    def judge(self, observations: Sequence[Observation]) -> Result:
        comparison = self.compare(self.baseline, [each.effect for each in observations])
        if not comparison.differences:
            return self.result(Outcome.SURVIVED)
        return self.result(
            Outcome.REVIEW,
            f"leaves a different result if its message overtakes an earlier one ({self.other.name})",
            evidence=[f"it overtook {self.other.trigger}"],
            data=comparison.rows(),
            advice="RocketMQ can deliver these two in either order. If both results are right, accept this. Otherwise, "
            "store the early message or ask for a retry, or send both to one queue of an orderly consumer.",
        )


@dataclass
class PairRace(PairExperiment, Racing):
    """Hold two requests or deliveries at the row that both change, and let each write first."""

    name = "pair"
    column = "pair"

    order: Order = ()
    table: str = ""
    key: str = ""
    lane: int = 1
    """The lane of ``step``. The other step has the lane 0."""
    allowed: list[Order] = field(init=False, default_factory=list)
    """The serial orders whose results are right."""
    doubtful: list[Order] = field(init=False, default_factory=list)
    """Those that are right if an unusual answer without an error status means that the request was refused."""

    def variants(self, lab: Lab) -> list[Self]:
        keys = {edit.table: edit.key for edit in self.pair.contested}
        lanes = [1]
        has_instances = isinstance(self.step, DeliveryStep) and self.step.handler.members > 1
        if has_instances and self.step.parties != self.other.parties:
            lanes.append(0)  # one of the two is not the instance that runs the other step
        choices = product(lab.databases.one_per_lock(keys), permutations(self.pair.steps), lanes)
        return [replace(self, table=table, key=keys[table], order=order, lane=lane) for table, order, lane in choices]

    def reset(self, lab: Lab) -> None:  # noqa: ARG002
        if isinstance(self.step, DeliveryStep) and self.step.parties == self.other.parties:
            check_can_race(self.step)
        requests = [step for step in self.order if not isinstance(step, DeliveryStep)]
        for order in (self.order, self.order[::-1], *self._orders_without(requests)):
            self.serial.baseline(order)
        self.start = self.serial.rewind()

    def run(self, lab: Lab) -> Observation:
        running, missed = self.race(lab, *self.order, table=self.table, row=self._contested_row())
        is_acked = lab.finish(*running)

        def is_serial(state: State) -> bool:
            _, nearest = self._nearest([self.order, self.order[::-1]], [lab.effect(self.start, state)])
            return not nearest.differences

        def unsettled(state: State) -> set[str]:
            _, nearest = self._nearest([*self.allowed, *self.doubtful], [lab.effect(self.start, state)])
            return {each.name for each in self._wrong(nearest)}

        self._choose_orders(running)
        state = lab.settle(max(self.order, key=lambda step: step.late_s), is_serial)
        if not missed:
            state = self.wait_for_repair(lab, state, unsettled)
        usual_sends = {form_of(message) for step in self.order for message in step.sent}
        is_postponed = any(each.is_delayed and form_of(each) not in usual_sends for each in lab.sent())
        effect = lab.effect(self.start, state)
        observation = Observation(effect=effect, missed=missed, is_unfinished=is_postponed or not is_acked)
        if missed or not self.judge([observation]).is_finding or not any(map(lab.gate.handlers_of, lab.sent())):
            return observation
        self.serial.follow()
        _, nearest = self._nearest(self.allowed, [lab.effect(self.start)], follow=True)
        return replace(observation, is_repaired=not nearest.differences)

    def begin(self, lab: Lab) -> Iterator[Running]:
        for step in self.order:
            yield lab.begin(step, lane=self.lane if step is self.step else 0)

    def _contested_row(self) -> Row | None:
        effect = self.pair.first.effect
        changes = [each for each in effect.changes if each.table == self.table]
        rows = {edit.key: each.before for each in changes for edit in edits_of(replace(effect, changes=[each]))}
        return rows.get(self.key)

    def _choose_orders(self, running: Sequence[Running]) -> None:
        """A request that was refused, as for a lock that is taken, need not have happened."""
        unusual = {
            step: each.result()
            for step, each in zip(self.order, running, strict=True)
            if not isinstance(each, Copy) and not self.serial.is_usual(step, each.result())
        }
        refused = [step for step, answer in unusual.items() if answer.is_error]
        self.allowed = [self.order, self.order[::-1], *self._orders_without(refused)]
        self.doubtful = self._orders_without(unusual)

    def _orders_without(self, steps: Iterable[AnyStep]) -> list[Order]:
        """Return the orders that lack one or more of these steps, and no other."""
        needed = set(self.order).difference(steps)
        return [order for order in ((), self.order[:1], self.order[1:]) if needed.issubset(order)]

    def _nearest(
        self, orders: Sequence[Order], effects: Sequence[Effect], *, follow: bool = False
    ) -> tuple[Order, Comparison]:
        comparisons = {order: self.compare(self.serial.baseline(order, follow=follow), effects) for order in orders}
        return min(comparisons.items(), key=lambda item: (len(self._wrong(item[1])), len(item[1].differences)))

    def judge(self, observations: Sequence[Observation]) -> Result:
        if observations[-1].is_repaired:
            return self.result(Outcome.SURVIVED)
        order, nearest = self._nearest([*self.allowed, *self.doubtful], [each.effect for each in observations])
        if not nearest.differences and order in self.allowed:
            return self.result(Outcome.SURVIVED, ignored=nearest.ignored)
        if not nearest.differences:
            dropped = " and ".join(step.name for step in self.order if step not in order)
            return self.result(
                Outcome.REVIEW,
                f"may lose a request if it races with {self.other.name}",
                evidence=[f"{dropped} changed nothing, and got an unusual answer, but no error status"],
                advice=f"If that answer tells the caller that nothing was done, accept this finding. If not: {_GUARD}",
            )
        wrong = self._wrong(nearest)
        self.sites = [Site(replace(step, before=self.start), self.table) for step in (self.step, self.other)]
        words = ", then ".join("this one" if step is self.step else "the other" for step in order) or "both refused"
        result = self.result(
            Outcome.REVIEW,
            f"leaves data that neither order explains if it races with {self.other.name}",
            evidence=[
                f"it raced with {self.other.trigger or self.other}",
                f"the table compares with the closest serial order ({words})",
            ],
            data=nearest.rows(),
            advice=f"If the loser compensates its work, accept this finding. If not: {_GUARD}",
        )
        is_open = any(each.is_unfinished for each in observations) or any(map(self._is_reaction, nearest.differences))
        if wrong and not is_open:
            places = sorted({each.name for each in wrong})
            works = [BaselineEffect([step.effect], self.baseline.roles) for step in self.order]
            has_amount = any(each.moves_amount for each in wrong)
            return replace(
                result,
                outcome=Outcome.FAILED,
                advice=f"{_GUARD} {IF_REPAIRED}",
                places=places,
                is_essential=has_amount or not all(leaves_work(work, places) for work in works),
            )
        proposals = list(map(self._proposal, nearest.differences))
        return replace(result, declarations=list(filter(None, proposals)) if all(proposals) else ())

    def _wrong(self, comparison: Comparison) -> list[Difference]:
        """Return the differences that no role explains, in existing rows or in a new row that both steps write."""
        upserts = {edit.name for edit in self.pair.contested if edit.action is Action.INSERT}
        unexplained = [each for each in comparison.differences if not self._proposal(each)]
        return [each for each in unexplained if each.edit.old or (each.column and each.edit.name in upserts)]

    def _serial_edits(self, name: str) -> list[Edit]:
        edits = [edit for step in self.order for edit in edits_of(step.effect)]
        edits += [edit for order in self.allowed for edit in self.serial.baseline(order).edits]
        return [edit for edit in edits if edit.name == name]

    def _is_reaction(self, difference: Difference) -> bool:
        """Return whether only the race writes this table, column or state. The service has then noticed the race."""
        edit, column = difference.edit, difference.column
        usual = self._serial_edits(edit.name)
        if edit.action is not Action.UPDATE or not column:
            return not usual
        values = {each.new[column] for each in usual if column in each.new}
        value = edit.new.get(column, NULL)
        return not values or (value not in values and value.replace("_", "").isalpha())

    def _proposal(self, difference: Difference) -> Declaration | None:
        """Propose a role for a cache, and for what a write and its reversal leave: a version, a time or an id."""
        edit, column = difference.edit, difference.column
        if self.baseline.likely_role(edit) is DataRole.CACHE:
            return Declaration(DataRole.CACHE, edit.container)
        if difference.kind is Kind.MISSING or not difference.original or column not in edit.old:
            return None
        alone = [each for step in self.order for each in edits_of(step.effect) if each.name == edit.name and each.old]
        counts_writes = all(each.increase(column) == 1 and len(each.new) > 1 for each in alone)
        is_version = counts_writes and (edit.increase(column) or 0) > (difference.original.increase(column) or 1)
        is_time = not difference.original.new and edit.time_of(edit.new[column]) is not None
        varies = any(difference.name in each.generated for each in map(self.serial.baseline, self.allowed))
        return Declaration(DataRole.IGNORE, difference.name) if is_version or is_time or varies else None


PAIR_EXPERIMENTS: Final[Sequence[type[PairExperiment]]] = (PairRace, Reorder)


def plan_pair(lab: Lab, pair: Pair) -> list[PairExperiment]:
    """Return the chosen experiments that fit a pair."""
    other, step = sorted(pair.steps, key=lambda step: (isinstance(step, DeliveryStep), bool(step.parties)))
    baseline = BaselineEffect([step.effect], lab.roles)
    serial = SerialRuns(lab, pair)
    kinds = [kind for kind in PAIR_EXPERIMENTS if step.parties and lab.plan.includes(kind.name)]
    return [variant for kind in kinds for variant in kind(step, baseline, other, pair, serial).variants(lab)]

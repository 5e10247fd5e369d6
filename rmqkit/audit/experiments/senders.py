"""The experiments on a sender. Whatever happens to its send, a request must do all of its work or nothing."""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Callable, Hashable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from typing import ClassVar, Final, NamedTuple, Self, cast

from rmqkit.audit.atomicity import Aftermath, Baseline, Ending, Route, Ruling, Run, content_of, count_routes
from rmqkit.audit.edits import SENDS, Effect
from rmqkit.audit.effects import BaselineEffect
from rmqkit.audit.experiments.experiment import (
    FAILS_WITHOUT_CRASH,
    IF_REPAIRED,
    MARGIN,
    NO_SEND,
    RUNS_DISAGREE,
    SEND_HOLD_S,
    SQLITE_BUSY_S,
    Experiment,
    Observation,
)
from rmqkit.audit.lab import JOB_S, PATIENCE_S, QUIET_S, Lab
from rmqkit.audit.requests import Answer
from rmqkit.audit.results import Mistake, Result, UntestableError
from rmqkit.audit.state import State
from rmqkit.audit.steps import RequestStep, sender_of
from rmqkit.checks import Party
from rmqkit.history import TransactionEnd
from rmqkit.interceptor.gate import Copy, Fate, Handler, Message, Send, Transaction, new_id
from rmqkit.services.assessment import Outcome
from rmqkit.waiting import Deadline

logger = logging.getLogger(__name__)

_OUTAGE_S: Final = 2.5
"""How long sends or writes fail for a service that keeps trying."""
_ATTEMPTS: Final = 4
"""The most attempts that a client library makes in one call."""
_MAX_CALLS: Final = 4
"""How many calls fail for a service that keeps trying."""
_REACTION_S: Final = 0.4
"""The time that a service gets to act on an answer in the background."""
_SETTLED_S: Final = 0.2
"""The silence that ends a disturbed request or its repair."""
_RECONNECT_S: Final = 2.5
"""How long a check-back waits for a producer to connect."""
_CHECK_ANSWER_S: Final = 5.0
"""How long a producer gets to answer a check-back."""
_ASYNC_TIMEOUT_S: Final = 4.5
"""Java looks for overdue answers once a second (NettyRemotingAbstract.scanResponseTable)."""
_LAST_CHANCE_S: Final = 30.0
"""The default of --repair-time: how long a job gets in the run that confirms a finding."""
_CHECK_BACKS: Final = 15
"""After these, a broker drops the message (transactionCheckMax)."""
_MAX_CHAIN: Final = 5
"""How many handlers in a row are followed, if each sends to the next."""
_MAX_BASELINE_RUNS: Final = 3
_MAX_LINES: Final = 4

_NOT_REPEATABLE: Final = "its request has a different effect when the data is restored"
_OUTBOX: Final = "Store the message in an outbox in the same transaction, or use a transactional message."
_CHECKER: Final = (
    "Answer a check-back from the database: commit if the local transaction's data is there, else roll back."
)
_TITLES: Final = {
    Ending.HALF_DONE: "commits to the database but never publishes",
    Ending.FALSE_SUCCESS: "reports success although nothing happens",
    Ending.ORPHAN: "publishes a message for changes that it does not keep",
    Ending.DOUBLED: "starts the work twice",
}


class Repetition:
    """One run of a request from its checkpoint. Creating it restores the data."""

    def __init__(self, lab: Lab, step: RequestStep) -> None:
        self._lab = lab
        self._start = lab.rewind(step)
        self.delivered: set[Hashable] = set()
        self.sent_before_crash: Sequence[Message] = ()
        self.tables: set[str] | None = None
        """If set, only the changes to these tables count."""

    def sent(self) -> list[Message]:
        """Return the stored messages without proper resends, because a copy is the handler's problem."""
        caused = [message for message in self._lab.sent() if self._lab.is_caused(message)]
        return list({content_of(message): message for message in (*self.sent_before_crash, *caused)}.values())

    def before_handlers(self, answer: Answer, state: State) -> Run:
        own = self._effect(self._start, state)
        return Run(answer=answer, sent=self.sent(), own=own, handled=replace(own, changes=()), whole=own)

    def after_handlers(self, run: Run, before: State, after: State) -> Run:
        return replace(run, handled=self._effect(before, after), whole=self._effect(self._start, after))

    def deliver(self, message: Message) -> list[Copy]:
        """Give a message to all its handlers at once."""
        self.delivered.add(content_of(message))
        return [self._lab.gate.deliver(handler.group, message) for handler in _readers(self._lab, message)]

    def complete(self, answer: Answer, state: State) -> Run:
        """Let the handlers work on what the sender has left in ``state``, and on each other's messages."""
        run = self.before_handlers(answer, state)
        for _ in range(_MAX_CHAIN):
            waiting = [message for message in self.sent() if content_of(message) not in self.delivered]
            if not self.handle(waiting):
                run = replace(run, handler_fails=True)
        return self.after_handlers(run, state, self._lab.state())

    def handle(self, messages: Sequence[Message]) -> bool:
        """Deliver messages, except delayed ones, to one handler at a time. Return whether all were acknowledged."""
        lab = self._lab
        are_acked = True
        for message in messages:
            self.delivered.add(content_of(message))
            for handler in _readers(lab, message):
                are_acked &= lab.finish(lab.gate.deliver(handler.group, message, id=new_id()))
                self.wait_for(handler)
        return are_acked

    def wait_for(self, handler: Handler) -> None:
        """Wait for the work that a handler does after its commit."""
        step = self._lab.slowest_deliveries.get(handler)
        if step is None:
            self._lab.wait_quiet(_REACTION_S)
        elif step.late_s or step.sent:
            self._lab.wait_quiet(_REACTION_S + MARGIN * step.late_s)

    def _effect(self, before: State, after: State) -> Effect:
        effect = _without_sends(self._lab.effect(before, after))
        if self.tables is None:
            return effect
        return replace(effect, changes=[change for change in effect.changes if change.table in self.tables])


def _without_sends(effect: Effect) -> Effect:
    return replace(effect, changes=[change for change in effect.changes if not change.table.startswith(SENDS)])


def _readers(lab: Lab, message: Message) -> list[Handler]:
    """Return the handlers that get a message during an experiment."""
    if message.is_delayed:
        return []
    return [handler for handler in lab.gate.handlers_of(message) if not handler.obstacle]


def _check_back(lab: Lab, transaction: Transaction) -> None:
    """Ask as a broker would, until the producer decides or stays silent."""

    def ask() -> bool:
        count = len(transaction.answers)
        is_asked = lab.until(lambda: lab.gate.check_back(transaction), _RECONNECT_S)
        return is_asked and lab.until(lambda: len(transaction.answers) > count, _CHECK_ANSWER_S)

    while transaction.is_open and len(transaction.answers) < _CHECK_BACKS and ask():
        time.sleep(QUIET_S)


def _why_unasked(transaction: Transaction) -> str:
    """Return why check-backs may not have reached a gRPC producer, else "" (ClientActivity.registerProducer)."""
    message = transaction.message
    if message.is_from_grpc and transaction.is_open and not transaction.answers:
        return f"no check-back got through RocketMQ's proxy, which needs --topic {message.topic}:TRANSACTION"
    return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestObservation(Observation):
    run: Run
    at_send: Run | None = None
    """How far the sender and the handlers had come while the send was held."""


class Cut(NamedTuple):
    """A request at the moment of its send: all the data, and what the request has done so far."""

    state: State
    run: Run


@dataclass
class Target:
    """The send that is disturbed: the one with this ``number`` on its route, counted from 0."""

    message: Message
    number: int
    has_no_repair: bool = False
    """Whether a wait for a background job was in vain. First runs then wait only briefly."""
    outcomes: set[Outcome] = field(default_factory=set)
    """The outcomes of earlier findings that this message is missing. Only a worse one waits for --repair-time again."""

    def shares_route(self, message: Message) -> bool:
        return Route.of(message) == Route.of(self.message)

    def is_hit(self, send: Send, seen: list[Hashable]) -> bool:
        """Return whether a send has this message, or a later one of its route. Adds its messages to ``seen``."""
        contents = [content_of(each) for each in send.messages if self.shares_route(each)]
        for content in contents:
            if content not in seen:
                seen.append(content)
        return any(seen.index(content) >= self.number for content in contents)


@dataclass
class SenderExperiment(Experiment):
    """An experiment on one send of a request. A subclass has ``run``, and the words for its findings."""

    condition: ClassVar[str]
    """Completes "commits to the database but never publishes if". It may contain ``{table}``."""
    if_unsent: ClassVar[str] = f"{_OUTBOX} An outbox must keep the message until it gets SEND_OK."
    if_orphan: ClassVar[str] = _OUTBOX

    step: RequestStep
    baseline: Baseline
    target: Target
    table: str = ""
    repetition: Repetition = field(init=False, repr=False)
    unrepaired_tables: set[str] | None = field(init=False, default=None)
    """If an earlier run stayed half done, the tables that it or the usual runs have changed."""

    def reset(self, lab: Lab) -> None:
        self.repetition = Repetition(lab, self.step)
        if self.suspicion:  # slow schedulers write during a long wait, and their rows would look like a compensation
            self.repetition.tables = self.unrepaired_tables

    @property
    def party(self) -> Party:
        return sender_of(self.target.message)

    def conduct(self, lab: Lab) -> Result:
        result = super().conduct(lab)
        if result.mistake is Mistake.UNSENT:
            self.target.outcomes.add(result.outcome)
        return result

    def wait_for(self, lab: Lab, condition: Callable[[], object], answer: Future[Answer]) -> bool:
        """Return whether a condition comes true during the request, or in the background work that follows it."""
        lab.until(lambda: answer.done() or condition(), lab.limit_s)
        return lab.until(condition, JOB_S if self.step.late_s else PATIENCE_S)

    def cut_at_send(self, lab: Lab, repetition: Repetition) -> Cut | None:
        """Repeat the request, and note how far it has come at its send. Then let it end, without its handlers."""
        seen: list[Hashable] = []
        cut = None
        with lab.gate.deciding(lambda send: Fate.HOLD if self.target.is_hit(send, seen) else Fate.STORE):
            future = lab.start(self.step.request)
            if self.wait_for(lab, lambda: len(seen) > self.target.number, future):
                answer = future.result() if lab.until(future.done, QUIET_S) else Answer()
                state = lab.state()
                run = repetition.before_handlers(answer, state)
                if not lab.effect(state).changes and not lab.gate.transactions():
                    cut = Cut(state, run)
        answer = lab.answer(future)

        def has_ended(state: State) -> bool:
            return Aftermath(self.baseline, [repetition.before_handlers(answer, state)]).is_final()

        lab.wait_quiet(_REACTION_S, expect=has_ended, patience_s=PATIENCE_S + MARGIN * self.step.late_s)
        return cut

    def is_final(self, run: Run) -> bool:
        return Aftermath(self.baseline, [run]).is_final()

    def wait_for_repair(self, lab: Lab, answer: Answer, *, is_brief: bool = False) -> tuple[State, bool]:
        """Let a job finish or undo half-done work. Return the state, and whether it got the whole --repair-time."""

        def is_final(state: State) -> bool:
            return self.is_final(self.repetition.before_handlers(answer, state))

        state = lab.state()
        is_last_chance = False
        if not is_final(state):
            patience_s = PATIENCE_S if is_brief or self.target.has_no_repair else JOB_S
            is_new_finding = self.target.outcomes.isdisjoint({self.suspicion, Outcome.FAILED})
            if self.suspicion and is_new_finding and not is_brief:
                is_last_chance = True
                repair_s = lab.plan.repair_time_s or _LAST_CHANCE_S
                logger.info("waiting up to %.0f s for a job to repair the data (--repair-time)", repair_s)
                patience_s = repair_s + PATIENCE_S
            state = lab.wait_quiet(_SETTLED_S, expect=is_final, patience_s=patience_s + MARGIN * self.step.late_s)
        if not is_brief and not is_final(state):
            self.target.has_no_repair = True
            changed = {change.table for change in self.repetition.before_handlers(answer, state).own.changes}
            self.unrepaired_tables = changed.union(self.usual.tables, self.baseline.handled.tables)
        return state, is_last_chance

    def observe(self, lab: Lab, future: Future[Answer], *, missed: str = "") -> RequestObservation:
        """Wait for the answer, for check-backs and for repairs. Then let the handlers work."""
        answer = lab.answer(future)
        lab.wait_quiet(_SETTLED_S, patience_s=_REACTION_S + MARGIN * self.step.late_s)
        for transaction in lab.gate.transactions():
            _check_back(lab, transaction)
            missed = missed or _why_unasked(transaction)
        state, had_last_chance = self.wait_for_repair(lab, answer, is_brief=bool(missed))
        run = self.baseline.predict(self.repetition.before_handlers(answer, state))
        if run is None or self.repetition.delivered:
            run = self.repetition.complete(answer, state)
        if self.baseline.surplus(run.sent):
            state = lab.state()
            self.repetition.handle(run.sent[-1:])
            run = replace(
                run, handler_doubles=bool(BaselineEffect([_without_sends(lab.effect(state))], lab.roles).work)
            )
        return RequestObservation(effect=run.whole, missed=missed, run=run, had_last_chance=had_last_chance)

    def judge(self, observations: Sequence[Observation]) -> Result:
        runs = [each.run for each in cast("Sequence[RequestObservation]", observations)]
        aftermath = Aftermath(self.baseline, runs)
        rulings = [self.rule(aftermath), *(self.rule(Aftermath(self.baseline, [run])) for run in runs)]
        ending = rulings[0].ending
        if any(ruling.ending is not ending for ruling in rulings):
            return self.result(Outcome.NOT_TESTED, RUNS_DISAGREE)
        if ending is Ending.PENDING:
            text = f"leaves its message pending if {self.condition.format(table=self.table)}"
            advice = f"Check that a job sends pending messages; rmqkit saw none do so. {IF_REPAIRED}"
            return self.finding(aftermath, text, mistake=Mistake.UNSENT, advice=advice, is_certain=False)
        if ending not in _TITLES:
            return self.survived(aftermath)

        mistake = Mistake.UNSENT
        advice = f"{self.if_unsent} {IF_REPAIRED}"
        if ending is Ending.DOUBLED:
            mistake = Mistake.DOUBLED
            advice = "A failed send may have been stored. Create the business id once, and repeat only the send."
        elif ending is Ending.ORPHAN:
            mistake = Mistake.ORPHAN
            advice = self.if_orphan
            if self.target.message.is_transactional:
                advice = f"Commit the message only if the local transaction has committed. {_CHECKER}"
        text = f"{_TITLES[ending]} if {self.condition.format(table=self.table)}"
        is_certain = all(ruling.is_certain for ruling in rulings)
        return self.finding(aftermath, text, mistake=mistake, advice=advice, is_certain=is_certain)

    def rule(self, aftermath: Aftermath) -> Ruling:
        return aftermath.ruling()

    def survived(self, aftermath: Aftermath) -> Result:
        return self.result(Outcome.SURVIVED, ignored=self.usual.ignored | aftermath.whole.ignored)

    def finding(self, aftermath: Aftermath, text: str, *, mistake: Mistake, advice: str, is_certain: bool) -> Result:
        subject = f"request: {self.step.request}"
        if self.step.request is None:
            subject = "the whole command was repeated, as it does not use http_proxy; some rows may be its set-up"
            is_certain = False
        if not is_certain:
            advice = f"{advice} If the result is intended, accept this finding."
        outcome = Outcome.FAILED if is_certain else Outcome.REVIEW
        evidence = [subject, *aftermath.evidence()]
        result = self.survived(aftermath)
        return replace(result, outcome=outcome, text=text, mistake=mistake, evidence=evidence, advice=advice)


# ---- a send that fails -----------------------------------------------------------------------------------------------


class RefusedSend(SenderExperiment):
    """Refuse a send and its retries, until the service gives up or the outage is over."""

    name = "busy"
    column = "refused"
    condition = "its send is refused"
    fate: ClassVar[Fate] = Fate.REFUSE
    max_failures: ClassVar[int] = _MAX_CALLS * _ATTEMPTS

    def run(self, lab: Lab) -> RequestObservation:
        seen: list[Hashable] = []
        failed: list[Send] = []

        def decide(send: Send) -> Fate:
            if not self.target.is_hit(send, seen) or len(failed) >= self.max_failures:
                return Fate.STORE
            failed.append(send)
            return self.fate

        with lab.gate.deciding(decide):
            answer = lab.start(self.step.request)
            is_hit = self.wait_for(lab, lambda: failed, answer)
            ended_early = is_hit and lab.until(answer.done, _OUTAGE_S)
            if ended_early:  # the client may still repeat an asynchronous send
                lab.until(lambda: len(failed) >= _ATTEMPTS, _REACTION_S)
        is_awaited = self.fate is Fate.STORE_UNANSWERED and len(failed) == 1 and not failed[0].is_oneway
        if is_awaited and ended_early:  # a background thread has yet to run into its timeout
            count = len(lab.sent())
            lab.until(lambda: len(lab.sent()) > count, _ASYNC_TIMEOUT_S)
        return self.observe(lab, answer, missed="" if is_hit else NO_SEND)


class LostSend(RefusedSend):
    """Answer FLUSH_SLAVE_TIMEOUT and drop the message, as when a master without replicas is replaced."""

    name = "replica-timeout"
    column = "lost"
    condition = "its send is lost with a status other than SEND_OK"
    if_unsent = "Treat each status other than SEND_OK as a failed send. Clients raise no error for it."
    fate = Fate.LOSE


class UnansweredSend(RefusedSend):
    """Store a message, but let the call that sends it fail."""

    name = "lost-ack"
    column = "unanswered"
    condition = "its send is stored, but not answered"
    if_orphan = (
        "A failed send may have been stored, so handlers must check that the work was not undone. "
        "An outbox or a transactional message avoids this."
    )
    fate = Fate.STORE_UNANSWERED
    max_failures = _ATTEMPTS


# ---- a send before the commit ----------------------------------------------------------------------------------------


class EarlyDelivery(SenderExperiment):
    """Hold a send. If the sender's data is not committed yet, deliver the message at once."""

    name = "slow-ack"
    column = "commit"

    def fits(self) -> bool:
        message = self.target.message
        return bool(self.usual.work) and not message.is_transactional and not message.is_delayed

    def run(self, lab: Lab) -> Observation:
        seen: list[Hashable] = []
        held: list[Send] = []

        def decide(send: Send) -> Fate:
            if held or not self.target.is_hit(send, seen):
                return Fate.STORE
            held.append(send)
            return Fate.STORE_AND_HOLD

        at_send = None
        copies: list[Copy] = []
        with lab.gate.deciding(decide):
            answer = lab.start(self.step.request)
            if self.wait_for(lab, lambda: held, answer):
                deadline = Deadline.after(SEND_HOLD_S)
                state = lab.state()
                run = self.repetition.before_handlers(self.step.answer, state)
                if Aftermath(self.baseline, [run]).lacks_work():
                    copies = self.repetition.deliver(held[0].message)
                    lab.until(lambda: all(copy.has_ended for copy in copies), deadline.left_s)
                    at_send = self.repetition.after_handlers(run, state, lab.state())
        missed = "" if held else NO_SEND
        if held and not self.baseline.is_success(lab.answer(answer)):
            missed = "its request failed while the send was held"
        if copies:
            lab.finish(*copies)
            for handler in _readers(lab, held[0].message):
                self.repetition.wait_for(handler)
        return replace(self.observe(lab, answer, missed=missed), at_send=at_send)

    def judge(self, observations: Sequence[Observation]) -> Result:
        seen = cast("Sequence[RequestObservation]", observations)
        end = Aftermath(self.baseline, [each.run for each in seen])
        runs = [each.at_send for each in seen if each.at_send]
        if len(runs) < len(seen):
            return self.survived(end)
        at_send = Aftermath(self.baseline, runs)
        text = "sends before its data is committed"
        is_certain = at_send.is_only_message()
        undone = at_send.undone[:_MAX_LINES]
        evidence = [f"{each.place}   at the send: {each.seen}   later: {each.usual}" for each in undone]
        if end.has_missed_handlers() and not any(each.run.handler_fails for each in seen):
            text += ", and a fast handler misses its work"
            is_certain = True
            evidence += end.whole.lines("delivered at once", usual_label="baseline")
        else:
            evidence.append("if the commit fails, or the service crashes before it, the message is already out")
        result = self.finding(end, text, mistake=Mistake.ORPHAN, advice=_OUTBOX, is_certain=is_certain)
        return replace(result, evidence=[result.evidence[0], *evidence])


class FailedWrite(SenderExperiment):
    """Fail the request's writes to one table. No message may get out without its data."""

    name = "failed-write"
    column = "commit"
    condition = "its write to {table} fails"
    if_unsent = "Make all writes in one transaction, including that to an outbox, and tell the caller if it fails."

    def fits(self) -> bool:
        """The writes are the same for all sends of a sender, so only its first send gets this experiment."""
        own = [message for message in self.baseline.sent if sender_of(message) == sender_of(self.target.message)]
        return self.target.message is own[0]

    def variants(self, lab: Lab) -> list[Self]:
        if not self.fits():
            return []
        tables = [table for table in self.usual.tables if lab.databases.can_fail(table)]
        if self.target.message.is_transactional:
            in_sqlite = [table for table in self.usual.tables if table not in tables]
            tables += in_sqlite[:1]  # it has one lock, and fails a write only after seconds
        elif tables:
            cut = self.cut_at_send(lab, Repetition(lab, self.step))
            if cut:
                tables += filter(lab.databases.can_fail, self.baseline.emptied_outboxes(cut.run.own))
        return [replace(self, table=table) for table in tables]

    def run(self, lab: Lab) -> Observation:
        with lab.databases.block(self.table) as block:
            answer = lab.start(self.step.request)
            if lab.databases.can_fail(self.table):
                has_failed = self.wait_for(lab, block.waiters, answer) and block.fail() > 0
                # The first write may have been a scheduler's, or the client may try again.
                lab.fail_writes(block, until=answer.done, timeout_s=_OUTAGE_S)
            else:
                has_failed = lab.until(answer.done, SQLITE_BUSY_S)
        return self.observe(lab, answer, missed="" if has_failed else "no write failed at rmqkit's lock")

    def rule(self, aftermath: Aftermath) -> Ruling:
        """Half-done work is a certain failure only if the failed write was to an outbox."""
        ruling = aftermath.ruling()
        if ruling.ending is Ending.HALF_DONE:
            is_emptied_outbox = self.table not in self.usual.tables
            return Ruling(Ending.HALF_DONE, is_emptied_outbox or self.baseline.is_outbox(self.table))
        return ruling


# ---- a crash before the send -----------------------------------------------------------------------------------------


@dataclass
class Crash(SenderExperiment):
    """Go on from the data at the moment of the send, without the message. A real restart confirms a finding."""

    name = "crash"
    column = "crash"
    condition = "it crashes before its send"
    if_unsent = f"{_OUTBOX} Mark a row as sent only after SEND_OK, and let a relay's claim on a row expire."

    compensates: bool = False
    """Whether the sender undoes its work when a send is refused."""

    def fits(self) -> bool:
        return not self.target.message.is_transactional

    def why_skipped(self, earlier: Sequence[Result]) -> str:
        return FAILS_WITHOUT_CRASH if any(each.outcome is Outcome.FAILED for each in earlier) else ""

    def reset(self, lab: Lab) -> None:
        if self.suspicion:
            refusal = RefusedSend(self.step, self.usual, self.baseline, replace(self.target, has_no_repair=True))
            refusal.reset(lab)
            aftermath = Aftermath(self.baseline, [refusal.run(lab).run])
            self.compensates = aftermath.ruling().ending is Ending.UNTOUCHED
        super().reset(lab)

    def run(self, lab: Lab) -> Observation:
        cut = self.cut_at_send(lab, self.repetition)
        if cut is None:
            return Observation(
                effect=lab.effect(self.step.before),
                missed="it sent nothing, or its work went on while the send was held",
            )
        crashed, run = cut
        with_restart = self.suspicion is not None
        lab.resume_from(crashed, with_restart=with_restart)
        self.repetition.sent_before_crash = run.sent
        state, _ = self.wait_for_repair(lab, run.answer)
        run = self.repetition.before_handlers(run.answer, state)
        if self.baseline.unsent(run.sent):
            run = self.repetition.complete(run.answer, state)
        return RequestObservation(effect=run.whole, run=run, had_last_chance=with_restart)

    def is_final(self, run: Run) -> bool:
        if run.sent and self.baseline.unsent(run.sent):  # the handlers have yet to do their part
            return False
        return Aftermath(self.baseline, [run]).crash_ruling().ending in (Ending.COMPLETE, Ending.UNTOUCHED)

    def rule(self, aftermath: Aftermath) -> Ruling:
        """A crash prevents any compensation. The authors of a service that compensates may have accepted that."""
        ruling = aftermath.crash_ruling()
        return Ruling(ruling.ending, ruling.is_certain and not self.compensates)


# ---- check-backs -----------------------------------------------------------------------------------------------------


class LostRollback(FailedWrite):
    """Fail the local transaction, and lose the producer's decision."""

    name = "lost-rollback"
    column = "check-back"
    condition = "its write to {table} fails, and the rollback is lost"

    def fits(self) -> bool:
        return self.target.message.is_transactional and super().fits()

    def run(self, lab: Lab) -> Observation:
        with lab.gate.losing_decisions():
            return super().run(lab)

    def observe(self, lab: Lab, future: Future[Answer], *, missed: str = "") -> RequestObservation:
        lab.answer(future)
        transactions = lab.gate.transactions()
        observation = super().observe(lab, future, missed=missed)
        if observation.missed or any(each.answers for each in transactions):
            return observation
        return replace(observation, missed="no check-back was answered after the failed write")

    def rule(self, aftermath: Aftermath) -> Ruling:
        """Judge only the check-back. Any other mistake also shows without the loss."""
        ruling = aftermath.ruling()
        return ruling if ruling.ending is Ending.ORPHAN else Ruling(Ending.UNTOUCHED)


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckObservation(Observation):
    answers: Sequence[TransactionEnd]


class LostCommit(SenderExperiment):
    """Lose the commit of a transactional message, so that the check-back decides."""

    name = "lost-commit"
    column = "check-back"
    condition = "its commit is lost"

    def fits(self) -> bool:
        return self.target.message.is_transactional

    def run(self, lab: Lab) -> Observation:
        def halves() -> list[Transaction]:
            return [each for each in lab.gate.transactions() if self.target.shares_route(each.message)]

        def is_stored() -> bool:
            return self.usual.is_complete(_without_sends(lab.effect(self.step.before)))

        with lab.gate.losing_decisions():
            answer = lab.start(self.step.request)
            is_success = self.baseline.is_success(lab.answer(answer))
            if not is_success or not self.wait_for(lab, lambda: len(halves()) > self.target.number, answer):
                return Observation(effect=lab.effect(self.step.before), missed=NO_SEND)
            transaction = halves()[self.target.number]
            lab.until(lambda: transaction.decision is not TransactionEnd.NONE and is_stored(), JOB_S)
            if transaction.decision is TransactionEnd.ROLLBACK:
                return Observation(effect=lab.effect(self.step.before), missed=_NOT_REPEATABLE)
            _check_back(lab, transaction)
        missed = _why_unasked(transaction)
        return CheckObservation(effect=lab.effect(self.step.before), answers=transaction.answers, missed=missed)

    def judge(self, observations: Sequence[Observation]) -> Result:
        answers = [each.answers for each in cast("Sequence[CheckObservation]", observations)]
        if any(TransactionEnd.COMMIT in each for each in answers):
            return self.result(Outcome.SURVIVED)
        outcome = Outcome.FAILED
        if all(TransactionEnd.ROLLBACK in each for each in answers):
            reply = "it answered the check-back with a rollback"
        elif all(len(each) >= _CHECK_BACKS for each in answers):
            reply = f"it answered {_CHECK_BACKS} check-backs with 'unknown'; a broker then drops the message"
        else:
            reply = "it did not answer a check-back"
            outcome = Outcome.REVIEW
        kept = self.usual.compare(_without_sends(observations[-1].effect)).done
        evidence = [reply, *(f"{each.place}   stays: {each.seen}" for each in kept[:_MAX_LINES])]
        text = f"drops the message of a committed transaction if {self.condition}"
        return self.result(outcome, text, mistake=Mistake.CHECK_BACK, evidence=evidence, advice=_CHECKER)


class CheckAfterRestart(LostCommit):
    """Kill the service, start it again, and ask about the transaction that the recorded request committed."""

    name = "restart"
    column = "restart"
    condition = "the check-back comes after a restart"

    def run(self, lab: Lab) -> Observation:
        recorded = [message for message in self.step.sent if self.target.shares_route(message)]
        transaction = Transaction(recorded[self.target.number])
        self._connect(lab)
        lab.restore(self.step.after)
        _check_back(lab, transaction)
        missed = "" if transaction.answers else "no producer answered a check-back after the restart"
        return CheckObservation(effect=self.step.effect, answers=transaction.answers, missed=missed)

    def _connect(self, lab: Lab) -> None:
        """Make the producer connect by letting it send. The send is refused, so that no new transaction begins."""
        with lab.gate.deciding(lambda send: Fate.REFUSE if send.message.is_transactional else Fate.STORE) as sends:
            answer = lab.start(self.step.request)
            self.wait_for(lab, lambda: sends, answer)
            lab.until(answer.done, _OUTAGE_S)


SENDER_EXPERIMENTS: Final[Sequence[type[SenderExperiment]]] = (
    RefusedSend,
    LostSend,
    EarlyDelivery,
    UnansweredSend,
    FailedWrite,
    Crash,
    LostRollback,
    LostCommit,
    CheckAfterRestart,
)
"""The order matters: a finding gets its title from the first experiment that shows the mistake."""


# ---- all experiments on one step -------------------------------------------------------------------------------------


def plan_sender(lab: Lab, step: RequestStep) -> list[SenderExperiment]:
    """Find the baseline of a request, and return the experiments for its sends. Raises UntestableError."""
    kinds = [kind for kind in SENDER_EXPERIMENTS if lab.plan.includes(kind.name)]
    if not kinds:
        return []
    if step.request is not None and not step.request.is_repeatable:
        raise UntestableError("its request goes to another machine, and is never repeated")
    baseline = _baseline_of(lab, step)
    if baseline is None:
        raise UntestableError(_NOT_REPEATABLE)
    targets = [target for target in _targets(baseline) if lab.plan.selects(sender_of(target.message))]
    experiments = [kind(step, baseline.own, baseline, target) for kind in kinds for target in targets]
    return [variant for experiment in experiments for variant in experiment.variants(lab)]


def _targets(baseline: Baseline) -> list[Target]:
    """Return the first and the last send of each route."""
    targets = []
    for route, count in baseline.routes.items():
        messages = [message for message in baseline.sent if Route.of(message) == route]
        targets += [Target(messages[number], number) for number in sorted({0, count - 1})]
    return targets


def _baseline_of(lab: Lab, step: RequestStep) -> Baseline | None:
    """Repeat the request until two runs in a row agree with each other and with the recording."""
    routes = Counter(route for route, *_ in set(map(content_of, step.sent)))
    unread = {Route.of(message) for message in step.sent if not _readers(lab, message)}
    runs: list[Run] = []
    for _ in range(_MAX_BASELINE_RUNS):
        run = _undisturbed(lab, step)
        if count_routes(run.sent) == routes and run.answer.status == step.answer.status:
            runs.append(run)
        if len(runs) > 1:
            baseline = Baseline(runs[-2:], lab.roles, recorded=step.answer, unread=unread)
            if baseline.own.is_repeatable:
                return baseline
    return None


def _undisturbed(lab: Lab, step: RequestStep) -> Run:
    """Repeat a request, and update the step's times: the service was cold at first."""
    repetition = Repetition(lab, step)
    began = time.monotonic()
    answer = lab.answer(lab.start(step.request))
    step.took_s = time.monotonic() - began
    lab.settle_undisturbed(step)
    state = lab.wait_quiet(_REACTION_S)
    return repetition.complete(answer, state)

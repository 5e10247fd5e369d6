"""The experiments on the sends of a request or a handler. It must do all of its work or nothing."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import ClassVar, Final, NamedTuple, Self, cast

from rmqkit.drills.checks import Party
from rmqkit.history import TransactionEnd
from rmqkit.services.assessment import Outcome
from rmqkit.services.audit import waits
from rmqkit.services.audit.atomicity import (
    Flaw,
    Route,
    Ruling,
    Run,
    SenderBaseline,
    SenderOutcome,
    content_of,
    count_routes,
    without_resends,
)
from rmqkit.services.audit.coverage import possible_messages, unsent_rows
from rmqkit.services.audit.edits import SENDS, Action, Edit, Effect, edits_of
from rmqkit.services.audit.exactly_once import leaves_work
from rmqkit.services.audit.experiments.experiment import (
    IF_REPAIRED,
    NO_SEND,
    RESTART,
    RUNS_DISAGREE,
    Experiment,
    Observation,
)
from rmqkit.services.audit.experiments.handlers import short_lived
from rmqkit.services.audit.experiments.writes import find_writes
from rmqkit.services.audit.judgement import CHECK_STATUS
from rmqkit.services.audit.lab import Lab, Running, has_ended
from rmqkit.services.audit.requests import Answer
from rmqkit.services.audit.results import Result, UntestableError, gap
from rmqkit.services.audit.state import State
from rmqkit.services.audit.steps import AnyStep, DeliveryStep, RequestStep, Site, sender_of
from rmqkit.services.interceptor.gate import Copy, Fate, Handler, Message, Send, Transaction, new_id

_ATTEMPTS: Final = 4
"""The most attempts that a client library makes in one call."""
_CHECK_BACKS: Final = 15
"""After these, a broker drops the message (transactionCheckMax)."""
_MAX_CHAIN: Final = 5
"""How many handlers in a row are followed, if each sends to the next."""
_MAX_SENDS: Final = 4
"""How many sends on one route are disturbed. More are a gap."""
_MAX_BASELINE_RUNS: Final = 4
_ACKED: Final = Answer(200)
_UNACKED: Final = Answer(500)
"""A handler's caller is the broker, and these are its answers."""

_NOT_REPEATABLE: Final = "it writes or sends something else when the data is restored"
_IF_NOT_REPEATABLE: Final = "Name all its databases with --db, and check that no token of the traffic expires."
_OUTBOX: Final = "Store the message in an outbox in the same transaction, or use a transactional message."
_CHECKER: Final = (
    "Answer a check-back from the database: commit only if this transaction's change is there, else roll back."
)
_UNKNOWN_COMMIT: Final = "If a commit fails, return UNKNOW, so that the check-back decides. If you do so, accept this."
_ROLLED_BACK: Final = (
    "A transactional send also returns normally after a rollback. Report a success only if it returns SEND_OK, "
    "and getLocalTransactionState() is COMMIT_MESSAGE."
)
_ADVICE: Final = {
    Flaw.PENDING: "Nothing retried the pending row. Retry it until SEND_OK, also after a failure or an old claim.",
    Flaw.PARTIAL: "Undo all of the work after a failure. A rollback in SQL does not undo a change in Redis.",
    Flaw.FALSE_SUCCESS: "Pass the error on: tell the caller, or ask for a retry of the incoming message.",
    Flaw.STUCK: "Let a retry go on from what the first delivery has stored.",
    Flaw.ORPHAN: f"Even a failed send may be stored, so handlers must check that the work is there. {_OUTBOX}",
    Flaw.EARLY: f"If the commit fails, or the service crashes before it, the message is already out. {_OUTBOX}",
    Flaw.DOUBLED: "A failed send may have been stored. Create the business id once, and repeat only the send.",
    Flaw.DIFFERENT: "After a failure, the data must be as after a success, or as before.",
}


class Repetition:
    """One run of a request or a delivery from its checkpoint. Creating it restores the data."""

    def __init__(self, lab: Lab, step: AnyStep) -> None:
        self._lab = lab
        self._step = step
        self.start = lab.rewind(step)
        self._message_id = new_id()
        self._delivered: set[str] = set()
        self.failed: list[Send] = []
        self.sent_before_crash: Sequence[Message] = ()

    def begin(self) -> Running:
        self._running = self._lab.begin(self._step, self._message_id)
        return self._running

    def has_returned(self) -> bool:
        return has_ended(self._running)

    def finish(self) -> Answer:
        """Wait for the answer. A handler that fails is retried, as by a broker."""
        if not self._lab.finish(self._running):
            return _UNACKED
        return _ACKED if isinstance(self._running, Copy) else self._running.result()

    def reaches(self, condition: Callable[[], object]) -> bool:
        """Return whether a condition comes true during the step, or in the background work that follows it."""
        self._lab.until(lambda: self.has_returned() or condition(), self._lab.limit_s)
        return self._lab.until(condition, waits.JOB_S + waits.with_margin(self._step.late_s))

    def sent(self) -> list[Message]:
        return _tested(self._lab, [*self.sent_before_crash, *self._lab.sent()])

    def before_handlers(self, answer: Answer, state: State) -> Run:
        own = self._effect(self.start, state)
        sent = self.sent()
        acked = [message for message in sent if all(message not in send.messages for send in self.failed)]
        lacks_ack = len(acked) < len(sent) <= len(_tested(self._lab, self._step.sent))
        return Run(answer=answer, sent=sent, own=own, handled=replace(own, changes=()), whole=own, lacks_ack=lacks_ack)

    def with_handlers(self, run: Run, state: State) -> Run:
        """Let the handlers work on what the sender has left in ``state``, and on each other's messages."""
        lab = self._lab
        for _ in range(_MAX_CHAIN):
            for message in self.sent():
                for handler in self.new_readers(message):
                    if not lab.finish(lab.gate.deliver(handler.group, message, id=new_id())):
                        run = replace(run, handler_fails=True)
                    self.wait_for(handler)
        end = lab.state()
        return replace(run, handled=self._effect(state, end), whole=self._effect(self.start, end))

    def new_readers(self, message: Message) -> list[Handler]:
        """Return the handlers of a message, but only the first time."""
        if content_of(message) in self._delivered:
            return []
        self._delivered.add(content_of(message))
        return _readers(self._lab, message)

    def wait_for(self, handler: Handler) -> None:
        """Wait for the work that a handler does after its commit."""
        step = self._lab.slowest_deliveries.get(handler)
        if step and (step.late_s or step.sent):
            self._lab.wait_quiet(waits.REACTION_S + waits.with_margin(step.late_s))

    def _effect(self, before: State, after: State) -> Effect:
        effect = self._lab.effect(before, after)
        return replace(effect, changes=[change for change in effect.changes if not change.table.startswith(SENDS)])


def _tested(lab: Lab, messages: Sequence[Message]) -> list[Message]:
    """Leave out resends, and the messages to ignored topics."""

    def is_ignored(message: Message) -> bool:
        row = Edit(action=Action.INSERT, table=SENDS + message.topic, key="", old={}, new={}, made_at=0)
        return lab.roles.of(row) is not None

    return without_resends(message for message in messages if not is_ignored(message))


def _readers(lab: Lab, message: Message) -> list[Handler]:
    if message.is_delayed:
        return []
    return [handler for handler in lab.gate.handlers_of(message) if not handler.obstacle]


def _check_back(lab: Lab, transaction: Transaction) -> str:
    """Ask as a broker would, until the producer decides or stays silent. Return why that was impossible, else ""."""

    def ask() -> bool:
        count = len(transaction.answers)
        is_asked = lab.until(lambda: lab.gate.check_back(transaction), waits.CLIENT_TIMEOUT_S)
        return is_asked and lab.until(lambda: len(transaction.answers) > count, waits.GIVE_UP_S)

    while transaction.is_open and len(transaction.answers) < _CHECK_BACKS and ask():
        time.sleep(waits.QUIET_S)
    message = transaction.message
    if message.is_from_grpc and transaction.is_open and not transaction.answers:  # ClientActivity.registerProducer
        return f"no check-back got through RocketMQ's proxy, which needs --topic {message.topic}:TRANSACTION"
    return ""


class Cut(NamedTuple):
    """A step at the moment of its send: all the data, and what the step has done so far."""

    state: State
    run: Run
    is_steady: bool


@dataclass
class Target:
    """The send that is disturbed: the one with this ``number`` on its route, counted from 0."""

    message: Message
    number: int
    at_send: Effect = field(init=False)
    """What the step has stored by then."""
    if_refused: SenderOutcome | None = None

    def shares_route(self, message: Message) -> bool:
        return Route.of(message) == Route.of(self.message)

    @contextmanager
    def meeting(self, lab: Lab, fate: Fate, *, limit: int = _ATTEMPTS**2) -> Iterator[list[Send]]:
        """During the block, give a fate to this send and to later ones on its route, and list them."""
        seen: dict[str, int] = {}
        hits: list[Send] = []

        def decide(send: Send) -> Fate:
            own = [each for each in send.messages if self.shares_route(each) and lab.is_caused(each)]
            numbers = [seen.setdefault(content_of(each), len(seen)) for each in own]
            if len(hits) == limit or all(number < self.number for number in numbers):
                return Fate.STORE
            hits.append(send)
            return fate

        with lab.gate.deciding(decide):
            yield hits

    def cut(self, lab: Lab, repetition: Repetition) -> Cut | None:
        """Run a step, and note how far it has come at this send. Then let it end, without its handlers."""
        cut = None
        with self.meeting(lab, Fate.HOLD) as held:
            repetition.begin()
            if repetition.reaches(lambda: held):
                answer = repetition.finish() if lab.until(repetition.has_returned, waits.REACTION_S) else Answer()
                state = lab.state()
                is_steady = not lab.effect(state).changes and not lab.gate.transactions()
                cut = Cut(state, repetition.before_handlers(answer, state), is_steady)
        repetition.finish()
        lab.wait_quiet(waits.REACTION_S)
        return cut


@dataclass(frozen=True, slots=True, kw_only=True)
class SendObservation(Observation):
    run: Run
    repair_time_s: float = waits.LONG_WAIT_S


@dataclass
class SenderExperiment(Experiment):
    """An experiment on one send. A subclass has ``run``, and the words for its findings."""

    condition: ClassVar[str] = ""
    """Ends the title of a finding. It may contain ``{write}``."""

    sender: SenderBaseline
    target: Target
    repetition: Repetition = field(init=False, repr=False)

    @property
    def party(self) -> Party:
        return _party(self.step, self.target.message)

    def reset(self, lab: Lab) -> None:
        self.repetition = Repetition(lab, self.step)
        send = Site(self.step, message=self.target.message, number=self.target.number)
        self.sites = [Site(self.step, self.write.table, number=self.write.number) if self.write.table else send]

    def outcome(self, *runs: Run) -> SenderOutcome:
        return SenderOutcome(self.sender, self.target.at_send, runs)

    def observe(self, lab: Lab, answer: Answer, *, missed: str = "") -> SendObservation:
        """Wait for check-backs, and for a job to finish or undo the work. Then let the handlers work."""

        def unsettled(state: State) -> tuple[Target, Ruling | None, set[str]] | None:
            run = self.repetition.before_handlers(answer, state)
            outcome, places = self.outcome(run), self.left_to_job(run.own)
            return (self.target, outcome.ruling(), places) if places or not outcome.is_final() else None

        time_s = waits.MIN_WAIT_S + waits.with_margin(self.step.late_s)
        state = lab.wait_quiet(waits.REACTION_S, expect=lambda now: not unsettled(now), expect_within_s=time_s)
        for transaction in lab.gate.transactions():
            missed = _check_back(lab, transaction) or missed
            state = lab.state()
        if not missed:
            state = self.wait_for_repair(lab, state, unsettled)
        alone = self.repetition.before_handlers(answer, state)
        run = self.sender.predict(alone) or self.repetition.with_handlers(alone, state)
        if isinstance(self.step, DeliveryStep) and not missed and not self.outcome(run).ruling():
            self.check_nothing_left(run.own)
        return SendObservation(effect=run.whole, missed=missed, run=run, repair_time_s=lab.plan.repair_time_s)

    def rule(self, outcome: SenderOutcome) -> Ruling | None:
        return outcome.ruling()

    def judge(self, observations: Sequence[Observation]) -> Result:
        seen = cast("Sequence[SendObservation]", observations)
        outcome = self.outcome(*(each.run for each in seen))
        ruling = self.rule(outcome)
        rulings = [ruling, *(self.rule(self.outcome(each.run)) for each in seen)]
        if len({each and each.flaw for each in rulings}) > 1:
            return self.result(Outcome.NOT_TESTED, RUNS_DISAGREE)
        if isinstance(self.step, DeliveryStep) and not outcome.is_success and (ruling or outcome.unsent):
            ruling = Ruling(Flaw.STUCK, "a later retry finishes the work")
        ignored = self.sender.own.ignored | outcome.whole.ignored
        if ruling is None:
            return self.result(Outcome.SURVIVED, ignored=ignored)

        needs_time = ruling.flaw is Flaw.PENDING and seen[-1].repair_time_s < waits.SLOW_RETRY_S
        if self._is_whole_command() and not (needs_time or ruling.doubt or outcome.is_silent_loss):
            ruling = Ruling(ruling.flaw, "these rows belong to other requests of the command")
        route = Route.of(self.target.message)
        if outcome.unsent and route not in outcome.unsent:
            route = min(outcome.unsent)
        title = f"{ruling.flaw.value} {self.condition}".strip()
        has_amount = any(each.moves_amount for each in outcome.whole.differences if each.name in ruling.places)
        lacks_message = outcome.is_success and bool(outcome.unsent)
        return self.result(
            Outcome.FAILED if ruling.is_certain and not needs_time else Outcome.REVIEW,
            title.format(topic=route.topic, write=self.write),
            evidence=[self._caller(seen[-1].run.answer), *outcome.evidence(ruling.flaw)],
            data=outcome.rows(ruling.flaw),
            advice=self._advice(ruling, outcome),
            ignored=ignored,
            places=ruling.places,
            is_essential=has_amount or lacks_message or not leaves_work(self.sender.own, ruling.places),
            is_doubled=ruling.flaw is Flaw.DOUBLED,
            declarations=ruling.declarations,
            repair_time_s=waits.SLOW_RETRY_S if needs_time else None,
        )

    def _is_whole_command(self) -> bool:
        return isinstance(self.step, RequestStep) and self.step.request is None

    def _caller(self, answer: Answer) -> str:
        is_success = self.sender.is_success(answer)
        if isinstance(self.step, DeliveryStep):
            end = "acknowledged its message" if is_success else "still asks for a retry"
            return f"the handler {end}; it sends as {sender_of(self.target.message)}"
        return f"the caller got {answer}, which {'is' if is_success else 'differs from'} its usual response"

    def fix(self, flaw: Flaw, outcome: SenderOutcome) -> str:  # noqa: ARG002
        """Return what to change. Experiments that return the same become one finding."""
        if self.target.message.is_transactional and flaw is Flaw.ORPHAN:
            return f"Commit the message only if the local transaction has committed. {_CHECKER}"
        if self.target.message.is_transactional and flaw is Flaw.FALSE_SUCCESS:
            return _ROLLED_BACK
        if flaw is Flaw.ORPHAN and self.sends_early():
            flaw = Flaw.EARLY
        keep = _OUTBOX
        if isinstance(self.step, DeliveryStep):
            keep = "Store the message in an outbox with the work, or ask for a retry and send it for a duplicate, too."
        elif self.sender.own.work and all(edit.is_redis for edit in self.sender.own.work):
            keep = "Store the message in the same Redis script as the change, and let a job send it."
        return _ADVICE.get(flaw, f"{keep} {CHECK_STATUS}")

    def sends_early(self) -> bool:
        """Return whether even an undisturbed run sends before it commits."""
        early = self.outcome(self.sender.last_run).early_ruling()
        return early is not None and early.is_certain

    def _advice(self, ruling: Ruling, outcome: SenderOutcome) -> str:
        advice = self.fix(ruling.flaw, outcome)
        if self._is_whole_command():
            advice = f"Let the command use http_proxy, so that each request is judged alone. {advice}"
        if ruling.doubt:
            return f"{advice} If {ruling.doubt}, accept this finding."
        return f"{advice} {IF_REPAIRED}" if ruling.flaw in (Flaw.UNSENT, Flaw.PENDING) else advice


class RefusedSend(SenderExperiment):
    """Refuse a send and its retries, until the service gives up or the outage is over."""

    name = "busy"
    column = "refused"
    condition = "if its send is refused"
    fate: ClassVar[Fate] = Fate.REFUSE
    limit: ClassVar[int] = _ATTEMPTS**2

    def run(self, lab: Lab) -> SendObservation:
        with self.target.meeting(lab, self.fate, limit=self.limit) as failed:
            self.repetition.failed = failed
            self.repetition.begin()
            if self.repetition.reaches(lambda: failed):
                self.wait_for_error(lab)
                lab.until(lambda: len(failed) >= _ATTEMPTS, waits.REACTION_S)  # an asynchronous send is repeated, too
        seen = self.observe(lab, self.repetition.finish(), missed="" if failed else NO_SEND)
        if self.name == RefusedSend.name:
            self.target.if_refused = self.outcome(seen.run)
        return seen

    def wait_for_error(self, lab: Lab) -> None:
        lab.until(self.repetition.has_returned, waits.CLIENT_TIMEOUT_S)


class LostSend(RefusedSend):
    """Answer FLUSH_SLAVE_TIMEOUT and drop the message, as when a master without replicas is replaced."""

    name = "replica-timeout"
    column = "lost"
    condition = "if its send is lost with a status other than SEND_OK"
    fate = Fate.LOSE

    def fix(self, flaw: Flaw, outcome: SenderOutcome) -> str:
        """A sender has overlooked the status if it reports a success, and does not react as to a refusal."""
        refused = self.target.if_refused
        is_like_refusal = refused is not None and refused.is_success and refused.ruling() == outcome.ruling()
        was_rolled_back = self.target.message.is_transactional and flaw is Flaw.FALSE_SUCCESS
        if outcome.is_success and not is_like_refusal and not was_rolled_back and flaw is not Flaw.PENDING:
            return CHECK_STATUS
        return super().fix(flaw, outcome)


class UnansweredSend(RefusedSend):
    """Store a message, but let the call that sends it fail."""

    name = "lost-ack"
    column = "unanswered"
    condition = "if its send is stored, but not answered"
    fate = Fate.STORE_UNANSWERED
    limit = _ATTEMPTS

    def wait_for_error(self, lab: Lab) -> None:
        lab.until(lambda: self.repetition.failed[0].has_failed, waits.GIVE_UP_S)


class EarlyDelivery(SenderExperiment):
    """Hold a send. If the sender's data is not committed yet, deliver the message at once."""

    name = "slow-ack"
    column = "commit"

    def fits(self) -> bool:
        message = self.target.message
        return bool(self.sender.own.work) and not message.is_transactional and not message.is_delayed

    def run(self, lab: Lab) -> Observation:
        usual = self.sender.last_run
        if self.outcome(usual).early_ruling() is None:
            return SendObservation(effect=usual.whole, run=usual)
        repetition = self.repetition
        with self.target.meeting(lab, Fate.STORE_AND_HOLD, limit=1) as held:
            repetition.begin()
            handlers = repetition.new_readers(held[0].message) if repetition.reaches(lambda: held) else []
            copies = [lab.gate.deliver(handler.group, held[0].message) for handler in handlers]
            lab.until(lambda: all(copy.has_ended for copy in copies), waits.MIN_WAIT_S)
        answer = repetition.finish()
        lab.finish(*copies)
        for handler in handlers:
            repetition.wait_for(handler)
        state = lab.settle(self.step, lambda _: len(repetition.sent()) >= len(usual.sent))
        run = repetition.with_handlers(repetition.before_handlers(answer, state), state)
        missed = "" if self.sender.is_success(answer) else "it failed while its send was held"
        return SendObservation(effect=run.whole, missed=missed if held else NO_SEND, run=run)

    def rule(self, outcome: SenderOutcome) -> Ruling | None:
        """A handler may send first, because a retry makes up for its commit. But the next one must not miss work."""
        if isinstance(self.step, DeliveryStep) and not outcome.whole.differences:
            return None
        return outcome.early_ruling()


class FailedWrite(SenderExperiment):
    """Fail one write. No message may get out without its data."""

    name = "failed-write"
    column = "commit"
    condition = "if {write} fails"

    def fits(self) -> bool:
        """The writes are the same for all sends of a party, so only its first send gets this experiment."""
        own = [message for message in self.sender.last_run.sent if _party(self.step, message) == self.party]
        return self.target.message is own[0]

    def variants(self, lab: Lab) -> list[Self]:  # noqa: ARG002
        writes = self.writes
        if isinstance(self.step, DeliveryStep) and not self.target.message.is_transactional:
            writes = [each for each in writes if each.table not in self.sender.own.tables]  # the rest is tested already
        return [replace(self, write=write) for write in writes if self.fits()]

    def run(self, lab: Lab) -> Observation:
        missed = self.fail_writes(lab)
        return self.observe(lab, self.repetition.finish(), missed=missed)

    def rule(self, outcome: SenderOutcome) -> Ruling | None:
        """A missing message is a finding of its own party, which gets the same experiment."""
        blamed = {_party(self.step, each) for each in self.sender.last_run.sent if Route.of(each) in outcome.unsent}
        return None if blamed and self.party not in blamed else outcome.ruling()

    def fix(self, flaw: Flaw, outcome: SenderOutcome) -> str:
        sends_anyway = flaw is Flaw.ORPHAN and not self.target.message.is_transactional and not self.sends_early()
        if flaw is not Flaw.UNSENT and not sends_anyway:
            return super().fix(flaw, outcome)
        if any(edit.is_redis and edit.table == self.write.table for edit in self.sender.own.edits):
            return "Check the result of each Redis command. If one fails, undo the rest, send nothing, and fail."
        return "Make all writes, also to an outbox, in one transaction on one connection. If it fails, send nothing."

    def fail_writes(self, lab: Lab) -> str:
        # A client may repeat its first write. After a later one, the next may undo the work, and must get through.
        repeat_s = 0 if self.write.number else waits.CLIENT_TIMEOUT_S
        with lab.databases.block(self.write.table) as block:
            return self.write.fail(lab, self.step, block, self.repetition.begin(), repeat_s=repeat_s)


class Crash(SenderExperiment):
    """Go on from the data at the moment of the send, without the message. A real restart confirms a finding."""

    name = "crash"
    column = "crash"
    follows = RefusedSend.name
    condition = "if it crashes before its send"

    def fits(self) -> bool:
        return not self.target.message.is_transactional

    def reset(self, lab: Lab) -> None:
        if self.suspicion and isinstance(self.step, RequestStep) and not self.target.if_refused:
            refusal = RefusedSend(self.step, self.sender.own, self.sender, self.target)
            refusal.reset(lab)
            refusal.run(lab)
        super().reset(lab)

    def run(self, lab: Lab) -> Observation:
        cut = self.target.cut(lab, self.repetition)
        if cut is None or not cut.is_steady:
            return Observation(effect=self.step.effect, missed="its work went on during its send" if cut else NO_SEND)
        is_redelivered = isinstance(self.step, DeliveryStep) and not cut.run.answer.status
        # A broker retries for hours, so the handler's leases expire.
        crashed = cut.state.without(short_lived(cut.run.own)) if is_redelivered else cut.state
        was_restarted = self.resume_from(lab, crashed)
        self.repetition.sent_before_crash = cut.run.sent
        answer = cut.run.answer
        if is_redelivered:
            self.repetition.begin()
            answer = self.repetition.finish()
        return replace(self.observe(lab, answer), was_restarted=was_restarted)

    def rule(self, outcome: SenderOutcome) -> Ruling | None:
        ruling = outcome.ruling()
        refused = self.target.if_refused
        if ruling and isinstance(self.step, RequestStep) and refused and refused.compensates:
            return Ruling(Flaw.UNSENT, "you can tolerate that a crash prevents its compensation")
        return ruling


class LostRollback(FailedWrite):
    """Fail the local transaction, and lose the producer's decision."""

    name = "lost-rollback"
    column = "check-back"
    condition = "if {write} fails, and the rollback is lost"

    def fits(self) -> bool:
        return self.target.message.is_transactional and super().fits()

    def run(self, lab: Lab) -> Observation:
        """If a write fails before the send, there is no rollback to lose."""
        with lab.gate.losing_decisions():
            missed = self.fail_writes(lab)
            lab.until(self.repetition.has_returned, lab.limit_s)
            for transaction in lab.gate.transactions():
                missed = _check_back(lab, transaction) or missed
                is_saved = TransactionEnd.COMMIT in transaction.answers
                if not missed and not transaction.answers:
                    missed = "no check-back was answered after the failed write"
                elif transaction.decision is TransactionEnd.ROLLBACK and not is_saved:
                    reason = "it rolls its message back after a database error, but a commit can succeed despite one"
                    raise UntestableError(reason, hint=_UNKNOWN_COMMIT)
        return self.observe(lab, self.repetition.finish(), missed=missed)

    def rule(self, outcome: SenderOutcome) -> Ruling | None:
        """Judge only the check-back. Any other mistake also shows without the loss."""
        return None if outcome.unsent else outcome.ruling()


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckObservation(Observation):
    answers: Sequence[TransactionEnd]


class LostCommit(SenderExperiment):
    """Lose the commit of a transactional message, so that the check-back decides."""

    name = "lost-commit"
    column = "check-back"
    condition = "if its commit is lost"

    def fits(self) -> bool:
        return self.target.message.is_transactional

    def run(self, lab: Lab) -> Observation:
        def halves() -> list[Transaction]:
            own = [each for each in lab.gate.transactions() if self.target.shares_route(each.message)]
            return own[self.target.number :]

        def is_stored() -> bool:
            return self.sender.own.is_complete(self.repetition.before_handlers(Answer(), lab.state()).own)

        with lab.gate.losing_decisions():
            self.repetition.begin()
            if not self.sender.is_success(self.repetition.finish()) or not self.repetition.reaches(halves):
                return Observation(effect=self.step.effect, missed=NO_SEND)
            transaction = halves()[0]
            lab.until(lambda: transaction.decision is not TransactionEnd.NONE and is_stored(), waits.JOB_S)
            missed = NO_SEND if transaction.decision is TransactionEnd.ROLLBACK else _check_back(lab, transaction)
        return CheckObservation(effect=self.step.effect, answers=transaction.answers, missed=missed)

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
        text = f"drops the message of a committed transaction to {self.target.message.topic} {self.condition}"
        return self.result(outcome, text, evidence=[reply], advice=_CHECKER)


class CheckAfterRestart(LostCommit):
    """Kill the service, start it again, and ask about the transaction that it committed in the recording."""

    name = "restart"
    column = RESTART
    condition = "if the check-back comes after a restart"

    def run(self, lab: Lab) -> Observation:
        # A producer connects only when it sends. The send is refused, so that no new transaction begins.
        with lab.gate.deciding(lambda send: Fate.REFUSE if send.message.is_transactional else Fate.STORE) as sends:
            self.repetition.begin()
            self.repetition.reaches(lambda: sends)
            lab.until(self.repetition.has_returned, waits.CLIENT_TIMEOUT_S)
        lab.restore(self.step.after)
        recorded = list(filter(self.target.shares_route, self.step.sent))
        transaction = Transaction(recorded[self.target.number])
        _check_back(lab, transaction)
        missed = "" if transaction.answers else "no producer answered a check-back after the restart"
        return CheckObservation(effect=self.step.effect, answers=transaction.answers, missed=missed)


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


def plan_sender(lab: Lab, step: AnyStep) -> list[Experiment]:
    """Return the experiments for the sends of a step. Raises UntestableError."""
    kinds = [kind for kind in SENDER_EXPERIMENTS if lab.plan.includes(kind.name)]
    if not kinds or not _tested(lab, step.sent):
        return []
    if isinstance(step, RequestStep) and step.request and not step.request.is_repeatable:
        raise UntestableError(
            "its request goes to another machine, and is never repeated", hint="Send it to a loopback address."
        )
    baseline = _baseline_of(lab, step)
    lab.unsteady |= baseline.own.unsteady
    targets = _choose_targets(lab, step, baseline)
    unrelayed = {edit.name for edit in possible_messages(baseline.own)} - _revised(baseline.last_run.handled)
    for target in targets:
        cut = target.cut(lab, Repetition(lab, step))
        if cut is None:
            raise UntestableError(_NOT_REPEATABLE, hint=_IF_NOT_REPEATABLE)
        target.at_send = cut.run.own
        unrelayed = _unrevised_since(lab, cut.state, unrelayed)
    if all(map(lab.plan.selects, step.parties)):
        step.results += unsent_rows(step, unrelayed)
    writes = []
    if targets and any(issubclass(kind, FailedWrite) for kind in kinds):
        at_send = {change.table for each in targets for change in each.at_send.changes}  # a relay may delete its rows
        writes = find_writes(lab, step, baseline.own, [*baseline.own.tables, *sorted(at_send)])
    experiments = [kind(step, baseline.own, baseline, target, writes=writes) for kind in kinds for target in targets]
    return [variant for experiment in experiments for variant in experiment.variants(lab)]


def _choose_targets(lab: Lab, step: AnyStep, baseline: SenderBaseline) -> list[Target]:
    """Return the sends to disturb, and add a gap for the others to the step's results."""
    targets = []
    for route in baseline.routes:
        messages = [message for message in baseline.last_run.sent if Route.of(message) == route]
        party = _party(step, messages[0])
        if lab.plan.selects(party):
            *first, last = (Target(message, number) for number, message in enumerate(messages))
            targets += [*first[: _MAX_SENDS - 1], last]
            if len(messages) > _MAX_SENDS:
                reason = f"only {_MAX_SENDS} of its {len(messages)} messages to {route.topic} were tested one by one"
                step.results.append(gap("many-sends", reason, "Let it send fewer.", party=party, subject=step.subject))
    return targets


def _revised(effect: Effect) -> set[str]:
    return {edit.name for edit in edits_of(effect) if edit.action is not Action.INSERT}


def _unrevised_since(lab: Lab, at_send: State, tables: set[str]) -> set[str]:
    """Return the tables in which no row is marked or removed after a send, as its relay would do."""
    lab.until(lambda: tables <= _revised(lab.effect(at_send)), waits.MIN_WAIT_S)
    return tables - _revised(lab.effect(at_send))


def _party(step: AnyStep, message: Message) -> Party:
    return step.party if isinstance(step, DeliveryStep) else sender_of(message)


def _baseline_of(lab: Lab, step: AnyStep) -> SenderBaseline:
    """Repeat a step until two runs in a row agree with each other and with the recording."""
    sent = _tested(lab, step.sent)
    unread = {Route.of(message) for message in sent if not _readers(lab, message)}
    recorded = step.answer if isinstance(step, RequestStep) else _ACKED
    runs: list[Run] = []
    for _ in range(_MAX_BASELINE_RUNS):
        run = _undisturbed(lab, step)
        if count_routes(run.sent) == count_routes(sent) and run.answer.status == recorded.status:
            runs.append(run)
        elif step.is_remembered:
            break
        else:
            step.is_remembered = True
        if len(runs) > 1:
            baseline = SenderBaseline(runs[-2:], lab.roles, recorded=recorded, unread=unread)
            if baseline.own.is_repeatable:
                return baseline
    raise UntestableError(_NOT_REPEATABLE, hint=_IF_NOT_REPEATABLE)


def _undisturbed(lab: Lab, step: AnyStep) -> Run:
    """Repeat a step, and update its times: the service was cold at first."""
    repetition = Repetition(lab, step)
    began = time.monotonic()
    repetition.begin()
    answer = repetition.finish()
    step.took_s = time.monotonic() - began
    lab.settle_undisturbed(step)
    state = lab.wait_quiet(waits.REACTION_S)
    return repetition.with_handlers(repetition.before_handlers(answer, state), state)

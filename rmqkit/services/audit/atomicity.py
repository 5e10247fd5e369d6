"""Decide whether a disturbed sender has done all or nothing. No I/O; see docs/audit-method.md.

The sender's data is compared with two moments of an undisturbed run: its send, and its end.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final, NamedTuple

from rmqkit.errors import plural
from rmqkit.services.assessment import DataRow
from rmqkit.services.audit.edits import SENDS, Effect, without_ids, without_times
from rmqkit.services.audit.effects import BaselineEffect, Difference, IgnoreReason, Kind, rows_of
from rmqkit.services.audit.requests import Answer
from rmqkit.services.audit.roles import DataRole, Declaration, Roles
from rmqkit.services.findings import listed
from rmqkit.services.interceptor.gate import Message

_NEAR_S: Final = 40 * 86_400
"""A number this close to the time of its message is a time or a deadline. Snowflake ids have the same form."""


class Route(NamedTuple):
    """What a message has in common with that of another run."""

    group: str
    topic: str
    tag: str
    is_delayed: bool

    @classmethod
    def of(cls, message: Message) -> Route:
        return cls(message.producer_group, message.topic, without_ids(message.tag), message.is_delayed)


def count_routes(messages: Iterable[Message]) -> Counter[Route]:
    return Counter(map(Route.of, messages))


def content_of(message: Message) -> str:
    """Return what a message has in common with a resend. Some clients put the message id into the keys."""
    keys = [key for key in message.keys.split() if key != message.id]
    return " ".join([str(Route.of(message)), message.tag, *keys, message.body.decode(errors="backslashreplace")])


def _timeless_content(message: Message) -> tuple[str, ...]:
    """Return the content of a message without its times."""
    content = content_of(message)
    numbers = re.findall(r"(?<![.\d])\d{10,}", content)
    return without_times(content), *(each for each in numbers if abs(int(each[:10]) - message.born_ms / 1000) > _NEAR_S)


def without_resends(messages: Iterable[Message]) -> list[Message]:
    """Return the last of each set of equal messages. A duplicate is the handler's problem."""
    return list({content_of(message): message for message in messages}.values())


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """One repetition of a step. Handlers got each of the ``sent`` messages once, except the delayed ones."""

    answer: Answer
    sent: Sequence[Message]
    own: Effect
    """What the sender changed in the databases."""
    handled: Effect
    """What the handlers of its messages changed there."""
    whole: Effect
    """What both changed."""
    lacks_ack: bool = False
    """Whether a stored message never got SEND_OK."""
    handler_fails: bool = False


class Flaw(Enum):
    """How a sender falls short of all or nothing. The value begins the title of a finding."""

    UNSENT = "commits to the database but never publishes to {topic}"
    PENDING = "leaves its message to {topic} pending"
    STUCK = "fails on each retry of its work for {topic}"
    PARTIAL = "keeps only a part of its work for {topic}"
    FALSE_SUCCESS = "reports success but drops its work for {topic}"
    ORPHAN = "publishes to {topic} for changes that it does not keep"
    EARLY = "publishes to {topic} before its data is committed"
    DOUBLED = "starts its work for {topic} twice"
    DIFFERENT = "ends its work for {topic} with another result"


@dataclass(frozen=True, slots=True)
class Ruling:
    """A flaw. ``places`` and ``declarations`` are those of a Result."""

    flaw: Flaw
    doubt: str = ""
    """When the flaw is harmless, as in "a later retry finishes the work"."""
    places: Sequence[str] = ()
    declarations: Sequence[Declaration] = ()

    @property
    def is_certain(self) -> bool:
        return not self.doubt and bool(self.places or not self.declarations)


class SenderBaseline:
    """The undisturbed runs of a step. No handler reads the ``unread`` routes; ``recorded`` is the first answer."""

    def __init__(self, runs: Sequence[Run], roles: Roles, *, recorded: Answer, unread: Collection[Route] = ()) -> None:
        self._answers = [recorded, *(run.answer for run in runs)]
        self.last_run = runs[-1]
        self.routes = count_routes(self.last_run.sent)
        self.own = BaselineEffect([run.own for run in runs], roles)
        self.handled = BaselineEffect([run.handled for run in runs], roles)
        self.whole = BaselineEffect([run.whole for run in runs], roles)
        self.unread = set(unread if self.handled.work else self.routes)
        """The routes whose messages have no handler with visible work."""

    def predict(self, run: Run) -> Run | None:
        """Add the handlers' usual work to a run, if the sender left the usual data and messages. Else None."""
        if count_routes(run.sent) != self.routes or self.own.compare(run.own).differences:
            return None
        return replace(run, handled=self.last_run.handled, whole=self.last_run.whole)

    def is_success(self, answer: Answer) -> bool:
        return answer.resembles(self._answers)


class SenderOutcome:
    """The data after all ``runs`` of an experiment. ``at_send`` has the changes up to the send in the baseline."""

    def __init__(self, baseline: SenderBaseline, at_send: Effect, runs: Sequence[Run]) -> None:
        self._baseline = baseline
        self._run = runs[-1]
        self._own = baseline.own.compare(*(run.own for run in runs))
        self._handled = baseline.handled.compare(*(run.handled for run in runs))
        self.whole = baseline.whole.compare(*(run.whole for run in runs))
        self._at_send = baseline.own.compare(at_send)
        self.is_success = baseline.is_success(self._run.answer)
        self._routes = count_routes(self._run.sent)
        self.unsent = baseline.routes - self._routes

        self._missing = self._own.of(Kind.MISSING)
        self._reverted = _names(self._missing) & _names(self._at_send.done)
        """The missing work that is usually there before the send."""
        tables = {edit.name for edit in baseline.own.work}
        interim = {_state(each): each.edit for each in self._at_send.differences if each.kind is not Kind.MISSING}
        self._outboxes = {edit.name for edit in interim.values() if edit.lifetime_s is None}
        """The tables that have a state during the send which a success clears."""
        self._altered = [d for d in self._own.differences if d.kind is not Kind.MISSING and d.edit.name in tables]
        self._reactions = [each for each in self._altered if _state(each) not in interim and each.step >= 0]
        """The states of its work that occur neither at the send nor at the end, such as that of a cancelled order."""
        if self.is_success:  # a row that a retry repeats is no compensation
            self._reactions = [each for each in self._reactions if each.column or each.kind is not Kind.DOUBLED]
        stale = [each for each in self._altered if _state(each) in interim]
        is_waiting = self._run.lacks_ack and not self._handled.of(Kind.MISSING)  # a relay may wait for its next try
        self._unfinished = self._missing if is_waiting else [*self._missing, *stale]

    @property
    def compensates(self) -> bool:
        """Whether the sender has compensated for committed work."""
        return bool(self._reverted or (self._reactions and not self.is_success))

    @property
    def is_silent_loss(self) -> bool:
        """Whether the answer and the sender's work are those of a success, although a message is missing."""
        return bool(self.unsent and self.is_success and self._own.done and not self._own.differences)

    def ruling(self) -> Ruling | None:
        """Return the flaw, if there is one. Whatever is neither all nor nothing is at least a question."""
        ruling = self._atomicity()
        other = self._blame(Flaw.DIFFERENT, self._leftovers(), may_be_logs=True)
        if ruling is None and other.places:
            return Ruling(Flaw.DIFFERENT, "this result is intended")
        if ruling is None:
            return other if other.declarations else None
        if ruling.doubt:
            return ruling
        return replace(ruling, declarations=sorted({*ruling.declarations, *other.declarations}))

    def _atomicity(self) -> Ruling | None:
        if self.unsent:
            return None if self._is_done_directly() else self._without_message()
        if self._may_lack_only_mark() and not self._handled.differences:
            marks = {Declaration(DataRole.OUTBOX, each.name) for each in self._unfinished}
            return Ruling(Flaw.DIFFERENT, declarations=sorted(marks))
        if self._unfinished or (self._reactions and (self._run.lacks_ack or not self.is_success)):
            return self._without_work()
        return self._with_surplus()

    def is_final(self) -> bool:
        """Return whether a job has nothing left to finish or undo. The handlers need not have run yet."""
        if self.unsent:
            return not self._run.sent and self._atomicity() is None
        if self._run.lacks_ack and self._pending():
            return False
        return not self._unfinished or bool(self._missing and not self.is_success)

    def early_ruling(self) -> Ruling | None:
        """Judge the order of writes and send. The handlers got the message while the sender waited for its answer."""
        late = self._at_send.of(Kind.MISSING)
        if not late:
            return None
        if self.whole.differences and not self._run.handler_fails:
            late += self.whole.differences
            return self._blame(Flaw.EARLY, late, may_be_logs=False)
        stored = [each for each in (*self._at_send.done, *self._at_send.traces) if each.edit.lifetime_s is None]
        return self._blame(Flaw.EARLY, late, may_be_logs=bool(stored))

    def _without_message(self) -> Ruling | None:
        """Judge a run whose message is missing, or has no effect. Nothing may stay, and the caller must know."""
        if self.unsent and self._pending():
            return Ruling(Flaw.PENDING)
        remains = self._remains()
        if not remains and not self.is_success:
            return None
        is_only_in_redis = self._missing and all(each.edit.is_redis for each in remains)
        flaw = Flaw.UNSENT if self.unsent and not is_only_in_redis else Flaw.PARTIAL
        if not remains:
            flaw = Flaw.FALSE_SUCCESS
        if doubt := self._other_way():
            return Ruling(flaw, doubt)
        if self.is_success and self.unsent:
            return Ruling(flaw, places=sorted({SENDS + route.topic for route in self.unsent}))
        if self.is_success:
            return self._blame(flaw, self._unfinished, may_be_logs=bool(remains))
        undone = [each for each in self._missing if self._baseline.own.likely_role(each.edit) is not DataRole.CACHE]
        has_rolled_back = undone and any(each.is_transactional for each in self._baseline.last_run.sent)
        return self._blame(flaw, remains, may_be_logs=self.compensates or bool(has_rolled_back))

    def _other_way(self) -> str:
        """Return how the work may still be finished or undone, although the audit cannot see that."""
        if self._routes.keys() - self._baseline.routes.keys():
            return "the other message that it sent makes up for this"
        if self.is_success and self._reactions:
            return "the unusual state is a compensation, or a job acts on it"
        if not self.is_success and not self._run.lacks_ack and any(route.is_delayed for route in self._routes):
            return "its delayed message undoes the work"
        if self.unsent and all(route.is_delayed for route in self.unsent) and self._own.done and not self._missing:
            return "a job does the work of the missing delayed message when it is due"
        return ""

    def _without_work(self) -> Ruling | None:
        """Judge a message whose data is missing or cancelled. That is harmless if its handlers check the data."""
        handled = self._handled.done
        if handled and not self.whole.differences:  # the handlers have made up for it
            return None
        if self._run.lacks_ack and not self._missing and self._pending():
            return Ruling(Flaw.PENDING)
        undone = [*self._unfinished, *self._reactions]
        is_kept = bool(self._own.done or self._altered) and not (self.compensates and self._run.lacks_ack)
        if handled and not is_kept and self._handled.of(Kind.MISSING):  # they may only have noted the message
            return self._blame(Flaw.ORPHAN, handled, may_be_logs=True)
        is_transactional = any(message.is_transactional for message in self._run.sent)
        is_unseen = self._run.handler_fails or any(not route.is_delayed for route in self._baseline.unread)
        # Only a failed send or a compensation can justify leaving it to the consumers.
        has_excuse = self._run.lacks_ack or self._reactions or self._routes != self._baseline.routes
        if handled or is_transactional or (is_unseen and (is_kept or self.is_success or not has_excuse)):
            return self._blame(Flaw.ORPHAN, undone, may_be_logs=is_kept)
        if is_unseen:
            return Ruling(Flaw.ORPHAN, "its consumers drop a message whose data is missing or cancelled")
        return self._without_message()

    def _with_surplus(self) -> Ruling | None:
        """Judge a run that lacks nothing. A number in a new row may count the attempts to send."""
        doubled = [each for each in self._own.of(Kind.DOUBLED) if not each.column or each.edit.amounts()]
        if doubled:
            has_other_work = bool(_names(self._own.done) - _names(doubled))
            return self._blame(Flaw.DOUBLED, doubled, may_be_logs=has_other_work)
        timeless = {_timeless_content(message): message for message in self._run.sent}
        with_new_ids = count_routes(timeless.values()) - self._baseline.routes
        doubled = self._handled.of(Kind.DOUBLED)
        if doubled:
            has_other_work = bool(_names(self._handled.done) - _names(doubled))
            ruling = self._blame(Flaw.DOUBLED, doubled, may_be_logs=has_other_work)
            if ruling.is_certain and not with_new_ids:
                return Ruling(Flaw.DOUBLED, "the resend has only a new time, so that the handler is at fault")
            return ruling
        if self._baseline.unread & with_new_ids.keys():
            return Ruling(Flaw.DOUBLED, "its consumers recognize the resend, although its body or keys differ")
        return None

    def _may_lack_only_mark(self) -> bool:
        """Return whether all went well, except that a row has kept the state that it had during the send."""
        if self._run.lacks_ack or self._missing or self.compensates or not self.whole.differences:
            return False
        return bool(self._unfinished) and all(each.step >= 0 for each in self._unfinished)

    def _is_done_directly(self) -> bool:
        """Return whether the sender has done the work of the handlers itself."""
        if self.whole.differences or self._baseline.unread & self.unsent.keys():
            return False
        return bool(self._handled.of(Kind.MISSING))

    def _pending(self) -> list[Difference]:
        """Return the rows by which a job could tell that the message is still to be sent."""
        outbox = [each for each in self._own.tolerated if each.reason is IgnoreReason.OUTBOX]
        declared = [each for each in outbox if each.kind is not Kind.MISSING or each.column]
        if self.compensates:
            return [each for each in declared if each.kind is not Kind.MISSING and not self._reactions]
        rows = [d for d in self._own.differences if d.kind is not Kind.MISSING and d.edit.name in self._outboxes]
        if self._run.answer.status and not self.is_success:  # after an error, unfinished work is no promise to send
            rows = [each for each in rows if each not in self._altered or each.edit.has_document]
        return [*declared, *rows]

    def _remains(self) -> list[Difference]:
        """Return the work that stays. Of a cancelled row, only the amounts count."""
        cancelled = {each.edit for each in self._reactions}
        kept = [each for each in (*self._own.done, *self._altered) if each not in self._reactions]
        kept = [each for each in kept if each.edit not in cancelled or each.moves_amount]
        return [*kept, *self._handled.done]

    def _leftovers(self) -> list[Difference]:
        """Return the differences that are neither undone work, a cancellation, nor a relay's notes in its outbox."""
        differences = self.whole.differences
        if self.unsent or self._unfinished or self.compensates:
            work = {edit.name for edit in self._baseline.whole.work}
            stored = [each for each in differences if each.kind is not Kind.MISSING]
            differences = [each for each in stored if each.edit.name not in work or each.moves_amount]
        return [each for each in differences if each.edit.name not in self._outboxes or each.moves_amount]

    def _blame(self, flaw: Flaw, causes: Sequence[Difference], *, may_be_logs: bool) -> Ruling:
        """Return a ruling that is certain, unless each of its causes behaves like data that is not work.

        They ``may_be_logs`` if the sender has treated other work correctly.
        """
        places, declarations = set(), set()
        for each in causes:
            if each.moves_amount:
                places.add(each.name)
            elif self._baseline.whole.likely_role(each.edit) is DataRole.CACHE:
                declarations.add(Declaration(DataRole.CACHE, each.edit.container))
            elif may_be_logs or (each.edit.is_redis and each.edit.increase(each.column) == 1):
                declarations.add(Declaration(DataRole.IGNORE, each.name))
            else:
                places.add(each.name)
        return Ruling(flaw, places=sorted(places), declarations=sorted(declarations))

    def evidence(self, flaw: Flaw) -> list[str]:
        """Name the data that stays."""
        if flaw in (Flaw.EARLY, Flaw.DOUBLED):
            return []
        pending = self._pending() if flaw is Flaw.PENDING else []
        parts = {"not retried": pending, "left behind": self._own.done, "written by a handler": self._handled.done}
        return [f"{label}: {listed([row.place for row in rows_of(part)])}" for label, part in parts.items() if part]

    def rows(self, flaw: Flaw) -> list[DataRow]:
        """Return the numbers of messages, what stays, and what differs."""
        if flaw is Flaw.EARLY:
            late = rows_of(self._at_send.of(Kind.MISSING))
            return [*(replace(row, place=f"{row.place} at the send") for row in late), *self.whole.rows()]
        rows = []
        for route, count in self._baseline.routes.items():
            noun = "delayed message" if route.is_delayed else "message"
            seen = plural(self._routes[route], noun) if self._routes[route] else "nothing"
            rows.append(DataRow(f"{SENDS}{route.topic} {route.tag}".strip(), "", plural(count, noun), seen))
        rows += rows_of(self._pending() if flaw is Flaw.PENDING else [])
        return list(dict.fromkeys([*rows, *self.whole.rows(), *rows_of([*self._own.done, *self._handled.done])]))


def _names(differences: Iterable[Difference]) -> set[str]:
    return {each.name for each in differences}


def _state(difference: Difference) -> tuple[Kind, str, str]:
    return difference.kind, difference.name, without_times(difference.edit.new.get(difference.column, ""))

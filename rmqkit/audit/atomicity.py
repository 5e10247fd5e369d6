"""Decide whether a disturbed request has done all or nothing. No I/O; see docs/audit-method.md."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final, NamedTuple

from rmqkit.audit import vocabulary
from rmqkit.audit.edits import SENDS, Action, Edit, Effect, edits_of, time_of, without_ids, without_times
from rmqkit.audit.effects import BaselineEffect, Difference, IgnoreReason, Kind, has_amount, is_valuable
from rmqkit.audit.requests import Answer
from rmqkit.audit.roles import Roles
from rmqkit.errors import plural
from rmqkit.interceptor.gate import Message

_NUMBER_FIELD: Final = re.compile(r'(?:\b(\w+)"?[:=] ?"?[A-Za-z-]*)?(\d+)(?:\.\d+)?')
_EPOCH_DIGITS: Final = 10
_NEAR_S: Final = 40 * 86_400
"""A number this close to the time of its message is taken for a time or a deadline."""
_MAX_LINES: Final = 4


class Route(NamedTuple):
    """What a message has in common with that of a repeated request."""

    group: str
    topic: str
    tag: str
    is_delayed: bool

    @classmethod
    def of(cls, message: Message) -> Route:
        return cls(message.producer_group, message.topic, without_ids(message.tag), message.is_delayed)


def count_routes(messages: Sequence[Message]) -> Counter[Route]:
    return Counter(map(Route.of, messages))


def content_of(message: Message) -> tuple[Route, str, str, str]:
    """Return what a message has in common with a proper resend, which may have a new message id and time."""
    body = message.body.decode("latin-1")
    ids = [digits for name, digits in _NUMBER_FIELD.findall(body) if _is_id(name, digits, message)]
    return Route.of(message), message.tag, " ".join([message.keys, *ids]), without_times(body)


def _is_id(name: str, digits: str, message: Message) -> bool:
    """Return whether a number in a body identifies something, even if it looks like a time. ``name`` may be empty."""
    if name in vocabulary.IDENTIFIER or name in vocabulary.BUSINESS or message.body.isdigit():
        return True
    if len(digits) < _EPOCH_DIGITS or name in vocabulary.TIME or name in vocabulary.DEADLINE:
        return False
    return abs(int(digits[:_EPOCH_DIGITS]) - message.born_ms / 1000) > _NEAR_S


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """One repetition of a request. Handlers got each of the ``sent`` messages once, except the delayed ones."""

    answer: Answer
    sent: Sequence[Message]
    """The stored messages, without proper resends."""
    own: Effect
    """What the sender changed in the databases."""
    handled: Effect
    """What the handlers changed there."""
    whole: Effect
    """What both changed."""
    handler_fails: bool = False
    handler_doubles: bool = False
    """Whether the handlers work again for a mere copy. It is only tried if there were more messages than usual."""


class Ending(Enum):
    """What became of a request."""

    COMPLETE = auto()
    UNTOUCHED = auto()
    """Nothing was done, or a compensation has undone it."""
    PENDING = auto()
    """The data says that the message is still to be sent."""
    HALF_DONE = auto()
    """Work stays, but a message is missing."""
    FALSE_SUCCESS = auto()
    """The caller got a success, but nothing was done."""
    ORPHAN = auto()
    """A message is out, but the sender's own work is not there."""
    DOUBLED = auto()


class Ruling(NamedTuple):
    """A bad ``ending`` that is not certain is only shown for review."""

    ending: Ending
    is_certain: bool = True


class Baseline:
    """The usual result of a request. No handler reads the ``unread`` routes; ``recorded`` is the first answer."""

    def __init__(self, runs: Sequence[Run], roles: Roles, *, recorded: Answer, unread: Collection[Route] = ()) -> None:
        self.roles = roles
        self.answers = [recorded, *(run.answer for run in runs)]
        self._last_run = runs[-1]
        self.sent = runs[0].sent
        self.routes = count_routes(self.sent)
        self.own = BaselineEffect([run.own for run in runs], roles)
        self.handled = BaselineEffect([run.handled for run in runs], roles)
        self.whole = BaselineEffect([run.whole for run in runs], roles)
        self.unread = unread if self.handled.edits else self.routes
        """The routes whose messages have no handler with a visible effect."""

    def predict(self, run: Run) -> Run | None:
        """Add the handlers' usual work to a run, if the sender left the usual data and messages. Else None."""
        if count_routes(run.sent) != self.routes or self.own.compare(run.own).differences:
            return None
        return replace(run, handled=self._last_run.handled, whole=self._last_run.whole)

    def is_outbox(self, table: str) -> bool:
        return any(edit.name == table and _is_outbox(edit) for edit in self.own.edits)

    def emptied_outboxes(self, at_send: Effect) -> list[str]:
        """Return the outboxes that have a new row during the send, but none in the end."""
        tables = {edit.table for edit in edits_of(at_send) if _is_outbox(edit) and not self.roles.of(edit)}
        return sorted(tables.difference(self.own.tables))

    def is_success(self, answer: Answer) -> bool:
        """Return whether an answer has all that the usual ones share. Many services report errors with HTTP 200."""
        if answer.status != self.answers[-1].status:
            return False
        seen = answer.fields
        usual = [each.fields for each in self.answers]
        for path in set(usual[0]).intersection(*usual):
            for form in (without_times, without_ids):
                values = {form(str(fields[path])) for fields in usual}
                if len(values) == 1 and form(str(seen.get(path))) not in values:
                    return False
        return True

    def unsent(self, sent: Sequence[Message]) -> Counter[Route]:
        return self.routes - count_routes(sent)

    def surplus(self, sent: Sequence[Message]) -> list[Route]:
        """Return the usual routes that have more messages than usual."""
        return [route for route in count_routes(sent) - self.routes if route in self.routes]


class Aftermath:
    """What the runs of one experiment have left behind. Only the changes that all of them show count."""

    def __init__(self, baseline: Baseline, runs: Sequence[Run]) -> None:
        self._baseline = baseline
        self._run = runs[-1]
        self._own = baseline.own.compare(*(run.own for run in runs))
        self._handled = baseline.handled.compare(*(run.handled for run in runs))
        self.whole = baseline.whole.compare(*(run.whole for run in runs))
        self.was_told_success = baseline.is_success(self._run.answer)
        self._traces = [each for each in (*self._own.differences, *self._own.excused) if _is_trace(each)]
        """How the sender's data differs from that of a success."""
        altered = {each.edit for each in self._traces if each.edit.action is Action.INSERT}
        self._kept = [each for each in self._own.done if each.edit not in altered and not _is_about_send(each)]
        """The sender's work that is there, just as after a success."""
        self.undone = [each for each in self._traces if self._is_undone(each)]
        """The sender's work that is missing or cancelled."""

    def ruling(self) -> Ruling:
        sent = self._run.sent
        if self._baseline.surplus(sent):
            return self._with_surplus()
        is_out = any(not message.is_delayed and Route.of(message) in self._baseline.routes for message in sent)
        if is_out and self.undone:
            ruling = self._with_undone_work()
            if ruling.ending is Ending.ORPHAN or not self._baseline.unsent(sent):
                return ruling
        if self._baseline.unsent(sent):
            return self._with_missing_message()
        return Ruling(Ending.DOUBLED if self._own.of(Kind.DOUBLED) else Ending.COMPLETE)

    def crash_ruling(self) -> Ruling:
        """Judge a request that was cut off before a send. What it would have written after the send does not count."""
        if not self._baseline.unsent(self._run.sent):
            return Ruling(Ending.COMPLETE)
        ruling = self._with_missing_message()
        if ruling.ending is Ending.HALF_DONE and any(map(_is_endless_claim, self._traces)):
            return Ruling(Ending.HALF_DONE)
        if self.was_told_success or any(_is_reminder(each) or _is_cancellation(each) for each in self._traces):
            return ruling
        interim = [each for each in self._traces if each.is_new_state and not each.excuse]
        if all(map(self._is_incidental, [*self._kept, *self._handlers_work(), *interim])):
            return Ruling(Ending.UNTOUCHED)
        if ruling.ending is Ending.UNTOUCHED:  # an unusual state is no compensation here, but a job could find it
            return Ruling(Ending.HALF_DONE, is_certain=False)
        return ruling

    def is_final(self) -> bool:
        """Return whether nothing is left that a background job of the sender could finish or undo."""
        if any(map(_is_reminder, self._traces)):
            return False
        if self._baseline.unsent(self._run.sent):
            return self._with_missing_message().ending in (Ending.COMPLETE, Ending.UNTOUCHED)
        return not (self.undone and self.was_told_success)

    def lacks_work(self) -> bool:
        """Return whether work of the sender is missing that is more than a cache or a counter."""
        return not all(map(self._is_incidental, self.undone))

    def is_only_message(self) -> bool:
        """Return whether the sender has stored nothing, and no handler was seen to check for its data first."""
        is_unread = all(Route.of(message) in self._baseline.unread for message in self._run.sent)
        return not self._kept and (is_unread or bool(self._handlers_work()))

    def has_missed_handlers(self) -> bool:
        """Return whether work of the handlers is missing in the end, also on a row that the sender has inserted."""
        stored = {(edit.name, *item) for edit in self._baseline.own.work for item in edit.new.items()}
        is_as_stored = any((d.edit.name, d.column, _value_of(d)) in stored for d in self.whole.of(Kind.OTHER))
        return is_as_stored or bool(self.whole.of(Kind.MISSING))

    def _with_surplus(self) -> Ruling:
        route = self._baseline.surplus(self._run.sent)[0]
        keys = {message.keys for message in self._run.sent if Route.of(message) == route}
        has_new_key = len(keys) > self._baseline.routes[route]
        if self._own.of(Kind.DOUBLED):
            return Ruling(Ending.DOUBLED)
        if self._handled.of(Kind.DOUBLED):
            return Ruling(Ending.DOUBLED, is_certain=has_new_key or not self._run.handler_doubles)
        if route in self._baseline.unread and has_new_key:
            return Ruling(Ending.DOUBLED, is_certain=False)
        if self.undone:
            return self._with_undone_work()
        if any(each.kind is Kind.DOUBLED for each in self.whole.suspects):
            return Ruling(Ending.DOUBLED, is_certain=False)
        return Ruling(Ending.COMPLETE)

    def _with_undone_work(self) -> Ruling:
        """A message without its data does no harm if its handlers look for that data, or get a cancellation."""
        sent = [message for message in self._run.sent if not message.is_delayed]
        if any(message.is_transactional for message in sent) and not self._kept:
            return Ruling(Ending.ORPHAN)
        is_revoked = any(Route.of(message) not in self._baseline.routes for message in sent)
        if self._handlers_work():
            if not self.whole.differences:  # the handlers have made up for it
                return Ruling(Ending.COMPLETE)
            is_certain = self.lacks_work() and not is_revoked and not self._may_have_skipped()
            return Ruling(Ending.ORPHAN, is_certain)
        is_unread = any(Route.of(message) in self._baseline.unread for message in sent)
        if self._run.handler_fails or (is_unread and not is_revoked):
            return Ruling(Ending.ORPHAN, is_certain=False)
        return Ruling(Ending.UNTOUCHED)

    def _with_missing_message(self) -> Ruling:
        baseline = self._baseline
        unsent = baseline.unsent(self._run.sent)
        if self._is_done_directly(unsent):
            return Ruling(Ending.COMPLETE)
        remains = [*self._kept, *self._handlers_work()]
        is_reported = not self.was_told_success or any(map(_is_cancellation, self.undone))
        if is_reported and not remains:
            return Ruling(Ending.UNTOUCHED)
        bad_ending = Ending.HALF_DONE if remains else Ending.FALSE_SUCCESS
        reminders = [each for each in self._traces if _is_reminder(each)]
        may_be_stuck = any(
            _value_of(each) in vocabulary.GIVEN_UP or _value_of(each) in vocabulary.CLAIMED for each in reminders
        )
        if not may_be_stuck and (reminders or self._awaits_confirmation()):
            return Ruling(Ending.PENDING)

        has_other_way = any(Route.of(message) not in baseline.routes for message in self._run.sent)
        is_telemetry = all(route.topic in vocabulary.LOG or route.topic in vocabulary.METRIC for route in unsent)
        if may_be_stuck or has_other_way or is_telemetry:
            return Ruling(bad_ending, is_certain=False)
        if not is_reported:  # if the data differs at all, a repair job could find it
            is_findable = any(each.is_new_state or remains for each in self._traces)
            return Ruling(bad_ending, is_certain=not is_findable)
        return self._after_reported_failure(remains)

    def _after_reported_failure(self, remains: Sequence[Difference]) -> Ruling:
        has_timeout = any(message.is_delayed for message in self._run.sent)
        is_certain = not has_timeout and not all(map(self._is_incidental, remains))
        new_states = [each for each in self._traces if each.is_new_state and each.excuse is not IgnoreReason.LOG]
        if not new_states:
            return Ruling(Ending.HALF_DONE, is_certain)
        # A compensation may leave the rows of a cancelled order, but must give stock and money back.
        amounts = [each for each in remains if _is_count(each) and not self._is_incidental(each)]
        if not amounts:
            return Ruling(Ending.UNTOUCHED)
        return Ruling(Ending.HALF_DONE, is_certain and any(map(_is_cancellation, new_states)))

    def _is_done_directly(self, unsent: Collection[Route]) -> bool:
        """Return whether the sender has done the work of the handlers itself."""
        if self.whole.differences or any(route.is_delayed or route in self._baseline.unread for route in unsent):
            return False
        return bool(self._handled.of(Kind.MISSING))

    def _awaits_confirmation(self) -> bool:
        """Return whether a row of an outbox is open even after a success, until a handler or a job closes it."""
        closed_later = {edit.name for edit in self._baseline.handled.edits if edit.action is not Action.INSERT}
        written = {change.table for change in self._run.own.changes}
        for edit in self._baseline.own.edits:
            states = [value for column, value in edit.new.items() if column in vocabulary.STATUS and "." not in column]
            is_open = edit.name in closed_later or any(state in vocabulary.WAITING for state in states)
            if _is_outbox(edit) and edit.table in written and is_open:
                return True
        return False

    def _handlers_work(self) -> list[Difference]:
        altered = {each.edit for each in self._handled.of(Kind.OTHER) if each.edit.action is Action.INSERT}
        return [each for each in self._handled.done if each.edit not in altered and not _is_about_send(each)]

    def _may_have_skipped(self) -> bool:
        """Return whether the handlers may only have noted the message, under a name that does not say so."""
        if any(_is_count(each) or is_valuable(each.edit) for each in self._handlers_work()):
            return False
        return bool(self._handled.of(Kind.MISSING))

    def _is_undone(self, difference: Difference) -> bool:
        if difference.excuse or _is_about_send(difference):
            return False
        return difference.kind is Kind.MISSING or _is_cancellation(difference)

    def _is_incidental(self, difference: Difference) -> bool:
        """Return whether a change may be that of an admission counter, a cache or a generator of ids."""
        edit = difference.edit
        if edit.lifetime_s is not None and edit.action is not Action.UPDATE:
            return True
        if is_valuable(edit) or edit.name in vocabulary.BUYERS:
            return False
        if difference.name in vocabulary.ADMISSION and (edit.is_redis or _is_count(difference)):
            return True
        return edit.is_redis and (edit.increase(difference.column) or 0) >= 0

    def evidence(self) -> list[str]:
        """Return what the caller got, which messages were stored, and the rows."""
        baseline = self._baseline
        answer = self._run.answer
        if self.was_told_success:
            lines = [f"the caller got the same answer as in the baseline ({answer})"]
        else:
            lines = [f"the caller got a different answer than in the baseline ({answer})"]
        stored = count_routes(self._run.sent)
        for route, count in baseline.routes.items():
            name = f"{SENDS}{route.topic} {route.tag}".strip()
            lines.append(f"{name}   baseline: {plural(count, 'message')}   now: {stored[route] or 'nothing'}")
        if not baseline.surplus(self._run.sent):
            lines += [f"{each.place}   stays: {each.seen}" for each in self._kept[:_MAX_LINES]]
            lines += [f"{each.place}   by a handler: {each.seen}" for each in self._handlers_work()[:_MAX_LINES]]
        lines += [f"{d.place}   baseline: {d.usual}   now: {d.seen}" for d in self._traces if d.excuse][:_MAX_LINES]
        return [*lines, *self.whole.with_suspects().lines("now", usual_label="baseline")]


def _value_of(difference: Difference) -> str:
    return difference.edit.new.get(difference.column, "")


def _is_outbox(edit: Edit) -> bool:
    if edit.action is not Action.INSERT:
        return False
    if edit.local_name in vocabulary.MAILBOX:
        return True
    if has_amount(edit) or (edit.local_name in vocabulary.BUSINESS and not edit.is_redis):
        return False
    return edit.local_name in vocabulary.OUTBOX or "topic" in edit.new


def _is_about_send(difference: Difference) -> bool:
    return _is_outbox(difference.edit) or (difference.column or difference.edit.key) in vocabulary.SENT_FLAG


def _is_trace(difference: Difference) -> bool:
    """Return whether a job could tell by a difference that something has gone wrong."""
    if difference.excuse is IgnoreReason.GENERATED or difference.edit.local_name in vocabulary.METRIC:
        return False
    if difference.excuse is IgnoreReason.LOG and difference.kind is Kind.MISSING:
        return False
    # A column such as last_error is no trace.
    return difference.column not in vocabulary.GIVEN_UP or difference.column in vocabulary.SENT_FLAG


def _is_reminder(difference: Difference) -> bool:
    """Return whether a difference says that a message has not been sent yet."""
    if _is_outbox(difference.edit):
        return difference.is_new_state
    is_usually_sent = any(value in vocabulary.SENT_FLAG for value in difference.usual_values)
    return _is_about_send(difference) or (bool(difference.column) and is_usually_sent)


def _is_endless_claim(difference: Difference) -> bool:
    """Return whether a relay has claimed a row without noting when, so that the claim cannot expire."""
    if not _is_reminder(difference) or _value_of(difference) not in vocabulary.CLAIMED:
        return False
    edit = difference.edit
    if edit.action is not Action.INSERT or edit.lifetime_s is not None:
        return False
    times = {column: value for column, value in edit.new.items() if "." not in column and time_of(column, value)}
    if any(column in vocabulary.LEASE or column in vocabulary.LAST_CHANGE for column in times):
        return False
    created = {value for column, value in times.items() if column in vocabulary.CREATION}
    return created.issuperset(times.values())


def _is_cancellation(difference: Difference) -> bool:
    value = _value_of(difference)
    return difference.is_new_state and (value in vocabulary.CANCELLED or value.lower() == "failed")


def _is_count(difference: Difference) -> bool:
    return difference.edit.action is Action.UPDATE and difference.column in difference.edit.quantities()

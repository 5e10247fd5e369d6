"""Run the traffic once, undisturbed and one step at a time, with a checkpoint around each step."""

from __future__ import annotations

import logging
import time
from collections import Counter, deque
from collections.abc import Hashable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, replace
from functools import partial
from typing import Final
from urllib.parse import urlsplit

from rmqkit.audit.edits import SENDS, places_of
from rmqkit.audit.lab import JOB_S, QUIET_MARGIN, QUIET_S, Lab
from rmqkit.audit.programs import named_ports
from rmqkit.audit.requests import Answer, Call, Relay, open_relay
from rmqkit.audit.state import Change, Key, State, diff
from rmqkit.audit.steps import DeliveryStep, RequestStep, Step, may_be_queued_work, party_of, sender_of
from rmqkit.checks import Party
from rmqkit.errors import ServiceError, UsageError
from rmqkit.interceptor.gate import Handler, Message
from rmqkit.waiting import Deadline

logger = logging.getLogger(__name__)

_FIRST_QUIET_S: Final = 1.1
"""The silence that ends a new kind of step. Many background jobs run once a second."""
IDLE_S: Final = JOB_S
"""How long the idle service is watched. A slower scheduler cannot write during every wait for a job."""
_IDLE_ROUND_S: Final = 2.2
_STALLED_S: Final = 5.0
"""A request or command that still runs this long after its last send may be waiting for a handler."""
_MAX_STALLED_WAITS: Final = 5
_READ_ANSWER_S: Final = 0.3
"""The time that the command gets to read an answer before it is suspended."""
_MEASURED_STEPS: Final = 2
"""The first steps of each kind get a long wait, which shows how long the later ones need."""
_MAX_LATE_SENDS: Final = 3
_MAX_CYCLES: Final = 3
"""How often one kind of delivery may occur in a chain of handlers."""
_MAX_CHAIN: Final = 30
_MAX_DELIVERIES: Final = 100
"""The most deliveries of one kind."""


def _after_job(state: State, job: Sequence[Change]) -> State:
    """Return a checkpoint in which a job has processed the rows that were waiting for it."""
    for change in job:
        rows = dict(state.tables.get(change.table, {}))
        if change.before is not None and rows.get(change.key) == change.before:
            del rows[change.key]
            if change.after is not None:
                rows[change.key] = change.after
            state = state.with_tables({change.table: rows})
    return state


def _disown(step: Step, job: Sequence[Change]) -> None:
    """Take the changes and sends of a job out of a step."""
    rows = {(change.table, change.key) for change in job}
    changes = [change for change in step.effect.changes if (change.table, change.key) not in rows]
    step.effect = replace(step.effect, changes=changes)
    for change in job:
        oldest = next((message for message in step.sent if SENDS + message.topic == change.table), None)
        step.sent = [message for message in step.sent if message is not oldest]


@dataclass(frozen=True, slots=True)
class _Held:
    """A message that awaits its delivery. The handlers of the ``chain`` led to it."""

    message: Message
    sent_in: State
    chain: tuple[Hashable, ...] = ()


class Recorder:
    """Records the ``steps``. Raises ServiceError if a service exits."""

    def __init__(self, lab: Lab) -> None:
        self.steps: list[RequestStep | DeliveryStep] = []
        self.obstacles: dict[Party, str] = {}
        """Why a sender or handler has no step."""
        self.cut_short: set[Party] = set()
        """The handlers that did not get all messages, because there was no end to them."""
        self.failure: UsageError | None = None
        """What went wrong with the command."""
        self.requests_without_effect: set[str] = set()
        """The requests that should write, such as ``POST /orders``, but have changed and sent nothing."""
        self._lab = lab
        self._held: deque[_Held] = deque()
        self._delayed: deque[_Held] = deque()
        self._collected = 0
        """How many of the gate's messages have been queued or skipped."""
        self._has_remote_request = False
        self._counts: Counter[Hashable] = Counter()
        """The number of steps of each kind."""
        self._periodic: set[tuple[str, str]] = set()
        """The topics and tags that are sent without traffic. Only the first message of each is delivered."""
        self._late_s: dict[Hashable, float] = {}
        self._plain_tables: set[str] = set()
        """Tables that look like queues, but that no job has worked on."""
        self._ended_at: dict[Step, float] = {}
        self._without_effect: dict[Hashable, tuple[Handler, _Held]] = {}
        self._stuck: set[Handler] = set()
        self._delivered: list[_Held] = []

    def watch_idle(self) -> set[str]:
        """Let the work of the start end, and return the unwatched places that keep changing without traffic."""
        lab = self._lab
        changed: Counter[str] = Counter()
        watched: set[str] = set()
        inserted: set[tuple[str, Key]] = set()
        state = lab.state(thorough=True)
        first_watch = Deadline.after(IDLE_S)
        second_watch = Deadline.after(2 * IDLE_S)
        while not second_watch.passed:
            lab.until(lambda: False, _IDLE_ROUND_S)
            previous = state
            state = lab.state()
            changes = diff(previous, state)
            changed.update(places_of(changes))
            for change in changes:
                if change.before is None:
                    inserted.add((change.table, change.key))
                elif (change.table, change.key) in inserted:  # an upsert, whose first run made the row
                    changed.update(places_of([change]))
            awaits_repetition = 1 in changed.values()
            if first_watch.passed and not awaits_repetition:
                break
        places = {place for place, count in changed.items() if count > 1}
        lab.watched_background = places & watched
        return places - watched

    def record(self, messages: Sequence[Message]) -> None:
        """Run the command, then deliver ``messages``, and finally the delayed messages."""
        lab = self._lab
        self._collect(lab.state())
        self._deliver_held()
        if lab.traffic.exists:
            with open_relay() as relay:
                self._follow_command(relay)
        for message in messages:
            self._held.append(_Held(message, lab.state()))
            self._deliver_held()
        if not self.failure:
            self._wait_for_stragglers()
        self.record_late_handlers()
        self._deliver_delayed()

    # ---- requests ----------------------------------------------------------------------------------------------------

    def _follow_command(self, relay: Relay) -> None:
        lab = self._lab
        before = lab.state()
        began = time.monotonic()
        earlier_steps = len(self.steps)
        ended = lab.traffic.start(relay.environment())
        left_s = lab.plan.time_limit_s
        while left_s > 0:
            round_began = time.monotonic()
            lab.until(lambda: ended.done() or not relay.calls.empty() or self._has_new_sends(), left_s)
            if self._has_new_sends() and len(self.steps) == earlier_steps:
                self._record_command(ended, before, began)
            elif self._has_new_sends():
                self._add_late_work()
            elif call := relay.next_call():
                self._record_request(call)
            else:
                break
            left_s -= time.monotonic() - round_began
            if self._held:
                lab.until(lambda: ended.done() or not relay.calls.empty(), _READ_ANSWER_S)
                with lab.traffic.suspended():
                    self._deliver_held()
        self.failure = lab.traffic.failure()
        lab.traffic.stop()
        if len(self.steps) == earlier_steps and not self.failure:
            self._record_command(ended, before, began)
            self._deliver_held()

    def _record_command(self, ended: Future[Answer], before: State, began: float) -> None:
        """Record a command that does not use the relay as one request."""
        if not self._ends_alone(ended):
            self._give_up_senders("the command waits for a handler, and its requests do not use http_proxy")
            return
        if self._has_remote_request:
            self._give_up_senders("the command also calls another machine, so it is never repeated")
            return
        step = RequestStep(request=None, answer=ended.result(), before=before)
        self._wait_for_work(step, began, kind=None)
        self._add(step)

    def _record_request(self, call: Call) -> None:
        lab = self._lab
        request = call.request
        self._has_remote_request |= not request.is_repeatable
        if not self._counts[str(request)]:
            logger.info("recording %s", request)
        for port in named_ports([urlsplit(request.url).netloc]):
            lab.services.expect_port(port)
        before = lab.state()
        began = time.monotonic()
        answer = lab.start(request)
        if not self._ends_alone(answer):
            self._give_up_senders("its request waits for a handler, so it cannot be repeated alone")
            self._deliver_held()
            call.answer.set_result(lab.answer(answer))
            return
        step = RequestStep(request=request, answer=answer.result(), before=before)
        self._wait_for_work(step, began, kind=str(request))
        with lab.traffic.suspended():  # what it does next is no part of this step
            call.answer.set_result(step.answer)
            self._add(step)

    def _ends_alone(self, answer: Future[Answer]) -> bool:
        """Return whether an answer comes although no message is delivered."""
        lab = self._lab
        if not lab.until(lambda: answer.done() or self._has_new_sends(), lab.limit_s):
            raise ServiceError(f"a request got no answer within {lab.limit_s:.0f} s", hint="see --time-limit")
        for _ in range(_MAX_STALLED_WAITS):
            count = len(lab.gate.messages())
            if lab.until(answer.done, _STALLED_S) or count == len(lab.gate.messages()):
                break
        return answer.done()

    def _give_up_senders(self, reason: str) -> None:
        for message in self._collect(self._lab.state()):
            self.obstacles[sender_of(message)] = reason

    # ---- deliveries --------------------------------------------------------------------------------------------------

    def _deliver_held(self) -> None:
        """Deliver the queued messages. A handler that fails may need another's work, so it is retried at the end."""
        failed: deque[tuple[DeliveryStep, _Held]] = deque()
        while self._held or failed:
            if not self._held:
                first_try, held = failed.popleft()
                if first_try is not self.steps[-1]:
                    self._record_delivery(first_try.handler, held)
                continue
            held = self._held.popleft()
            self._delivered.append(held)
            for handler in self._lab.gate.handlers_of(held.message):
                step = self._record_delivery(handler, held)
                if step and step.failed:
                    failed.append((step, held))

    def _deliver_delayed(self) -> None:
        lab = self._lab
        while self._delayed:
            held = self._delayed.popleft()
            self._delivered.append(held)
            for handler in lab.gate.handlers_of(held.message):
                step = self._record_delivery(handler, held)
                if step and all(change.before is None for change in step.effect.changes):  # such as a dedup record
                    self._without_effect.setdefault((handler, held.message.tag), (handler, held))
            self._deliver_held()

    def record_late_handlers(self) -> list[RequestStep | DeliveryStep]:
        """Give the earlier messages to handlers that have subscribed since, and return the new steps.

        Each begins with the data as it was after its send.
        """
        lab = self._lab
        first = len(self.steps)
        reached = {party for step in self.steps for party in step.parties} | set(self.obstacles)
        for held in list(self._delivered):
            for handler in lab.gate.handlers_of(held.message):
                if party_of(handler) in reached:
                    continue
                lab.restore(held.sent_in)
                self._collected = len(lab.gate.messages())  # those of experiments are not followed
                self._record_delivery(handler, held)
                self._deliver_held()
        return self.steps[first:]

    def record_early_timeouts(self) -> None:
        """Deliver each delayed message that had no effect again, with the data as it was right after its send.

        For example, "cancel after 30 minutes" does nothing once the traffic has paid the order.
        """
        for handler, held in self._without_effect.values():
            self._lab.restore(held.sent_in)
            self._record_delivery(handler, held)
            self._deliver_held()

    def _record_delivery(self, handler: Handler, held: _Held) -> DeliveryStep | None:
        lab = self._lab
        kind = (handler, held.message.tag)
        if handler in self._stuck:
            return None
        is_endless = held.chain.count(kind) >= _MAX_CYCLES or len(held.chain) >= _MAX_CHAIN
        if is_endless or self._counts[kind] >= _MAX_DELIVERIES:
            self.cut_short.add(party_of(handler))
            return None
        if not self._counts[kind]:
            logger.info("recording %s", party_of(handler))
        before = lab.state()
        step = DeliveryStep(handler=handler, message=held.message, before=before)
        began = time.monotonic()
        try:
            step.failed = not lab.finish(lab.deliver(step, held.message.id))
        except ServiceError as error:
            lab.services.check()
            self._stuck.add(handler)
            self.obstacles[party_of(handler)] = error.what
            lab.restart()
            return None
        self._wait_for_work(step, began, kind=kind)
        if not step.effect.changes and self._counts[kind] == 1:
            self._wait_for_change(step, 2 * _FIRST_QUIET_S)
        self._add(step, (*held.chain, kind))
        return step

    # ---- the end of a step -------------------------------------------------------------------------------------------

    def _wait_for_work(self, step: Step, began: float, *, kind: Hashable) -> None:
        """Wait for the work that follows the answer or the commit."""
        self._ended_at[step] = time.monotonic()
        step.took_s = self._ended_at[step] - began
        self._counts[kind] += 1
        quiet_s = _FIRST_QUIET_S if self._counts[kind] <= _MEASURED_STEPS else QUIET_S
        self._extend(step, quiet_s=max(quiet_s, QUIET_MARGIN * self._late_s.get(kind, 0.0)))
        if self._counts[kind] <= _MEASURED_STEPS:
            self._late_s[kind] = max(step.late_s, self._late_s.get(kind, 0.0))

    def _extend(self, step: Step, *, quiet_s: float = _FIRST_QUIET_S, last_seen: State | None = None) -> None:
        self._lab.wait_quiet(quiet_s, last_seen=last_seen)
        step.after = self._lab.state(thorough=True)
        step.effect = replace(self._lab.effect(step.before, step.after), began_at=step.before.taken_at)
        step.delays_s = self._lab.delays_of(step.effect, self._ended_at[step])

    def _add(self, step: RequestStep | DeliveryStep, chain: tuple[Hashable, ...] = ()) -> None:
        self._wait_for_jobs(step)
        step.sent = self._collect(step.after, chain)
        if step.effect.changes or isinstance(step, DeliveryStep):
            self.steps.append(step)
        elif step.request and step.request.method in ("POST", "PUT", "PATCH", "DELETE"):
            self.requests_without_effect.add(str(step.request))

    def _wait_for_jobs(self, step: Step) -> None:
        """Wait for the jobs behind an inbox and an outbox. Otherwise, they would run again from later checkpoints."""
        served: set[str] = set()
        while not self._has_new_sends():
            tables = {change.table for change in step.effect.changes if may_be_queued_work(change)}
            tables -= self._plain_tables | served
            if not tables:
                return
            logger.info("waiting for a background job to pick up the new row in %s", ", ".join(sorted(tables)))
            served |= tables
            if not self._wait_for_change(step, JOB_S):
                self._plain_tables |= tables

    def _wait_for_change(self, step: Step, timeout_s: float) -> bool:
        """Add the next changes to a step, and return whether there were any."""
        lab = self._lab
        if not lab.until(lambda: lab.effect(step.after).changes, timeout_s):
            return False
        self._extend(step, last_seen=step.after)
        return True

    def _wait_for_stragglers(self) -> None:
        """If a handler has received nothing yet, wait for a slow job that may still send to it."""
        gate = self._lab.gate
        for _ in range(_MAX_LATE_SENDS):
            reached = {step.handler for step in self.steps if isinstance(step, DeliveryStep)}
            reached.update(handler for message in gate.messages() for handler in gate.handlers_of(message))
            timeout_s = 0.0
            if not reached and not gate.messages():
                timeout_s = JOB_S
            elif reached != set(gate.handlers()):
                timeout_s = JOB_S / 2
            if not self._lab.until(self._has_new_sends, timeout_s):
                return
            self._add_late_work()
            self._deliver_held()

    def _add_late_work(self) -> None:
        """Add the sends between two steps to the earlier step. If no request was recorded, only queue them."""
        lab = self._lab
        with lab.traffic.suspended():
            if any(isinstance(step, RequestStep) for step in self.steps):
                step = self.steps[-1]
                self._extend(step, last_seen=step.after)
                step.sent = (*step.sent, *self._collect(step.after))
            else:
                self._collect(lab.wait_quiet(_FIRST_QUIET_S))

    def reassign_late_sends(self) -> None:
        """Find the sends that a job made during one step for the row of an earlier one, by putting that row back."""
        lab = self._lab
        origins: dict[tuple[str, Key], int] = {}
        for index, step in enumerate(self.steps):
            for change in step.effect.changes:
                first = origins.setdefault((change.table, change.key), index)
                origin = self.steps[first]
                if origin.sent or not step.sent or not step.late_s or change.table in self._plain_tables:
                    continue
                logger.info("checking whether a background job sends the rows of %s", change.table)
                start = lab.restore(origin.after)
                self._ended_at[origin] = time.monotonic()
                if not lab.until(partial(self._has_changed, change, since=start), JOB_S):
                    self._plain_tables.add(change.table)
                    continue
                self._extend(origin, last_seen=start)
                origin.sent = list(filter(lab.is_caused, lab.sent()))
                job = lab.effect(start, origin.after).changes
                for later in self.steps[first + 1 : index + 1]:
                    later.before = _after_job(later.before, job)
                    later.after = _after_job(later.after, job)
                _disown(step, job)
        self._collected = len(lab.gate.messages())

    def _has_changed(self, row: Change, *, since: State) -> bool:
        return any((each.table, each.key) == (row.table, row.key) for each in self._lab.effect(since).changes)

    def _has_new_sends(self) -> bool:
        return any(map(self._lab.is_caused, self._lab.gate.messages()[self._collected :]))

    def _collect(self, state: State, chain: tuple[Hashable, ...] = ()) -> list[Message]:
        """Queue the new messages for delivery, and return them, except those of a periodic sender."""
        messages = self._lab.gate.messages()[self._collected :]
        self._collected += len(messages)
        for message in messages:
            if not self._lab.is_caused(message):
                if (message.topic, message.tag) in self._periodic:
                    continue
                self._periodic.add((message.topic, message.tag))
            queue = self._delayed if message.is_delayed else self._held
            queue.append(_Held(message, state, chain))
        return list(filter(self._lab.is_caused, messages))

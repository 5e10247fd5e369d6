"""Run the traffic undisturbed and one step at a time, and find the step to which each write and send belongs."""

from __future__ import annotations

import logging
import time
from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

from rmqkit.clock import unix_s
from rmqkit.errors import ServiceError, UsageError
from rmqkit.services.audit import waits
from rmqkit.services.audit.edits import SENDS, Effect, edits_of, places_of
from rmqkit.services.audit.effects import BaselineEffect, Kind
from rmqkit.services.audit.lab import Lab
from rmqkit.services.audit.programs import named_ports
from rmqkit.services.audit.requests import Answer, Call, Relay
from rmqkit.services.audit.results import Result, gap
from rmqkit.services.audit.roles import DataRole
from rmqkit.services.audit.state import Key, State, diff
from rmqkit.services.audit.steps import AnyStep, DeliveryStep, RequestStep, form_of, party_of, sender_of
from rmqkit.services.findings import listed
from rmqkit.services.interceptor.gate import Handler, Message
from rmqkit.waiting import Deadline

logger = logging.getLogger(__name__)

_MAX_STALLED_WAITS: Final = 5
_MAX_CYCLES: Final = 3
"""How often one handler may get one form of message in a chain of handlers."""
_MAX_CHAIN: Final = 30
_MAX_DELIVERIES: Final = 100
"""The most deliveries to one handler."""
_COINCIDENCES: Final = 6
"""If a job's data changes in this many runs of a step, the step writes to it, too."""


def record(lab: Lab, messages: Sequence[Message], *, check: Callable[[Recorder], None]) -> Recorder:
    """Record the traffic. ``check`` runs before anything is repeated, and may raise an error.

    Most services need only short waits. If those leave a change unexplained, the recording begins again: without the
    work of slow schedulers if there are any, and else with a wait for background work after each step.
    """
    recorder = Recorder(lab)
    watch_idle(lab, 0)
    start = lab.state(thorough=True)
    recorder.record(messages)
    check(recorder)
    recorder.verify()
    for is_last in (False, True):
        if not recorder.unexplained or recorder.is_patient or recorder.has_remote_request or recorder.failure:
            break
        logger.info("recording again, to find out what changed %s", listed(sorted(recorder.unexplained)))
        lab.kill()  # a job may still send for a repeated step
        again = Recorder(lab)
        lab.restart(start)
        again.is_patient = is_last or not watch_idle(lab, waits.JOB_S)
        lab.restless.clear()
        again.record(messages)
        if again.failure:
            logger.warning("keeping the first recording, because %s", again.failure.what)
            break
        again.verify()
        recorder = again
    lab.final_state = recorder.final_state
    recorder.record_early_timeouts()
    return recorder


def watch_idle(lab: Lab, least_s: float) -> bool:
    """Tell the lab what the service keeps changing and sending without traffic. Return whether there is any such."""
    logger.info("watching the idle service")
    places: Counter[str] = Counter()
    forms: Counter[Hashable] = Counter()
    inserted: set[tuple[str, Key]] = set()
    state = lab.state(thorough=True)
    seen = len(lab.sent())
    least = Deadline.after(least_s)
    most = Deadline.after(2 * waits.JOB_S)
    while not most.passed:
        lab.until(lambda: False, 2 * waits.FAST_JOB_S)
        previous = state
        state = lab.state()
        changes = [each for each in lab.effect(previous, state).changes if not each.table.startswith(SENDS)]
        places.update(places_of(changes))
        for change in changes:
            if change.before is None:
                inserted.add(change.row_id)
            elif change.row_id in inserted:  # an upsert, whose first run made the row
                places.update(places_of([change]))
        sent = lab.sent()[seen:]
        seen += len(sent)
        forms.update(set(map(form_of, sent)))
        awaits_repetition = 1 in (*places.values(), *forms.values())
        if least.passed and not awaits_repetition:
            break
    background = {place for place, count in places.items() if count > 1}
    periodic = {form for form, count in forms.items() if count > 1}
    lab.background = lab.background | background
    lab.periodic |= periodic
    return bool(background or periodic)


@dataclass(frozen=True, slots=True)
class _Held:
    """A message that awaits its delivery. The deliveries of the ``chain`` led to it."""

    message: Message
    sent_in: State
    chain: tuple[Hashable, ...] = ()


class Recorder:
    """Records the ``steps``, and all that belongs to none of them. Raises ServiceError if a service exits."""

    def __init__(self, lab: Lab) -> None:
        self.steps: list[AnyStep] = []
        self.timeline: list[AnyStep] = []
        """The steps in their order, with the requests that changed nothing."""
        self.final_state = State()
        self.gaps: list[Result] = []
        self.unexplained: set[str] = set()
        """The tables, keys and topics with changes that belong to no step."""
        self.failure: UsageError | None = None
        """What went wrong with the command."""
        self.has_remote_request = False
        self.is_patient = False
        """Whether each kind of step waits until all background jobs have run."""
        self._lab = lab
        self._held: deque[_Held] = deque()
        self._delayed: deque[_Held] = deque()
        self._delivered: list[tuple[Message, set[Hashable]]] = []
        self._too_early: list[tuple[Handler, _Held]] = []
        self._collected = len(lab.gate.messages())
        """How many of the gate's messages have been queued or skipped."""
        self._accounted: State | None = None
        """The state until which all changes are accounted for. Those before the first step are set-up."""
        self._quiet_since = 0.0
        self._stray_forms: set[Hashable] = set()
        self._deliveries_left: dict[Handler, int] = {}
        self._prompt_kinds: set[Hashable] = set()
        """The kinds of step that did all their work before the answer or the commit."""
        self._outboxes: set[str] = set()
        """The tables from which a job has sent."""
        self._unverified: list[AnyStep] = []
        """The steps that may include the late work of an earlier one."""
        self._shared: dict[AnyStep, set[str]] = {}
        """What changed during a step, but also changes without traffic."""

    def record(self, messages: Sequence[Message]) -> None:
        """Run the command, deliver ``messages`` and then the delayed messages, and wait for late work."""
        lab = self._lab
        self._account()
        self._deliver_held()
        if lab.traffic.argv:
            with Relay() as relay:
                self._follow_command(relay)
        for message in messages:
            self._held.append(_Held(message, lab.state()))
            self._deliver_held()
        self._deliver_all()
        if not self.failure:
            logger.info("watching for late work")
            lab.until(lambda: False, max(self._quiet_since + waits.JOB_S - time.monotonic(), 0))
            self._account()
            self._deliver_all()
        self.final_state = lab.state()

    # ---- requests ----------------------------------------------------------------------------------------------------

    def _follow_command(self, relay: Relay) -> None:
        lab = self._lab
        before = self._account()
        began = time.monotonic()
        earlier_steps = len(self.steps)
        ended = lab.traffic.start(relay.environment())
        left_s = lab.plan.time_limit_s
        while left_s > 0:
            round_began = time.monotonic()
            lab.until(lambda: ended.done() or not relay.calls.empty() or self._has_new_sends(), left_s)
            left_s -= time.monotonic() - round_began + waits.QUIET_S
            # A job may send before the first request of a command that does use the relay.
            may_bypass = self._has_new_sends() and len(self.steps) == earlier_steps
            if may_bypass:
                lab.until(lambda: ended.done() or not relay.calls.empty(), waits.GIVE_UP_S)
            if may_bypass and relay.calls.empty():
                self._record_command(ended, before, began)
            elif self._has_new_sends():
                self._account()
            elif not relay.calls.empty():
                self._record_request(relay.calls.get())
            else:
                break
            if self._held:
                lab.until(lambda: ended.done() or not relay.calls.empty(), waits.REACTION_S)
                with lab.traffic.suspended():
                    self._deliver_held()
        self.failure = lab.traffic.failure()
        lab.traffic.stop()
        if len(self.steps) == earlier_steps and not self.failure:
            self._record_command(ended, before, began)

    def _record_command(self, ended: Future[Answer], before: State, began: float) -> None:
        """Record a command that does not use the relay as one request."""
        if not self._ends_alone(ended):
            self._give_up_senders("the command waits for a handler", "Use an HTTP client that obeys http_proxy.")
        elif self.has_remote_request:
            reason = "the command also calls another machine, so it is never repeated"
            self._give_up_senders(reason, "Let the command call only this machine.")
        else:
            self._complete(RequestStep(request=None, answer=ended.result(), before=before), began)

    def _record_request(self, call: Call) -> None:
        lab = self._lab
        request = call.request
        self.has_remote_request |= not request.is_repeatable
        for port in named_ports([urlsplit(request.url).netloc]):
            lab.services.expect_port(port)
        before = self._account()
        began = time.monotonic()
        answer = lab.start(request)
        if self._ends_alone(answer):
            self._complete(RequestStep(request=request, answer=answer.result(), before=before), began)
        else:
            reason = "its request waits for a handler, so it cannot be repeated alone"
            self._give_up_senders(reason, "Test it with `rmqkit run`.")
            self._deliver_held()
            self._accounted = None
        lab.wait_for(answer)
        call.answer.set_result(answer.result())

    def _ends_alone(self, answer: Future[Answer]) -> bool:
        """Return whether an answer comes although no message is delivered."""
        lab = self._lab
        if not lab.until(lambda: answer.done() or self._has_new_sends(), lab.limit_s):
            raise ServiceError(f"a request got no answer within {lab.limit_s:.0f} s", hint="see --time-limit")
        for _ in range(_MAX_STALLED_WAITS):
            count = len(lab.sent())
            if lab.until(answer.done, waits.GIVE_UP_S) or count == len(lab.sent()):
                break
        return answer.done()

    def _give_up_senders(self, reason: str, remedy: str) -> None:
        self._accounted = None
        for message in self._collect(self._lab.state()):
            self.gaps.append(gap("no-baseline", reason, remedy, party=sender_of(message)))

    # ---- deliveries --------------------------------------------------------------------------------------------------

    def _deliver_all(self) -> None:
        self._deliver_held()
        while self._delayed:
            self._held.append(self._delayed.popleft())
            self._deliver_held()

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
            handlers = self._lab.gate.handlers_of(held.message)
            self._delivered.append((held.message, set(map(party_of, handlers))))
            for handler in handlers:
                step = self._record_delivery(handler, held)
                if step and step.may_be_too_early(self._lab.roles):
                    self._too_early.append((handler, held))
                elif step and step.failed:
                    failed.append((step, held))

    def late_handlers(self) -> Iterator[Handler]:
        """Yield the handlers that have missed a message, because they subscribed after its delivery."""
        for message, reached in self._delivered:
            yield from (each for each in self._lab.gate.handlers_of(message) if party_of(each) not in reached)

    def record_early_timeouts(self) -> None:
        """Deliver each delayed message that did not act again, with the data as it was right after its send.

        For example, "cancel after 30 minutes" does nothing once the traffic has paid the order.
        """
        first = len(self.timeline)
        for handler, held in list(self._too_early):
            self._accounted = self._lab.restore(held.sent_in)
            self._collected = len(self._lab.gate.messages())  # those of repeated steps are not followed
            self._record_delivery(handler, held)
            self._deliver_all()
        for step in self.timeline[first:]:
            step.is_rewound = True

    def _record_delivery(self, handler: Handler, held: _Held) -> DeliveryStep | None:
        lab = self._lab
        link = (handler, form_of(held.message))
        left = self._deliveries_left.get(handler, _MAX_DELIVERIES)
        if not left or held.chain.count(link) >= _MAX_CYCLES:
            return None
        step = DeliveryStep(handler=handler, message=held.message, before=self._account())
        self._deliveries_left[handler] = left - 1
        if left == 1 or len(held.chain) >= _MAX_CHAIN:
            reason = "it got only its first messages, because more kept coming"
            self.gaps += step.gaps("too-many", reason, "Let the traffic send fewer messages.")
            return None
        lab.services.mark(f"recording: {step}")
        began = time.monotonic()
        try:
            step.failed = not lab.finish(lab.deliver(step, held.message.id))
        except ServiceError as error:
            lab.services.check()
            self._deliveries_left[handler] = 0
            self.gaps += step.gaps("no-baseline", error.what, "See the service's log, or raise --time-limit.")
            lab.restart()
            self._accounted = None
            return None
        self._complete(step, began, (*held.chain, link))
        if step.only_postpones:  # it would go on until the deadline
            self._delayed = deque(each for each in self._delayed if each.message not in step.sent)
        step.errors = lab.services.errors()
        return step

    # ---- what belongs to a step --------------------------------------------------------------------------------------

    def _account(self) -> State:
        """Note what has happened since the last step, and return the state."""
        state = self._lab.state(thorough=True)
        if self._accounted is not None:
            self.unexplained |= self._lab.work_in(self._lab.effect(self._accounted, state))
            self._accounted = state
        self._collect(state, is_stray=True)
        return state

    def _complete(self, step: AnyStep, began: float, chain: tuple[Hashable, ...] = ()) -> None:
        """Wait for the work that follows the answer or the commit, and add the step."""
        lab = self._lab
        ended_at = time.monotonic()
        step.took_s = ended_at - began
        answered = lab.state()
        prompt = step.effect = lab.effect(step.before, answered)
        kind = step.kind
        if kind in self._prompt_kinds:
            lab.wait_quiet(waits.QUIET_S, last_seen=answered)
        else:
            name = step if isinstance(step, DeliveryStep) else step.subject
            logger.info("waiting for the background work of %s" if self.is_patient else "recording %s", name)
            state = lab.wait_quiet(waits.JOB_S if self.is_patient else waits.FAST_JOB_S, last_seen=answered)
            if not self.is_patient and self._awaits_relay(step) and lab.until(self._has_new_sends, waits.JOB_S):
                lab.wait_quiet(waits.FAST_JOB_S, last_seen=state)
        step.late_s = max(lab.changed_at - ended_at, 0.0)
        step.after = lab.state(thorough=True)
        step.effect = lab.effect(step.before, step.after)
        step.sent = self._collect(step.after, chain)
        self._quiet_since = ended_at + step.late_s

        late = lab.effect(answered, step.after)
        own_rows = {change.row_id for change in prompt.changes}
        served = {change.table for change in late.changes if change.row_id in own_rows}
        if step.sent:
            self._outboxes |= served
        if not late.changes:
            self._prompt_kinds.add(kind)
        if self.steps and step.effect.changes and not served and not self.is_patient:
            self._unverified.append(step)
        self._shared[step] = self._background_in(step.before, answered)
        self.timeline.append(step)
        if step.effect.changes or isinstance(step, DeliveryStep):
            self.steps.append(step)
        if self.steps:
            self._accounted = step.after

    def _awaits_relay(self, step: AnyStep) -> bool:
        """Return whether a job may send for a step: for any request that stores data, or for a known outbox."""
        if self._has_new_sends():
            return False
        edits = [edit for edit in edits_of(step.effect) if edit.lifetime_s is None]
        if any(edit.table in self._outboxes or self._lab.roles.of(edit) is DataRole.OUTBOX for edit in edits):
            return True
        return isinstance(step, RequestStep) and not all(map(self._lab.roles.of, edits))

    def verify(self) -> None:
        """Repeat the steps during which something changed that may not be their work."""
        for step in {step.kind: step for step in self._unverified}.values():
            # After one run, a job that is too slow for the recording has just run, and misses the next.
            for _ in range(2 if step.late_s else 1):
                if not self.unexplained:
                    self.unexplained = self._unrepeated(step)
        for step, names in self._shared.items():
            for _ in range(_COINCIDENCES):
                if names and (start := self._repeat(step)):
                    names.intersection_update(self._background_in(start, self._lab.state()))
                    self._lab.settle(step)
            reason = "it changes without traffic, so what the traffic writes there is not checked"
            remedy = "Turn off the job that changes it. If this data does not matter, declare it with --ignore."
            self.gaps += [gap("shared-with-job", reason, remedy, subject=name) for name in sorted(names)]

    def _unrepeated(self, step: AnyStep) -> set[str]:
        """Repeat a step, and return where its recorded work does not come again within a short wait."""
        lab = self._lab
        start = self._repeat(step)
        if start is None:
            return set()
        recorded = BaselineEffect([step.effect], lab.roles)

        def missing() -> set[str]:
            differences = recorded.compare(lab.effect(start)).of(Kind.MISSING)
            return {each.edit.name for each in differences if each.edit.lifetime_s is None}

        lab.until(lambda: not missing(), waits.MIN_WAIT_S)
        is_remembered = not step.late_s and not lab.effect(start).changes
        names = set() if is_remembered else missing()
        lab.wait_quiet(waits.QUIET_S)
        return names

    def _repeat(self, step: AnyStep) -> State | None:
        """Repeat a step until its answer or commit. Return the state before it, or None if that is not possible."""
        lab = self._lab
        start = lab.restore(step.before)
        if isinstance(step, RequestStep) and step.request and not step.request.is_repeatable:
            return None
        try:
            lab.finish(lab.begin(step))
        except ServiceError:
            lab.kill()
            return None
        return start

    def _background_in(self, before: State, after: State) -> set[str]:
        """Return the changed work that effects leave out, because it also changes without traffic."""
        background = self._lab.background
        changes = [each for each in diff(before, after) if background and background & places_of([each])]
        return self._lab.work_in(Effect(changes, before.taken_at, unix_s()))

    def _has_new_sends(self) -> bool:
        return any(map(self._lab.is_caused, self._lab.gate.messages()[self._collected :]))

    def _collect(self, state: State, chain: tuple[Hashable, ...] = (), *, is_stray: bool = False) -> list[Message]:
        """Queue the new messages, and return those of the present step. A periodic one is queued only once."""
        messages = self._lab.gate.messages()[self._collected :]
        self._collected += len(messages)
        own = []
        for message in messages:
            if not is_stray and self._lab.is_caused(message):
                own.append(message)
            elif form_of(message) in self._stray_forms and not self._lab.is_caused(message):
                continue
            else:
                self._stray_forms.add(form_of(message))
                reason = "it sent a message that no request or delivery caused, as a scheduled job does"
                remedy = "Let a request trigger this send, or turn the job off."
                self.gaps.append(gap("no-request", reason, remedy, party=sender_of(message)))
            queue = self._delayed if message.is_delayed else self._held
            queue.append(_Held(message, state, chain))
        return own

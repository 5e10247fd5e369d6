"""The course of an audit: start the services, record the traffic, and examine each kind of step."""

from __future__ import annotations

import logging
import os
import shutil
from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rmqkit.audit.databases import Databases
from rmqkit.audit.edits import SENDS, Effect
from rmqkit.audit.effects import shape_of
from rmqkit.audit.experiments.experiment import Restarting
from rmqkit.audit.experiments.handlers import HANDLER_EXPERIMENTS, examine_handler
from rmqkit.audit.experiments.senders import SENDER_EXPERIMENTS, examine_sender
from rmqkit.audit.lab import Lab
from rmqkit.audit.messages import read_messages
from rmqkit.audit.plan import AuditPlan
from rmqkit.audit.programs import Log, Services, Traffic, named_ports
from rmqkit.audit.recording import Recorder
from rmqkit.audit.results import Examination
from rmqkit.audit.steps import DeliveryStep, RequestStep, Step, party_of, sender_of
from rmqkit.errors import ServiceError, UsageError
from rmqkit.interceptor.gate import Message, open_gate
from rmqkit.services.findings import listed
from rmqkit.services.passwords import Passwords
from rmqkit.services.runner import OUTPUT
from rmqkit.services.sandbox import Sandbox

logger = logging.getLogger(__name__)

_MAX_KINDS: Final = 12
"""The most steps to examine for one party. A tag that holds an id would make each step a new kind."""
_LEAST_LIMIT_S: Final = 30
_SLOWDOWN: Final = 5
"""In experiments, a handler or request gets ``_LEAST_LIMIT_S`` plus this multiple of the slowest recorded step."""
_NO_MESSAGE: Final = "it got no message"


@dataclass(kw_only=True)
class Auditor:
    """Audits the services of a plan. The command ``argv``, or the function ``traffic``, makes the traffic.

    Call ``check``, ``run`` and ``close``. Logs go to ``folder``. ``results`` and
    ``notes`` grow, so they can be shown after an error or an interruption, too.
    """

    plan: AuditPlan
    argv: Sequence[str] = ()
    traffic: Callable[[], object] | None = None
    folder: Path

    def __post_init__(self) -> None:
        self.results: list[Examination] = []
        self.notes: list[str] = []
        self.doubt = ""
        """Why the audit cannot pass, even if it has no finding."""
        self.passwords = Passwords(urls=self.plan.db, commands=[*self.plan.service, *self.argv], environ=os.environ)
        self._messages: list[Message] = []
        self._resources = ExitStack()

    def check(self) -> None:
        """Read the files and connect to the databases, before anything slow starts. Raises UsageError."""
        plan = self.plan
        if not plan.service:
            raise UsageError("there is no service to audit", hint="add --service 'java -jar shop.jar'")
        if not (self.argv or self.traffic or plan.messages):
            raise UsageError(
                "nothing generates traffic", hint="give a command such as curl after --, or --messages FILE"
            )
        if self.argv and not shutil.which(self.argv[0]):
            hint = "give a program and its arguments after --, without quotes around them"
            raise UsageError(f"{self.argv[0]!r} is not a program that can be run", hint=hint)
        names = dict.fromkeys(kind.name for kind in (*HANDLER_EXPERIMENTS, *SENDER_EXPERIMENTS))
        for name in plan.experiment:
            if name not in names:
                raise UsageError(f"there is no experiment {name!r}", hint=f"choose from {', '.join(names)}")
        if plan.messages:
            self._messages = read_messages(Path(plan.messages))
        databases = Databases(plan.db)
        self._databases = self._resources.enter_context(databases)

    def close(self) -> None:
        self._resources.close()

    def run(self, sandbox: Sandbox) -> None:
        """Run the audit. Raises UsageError if a service, the command or a database prevents it.

        If the command fails, the steps until then are examined first.
        """
        plan = self.plan
        env = os.environ | sandbox.environment() | dict.fromkeys(plan.namesrv_env, sandbox.namesrv_addr)
        with open_gate(sandbox.interceptor) as gate, ExitStack() as stack:
            stack.callback(lambda: self.notes.extend(self._databases.notes))
            services = Services(
                plan=plan,
                gate=gate,
                env=env,
                folder=self.folder,
                passwords=self.passwords,
                expected_ports=named_ports(self.argv),
            )
            stack.callback(services.close)
            traffic = Traffic(
                argv=self.argv, function=self.traffic, env=env, log=Log(self.folder / OUTPUT, self.passwords)
            )
            stack.callback(traffic.stop)
            lab = Lab(plan=plan, gate=gate, databases=self._databases, services=services, traffic=traffic)
            logger.info("starting the service")
            self._databases.release_files()
            services.start()
            recorder = self._record(lab)
            if recorder.steps:
                stack.callback(lab.kill)
                recorder.reassign_late_sends()
                recorder.record_early_timeouts()
            recorded_sends = gate.messages()
            try:
                self._examine_all(lab, recorder.steps)
                if recorder.steps:
                    self._examine_all(lab, recorder.record_late_handlers())
            finally:
                untested = _without_step(lab, recorder, recorded_sends)
                self.results += [each for each in untested if plan.selects(each.party)]
        if recorder.failure:
            raise recorder.failure
        seen = {party for step in recorder.steps for party in step.parties} | {each.party for each in untested}
        if seen and not any(map(plan.selects, seen)):
            hint = f"name a group or a topic of these: {listed(sorted(map(str, seen)), 20)}"
            raise UsageError(f"--only {' '.join(plan.only)} matches no sender or handler", hint=hint)
        if recorder.requests_without_effect and any(each.untested == _NO_MESSAGE for each in self.results):
            requests = listed(sorted(recorder.requests_without_effect))
            self.doubt = f"{requests} changed nothing, and a handler got no message"
            self.notes.append(
                f"{self.doubt}: reset the data of earlier audits, or use new ids; "
                "if the request only reads, choose the senders and handlers with --only"
            )

    def _record(self, lab: Lab) -> Recorder:
        recorder = Recorder(lab)
        logger.info("watching the idle service")
        lab.background = recorder.watch_idle()
        if lab.background:
            self.notes.append(f"ignored, because they change without traffic: {listed(sorted(lab.background), 20)}")
        recorder.record(self._messages)
        if not recorder.failure:
            lab.services.check_connected()
            self._databases.check_tables()
            self._check_changes(recorder)
        if recorder.failure and recorder.steps:
            logger.warning("%s; auditing what it did until then", recorder.failure.what)
        for party in sorted(recorder.cut_short, key=str):
            self.notes.append(f"{party} got only its first messages, because more kept coming")
        for topic in sorted({message.topic for message in self._messages if not lab.gate.handlers_of(message)}):
            self.notes.append(
                f"{self.plan.messages}: no handler subscribes to the topic {topic} with the message's tag"
            )
        for step in sorted(recorder.steps, key=lambda step: step.late_s):
            if isinstance(step, DeliveryStep):
                lab.slowest_deliveries[step.handler] = step
        slowest_s = max((step.took_s for step in recorder.steps), default=0.0)
        lab.limit_s = min(lab.limit_s, _LEAST_LIMIT_S + _SLOWDOWN * slowest_s)
        return recorder

    def _check_changes(self, recorder: Recorder) -> None:
        """Check that the traffic changed data. With a wrong database or old data, a faulty service would pass."""
        if not self.plan.db or not recorder.steps:
            return
        writing = [step for step in recorder.steps if _changes_data(step)]
        if not writing:
            recorder.failure = UsageError(
                "the traffic changed no database",
                hint="check that --db names the service's database, and reset the data of earlier audits; "
                "if the service only sends messages, leave --db out",
            )
            return
        forwarders = {step.party for step in recorder.steps if isinstance(step, DeliveryStep) and step.sent}
        forwarders -= {party for step in writing for party in step.parties}
        for party in sorted(filter(self.plan.selects, forwarders)):
            self.notes.append(f"{party} only sent messages; if it should also write, reset the data or check --db")

    def _examine_all(self, lab: Lab, steps: Sequence[RequestStep | DeliveryStep]) -> None:
        chosen = self._choose(steps)
        paused: deque[Restarting[None]] = deque()
        refusal = "the service was not started again"
        unexamined = deque(chosen)
        try:
            for number, step in enumerate(chosen, 1):
                logger.info("auditing %d of %d: %s", number, len(chosen), step)
                _advance(self._examine(lab, step), paused)
                unexamined.popleft()
            while paused and not lab.services.kill_problem:
                before = steps[-1].after
                lab.restart(before)
                lab.resets_data = _undoes_work(lab.effect(before), steps)
                if lab.services.kill_problem:
                    break
                for _ in range(len(paused)):
                    _advance(paused.popleft(), paused)
        finally:
            for task in paused:
                _cut_short(lab, task, lab.services.kill_problem or refusal)
            for step in unexamined:
                parties = filter(self.plan.selects, step.parties)
                self.results += [Examination(party, untested="the audit ended early") for party in parties]

    def _choose(self, steps: Sequence[RequestStep | DeliveryStep]) -> list[RequestStep | DeliveryStep]:
        """Return the first step of each kind."""
        chosen: dict[Hashable, RequestStep | DeliveryStep] = {}
        counts: Counter[Hashable] = Counter()
        for step in steps:
            parties = tuple(step.parties)
            kind = (parties, step.subject, shape_of(step.effect))
            if kind in chosen or not any(map(self.plan.selects, parties)):
                continue
            counts[parties] += 1
            if counts[parties] <= _MAX_KINDS:
                chosen[kind] = step
            elif counts[parties] == _MAX_KINDS + 1:
                self.notes.append(f"{parties[0]} was tested with only its first {_MAX_KINDS} kinds of message")
        return list(chosen.values())

    def _examine(self, lab: Lab, step: RequestStep | DeliveryStep) -> Restarting[None]:
        try:
            lab.recover()
            if isinstance(step, DeliveryStep):
                yield from examine_handler(lab, step, self._report)
            else:
                yield from examine_sender(lab, step, self._report)
        except ServiceError as error:
            lab.kill()
            for party in step.parties:
                self._report(Examination(party, untested=error.what))

    def _report(self, examination: Examination) -> None:
        if self.plan.selects(examination.party):
            self.results.append(examination)


def _advance(task: Restarting[None], paused: deque[Restarting[None]]) -> None:
    """Continue a task until it ends, or joins those that wait for a restart."""
    with suppress(StopIteration):
        next(task)
        paused.append(task)


def _changes_data(step: Step) -> bool:
    return any(not change.table.startswith(SENDS) for change in step.effect.changes)


def _undoes_work(effect: Effect, steps: Sequence[Step]) -> bool:
    rows = {(change.table, change.key) for step in steps for change in step.effect.changes}
    return any((change.table, change.key) in rows for change in effect.changes)


def _cut_short(lab: Lab, task: Restarting[None], reason: str) -> None:
    """End a task that waits for a restart. It keeps its results, and its remaining experiments are not tested."""
    with lab.refusing(reason), suppress(StopIteration):
        while True:
            task.throw(ServiceError(reason))


def _without_step(lab: Lab, recorder: Recorder, sent: Sequence[Message]) -> Iterator[Examination]:
    """Name the parties that cannot be examined. What a handler sends is examined with that handler."""
    reasons = {party_of(handler): handler.obstacle or _NO_MESSAGE for handler in lab.gate.handlers()}
    reasons |= dict.fromkeys(map(sender_of, sent), "no request of the command made it send")
    for step in recorder.steps:
        for party in (*step.parties, *map(sender_of, step.sent)):
            reasons.pop(party, None)
    for party, reason in (reasons | recorder.obstacles).items():
        yield Examination(party, untested=reason)

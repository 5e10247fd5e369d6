"""The trial engine: which runs of the user's tests are made, and how faults are applied during one of them.

The tests run once without a fault, and once for each round of faults. After a failure, the faults that hit run alone
until the failure has come again; if it does not, the round runs again. If a sender gave up and a test failed before
other senders were hit, one more run spares that sender.

``rmqkit run`` and the pytest plugin only supply the function that executes the user's tests.
"""

from __future__ import annotations

import logging
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence, Set
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field

from rmqkit.cluster.cluster import Cluster
from rmqkit.drills.checks import Effect, Party, activity_of, judge_clients, traffic_of
from rmqkit.errors import FaultError, RmqkitError, cannot_here, error_summary
from rmqkit.faults.registry import FaultChoice
from rmqkit.history import EventKind, History
from rmqkit.history.history import NO_EFFECT
from rmqkit.services.message_faults import MessageFault
from rmqkit.services.planning import Clients, PlannedFault, reasons_to_leave_out
from rmqkit.services.results import NO_FAULT, Attempt, Trial, TrialResults, TriedFault
from rmqkit.services.sandbox import Sandbox

logger = logging.getLogger(__name__)


class LeftOutError(FaultError):
    """The ``fault`` of this name is not tried, and the run goes on without it."""

    def __init__(self, reason: str, *, fault: str = "") -> None:
        super().__init__(reason)
        self.fault = fault


MakeAttempt = Callable[[Trial, Sequence[PlannedFault]], None]
"""Runs the tests inside :func:`under_faults`, and adds the attempt to the trial before a clean-up, which may fail."""


# ---- trials ----------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Engine:
    """Adds trials to ``results``. ``test_groups`` has patterns for the groups of the tests' own clients."""

    results: TrialResults
    make_attempt: MakeAttempt
    test_groups: Sequence[str] = ()
    _failed_rounds: Counter[str] = field(default_factory=Counter, init=False)
    """For each failure, the number of rounds in which every run had it."""

    def try_without_fault(self, *, confirm: bool = True) -> None:
        """Add the baseline. With ``confirm``, a failure is tried again. Raises the errors of an attempt."""
        trial = Trial(accepted=set(self.results.accepted.get(NO_FAULT, ())))
        self.results.trials.append(trial)
        self.make_attempt(trial, ())
        if confirm and trial.has_failed and not trial.has_violation:
            self.make_attempt(trial, ())

    def would_try(self, choices: Sequence[FaultChoice]) -> bool:
        """Return whether a round needs a run, judging by the baseline."""
        return len(reasons_to_leave_out(choices, self._baseline, self.test_groups)) < len(choices)

    def try_round(self, choices: Sequence[FaultChoice]) -> None:
        """Add the trials of a round after the baseline. An error of the cluster makes its trial INCONCLUSIVE."""
        left_out = reasons_to_leave_out(choices, self._baseline, self.test_groups)
        tried = [choice for choice in choices if choice.name not in left_out]
        if tried:
            self.results.test_groups |= self._clients.test_groups
            first = len(self.results.trials)
            try:
                trial = self._try(tried)
            except LeftOutError as error:
                self.results.trials.pop()
                self.results.left_out[error.fault] = error.what
                self.try_round([choice for choice in choices if choice.name != error.fault])
                return
            self._follow_up(trial, tried)
            self._failed_rounds.update(_constant_failures(self.results.trials[first:]))
        self.results.left_out.update(left_out)

    def try_control(self) -> None:
        """Run without a fault again if a test failed throughout two rounds, as one does that leaves data behind."""
        constant = {name for name, rounds in self._failed_rounds.items() if rounds >= 2}
        if not constant:
            return
        control = Trial()
        try:
            self.make_attempt(control, ())
        except RmqkitError as error:
            logger.warning("the control run without a fault did not finish: %s", error)
            return
        self.results.control_failures = constant & control.failures.keys()

    @property
    def _baseline(self) -> Trial:
        return self.results.trials[0]

    @property
    def _clients(self) -> Clients:
        return Clients(self._baseline.attempts[-1], self.test_groups)

    def _try(
        self, choices: Sequence[FaultChoice], spared: tuple[Party, ...] = (), *, seen: Set[str] = frozenset()
    ) -> Trial:
        """Add a trial, and confirm its failures, except for those that were ``seen`` before."""
        # A rule that the clients break without a fault is a finding of the baseline.
        accepted = self._baseline.accepted.union(self._baseline.attempts[-1].violations)
        for choice in choices:
            accepted |= self.results.accepted.get(choice.name, set())
        trial = Trial(tuple(map(TriedFault.of, choices)), accepted=accepted, spared=spared)
        self.results.trials.append(trial)
        self._add_attempt(trial, choices)
        if not trial.has_failed:
            return trial

        failures = set(trial.new_failures)
        unconfirmed = failures - seen
        if len(choices) > 1:
            for choice in choices:
                if unconfirmed and trial.attempts[0].hits.get(choice.name):
                    alone = self._try([choice], spared, seen=failures)
                    unconfirmed -= set(alone.new_failures)
        if unconfirmed and not trial.has_violation:
            self._add_attempt(trial, choices)
        return trial

    def _follow_up(self, trial: Trial, choices: Sequence[FaultChoice]) -> None:
        """A test that ends with a send error never reaches the code behind that sender."""
        if trial.error or not trial.attempts[0].failed_senders:
            return
        attempt = trial.attempts[0]
        unhit_senders = self._clients.senders - attempt.activity.hit_parties
        is_aimed = any(choice.values or not issubclass(choice.kind, MessageFault) for choice in choices)
        if not is_aimed and (unhit_senders or 0 in attempt.hits.values()):
            self._try(choices, tuple(sorted(attempt.failed_senders)))

    def _add_attempt(self, trial: Trial, choices: Sequence[FaultChoice]) -> None:
        plans = [self._clients.plan(choice, trial.spared) for choice in choices]
        faults = [planned for planned in plans if planned is not None]
        try:
            self.make_attempt(trial, faults)
            if not isinstance(faults[0].fault, MessageFault):
                self._check_test_sends(trial.attempts[-1])
        except LeftOutError:
            raise
        except RmqkitError as error:
            trial.error = error_summary(error)
            logger.warning("%s", error)

    def _check_test_sends(self, attempt: Attempt) -> None:
        """Raise FaultError if a producer of the tests gave up during an outage. The service is not to blame then."""
        for send in attempt.activity.having(Effect.NEVER_STORED, Effect.UNCONFIRMED):
            if attempt.failures and send.party.group in self.results.test_groups:
                raise FaultError(f"the tests' own producer {send.party.group} gave up during the outage; let it retry")


def _constant_failures(trials: Sequence[Trial]) -> set[str]:
    """Return the new failures that every attempt had, except those that the history proves."""
    names = set(trials[0].new_failures)
    for trial in trials:
        for attempt in trial.attempts:
            names &= attempt.failures.keys() - attempt.violations.keys()
    return names


# ---- one attempt -----------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Observation:
    """The record of one execution of the tests. It is complete after the block of :func:`under_faults`."""

    history: History
    mode: str = ""
    hits: dict[str, int] = field(default_factory=dict)

    def attempt(self) -> Attempt:
        """Judge the clients. The caller adds the outcome of the tests."""
        # The messages of a batch are recorded with one time.
        requests = {
            (event.connection, event.at_ns) for event in self.history.client_events() if event.kind == EventKind.SEND
        }
        return Attempt(
            clients=judge_clients(self.history),
            hits=self.hits,
            activity=activity_of(self.history),
            traffic=traffic_of(self.history),
            send_requests=len(requests),
            mode=self.mode,
        )


@contextmanager
def under_faults(sandbox: Sandbox, faults: Sequence[PlannedFault]) -> Iterator[Observation]:
    """Let the tests in the block meet these faults.

    Raises NotSupportedError if a fault is not possible in this sandbox, and LeftOutError if ``all`` had chosen it.
    Raises BrokerExitedError at the end if a broker has crashed, because the tests are not to blame for that.
    """
    cluster = sandbox.cluster
    mode = cluster.spec.mode if cluster.spec else cluster.peer_set.replication.name
    observation = Observation(sandbox.history, mode, hits={planned.name: 0 for planned in faults})
    for planned in faults:
        _check_possible(planned, cluster)
    with ExitStack() as stack:
        for planned in faults:
            injecting = _message_fault if isinstance(planned.fault, MessageFault) else _cluster_fault
            stack.enter_context(injecting(sandbox, planned, observation))
        yield observation
    cluster.check_alive()


def _check_possible(planned: PlannedFault, cluster: Cluster) -> None:
    reason = planned.fault.unsupported_reason(cluster)
    if planned.is_optional and planned.fault.needs_disposable and not cluster.is_disposable:
        reason = "nothing undoes its effect, and this is no test cluster"
    if reason and planned.is_optional:
        raise LeftOutError(reason, fault=planned.name)
    if reason:
        raise cannot_here(planned.fault, reason)


@contextmanager
def _message_fault(sandbox: Sandbox, planned: PlannedFault, observation: Observation) -> Iterator[None]:
    with sandbox.inject(planned.fault, spares=planned.spares) as injection:
        yield
    observation.hits[planned.name] = injection.hits or 0


@contextmanager
def _cluster_fault(sandbox: Sandbox, planned: PlannedFault, observation: Observation) -> Iterator[None]:
    """Inject the fault while a send is held back, so that even a short test meets it. That counts as one hit."""
    fault = planned.fault
    tests_ended = threading.Event()

    def break_cluster() -> int:
        with holding:
            send_arrived.wait()
            if tests_ended.is_set():
                return 0
            if not fault.applies_quickly:
                holding.close()
            with sandbox.inject(fault, allow_quorum_loss=True, wait=False) as injection:
                is_too_late = fault.applies_quickly and tests_ended.is_set()
                holding.close()
                tests_ended.wait(max(planned.hold_s, fault.min_duration_s(sandbox.cluster)))
        if is_too_late or any(event.step == NO_EFFECT for event in injection.events):
            return 0
        return 1

    with (
        sandbox.interceptor.repeating_sends(planned.spares),
        ExitStack() as holding,
        ThreadPoolExecutor(thread_name_prefix="rmqkit-fault") as thread,
    ):
        send_arrived = holding.enter_context(sandbox.interceptor.holding_send(planned.nth))
        try:
            sandbox.patience_s = sandbox.cluster.timeout_s
            breaking = thread.submit(break_cluster)
            try:
                yield
            except BaseException:
                breaking.add_done_callback(_warn_of_error)  # it must not replace a Ctrl-C
                if send_arrived.is_set() and not breaking.done():
                    logger.warning("waiting until the fault %s has finished and is reverted", fault.kind)
                raise
        finally:
            sandbox.patience_s = 0.0
            tests_ended.set()
            send_arrived.set()
    observation.hits[planned.name] = breaking.result()


def _warn_of_error(future: Future[int]) -> None:
    if future.exception() is not None:
        logger.warning("the fault also failed: %s", future.exception())

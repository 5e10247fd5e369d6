"""The trial engine: which faults are tried, when they begin, how hits count, and when a failure is tried again.

``rmqkit run`` and the pytest plugin only supply the function that executes the user's tests.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from typing import Final

from rmqkit.checks import activity_of, judge_clients, traffic_of
from rmqkit.cluster.cluster import Cluster
from rmqkit.errors import FaultError, RmqkitError, cannot_here, error_summary
from rmqkit.faults import DuplicateSend, Fault, MessageFault
from rmqkit.faults.registry import FaultChoice
from rmqkit.history import EventKind, History
from rmqkit.history.history import NO_EFFECT
from rmqkit.services.results import NO_FAULT, Attempt, Trial, TrialResults, TriedFault
from rmqkit.services.sandbox import Sandbox

logger = logging.getLogger(__name__)

HOLD_S: Final = 10.0
"""How long a cluster fault lasts by default. This is enough for an election with stock timing."""


class LeftOutError(FaultError):
    """A fault is not tried, and the run goes on without it."""


@dataclass(frozen=True, slots=True)
class PlannedFault:
    """The fault of a trial. A cluster fault begins at the ``nth`` send, and lasts ``hold_s`` or until the tests end."""

    fault: Fault
    nth: int = 1
    hold_s: float = HOLD_S
    is_optional: bool = False
    name: str = field(default="", compare=False)


MakeAttempt = Callable[[Trial, PlannedFault | None], None]
"""Runs the tests inside :func:`under_fault`, and adds the attempt to the trial before a clean-up, which may fail."""


# ---- trials ----------------------------------------------------------------------------------------------------------


def try_without_fault(results: TrialResults, make_attempt: MakeAttempt, *, confirm: bool = True) -> Trial:
    """Add the baseline to empty results. With ``confirm``, a failure is tried again. Raises the attempt's errors."""
    trial = Trial(accepted=set(results.accepted.get(NO_FAULT, ())))
    results.trials.append(trial)
    logger.info("running the tests without a fault")
    _make_attempts(trial, None, make_attempt, confirm=confirm)
    return trial


def try_fault(results: TrialResults, choice: FaultChoice, make_attempt: MakeAttempt) -> Trial | None:
    """Add a trial to results that have their baseline. Returns None if the fault is left out.

    An error of the cluster makes the trial INCONCLUSIVE.
    """
    baseline = results.trials[0]
    trial = Trial((TriedFault.of(choice),), accepted=baseline.accepted | results.accepted.get(choice.name, set()))
    results.trials.append(trial)
    try:
        planned = plan_fault(choice, baseline)
        logger.info("running the tests under %s", choice.name)
        _make_attempts(trial, planned, make_attempt, confirm=True)
    except LeftOutError as error:
        results.trials.pop()
        results.left_out[choice.name] = error.what
        return None
    except RmqkitError as error:
        trial.error = error_summary(error)
        logger.warning("%s", error)
    return trial


def _make_attempts(trial: Trial, planned: PlannedFault | None, make_attempt: MakeAttempt, *, confirm: bool) -> None:
    make_attempt(trial, planned)
    if confirm and trial.has_failed and not trial.has_violation:
        logger.info("they failed; running them again")
        make_attempt(trial, planned)


def plan_fault(choice: FaultChoice, baseline: Trial) -> PlannedFault:
    """Fit a fault to the traffic of the baseline. Raises LeftOutError, but a named fault is tried with any traffic."""
    if baseline.has_failed or not baseline.attempts:
        raise LeftOutError("the run without a fault must pass first")
    attempt = baseline.attempts[-1]
    if not attempt.has_messages:
        raise LeftOutError("no message went through the sandbox without a fault")
    test_sends = attempt.test_sends if _hits_test_sends(choice.kind) else 0
    fault = choice.for_traffic(replace(attempt.traffic, sends=attempt.traffic.sends + test_sends))
    if fault is None:
        raise LeftOutError(f"it needs {choice.kind.needs}")
    middle_send = (attempt.send_requests + test_sends) // 2 + 1
    return PlannedFault(fault, choice.nth or middle_send, choice.hold_s or HOLD_S, choice.is_optional, choice.name)


def is_cluster_fault(kind: type[Fault]) -> bool:
    return not issubclass(kind, MessageFault)


def _hits_test_sends(kind: type[Fault]) -> bool:
    """Return whether a fault reaches a consuming service through the messages that rmqkit sends for a test.

    Other faults must spare these sends, or they would test rmqkit in place of the service.
    """
    return issubclass(kind, DuplicateSend) or is_cluster_fault(kind)


# ---- one attempt -----------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Observation:
    """The record of one execution of the tests. It is complete after the block of :func:`under_fault`."""

    history: History
    mode: str = ""
    hits: dict[str, int] = field(default_factory=dict)
    test_sends: int = 0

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
            test_sends=self.test_sends,
            mode=self.mode,
        )


@contextmanager
def under_fault(sandbox: Sandbox, planned: PlannedFault | None) -> Iterator[Observation]:
    """Let the tests in the block meet a fault, or none.

    Raises NotSupportedError if the fault is not possible in this sandbox, and LeftOutError if ``all`` had chosen it.
    Raises BrokerExitedError at the end if a broker has crashed, because the tests are not to blame for that.
    """
    cluster = sandbox.cluster
    mode = cluster.spec.mode if cluster.spec else cluster.peer_set.replication.name
    observation = Observation(sandbox.history, mode)
    earlier_sends = _count_test_sends(sandbox)
    with ExitStack() as stack:
        if planned is not None:
            _check_possible(planned, cluster)
            kind = type(planned.fault)
            if _hits_test_sends(kind):
                stack.enter_context(sandbox.intercepting_test_sends())
            injecting = _cluster_fault if is_cluster_fault(kind) else _message_fault
            stack.enter_context(injecting(sandbox, planned, observation))
        yield observation
    observation.test_sends = _count_test_sends(sandbox) - earlier_sends
    cluster.check_alive()


def _count_test_sends(sandbox: Sandbox) -> int:
    """Count the calls of ``Sandbox.send``, and the sends that the fixtures' producers have recorded."""
    return sandbox.test_sends + sum(1 for _ in sandbox.history.sends())


def _check_possible(planned: PlannedFault, cluster: Cluster) -> None:
    reason = planned.fault.unsupported_reason(cluster)
    if not reason and planned.is_optional and is_cluster_fault(type(planned.fault)):
        reason = cluster.peer_set.replication.no_election_reason
    if reason and planned.is_optional:
        raise LeftOutError(reason)
    if reason:
        raise cannot_here(planned.fault, reason)


@contextmanager
def _message_fault(sandbox: Sandbox, planned: PlannedFault, observation: Observation) -> Iterator[None]:
    with sandbox.inject(planned.fault) as injection:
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

    with ExitStack() as holding, ThreadPoolExecutor(thread_name_prefix="rmqkit-fault") as thread:
        send_arrived = holding.enter_context(sandbox.interceptor.holding_send(planned.nth))
        try:
            breaking = thread.submit(break_cluster)
            try:
                yield
            except BaseException:
                breaking.add_done_callback(_warn_of_error)  # it must not replace a Ctrl-C
                if send_arrived.is_set() and not breaking.done():
                    logger.warning("waiting until the fault %s has finished and is reverted", fault.kind)
                raise
        finally:
            tests_ended.set()
            send_arrived.set()
    observation.hits[planned.name] = breaking.result()


def _warn_of_error(future: Future[int]) -> None:
    if future.exception() is not None:
        logger.warning("the fault also failed: %s", future.exception())

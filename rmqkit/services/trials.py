"""Run the user's command without a fault, and then under each fault, each time in a new sandbox."""

from __future__ import annotations

import logging
import math
import re
import shlex
import shutil
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import asdict, dataclass, replace
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Annotated, Final

from rmqkit.artifacts.circumstances import read_circumstances
from rmqkit.artifacts.collect import ArtifactCollector, save_logs
from rmqkit.artifacts.run_folder import HISTORY
from rmqkit.bugs.matching import match_bugs
from rmqkit.checks import judge_clients, traces, traffic_of
from rmqkit.cluster.cluster import Cluster
from rmqkit.errors import FaultError, RmqkitError, UsageError, error_summary, installed_paths
from rmqkit.faults import Fault, MessageFault, inject
from rmqkit.faults.registry import FaultChoice, UnderTest, parse_faults
from rmqkit.history import History, save_history
from rmqkit.history.history import NO_EFFECT
from rmqkit.runs.options import Option, check_duration, command_line
from rmqkit.runs.recorder import unfinished, unused_folder
from rmqkit.services.command import Command, find_reports, read_reports, uncached_environment
from rmqkit.services.results import EXIT_CODE, FAILED, NO_FAULT, TIME_LIMIT, Attempt, Trial, TrialResults
from rmqkit.services.sandbox import SandboxPlan, start_sandbox
from rmqkit.signals import signals_deferred
from rmqkit.spec.security import HIDDEN, SECRET_NAME, hide_secrets
from rmqkit.waiting import Deadline

logger = logging.getLogger(__name__)


ACCEPTED_FILE: Final = "rmqkit-accepted.txt"
OUTPUT: Final = "output.log"
MAX_TRACES: Final = 200
_SECRET_OPTION: Final = re.compile(rf"(?i)(?<![\w-])(--?[\w.-]*(?:{SECRET_NAME.pattern})[\w.-]*[= \0])(?!-)[^\0]+")


@dataclass(frozen=True, slots=True, kw_only=True)
class TrialPlan:
    """The options of ``rmqkit run`` that are not about the cluster. Raises UsageError for an invalid value."""

    faults: Annotated[
        str | None, Option("repeat the command under these faults: all, or a list such as redeliver,busy:times=5,kill")
    ] = None
    namesrv_env: Annotated[
        tuple[str, ...], Option("also set this variable to the NameServer's address; repeatable", metavar="NAME")
    ] = ()
    junit: Annotated[
        tuple[str, ...], Option("the command's JUnit XML files; repeatable (default **/TEST-*.xml)", metavar="GLOB")
    ] = ()
    time_limit_s: Annotated[
        float | None,
        Option("the command fails if it takes longer (default, under a fault: 2m plus three times its first run)"),
    ] = None
    accepted: Annotated[str | None, Option(f"file of accepted failures (default {ACCEPTED_FILE})", metavar="FILE")] = (
        None
    )
    accept: Annotated[bool, Option("add the failures of this run to that file")] = False

    def __post_init__(self) -> None:
        for name in ("namesrv_env", "junit"):
            object.__setattr__(self, name, tuple(getattr(self, name)))
        for name in self.namesrv_env:
            if not name or "=" in name:
                raise UsageError(f"--namesrv-env {name!r} is not the name of a variable", hint="for example MQ_ADDRESS")
        if self.time_limit_s is not None:
            check_duration("--time-limit", self.time_limit_s)
        self.choices()

    def choices(self) -> list[FaultChoice]:
        """Return the faults to try. A named fault replaces the one of its kind in ``all``."""
        return [] if self.faults is None else parse_faults(self.faults, UnderTest.SERVICE)


def shown_command(argv: Sequence[str]) -> str:
    """Return a command for results, without the values of options and settings whose names suggest a secret."""
    words = _SECRET_OPTION.sub(rf"\1{HIDDEN}", "\0".join(argv)).split("\0")
    return shlex.join(map(hide_secrets, words))


def middle_send(history: History) -> int:
    """Return the number of the request in the middle of all sends. Sends in a row to one queue may be one batch."""
    queues = ((event.connection, event.topic, event.queue) for event in history.client_events() if event.kind == "send")
    return sum(1 for _ in groupby(queues)) // 2 + 1


def read_accepted(path: Path, *, missing_ok: bool) -> dict[str, set[str]]:
    """Return the accepted failures of each fault. Raises UsageError, which names an invalid line."""
    try:
        text = "" if missing_ok and path.parent.is_dir() and not path.exists() else path.read_text("utf-8-sig")
    except (OSError, ValueError) as error:
        raise UsageError(f"{path} cannot be read: {error}", hint="check the path; --accept creates the file") from error
    accepted: dict[str, set[str]] = {}
    for number, line in enumerate(text.splitlines(), 1):
        fault, _, name = " ".join(line.split()).partition(" ")
        if not fault or fault.startswith("#"):
            continue
        try:
            if not name:
                raise UsageError("it names no test", hint="for example: redeliver BillingTest.chargesOnce")
            if not _is_acceptable(fault, name):
                raise UsageError("this would hide every failure", hint="accept single tests instead")
            if fault != NO_FAULT:
                FaultChoice.parse(fault)
        except UsageError as error:
            raise UsageError(f"{path}, line {number}: {error.what}", hint=error.hint) from error
        accepted.setdefault(fault, set()).add(name)
    return accepted


def _is_acceptable(fault: str, name: str) -> bool:
    return fault != NO_FAULT or name not in (EXIT_CODE, TIME_LIMIT)


@dataclass(kw_only=True)
class TrialRunner:
    """Runs the trials of ``argv``, and writes the files of each attempt below ``folder``. Raises UsageError.

    ``serve`` runs the HTTP API for a cluster, and yields its environment variables. ``on_line`` gets the output of the
    command. ``results`` grows with each attempt, so it can be shown after an interruption, too.
    """

    argv: Sequence[str]
    sandbox: SandboxPlan
    plan: TrialPlan
    folder: Path
    serve: Callable[[Cluster], AbstractContextManager[Mapping[str, str]]]

    def __post_init__(self) -> None:
        if not shutil.which(self.argv[0]):
            hint = "give a program and its arguments after --, without quotes around them: rmqkit run -- mvn -q test"
            raise UsageError(f"{self.argv[0]!r} is not a program that can be run", hint=hint)
        if self.plan.faults:
            self.sandbox.require_consent()
        self._accepted_file = Path(self.plan.accepted or ACCEPTED_FILE)
        accepted = read_accepted(self._accepted_file, missing_ok=self.plan.accept or not self.plan.accepted)
        self.results = TrialResults(command=shown_command(self.argv), accepted=accepted)
        self._environment = uncached_environment()
        self._limit_s = self.plan.time_limit_s or math.inf

    def run(self) -> None:
        """Run all trials. An error of the cluster is raised in the first; later, it makes its trial INCONCLUSIVE."""
        try:
            self._run()
        except BaseException as error:
            for trial in self.results.trials[-1:]:
                trial.error = unfinished("run", error).splitlines()[0]
            raise

    def _run(self) -> None:
        first = Trial(NO_FAULT)
        history = self._try(first, None, None)
        traffic = traffic_of(history)
        if first.status is FAILED or not (traffic.sends or traffic.deliveries):
            if self.plan.faults:
                self.results.left_out[self.plan.faults] = "the run without a fault must pass first"
            return
        self._limit_s = self.plan.time_limit_s or 120 + 3 * first.attempts[-1].duration_s
        for choice in self.plan.choices():
            trial = Trial(choice.name, accepted={*first.accepted}, is_optional=choice.is_optional)
            trial.advice, trial.needs = installed_paths(choice.kind.advice), choice.kind.needs
            if (fault := choice.for_traffic(traffic)) is None:
                self.results.left_out[choice.name] = f"it needs {trial.needs}"
                continue
            try:
                self._try(trial, fault, replace(choice, nth=choice.nth or middle_send(history)))
            except RmqkitError as error:
                trial.error = error_summary(error)
                logger.warning("rmqkit: %s", error)

    def _try(self, trial: Trial, fault: Fault | None, choice: FaultChoice | None) -> History:
        """Make the attempts of a trial, and return the history of the last."""
        options = {**asdict(self.plan), "faults": choice and choice.name, "accept": None}
        repeat = command_line("run", **self.sandbox.complete().changed(), **options)
        trial.repeat = f"{repeat} -- {self.results.command}"
        trial.accepted |= self.results.accepted.get(trial.fault, set())
        self.results.trials.append(trial)
        when = f"under {trial.fault}" if fault else "without a fault"
        logger.info("running the command %s", when)
        history = self._attempt(trial, fault, choice)
        if self.plan.faults and trial.status is FAILED and not trial.has_violation:
            logger.info("it failed; running it again %s", when)
            history = self._attempt(trial, fault, choice)
        if self.plan.accept and not trial.missed and not any(attempt.doubts for attempt in trial.attempts):
            self._accept(trial)
        return history

    def _accept(self, trial: Trial) -> None:
        if names := [name for name in trial.new_failures if _is_acceptable(trial.fault, name)]:
            with self._accepted_file.open("a", encoding="utf-8") as file:
                file.write("\n" if file.tell() else "# Failures that rmqkit run accepts: FAULT TEST\n")
                file.writelines(f"{trial.fault} {name}\n" for name in names)
            trial.accepted.update(names)
            logger.warning("accepted in %s: %s", self._accepted_file, ", ".join(names))

    def _attempt(self, trial: Trial, fault: Fault | None, choice: FaultChoice | None) -> History:
        folder = unused_folder(self.folder / (fault.kind if fault else NO_FAULT))
        folder.mkdir(exist_ok=True)
        history, old_reports = History(), find_reports(self.plan.junit)
        with start_sandbox(self.sandbox, faults=[fault] if fault else [], history=history) as cluster:
            assert cluster.interceptor is not None
            self.results.build, self.results.addressing = cluster.describe_build(), cluster.interceptor.addressing
            try:
                command, hits = self._execute(cluster, fault, choice, log=folder / OUTPUT)
                cluster.check_alive()  # the tests are not to blame for a broker that crashed
                failed_tests, unread = read_reports(path for path, _ in find_reports(self.plan.junit) - old_reports)
                if not (failed_tests and self.plan.junit):  # named reports may be those of pytest or Go
                    failed_tests |= command.failed_tests
                attempt = Attempt(
                    folder=folder.name,
                    clients=judge_clients(history),
                    hits=hits,
                    exit_code=command.exit_code,
                    timed_out=command.timed_out,
                    failed_tests=failed_tests,
                    was_aborted=command.was_aborted,
                    unread_reports=unread,
                    duration_s=round(command.duration_s, 3),
                    mode=cluster.spec.mode if cluster.spec else cluster.peer_set.replication.name,
                    tail=list(command.tail),
                    traces=traces(history, limit=MAX_TRACES),
                )
                trial.attempts.append(attempt)
                if attempt.failures:
                    with (folder / OUTPUT).open(encoding="utf-8", errors="replace") as output:
                        run = read_circumstances(cluster, history, output=output)
                    bugs = match_bugs(attempt.clients, history, run, tests_failed=True)
                    trial.attempts[-1] = replace(attempt, known_bugs=bugs)
            finally:
                with signals_deferred():
                    save_history(history, folder / HISTORY)
                    if trial.failures or not trial.attempts:
                        save_logs(cluster, ArtifactCollector(folder))
        return history

    def _execute(
        self, cluster: Cluster, fault: Fault | None, choice: FaultChoice | None, *, log: Path
    ) -> tuple[Command, int | None]:
        """Run the command to its end, and return it with the hits of the fault."""
        interceptor = cluster.interceptor
        assert interceptor is not None
        with self.serve(cluster) as api:
            addresses = interceptor.environment() | dict.fromkeys(self.plan.namesrv_env, interceptor.namesrv_addr)
            env = {**self._environment, **addresses, **api}
            start = partial(Command, self.argv, env=env, log=log, limit_s=self._limit_s)
            if fault is None or choice is None:
                with start() as command:
                    command.wait()
                return command, None
            if reason := fault.unsupported_reason(cluster):
                raise FaultError(reason)
            injecting = inject(cluster, fault, history=interceptor.history, allow_quorum_loss=True, wait=False)
            if isinstance(fault, MessageFault):
                with injecting as injection, start() as command:
                    command.wait()
                return command, injection.hits
            with ExitStack() as holding:
                arrived = holding.enter_context(interceptor.holding_send(choice.nth))
                with start() as command:
                    if not command.wait(arrived.is_set):
                        return command, 0
                    if not fault.applies_quickly:
                        holding.close()
                    with injecting as injection:
                        in_time = command.exit_code is None or not fault.applies_quickly
                        holding.close()
                        end = Deadline.after(max(choice.hold_s or 10.0, fault.min_duration_s(cluster)))
                        command.wait(lambda: end.passed)
                    command.wait()
            return command, int(in_time and all(event.step != NO_EFFECT for event in injection.events))

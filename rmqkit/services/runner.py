"""The trials of ``rmqkit run``: each attempt executes the user's command in a new sandbox."""

from __future__ import annotations

import logging
import math
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Annotated, Final

from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.options import Option, check_duration, check_namesrv_env, command_line
from rmqkit.drills.artifacts.circumstances import read_circumstances
from rmqkit.drills.artifacts.collect import ArtifactCollector, save_logs
from rmqkit.drills.artifacts.run_folder import HISTORY
from rmqkit.drills.artifacts.saving import create_folder
from rmqkit.drills.bugs.matching import match_bugs
from rmqkit.drills.checks import traces
from rmqkit.drills.runs.recorder import unfinished
from rmqkit.errors import UsageError
from rmqkit.faults.registry import FaultChoice, UnderTest, parse_faults
from rmqkit.fields import changed_fields
from rmqkit.history import save_history
from rmqkit.services.accepted import ACCEPTED_FILE, accept_findings, read_accepted
from rmqkit.services.evidence.collector import Evidence, claim_project, runner_environment
from rmqkit.services.message_faults import MessageFault
from rmqkit.services.passwords import Passwords
from rmqkit.services.planning import PlannedFault, rounds_of
from rmqkit.services.results import NO_FAULT, Attempt, Trial, TrialResults
from rmqkit.services.sandbox import Sandbox, SandboxPlan, sandbox_around, sandbox_cluster
from rmqkit.services.supply import ClusterSupply
from rmqkit.services.trials import Engine, under_faults
from rmqkit.system.platforms import join_command
from rmqkit.system.signals import signals_deferred

logger = logging.getLogger(__name__)

OUTPUT: Final = "output.log"
MAX_TRACES: Final = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class TrialPlan:
    """The options of ``rmqkit run`` that are not about the cluster. Raises UsageError for an invalid value."""

    faults: Annotated[
        str | None, Option("repeat the command under these faults: all, or a list such as redeliver,busy:times=5,kill")
    ] = None
    test_group: Annotated[
        tuple[str, ...],
        Option("faults spare this producer or consumer group of the tests; repeatable", metavar="GLOB"),
    ] = ()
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
    accepted: Annotated[
        str | None, Option(f"file of accepted failures (default {ACCEPTED_FILE})", metavar="FILE", in_file=False)
    ] = None
    accept: Annotated[bool, Option("add the failures of this run to that file", in_file=False)] = False

    def __post_init__(self) -> None:
        check_namesrv_env(self.namesrv_env)
        if self.time_limit_s is not None:
            check_duration("--time-limit", self.time_limit_s)
        self.choices()

    def choices(self) -> list[FaultChoice]:
        """Return the faults to try."""
        if self.faults is None or self.faults == NO_FAULT:
            return []
        return parse_faults(self.faults, UnderTest.SERVICE)


def shown_command(argv: Sequence[str]) -> str:
    """Return a command for results, without its passwords."""
    return join_command(without_passwords(argv))


def without_passwords(argv: Sequence[str]) -> list[str]:
    """Return a command without the values of options and settings whose names suggest a secret."""
    passwords = Passwords(urls=[], commands=[], environ={})  # a password such as "test" is also an ordinary argument
    return passwords.hide_in_command(argv)


def repeat_command(
    argv: Sequence[str],
    plan: TrialPlan,
    sandbox_plan: SandboxPlan,
    *,
    fault: str,
    from_file: Mapping[str, object] | None = None,
) -> str:
    """Return the command line that repeats one trial, in a project whose rmqkit.toml sets ``from_file``."""
    defaults = {"faults": NO_FAULT, **(from_file or {})}
    one_trial = replace(plan, faults=fault, accept=False)
    options = changed_fields(sandbox_plan.complete(), defaults) | changed_fields(one_trial, defaults)
    return f"{command_line('run', **options)} -- {shown_command(argv)}"


@dataclass(kw_only=True)
class CommandRunner:
    """Runs the trials of ``argv``, and writes the files of each attempt below ``folder``. Raises UsageError.

    ``serve`` runs the HTTP API for a sandbox, and yields its environment variables. ``results`` grows with each
    attempt, so it can be shown after an interruption, too.
    """

    argv: Sequence[str]
    plan: TrialPlan
    sandbox_plan: SandboxPlan
    from_file: Mapping[str, object] | None = None
    folder: Path
    serve: Callable[[Sandbox], AbstractContextManager[Mapping[str, str]]]

    def __post_init__(self) -> None:
        if not shutil.which(self.argv[0]):
            hint = "give a program and its arguments after --, without quotes around them: rmqkit run -- mvn -q test"
            raise UsageError(f"{self.argv[0]!r} is not a program that can be run", hint=hint)
        if self.plan.choices():
            self.sandbox_plan.require_consent()
        self._accepted_file = Path(self.plan.accepted or ACCEPTED_FILE)
        accepted = read_accepted(self._accepted_file, missing_ok=self.plan.accept or not self.plan.accepted)
        self.results = TrialResults(command=shown_command(self.argv), accepted=accepted)
        self._clusters = ClusterSupply(lambda: sandbox_cluster(self.sandbox_plan))
        self._later_rounds = rounds_of(self.plan.choices())
        self._round_name = NO_FAULT
        self._run_starts: list[float] = []
        self._environment = runner_environment()

    def run(self) -> None:
        """Run all trials. An error of the cluster is raised in the first; later, it makes its trial INCONCLUSIVE."""
        engine = Engine(self.results, self._make_attempt, self.plan.test_group)
        rounds = self._later_rounds
        try:
            with claim_project(self.argv), closing(self._clusters):
                engine.try_without_fault(confirm=bool(rounds) or self.plan.accept)
                self._accept()
                for index, each in enumerate(rounds):
                    self._round_name = each.name
                    self._later_rounds = [later for later in rounds[index + 1 :] if engine.would_try(later.choices)]
                    engine.try_round(each.choices)
                engine.try_control()
            self._accept()
        except BaseException as error:
            self._note_unfinished(unfinished("run", error).splitlines()[0])
            raise

    def _note_unfinished(self, reason: str) -> None:
        """An unfinished run cannot pass, but a failure that it has seen stays a failure."""
        for later in self._later_rounds:
            for choice in later.choices:
                self.results.left_out[choice.name] = reason
        if self.results.trials and not self.results.trials[-1].has_failed:
            self.results.trials[-1].error = reason

    def _accept(self) -> None:
        if self.plan.accept:
            accept_findings(self.results, self._accepted_file)

    def _make_attempt(self, trial: Trial, faults: Sequence[PlannedFault]) -> None:
        self._report_progress(trial)
        if len(faults) > 1:
            repeated = self._round_name
            folder = create_folder(self.folder / self._round_name)
        else:
            repeated = trial.name
            folder = create_folder(self.folder / (faults[0].fault.kind if faults else NO_FAULT))
        trial.repeat = repeat_command(self.argv, self.plan, self.sandbox_plan, fault=repeated, from_file=self.from_file)
        with self._cluster_for(faults) as cluster, sandbox_around(cluster, self.sandbox_plan) as sandbox:
            if self._later_rounds and not self._later_rounds[0].breaks_cluster and cluster.is_disposable:
                self._clusters.prepare()
            self.results.build = sandbox.cluster.describe_build()
            self.results.addressing = sandbox.addressing
            try:
                attempt = self._execute(sandbox, faults, folder)
                trial.attempts.append(attempt)
                if attempt.failures:
                    trial.attempts[-1] = _with_known_bugs(attempt, sandbox, log=folder / OUTPUT)
            finally:
                with signals_deferred():
                    save_history(sandbox.whole_history, folder / HISTORY)
                    if trial.failures or not trial.attempts:
                        save_logs(sandbox.cluster, ArtifactCollector(folder))

    def _cluster_for(self, faults: Sequence[PlannedFault]) -> AbstractContextManager[Cluster]:
        if faults and not isinstance(faults[0].fault, MessageFault):
            return sandbox_cluster(self.sandbox_plan, faults[0].fault)
        return self._clusters.take()

    def _report_progress(self, trial: Trial) -> None:
        """Log the run that begins. The total and the estimate ``left_s`` assume that no further run fails."""
        self._run_starts.append(time.monotonic())
        if not trial.faults:
            again = " again" if len(self._run_starts) > 1 else ""
            logger.info("running the tests%s without a fault", again)
            return
        again = " again" if trial.attempts or trial.spared else ""
        number = len(self._run_starts)
        later = len(self._later_rounds)
        left_s = (1 + later) * median(end - start for start, end in pairwise(self._run_starts))
        names = ", ".join(fault.name for fault in trial.faults)
        logger.info("run %d of %d:%s under %s", number, number + later, again, names, extra={"left_s": left_s})

    def _execute(self, sandbox: Sandbox, faults: Sequence[PlannedFault], folder: Path) -> Attempt:
        evidence = Evidence(self.argv, junit=self.plan.junit, folder=folder)
        addresses = sandbox.environment() | dict.fromkeys(self.plan.namesrv_env, sandbox.namesrv_addr)
        for_fixtures = {"RMQKIT_RUN_CLUSTER": sandbox.cluster.name, "RMQKIT_RUN_NAMESRV": sandbox.namesrv_addr}
        with self.serve(sandbox) as api, under_faults(sandbox, faults) as observation:
            env = {**self._environment, **addresses, **for_fixtures, **api}
            command = evidence.run(env=env, log=folder / OUTPUT, limit_s=self._limit_s())
        attempt = evidence.add_to(observation.attempt(), command)
        return replace(attempt, folder=folder.name, traces=traces(observation.history, limit=MAX_TRACES))

    def _limit_s(self) -> float:
        if self.plan.time_limit_s is not None:
            return self.plan.time_limit_s
        baseline, *later = self.results.trials
        if not later:
            return math.inf
        return 120 + 3 * baseline.attempts[-1].duration_s


def _with_known_bugs(attempt: Attempt, sandbox: Sandbox, *, log: Path) -> Attempt:
    with log.open(encoding="utf-8", errors="replace") as output:
        circumstances = read_circumstances(sandbox.cluster, sandbox.whole_history, output=output)
    bugs = match_bugs(attempt.clients, sandbox.whole_history, circumstances, tests_failed=True)
    return replace(attempt, known_bugs=bugs)

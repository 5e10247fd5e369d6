"""The trials of ``rmqkit run``: each attempt executes the user's command in a new sandbox."""

from __future__ import annotations

import math
import re
import shlex
import shutil
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Final

from rmqkit.artifacts.circumstances import read_circumstances
from rmqkit.artifacts.collect import ArtifactCollector, save_logs
from rmqkit.artifacts.run_folder import HISTORY
from rmqkit.artifacts.saving import create_folder
from rmqkit.bugs.matching import match_bugs
from rmqkit.checks import traces
from rmqkit.errors import UsageError
from rmqkit.faults import Fault
from rmqkit.faults.registry import FaultChoice, UnderTest, parse_faults
from rmqkit.fields import changed_fields
from rmqkit.history import save_history
from rmqkit.runs.options import Option, check_duration, command_line
from rmqkit.runs.recorder import unfinished
from rmqkit.services.accepted import ACCEPTED_FILE, accept_findings, read_accepted
from rmqkit.services.evidence.collector import Evidence, claim_project, runner_environment
from rmqkit.services.results import NO_FAULT, Attempt, Trial, TrialResults
from rmqkit.services.sandbox import Sandbox, SandboxPlan
from rmqkit.services.trials import PlannedFault, try_fault, try_without_fault, under_fault
from rmqkit.signals import signals_deferred
from rmqkit.spec.security import HIDDEN, SECRET_NAME, hide_secrets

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
    accepted: Annotated[
        str | None, Option(f"file of accepted failures (default {ACCEPTED_FILE})", metavar="FILE", in_file=False)
    ] = None
    accept: Annotated[bool, Option("add the failures of this run to that file", in_file=False)] = False

    def __post_init__(self) -> None:
        for name in self.namesrv_env:
            if not name or "=" in name:
                raise UsageError(f"--namesrv-env {name!r} is not the name of a variable", hint="for example MQ_ADDRESS")
        if self.time_limit_s is not None:
            check_duration("--time-limit", self.time_limit_s)
        self.choices()

    def choices(self) -> list[FaultChoice]:
        """Return the faults to try."""
        if self.faults is None or self.faults == NO_FAULT:
            return []
        return parse_faults(self.faults, UnderTest.SERVICE)


def shown_command(argv: Sequence[str]) -> str:
    """Return a command for results, without the values of options and settings whose names suggest a secret."""
    words = _SECRET_OPTION.sub(rf"\1{HIDDEN}", "\0".join(argv)).split("\0")
    return shlex.join(map(hide_secrets, words))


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
    start_sandbox: Callable[[SandboxPlan, Fault | None], AbstractContextManager[Sandbox]]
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
        self._environment = runner_environment()

    def run(self) -> None:
        """Run all trials. An error of the cluster is raised in the first; later, it makes its trial INCONCLUSIVE."""
        with claim_project(self.argv):
            self._run_trials()

    def _run_trials(self) -> None:
        choices = self.plan.choices()
        try:
            try_without_fault(self.results, self._make_attempt, confirm=bool(choices))
            self._accept()
            for choice in choices:
                try_fault(self.results, choice, self._make_attempt)
            self._accept()
        except BaseException as error:
            if self.results.trials:
                self.results.trials[-1].error = unfinished("run", error).splitlines()[0]
            raise

    def _accept(self) -> None:
        if self.plan.accept:
            accept_findings(self.results, self._accepted_file)

    def _make_attempt(self, trial: Trial, planned: PlannedFault | None) -> None:
        trial.repeat = repeat_command(
            self.argv, self.plan, self.sandbox_plan, fault=trial.name, from_file=self.from_file
        )
        fault = planned.fault if planned else None
        folder = create_folder(self.folder / (fault.kind if fault else NO_FAULT))
        with self.start_sandbox(self.sandbox_plan, fault) as sandbox:
            self.results.build = sandbox.cluster.describe_build()
            self.results.addressing = sandbox.addressing
            try:
                attempt = self._execute(sandbox, planned, folder)
                trial.attempts.append(attempt)
                if attempt.failures:
                    trial.attempts[-1] = _with_known_bugs(attempt, sandbox, log=folder / OUTPUT)
            finally:
                with signals_deferred():
                    save_history(sandbox.whole_history, folder / HISTORY)
                    if trial.failures or not trial.attempts:
                        save_logs(sandbox.cluster, ArtifactCollector(folder))

    def _execute(self, sandbox: Sandbox, planned: PlannedFault | None, folder: Path) -> Attempt:
        evidence = Evidence(self.argv, junit=self.plan.junit, folder=folder)
        addresses = sandbox.environment() | dict.fromkeys(self.plan.namesrv_env, sandbox.namesrv_addr)
        with self.serve(sandbox) as api, under_fault(sandbox, planned) as observation:
            env = {**self._environment, **addresses, **api}
            command = evidence.run(env=env, log=folder / OUTPUT, limit_s=self._limit_s(planned))
        attempt = evidence.add_to(observation.attempt(), command)
        return replace(attempt, folder=folder.name, traces=traces(observation.history, limit=MAX_TRACES))

    def _limit_s(self, planned: PlannedFault | None) -> float:
        if self.plan.time_limit_s is not None:
            return self.plan.time_limit_s
        if planned is None:
            return math.inf
        baseline = self.results.trials[0]
        return 120 + 3 * baseline.attempts[-1].duration_s


def _with_known_bugs(attempt: Attempt, sandbox: Sandbox, *, log: Path) -> Attempt:
    with log.open(encoding="utf-8", errors="replace") as output:
        circumstances = read_circumstances(sandbox.cluster, sandbox.whole_history, output=output)
    bugs = match_bugs(attempt.clients, sandbox.whole_history, circumstances, tests_failed=True)
    return replace(attempt, known_bugs=bugs)

"""What the command and the fixture add to an audit: accepted findings, commands to repeat, and hidden passwords."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import replace
from pathlib import Path

from rmqkit.audit.judgement import accepted_name, assess, open_gaps, unaccepted
from rmqkit.audit.plan import AuditPlan
from rmqkit.audit.questions import toml_answers
from rmqkit.audit.runner import Auditor
from rmqkit.audit.summary import AuditSummary
from rmqkit.checks import Party, VerdictStatus
from rmqkit.runs.recorder import unfinished
from rmqkit.services.accepted import ACCEPTED_FILE, AUDIT_PREFIX, add_accepted, read_accepted
from rmqkit.services.assessment import Assessment, Outcome
from rmqkit.services.runner import OUTPUT
from rmqkit.services.sandbox import Sandbox
from rmqkit.spec.layout import LOOPBACK
from rmqkit.system.platforms import join_command

logger = logging.getLogger(__name__)


class AuditSession:
    """One audit, which writes its logs into ``folder``. ``argv`` generates the traffic. Raises UsageError.

    ``test`` is the pytest test that runs it. The result shows no commands or addresses, which may contain secrets.
    """

    def __init__(
        self,
        plan: AuditPlan,
        argv: Sequence[str],
        *,
        folder: Path,
        advertise: str = LOOPBACK,
        test: str = "",
    ) -> None:
        self._plan = plan
        self._folder = folder
        self._test = test
        self._build = ""
        self._unfinished = ""
        self._accepted_file = Path(plan.accepted or ACCEPTED_FILE)
        self._accepted = read_accepted(self._accepted_file, missing_ok=plan.accept or not plan.accepted, for_audit=True)
        self._auditor = Auditor(plan=plan, argv=argv, folder=folder, advertise=advertise)
        self._passwords = self._auditor.passwords

    def run(self, opening: AbstractContextManager[Sandbox]) -> None:
        """Check the plan, enter the sandbox, and audit the services. :meth:`summary` also works after an error."""
        try:
            with self._passwords.hiding(), closing(self._auditor):
                self._auditor.check()
                logger.warning("Your handlers will run many times, with their real outside calls, such as payments.")
                with opening as sandbox:
                    self._build = sandbox.cluster.describe_build()
                    self._auditor.run(sandbox)
        except BaseException as error:
            self._unfinished = unfinished("audit", error).splitlines()[0]
            raise
        finally:
            (self._folder / OUTPUT).unlink(missing_ok=True)  # it may have headers, or the answer to a login
        if self._plan.accept:
            self._accept()

    @property
    def has_result(self) -> bool:
        """Whether there is more to show than an error."""
        return bool(self._auditor.results) or not self._unfinished

    def summary(self) -> AuditSummary:
        """Return the result so far."""
        logs = sorted(self._folder.glob("*.log"))
        return AuditSummary(
            build=self._build,
            assessment=self._assess(),
            logs=[log.name for log in logs],
        )

    def _repeat(self, party: Party, experiment: str) -> str:
        if self._test:
            return join_command(["pytest", self._passwords.hide(self._test)])
        options = join_command(["--only", party.group or party.topic, "--experiment", experiment])
        return f"rmqkit audit {options} …"

    def _assess(self) -> Assessment:
        """An unfinished audit cannot pass, but a failure that it has seen stays a failure."""
        notes = [*self._auditor.notes, f"build: {self._build}"]
        assessment = assess(self._auditor.results, accepted=self._accepted, repeat=self._repeat, notes=notes)
        if not self._unfinished:
            return replace(assessment, answers=self._answers())
        if assessment.status is VerdictStatus.FAILED:
            return replace(assessment, reason=f"{assessment.reason}; {self._unfinished}")
        return replace(assessment, status=VerdictStatus.INCONCLUSIVE, reason=self._unfinished)

    def _answers(self) -> dict[str, list[str]]:
        """Return the lines that settle all questions and gaps, by the name of their file."""
        remaining = unaccepted(self._auditor.results, self._accepted)
        questions = [each for each in remaining if each.outcome is Outcome.REVIEW]
        undeclarable = [each for each in questions if not each.declarations and not each.repair_time_s]
        lines = {
            f"{AUDIT_PREFIX}{each.experiment} {accepted_name(each)}" for each in undeclarable + open_gaps(remaining)
        }
        answers = {"rmqkit.toml": toml_answers(remaining, self._plan), str(self._accepted_file): sorted(lines)}
        return {file: lines for file, lines in answers.items() if lines}

    def _accept(self) -> None:
        remaining = unaccepted(self._auditor.results, self._accepted)
        pairs = sorted({(each.experiment, accepted_name(each)) for each in remaining})
        for experiment, name in pairs:
            self._accepted.setdefault(experiment, set()).add(name)
        add_accepted([(AUDIT_PREFIX + experiment, name) for experiment, name in pairs], self._accepted_file)

"""The answer about a service: a verdict, findings, and a table of senders and handlers. It knows nothing of trials."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Any

from rmqkit.drills.checks import Party, Trace, VerdictStatus


class Outcome(StrEnum):
    """The result of a finding or a cell, from the worst to the least informative. docs/run.md describes them."""

    FAILED = "FAILED"
    LOST = "LOST"
    REVIEW = "review"
    FLAKY = "FLAKY"
    INCONCLUSIVE = "INCONCLUSIVE"
    ACCEPTED = "accepted"
    REACHED = "reached"
    SURVIVED = "survived"
    NOT_TESTED = "not tested"

    @property
    def rank(self) -> int:
        """0 for the worst."""
        return list(Outcome).index(self)


@dataclass(frozen=True, slots=True)
class Cell:
    """``reason`` says why something was not tested."""

    outcome: Outcome
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Row:
    """A sender or handler, with a cell for each column. All rows of one role have the same columns."""

    party: Party
    cells: Mapping[str, Cell]

    @property
    def was_tested(self) -> bool:
        return any(cell.outcome is not Outcome.NOT_TESTED for cell in self.cells.values())


@dataclass(frozen=True, slots=True)
class DataRow:
    """A column, table or topic: its value ``before`` a step, after an undisturbed run, and after an experiment."""

    place: str
    before: str
    expected: str
    seen: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceFinding:
    """One reason why the run cannot pass."""

    outcome: Outcome
    title: str
    parties: Sequence[Party] = ()
    """The senders and handlers that the evidence points to, if any."""
    faults: Sequence[str] = ()
    failures: Sequence[str] = ()
    """The names under which it can be accepted, such as those of tests."""
    triggers: Sequence[str] = ()
    """The requests or incoming messages that show it. They are of one kind."""
    source: Sequence[str] = ()
    """Where the service's code writes or sends."""
    evidence: Sequence[str] = ()
    data: Sequence[DataRow] = ()
    errors: Sequence[str] = ()
    """What the service logged during the experiment."""
    advice: str = ""
    trace: Trace | None = None
    """A message that it is about."""
    tail: Sequence[str] = ()
    """The end of the command's output, if nothing else explains a failure."""
    repeat: str = ""

    def as_dict(self) -> dict[str, Any]:
        trace = self.trace.as_dict() if self.trace else None
        return {**asdict(replace(self, trace=None)), "trace": trace}


@dataclass(frozen=True, slots=True, kw_only=True)
class Assessment:
    """The ``findings`` begin with the worst. Accepted ones are not among them."""

    status: VerdictStatus
    reason: str
    findings: Sequence[ServiceFinding] = ()
    rows: Sequence[Row] = ()
    notes: Sequence[str] = ()
    answers: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """For the name of a file, the lines that would answer the open questions."""

    def as_dict(self) -> dict[str, Any]:
        """Return plain values for JSON."""
        return {
            "status": str(self.status),
            "reason": self.reason,
            "findings": [finding.as_dict() for finding in self.findings],
            "table": [asdict(row) for row in self.rows],
            "notes": list(self.notes),
            "answers": {file: list(lines) for file, lines in self.answers.items()},
        }

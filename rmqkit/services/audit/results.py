"""What the experiments of an audit have shown."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, ClassVar

from rmqkit.drills.checks import Party
from rmqkit.errors import RmqkitError
from rmqkit.services.assessment import Assessment, DataRow, Outcome
from rmqkit.services.audit.roles import Declaration


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The judgement of one experiment: FAILED, REVIEW, SURVIVED or NOT_TESTED. ``assess`` may make it ACCEPTED.

    A result that is NOT_TESTED is a *gap*. Its ``text`` is the reason, and its ``advice`` the remedy.
    """

    experiment: str
    """The name of the experiment, or of the kind of gap."""
    column: str = ""
    """Empty if the result is about all experiments."""
    party: Party | None = None
    subject: str = ""
    """The request, tag or table that it is about. It is the same in each audit."""
    trigger: str = ""
    kind_number: int = 0
    """These two are those of its step."""
    outcome: Outcome
    text: str = ""
    """The title of a finding without the group, as in "does its work twice if …", or why nothing was tested."""
    source: Sequence[str] = ()
    evidence: Sequence[str] = ()
    data: Sequence[DataRow] = ()
    errors: Sequence[str] = ()
    advice: str = ""
    """The results for one kind of step with the same advice become one finding."""
    hint: str = ""
    """How to declare that the data is not work."""
    notes: Sequence[str] = ()
    """Remarks about the party, each without its subject."""
    ignored: Mapping[str, str] = field(default_factory=dict)
    """The tables and columns whose differences did not count, with the reason."""
    places: Sequence[str] = ()
    """The data on which a failure rests, if declaring all of it would end the failure."""
    is_essential: bool = False
    """Whether the places are an amount, its messages or all of its work, so that no hint offers to ignore them."""
    is_doubled: bool = False
    """Whether it shows work that was done twice."""
    declarations: Sequence[Declaration] = ()
    """The roles that would explain it."""
    repair_time_s: float | None = None
    """A longer ``--repair-time`` that would settle it."""

    @property
    def is_finding(self) -> bool:
        return self.outcome in (Outcome.FAILED, Outcome.REVIEW)


def gap(kind: str, reason: str, remedy: str, *, party: Party | None = None, subject: str = "") -> Result:
    """Return the result for something that was seen, but got no experiment."""
    return Result(experiment=kind, party=party, subject=subject, outcome=Outcome.NOT_TESTED, text=reason, advice=remedy)


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditSummary:
    """The result of an audit as it is shown and saved. ``logs`` names the files with the output of the services."""

    command: ClassVar[str] = "rmqkit audit"
    """Without its arguments, which may contain secrets."""

    build: str
    assessment: Assessment
    logs: Sequence[str] = ()

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)


class UntestableError(RmqkitError):
    """A step or an experiment cannot be tested. This is a gap, and the hint is its remedy."""

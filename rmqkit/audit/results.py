"""What the experiments of an audit have shown."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from rmqkit.audit.roles import Declaration
from rmqkit.checks import Party
from rmqkit.services.assessment import Outcome


class Mistake(Enum):
    """What a service does wrong. Several experiments can show the same mistake."""

    DOUBLED = auto()
    LOST = auto()
    DIFFERENT = auto()
    UNSENT = auto()
    ORPHAN = auto()
    """A message goes out without its data."""
    CHECK_BACK = auto()
    """A check-back gets a wrong answer or none."""
    OPEN_TRANSACTION = auto()
    BREAKDOWN = auto()
    """The service exits or hangs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The judgement of one experiment: FAILED, REVIEW, SURVIVED or NOT_TESTED. ``assess`` may make it ACCEPTED."""

    experiment: str
    column: str
    outcome: Outcome
    text: str = ""
    """The title of a finding without the group, as in "does its work twice if …", or why nothing was tested."""
    mistake: Mistake | None = None
    """The results of one party with the same mistake become one finding."""
    evidence: Sequence[str] = ()
    advice: str = ""
    notes: Sequence[str] = ()
    """Remarks about the party, each without its subject."""
    ignored: Mapping[str, str] = field(default_factory=dict)
    """The tables and columns whose differences did not count, with the reason."""
    places: Sequence[str] = ()
    """The data on which a failure rests, if declaring all of it would end the failure."""
    declarations: Sequence[Declaration] = ()
    """The roles that would explain it."""
    repair_time_s: float | None = None
    """A longer ``--repair-time`` that would settle it."""

    @property
    def is_finding(self) -> bool:
        return self.outcome in (Outcome.FAILED, Outcome.REVIEW)


@dataclass(frozen=True, slots=True)
class Examination:
    """Some results for one kind of request or message. ``untested`` says why there are none."""

    party: Party
    results: Sequence[Result] = ()
    untested: str = ""


Report = Callable[[Examination], None]
"""Takes each result as soon as it is known, so that no later error can lose it."""

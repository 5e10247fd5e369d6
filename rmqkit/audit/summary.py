"""The result of an audit as it is shown and saved. Reading it needs no database driver."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any, ClassVar

from rmqkit.services.assessment import Assessment


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditSummary:
    """``logs`` has the names of the files with the output of the services."""

    command: ClassVar[str] = "rmqkit audit"
    """Without its arguments, which may contain secrets."""

    build: str
    assessment: Assessment
    logs: Sequence[str] = ()

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)

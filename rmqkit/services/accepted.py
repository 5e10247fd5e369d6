"""The file of the failures that ``rmqkit run`` accepts. Each line has a fault and a test."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Final

from rmqkit.errors import UsageError
from rmqkit.faults.registry import FaultChoice
from rmqkit.services.results import EXIT_CODE, NO_FAULT, TIME_LIMIT, Trial

logger = logging.getLogger(__name__)

ACCEPTED_FILE: Final = "rmqkit-accepted.txt"


def read_accepted(path: Path, *, missing_ok: bool) -> dict[str, set[str]]:
    """Return the accepted failures of each fault. Raises UsageError, which names an invalid line."""
    try:
        if missing_ok and path.parent.is_dir() and not path.exists():
            return {}
        text = path.read_text("utf-8-sig")
    except (OSError, ValueError) as error:
        raise UsageError(f"{path} cannot be read: {error}", hint="check the path; --accept creates the file") from error
    accepted: dict[str, set[str]] = {}
    for number, line in enumerate(text.splitlines(), 1):
        fault, _, name = " ".join(line.split()).partition(" ")
        if not fault or fault.startswith("#"):
            continue
        try:
            _check_line(fault, name)
        except UsageError as error:
            raise UsageError(f"{path}, line {number}: {error.what}", hint=error.hint) from error
        accepted.setdefault(fault, set()).add(name)
    return accepted


def accept_failures(trial: Trial, path: Path) -> None:
    """Accept the new failures of a trial and add them to the file, unless its evidence is incomplete."""
    if trial.error or trial.missed or any(attempt.doubts for attempt in trial.attempts):
        return
    names = [name for name in trial.new_failures if _is_acceptable(trial.fault, name)]
    if not names:
        return
    with path.open("a", encoding="utf-8") as file:
        file.write("\n" if file.tell() else "# Failures that rmqkit run accepts: FAULT TEST\n")
        file.writelines(f"{trial.fault} {name}\n" for name in names)
    trial.accepted.update(names)
    logger.warning("accepted in %s: %s", path, ", ".join(names))


def _check_line(fault: str, name: str) -> None:
    if not name:
        raise UsageError("it names no test", hint="for example: redeliver BillingTest.chargesOnce")
    if not _is_acceptable(fault, name):
        raise UsageError("this would hide every failure", hint="accept single tests instead")
    if fault != NO_FAULT:
        FaultChoice.parse(fault)


def _is_acceptable(fault: str, name: str) -> bool:
    return fault != NO_FAULT or name not in (EXIT_CODE, TIME_LIMIT)

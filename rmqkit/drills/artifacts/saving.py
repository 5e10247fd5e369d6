"""Find a place for the folder of a run, and save it there. Every command and the pytest plugin use :func:`save_run`."""

import logging
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from rmqkit.clock import unix_s
from rmqkit.drills.artifacts.collect import LOGS
from rmqkit.drills.artifacts.saved_runs import RunFolder, write_artifacts
from rmqkit.errors import RmqkitError

logger = logging.getLogger(__name__)


RUNS_FOLDER: Final = Path("rmqkit-runs")
"""The default folder for results."""


def save_run(
    name: str,
    *,
    preferred: Path | None = None,
    root: Path | None = None,
    argv: Sequence[str],
    summary: Mapping[str, Any],
    beside: Path,
    **contents: Any,
) -> RunFolder | None:
    """Save a run as :func:`write_with_fallback` does, if need be without its logs.

    ``summary``, ``beside`` and ``contents`` are the arguments of :func:`write_artifacts`.
    """
    command = argv or [Path(sys.argv[0]).name]  # the arguments of another program may contain secrets
    notes = list(summary.get("notes", ()))

    def write(folder: Path) -> RunFolder:
        return write_artifacts(folder, command=command, summary={**summary, "notes": notes}, beside=beside, **contents)

    saved = write_with_fallback(write, name, preferred=preferred, root=root)
    logs = list(beside.rglob(LOGS))
    if saved is not None or not logs:
        return saved
    logger.warning("rmqkit: trying again without the logs, which take the most space")
    for folder in logs:
        shutil.rmtree(folder, ignore_errors=True)
    notes.append("The logs were left out, because the run could not be saved with them")
    return write_with_fallback(write, name, preferred=preferred, root=root)


def write_with_fallback[T](
    write: Callable[[Path], T], name: str, *, preferred: Path | None = None, root: Path | None = None
) -> T | None:
    """Call ``write`` with an empty folder: ``preferred``, else ``name`` in ``root``, else a temporary one.

    ``root`` is :data:`RUNS_FOLDER` by default. Returns the result of the first call that succeeds, or None. Logs errors
    instead of raising them: the exit code of a run is its verdict, even if the disk is full.
    """
    for attempt, folder in enumerate(_places(name, preferred, root or RUNS_FOLDER)):
        try:
            created = create_folder(folder, reuse_empty=folder == preferred)
            written = write(created)
        except (RmqkitError, OSError) as error:
            reason = error.what if isinstance(error, RmqkitError) else error
            logger.warning("rmqkit: nothing was saved in %s: %s", folder, reason)
        else:
            if attempt:
                logger.warning("rmqkit: kept in %s instead", created)
            return written
    logger.warning("rmqkit: the run could not be written anywhere")
    return None


def _places(name: str, preferred: Path | None, root: Path) -> Iterator[Path]:
    if preferred is not None:
        yield preferred
    yield root / name
    with suppress(OSError):
        temporary = Path(tempfile.mkdtemp(prefix="rmqkit-artifacts-"))
        yield temporary / name
        shutil.rmtree(temporary)  # only reached if nothing could be saved there


def create_folder(folder: Path, *, reuse_empty: bool = False) -> Path:
    """Create ``folder``, or ``folder-2`` and so on if that name is taken, and return it. Raises OSError.

    Parallel runs may choose the same name at the same time.
    """
    if reuse_empty and folder.is_dir() and not any(folder.iterdir()):
        return folder
    folder.parent.mkdir(parents=True, exist_ok=True)
    candidate = folder
    number = 1
    while True:
        with suppress(FileExistsError):
            candidate.mkdir()
            return candidate
        number += 1
        candidate = folder.with_name(f"{folder.name}-{number}")


def timestamped_name(name: str, began: float | None = None) -> str:
    """Return ``name`` with the time ``began`` (seconds since the epoch, by default now) as a prefix."""
    return f"{datetime.fromtimestamp(began or unix_s(), tz=UTC):%Y%m%dT%H%M%SZ}-{name}"

"""The folder of a run."""

from __future__ import annotations

import importlib
import json
import os
import platform
import shlex
import shutil
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from rmqkit import __version__
from rmqkit.checks import Thresholds, Verdict
from rmqkit.checks.verdict import ADVICE
from rmqkit.errors import MachineError, UsageError
from rmqkit.history import History, load_history, save_history

_ESCAPES = {"<": "&lt;", ">": "&gt;", **{mark: f"\\{mark}" for mark in "\\|`*_[#"}}
_WINDOWS = 10


def render_markdown(
    verdict: Verdict, *, title: str, summary: Mapping[str, Any], command: Sequence[str] = (), at: str = ""
) -> str:
    """Return a verdict as Markdown: a table of numbers, and every finding with advice."""
    lines = [f"## {verdict.status}: {escape_markdown(title)}", "", "| | |", "|---|---|"]
    lines += [f"| {name} | {value} |" for name, value in _table_rows(verdict, summary, command, at)]
    for heading, findings in (
        ("Violations", verdict.violations),
        ("What the verdict lacks", verdict.doubts),
        ("Notes", verdict.notes),
    ):
        if findings:
            lines += ["", f"### {heading}", ""]
        for finding in findings:
            lines.append(f"- {escape_markdown(finding.text)}")
            if finding.ids:
                lines.append(f"  - for example {', '.join(map(escape_markdown, finding.ids))}")
            if finding.kind in ADVICE and heading != "Notes":
                lines.append(f"  - {escape_markdown(ADVICE[finding.kind])}")
    if notes := summary.get("notes"):
        lines += ["", "### About the run", "", *(f"- {escape_markdown(str(note))}" for note in notes)]
    return "\n".join(lines) + "\n"


def _table_rows(
    verdict: Verdict, summary: Mapping[str, Any], command: Sequence[str], at: str
) -> Iterator[tuple[str, str]]:
    numbers = verdict.numbers
    outcomes = ", ".join(f"{numbers[outcome]} {outcome}" for outcome in ("acknowledged", "refused", "unknown"))
    yield "sends", f"{numbers['sent']}: {outcomes}"
    phases = ", ".join(f"{numbers[f'acknowledged_{when}_fault']} {when}" for when in ("before", "during", "after"))
    yield "acknowledged around the faults", phases
    yield "read back", f"{numbers['read']} messages from {numbers['replicas']} replicas"
    if "received" in numbers:
        yield "received", f"{numbers['received']} by {numbers['consumers']} groups"
    for number, window in enumerate(verdict.windows[:_WINDOWS]):
        yield ("windows" if number == 0 else ""), escape_markdown(str(window))
    if len(verdict.windows) > _WINDOWS:
        yield "", f"and {len(verdict.windows) - _WINDOWS} more"
    cluster = summary.get("cluster")
    if isinstance(cluster, Mapping) and cluster.get("build"):
        yield "cluster", escape_markdown(str(cluster["build"]))
    if summary.get("seed") is not None:
        yield "seed", escape_markdown(str(summary["seed"]))
    if command:
        yield "command", escape_markdown(shlex.join(command))
    if at:
        yield "recorded (UTC)", escape_markdown(at)


def escape_markdown(text: str) -> str:
    """Escape text for Markdown, and join its lines."""
    line = " ".join(text.split())
    return "".join(_ESCAPES.get(character, character) for character in line)


LIBRARIES = ("jinja2", "matplotlib", "numpy")


def prepare_report(directory: Path) -> Path:
    """Check before a run that a report can be written to ``directory``. Returns the absolute path.

    Raises the same errors as :func:`~rmqkit.report.write_report` after the run.
    """
    ensure_available()
    return check_target(directory)


def ensure_available() -> None:
    """Raise MachineError if a library of the extra ``report`` cannot be imported."""
    for name in LIBRARIES:
        try:
            importlib.import_module(name)
        except ImportError as error:
            raise MachineError(
                f"a report needs {name}, which cannot be imported: {error}", hint="pip install 'rmqkit[report]'"
            ) from error


def check_target(directory: Path) -> Path:
    """Return the absolute path of ``directory``. Raises UsageError unless it is empty or can be created."""
    # This removes "..", which fails after a folder that does not exist yet, but keeps symbolic links, unlike resolve().
    directory = Path(os.path.abspath(directory))  # noqa: PTH100
    try:
        ancestor = next(path for path in (directory, *directory.parents) if path.exists() or path.is_symlink())
        names = sorted(path.name for path in directory.iterdir()) if ancestor == directory else []
    except OSError as error:
        raise UsageError(f"{directory} cannot be used: {error.strerror}", hint="choose another folder") from error
    if names:
        examples = ", ".join(names[:3]) + (", …" if len(names) > 3 else "")
        raise UsageError(
            f"{directory} is not empty: it holds {examples}",
            hint="a report never overwrites files: choose a new folder",
        )
    if not ancestor.is_dir() or not os.access(ancestor, os.W_OK | os.X_OK):
        raise UsageError(
            f"{directory} cannot be created: {ancestor} is not a folder that you can write to",
            hint="choose another one",
        )
    return directory


FORMAT = 1
MANIFEST, SUMMARY, HISTORY = "report.json", "summary.json", "history"
VERDICT, VERDICT_TEXT = "verdict.json", "verdict.md"


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedRun:
    """The saved data of a run. Figures and the HTML page are created from it.

    ``thresholds`` is None if the run was only measured, not judged. ``recorded`` is the status of the original verdict;
    the page shows the verdict of judging the data again.
    """

    history: History
    summary: Mapping[str, Any]
    thresholds: Thresholds | None
    recorded: str | None
    title: str
    command: tuple[str, ...]
    written_at: str
    environment: Mapping[str, str]


def environment() -> dict[str, str]:
    """Describe this machine, without names of users, hosts or folders."""
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") if hasattr(os, "sysconf") else 0
    return {
        "rmqkit": __version__,
        "Python": f"{platform.python_implementation()} {platform.python_version()}",
        "system": f"{platform.system()} {platform.release()} {platform.machine()}",
        "processors": str(os.cpu_count() or "unknown"),
        "memory": f"{memory / 2**30:.1f} GiB" if memory else "unknown",
    }


def build_saved_run(
    history: History,
    summary: Mapping[str, Any],
    *,
    thresholds: Thresholds | None,
    verdict: Verdict | None,
    title: str,
    command: Sequence[str],
) -> SavedRun:
    """Return the data of a run that has just ended. Raises UsageError if the summary is invalid."""
    data = validate_summary(summary, where="the summary")
    return SavedRun(
        history=history,
        summary=data,
        thresholds=thresholds,
        recorded=str(verdict.status) if verdict is not None else None,
        title=title or _title(data["command"], history),
        command=tuple(command),
        written_at=datetime.fromtimestamp(int(time.time()), tz=UTC).isoformat(),
        environment=environment(),
    )


@contextmanager
def reading_summary(part: str) -> Iterator[None]:
    """Raise UsageError, which names ``part`` of the summary, if the block finds invalid data in it."""
    try:
        yield
    except (KeyError, TypeError, ValueError, AttributeError, OverflowError) as error:
        reason = f"it has no {error}" if isinstance(error, KeyError) else str(error)
        raise UsageError(
            f"{SUMMARY}: {part} does not match format 1: {reason}", hint="use a file that rmqkit wrote"
        ) from error


_TITLES = {
    "drill": "Drill",
    "produce": "Load: produce",
    "consume": "Load: consume",
    "run": "Load: produce and consume",
}


def _title(command: str, history: History) -> str:
    """Return a title with the command and the kinds of faults."""
    kinds = dict.fromkeys(fault.kind for fault in history.faults)
    return ", ".join([_TITLES.get(command, command), *kinds])


def validate_summary(summary: Any, *, where: str) -> dict[str, Any]:
    """Return the summary as it is read back from JSON. Raises UsageError if it is invalid."""
    try:
        data = json.loads(json.dumps(summary, allow_nan=False))
    except (TypeError, ValueError, RecursionError) as error:
        raise UsageError(f"{where} cannot be written as JSON: {error}", hint="plain values only") from error
    if not isinstance(data, dict):
        raise UsageError(f"{where} is not a JSON object", hint="use a file that rmqkit wrote")
    if data.get("format") != 1:
        raise UsageError(
            f"{where} is of format {data.get('format')!r}; this version reads format 1", hint=_VERSION_HINT
        )
    if not isinstance(data.get("command"), str) or not data["command"]:
        raise UsageError(f"{where} names no command", hint="use a file that rmqkit wrote")
    return data


_VERSION_HINT = "read it with the version of rmqkit that wrote it"


def save(saved: SavedRun, folder: Path, *, verdict: Verdict | None = None, beside: Path | None = None) -> None:
    """Write the data of a run into a new or empty folder. If that fails, everything is removed again.

    * ``history/``: all operations
    * ``summary.json``: what was run
    * ``verdict.json`` and ``verdict.md``: the verdict
    * ``report.json``, the manifest: title, command, machine, thresholds and verdict. It is complete if the rest is

    The files in the folder ``beside``, such as logs and status samples, are added unchanged.

    Raises UsageError if one of them has a reserved name, or if another process writes to the folder, and MachineError
    if the disk cannot be written.
    """
    unfinished = folder / f"{MANIFEST}.unfinished"
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with unfinished.open("x", encoding="utf-8") as manifest:
            try:
                _save_files(saved, folder, verdict=verdict, beside=beside)
                values = {
                    "format": FORMAT,
                    "title": saved.title,
                    "command": saved.command,
                    "written_at": saved.written_at,
                    "environment": dict(saved.environment),
                    "thresholds": asdict(saved.thresholds) if saved.thresholds else None,
                    "verdict": saved.recorded,
                }
                json.dump(values, manifest, indent=2, ensure_ascii=False)
                manifest.flush()
            except BaseException:
                shutil.rmtree(folder, ignore_errors=True)
                raise
        unfinished.rename(folder / MANIFEST)
    except FileExistsError as error:
        raise UsageError(
            f"{error.filename} exists: another run is written there", hint="choose a new folder"
        ) from error
    except OSError as error:
        raise MachineError(
            f"{folder} cannot be written: {error.strerror or error}",
            hint="is the disk full, or do you have no write permission?",
        ) from error


def _save_files(saved: SavedRun, folder: Path, *, verdict: Verdict | None, beside: Path | None) -> None:
    if beside is not None:
        for source in beside.iterdir():
            if source.name in (MANIFEST, SUMMARY, HISTORY, VERDICT, VERDICT_TEXT, *_PAGE_FILES):
                raise UsageError(f"{source} has the name of a part of the report", hint="rename it")
        shutil.copytree(beside, folder, dirs_exist_ok=True)
    save_history(saved.history, folder / HISTORY)
    _write_json(folder / SUMMARY, saved.summary)
    if verdict is not None:
        _write_json(folder / VERDICT, verdict.as_dict())
        text = render_markdown(
            verdict, title=saved.title, summary=saved.summary, command=saved.command, at=saved.written_at
        )
        (folder / VERDICT_TEXT).write_text(text, encoding="utf-8")


_PAGE_FILES = ("index.html", "plots")


def load(directory: Path, *, history: History | None = None, incomplete_ok: bool = False) -> SavedRun:
    """Read the data that :func:`save` wrote. If ``history`` is given, it is used instead of the saved one.

    Raises UsageError if a file is missing or damaged. For ``incomplete_ok`` see :func:`~rmqkit.history.load_history`.
    """
    manifest = _read_json(directory / MANIFEST)
    values = _parse_manifest(manifest, directory / MANIFEST)
    summary = validate_summary(_read_json(directory / SUMMARY), where=str(directory / SUMMARY))
    if history is None:
        history = load_history(directory / HISTORY, incomplete_ok=incomplete_ok)
    return SavedRun(history=history, summary=summary, **values)


def _write_json(path: Path, value: Any) -> None:
    with path.open("x", encoding="utf-8") as file:
        json.dump(value, file, indent=2, ensure_ascii=False)
        file.write("\n")


def _read_json(path: Path) -> Any:
    try:
        return json.loads(path.read_text(encoding="utf-8"))
    except (FileNotFoundError, NotADirectoryError) as error:
        hint = "name the folder that --report wrote. A history by itself can only be judged: rmqkit check FILE"
        raise UsageError(f"{path} does not exist", hint=hint) from error
    except OSError as error:
        raise MachineError(
            f"{path} cannot be read: {error.strerror}", hint="check its owner and permissions"
        ) from error
    except (ValueError, RecursionError) as error:
        raise UsageError(
            f"{path} is damaged or was not written by rmqkit: it is not valid JSON ({error})", hint=_COPY_HINT
        ) from error


_COPY_HINT = "copy the whole folder again from where it was written"


def _parse_manifest(data: Any, path: Path) -> dict[str, Any]:
    """Return the validated values of the manifest. Raises UsageError if one is invalid."""
    if not isinstance(data, dict) or data.get("format") != FORMAT:
        version = data.get("format") if isinstance(data, dict) else None
        raise UsageError(f"{path} is of format {version!r}; this version reads format {FORMAT}", hint=_VERSION_HINT)
    try:
        thresholds = data["thresholds"]
        return {
            "title": data["title"],
            "command": tuple(data["command"]),
            "written_at": data["written_at"],
            "environment": dict(data["environment"]),
            "thresholds": None if thresholds is None else Thresholds(**thresholds),
            "recorded": data["verdict"],
        }
    except (KeyError, TypeError, ValueError) as error:
        raise UsageError(f"{path} is damaged or was not written by rmqkit: {error!r}", hint=_COPY_HINT) from error

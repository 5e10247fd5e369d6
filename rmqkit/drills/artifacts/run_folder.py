"""The folder of a saved run: write it, read it back, and render its verdict as Markdown."""

import hashlib
import json
import os
import platform
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from rmqkit import __version__
from rmqkit.clock import unix_s
from rmqkit.cluster.spec.security import hide_secrets
from rmqkit.drills.bugs.matching import BugMatches, Circumstances, match_bugs
from rmqkit.drills.checks import Thresholds, Verdict, fault_intervals
from rmqkit.drills.checks.verdict import ADVICE
from rmqkit.errors import FieldError, MachineError, RmqkitError, UsageError, plural, portable_paths, printable
from rmqkit.fields import read_fields
from rmqkit.history import History, load_history, save_history
from rmqkit.resources import refuse_links, replacing
from rmqkit.system.platforms import join_command, quote
from rmqkit.user_files import SAVED_RUN_MB, parse_json, read_bytes

_ESCAPES = {"&": "&amp;", "<": "&lt;", ">": "&gt;", **{mark: f"\\{mark}" for mark in "\\|`*_[#~"}}
_GAPS_SHOWN = 10


def render_markdown(verdict: Verdict, saved: SavedRun) -> str:
    """Return a verdict as Markdown: a table of numbers, and every finding with advice."""
    lines = [f"## {verdict.status}: {escape_markdown(saved.title)}", "", "| | |", "|---|---|"]
    lines += [f"| {name} | {escape_markdown(value)} |" for name, value in _table_rows(verdict, saved) if value]
    for heading, findings in (
        ("Violations", verdict.violations),
        ("Missing evidence", verdict.doubts),
        ("Notes", verdict.notes),
    ):
        if findings:
            lines += ["", f"### {heading}", ""]
        for finding in findings:
            lines.append(f"- {escape_markdown(finding.text)}")
            if finding.examples:
                lines.append(f"  - for example {', '.join(map(escape_markdown, finding.examples))}")
            if finding.kind in ADVICE and heading != "Notes":
                lines.append(f"  - {escape_markdown(ADVICE[finding.kind])}")
    bugs = saved.known_bugs(verdict).lines()
    if bugs:
        lines += ["", "### Known bugs", ""]
        lines += [f"{'  ' if line.startswith(' ') else ''}- {escape_markdown(line)}" for line in bugs]
    if saved.notes:
        lines += ["", "### About the run", "", *(f"- {escape_markdown(note)}" for note in saved.notes)]
    return "\n".join(lines) + "\n"


def _table_rows(verdict: Verdict, saved: SavedRun) -> Iterator[tuple[str, str]]:
    counts = verdict.counts
    outcomes = ", ".join(f"{counts[outcome]} {outcome}" for outcome in ("acknowledged", "refused", "unknown"))
    if "service_sent" in counts:
        yield "sends of the service", f"{counts['service_sent']}: {counts['service_acknowledged']} acknowledged"
    if counts["sent"] or "service_sent" not in counts:
        yield "sends", f"{counts['sent']}: {outcomes}"
        phases = (f"{counts[f'acknowledged_{when}_fault']} {when}" for when in ("before", "during", "after"))
        yield "acknowledged around the faults", ", ".join(phases)
    yield "read back", f"{plural(counts['read'], 'message')} from {plural(counts['replicas'], 'replica')}"
    if "received" in counts:
        yield "received", f"{counts['received']} by {plural(counts['consumers'], 'group')}"
    for number, gap in enumerate(verdict.ack_gaps[:_GAPS_SHOWN]):
        yield ("gaps" if number == 0 else ""), str(gap)
    if len(verdict.ack_gaps) > _GAPS_SHOWN:
        yield "", f"and {len(verdict.ack_gaps) - _GAPS_SHOWN} more"
    yield "cluster", saved.about_cluster("build")
    seed = saved.summary.get("seed")
    if seed is not None:
        yield "seed", str(seed)
    yield "command", join_command(saved.command)
    yield "recorded (UTC)", saved.written_at


def escape_markdown(text: str) -> str:
    """Escape text for Markdown and terminals, and join its lines."""
    line = printable(" ".join(portable_paths(text).split()))
    return "".join(_ESCAPES.get(character, character) for character in line)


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
            f"{directory} is not empty: it contains {examples}",
            hint="a report never overwrites files: choose a new folder",
        )
    if not ancestor.is_dir() or not os.access(ancestor, os.W_OK | os.X_OK):
        raise UsageError(
            f"{directory} cannot be created: {ancestor} is not a folder that you can write to",
            hint="choose another folder",
        )
    return directory


FORMAT = 1
MANIFEST = "report.json"
SUMMARY = "summary.json"
HISTORY = "history"
VERDICT = "verdict.json"
VERDICT_TEXT = "verdict.md"
CHECKSUMS = "SHA256SUMS"
SERVICE_RESULTS = "service_results"
"""The part of the summary that only ``run`` and ``audit`` write. Their folders have no history of their own."""
_RESERVED_NAMES = (MANIFEST, SUMMARY, HISTORY, CHECKSUMS, VERDICT, VERDICT_TEXT, "index.html", "plots")
_COPY_HINT = "copy the whole folder again from where it was written"


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedRun:
    """The saved data of a run. Figures and the HTML page are created from it.

    ``thresholds`` is None if the run was only measured, not judged. ``recorded`` is the status of the original verdict;
    the page shows the verdict of judging the data again.
    """

    history: History
    title: str
    summary: Mapping[str, Any] = field(default_factory=dict)
    thresholds: Thresholds | None = None
    recorded: str | None = None
    command: tuple[str, ...] = ()
    written_at: str = ""
    environment: Mapping[str, str] = field(default_factory=dict)

    @property
    def notes(self) -> list[str]:
        """The notes that the run itself made."""
        return [str(note) for note in self.summary.get("notes") or ()]

    def known_bugs(self, verdict: Verdict) -> BugMatches:
        """Compare the run with the bugs that are known today."""
        return match_bugs(verdict, self.history, Circumstances.parse(self.summary.get("circumstances")))

    def about_cluster(self, key: str) -> str:
        """Return a fact about the run's cluster, such as its ``build``; "" if the summary does not have it."""
        cluster = self.summary.get("cluster")
        return str(cluster.get(key) or "") if isinstance(cluster, Mapping) else ""


@dataclass(frozen=True, slots=True)
class RenderedVerdict:
    """The verdict of a run or of trials, as it is saved."""

    status: str
    data: Mapping[str, Any]
    markdown: str


@dataclass(frozen=True, slots=True, kw_only=True)
class _Manifest:
    format: int
    title: str
    command: tuple[str, ...]
    written_at: str
    environment: dict[str, str]
    thresholds: dict[str, Any] | None
    verdict: str | None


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
    verdict: Verdict | RenderedVerdict | None,
    title: str,
    command: Sequence[str],
) -> SavedRun:
    """Return the data of a run that has just ended. Raises UsageError if the summary is invalid."""
    data = validate_summary(summary, where="the summary")
    fault_kinds = dict.fromkeys(fault.kind for fault in fault_intervals(history.fault_events))
    return SavedRun(
        history=history,
        summary=data,
        thresholds=thresholds,
        recorded=str(verdict.status) if verdict is not None else None,
        title=title or ", ".join([data["command"], *fault_kinds]),
        command=tuple(map(hide_secrets, command)),
        written_at=datetime.fromtimestamp(int(unix_s()), tz=UTC).isoformat(),
        environment=environment(),
    )


def validate_summary(summary: Any, *, where: str) -> dict[str, Any]:
    """Return the summary as it is read back from JSON. Raises UsageError if it is invalid."""
    try:
        data = json.loads(json.dumps(summary, allow_nan=False))
    except (TypeError, ValueError, RecursionError) as error:
        raise UsageError(f"{where} cannot be written as JSON: {error}", hint="use only plain values") from error
    if not isinstance(data, dict):
        raise UsageError(f"{where} is not a JSON object", hint="use a file that rmqkit wrote")
    _check_format(data, where=where)
    if not isinstance(data.get("command"), str) or not data["command"]:
        raise UsageError(f"{where} has no command", hint="use a file that rmqkit wrote")
    if not isinstance(data.get("notes") or [], list | tuple):
        raise UsageError(f"{where}: the notes are not a list", hint="use a file that rmqkit wrote")
    return data


def _check_format(data: Any, *, where: str) -> None:
    """Raise UsageError unless ``data`` is a JSON object with the current ``format``."""
    found = data.get("format") if isinstance(data, Mapping) else None
    if found != FORMAT:
        hint = "read it with the version of rmqkit that wrote it"
        raise UsageError(f"{where} uses format {found!r}; this version reads format {FORMAT}", hint=hint)


def save(saved: SavedRun, folder: Path, *, verdict: RenderedVerdict | None = None, beside: Path | None = None) -> None:
    """Write the data of a run into a new or empty folder. If that fails, everything is removed again.

    * ``history/``: all operations, unless each attempt of ``rmqkit run`` has its own
    * ``summary.json``: what was run
    * ``verdict.json`` and ``verdict.md``: the verdict
    * ``SHA256SUMS``: the checksums of the summary and the manifest; the history has its own
    * ``report.json``, the manifest: title, command, machine, thresholds and verdict. It is written last

    The files in the folder ``beside``, such as logs and status samples, are added unchanged.

    Raises UsageError if one of them has a reserved name, or if another process writes to the folder, and MachineError
    if the disk cannot be written.
    """
    unfinished = folder / f"{MANIFEST}.unfinished"
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with unfinished.open("x", encoding="utf-8", errors="backslashreplace") as manifest:
            try:
                _save_files(saved, folder, verdict=verdict, beside=beside)
                values = _Manifest(
                    format=FORMAT,
                    title=saved.title,
                    command=saved.command,
                    written_at=saved.written_at,
                    environment=dict(saved.environment),
                    thresholds=asdict(saved.thresholds) if saved.thresholds else None,
                    verdict=saved.recorded,
                )
                json.dump(asdict(values), manifest, indent=2, ensure_ascii=False)
                manifest.flush()
                (folder / CHECKSUMS).write_bytes(_checksums(unfinished, folder / SUMMARY))
            except BaseException:
                shutil.rmtree(folder, ignore_errors=True)
                raise
        unfinished.replace(folder / MANIFEST)
    except FileExistsError as error:
        raise UsageError(
            f"{error.filename} exists: another run is writing there", hint="choose a new folder"
        ) from error
    except OSError as error:
        raise MachineError(
            f"{folder} cannot be written: {error.strerror or error}",
            hint="check the free disk space and the folder's permissions",
        ) from error


def ignore_in_git(folder: Path) -> None:
    """Keep a folder out of commits, as pytest does with its cache. Logs and messages may contain secrets."""
    (folder / ".gitignore").write_text("*\n", "utf-8")


def _save_files(saved: SavedRun, folder: Path, *, verdict: RenderedVerdict | None, beside: Path | None) -> None:
    ignore_in_git(folder)
    if SERVICE_RESULTS not in saved.summary:
        save_history(saved.history, folder / HISTORY)  # first, in case the process is killed
    if beside is not None:
        for source in beside.iterdir():
            if source.name in _RESERVED_NAMES:
                raise UsageError(f"{source} has a name that is reserved for the report", hint="rename it")
        shutil.copytree(beside, folder, dirs_exist_ok=True)
    _write_json(folder / SUMMARY, saved.summary)
    if verdict is not None:
        _write_json(folder / VERDICT, verdict.data)
        (folder / VERDICT_TEXT).write_text(verdict.markdown, "utf-8", "backslashreplace")


def _is_about_service(folder: Path) -> bool:
    """Return whether ``run`` or ``audit`` wrote a folder. Never raises: :func:`load` reports what is wrong."""
    with suppress(RmqkitError, OSError):
        if (folder / MANIFEST).is_file() and (folder / SUMMARY).is_file():
            refuse_links(folder, SUMMARY)
            return SERVICE_RESULTS in validate_summary(_read_json(folder / SUMMARY), where=SUMMARY)
    return False


def refuse_service_results(path: Path) -> None:
    """Raise UsageError for the folder of ``run`` or ``audit`` or a part of it, where one history is needed."""
    for folder in (path, *path.absolute().parents[:2]):
        if _is_about_service(folder):
            raise UsageError(
                f"{folder} is a result of `rmqkit run` or `rmqkit audit`, without a history of its own",
                hint=f"for the verdict, and how to repeat a failure: rmqkit report {quote(str(folder))}",
            )


def load(directory: Path) -> SavedRun:
    """Read the data that :func:`save` wrote.

    Raises UsageError if a file is missing, damaged or a link. The history may be incomplete.
    """
    refuse_links(directory)
    try:
        values = _read_manifest(directory / MANIFEST)
        summary = validate_summary(_read_json(directory / SUMMARY), where=str(directory / SUMMARY))
    except UsageError as error:
        _verify_checksums(directory, details=[error.what])
        raise
    _verify_checksums(directory)
    history = History() if SERVICE_RESULTS in summary else load_history(directory / HISTORY, incomplete_ok=True)
    return SavedRun(history=history, summary=summary, **values)


def _checksums(manifest: Path, summary: Path) -> bytes:
    """Return the checksums in the format of ``sha256sum``."""
    files = {MANIFEST: manifest, SUMMARY: summary}
    contents = {name: _read(path).replace(b"\r\n", b"\n") for name, path in files.items()}
    return "".join(f"{hashlib.sha256(data).hexdigest()}  {name}\n" for name, data in contents.items()).encode()


def _verify_checksums(directory: Path, *, details: Sequence[str] = ()) -> None:
    """Raise UsageError if the manifest or the summary was changed, unless the checksums were deleted."""
    if not all((directory / name).is_file() for name in (CHECKSUMS, MANIFEST, SUMMARY)):
        return
    saved = _read(directory / CHECKSUMS).splitlines()
    found = _checksums(directory / MANIFEST, directory / SUMMARY).splitlines()
    for name, line in zip((MANIFEST, SUMMARY), found, strict=True):
        if line not in saved:
            raise UsageError(
                f"{directory / name} was changed or damaged after it was written: it does not match {CHECKSUMS}",
                details=details,
                hint=f"{_COPY_HINT}. If you edited the file on purpose, delete {CHECKSUMS}",
            )


def write_files(directory: Path, files: Mapping[str, bytes]) -> None:
    """Write files by name into a folder. Each replaces an old one only when it is complete."""
    for name, content in files.items():
        path = directory / name
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            with replacing(path) as unfinished:
                unfinished.write_bytes(content)
        except OSError as error:
            hint = "check the free disk space and the folder's permissions"
            raise MachineError(f"{path} cannot be written: {error.strerror}", hint=hint) from error


def _write_json(path: Path, value: Any) -> None:
    with path.open("x", encoding="utf-8", errors="backslashreplace") as file:  # for paths that are not valid text
        json.dump(value, file, indent=2, ensure_ascii=False)
        file.write("\n")


def _read(path: Path) -> bytes:
    return read_bytes(path, limit_mb=SAVED_RUN_MB, hint=_COPY_HINT)


def _read_json(path: Path) -> Any:
    """Read a file that rmqkit wrote. Raises UsageError if it is missing or damaged."""
    try:
        return parse_json(_read(path).decode("utf-8-sig"))
    except ValueError as error:
        raise UsageError(
            f"{path} is damaged or was not written by rmqkit: it is not valid JSON ({error})", hint=_COPY_HINT
        ) from error


def _read_manifest(path: Path) -> dict[str, Any]:
    """Return the fields of :class:`SavedRun` that the manifest has. Raises UsageError if one is invalid."""
    data = _read_json(path)
    _check_format(data, where=str(path))
    try:
        values = read_fields(_Manifest, data, owner="the run")
        if values["thresholds"] is not None:
            values["thresholds"] = _parse_thresholds(values["thresholds"])
    except FieldError as error:
        raise UsageError(f"{path} is damaged or was not written by rmqkit: {error.what}", hint=_COPY_HINT) from error
    del values["format"]
    values["recorded"] = values.pop("verdict")
    return values


def _parse_thresholds(saved: Mapping[str, Any]) -> Thresholds:
    """Check the type and range of each value, because thresholds become part of SQL queries."""
    values = read_fields(Thresholds, saved, owner="the thresholds")
    for name, value in values.items():
        if not 0 <= value <= 10**9:
            raise FieldError(f"{name}={value} of the thresholds is out of range")
    return Thresholds(**values)

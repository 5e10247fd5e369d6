"""Find and read JUnit XML files, as Maven, Gradle and pytest write them."""

from __future__ import annotations

import glob
import math
import os
import re
import time
import xml.etree.ElementTree as ET
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from rmqkit.services.evidence.cases import CAUSED_BY, MARGIN_S, Case, Result, case_in, estimate_times, with_causes

READ_ERRORS: Final = (ET.ParseError, OSError, LookupError, ValueError)
_MAX_DEPTH: Final = 8
_FAILURES: Final = ("failure", "error", "flakyFailure", "flakyError")
"""Surefire calls a failure flaky if its own rerun passes, which the fault may have spared."""
_REPEATED: Final = "pytest ran it more than once, which can hide a failure; leave out --reruns and --keep-duplicates"
_JAVA_FRAME: Final = re.compile(r"^\t+(?:at |\.\.\. \d+ ).*", re.MULTILINE)
_PYTEST_ERROR: Final = re.compile(r"(?:^E(?: .*)?$\n?)+", re.MULTILINE)


def find_reports(folder: Path, patterns: Sequence[str]) -> set[tuple[str, int]]:
    """Return each file with the time of its last change. The default is what Maven and Gradle write in ``folder``."""
    named = (path for pattern in patterns for path in glob.iglob(pattern, recursive=True))  # noqa: PTH207 - absolute, too
    found = set()
    for path in named if patterns else _default_reports(str(folder)):
        with suppress(OSError):
            found.add((os.path.normpath(path), Path(path).stat().st_mtime_ns))
    return found


def _default_reports(top: str) -> Iterator[str]:
    for folder, folders, files in os.walk(top):
        is_deepest = folder.removeprefix(top).count("/") >= _MAX_DEPTH
        folders[:] = [name for name in folders if not (is_deepest or name.startswith(".") or name == "node_modules")]
        yield from (f"{folder}/{name}" for name in files if fnmatchcase(name, "TEST-*.xml"))


def read_report(path: Path) -> list[Case]:
    """Return the tests in a file. Raises one of :data:`READ_ERRORS`."""
    root = ET.parse(path).getroot()  # noqa: S314 - the user's own command wrote it
    cases = {element: _case(element) for element in root.iter("testcase")}
    for suite in root.iter("testsuite"):
        own = [cases[element] for element in suite.findall("testcase")]
        period = _period(suite, written_s=path.stat().st_mtime, is_whole_file=suite is root)
        if period is not None:
            estimate_times(own, *period)
        if root.get("name") == "pytest tests" or suite.get("name") == "pytest":
            _join_reruns(suite, cases)
    return list(cases.values())


def _join_reruns(suite: ET.Element, cases: dict[ET.Element, Case]) -> None:
    """With ``--reruns``, pytest lists a test once for each try, and leaves out the failures of all but the last.

    ``--keep-duplicates`` looks the same. The suite's number of tests cannot tell them apart, as it includes subtests.
    """
    tries = defaultdict(list)
    for element in suite.findall("testcase"):
        tries[cases[element].package, cases[element].name].append(element)
    for first, *later in tries.values():
        if later:
            case = cases[first]
            texts = [case.text, *(cases.pop(element).text for element in later)]
            case.result = Result.FAILED
            case.text = next(filter(None, texts), _REPEATED)
            case.between_s = None


def _case(element: ET.Element) -> Case:
    case = case_in(element.get("classname", ""), element.get("name", ""), Result.PASSED)
    case.duration_s = _duration_s(element)
    failures = [child for child in element if child.tag in _FAILURES]
    if failures:
        case.result = Result.FAILED
        case.text = _text(failures[0])
    elif element.find("skipped") is not None:
        case.result = Result.SKIPPED
    return case


def _text(failure: ET.Element) -> str:
    trace = failure.findtext("stackTrace") or failure.text or ""
    if _JAVA_FRAME.search(trace):
        return with_causes(_JAVA_FRAME.sub("", trace).split(f"\n{CAUSED_BY}"))
    errors = [re.sub(r"(?m)^E", "", block) for block in _PYTEST_ERROR.findall(trace)]
    if errors:
        return with_causes(reversed(errors))
    message = failure.get("message", "")
    return with_causes([trace if message in trace else f"{message} {trace}"])


def _duration_s(element: ET.Element) -> float:
    try:
        seconds = float(element.get("time", ""))
    except ValueError:
        return 0.0
    return seconds if math.isfinite(seconds) else 0.0


def _period(suite: ET.Element, *, written_s: float, is_whole_file: bool) -> tuple[float, float] | None:
    """Return when a suite began and ended, on the monotonic clock. ``written_s`` is the time of its file."""
    duration_s = _duration_s(suite)
    timestamp = suite.get("timestamp", "")
    if not duration_s:
        return None
    if is_whole_file and not timestamp:  # Surefire writes a file as soon as its class has ended
        start_s = written_s - duration_s
    else:
        try:
            start = datetime.fromisoformat(timestamp)
        except ValueError:
            return None
        start_s = start.replace(tzinfo=start.tzinfo or UTC).timestamp()
        if start_s + duration_s > written_s + MARGIN_S:  # it is in another zone, or not the start
            return None
        if not start.microsecond:
            duration_s += 1
    start_s += time.monotonic() - time.time()
    return start_s, start_s + duration_s

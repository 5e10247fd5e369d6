"""An assessment of a service as text: for a terminal, and as Markdown."""

import sys
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import astuple, replace
from typing import Final

from rmqkit.drills.artifacts.run_folder import escape_markdown
from rmqkit.drills.checks import Role
from rmqkit.errors import printable
from rmqkit.services.assessment import Assessment, Cell, Outcome, ServiceFinding
from rmqkit.system.terminal import table_lines

_MAX_TRACE_LINES: Final = 8
_MAX_DATA_ROWS: Final = 8
_MAX_TRIGGERS: Final = 3
_SHORT_COMMAND: Final = 40
_INDENT: Final = "   "
ANSWERS_CAPTION: Final = "Keep only what is true of your service, and put it in {file}:"


def untested_reasons(assessment: Assessment) -> list[str]:
    """Return each reason why something was not tested, in the order of the tables."""
    rows = [row for role in Role for row in assessment.rows if row.party.role is role]
    cells = [cell for row in rows for cell in row.cells.values()]
    return list(dict.fromkeys(cell.reason for cell in cells if cell.outcome is Outcome.NOT_TESTED))


def tables(assessment: Assessment) -> tuple[list[list[list[str]]], list[str]]:
    """Return the table of senders and that of handlers, each with its heading, and the footnotes of both."""
    reasons = untested_reasons(assessment)

    def text_of(cell: Cell) -> str:
        if cell.outcome is not Outcome.NOT_TESTED:
            return str(cell.outcome)
        return f"- ({reasons.index(cell.reason) + 1})"

    found = []
    for role in Role:
        rows = [row for row in assessment.rows if row.party.role is role]
        if not rows:
            continue
        table = [[role.capitalize(), *rows[0].cells]]
        table += [[str(row.party), *map(text_of, row.cells.values())] for row in rows]
        found.append(table)
    return found, [f"({number}) not tested: {reason}" for number, reason in enumerate(reasons, 1)]


def with_short_commands(findings: Sequence[ServiceFinding]) -> Iterator[ServiceFinding]:
    """Yield the findings. After its first appearance, ``…`` stands for a long command of the user."""
    shown = set()
    for finding in findings:
        options, _, command = finding.repeat.partition(" -- ")
        yield replace(finding, repeat=f"{options} -- …") if command in shown else finding
        if len(command) > _SHORT_COMMAND:
            shown.add(command)


def trigger_lines(finding: ServiceFinding) -> list[str]:
    lines = [f"trigger: {trigger}" for trigger in finding.triggers[:_MAX_TRIGGERS]]
    if more := finding.triggers[_MAX_TRIGGERS:]:
        lines.append(f"and {len(more)} more of this kind")
    return lines


def _data_table(finding: ServiceFinding) -> list[list[str]]:
    rows = [[_one_line(cell) or "-" for cell in astuple(row)] for row in finding.data[:_MAX_DATA_ROWS]]
    if more := finding.data[_MAX_DATA_ROWS:]:
        rows.append([f"and {len(more)} more", "", "", ""])
    return [["Data", "before", "expected", "seen"], *rows] if rows else []


def _described(findings: Sequence[ServiceFinding]) -> Iterator[tuple[ServiceFinding, str, list[str], list[str]]]:
    """Yield each finding with its heading, its facts and its advice. No advice is given twice."""
    first_with: dict[str, int] = {}
    for number, finding in enumerate(with_short_commands(findings), 1):
        facts = [*trigger_lines(finding), *finding.source, *finding.evidence]
        if finding.faults:
            facts.append(f"faults: {', '.join(finding.faults)}")
        advice = []
        if finding.advice in first_with:
            advice.append(f"what to do: as in finding {first_with[finding.advice]}")
        elif finding.advice:
            first_with[finding.advice] = number
            advice.append(f"what to do: {finding.advice}")
        yield finding, f"{number}. {finding.outcome}: {finding.title}", facts, advice


def _trace_lines(finding: ServiceFinding) -> list[str]:
    lines = finding.trace.lines() if finding.trace else []
    if len(lines) > _MAX_TRACE_LINES:
        return [*lines[: _MAX_TRACE_LINES - 3], "  …", *lines[-2:]]
    return lines


# ---- terminal --------------------------------------------------------------------------------------------------------


def abridged(assessment: Assessment) -> Assessment:
    """Keep only the first note, and say how to see the others."""
    if len(assessment.notes) <= 2:
        return assessment
    first, *others = assessment.notes
    return replace(assessment, notes=[first, f"-v shows {len(others)} more notes"])


def terminal_lines(assessment: Assessment, *, width: int | None, tails: bool = True) -> list[str]:
    """Return the lines for a terminal of ``width`` columns. Commands and their output are not wrapped."""
    width = width or sys.maxsize
    lines = _wrapped([f"{assessment.status}: {assessment.reason}"], width)
    found, footnotes = tables(assessment)
    for table in found:
        lines += ["", *table_lines(table, width)]
    if footnotes:
        lines += ["", *_wrapped(footnotes, width)]
    for finding, heading, facts, advice in _described(assessment.findings):
        lines += ["", *_wrapped([heading], width), *_wrapped([*facts, *_trace_lines(finding)], width, _INDENT)]
        if finding.data:
            indent = _INDENT * 2
            lines += [indent + line for line in table_lines(_data_table(finding), width - len(indent))]
        lines += _wrapped(finding.errors, width, _INDENT)
        if tails:
            lines += [f"{_INDENT}| {_one_line(line)}" for line in finding.tail]
        lines += _wrapped(advice, width, _INDENT)
        if finding.repeat:
            lines.append(f"{_INDENT}to repeat: {printable(finding.repeat)}")
    for file, answers in assessment.answers.items():
        lines += ["", ANSWERS_CAPTION.format(file=file), *(_INDENT + _one_line(line) for line in answers)]
    return [*lines, "", *_wrapped(assessment.notes, width)]


def _one_line(text: str) -> str:
    """Text from elsewhere must not begin a line of its own."""
    return printable(text).replace("\n", " ")


def _wrapped(texts: Iterable[str], width: int, indent: str = "") -> list[str]:
    wrapper = textwrap.TextWrapper(width, indent, indent + _INDENT, break_on_hyphens=False, break_long_words=False)
    return [line for text in texts for line in wrapper.wrap(_one_line(text))]


# ---- Markdown --------------------------------------------------------------------------------------------------------


def render_markdown(assessment: Assessment) -> str:
    """Return the same content as :func:`terminal_lines`."""
    blocks = [[f"## {assessment.status}: {escape_markdown(assessment.reason)}"]]
    found, footnotes = tables(assessment)
    blocks += map(_markdown_table, found)
    blocks.append(_bullets(footnotes))
    for finding, heading, facts, advice in _described(assessment.findings):
        blocks += [[f"### {escape_markdown(heading)}"], _bullets([*facts, *advice])]
        blocks.append(_markdown_table(_data_table(finding)))
        blocks.append(_code("Logged during the experiment:", finding.errors))
        blocks.append(_code("One of its messages:", _trace_lines(finding)))
        blocks.append(_code("End of the output:", finding.tail))
        blocks.append(_code("To repeat:", finding.repeat.splitlines()))
    for file, answers in assessment.answers.items():
        blocks.append(_code(ANSWERS_CAPTION.format(file=escape_markdown(file)), answers))
    blocks += [["### About the run"], _bullets(assessment.notes)]
    return "\n\n".join("\n".join(block) for block in blocks if block) + "\n"


def _markdown_table(table: Sequence[Sequence[str]]) -> list[str]:
    if not table:
        return []
    columns, *rows = table
    return [f"| {' | '.join(map(escape_markdown, cells))} |" for cells in (columns, ["---"] * len(columns), *rows)]


def _bullets(texts: Sequence[str]) -> list[str]:
    return [f"- {escape_markdown(text)}" for text in texts]


def _code(caption: str, lines: Sequence[str]) -> list[str]:
    if not lines:
        return []
    return [caption, "", *(f"    {_one_line(line)}" for line in lines)]

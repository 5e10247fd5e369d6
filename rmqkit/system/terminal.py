"""Lay out tables for a terminal."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rmqkit.errors import printable

_UNLIMITED_WIDTH: Final = 100_000
_MIN_COLUMN_WIDTH: Final = 10


def table_lines(rows: Sequence[Sequence[str]], width: int | None) -> list[str]:
    """Return a heading and rows as plain lines that fit into ``width`` columns. Nothing is left out.

    Long cells are wrapped. If the columns would be too narrow to read, each row becomes a list of headings and values.
    """
    lines = _render(rows, _UNLIMITED_WIDTH)
    if width is None or display_width(lines) <= width:
        return lines
    headings, *records = rows
    if width >= _MIN_COLUMN_WIDTH * len(headings):
        return _render(rows, width)
    pairs: list[Sequence[str]] = []
    for record in records:
        pairs += [("", ""), *zip(headings, record, strict=True)]
    return _render(pairs[1:], width)


def display_width(lines: Sequence[str]) -> int:
    """Return the columns that the longest line takes. A Chinese character takes two."""
    from rich.cells import cell_len  # noqa: PLC0415 - keeps --help fast

    return max(map(cell_len, lines), default=0)


def _render(rows: Sequence[Sequence[str]], width: int) -> list[str]:
    from rich import console, table, text  # noqa: PLC0415 - keeps --help fast

    grid = table.Table(box=None, show_header=False, pad_edge=False)
    for row in rows:
        # A Text is never read as markup. A cell from elsewhere must not begin a line of its own.
        cells = [printable(cell).replace("\n", " ").replace("\t", " ") for cell in row]
        grid.add_row(*(text.Text(cell, overflow="fold") for cell in cells))
    screen = console.Console()
    lines = screen.render_lines(grid, screen.options.update_width(width), pad=False)
    return ["".join(segment.text for segment in line).rstrip() for line in lines]

"""Tables, and lists of names and values.

On a terminal, they fit its width. Otherwise they are plain and whole, so that ``grep`` and ``cut`` see every value.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import click

from swarm.model import Status
from swarm.system.text.terminal import escape_line, fit, measure_width, unwrap

STYLES: Final[Mapping[str, str]] = {
    Status.WAITING: "yellow",
    Status.PENDING: "yellow",
    Status.ACTIVE: "cyan",
    Status.COMPLETED: "green",
    Status.FAILED: "red",
    Status.CANCELLED: "dim",
    "ready": "green",
    "busy": "cyan",
    "offline": "red",
}
#: The width for piped output, large enough that no row wraps.
UNLIMITED_COLUMNS: Final = 10_000
_GAP: Final = 2
#: A column is not cut to less than this.
_MIN_CUT_WIDTH: Final = 12


class Short(NamedTuple):
    """A cell that has a shorter form for terminals."""

    whole: str
    short: str


def print_table(
    columns: Sequence[str],
    rows: Iterable[Sequence[object]],
    *,
    empty: str,
    optional: Sequence[str] = (),
    cut: Sequence[str] = (),
) -> None:
    """Print a table to stdout, or the message ``empty`` to stderr if there are no rows.

    Args:
        columns: The headings.
        rows: The cells. None is an empty cell.
        empty: The message for a table without rows.
        optional: The columns to omit, in this order, while the table is too wide for the terminal.
        cut: The columns whose cells are then shortened, so that each row has one line. Other cells are wrapped.
    """
    from rich.cells import cell_len
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    width = measure_width(sys.stdout)
    cells = [dict(zip(columns, (_format_cell(cell, width) for cell in row), strict=True)) for row in rows]
    if not cells:
        click.echo(empty, err=True)
        return
    widths = {name: max(cell_len(name), *(cell_len(row[name]) for row in cells)) for name in columns}
    widths = _fit_columns(widths, width or UNLIMITED_COLUMNS, optional, cut)
    table = Table(*widths, box=None, pad_edge=False, header_style="bold")
    for row in cells:
        texts = {name: Text(row[name], style=STYLES.get(row[name], ""), overflow="fold") for name in widths}
        for name in texts.keys() & cut:
            texts[name].truncate(widths[name], overflow="ellipsis")
        table.add_row(*texts.values())
    Console(file=unwrap(sys.stdout), width=width or UNLIMITED_COLUMNS).print(table)


def _format_cell(cell: object, width: int | None) -> str:
    if isinstance(cell, Short):
        cell = cell.short if width else cell.whole
    return "" if cell is None else escape_line(str(cell))


def _fit_columns(widths: dict[str, int], width: int, optional: Sequence[str], cut: Sequence[str]) -> dict[str, int]:
    def is_too_wide() -> bool:
        return sum(widths.values()) + _GAP * (len(widths) - 1) > width

    for name in optional:
        if is_too_wide():
            del widths[name]
    while is_too_wide() and (wide := [name for name in cut if widths.get(name, 0) > _MIN_CUT_WIDTH]):
        widths[max(wide, key=widths.__getitem__)] -= 1
    return widths


def print_pairs(pairs: Iterable[tuple[str, object]]) -> None:
    """Print aligned names and values, skipping empty values."""
    shown = [(name, _format_value(value)) for name, value in pairs if value not in (None, "", {}, ())]
    width = max((len(name) for name, _ in shown), default=0) + _GAP
    for name, value in shown:
        click.echo(fit(f"{name:<{width}}{value}", sys.stdout, indent=width))


def _format_value(value: object) -> str:
    if not isinstance(value, (dict, list)):
        return str(value)
    separators = (", ", ": ") if sys.stdout.isatty() else (",", ":")  # a terminal needs spaces to wrap at
    return json.dumps(value, ensure_ascii=False, separators=separators)

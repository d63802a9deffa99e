"""The rows and cells of tables that are made of ARIA roles instead of table elements."""

from __future__ import annotations

from typing import Final, NamedTuple

from selectolax.lexbor import LexborNode

#: A grid that wraps real tables has no such rows, and its tables are read as usual.
_ROW: Final = "[role=row]:not(tr)"
GRID: Final = f"*:is([role=grid], [role=treegrid], [role=table]):not(table):has({_ROW})"
_CELL: Final = "*:is([role=gridcell], [role=cell], [role=columnheader], [role=rowheader])"
#: Longer numbers are not positions in a table that fits the limits.
_MAX_DIGITS: Final = 9


class RowElements(NamedTuple):
    element: LexborNode
    cells: list[LexborNode]


def list_grid_rows(grid: LexborNode) -> list[RowElements]:
    """Return a grid's rows and cells in their declared order. Frozen columns split a row into several elements."""
    nested = {row.mem_id for inner in grid.css(GRID) if inner.mem_id != grid.mem_id for row in inner.css(_ROW)}
    elements = [row for row in grid.css(_ROW) if row.mem_id not in nested]
    indexes = [read_index(row, "aria-rowindex") for row in elements]
    if not all(indexes):
        indexes = list(range(len(elements)))
    rows: dict[tuple[bool, int], RowElements] = {}
    for index, element in zip(indexes, elements, strict=True):
        cells = _list_cells(element)
        is_data = not any(map(is_column_header, cells))  # some grids number their header rows separately
        rows.setdefault((is_data, index), RowElements(element, [])).cells.extend(cells)
    for row in rows.values():
        if all(read_index(cell, "aria-colindex") for cell in row.cells):
            row.cells.sort(key=lambda cell: read_index(cell, "aria-colindex"))
    return [rows[key] for key in sorted(rows)]


def _list_cells(row: LexborNode) -> list[LexborNode]:
    """Return a row's own cells. The header of a group of columns gives way to the headers inside it."""
    cells = []
    inside: set[int] = set()
    for cell in row.css(_CELL):
        inner = {one.mem_id for one in cell.css(_CELL)} - {cell.mem_id}
        if cell.mem_id not in inside and not (inner and is_column_header(cell)):
            cells.append(cell)
            inside |= inner
    return cells


def is_column_header(cell: LexborNode) -> bool:
    return cell.attributes.get("role") == "columnheader"


def read_index(element: LexborNode, name: str) -> int:
    """Return a position that counts from 1, or 0 if the element declares none."""
    value = element.attributes.get(name) or ""
    return int(value) if value.isdecimal() and len(value) <= _MAX_DIGITS else 0

"""The rows of a page's data tables, with columns named by their headers.

Cells are placed as in the HTML Standard's table model, and a cell that spans several rows or columns is repeated in
each. Values are text, or None for an empty cell. Two columns are added: ``_table`` numbers the page's data tables
from 1, and ``_section``, in tables that have any, holds the full-width heading above a row, or "footer".
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import filterfalse, groupby, pairwise
from typing import Any, Final, NamedTuple

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.auto.aria_grids import GRID, RowElements, is_column_header, list_grid_rows, read_index
from swarm.apps.crawler.extract.auto.dates import is_day
from swarm.apps.crawler.extract.auto.lists.boxes import HEADINGS
from swarm.apps.crawler.extract.auto.page_types import AutoRow
from swarm.apps.crawler.extract.errors import ExtractionError
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.nodes import iter_lineage, iter_siblings
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.visible_text import is_hidden, read_text

#: The limits of the HTML Standard.
MAX_COLSPAN: Final = 1_000
MAX_ROWSPAN: Final = 65_534
#: Spans let a small page describe a huge grid, so the size of a table is limited after they are resolved.
MAX_CELLS: Final = 1_000_000
MAX_CHARACTERS: Final = 50_000_000
#: PostgreSQL truncates longer column names.
MAX_NAME_BYTES: Final = 63
#: Longer text in a full-width ``td`` is a note, not a heading.
MAX_HEADING_CHARACTERS: Final = 80
#: A longer table is not just the header of the next.
MAX_HEADER_ROWS: Final = 4
_SPAN: Final = re.compile(r"\s*\+?0*([0-9]{1,6})")
#: They follow the heading of the sorted column, whose name must not depend on the order.
_SORT_ARROWS: Final = "▲▼▴▾ "
_FILE_NAME: Final = re.compile(r"\.(?:gif|jpe?g|png|svg|tiff?|webp)$", re.IGNORECASE)
#: Elements whose tables are not the page's data, unless they wrap the whole page.
_SURROUNDINGS: Final = (
    "nav, aside, footer, [role=navigation], [role=banner], [role=contentinfo], #header, #footer,"
    " [class*=navbox], .navheader, .navfooter, dialog:not([open]), .modal:not(.show, .in, .active, .is-active)"
)
_TABLE: Final = f"*:is(table, {GRID})"
_NOT_DATA: Final = "table[role=presentation], table[role=none], table.toc, table.highlighttable"
_PAGE_STRUCTURE: Final = "table, h1, main, nav, article, textarea, input[type=password]"
_CONTROLS: Final = "select, textarea, input:not([type=hidden i])"
#: Controls whose text is not data by itself, unlike the text beside a check box.
_ENTRIES: Final = f":is({_CONTROLS}):not([type=checkbox i], [type=radio i])"
_BUTTON: Final = "button, [role=button], a.btn, a.button, a[href='#'], a[href^='javascript:'], [hx-get], [data-hx-get]"
_CHECKED: Final = "checked"
#: The whole text of a pager: positions such as "1..50 out of 60", page numbers, and the names or arrows of its links.
_PAGER: Final = re.compile(
    r"(?:\b(?:showing|pages?|rows|results|entries|records|items|per|to|out|of|go|first|prev(?:ious)?|next|last|older"
    r"|newer)\b|[\W\d])++",
    re.IGNORECASE,
)
_PAGER_SIGN: Final = re.compile(r"\d (?:out )?of \d|\b(?:prev(?:ious)?|next)\b|[«»‹›]", re.IGNORECASE)
_PAGE_NUMBERS: Final = re.compile(r"\b\d{1,3}\W+\d{1,3}\b")


class _Cell(NamedTuple):
    element: LexborNode
    text: str
    #: The first column that the cell covers, and the one after its last.
    start: int
    end: int
    last_row: int


class _Row(NamedTuple):
    element: LexborNode
    #: The tag of the row group.
    group: str
    #: From left to right, including the cells that span into this row from above.
    cells: list[_Cell]

    @property
    def texts(self) -> tuple[str, ...]:
        return tuple(cell.text for cell in self.cells)


def find_table_rows(page: HtmlPage, data: PageData, *, within: Sequence[LexborNode] | None = None) -> list[AutoRow]:
    """Return the rows of all data tables in document order. Layout and navigation tables give none.

    Args:
        page: The page to read.
        data: Unused; all page types have the same signature.
        within: Read only these tables, or the tables inside these elements. A table that is selected directly is
            read even if it looks like layout.

    Raises:
        ExtractionError: A table is too large once its spans are resolved.
    """
    if within is None:
        tables, selected = page.elements(_TABLE), set()
        skipped = {table.mem_id for table in page.elements(_NOT_DATA)}
        for element in page.elements(_SURROUNDINGS):
            if not element.css_first("main, h1"):
                skipped.update(table.mem_id for table in element.css(_TABLE))
    else:
        tables = list({table.mem_id: table for element in within for table in element.css(_TABLE)}.values())
        selected, skipped = {element.mem_id for element in within}, set()
    # A heading between two tables shows that the first is not the header of the second.
    neighbours = pairwise(page.elements(":is(table, :is(h1, h2, h3, h4, h5, h6):not(th *))"))
    previous_tables = {table.mem_id: previous for previous, table in neighbours if previous.tag == "table"}
    found: list[AutoRow] = []
    number = 0
    for table in tables:
        is_selected = table.mem_id in selected
        if not is_selected and (table.mem_id in skipped or _is_layout(table)):
            continue
        rows = _place_cells(table)
        header, body = _split_header([row for row in rows if not _is_pager(row)])
        if not header and body:
            header = _find_detached_header(previous_tables.get(table.mem_id), body)
        is_form = table.css_first(_CONTROLS) is not None and (
            _is_form(header or body) or (not header and _is_in_hidden_element(table))
        )
        if not is_selected and (is_form or not (header or _is_grid(body))):
            continue
        if table_rows := _build_rows(header, body, number + 1, _read_first_section(table)):
            number += 1
            found += table_rows
            skipped.update(inner.mem_id for inner in table.css(_TABLE))  # their text is in this table's cells
    return found


def _iter_groups(table: LexborNode) -> Iterator[tuple[str, list[RowElements]]]:
    """Yield the tag and the rows of each row group, with ``thead`` first and ``tfoot`` last."""
    if table.tag != "table":
        for is_header, rows in groupby(list_grid_rows(table), lambda row: any(map(is_column_header, row.cells))):
            yield "thead" if is_header else "tbody", list(rows)
        return
    groups: list[tuple[str, list[LexborNode]]] = [("tbody", [])]
    for child in table.iter():
        if child.tag == "tr":  # HtmlPage removes a tbody that is not in the source
            groups[-1][1].append(child)
        elif child.tag in ("thead", "tbody", "tfoot"):
            groups += [(child.tag, [row for row in child.iter() if row.tag == "tr"]), ("tbody", [])]
    head = next((group for group in groups if group[0] == "thead"), None)
    for tag, elements in sorted(groups, key=lambda group: (group is not head, group[0] == "tfoot")):
        yield tag, list(map(_list_cells, elements))


def _list_cells(row: LexborNode) -> RowElements:
    return RowElements(row, [cell for cell in row.iter() if cell.tag in ("td", "th")])


def _is_layout(table: LexborNode) -> bool:
    """Return whether a table without a header row wraps other tables or whole parts of the page."""
    if not any(child.css_first(_PAGE_STRUCTURE) for child in table.iter() if child.is_element_node):
        return False
    return not any(
        sum(cell.tag == "th" or group == "thead" for cell in row.cells) > 1
        for group, rows in _iter_groups(table)
        for row in rows
    )


def _is_grid(rows: list[_Row]) -> bool:
    """Return whether rows without a header are data: at least two, and half of all, have several values.

    An input or a drop-down list does not count as a value. A check box after a label does, even if it is not ticked.
    """

    def is_value(cell: _Cell, row: _Row) -> bool:
        return not cell.element.css_first(_ENTRIES) if cell.text else bool(row.cells[0].text) and _is_check_box(cell)

    counts = [sum(is_value(cell, row) for cell in row.cells) for row in rows]
    return sum(count > 1 for count in counts) >= max(2, sum(map(bool, counts)) / 2)


def _is_check_box(cell: _Cell) -> bool:
    """Return whether a cell holds only a check box, which says yes or no."""
    controls = cell.element.css(_CONTROLS) if cell.text in ("", _CHECKED) else []
    return len(controls) == 1 and (controls[0].attributes.get("type") or "").lower() == "checkbox"


def _is_form(rows: list[_Row]) -> bool:
    """Return whether at least half of the rows are only labels and controls, which are not all check boxes."""

    def is_label(cell: _Cell) -> bool:
        return cell.element.tag == "th" or cell.text.endswith(":") or cell.element.css_first("label") is not None

    def has_fields(row: _Row) -> bool:
        if row.group == "thead" or row.element.css_first(_CONTROLS) is None:
            return False
        controls = [cell.element.tag == "td" and bool(cell.element.css_first(_CONTROLS)) for cell in row.cells]
        others = [cell for cell, is_control in zip(row.cells, controls, strict=True) if cell.text and not is_control]
        labelled = sum(is_label(cell) and is_next for cell, is_next in zip(row.cells, controls[1:], strict=False))
        return 0 < len(others) <= labelled and all(map(is_label, others))

    fields = list(filter(has_fields, rows))
    return 2 * len(fields) >= len(rows) and any(
        cell.element.css_first(_CONTROLS) and not _is_check_box(cell) for row in fields for cell in row.cells
    )


def _is_in_hidden_element(element: LexborNode) -> bool:
    """Return whether an element is hidden with its part of the page. That may be a tab, so it can still be data."""
    hidden = next(filter(is_hidden, iter_lineage(element)), None)
    return hidden is not None and hidden.css_first("main, h1") is None


def _is_pager(row: _Row) -> bool:
    """Return whether a row is one wide cell with links to other pages, or with the position among them."""
    cell = row.cells[0]
    if len(row.cells) > 1 or cell.start + 1 == cell.end or not _PAGER.fullmatch(cell.text):
        return False
    link = cell.element.css_first("a[href], button")
    if _PAGER_SIGN.search(cell.text):
        return link is not None or " of " in cell.text
    # Numbers in a single link, such as "10-12", name a section.
    return link is not None and read_text(link) != cell.text and _PAGE_NUMBERS.search(cell.text) is not None


def _find_detached_header(above: LexborNode | None, body: list[_Row]) -> list[_Row]:
    """Return the rows of the preceding table if it is only a header for these columns, which stays as they scroll."""
    if above is None or len(above.css("tr")) > MAX_HEADER_ROWS:
        return []
    header, rest = _split_header(_place_cells(above))
    named = max((cell.end for row in header for cell in row.cells if cell.text), default=0)
    width = max((row.cells[-1].end for row in header), default=0)  # an empty cell may sit above the scroll bar
    return header if not rest and 1 < named <= max(row.cells[-1].end for row in body) <= width else []


def _place_cells(table: LexborNode) -> list[_Row]:
    rows: list[_Row] = []
    starts: set[int] = set()
    is_grid = table.tag != "table"
    prefix = "aria-" if is_grid else ""
    for group, elements in _iter_groups(table):
        cells: list[_Cell] = []  # no cell spans beyond its row group
        for index, row in enumerate(elements):
            above = [cell for cell in reversed(cells) if cell.last_row >= index]
            cells, column = [], 0
            for element in filterfalse(is_hidden, row.cells):
                if is_grid:  # it may omit empty cells
                    column = max(column, read_index(element, "aria-colindex") - 1)
                while above and above[-1].start <= column:
                    cells.append(above.pop())
                    column = max(column, cells[-1].end)
                attributes = element.attributes
                width = min(_read_span(attributes.get(f"{prefix}colspan")), MAX_COLSPAN) or 1
                height = min(_read_span(attributes.get(f"{prefix}rowspan")), MAX_ROWSPAN) or len(elements)
                cells.append(_Cell(element, _read_cell(element, group), column, column + width, index + height - 1))
                starts.add(column)
                column += width
            cells += reversed(above)
            rows.append(_Row(row.element, group, cells))
            _check_size(len(rows) * len(starts), MAX_CELLS, "cells")
    return [row for row in rows if any(row.texts)]


def _read_span(value: str | None) -> int:
    return int(match[1]) if value and (match := _SPAN.match(value)) else 1


def _read_cell(cell: LexborNode, group: str) -> str:
    """Return a cell's text. An icon such as a check mark stands for its alternative text."""
    is_heading = cell.tag == "th" or group == "thead"
    if text := read_text(cell, with_controls=not is_heading):  # a control in a heading filters its column
        return text
    if not is_heading and (text := read_text(cell, with_labels=True)):
        return text
    if not is_heading and cell.css_first("input[type=checkbox i][checked]"):
        return _CHECKED
    labels = (image.attributes["alt"] or "" for image in cell.css("img[alt]"))
    return " ".join(word for label in labels if not _FILE_NAME.search(label) for word in label.split())


def _check_size(size: int, limit: int, unit: str) -> None:
    if size > limit:
        raise ExtractionError(f"a table has more than {limit:,} {unit}, counting spans", reason="table_too_large")


def _split_header(rows: list[_Row]) -> tuple[list[_Row], list[_Row]]:
    """Return the header rows and the other rows. A title above or between header rows stays in the body."""
    if all(row.group != "tbody" for row in rows):  # an unclosed thead contains the data rows
        rows = [row._replace(group="tbody") if index and _is_data(row) else row for index, row in enumerate(rows)]
    is_wide = any(len(row.cells) > 1 for row in rows)
    header: list[_Row] = []
    titles: list[_Row] = []
    for index, row in enumerate(rows):
        if is_wide and len(row.cells) == 1:
            titles.append(row)
        elif _is_header(row, header):
            header.append(row)
        else:
            plain = _find_plain_header(rows[index:], header)
            return header + plain, titles + rows[index + len(plain) :]
    if header and header[-1].group != "thead":  # every cell is a th or bold
        return header[:1], [row for row in rows if row is not header[0]]
    return header, []


def _is_data(row: _Row) -> bool:
    return row.group == "thead" and any(cell.text and cell.element.tag == "td" for cell in row.cells)


def _is_header(row: _Row, above: list[_Row]) -> bool:
    """Return whether a row starts the header, or continues the header rows above it."""
    if row.group == "thead":
        return not above or any(cell.element.tag == "th" or cell.start + 1 < cell.end for cell in above[-1].cells)
    cells = [cell for cell in row.cells if cell.text]
    if row.group == "tfoot" or (above and above[-1].group == "thead"):
        return False
    if all(cell.element.tag == "th" for cell in cells):
        # A lone th beside empty cells labels a row without values.
        return len(cells) > 1 or all(cell.element.tag == "th" for cell in row.cells) or not row.cells[0].text
    is_open = not above or any(cell.start + 1 < cell.end for cell in above[-1].cells)
    return is_open and len(cells) > 1 and all(map(_is_emphasised, cells))


def _is_emphasised(cell: _Cell) -> bool:
    return _read_emphasis(cell) == cell.text


def _read_emphasis(cell: _Cell) -> str:
    return cell.text if cell.element.tag == "th" else " ".join(map(read_text, cell.element.css("b, strong")))


def _find_plain_header(rows: list[_Row], above: list[_Row]) -> list[_Row]:
    """Return the first row's emphasised texts if they begin each of its cells, and at most half of any other row's."""
    if above:
        return []
    first, *others = rows
    names = [cell._replace(text=_read_emphasis(cell)) for cell in first.cells]
    if not all(
        name.text and cell.text.startswith(name.text)
        for name, cell in zip(names, first.cells, strict=True)
        if cell.text
    ):
        return []
    counts = [sum(bool(_read_emphasis(cell)) for cell in row.cells) for row in others if len(row.cells) > 1]
    return [first._replace(cells=names)] if counts and max(2, 2 * max(counts)) <= sum(map(bool, first.texts)) else []


def _read_first_section(table: LexborNode) -> str | None:
    """Return the heading directly above a table if it looks like those inside, which title the later sections."""
    above = next(iter_siblings(table, "prev"), None)
    if above is None or above.tag not in HEADINGS:
        return None
    classes = above.attributes.get("class")
    is_alike = any(inner.attributes.get("class") == classes for inner in table.css(f"tr {above.tag}"))
    return read_text(above) if is_alike else None


def _build_rows(header: list[_Row], body: list[_Row], number: int, first_section: str | None) -> list[AutoRow]:
    # A column in which no cell starts exists only because a span is too wide.
    starts = sorted({cell.start for row in header + body for cell in row.cells})
    repeated = {row.texts for row in header}
    body = [row for row in body if row.texts not in repeated]
    records = _list_records(body, starts)
    headings = [_spread(row, starts) for row in header]
    grid = [_spread(row, starts[:1] if _is_full_width(row, starts) else starts) for row, _ in records]
    _check_size(sum(len(text) for texts in grid for text in texts), MAX_CHARACTERS, "characters")
    columns = _merge_columns(
        (
            " ".join(dict.fromkeys(texts[index] for texts in headings if texts[index])),
            [texts[index] if index < len(texts) else "" for texts in grid],
        )
        for index in range(len(starts))
    )
    names = _name_columns([heading for heading, _ in columns])
    has_sections = any(section for _, section in records)
    rows = []
    for index, (row, section) in enumerate(records):
        values: dict[str, Any] = {"_table": number}
        values.update((name, texts[index] or None) for name, (_, texts) in zip(names, columns, strict=True))
        if has_sections:
            values["_section"] = section or first_section
        marked_up = {cell.text: cell.element for cell in row.cells if _has_marked_up_text(cell.element)}
        sources = {name: marked_up[text] for name, text in values.items() if text in marked_up}
        rows.append(AutoRow(values, row.element, sources=sources))
    return rows


def _list_records(body: list[_Row], starts: list[int]) -> list[tuple[_Row, str | None]]:
    """Return the data rows with their sections. A button or a form may be the heading of a section, but not a row."""
    records = _assign_sections(body, starts)
    return [(row, section) for row, section in records if len(starts) == 1 or not _is_control(row)]


def _is_control(row: _Row) -> bool:
    if len(row.cells) > 1:
        return False
    buttons = (_read_cell(one, row.group) for one in row.element.css(_BUTTON))
    return row.cells[0].text in buttons or row.element.css_first("select, input[type=submit i]") is not None


def _has_marked_up_text(cell: LexborNode) -> bool:
    return next(cell.iter(), None) is not None and bool(cell.text(strip=True))


def _is_full_width(row: _Row, starts: list[int]) -> bool:
    return len(row.cells) == 1 and len(starts) > 1 and row.cells[0].end > starts[-1]


def _find_day_rows(body: list[_Row]) -> set[int]:
    """Return the ``mem_id`` of the rows that only name a day, if all data is below one and names no days itself."""
    days = {row.element.mem_id for row in body if not any(row.texts[1:]) and is_day(row.texts[0])}
    above = itertools.takewhile(lambda row: row.element.mem_id not in days, body)
    if not days or any(any(row.texts[1:]) for row in above):
        return set()
    names = [row.texts[0] for row in body if any(row.texts[1:])]
    return days if names and not any(map(is_day, names)) else set()


def _assign_sections(body: list[_Row], starts: list[int]) -> Iterator[tuple[_Row, str | None]]:
    """Yield each data row with its section. A heading that no row follows is a row itself, so it is not lost."""
    section = None
    headings: list[_Row] = []
    days = _find_day_rows(body)
    for row in body:
        first = row.cells[0]
        is_heading = first.element.tag == "th" or len(first.text) <= MAX_HEADING_CHARACTERS
        if is_heading and (_is_full_width(row, starts) or row.element.mem_id in days) and row.group != "tfoot":
            headings.append(row)
            continue
        if row.group == "tfoot":
            yield from ((heading, section) for heading in headings)
            section = "footer"
        elif headings:
            section = " / ".join(heading.cells[0].text for heading in headings)
        headings = []
        yield row, section
    yield from ((heading, section) for heading in headings)


def _spread(row: _Row, starts: list[int]) -> list[str]:
    """Return a row's text in each of the columns that begin at ``starts``."""
    texts = []
    cells = row.cells[::-1]
    cell = None
    for start in starts:
        while cells and cells[-1].start <= start:
            cell = cells.pop()
        texts.append(cell.text if cell and start < cell.end else "")
    return texts


def _merge_columns(columns: Iterable[tuple[str, list[str]]]) -> list[tuple[str, list[str]]]:
    """Drop spacer columns, and join neighbours under one heading that never have two different values in a row."""
    merged: list[tuple[str, list[str]]] = []
    for heading, texts in columns:
        if heading and merged and merged[-1][0] == heading:
            pairs = list(zip(merged[-1][1], texts, strict=True))
            if all(left == right or not (left and right) for left, right in pairs):
                merged[-1] = (heading, [left or right for left, right in pairs])
                continue
        if heading or any(texts):
            merged.append((heading, texts))
    return merged


def _name_columns(headings: list[str]) -> list[str]:
    """Return names that every output accepts: short, unique in any case, and without the reserved leading ``_``."""
    names = []
    taken: set[str] = set()
    for position, heading in enumerate(headings, 1):
        stem = "".join(filter(str.isprintable, heading)).rstrip(_SORT_ARROWS).lstrip("_ ") or f"column_{position}"
        name, suffix = _shorten(stem, ""), position
        while name.casefold() in taken:
            name, suffix = _shorten(stem, f"_{suffix}"), suffix + 1
        taken.add(name.casefold())
        names.append(name)
    return names


def _shorten(stem: str, suffix: str) -> str:
    return stem.encode()[: MAX_NAME_BYTES - len(suffix)].decode(errors="ignore").rstrip() + suffix

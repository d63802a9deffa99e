"""Excel workbooks (.xlsx) as tab-separated text, so that a sheet is read by the same rules as any other table."""

from __future__ import annotations

import csv
import io
import re
import warnings
import zipfile
from collections.abc import Iterator
from contextlib import closing
from datetime import datetime, time
from typing import Any, BinaryIO, Final

import attrs
import openpyxl
from lxml import etree
from openpyxl.cell.read_only import EMPTY_CELL
from openpyxl.packaging.relationship import get_dependents, get_rels_path
from openpyxl.utils import coordinate_to_tuple
from openpyxl.xml.constants import MAX_ROW, REL_NS, SHEET_MAIN_NS

from swarm.apps.crawler.inputs.tables import URL_START, is_address
from swarm.errors import ConfigurationError

#: A sheet is held in memory. This allows about a million rows of a few cells each.
MAX_XML_BYTES: Final = 256_000_000
#: Rows times columns, including empty cells, which take no space in the file.
MAX_CELLS: Final = 20_000_000
#: The text of all cells. Any number of cells can share one long string, which the file stores once.
MAX_CHARACTERS: Final = 128_000_000
#: Real workbooks unpack to about 10 times their size. Only the same markup, repeated endlessly, comes near this.
MAX_COMPRESSION_RATIO: Final = 300
#: A workbook that unpacks to less than this is harmless at any ratio.
SMALL_XML_BYTES: Final = 2_000_000

_HYPERLINK: Final = re.compile(r'HYPERLINK\(\s*"([^"]+)"\s*[,)]', re.IGNORECASE)
_AS_CSV: Final = "open it in a spreadsheet and save it as CSV (UTF-8)"

#: Row and column, from 1.
Position = tuple[int, int]
#: Link targets by row and column.
Links = dict[int, dict[int, str]]


@attrs.frozen(kw_only=True)
class Sheet:
    """A converted worksheet.

    Args:
        lines: One item per row, including empty rows, so that line numbers are row numbers.
        notes: Messages for the user about skipped or substituted content.
        is_table: Whether it has a header or several columns, as opposed to a bare list of URLs.
    """

    lines: list[str]
    notes: list[str]
    is_table: bool = False


class _TextBudget:
    """A count of the characters that have been read from a workbook."""

    def __init__(self) -> None:
        self._remaining = MAX_CHARACTERS

    def take(self, text: str) -> str:
        """Count a cell's text and return it."""
        self._remaining -= len(text)
        if self._remaining < 0:
            message = f"the workbook's cells have more than {MAX_CHARACTERS:,} characters"
            raise ConfigurationError(message, hint=_AS_CSV)
        return text


def read_sheet(file: BinaryIO, name: str | None = None) -> Sheet:
    """Convert the named sheet, or else the first visible one that has URLs or, failing that, any content.

    Raises:
        ConfigurationError: The workbook is damaged or too large, or has no such sheet.
    """
    try:
        # openpyxl warns about features that it would lose when saving.
        with zipfile.ZipFile(file) as archive, warnings.catch_warnings(action="ignore"):
            _check_archive(archive)
            with closing(openpyxl.load_workbook(file, read_only=True, data_only=True, keep_links=False)) as workbook:
                return _choose_sheet(archive, workbook.worksheets, name)
    except ConfigurationError:
        raise
    except Exception as exc:  # openpyxl has no base class for the errors that a damaged file causes
        reason = str(exc).partition("\n")[0][:200]
        raise ConfigurationError(f"the workbook cannot be read: {reason}", hint=_AS_CSV) from exc


def _check_archive(archive: zipfile.ZipFile) -> None:
    parts = [part for part in archive.infolist() if "/media/" not in part.filename]
    size_bytes = sum(part.file_size for part in parts)
    if size_bytes > MAX_XML_BYTES:
        raise ConfigurationError(f"the workbook unpacks to more than {MAX_XML_BYTES // 10**6} MB", hint=_AS_CSV)
    if size_bytes > max(SMALL_XML_BYTES, MAX_COMPRESSION_RATIO * sum(part.compress_size for part in parts)):
        message = f"the workbook unpacks to more than {MAX_COMPRESSION_RATIO} times its size"
        raise ConfigurationError(message, hint=_AS_CSV)


def _choose_sheet(archive: zipfile.ZipFile, worksheets: list[Any], name: str | None) -> Sheet:
    budget = _TextBudget()
    if name is not None:
        for worksheet in worksheets:
            if worksheet.title.casefold() == name.casefold():
                return _convert(archive, worksheet, budget)
        titles = ", ".join(worksheet.title for worksheet in worksheets)
        raise ConfigurationError(f"there is no sheet {name}", hint=f"the sheets are {titles}")
    chosen: tuple[Any, Sheet] | None = None
    for worksheet in (worksheet for worksheet in worksheets if worksheet.sheet_state == "visible"):
        sheet = _convert(archive, worksheet, budget)
        if _has_urls(sheet):
            chosen = worksheet, sheet
            break
        if chosen is None and (sheet.notes or any(map(str.strip, sheet.lines))):
            chosen = worksheet, sheet
    if chosen is None:
        return Sheet(lines=[], notes=[])
    worksheet, sheet = chosen
    if others := ", ".join(other.title for other in worksheets if other is not worksheet):
        sheet.notes.insert(0, f"reading sheet {worksheet.title}, not {others}; --sheet selects another")
    return sheet


def _has_urls(sheet: Sheet) -> bool:
    return any(is_address(cell) for line in sheet.lines for cell in line.split("\t"))


def _convert(archive: zipfile.ZipFile, worksheet: Any, budget: _TextBudget) -> Sheet:
    links, without_value = _scan_links_and_formulas(archive, worksheet._worksheet_path)
    linked: list[Position] = []
    rows: list[list[str]] = []
    for number, cells in _read_rows(worksheet):
        texts = {cell.column: budget.take(_format_cell(cell)) for cell in cells}
        without_value += [(number, cell.column) for cell in cells if cell.data_type == "e"]
        shows_url = number in links and any(map(URL_START.match, texts.values()))
        for column, target in links.get(number, {}).items():
            text = texts.get(column, "")
            is_shortened = URL_START.match(text) and ("..." in text or "…" in text)
            if cells and column <= cells[-1].column and (is_shortened or not shows_url):
                texts[column] = budget.take(target)
                linked.append((number, column))
        rows.append(_build_row(texts))
    width = max(map(len, rows), default=0)
    _check_size(len(rows), len(rows) * width)
    affected = {
        "cells read as the target of their hyperlink": linked,
        "cells with an error or an uncalculated formula, read as empty": set(without_value).difference(linked),
    }
    first_cell = next((row[-1] for row in rows if row), "")
    has_header = bool(first_cell) and not re.search(r"\w\.\w|://", first_cell)
    return Sheet(
        is_table=has_header or any(any(row[:-1]) for row in rows),
        lines=[_format_row(row, width) for row in rows],
        notes=[
            f"{label}: {len(cells)}, the first in row {min(cells)[0]}" for label, cells in affected.items() if cells
        ],
    )


def _build_row(texts: dict[int, str]) -> list[str]:
    """Return a row that ends at its last text, given the texts by column."""
    filled = {column: text for column, text in texts.items() if text}
    row = [""] * max(filled, default=0)
    for column, text in filled.items():
        row[column - 1] = text
    return row


def _read_rows(worksheet: Any) -> Iterator[tuple[int, list[Any]]]:
    """Yield each row's number, and the cells that the file defines."""
    worksheet.reset_dimensions()  # some programs declare too small a range, which would hide rows
    total = 0
    for number, cells in enumerate(worksheet.iter_rows(), 1):
        total += len(cells)
        _check_size(number, total)
        yield number, [cell for cell in cells if cell is not EMPTY_CELL]


def _check_size(rows: int, cells: int) -> None:
    if rows > MAX_ROW or cells > MAX_CELLS:
        raise ConfigurationError(f"the sheet spans more than {MAX_ROW:,} rows or {MAX_CELLS:,} cells", hint=_AS_CSV)


def _scan_links_and_formulas(archive: zipfile.ZipFile, path: str) -> tuple[Links, list[Position]]:
    """Find the web links and the formulas without a stored result, which openpyxl's streaming mode does not expose."""
    relations = get_dependents(archive, get_rels_path(path)) if get_rels_path(path) in archive.namelist() else ()
    targets = {relation.id: relation.target for relation in relations}
    links: dict[Position, str] = {}
    uncalculated: list[Position] = []
    row, formula, hyperlink, value = (f"{{{SHEET_MAIN_NS}}}{tag}" for tag in ("row", "f", "hyperlink", "v"))
    with archive.open(path) as xml:
        for _, element in etree.iterparse(xml, tag=(row, hyperlink), resolve_entities=False):
            if element.tag == hyperlink:
                position = coordinate_to_tuple(element.get("ref").partition(":")[0])
                links[position] = targets.get(element.get(f"{{{REL_NS}}}id"), "")
            for cell in (node.getparent() for node in element.iter(formula)):
                position = coordinate_to_tuple(cell.get("r"))
                if literal := _HYPERLINK.match(cell.findtext(formula)):
                    links[position] = literal[1]
                if not cell.findtext(value) and cell.get("t") != "str":
                    uncalculated.append(position)
            element.clear()
    web_links: Links = {}
    for (number, column), url in links.items():
        if url[:4].lower() == "http":
            web_links.setdefault(number, {})[column] = url
    return web_links, uncalculated


def _format_cell(cell: Any) -> str:
    value = cell.value
    if value is None or cell.data_type == "e":
        return ""
    if isinstance(value, bool):
        return str(value).upper()
    if isinstance(value, datetime) and value.time() == time.min:
        return str(value.date())
    if isinstance(value, float):
        return f"{value:.15g}"  # the precision that spreadsheets display
    if isinstance(value, int) and not cell.number_format.strip("0"):
        return str(value).zfill(len(cell.number_format))  # article numbers and postal codes
    return str(value)


def _format_row(row: list[str], width: int) -> str:
    line = io.StringIO()
    csv.writer(line, delimiter="\t").writerow(row + [""] * (width - len(row)) if row else [])
    return line.getvalue()

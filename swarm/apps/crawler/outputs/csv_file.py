"""CSV output that is safe to open in a spreadsheet.

Text that could be evaluated as a formula is prefixed with an apostrophe, as OWASP recommends against CSV injection.
Signed numbers and phone numbers are left unchanged.
"""

from __future__ import annotations

import csv
import re
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from typing import IO, Any, Final

import orjson

#: Spreadsheets in East Asian locales also accept the full-width forms.
EQUALS: Final = "=\uff1d"
SIGNS: Final = f"-+@\uff0d\uff0b\uff20{EQUALS}"
#: A spreadsheet may trim leading spaces.
FORMULA_START: Final = re.compile(rf"[{SIGNS}\t\r\n]| +[{EQUALS}]")
#: A spreadsheet that expects another delimiter ignores our quotes, and splits at that delimiter and at line breaks.
INNER_FORMULA_START: Final = re.compile(rf"([;,\t\r\n])[ \"]*+([{SIGNS}])")
#: A function call or a DDE link. Without one, a sign after a comma or line break is ordinary text, such as a list item.
#: Spaces may precede the parenthesis. A remark such as "Tea (100 g)" is left alone: it can name no cell or other call.
CALL: Final = re.compile(r"\w\(|\w\s++\((?!(?=[^)])[0-9.]*+(?:[^\W\d]| )*+\))|\|")
#: A signed number in any locale, with optional thousands separators, exponent, percent sign or currency.
NUMBER: Final = re.compile(r"[+-][ \u00a0]?[$€£¥]?[0-9.,][0-9.,' \u00a0\u202f]*(?:[eE][+-]?[0-9]+)?[ \u00a0]?[%$€£¥]?")
#: A number such as +49 30 901820 or +1 (555) 010-0199. The space after the country code rules out a formula.
PHONE: Final = re.compile(r"\+[0-9]{1,3}[ \u00a0][0-9 \u00a0()/.-]*")


def write_csv(rows: Iterable[Mapping[str, Any]], file: IO[str], *, delimiter: str = ",") -> int:
    """Write rows as CSV and return their number. All rows are read first, so that the header lists every column."""
    if isinstance(rows, Iterator):  # two passes are needed
        with tempfile.TemporaryFile() as spool:
            spool.writelines(orjson.dumps(row, option=orjson.OPT_APPEND_NEWLINE) for row in rows)
            return write_csv(_JsonLines(spool), file, delimiter=delimiter)
    columns: dict[str, None] = {}
    written = 0
    for row in rows:
        columns.update(dict.fromkeys(row))
    writer = csv.writer(file, delimiter=delimiter)
    writer.writerow([_cell(name, delimiter) for name in columns or ("_url",)])  # CSV readers reject an empty file
    for row in rows:
        writer.writerow([_cell(row.get(name), delimiter) for name in columns])
        written += 1
    return written


class _JsonLines:
    """A JSON Lines file that can be iterated repeatedly."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file

    def __iter__(self) -> Iterator[dict[str, Any]]:
        self._file.seek(0)
        return map(orjson.loads, self._file)


def write_tsv(rows: Iterable[Mapping[str, Any]], file: IO[str]) -> int:
    """Write rows as tab-separated values."""
    return write_csv(rows, file, delimiter="\t")


def write_excel(rows: Iterable[Mapping[str, Any]], file: IO[str]) -> int:
    """Write tab-separated rows to a UTF-16 file, which Excel splits into columns in every locale."""
    file.write("\ufeff")
    return write_csv(rows, file, delimiter="\t")


def count_csv(path: str, *, encoding: str = "utf-8") -> int:
    """Count the rows below a file's header. A line break ends a row unless it is inside quotes."""
    rows = quotes = 0
    with open(path, encoding=encoding, errors="replace") as file:
        for line in file:
            quotes += line.count('"')
            rows += quotes % 2 == 0 and not line.isspace()
    return max(rows - 1, 0)


def _cell(value: Any, delimiter: str) -> Any:
    if isinstance(value, (list, dict)):
        value = orjson.dumps(value).decode()
    return _escape_formulas(value, delimiter) if isinstance(value, str) else value


def _escape_formulas(text: str, delimiter: str) -> str:
    def escape_inner(match: re.Match[str]) -> str:
        separator, sign = match[1], match[2]
        end = text.find(separator, match.end())
        cell = text[match.start(2) : None if end < 0 else end].rstrip("\r")
        if separator == delimiter or _is_number(cell) or not cell.strip("="):
            return match[0]
        if separator != ";" and sign not in EQUALS and not CALL.search(cell):
            return match[0]
        return f"{match[0][:-1]}'{sign}"

    prefix = "'" if FORMULA_START.match(text) and not _is_number(text) else ""
    return prefix + INNER_FORMULA_START.sub(escape_inner, text)


def _is_number(text: str) -> bool:
    return bool(NUMBER.fullmatch(text) or PHONE.fullmatch(text))

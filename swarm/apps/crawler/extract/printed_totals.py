"""Lines such as "Showing 1 to 10 of 113 rows", in any language.

Such a line is recognised by its numbers alone: a range, and a total on either side of it. It is evidence only if the
range has as many positions as the page has rows. The search needs no tree, and takes linear time.
A total without a range, as in "113 results", is recognised by its place beside a pager or above the rows.
"""

from __future__ import annotations

import html
import re
import unicodedata
from collections.abc import Iterator
from itertools import filterfalse
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

    from swarm.apps.crawler.extract.html_tree import HtmlPage

_UNSEEN: Final = re.compile(r"<!--.*?(?:-->|\Z)|<(script|style|template|select)\b.*?(?:</\1|\Z)", re.I | re.DOTALL)
_INLINE_TAG: Final = re.compile(r"</?(?:span|b|strong|i|em|bdi|small|font)\b[^<>]*+>", re.IGNORECASE)
_TAG: Final = re.compile(r"<[^<>]*+>")
_NUMBER: Final = re.compile(r"(\d{1,3}(?:[,.'\N{NO-BREAK SPACE}\N{NARROW NO-BREAK SPACE} ]\d{3}){1,3}(?!\d)|\d{1,12})")
#: What stands between the ends of a range: a dash, or a word or two.
_RANGE_MARK: Final = re.compile(r"[^\d/.:,]{1,12}")
#: What stands between a range and its total: a word, a slash or a bracket.
_TOTAL_MARK: Final = re.compile(r"[^\W\d]|[/(\N{FULLWIDTH SOLIDUS}\N{FULLWIDTH LEFT PARENTHESIS}]")
#: Longer lines are prose.
_MAX_LINE_CHARS: Final = 100
#: The toolbar between a total and the rows has a few labels, or the header of a table.
_MAX_LINES_ABOVE: Final = 10
#: A list may have a line above it and one below. More belong to its rows.
_MAX_COPIES: Final = 2
#: As in "1-10 May 2024".
_YEAR: Final = re.compile(r"(19|20)\d\d")
_PAGER: Final = "[class*=pagin i], [class*=pager i], [aria-label*=pagin i], a[rel~=next i], a.next"
#: A page with more uses these names for something else.
_MAX_PAGERS: Final = 50
#: Their numbers are those of pages and of page sizes.
_CONTROL: Final = re.compile(r"<(a|button|label)\b.*?(?:</\1>|\Z)", re.IGNORECASE | re.DOTALL)
_NOT_CAPTIONS: Final = ("footer", "aside", "ul", "ol", "table", "article", "form")
#: A number and a few words, as in "113 results", "Treffer: 113" or "共113条".
_COUNT_LINE: Final = re.compile(r"(?=.*[^\W\d])[^\d(/+~]{0,20}0[^\d)/+]{0,20}")
#: A number up to 100 after a word, as in "Size 42", is rarely the total of a list that is long enough to be capped.
_SMALL_NUMBER: Final = re.compile(r"[^\W\d]\s(?:100|\d\d?)(?!\W?\d)")


class PrintedRange(NamedTuple):
    """The positions of a page's first and last row, counted from 1, and the length of the whole list."""

    first: int
    last: int
    total: int

    @property
    def size(self) -> int:
        """The number of rows in the range."""
        return self.last - self.first + 1


def find_page_ranges(page: HtmlPage) -> list[PrintedRange]:
    """Return the ranges that a parsed page prints."""
    return find_ranges("".join(body.html or "" for body in page.elements("body")))


def find_ranges(source: str) -> list[PrintedRange]:
    """Return the ranges that HTML source prints."""
    copies: dict[PrintedRange, int] = {}
    for line in _list_lines(source):
        if len(line) <= _MAX_LINE_CHARS and (found := next(_read_ranges(line), None)):
            copies[found] = copies.get(found, 0) + 1
    return [found for found, count in copies.items() if count <= _MAX_COPIES]


def find_pager_count(page: HtmlPage) -> int | None:
    """Return the number that a page prints in or next to its pagers, if there is exactly one."""
    pagers = page.elements(_PAGER)
    if len(pagers) > _MAX_PAGERS:
        return None
    counts: set[int] = set()
    for node in (node for pager in pagers for node in (pager, *_list_captions(pager))):
        if len(node.text(strip=True)) <= _MAX_LINE_CHARS:
            counts.update(map(_read_count, _list_lines(_CONTROL.sub("<br>", node.html or ""))))
    counts -= {0, 1}  # as in "Page 1"
    return counts.pop() if len(counts) == 1 else None


def find_count_above(page: HtmlPage, first_row: str) -> int | None:
    """Return the nearest number that a page prints with a few words above a row, given that row's HTML."""
    before, row, _ = "".join(body.html or "" for body in page.elements("body")).partition(first_row or "\0")
    lines = [text for text in _split_lines(_CONTROL.sub("<br>", before)) if text.strip()][-_MAX_LINES_ABOVE:]
    captions = filterfalse(_SMALL_NUMBER.search, _list_lines("<br>".join(lines)))
    counts = [count for count in map(_read_count, captions) if count > 1]
    return counts[-1] if row and counts else None


def _list_captions(pager: LexborNode) -> Iterator[LexborNode]:
    """Yield the nodes before and after a pager, unless they are rows or another part of the page."""
    for direction in ("prev", "next"):
        node = getattr(pager, direction)
        while node is not None and not node.is_element_node and not (node.text() or "").strip():
            node = getattr(node, direction)
        if node is None or node.tag in _NOT_CAPTIONS:
            continue
        lines = [*_list_lines(node.html or "")] if len(node.text(strip=True)) <= _MAX_LINE_CHARS else []
        if len(lines) == 1 and not _is_repeated(node):
            yield node


def _is_repeated(node: LexborNode) -> bool:
    if not node.is_element_node or node.parent is None:
        return False
    name = (node.tag, node.attributes.get("class"))
    alike = [
        one for one in node.parent.iter() if one.is_element_node and (one.tag, one.attributes.get("class")) == name
    ]
    return len(alike) > _MAX_COPIES


def _read_count(line: str) -> int:
    """Return the number in a line such as "113 results", or 0."""
    numbers = _NUMBER.findall(line)
    if not _COUNT_LINE.fullmatch(_NUMBER.sub("0", line)) or _has_amount(line) or _YEAR.fullmatch(numbers[0]):
        return 0
    return int(re.sub(r"\D", "", numbers[0]))


def _split_lines(source: str) -> list[str]:
    return _TAG.split(_INLINE_TAG.sub("", _UNSEEN.sub("", source)))


def _list_lines(source: str) -> Iterator[str]:
    """Yield the lines of HTML source that have a digit."""
    texts = _split_lines(source)
    return (re.sub(r"[ \t\r\n]+", " ", html.unescape(text)).strip() for text in texts if re.search(r"\d", text))


def _has_amount(line: str) -> bool:
    return any(unicodedata.category(character) == "Sc" or character == "%" for character in line)


def _read_ranges(line: str) -> Iterator[PrintedRange]:
    parts = _NUMBER.split(line)
    numbers = parts[1::2]
    marks = parts[2::2]
    if len(numbers) < 3 or _has_amount(line):
        return
    for start in range(len(numbers) - 2):
        # The total follows the range in English, and precedes it in Japanese or Turkish.
        for first, total, total_mark in ((start, start + 2, start + 1), (start + 1, start, start)):
            has_range = marks[first].strip() and _RANGE_MARK.fullmatch(marks[first])
            if not has_range or not _TOTAL_MARK.search(marks[total_mark]) or _YEAR.fullmatch(numbers[total]):
                continue
            found = PrintedRange(*(int(re.sub(r"\D", "", numbers[index])) for index in (first, first + 1, total)))
            if 1 <= found.first <= found.last <= found.total:
                yield found

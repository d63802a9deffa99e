"""What a page must have to give rows: required fields, or elements that a row selector names."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable
from typing import Final

from swarm.stored_text import MISSING_FIELDS

#: The start of a row selector that makes a page one row if it has certain elements.
PAGE_CONDITION: Final = "html:has("
#: A row selector for the elements that have one of some parts, such as ``.tile:has(img, span)``.
ROW_CONDITION: Final = re.compile(r"(?!html:)(?P<element>[^,(]+):has\((?P<parts>[^()]+)\)")


def format_page_condition(selectors: Iterable[str]) -> str:
    """Return the row selector for pages that have a match of any of these CSS selectors."""
    return f"{PAGE_CONDITION}{', '.join(selectors)})"


def select_excluded(each: str | None) -> str | None:
    """Return the selector of the elements that ``ROW_CONDITION`` leaves out, unless they are the headers of tables."""
    condition = ROW_CONDITION.fullmatch(each or "")
    if condition is None or condition["parts"] == "td":
        return None
    return f"{condition['element']}:not(:has({condition['parts']}))"


def describe_missing(required: Iterable[str], found: Container[str]) -> str:
    """Return a detail such as ``nothing found for price, sku``, or "" if no field is missing."""
    missing = [name for name in required if name not in found]
    return MISSING_FIELDS + ", ".join(missing) if missing else ""

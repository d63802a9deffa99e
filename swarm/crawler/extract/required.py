"""What a page must have to give rows: required fields, or elements that a row selector names.

The detail text for missing fields, ``nothing found for price, sku``, is stored and parsed again, so its format must
not change.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Final

__all__ = ["describe_missing", "missing_in"]

_PREFIX: Final = "nothing found for "
#: The start of a row selector that makes a page one row if it has certain elements.
PAGE_CONDITION: Final = "html:has("


def format_page_condition(selectors: Iterable[str]) -> str:
    """Return the row selector for pages that have a match of any of these CSS selectors."""
    return f"{PAGE_CONDITION}{', '.join(selectors)})"


def describe_missing(required: Iterable[str], found: Container[str]) -> str:
    """Return the detail text, or "" if no field is missing."""
    missing = [name for name in required if name not in found]
    return _PREFIX + ", ".join(missing) if missing else ""


def missing_in(detail: str, required: Iterable[str]) -> list[str]:
    """Return the field names in a detail text, or an empty list for other text. Names may contain commas."""
    if not detail.startswith(_PREFIX):
        return []
    rest, missing = f"{detail.removeprefix(_PREFIX)}, ", []
    for name in required:
        if rest.startswith(f"{name}, "):
            missing.append(name)
            rest = rest.removeprefix(f"{name}, ")
    return missing

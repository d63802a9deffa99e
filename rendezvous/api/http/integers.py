"""Integer parsing for query parameters, headers and cursors."""

from __future__ import annotations


def whole_number(text: str, *, at_most: int) -> int | None:
    """Parse an integer between 0 and ``at_most``, or return None.

    The length is checked first, because ``int()`` raises above 4,300 digits and a header can be that long.
    """
    if not (text.isascii() and text.isdigit() and len(text) <= len(str(at_most))):
        return None
    number = int(text)
    return number if number <= at_most else None

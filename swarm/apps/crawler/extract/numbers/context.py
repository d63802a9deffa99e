"""What a page tells about the numbers in it."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from functools import cached_property
from typing import Final

from swarm.apps.crawler.extract.numbers.cldr import Locale, find_locale
from swarm.apps.crawler.extract.visible_text import CURRENCY

#: A number whose mark can only be a decimal mark.
_FRACTION: Final = re.compile(r"(?<=\d)([.,])\d\d?(?![.,]?\d)")
_CURRENCY_BEFORE: Final = re.compile(rf"{CURRENCY}\s?[\d.,]+$")
_CURRENCY_AFTER: Final = re.compile(rf"\s?{CURRENCY}")
#: Enough for a currency and the digits before a decimal mark.
_LOOKBEHIND: Final = 16
#: Enough to find the prevailing decimal mark.
_MAX_SAMPLES: Final = 200
_MAX_REPORTED_CHARS: Final = 100


class NumberContext:
    """A page's language and decimal marks, and the numbers in it that could not be read.

    Most numbers are unambiguous, so the page is read only when one is not.

    Args:
        read_language: Returns the declared language tag, or "".
        read_text: Returns the page's text.
    """

    def __init__(self, read_language: Callable[[], str] = str, read_text: Callable[[], str] = str) -> None:
        self._read_language = read_language
        self._read_text = read_text
        self._read_field_language: Callable[[], str] | None = None
        self._field_locale: Locale | None = None
        self._unreadable_text = ""
        self._unreadable_fields: dict[str, str] = {}

    def start_field(self, read_language: Callable[[], str]) -> None:
        """Prefer the language of a field's element to the page's, until ``finish_field`` is called."""
        self._read_field_language = read_language

    def add_unreadable(self, text: str) -> None:
        """Record a text that gave null in the current field, unless it has no digits."""
        if not self._unreadable_text and re.search(r"\d", text):
            self._unreadable_text = " ".join(text.split())[:_MAX_REPORTED_CHARS]

    def finish_field(self, name: str) -> None:
        """Assign the recorded text, if any, to a field."""
        self._read_field_language = None
        self._field_locale = None
        if self._unreadable_text:
            self._unreadable_fields[name] = self._unreadable_text
            self._unreadable_text = ""

    def finish_row(self) -> dict[str, str]:
        """Return and forget the first unreadable text of each field."""
        fields = self._unreadable_fields
        self._unreadable_fields = {}
        return fields

    @property
    def locale(self) -> Locale | None:
        """The declared locale, which may be a template's default."""
        if self._read_field_language is not None:
            self._field_locale = find_locale(self._read_field_language())
            self._read_field_language = None
        return self._field_locale or self._page_locale

    @cached_property
    def _page_locale(self) -> Locale | None:
        return find_locale(self._read_language())

    def find_decimal_mark(self, *, in_prices: bool) -> str:
        """Return the decimal mark of most of the page's unambiguous numbers or prices, or "" if there is none."""
        points, commas = (self._marks[mark, in_prices] for mark in ".,")
        if points == commas:
            return ""
        return "." if points > commas else ","

    @cached_property
    def _marks(self) -> Counter[tuple[str, bool]]:
        text = self._read_text()
        marks: Counter[tuple[str, bool]] = Counter()
        for _, match in zip(range(_MAX_SAMPLES), _FRACTION.finditer(text), strict=False):
            start = max(0, match.start() - _LOOKBEHIND)
            marks[match[1], False] += 1
            if _CURRENCY_AFTER.match(text, match.end()) or _CURRENCY_BEFORE.search(text, start, match.start()):
                marks[match[1], True] += 1
        return marks

"""A parser-independent check that an extracted value occurs in a page.

Two parser versions may read a page differently, but neither invents content. The check therefore looks only for a
value's words and numbers, regardless of their position and order.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from html import unescape
from typing import Any, Final

#: ASCII letters form separate words, because a wrongly guessed encoding changes all other letters.
_WORD: Final = re.compile(r"[a-z]+|[^\W\d_a-z]+")
#: Numbers with thousands and decimal separators. Digits separated by spaces may be one number or several.
_NUMBER: Final = re.compile(r"\d+(?:[.,'’]\d+)*")
_SPACED: Final = re.compile(r"\d{1,3}(?:\s\d{3})+(?:[.,]\d+)?")
_ZERO_CENTS: Final = re.compile(r"(?:[.,]|(?<=[.,]\d))0+\Z")
_NON_DIGIT: Final = re.compile(r"\D")
#: Per value. Each missing word costs a scan of the whole page, at 0.5 ms per MB.
MAX_WORDS: Final = 20
_TAG: Final = re.compile(r"<[^<>]*>")
#: Stored results of earlier releases have ``1,23,456`` and ``15.08.2017`` up to the second mark.
_UP_TO_SECOND_MARK: Final = re.compile(r"(?<![\d.,])\d+[.,]\d\d?(?=[.,]\d)")
_JSON_ESCAPE: Final = re.compile(r"\\u([0-9a-fA-F]{4})")


def leaves(value: Any) -> Iterator[str]:
    """Yield the strings and numbers in a nested value."""
    if isinstance(value, Mapping):
        value = list(value.values())
    if isinstance(value, list):
        for part in value:
            yield from leaves(part)
    elif value is not None and not isinstance(value, bool):
        yield str(value)


def mentions(text: str, values: Iterable[str]) -> bool:
    """Return whether, for every value, at least half of its numbers and leading words occur in the text."""
    # Stored results of earlier releases join words across tags. That is a misreading, not an invention.
    text = " | ".join((text, _TAG.sub("", text), " ".join(_TAG.sub(" ", text).split())))
    text = unescape(_JSON_ESCAPE.sub(lambda match: chr(int(match[1], 16)), text)).casefold()
    literals = _NUMBER.findall(text) + _SPACED.findall(text) + _UP_TO_SECOND_MARK.findall(text)
    numbers = {digits for number in literals for digits in (*_digits(number), *_NON_DIGIT.split(number))}
    for value in values:
        folded = value.casefold()
        hits = [word in text for word in _WORD.findall(folded)[:MAX_WORDS]]
        hits += [not numbers.isdisjoint(_digits(number)) for number in _NUMBER.findall(folded)]
        if 2 * sum(hits) < len(hits):
            return False
    return True


def _digits(number: str) -> tuple[str, str]:
    """Return a number's digits, with and without the trailing zeros of its fraction."""
    return _NON_DIGIT.sub("", number), _NON_DIGIT.sub("", _ZERO_CENTS.sub("", number))

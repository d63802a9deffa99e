"""Is a value anywhere on a page, however it was taken from it?

Two versions of a parser may read a page differently, but neither finds what isn't there. So what matters is whether a
value's words and numbers occur at all, not where, nor how they are put together. Pure functions.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from html import unescape
from typing import Any, Final

__all__ = ["leaves", "mentions"]

#: Latin letters by themselves: a wrong guess of the page's encoding changes the others.
_WORD: Final = re.compile(r"[a-z]+|[^\W\d_a-z]+")
#: With the separators of thousands and decimals; where those of thousands are spaces, two numbers may look like one.
_NUMBER: Final = re.compile(r"\d+(?:[.,'’]\d+)*")
_SPACED: Final = re.compile(r"\d{1,3}(?:\s\d{3})+(?:[.,]\d+)?")
_ZERO_CENTS: Final = re.compile(r"(?:[.,]|(?<=[.,]\d))0+\Z")
_NO_DIGIT: Final = re.compile(r"\D")
#: Of each value: the whole page is searched for every word that isn't there, half a millisecond a megabyte.
MOST_WORDS: Final = 20
_TAG: Final = re.compile(r"<[^<>]*>")
#: Earlier releases read ``1,23,456`` and ``15.08.2017`` up to the second mark.
_UP_TO_SECOND_MARK: Final = re.compile(r"(?<![\d.,])\d+[.,]\d\d?(?=[.,]\d)")
#: As JSON has them.
_ESCAPED: Final = re.compile(r"\\u([0-9a-fA-F]{4})")


def leaves(value: Any) -> Iterator[str]:
    """The texts and numbers in a value that may be made of lists and objects."""
    if isinstance(value, Mapping):
        value = list(value.values())
    if isinstance(value, list):
        for part in value:
            yield from leaves(part)
    elif value is not None and not isinstance(value, bool):
        yield str(value)


def mentions(text: str, values: Iterable[str]) -> bool:
    """Whether at least half of the first words, and of the numbers, of each value are in a text."""
    # Earlier releases join words and digits across tags. That is a misreading, not an invention.
    text = " | ".join((text, _TAG.sub("", text), " ".join(_TAG.sub(" ", text).split())))
    text = unescape(_ESCAPED.sub(lambda escaped: chr(int(escaped[1], 16)), text)).casefold()
    written = _NUMBER.findall(text) + _SPACED.findall(text) + _UP_TO_SECOND_MARK.findall(text)
    numbers = {digits for number in written for digits in (*_digits(number), *_NO_DIGIT.split(number))}
    for value in values:
        folded = value.casefold()
        is_there = [word in text for word in _WORD.findall(folded)[:MOST_WORDS]]
        is_there += [not numbers.isdisjoint(_digits(number)) for number in _NUMBER.findall(folded)]
        if 2 * sum(is_there) < len(is_there):
            return False
    return True


def _digits(number: str) -> tuple[str, str]:
    """A number without its separators, as it is written and without zeros at the end of its decimals."""
    return _NO_DIGIT.sub("", number), _NO_DIGIT.sub("", _ZERO_CENTS.sub("", number))

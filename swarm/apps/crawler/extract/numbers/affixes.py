"""The currency and the sign on either side of a number's digits."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Container
from typing import Final, NamedTuple

from swarm.apps.crawler.extract.numbers.cldr import MAX_WORD_CHARS, fold_word, index_currencies
from swarm.apps.crawler.extract.visible_text import CURRENCY

_CURRENCY: Final = re.compile(CURRENCY)
_ENDS_IN_CURRENCY: Final = re.compile(rf"{CURRENCY}$")
#: Not a hyphen, nor a dash between spaces.
_ENDS_IN_MINUS: Final = re.compile(r"(?:(?<![^ (:=$€£¥])[-–]|^- |(?<![a-zA-Z\d])− ?)$")
#: A dash before an unknown currency, or after a word in a script without spaces.
_ENDS_IN_POSSIBLE_MINUS: Final = re.compile(r"(?:(?<![^ (:=])[-–−][^\d\s-]{1,5} ?|[\u3040-\u9fff][-–])$")
#: Thai, Lao, Burmese, Khmer, Japanese, Chinese and Korean: a word may follow a number's suffix without a space.
UNSPACED_SCRIPT: Final = re.compile("[\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u3040-\u9fff\uac00-\ud7a3]")


class Prefix(NamedTuple):
    """What precedes a number. ``sign`` is 1, -1, or None if a dash may or may not be a minus."""

    currency: str
    sign: int | None


def is_letter(character: str) -> bool:
    """Return whether a character, which may be empty, is a letter or a combining mark."""
    return bool(character) and unicodedata.category(character)[0] in "LM"


def _splits_word(left: str, right: str) -> bool:
    return is_letter(left[-1:]) and is_letter(right[:1]) and not UNSPACED_SCRIPT.search(left[-1] + right[0])


def match_start(text: str, words: Container[str], *, folds_case: bool = False) -> str:
    """Return the longest of the words that a text starts with, or ""."""
    for size in range(min(len(text), MAX_WORD_CHARS), 0, -1):
        word = text[:size]
        if (fold_word(word) if folds_case else word) in words and not _splits_word(word, text[size:]):
            return word
    return ""


def match_end(text: str, words: Container[str], *, folds_case: bool = False) -> str:
    """Return the longest of the words that a text ends with, or ""."""
    for start in range(max(0, len(text) - MAX_WORD_CHARS), len(text)):
        word = text[start:]
        if (fold_word(word) if folds_case else word) in words and not _splits_word(text[:start], word):
            return word
    return ""


def is_clear_currency(symbol: str) -> bool:
    """Return whether a symbol shows a number to be money. ``R`` and ``kg`` are currencies too, but mostly not."""
    return len(symbol) > 2 or (bool(symbol) and not symbol.isalpha()) or bool(_CURRENCY.fullmatch(symbol))


def read_suffix(after: str) -> str:
    """Return the currency at the start of the text after a number, or ""."""
    text = after.removeprefix(" ")
    common = _CURRENCY.match(text)
    symbol = max(match_start(text, index_currencies()), common[0] if common else "", key=len)
    return "" if text[len(symbol) : len(symbol) + 1].isdecimal() else symbol


def read_parentheses(before: str, after: str, *, has_fraction: bool) -> int | None:
    """Return the sign that parentheses give a number, or None if they may enclose either a loss or a remark."""
    outside, opening, start = before.rpartition("(")
    end, _, rest = after.partition(")")  # financial tables put it in the next cell
    currency = (start + end).strip(" .")
    if not opening or read_suffix(currency) != currency:
        return 1
    if is_clear_currency(read_prefix(outside).currency):
        return None if outside.endswith(" ") else -1
    is_count = not (currency or has_fraction)
    return 1 if is_count or any(map(is_letter, outside + rest)) else None


def read_prefix(before: str) -> Prefix:
    """Read the end of the text before a number."""
    has_inner_dash = before.endswith(("-", "–", "−"))
    text = before[: len(before) - has_inner_dash].removesuffix(" ").removesuffix(".")
    common = _ENDS_IN_CURRENCY.search(text)
    currency = max(match_end(text, index_currencies()), common[0] if common else "", key=len)
    if _ENDS_IN_MINUS.search(before) or (currency and _ENDS_IN_MINUS.search(text.removesuffix(currency))):
        return Prefix(currency, -1)
    if has_inner_dash and is_clear_currency(currency):
        return Prefix(currency, -1 if common or not currency.isalpha() else None)  # TOP-10 is not in Tongan money
    return Prefix(currency, None if _ENDS_IN_POSSIBLE_MINUS.search(before) else 1)

"""Lookups in the table of CLDR's number formats, which is loaded on first use."""

from __future__ import annotations

import functools
import re
import unicodedata
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

import orjson

#: Longer than any currency symbol or compact form.
MAX_WORD_CHARS: Final = 24
#: Soft hyphens, word joiners, direction marks and variation selectors. Invisible operators do separate numbers.
_FORMAT_CHARACTERS: Final = re.compile(
    r"[\xad\u034f\u061c\u180e\u200e\u200f\u202a-\u202e\u2060\u2066-\u206f\ufe00-\ufe0f\ufeff]"
)
#: Zero-width spaces and joiners, except after a letter of a word that goes on: Thai and Persian end words with them.
_ZERO_WIDTH: Final = re.compile(
    r"(?:^|(?<=[\d\s.,'’(+−–-]))[\u200b-\u200d]++|(?<![\u200b-\u200d])[\u200b-\u200d]++(?![^\W\d])"
)
#: These keep their identity, because unlike a hyphen they say whether they are a sign.
_DISTINCT_DASHES: Final = "–−"
_VARIANTS: Final = str.maketrans("，．＄￥％’\N{ARABIC THOUSANDS SEPARATOR}\N{ARABIC COMMA}", ",.$¥%'',")


class Form(NamedTuple):
    """A locale's use of a multiplier. ``power`` is 0 if the locale gives it several meanings."""

    power: int
    is_spaced: bool
    decimal_mark: str


class Locale(NamedTuple):
    """A locale's decimal mark, and the multipliers that it writes after and before a number."""

    is_english: bool
    decimal_mark: str
    suffixes: Mapping[str, Form]
    prefixes: Mapping[str, Form]


@functools.cache
def _load_table() -> Any:
    return orjson.loads(Path(__file__).with_name("cldr.json").read_bytes())


@functools.cache
def _build_translation() -> dict[int, int]:
    hyphens = {ord(sign): ord("-") for sign in _load_table()["minus_signs"] if sign not in _DISTINCT_DASHES}
    return {**_VARIANTS, **hyphens}


def remove_invisible(text: str) -> str:
    """Remove the characters that only guide line breaks or direction, such as a zero-width space in ``$1,299``."""
    return text if text.isascii() else _ZERO_WIDTH.sub("", _FORMAT_CHARACTERS.sub("", text))


def normalize(text: str) -> str:
    """Remove invisible characters, collapse whitespace, and replace variants of signs and separators."""
    if not text.isascii():
        text = unicodedata.normalize("NFC", remove_invisible(text)).translate(_build_translation())
    return " ".join(text.split())


def fold_word(word: str) -> str:
    """Return the key of a multiplier. Case tells symbols apart, such as ``mm`` and ``mM``."""
    return word.lower() if len(word) > 2 else word


def find_locale(language: str) -> Locale | None:
    """Return the closest locale to a language tag such as ``de-CH``."""
    name = language.strip().lower().replace("_", "-")[:MAX_WORD_CHARS]
    while name and name not in _load_table()["locales"]:
        name = name.rpartition("-")[0]
    return load_locale(name) if name else None


@functools.cache
def load_locale(name: str) -> Locale:
    """Return a locale that the table has."""
    entry = _load_table()["locales"][name]
    suffixes: dict[str, Form] = {}
    prefixes: dict[str, Form] = {}
    for pattern, power in entry["forms"].items():
        before, _, after = unicodedata.normalize("NFC", remove_invisible(pattern)).partition("0")
        form = Form(0 if before and after else power, " " in (before[-1:], after[:1]), entry["decimal"])
        forms = prefixes if before else suffixes
        word = fold_word((before or after).strip())
        forms[word] = form if forms.get(word, form).power == form.power else form._replace(power=0)
    return Locale(name.partition("-")[0] == "en", entry["decimal"], suffixes, prefixes)


@functools.cache
def index_suffixes() -> Mapping[str, set[Form]]:
    """Return the uses of each multiplier that any locale writes after a number."""
    index = defaultdict(set)
    for name in _load_table()["locales"]:
        for word, form in load_locale(name).suffixes.items():
            index[word].add(form)
    return dict(index)


@functools.cache
def list_prefixes() -> frozenset[str]:
    """Return the multipliers that any locale writes before a number."""
    return frozenset(word for name in _load_table()["locales"] for word in load_locale(name).prefixes)


def list_exponent_marks() -> list[str]:
    """Return what any locale writes between a number and its power of ten."""
    return list(_load_table()["exponent_marks"])


@functools.cache
def index_currencies() -> Mapping[str, int]:
    """Return the number of decimals of each currency code and symbol."""
    groups = _load_table()["currencies"].items()
    return {normalize(symbol): int(decimals) for decimals, symbols in groups for symbol in symbols}

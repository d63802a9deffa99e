"""Compact forms such as ``1.2K``, ``1,2 Mio.`` and ``3万``, and how they are told from units and ordinary words."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from swarm.apps.crawler.extract.numbers.affixes import (
    UNSPACED_SCRIPT,
    is_clear_currency,
    is_letter,
    match_start,
    read_suffix,
)
from swarm.apps.crawler.extract.numbers.cldr import (
    Form,
    Locale,
    fold_word,
    index_currencies,
    index_suffixes,
    load_locale,
)
from swarm.apps.crawler.extract.numbers.context import NumberContext

#: Everyday units. They are not read as multipliers without further evidence, even in a language that has them.
_UNITS: Final = frozenset({"m", "м", "t", "b", "L", "min"})
#: A shorter word of one language is often an ordinary word in another, such as "bin", "mila" and "bill".
_DISTINCTIVE_CHARS: Final = 6
#: 万 and 億. Other ideographs also start words, such as 千克 (kilogram) and 조각 (piece).
_DISTINCTIVE_POWERS: Final = (4, 8)
#: Words that show ``12K`` or ``2M`` to be a count, unlike in ``18k gold`` and ``2M cable``.
_COUNTED: Final = re.compile(
    r"\b(?:(?:comment|download|follower|fork|install|like|member|play|post|rating|review|share|star|subscriber|user"
    r"|view|vote)s|bought|following|people|replies|sold|times)\b",
    re.IGNORECASE,
)
_WORD: Final = re.compile(r"[^\W\d]{2}")
_VOWEL: Final = re.compile("[aeiou]", re.IGNORECASE)
#: As in "T-shirt", "B&B" and "m2".
_CONTINUATION: Final = re.compile(r"[-&][^\W\d]|[\d²³]")


class Candidate(NamedTuple):
    """A word after a number that is a multiplier in some language.

    Args:
        word: The word, as ``fold_word`` returns it.
        size: Its length in the text, with the space before it and the dot after it.
        is_spaced: A space precedes it.
        is_formatted: That space may be a no-break space, as in CLDR's short forms.
        digits: The number's whole part.
        decimal_mark: The number's decimal mark, or "" if it has no fraction.
        is_price: A currency precedes the number.
        before: The text before the number.
        after: The text after the word.
    """

    word: str
    size: int
    is_spaced: bool
    is_formatted: bool
    digits: str
    decimal_mark: str
    is_price: bool
    before: str
    after: str

    @property
    def has_currency_after(self) -> bool:
        """True if the word stands between the number and its currency."""
        return is_clear_currency(read_suffix(self.after))

    @property
    def is_alone(self) -> bool:
        """True if the text has no other words."""
        return not _WORD.search(f"{self.before} {self.after}")

    def has_mark_of(self, form: Form | Locale) -> bool:
        """Return whether the number's decimal mark, if it has one, is that of a locale."""
        return self.decimal_mark not in (".", ",") or self.decimal_mark == form.decimal_mark


def is_counted(after: str) -> bool:
    """Return whether the text after a number shows it to be a count, such as " reviews"."""
    return _COUNTED.match(after, 1) is not None


def starts_with_multiplier(text: str) -> bool:
    """Return whether a text starts with a multiplier of any language."""
    return is_letter(text[:1]) and bool(match_start(text, index_suffixes(), folds_case=True))


def find_candidate(
    before: str, after: str, *, digits: str, decimal_mark: str, is_price: bool, is_formatted: bool
) -> Candidate | None:
    """Return the possible multiplier at the start of the text after a number."""
    text = after.removeprefix(" ")
    if not is_letter(text[:1]) or not (word := match_start(text, index_suffixes(), folds_case=True)):
        return None
    rest = text[len(word) :]
    if len(read_suffix(text)) > max(2, len(word)) or (word.isascii() and _CONTINUATION.match(rest)):  # as in NT$
        return None
    rest = rest.removeprefix(".")
    size = len(after) - len(rest)
    return Candidate(fold_word(word), size, text != after, is_formatted, digits, decimal_mark, is_price, before, rest)


def is_inflected_multiplier(after: str) -> bool:
    """Return whether the text after a number starts with a longer form of a multiplier, such as "миллионах"."""
    text = after.removeprefix(" ").lower()
    if not text[:_DISTINCTIVE_CHARS].isalpha():
        return False
    return any(text[:size] in index_suffixes() for size in range(_DISTINCTIVE_CHARS, len(text.partition(" ")[0])))


def read_power(candidate: Candidate, context: NumberContext) -> int | None:
    """Return a candidate's power of ten: 0 for a unit, or None if it is ambiguous."""
    own = _find_own_form(candidate, context)
    powers = {form.power for form in ([own] if own else index_suffixes()[candidate.word])}
    if UNSPACED_SCRIPT.match(candidate.word):
        verdict = _judge_unspaced(candidate, min(powers))
    elif _is_symbol(candidate.word):
        verdict = _judge_symbol(candidate, context, is_own=own is not None)
    else:
        verdict = True if own else _judge_foreign_word(candidate, context)
    if not verdict:
        return None if verdict is None else 0
    return (powers.pop() or None) if len(powers) == 1 else None


def _is_symbol(word: str) -> bool:
    return word.isupper() or (len(word) == 1 and word.islower()) or word == "min"


def _find_own_form(candidate: Candidate, context: NumberContext) -> Form | None:
    """Return the word's meaning in the page's language, or else in English, if the number is written accordingly."""
    declared = context.locale.suffixes.get(candidate.word) if context.locale else None
    english = load_locale("en").suffixes.get(candidate.word)
    has_evidence = context.locale is not None or candidate.is_price or not candidate.is_alone
    if not has_evidence and candidate.word == "billion" and candidate.digits == "1":  # 10¹² in French and German
        return None
    forms = _list_plausible_forms(candidate, declared, english)
    for form in forms:
        if form.is_spaced == candidate.is_spaced:
            return form
    if len(candidate.word) == 1:
        has_evidence = candidate.has_currency_after and declared is not None
    return next(iter(forms), None) if has_evidence or len(candidate.word) > 2 else None


def _list_plausible_forms(candidate: Candidate, *forms: Form | None) -> list[Form]:
    """Omit the locales with another decimal mark, if the word's meaning depends on the locale."""
    is_unanimous = len({form.power for form in index_suffixes()[candidate.word]}) == 1
    return [form for form in forms if form and (is_unanimous or candidate.has_mark_of(form))]


def _judge_unspaced(candidate: Candidate, power: int) -> bool | None:
    is_alone = not any(map(is_letter, candidate.before + candidate.after))
    if candidate.has_currency_after or is_alone or candidate.after.lstrip()[:1].isdecimal():
        return True
    if len(candidate.word) > 1:
        return True if not is_letter(candidate.after[:1]) else None
    is_compound = starts_with_multiplier(candidate.after) and not candidate.is_spaced
    return True if is_compound or power in _DISTINCTIVE_POWERS else None


def _judge_symbol(candidate: Candidate, context: NumberContext, *, is_own: bool) -> bool | None:
    """Return True for a multiplier, False for a unit, or None if it could be either."""
    word = candidate.word
    if word == "min" and not is_own:  # minutes, except in Azerbaijani
        return False
    if not is_own and len(match_start(word + candidate.after, index_currencies())) > len(word):
        return None if candidate.is_formatted else False  # G$ is Guyana's dollar, and Quebec's billion
    if candidate.has_currency_after or is_counted(candidate.after):
        return True
    if candidate.is_price:
        return True if is_own or not candidate.is_spaced else None
    if len(candidate.digits) > 3 and word in "KBLmt":  # 2700K, 1024B
        return False
    return _judge_own_symbol(candidate) if is_own else _judge_foreign_symbol(candidate, context)


def _judge_own_symbol(candidate: Candidate) -> bool | None:
    has_fraction = bool(candidate.decimal_mark)
    if candidate.word in _UNITS or (candidate.word == "B" and not has_fraction):  # bytes are whole
        return None
    is_count = candidate.is_alone or _COUNTED.search(f"{candidate.before} {candidate.after}")
    return True if is_count or (candidate.word in "kK" and has_fraction) else None


def _judge_foreign_symbol(candidate: Candidate, context: NumberContext) -> bool | None:
    is_typed = candidate.is_spaced and not candidate.is_formatted
    is_kelvin = candidate.word == "K" and is_typed and not candidate.decimal_mark
    if candidate.word in load_locale("en").suffixes and not is_kelvin:  # pages mix these with their own spacing
        return None
    has_same_spacing = any(form.is_spaced == candidate.is_spaced for form in index_suffixes()[candidate.word])
    if is_typed or not has_same_spacing or not candidate.is_alone or _fits_page(candidate, context):
        return False
    return None


def _fits_page(candidate: Candidate, context: NumberContext) -> bool:
    """Return whether the page declares a language, and the number does not contradict it."""
    return context.locale is not None and candidate.has_mark_of(context.locale)


def _judge_foreign_word(candidate: Candidate, context: NumberContext) -> bool | None:
    word = candidate.word
    if candidate.has_currency_after or len(word) >= _DISTINCTIVE_CHARS:
        return True
    if word == "mi" and _fits_page(candidate, context) and not candidate.is_price:  # miles, except in Portuguese
        return False
    is_abbreviation = not (word.isascii() and _VOWEL.search(word))
    return True if is_abbreviation and (len(word) > 2 or candidate.is_price) else None

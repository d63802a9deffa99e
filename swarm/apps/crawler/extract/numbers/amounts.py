"""The parser of numbers in plain text. A number that has two plausible readings has no value."""

from __future__ import annotations

import functools
import math
import re
import unicodedata
from collections.abc import Iterator
from decimal import Decimal
from typing import Final, NamedTuple

from swarm.apps.crawler.extract.numbers import cldr, multipliers
from swarm.apps.crawler.extract.numbers.affixes import (
    UNSPACED_SCRIPT,
    is_clear_currency,
    is_letter,
    match_end,
    read_prefix,
    read_suffix,
)
from swarm.apps.crawler.extract.numbers.context import NumberContext

#: A longer sequence of digits is an identifier, and a float cannot hold it.
MAX_DIGITS: Final = 15
#: A decimal mark in every locale.
POINT: Final = "\N{ARABIC DECIMAL SEPARATOR}"
#: Stands in for an ambiguous amount. It has too many marks to be read as a number.
_NO_VALUE: Final = "0.0.0"
#: How many characters on either side of a number are examined.
_WINDOW: Final = 60
#: As in 1億2千3百4十万, with room to spare.
_MAX_TERMS: Final = 12
_COMMON_FRACTION: Final = re.compile(r"(?: \d\d?)?⁄\d| \d/\d\d?(?![\d/])")
_RANGE_MARK: Final = re.compile(r" ?[-–~〜～] ?[$€£¥₹]?(?=\d)| (?:to|bis|à|a|до) (?=\d)")
_NO_BREAK_SPACE: Final = re.compile(r"\d[\xa0\u202f][^\W\d]")
#: As in "1.299,-", where the dash stands for zero cents.
_NO_CENTS: Final = re.compile("[.,][-–]")
#: The yen and the won. CLDR lacks these symbols, or shares them with the yuan.
_WHOLE_CURRENCIES: Final = ("¥", "円", "원")
_LETTER_SYMBOL: Final = re.compile("[a-zA-Z]{1,2}")
_DIGIT_AND_LETTER: Final = re.compile(r"\d\s?[^\W\d]")


class Amount(NamedTuple):
    """A number in a text. ``start`` and ``end`` enclose its digits and multipliers."""

    value: int | float | None
    start: int
    end: int
    is_money: bool = False
    is_compact: bool = False


class _Term(NamedTuple):
    value: Decimal
    power: int


class _AmbiguousError(Exception):
    """The number that is being read has no single value."""


def has_no_break_space(text: str) -> bool:
    """Return whether a no-break space joins digits to a word, which ``cldr.normalize`` does not preserve."""
    return _NO_BREAK_SPACE.search(cldr.remove_invisible(text)) is not None


def find_amounts(
    text: str, decimal_mark: str = "", context: NumberContext | None = None, *, is_formatted: bool = False
) -> Iterator[Amount]:
    """Yield the numbers in a text.

    Args:
        text: A result of ``cldr.normalize``.
        decimal_mark: ``.`` or ``,``, which overrules ``context``.
        context: The text's page.
        is_formatted: The result of ``has_no_break_space`` for the original text.
    """
    position = 0
    while match := _compile_pattern(decimal_mark).search(text, position):
        reader = _Reader(match, decimal_mark, context or NumberContext(), is_formatted=is_formatted)
        try:
            value = reader.read()
        except _AmbiguousError:
            value = None
        position = reader.end
        yield Amount(value, match.start(), reader.end, reader.is_money, reader.is_compact)


def expand_multipliers(text: str, context: NumberContext | None) -> str:
    """Write a text's compact numbers in plain digits, so that a currency after a multiplier is next to them."""
    text = cldr.remove_invisible(text)
    if not _DIGIT_AND_LETTER.search(text):
        return text
    expanded = cldr.normalize(text)
    found = find_amounts(expanded, context=context, is_formatted=has_no_break_space(text))
    amounts = [amount for amount in found if amount.is_compact and amount.is_money]
    for amount in reversed(amounts):
        digits = _NO_VALUE if amount.value is None else str(abs(amount.value))
        expanded = expanded[: amount.start] + digits + expanded[amount.end :]
    return expanded if amounts else text


@functools.cache
def _compile_pattern(decimal_mark: str) -> re.Pattern[str]:
    marks = (decimal_mark or ".,") + POINT
    separators = ".,' ".replace(decimal_mark, "")
    fraction_groups = rf"(?:[{separators.strip()}]\d{{3}})*" if decimal_mark else ""
    exponent_marks = "|".join(map(re.escape, cldr.list_exponent_marks()))
    return re.compile(
        rf"""
        (?:
            (?P<whole>
                (?!0)\d\d?(?:(?=[{separators}]),\d\d)+,\d{{3}}(?!\d)    # Indian grouping
              | (?!0)\d{{1,3}}(?P<group>[{separators}])\d{{3}}(?:(?P=group)\d{{3}})*(?!\d)
              | \d+
            )
          | (?<![\w)])(?<![\w.]\.)                                   # .75, but not No.75 or more...75
            (?=[{decimal_mark or "."}]\d+{fraction_groups}(?![.,]?\d))
        )
        (?:(?P<mark>[{marks}])(?P<fraction>\d+{fraction_groups})(?P<excess>[.,]\d)?)?
        (?:(?P<exponent_mark>{exponent_marks})(?P<exponent>[-+−]?\d{{1,3}})\b)?
        """,
        re.VERBOSE,
    )


class _Reader:
    """The state of reading one number, from the match of its first digits."""

    def __init__(self, match: re.Match[str], decimal_mark: str, context: NumberContext, *, is_formatted: bool) -> None:
        self._is_formatted = is_formatted
        self._match = match
        self._decimal_mark = decimal_mark
        self._context = context
        self._before = match.string[max(0, match.start() - _WINDOW) : match.start()]
        self._leading = match_end(self._before.removesuffix("-").rstrip(), cldr.list_prefixes(), folds_case=True)
        self._prefix = read_prefix(self._before)
        self.end = match.end()
        self.is_compact = False

    @property
    def _after(self) -> str:
        return self._match.string[self.end : self.end + _WINDOW]

    @property
    def _currency(self) -> str:
        return next(filter(is_clear_currency, (self._prefix.currency, read_suffix(self._after))), "")

    @property
    def is_money(self) -> bool:
        return bool(self._currency)

    def read(self) -> int | float | None:
        power = self._read_leading_power()
        sign = self._prefix.sign
        number = self._read_terms() * 10**power
        if sign is None or self._is_continued():
            raise _AmbiguousError
        number *= sign
        is_whole = (self.is_compact or not self._match["fraction"]) and abs(number) < 10**MAX_DIGITS
        if is_whole and number == int(number):
            return int(number)
        return float(number) if math.isfinite(number) else None

    def _read_leading_power(self) -> int:
        """Read a multiplier before the digits, as Swahili and Sinhala write it, and the sign before that."""
        if not self._leading:
            return 0
        locale = self._context.locale
        rest = self._before.removesuffix("-").rstrip().removesuffix(self._leading)
        form = locale.prefixes.get(cldr.fold_word(self._leading)) if locale else None
        is_code = len(self._leading) == 1 and self._leading.isascii()  # as in "vitamin B12"
        prefix = read_prefix(rest + "-" * self._before.endswith("-"))
        may_be_code = is_code and not is_clear_currency(prefix.currency)
        if may_be_code and ((locale and not form) or any(map(is_letter, rest + self._after))):
            return 0
        if form is None or not form.power:
            raise _AmbiguousError
        self._prefix = prefix
        self.is_compact = True
        return form.power

    def _read_terms(self) -> Decimal:
        """Read the digits and their multipliers, which may be several: 3만 5천, 5千万, 2 млн 500 тыс."""
        match = self._match
        candidate = self._find_candidate(match, self._after)
        power = self._take(candidate)
        terms = [_Term(self._evaluate(match, candidate if power else None) * 10**power, power)]
        while candidate and terms[-1].power and len(terms) < _MAX_TERMS:
            if len(candidate.word) == 1 and not UNSPACED_SCRIPT.match(candidate.word):
                break
            candidate = self._read_next_term(terms, candidate)
        return sum((term.value for term in terms), Decimal())

    def _read_next_term(self, terms: list[_Term], previous: multipliers.Candidate) -> multipliers.Candidate | None:
        """Add the next digits or multiplier to the terms. Return that multiplier, or None if the number has ended."""
        is_spaced = self._after.startswith(" ")
        match = _compile_pattern(self._decimal_mark).match(self._match.string, self.end + is_spaced)
        if match and previous.decimal_mark:
            return None
        end = match.end() if match else self.end
        after = self._match.string[end : end + _WINDOW]
        candidate = self._find_candidate(match or self._match, after)
        if match is None and (candidate is None or _LETTER_SYMBOL.fullmatch(candidate.word)):
            return None
        self.end = end
        power = self._take(candidate)
        value = self._evaluate(match, None) if match else Decimal()
        is_part = self._is_part(value, power, terms[-1].power, is_spaced=is_spaced)
        if not (is_part if match else power >= terms[-1].power):
            raise _AmbiguousError
        while terms and terms[-1].power <= power:
            value += terms.pop().value
        terms.append(_Term(value * 10**power, power))
        return candidate

    def _is_part(self, value: Decimal, power: int, previous_power: int, *, is_spaced: bool) -> bool:
        """Return whether digits after a multiplier certainly belong to the same number."""
        if not power:  # 1万5 is colloquial for 15,000
            return bool(10 <= value < 10**previous_power) and (not is_spaced or bool(read_suffix(self._after)))
        if power > previous_power:  # 2千500万
            return not is_spaced and bool(value < 10**previous_power)
        return bool(value * 10**power < 10**previous_power)

    def _find_candidate(self, match: re.Match[str], after: str) -> multipliers.Candidate | None:
        return multipliers.find_candidate(
            self._before,
            after,
            digits=re.sub(r"\D", "", match["whole"] or ""),
            decimal_mark=match["mark"] or "",
            is_formatted=self._is_formatted,
            is_price=is_clear_currency(self._prefix.currency),
        )

    def _take(self, candidate: multipliers.Candidate | None) -> int:
        """Move past a multiplier and return its power of ten, or return 0 if there is none."""
        power = multipliers.read_power(candidate, self._context) if candidate else 0
        if candidate and power != 0:
            self.end += candidate.size
            self.is_compact = True
        if power is None:
            raise _AmbiguousError
        return power

    def _evaluate(self, match: re.Match[str], multiplier: multipliers.Candidate | None) -> Decimal:
        whole = re.sub(r"\D", "", match["whole"] or "")
        fraction = re.sub(r"\D", "", match["fraction"] or "")
        if len(whole) > MAX_DIGITS or match["excess"]:  # an identifier, a date or a version
            raise _AmbiguousError
        exponent = (match["exponent"] or "0").replace("−", "-")
        if not fraction and exponent.isdecimal() and (match["exponent_mark"] or "").isupper():  # 5E3 may be a code
            raise _AmbiguousError
        number = Decimal(f"{whole}.{fraction}e{exponent}")
        mark = match["group"]
        if mark not in (".", ",") or fraction or self._decimal_mark or len(match["whole"]) != len(whole) + 1:
            return number
        return number / 1000 if self._has_three_decimals(number, mark, multiplier) else number

    def _has_three_decimals(self, digits: Decimal, mark: str, multiplier: multipliers.Candidate | None) -> bool:
        """Return whether the only mark of a number, before exactly three digits, is its decimal mark."""
        if multiplier:
            return self._is_decimal_before(multiplier.word, mark)
        if mark == "." and self._after.lstrip().startswith("%"):
            return self._is_decimal_percentage()
        if cldr.index_currencies().get(self._currency) == 3:
            if self._context.locale is None and mark == ",":
                raise _AmbiguousError
            return self._context.locale is None or self._is_decimal(mark)
        if multipliers.is_counted(self._after) or _NO_CENTS.match(self._after):
            return False
        if self._currency:
            is_decimal = self._is_decimal_in_price(mark, is_small=digits < 10_000)
        else:
            is_decimal = self._is_decimal(mark, doubts_english=True)
        if is_decimal and digits % 10 == 0:  # "20.000 hours" is often a foreign author's thousands
            raise _AmbiguousError
        return is_decimal

    def _is_decimal(self, mark: str, *, doubts_english: bool = False) -> bool:
        locale = self._context.locale
        if locale is None or locale.decimal_mark != mark:
            return False
        # The declared language may be wrong, especially English, which is the default of most templates.
        usual = self._context.find_decimal_mark(in_prices=False)
        if usual != mark and (usual or (doubts_english and locale.is_english)):
            raise _AmbiguousError
        return True

    def _is_decimal_percentage(self) -> bool:
        """Decide for a percentage such as 99.999%, which is seldom in the thousands."""
        if self._context.locale is None:
            raise _AmbiguousError
        return self._is_decimal(".")

    def _is_decimal_before(self, word: str, mark: str) -> bool:
        locale = self._context.locale
        if locale and word in locale.suffixes:
            return self._is_decimal(mark)
        english = cldr.load_locale("en").suffixes.get(word)
        if any(form.decimal_mark == mark for form in ([english] if english else cldr.index_suffixes()[word])):
            raise _AmbiguousError
        return False

    def _is_decimal_in_price(self, mark: str, *, is_small: bool) -> bool:
        """Decide for a price, which has three decimals only if it is that of a small unit."""
        locale = self._context.locale
        decimals = 0 if self._currency in _WHOLE_CURRENCIES else cldr.index_currencies().get(self._currency)
        if decimals == 0 or locale is None or locale.decimal_mark != mark:
            return False
        if usual := self._context.find_decimal_mark(in_prices=True):
            return usual == mark
        is_written_in_english = bool(self._prefix.currency) and not self._before.endswith(" ")
        if is_small and (is_written_in_english or not locale.is_english):
            raise _AmbiguousError
        return False

    def _is_continued(self) -> bool:
        """Return whether the text after the number changes its value in a way that is not read."""
        after = self._after
        if not after:
            return False
        if unicodedata.numeric(after[0], None) is not None or _COMMON_FRACTION.match(after):  # 1½, 3十
            return True
        if after == "-" and self._match["fraction"]:  # a trailing minus, or "and more"
            return True
        if self.is_compact:
            return False
        return after[1:2] in tuple("¼½¾⅓⅔⅛") or multipliers.is_inflected_multiplier(after) or self._shares_multiplier()

    def _shares_multiplier(self) -> bool:
        """Return whether the number starts a range such as "3-5 million"."""
        mark = _RANGE_MARK.match(self._after)
        upper = mark and _compile_pattern(self._decimal_mark).match(self._after, mark.end())
        candidate = upper and self._find_candidate(upper, self._after[upper.end() :])
        if not (upper and candidate) or multipliers.read_power(candidate, self._context) == 0:
            return False
        return self._evaluate(self._match, None) <= self._evaluate(upper, None)

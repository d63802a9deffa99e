"""The ``text:`` and ``number:`` steps: visible text, and numbers as people write them."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from swarm.apps.crawler.extract.numbers.affixes import read_parentheses
from swarm.apps.crawler.extract.numbers.amounts import POINT, Amount, find_amounts, has_no_break_space
from swarm.apps.crawler.extract.numbers.cldr import normalize, remove_invisible
from swarm.apps.crawler.extract.numbers.context import NumberContext
from swarm.apps.crawler.extract.numbers.multipliers import starts_with_multiplier
from swarm.apps.crawler.extract.visible_text import (
    CURRENCY,
    LINE_BREAK,
    Run,
    join_text,
    read_runs,
    starts_with_expression,
)

#: Separates text from different elements that must not be read as one number.
_BOUNDARY: Final = "\0"

#: A rating is drawn as stars, so only screen readers get its number. The printed one counts the reviews.
_RATING: Final = re.compile(r"\d\s(?:out of|stars?)\b", re.IGNORECASE)
_HAS_CURRENCY: Final = re.compile(CURRENCY)
#: Cents that are set apart from the whole amount. Without this much evidence, ``12, 14`` is a list.
_DETACHED_CENTS: Final = re.compile(
    rf"""(?<=\d)(?:
        \ ?[.,]\ ?(?<!\d[.,])(?=\d\d\ ?{CURRENCY}(?!\ ?\d))    # 118, 99 zł
      | (?:\ ?\.\ |\ ,\ ?)(?=\d\d$)                             # 119. 95
      | €(?=\d{{2,3}}(?![.,]?\d|\ ?[€%]))                       # 19€99
      | \ ?€\ (?=\d\d$)                                         # 35€ 99
    )""",
    re.VERBOSE,
)
#: A price that is printed twice, for display and for screen readers: ``559. 99 ... 559.99``.
_REPEATED_PRICE: Final = re.compile(r"(?<!\d)(\d+[.,]) (\d\d)\b(?=.{1,40}\b\1\2\b)")
#: Wording that introduces the actual price. A price that merely follows a count or a size does not replace it.
_PRICE_INTRODUCTION: Final = re.compile(
    rf"""(?i:\bwas\b\D{{1,8}}\d.{{0,30}}?\bnow\b)               # was $20, now $15
      | ^\D*\d+\ (?:\w+\ )?(?i:for|für)\b(?=\D{{1,10}}\d)       # 3 for $9.99
      | ^(?i:save)\ \d+\ ?%                                     # Save 20% $40
      | ^\d+\ -\ (?={CURRENCY})                                # 50 - $2.00
    """,
    re.VERBOSE,
)
_DIGITS: Final = r"\d[\d.,]{0,20}"
_DISCOUNT: Final = re.compile(rf"{_DIGITS}\s?%|(?i:\bsave):?\s*{CURRENCY}?\s?{_DIGITS}|{_DIGITS}\s(?i:off\b)")
#: Without a currency, ``2<sup>31</sup>`` may be a power or a price. Exponents such as 00 and 99 are cents.
_POWER: Final = re.compile(
    rf"(?!.*{CURRENCY})\D*(?:{_DIGITS}\s?[×x·]\s?)?(?:[2-9]|10|16)\^(?!00|9\d)[-−]?\d", re.DOTALL
)
_BARE_NUMBER: Final = re.compile(r"\s*[+-]?\d*[.,]\d+\s*")

#: How many characters before an element boundary are examined: more than any number has.
_LOOKBEHIND: Final = 40
_ENDS_IN_NUMBER: Final = re.compile(rf"\d(?: ?[.,]| ?{CURRENCY})?$")
_ENDS_IN_FRACTION: Final = re.compile(rf"[.,{POINT}]\d\d?\D*$")
_CENTS_RUN: Final = re.compile(rf"\d\d\s?{CURRENCY}?\*?")
_GROUP_RUN: Final = re.compile(rf"\d{{3}}(?:[.,]\d*)?\s?{CURRENCY}?")


def text_in(piece: str) -> str:
    """Return the visible text of a string that may be HTML, with whitespace collapsed."""
    return join_text(read_runs(piece))


def number_in(text: str, decimal_mark: str = "", *, context: NumberContext | None = None) -> int | float | None:
    """Return the first number in plain text: 1299.5 for both ``1.299,50 €`` and ``$1,299.50``.

    A quantity or a former price gives way to the price after it, as in ``3 for $9.99`` and ``was $20, now $15``.

    Args:
        text: Text without markup.
        decimal_mark: ``.`` or ``,``. By default, it is detected.
        context: The page, whose language decides what the text leaves open.
    """
    find = partial(find_amounts, decimal_mark=decimal_mark, context=context, is_formatted=has_no_break_space(text))
    text = normalize(text)
    if text.strip(f"! {_BOUNDARY}").lower() == "free":
        return 0
    if introduction := _PRICE_INTRODUCTION.search(text):
        price = _find_number(text[introduction.end() :], find)
        if price and price.is_money and price.value != 0:  # zero is usually a template's placeholder
            return price.value
    first = _find_number(text, find)
    return first.value if first else None


def number_in_html(
    fragment: str, decimal_mark: str = "", *, context: NumberContext | None = None
) -> int | float | None:
    """Return the number in a string that may be HTML. Form values and text for screen readers are a last resort."""
    runs = [_remove_invisible(run) for run in read_runs(fragment) if not run.is_footnote]
    if starts_with_expression(runs):
        return None
    printed = [run for run in runs if not (run.is_control or _is_spoken_label(run))]
    number = _number_in_runs(printed, decimal_mark, context)
    if number is None and len(printed) < len(runs) and not _has_digits(printed):
        return _number_in_runs(runs, decimal_mark, context)
    return number


def _remove_invisible(run: Run) -> Run:
    return run if run.text.isascii() else run._replace(text=remove_invisible(run.text))


def _has_digits(runs: Sequence[Run]) -> bool:
    return any(re.search(r"\d", run.text) for run in runs)


def _is_spoken_label(run: Run) -> bool:
    return run.is_for_screen_readers and _RATING.search(run.text) is None


def _number_in_runs(runs: Sequence[Run], decimal_mark: str, context: NumberContext | None) -> int | float | None:
    """Return the number in formatted text. A struck-out number counts only if none replaces it."""
    if _POWER.match("".join("^" * (run.is_superscript and not run.is_cents) + run.text for run in runs)):
        return None
    runs = _strike_former_price(runs)
    if struck := "".join(run.text for run in runs if run.is_struck):
        current = _join_runs([LINE_BREAK if run.is_struck else run for run in runs])
        if "%" not in struck:
            current = _DISCOUNT.sub(_BOUNDARY, current)
        if _HAS_CURRENCY.search(struck) and not _HAS_CURRENCY.search(current):
            current = re.sub(rf"{_DIGITS}\s+[^\W\d]", _BOUNDARY, current)  # "3 reviews" does not replace a price
        number = number_in(current, decimal_mark, context=context)
        if number is not None or re.search(r"\d", current):
            return number
    return number_in(_join_runs(runs), decimal_mark, context=context)


def _strike_former_price(runs: Sequence[Run]) -> Sequence[Run]:
    """Strike out what a class names a former price, but only among prices: other numbers can be "old" too."""
    former = "".join(run.text for run in runs if run.is_former)
    current = "".join(run.text for run in runs if not (run.is_former or run.is_struck))
    if not all(_HAS_CURRENCY.search(text) and re.search(r"\d", text) for text in (former, current)):
        return runs
    return [run._replace(is_struck=True) if run.is_former else run for run in runs]


def number_in_data(value: str, decimal_mark: str = "", *, context: NumberContext | None = None) -> int | float | None:
    """Return the number in a value written for machines, where the point in a bare number is a decimal point."""
    if _BARE_NUMBER.fullmatch(remove_invisible(value)):  # it does not follow the page's language
        return number_in_html(value, decimal_mark or ("." if "." in value else ""))
    return number_in_html(value, decimal_mark, context=context)


def _find_number(text: str, find: Callable[[str], Iterator[Amount]]) -> Amount | None:
    parts = text.split(_BOUNDARY)
    for index, part in enumerate(parts):
        joined = _DETACHED_CENTS.sub(POINT, _REPEATED_PRICE.sub(r"\1\2", part.strip()))
        if amount := next(find(joined), None):
            after = "".join([joined[amount.end :], *parts[index + 1 :]])
            sign = read_parentheses(joined[: amount.start], after, has_fraction=isinstance(amount.value, float))
            return amount._replace(value=amount.value and sign and sign * amount.value)
    return None


def _join_runs(runs: Sequence[Run]) -> str:
    """Concatenate runs, marking where digits from different elements are cents or a separate number."""
    # Only in a lone price are adjacent digits one amount without further evidence: compare "$20" "15" "left".
    rest, currencies = _HAS_CURRENCY.subn("", " ".join(run.text for run in runs))
    is_price = currencies == 1 and not re.search(r"\d\s*(?:%|[^\W\d])", rest)
    text, gap, previous = "", "", Run()
    for run in runs:
        content = run.text.strip()
        if not content:
            gap += _BOUNDARY if run is LINE_BREAK else run.text
        else:
            before, _, after = run.text.partition(content)
            current, tail = run._replace(text=content), text[-_LOOKBEHIND:]
            joint = _choose_joint(tail, gap + before, previous, current, is_price=is_price)
            if joint == POINT:  # it replaces a mark or currency before the cents
                text = text.removesuffix(re.split(r"\d", tail)[-1])
            text += joint + content
            gap, previous = after, current
    return text


def _choose_joint(tail: str, gap: str, previous: Run, run: Run, *, is_price: bool) -> str:
    """Return the replacement for ``gap``, the space between the text so far (``tail``) and the next run."""
    if not _ENDS_IN_NUMBER.search(tail) or starts_with_multiplier(run.text):
        return gap
    is_separate = _BOUNDARY in gap or run.is_aria_hidden != previous.is_aria_hidden
    if len(run.text) == len(previous.text) == 1 and not (gap or is_separate or run.is_superscript):
        return ""  # a counter with one element per character
    if _ENDS_IN_FRACTION.search(tail):
        return _BOUNDARY
    if re.match(r"[.,](?:\d|$)|€(?:\d\d)?$", run.text):
        return ""
    if not run.text[0].isdecimal():
        return _BOUNDARY if re.search(r"\d", run.text) else gap
    if _CENTS_RUN.fullmatch(run.text) and (run.is_superscript or run.is_cents or (is_price and not is_separate)):
        return POINT
    if tail[-1] in ".,":
        return gap
    if is_separate or run.is_superscript:
        return _BOUNDARY
    if _GROUP_RUN.fullmatch(run.text) and (is_price or not gap.isascii()):
        return " "
    return _BOUNDARY

"""The ``text:`` and ``number:`` steps: visible text, and numbers as people write them."""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Final

from swarm.crawler.extract.visible_text import CURRENCY, LINE_BREAK, Run, join_text, read_runs

__all__ = ["CURRENCY", "number_in", "text_in"]

#: A longer sequence of digits is an identifier, and a float cannot hold it.
MAX_DIGITS: Final = 15
#: A decimal mark in every locale. It also stands for the one that markup implies, as in ``19<sup>99</sup>``.
_POINT: Final = "\N{ARABIC DECIMAL SEPARATOR}"
#: Separates text from different elements that must not be read as one number.
_BOUNDARY: Final = "\0"
_ASCII_FORMS: Final = str.maketrans("，．－＄￥％’\N{ARABIC THOUSANDS SEPARATOR}", ",.-$¥%''")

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
#: Without a currency, ``10<sup>12</sup>`` may be a power or a price.
_POWER_OF_TEN: Final = re.compile(rf"(?!.*{CURRENCY})\s*(?:{_DIGITS}\s?[×x·]\s?)?10\^[-−]?\d", re.DOTALL)
_MACHINE_NUMBER: Final = re.compile(r"\s*[+-]?\d*\.\d+\s*")
_MULTIPLIERS: Final = {
    **dict.fromkeys(("k", "thousand"), 10**3),
    **dict.fromkeys(("m", "million"), 10**6),
    **dict.fromkeys(("b", "bn", "billion"), 10**9),
    "trillion": 10**12,
}
#: Words that show ``12K`` or ``2M`` to be a count, unlike in ``18k gold`` and ``2M cable``.
_COUNTED: Final = re.compile(
    r"\b(?:(?:comment|download|follower|fork|install|like|member|play|post|rating|review|share|star|subscriber|user"
    r"|view|vote)s|bought|following|people|replies|sold|times)\b",
    re.IGNORECASE,
)

#: How many characters before an element boundary are examined: more than any number has.
_LOOKBEHIND: Final = 40
_ENDS_IN_NUMBER: Final = re.compile(rf"\d(?: ?[.,]| ?{CURRENCY})?$")
_ENDS_IN_FRACTION: Final = re.compile(rf"[.,{_POINT}]\d\d?\D*$")
_CENTS_RUN: Final = re.compile(rf"\d\d\s?{CURRENCY}?\*?")
_GROUP_RUN: Final = re.compile(rf"\d{{3}}(?:[.,]\d*)?\s?{CURRENCY}?")


def text_in(piece: str) -> str:
    """Return the visible text of a string that may be HTML, with whitespace collapsed."""
    return join_text(read_runs(piece))


def number_in(text: str, decimal_mark: str = "") -> int | float | None:
    """Return the first number in plain text: 1299.5 for both ``1.299,50 €`` and ``$1,299.50``.

    A quantity or a former price gives way to the price after it, as in ``3 for $9.99`` and ``was $20, now $15``.

    Args:
        text: Text without markup.
        decimal_mark: ``.`` or ``,``. By default, a mark before exactly three digits separates thousands, unless it
            follows a lone zero.
    """
    text = " ".join(text.translate(_ASCII_FORMS).split())
    if text.strip(f"! {_BOUNDARY}").lower() == "free":
        return 0
    if introduction := _PRICE_INTRODUCTION.search(text):
        price = _find_number(text[introduction.end() :], decimal_mark)
        if price and _is_money(price) and (amount := _evaluate(price)):  # zero is usually a template's placeholder
            return amount
    first = _find_number(text, decimal_mark)
    return _evaluate(first) if first else None


def number_in_html(fragment: str, decimal_mark: str = "") -> int | float | None:
    """Return the number in a string that may be HTML. Form values and text for screen readers are a last resort."""
    runs = [run for run in read_runs(fragment) if not run.is_footnote]
    printed = [run for run in runs if not (run.is_control or _is_spoken_label(run))]
    number = _number_in_runs(printed, decimal_mark)
    return _number_in_runs(runs, decimal_mark) if number is None and len(printed) < len(runs) else number


def _is_spoken_label(run: Run) -> bool:
    return run.is_for_screen_readers and _RATING.search(run.text) is None


def _number_in_runs(runs: Sequence[Run], decimal_mark: str) -> int | float | None:
    """Return the number in formatted text. A struck-out number counts only if none replaces it."""
    if _POWER_OF_TEN.match("".join("^" * (run.is_superscript and not run.is_cents) + run.text for run in runs)):
        return None
    if struck := "".join(run.text for run in runs if run.is_struck):
        current = _join_runs([LINE_BREAK if run.is_struck else run for run in runs])
        if "%" not in struck:
            current = _DISCOUNT.sub(_BOUNDARY, current)
        if _HAS_CURRENCY.search(struck) and not _HAS_CURRENCY.search(current):
            current = re.sub(rf"{_DIGITS}\s+[^\W\d]", _BOUNDARY, current)  # "3 reviews" does not replace a price
        if (number := number_in(current, decimal_mark)) is not None:
            return number
    return number_in(_join_runs(runs), decimal_mark)


def number_in_data(value: str, decimal_mark: str = "") -> int | float | None:
    """Return the number in a value written for machines, where the point in a bare number is a decimal point."""
    return number_in_html(value, decimal_mark or ("." if _MACHINE_NUMBER.fullmatch(value) else ""))


def _find_number(text: str, decimal_mark: str) -> re.Match[str] | None:
    for part in text.split(_BOUNDARY):
        joined = _DETACHED_CENTS.sub(_POINT, _REPEATED_PRICE.sub(r"\1\2", part.strip()))
        if match := _compile_pattern(decimal_mark).search(joined):
            return match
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
            if joint == _POINT:  # it replaces a mark or currency before the cents
                text = text.removesuffix(re.split(r"\d", tail)[-1])
            text += joint + content
            gap, previous = after, current
    return text


def _choose_joint(tail: str, gap: str, previous: Run, run: Run, *, is_price: bool) -> str:
    """Return the replacement for ``gap``, the space between the text so far (``tail``) and the next run."""
    if not _ENDS_IN_NUMBER.search(tail) or run.text.split()[0].lower() in _MULTIPLIERS:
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
        return _POINT
    if tail[-1] in ".,":
        return gap
    if is_separate or run.is_superscript:
        return _BOUNDARY
    if _GROUP_RUN.fullmatch(run.text) and (is_price or not gap.isascii()):
        return " "
    return _BOUNDARY


@functools.cache
def _compile_pattern(decimal_mark: str) -> re.Pattern[str]:
    marks = (decimal_mark or ".,") + _POINT
    separators = ".,' ".replace(decimal_mark, "")
    fraction_groups = rf"(?:[{separators.strip()}]\d{{3}})*" if decimal_mark else ""
    return re.compile(
        rf"""
        (?P<sign>(?:(?<![^\ (:=$€£¥])[-–]|^-\ |(?<!\w)−\ ?))?       # not a hyphen, nor a dash between spaces
        (?:(?P<prefix>{CURRENCY})(?:(?<=\w)\.)?\ ?(?P<inner_sign>[-–−])?)?
        (?:
            (?P<whole>
                (?!0)\d\d?(?:(?=[{separators}]),\d\d)+,\d{{3}}(?!\d)    # Indian grouping
              | (?!0)\d{{1,3}}(?P<group>[{separators}])\d{{3}}(?:(?P=group)\d{{3}})*(?!\d)
              | \d+
            )
          | (?<![\w)])(?<![\w.]\.)                                   # .75, but not No.75 or more...75
            (?=[{decimal_mark or "."}]\d+{fraction_groups}(?![.,]?\d))
        )
        (?:[{marks}](?P<fraction>\d+{fraction_groups})(?P<excess>[.,]\d)?)?
        (?:
            (?P<exponent>(?(fraction)[eE][-+]?|(?:e[-+]?|E[-+]))\d{{1,3}})\b
          | (?P<multiplier>[kKmMbB]|\ ?(?i:bn|thousand|million|billion|trillion))\b
        )?
        (?:\ ?(?P<suffix>{CURRENCY})(?!\d))?
        """,
        re.VERBOSE,
    )


def _is_money(match: re.Match[str]) -> bool:
    return bool(match["prefix"] or match["suffix"])


def _evaluate(match: re.Match[str]) -> int | float | None:
    whole, fraction = (re.sub(r"\D", "", match[name] or "") for name in ("whole", "fraction"))
    if len(whole) > MAX_DIGITS or match["excess"]:  # an identifier, a date or a version
        return None
    number = Decimal(f"{whole}.{fraction}{match['exponent'] or ''}")
    multiplier = _read_multiplier(match, number)
    if multiplier is None or (multiplier > 1 and match["group"] == "."):  # "1.250 million" is ambiguous too
        return None
    number *= -multiplier if match["sign"] or match["inner_sign"] else multiplier
    if (multiplier > 1 or not fraction) and abs(number) < 10**MAX_DIGITS and number == int(number):
        return int(number)
    return float(number) if math.isfinite(number) else None


def _read_multiplier(match: re.Match[str], number: Decimal) -> int | None:
    """Return the factor of a suffix: 1 for a unit (``5m``, ``512B``, ``2700K``), or None if it could be either."""
    suffix = (match["multiplier"] or "").strip()
    factor = _MULTIPLIERS.get(suffix.lower(), 1)
    if len(suffix) != 1 or _is_money(match) or _COUNTED.match(match.string, match.end() + 1):
        return factor
    if suffix in "mb" or (suffix == "B" and not match["fraction"]) or number >= 1000:
        return 1
    is_count = _COUNTED.search(match.string) or not re.search(r"[^\W\d]{2}", match.string)
    return factor if is_count or (suffix in "kK" and match["fraction"]) else None

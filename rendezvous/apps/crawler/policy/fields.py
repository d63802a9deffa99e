"""Statistical detection of fields that go missing or change type.

A field's type on a page is encoded as one letter, and a *series* is the string of those letters in completion order.
For example, ``nnnnn-nnnn`` is a price that was missing from one page. Only pages with the same URL pattern are
compared, because a category page is not expected to have a price.

A field has *dropped* if both of the following hold:

- It is much rarer in the latest pages than before, according to Fisher's exact test, which is valid for small samples.
- No earlier window of a third of that length was as sparse. This matters because similar pages arrive in clusters.
"""

from __future__ import annotations

import re
from itertools import accumulate
from math import comb
from typing import Any, Final

import attrs

EMPTY: Final = "-"
#: The meaning of each letter in a series.
TYPES: Final = {EMPTY: "nothing", "n": "number", "t": "text", "d": "date", "u": "URL", "l": "list", "o": "object"}

#: The window sizes, in pages, that are tested at the end of a series. A shorter gap may be a brief site outage.
WINDOW_SIZES: Final = (10, 14, 20, 28, 40, 56, 80, 112, 160, 224)
#: Without a previous run, a drop is certain only after this many pages. A listing typically links to between 12 and 48
#: items of the same category.
FIRST_RUN_PAGES: Final = 40
FIRST_RUN_SHARE: Final = 0.8
#: The number of preceding pages that a window is compared with. With more, gradual drift would look like a break.
BASELINE_PAGES: Final = 100
#: A field has not dropped if it retains more than this fraction of its previous frequency.
DROP_RATIO: Final = 0.5
#: The significance level. It is tiny because a job has hundreds of series, and each is tested hundreds of times.
SIGNIFICANCE: Final = 1e-7
#: The level for a field that no page of a finished run has. That is tested only once per run.
FINAL_SIGNIFICANCE: Final = 1e-3
#: The maximum length of a series. It retains the last pages and the first, which show how a crawl of the site starts.
MAX_SERIES_LENGTH: Final = 600

_DATE: Final = re.compile(r"\d{4}-\d\d?-\d\d?(?:\D.*)?|\d{1,2}([./-])\d{1,2}\1\d{2,4}", re.DOTALL)
#: A number with an optional currency or unit, such as ``CHF 1'299.50``, ``kr 95`` or ``4,5 kg``, but not ``Tea 145``.
_NUMBER: Final = re.compile(r"(?!\W*[^\W\d_][^\W\d_A-Z]{2})[^\d]{0,4}\d[\d.,'\s]*[^\d]{0,4}")
_URL: Final = re.compile(r"https?://\S+")


def type_letter(value: Any) -> str:
    """Return the type letter of a value (a key of ``TYPES``)."""
    if value is None or value in ([], {}):
        return EMPTY
    if isinstance(value, int | float):
        return "n"
    if isinstance(value, str):
        text = value.strip()
        for letter, pattern in (("d", _DATE), ("n", _NUMBER), ("u", _URL)):
            if pattern.fullmatch(text):
                return letter
        return "t" if text else EMPTY
    return "l" if isinstance(value, list) else "o"


@attrs.frozen(kw_only=True)
class Drop:
    """Evidence that a field went missing or changed type.

    Args:
        letter: its previous type, a key of ``TYPES``.
        found: the number of pages in the window that still have that type.
        pages: the size of the window.
        found_before: the number of preceding pages that had that type.
        pages_before: the number of preceding pages compared.
        new_letter: the most common type in the window.
        is_sure: False if a different category of page with similar URLs could also explain it.
    """

    letter: str
    found: int
    pages: int
    found_before: int
    pages_before: int
    new_letter: str
    is_sure: bool


def find_drop(before: str, now: str) -> Drop | None:
    """Look for a drop at the end of a series.

    Args:
        before: the series of the last good run with the same selector, or an empty string.
        now: the series of the current run.
    """
    combined = before + now
    if not combined or combined.count(combined[0]) == len(combined):  # the common case: all pages are alike
        return None
    window = _find_sparse_window(before, now)
    if window is None:  # the field is present, so check whether its type changed
        before, now = before.replace(EMPTY, ""), now.replace(EMPTY, "")
        dominant = _most_common(before or now[: -WINDOW_SIZES[0]] or now)
        if (before + now).count(dominant) == len(before + now):
            return None
        mask_other_types = str.maketrans(dict.fromkeys(TYPES.keys() - {dominant}, EMPTY))
        window = _find_sparse_window(before.translate(mask_other_types), now.translate(mask_other_types))
        if window is None:
            return None
    found, pages, found_before, pages_before, is_sure = window
    return Drop(
        letter=_most_common((before + now)[:-pages].replace(EMPTY, "")),
        found=found,
        pages=pages,
        found_before=found_before,
        pages_before=pages_before,
        new_letter=_most_common(now[-pages:]),
        is_sure=is_sure,
    )


def has_vanished(before: str, now: str) -> bool:
    """Return whether a finished run never has a field that the last good run had on all pages, or on enough."""
    if not before or set(now) != {EMPTY}:
        return False
    if EMPTY * max(len(now) // 3, 1) in before:  # the run may have seen only a cluster of pages without the field
        return False
    found_before = len(before) - before.count(EMPTY)
    return found_before == len(before) or _p_value(0, len(now), found_before, len(before)) <= FINAL_SIGNIFICANCE


def _most_common(letters: str) -> str:
    """Return the most common letter (the first in a tie), or an empty string if there is none."""
    return max(dict.fromkeys(letters), key=letters.count, default="")


def _find_sparse_window(before: str, now: str) -> tuple[int, int, int, int, bool] | None:
    """Find a final window in which the field is significantly rarer than before.

    Returns:
        ``(found, pages, found_before, pages_before, is_sure)`` as in ``Drop``, or None.
    """
    combined, tentative = before + now, None
    sizes = [pages for pages in WINDOW_SIZES if pages < len(now)]
    if before and WINDOW_SIZES[0] <= len(now) <= WINDOW_SIZES[-1]:
        sizes.append(len(now))  # a shorter window would be compared with this run's first broken pages
    for pages in sizes:
        start = len(combined) - pages
        if start < WINDOW_SIZES[0]:
            break
        pages_before = min(start, BASELINE_PAGES)
        found = pages - combined.count(EMPTY, start)
        found_before = pages_before - combined.count(EMPTY, start - pages_before, start)
        if found * pages_before > DROP_RATIO * found_before * pages:
            continue
        if _p_value(found, pages, found_before, pages_before) > SIGNIFICANCE:
            continue
        part = pages // 3
        cumulative = [0, *accumulate(letter != EMPTY for letter in combined[:start])]
        fewest = min((cumulative[end] - cumulative[end - part] for end in range(part, start + 1)), default=part)
        if fewest * pages <= found * part:
            continue
        is_obvious = not found and pages >= FIRST_RUN_PAGES and found_before >= FIRST_RUN_SHARE * pages_before
        if before or is_obvious:
            return found, pages, found_before, pages_before, True
        tentative = tentative or (found, pages, found_before, pages_before, False)
    return tentative


def _p_value(found: int, pages: int, found_before: int, pages_before: int) -> float:
    """Return the one-sided p-value of Fisher's exact test for so few matches in the window."""
    total_found, combinations = found + found_before, comb(pages + pages_before, pages)
    tail = (
        comb(total_found, count) * comb(pages + pages_before - total_found, pages - count) for count in range(found + 1)
    )
    return sum(tail) / combinations


def trim_series(series: str) -> str:
    """Limit the length of a series by removing pages from the middle."""
    if len(series) <= MAX_SERIES_LENGTH:
        return series
    half = MAX_SERIES_LENGTH // 2
    return series[:half] + series[-half:]

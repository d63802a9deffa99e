"""Counting the items of a pagination against its declared total and the increment of its offset."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarm.apps.crawler.extract.claims import Claims
from swarm.content.steps import ITEM_DIGEST_CHARS, MAX_RECENT_ITEMS, Progress

#: Pages that differ in size, and reach this share of the increment, are full pages from which the site hides items.
_MIN_VISIBLE_SHARE: Final = 0.8
#: After this many pages, their sizes are not a coincidence.
_ENOUGH_PAGES: Final = 3
#: Estimates and limits on paging are multiples of this many rows.
_ROUND_ROWS: Final = 100


def count_items(before: Progress, claims: Claims, size: int | None, *, is_probe: bool) -> Progress:
    """Return the state with a page's items and its total added. ``size`` is their number, if it is known."""
    total = _read_total(before, claims, size, is_probe=is_probe)
    seen = {
        before.recent[start : start + ITEM_DIGEST_CHARS] for start in range(0, len(before.recent), ITEM_DIGEST_CHARS)
    }
    new = [digest for digest in claims.item_digests if digest not in seen]
    repeats = len(claims.item_digests) - len(new)
    removed = 0
    if total is not None and before.total is not None:
        removed = before.removed + max(0, before.total - total)
    return replace(
        before,
        rows=None if before.rows is None or size is None else before.rows + size - repeats,
        total=total,
        removed=removed,
        repeats=before.repeats + repeats,
        recent=(before.recent + "".join(new))[-MAX_RECENT_ITEMS * ITEM_DIGEST_CHARS :],
    )


def _read_total(before: Progress, claims: Claims, size: int | None, *, is_probe: bool) -> int | None:
    served = (before.rows or 0) + before.repeats + (size or 0)
    if claims.total is not None:
        # A limit on paging ends at a full page. After a short last page, a bare ``total`` counts something else.
        is_last = claims.has_more is False and (size or 0) < before.first.size
        return None if claims.is_total_vague and is_last and claims.total != served else claims.total
    if claims.ranges:
        return _read_printed_total(before, claims, size, served)
    if claims.printed_count is not None and not before.pages and size and claims.printed_count > size:
        return claims.printed_count
    return _read_count(before, claims, size or 0, is_probe=is_probe)


def _read_count(before: Progress, claims: Claims, size: int, *, is_probe: bool) -> int | None:
    """Return the total, given that a ``count`` may also be the page size. That exceeds the rows only on a last page."""
    if claims.count is None:
        return before.total
    has_other_pages = claims.announces_more or (before.pages > 0 and not is_probe)
    return claims.count if has_other_pages and claims.count > size else before.total


def _read_printed_total(before: Progress, claims: Claims, size: int | None, served: int) -> int | None:
    for printed in claims.ranges:
        if printed.size == size and printed.last == served:
            return printed.total
    # A line that does not advance with the pages is about something else.
    is_static = any(printed.first == 1 and printed.total == before.total for printed in claims.ranges)
    return None if is_static else before.total


def may_be_capped(progress: Progress) -> bool:
    """Return whether a list has reached a length at which sites stop paging."""
    return not progress.rows or progress.rows % _ROUND_ROWS == 0


def is_estimate(progress: Progress, claims: Claims) -> bool:
    """Return whether a printed total is round, as in "about 1,200", and nothing else shows that rows are missing."""
    if claims.is_json or claims.total is not None or claims.announces_more or claims.later_urls:
        return False
    is_round = progress.is_short and (progress.total or 0) % _ROUND_ROWS == 0
    has_moved = progress.repeats or progress.removed
    has_ended = progress.has_short_page and not (progress.is_uneven or may_be_capped(progress))
    return is_round and has_ended and not has_moved


def skips_rows(before: Progress, increment: int) -> bool:
    """Return whether the pages before the current one are too small for the increment of an offset."""
    is_uneven = before.is_uneven or before.latest.size != before.first.size
    page_size = max(before.page_size, before.first.size)  # tasks stored by earlier releases have only the latter
    hides_items = is_uneven and page_size >= _MIN_VISIBLE_SHARE * increment
    return before.pages > 0 and page_size < increment and not hides_items


def is_surely_misaligned(progress: Progress, increment: int) -> bool:
    """Return whether an increment is too large whatever the later pages show. Other cases are judged at the end."""
    is_clear = progress.pages >= _ENOUGH_PAGES or 2 * progress.page_size <= increment
    return is_clear and skips_rows(progress, increment)

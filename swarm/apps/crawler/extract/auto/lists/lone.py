"""The record of a list that has only one, such as the last page of a blog."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.apps.crawler.extract.auto.lists.boxes import HEADINGS, Box
from swarm.apps.crawler.extract.auto.lists.context import Context, Place
from swarm.apps.crawler.extract.auto.lists.links import rate_title
from swarm.apps.crawler.extract.page_data import PageData, absolute


def find_lone_record(context: Context, data: PageData) -> Box | None:
    """Return the element around the page's only title that links to another page.

    Nothing repeats, so other evidence of a list is needed: a page number, or that the page has little else.
    """
    layout, body = context.layout, context.layout.boxes[0]
    if context.is_single_item and not context.is_numbered:
        return None
    titles: dict[str | None, tuple[int, Box]] = {}
    for box in layout.boxes[_find_start(context) :]:
        is_link = box.tag == "a" and box.href and context.find_place(box) == Place.MAIN
        if is_link and (rank := rate_title(layout, body, box)):
            titles.setdefault(absolute(box.href.partition("#")[0], data.base_url), (rank, box))
    best = max((rank for rank, _ in titles.values()), default=0)
    urls = [url for url, (rank, _) in titles.items() if rank == best]
    if len(urls) != 1 or (urls[0] or "").rstrip("/") in data.url:
        return None
    record = _grow(context, titles[urls[0]][1])
    return record if context.is_numbered or 2 * record.size > context.measure_main_text() else None


def _find_start(context: Context) -> int:
    """Return the index of the first box that can be a title. On a later page, the only ``h1`` may be the record's."""
    headline = context.headline
    if headline is None:
        return 0
    is_in_record = context.is_numbered and any(box.tag == "article" for box in headline.iter_lineage())
    return headline.index if is_in_record else headline.stop


def _grow(context: Context, title: Box) -> Box:
    """Return the ancestor of a title that has the most text, and no section heading, menu or pager."""
    layout, record, inner = context.layout, title, title
    for outer in title.iter_lineage():
        before, after = layout.boxes[outer.index + 1 : inner.index], layout.boxes[inner.stop : outer.stop]
        has_heading = any(box.tag in HEADINGS and box.size and not box.contains(title) for box in before)
        has_menu = _has_menu(context, outer, (*before, *after))
        if outer.tag in ("body", "main") or has_heading or has_menu:
            break
        if outer.size > record.size or outer.tag in ("article", "li", "tr"):
            record = outer
        if outer.tag in ("article", "li"):
            break
        inner = outer
    return record


def _has_menu(context: Context, outer: Box, inside: Iterable[Box]) -> bool:
    if any(box.tag == "article" for box in outer.iter_lineage()):  # its footer and its tags are its own
        return False
    return any(box.size and context.find_place(box) != Place.MAIN for box in inside)

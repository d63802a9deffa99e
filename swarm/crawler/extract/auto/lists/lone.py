"""The record of a list that has only one, such as the last page of a blog."""

from __future__ import annotations

from swarm.crawler.extract.auto.lists.boxes import HEADINGS, Box
from swarm.crawler.extract.auto.lists.context import Context, Place
from swarm.crawler.extract.auto.lists.links import rate_title
from swarm.crawler.extract.page_data import PageData, absolute

__all__: list[str] = []


def find_lone_record(context: Context, data: PageData) -> Box | None:
    """Return the element around the page's only title that links to another page.

    Nothing repeats, so other evidence of a list is needed: a page number, or that the page has little else.
    """
    layout, body = context.layout, context.layout.boxes[0]
    if context.is_single_item and not context.is_numbered:
        return None
    titles: dict[str | None, tuple[int, Box]] = {}
    for box in layout.boxes[context.headline.stop if context.headline else 0 :]:
        is_link = box.tag == "a" and box.href and context.find_place(box) == Place.MAIN
        if is_link and (rank := rate_title(layout, body, box)):
            titles.setdefault(absolute(box.href.partition("#")[0], data.base_url), (rank, box))
    best = max((rank for rank, _ in titles.values()), default=0)
    urls = [url for url, (rank, _) in titles.items() if rank == best]
    if len(urls) != 1 or (urls[0] or "").rstrip("/") in data.url:
        return None
    record = _grow(context, titles[urls[0]][1])
    pieces = zip(layout.texts, layout.owners, strict=True)
    main_size = sum(len(text) for text, box in pieces if context.find_place(box) == Place.MAIN)
    return record if context.is_numbered or 2 * record.size > main_size else None


def _grow(context: Context, title: Box) -> Box:
    """Return the ancestor of a title that has the most text, and no section heading, menu or pager."""
    layout, record, inner = context.layout, title, title
    for outer in title.iter_lineage():
        before, after = layout.boxes[outer.index + 1 : inner.index], layout.boxes[inner.stop : outer.stop]
        has_heading = any(box.tag in HEADINGS and box.size and not box.contains(title) for box in before)
        has_menu = any(box.size and context.find_place(box) != Place.MAIN for box in (*before, *after))
        if outer.tag in ("body", "main") or has_heading or has_menu:
            break
        if outer.size > record.size or outer.tag in ("article", "li", "tr"):
            record = outer
        if outer.tag in ("article", "li"):
            break
        inner = outer
    return record

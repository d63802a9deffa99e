"""The ``--auto`` types that fit a page."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from swarm.apps.crawler.extract.auto.page_types import PAGE_TYPES, find_rows
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.xml_tree import XmlPage


def suggest_types(pages: Sequence[tuple[HtmlPage | XmlPage, PageData]]) -> list[tuple[str, int]]:
    """Return the types that give rows for these pages, best first, with their row counts.

    A product or an article is the subject of its page, so it comes before the lists and tables that it contains.
    A table's rows can also be a list's records, but only the table has its columns.
    """
    counts: Counter[str] = Counter()
    for page, data in pages:
        if isinstance(page, HtmlPage) and not data.is_pdf:
            for name in PAGE_TYPES:
                counts[name] += len(find_rows(name, page, data))
    return sorted(
        (+counts).items(), key=lambda item: (not PAGE_TYPES[item[0]].is_whole_page, -item[1], item[0] != "table")
    )

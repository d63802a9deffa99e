"""What a stored page suggests about data that only a browser would show."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import asdict, replace

from swarm.apps.crawler.extract.hints import ScriptSigns
from swarm.apps.crawler.extract.printed_totals import PrintedRange, find_page_ranges, find_pager_count


class PageHints(ScriptSigns, frozen=True, kw_only=True):
    """The signs of a page's scripts, and of further rows. The last four are set only if no link leads to those."""

    #: The selector of a button that may load more rows.
    button: str | None = None
    loads_on_scroll: bool = False
    ranges: Sequence[PrintedRange] = ()
    #: The number beside a pager.
    pager_count: int | None = None
    #: The selector of a button that certainly loads more rows.
    pager_button: str | None = None


def list_hints(pages: Sequence[tuple[object, object]]) -> list[PageHints]:
    """Return the hints of parsed pages. This runs in a parser process."""
    from swarm.apps.crawler.extract.html_tree import HtmlPage
    from swarm.apps.crawler.extract.load_more import find_button, links_to_pages, loads_on_scroll
    from swarm.apps.crawler.extract.script_signs import find_signs

    def read_hints(page: HtmlPage) -> PageHints:
        hints = PageHints(**asdict(find_signs(page)), button=find_button(page))
        if links_to_pages(page):
            return hints
        hints = replace(hints, ranges=find_page_ranges(page), pager_button=find_button(page, must_be_sure=True))
        return replace(hints, loads_on_scroll=loads_on_scroll(page), pager_count=find_pager_count(page))

    return [read_hints(page) if isinstance(page, HtmlPage) else PageHints() for page, _ in pages]

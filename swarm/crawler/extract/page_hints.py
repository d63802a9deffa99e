"""What a stored page suggests about data that only a browser would show."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from swarm.crawler.extract.printed_totals import PrintedRange, find_page_ranges, find_pager_count

__all__: list[str] = []


class Continuation(NamedTuple):
    """The signs that a list has more rows, on a page without links to them."""

    loads_on_scroll: bool = False
    ranges: Sequence[PrintedRange] = ()
    #: The number beside a pager.
    pager_count: int | None = None


class PageHints(NamedTuple):
    """The signs of ``ScriptSigns`` that a report uses, and the selector of a button that may load more rows."""

    is_shell: bool = False
    is_unfinished: bool = False
    button: str | None = None
    is_blank: bool = False
    continuation: Continuation = Continuation()


def list_hints(pages: Sequence[tuple[object, object]]) -> list[PageHints]:
    """Return the hints of parsed pages. This runs in a parser process."""
    from swarm.crawler.extract.html_tree import HtmlPage
    from swarm.crawler.extract.load_more import find_button, links_to_pages, loads_on_scroll
    from swarm.crawler.extract.script_signs import find_signs

    hints = []
    for page, _ in pages:
        if isinstance(page, HtmlPage):
            signs = find_signs(page)
            hint = PageHints(signs.is_shell, signs.is_unfinished, find_button(page), signs.is_blank)
            if not links_to_pages(page):
                continuation = Continuation(loads_on_scroll(page), find_page_ranges(page), find_pager_count(page))
                hint = hint._replace(continuation=continuation)
            hints.append(hint)
        else:
            hints.append(PageHints())
    return hints

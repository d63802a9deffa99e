"""Evidence in an HTML page that its list continues: a Next link, or a pager with a higher number."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final
from urllib.parse import parse_qsl, urlsplit

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

    from swarm.apps.crawler.extract.html_tree import HtmlPage
    from swarm.apps.crawler.extract.page_data import PageData

_NUMBER: Final = re.compile(r"[0-9]{1,12}")
_PAGE_IN_PATH: Final = re.compile(r"/(?:page|p)[/-]?([0-9]{1,12})(?:\.\w+)?/?$")
_COUNTER_NAME: Final = re.compile(r"(?<!per)(?<!per.)page(?!.?size)|offset|start(?!.?date)|skip|^pg?$", re.IGNORECASE)
_POSITION_NAME: Final = re.compile(rf"{_COUNTER_NAME.pattern}|cursor|after", re.IGNORECASE)
#: The name under which a page number in the path is compared with query parameters.
_PATH_PAGE: Final = "/page"
_CURRENT: Final = "[aria-current]:not([aria-current=false]), [class*=active i], [class*=current i], [class*=selected i]"
_HIDDEN: Final = (
    ':is([hidden], .hidden, .invisible, .d-none, [style*="display:none"], [style*="display: none"], '
    '[style*="visibility:hidden"], [style*="visibility: hidden"])'
)


def leads_forward(url: str, target: str, *, is_first: bool, is_numbered: bool = False) -> bool:
    """Return whether a link leads further into the same list, and not to its start, to itself or to another list.

    Args:
        url: The URL of the page.
        target: The URL of the link.
        is_first: The page is the first one, whose URL may lack the position.
        is_numbered: The link's label is the next page number, so a position of 1 is not the start.
    """
    (path, old), (target_path, new) = _split_position(url), _split_position(target)
    if path != target_path:
        return False

    def advances(name: str, value: str) -> bool:
        if name not in old:
            return is_first and (is_numbered or value not in ("0", "1"))
        if _NUMBER.fullmatch(value) and _NUMBER.fullmatch(old[name]):
            return int(value) > int(old[name])
        return value != old[name]

    return any(advances(name, value) for name, value in new.items() if _POSITION_NAME.search(name))


def lies_between(url: str, target: str, following: str) -> bool:
    """Return whether a request for ``following`` after ``url`` passes over the page at ``target``."""
    old, linked, new = (
        {name: int(value) for name, value in _split_position(one)[1].items() if _NUMBER.fullmatch(value)}
        for one in (url, target, following)
    )
    return any(old.get(name, 0) < number < new.get(name, 0) for name, number in linked.items())


def counts_up(url: str, target: str) -> bool:
    """Return whether a link has a higher page number or offset than its page, as opposed to another cursor or day."""
    try:
        old, new = map(_read_positions, (url, target))
    except ValueError:
        return False
    return any(number > old.get(name, 0) for name, number in new.items())


def _read_positions(url: str) -> dict[str, int]:
    values = _split_position(url)[1].items()
    return {name: int(value) for name, value in values if _COUNTER_NAME.search(name) and _NUMBER.fullmatch(value)}


def find_next_numbers(page: HtmlPage) -> Iterator[LexborNode]:
    """Yield the links that directly follow the current page number in a pager."""
    for current in page.elements(_CURRENT):
        sibling = current.next
        while sibling is not None and not sibling.is_element_node:
            sibling = sibling.next
        link = sibling and sibling.css_first("a[href]")
        label = link.text().strip() if link else ""
        if link and _NUMBER.fullmatch(label) and _NUMBER.findall(current.text()) == [str(int(label) - 1)]:
            yield link


def find_hidden_controls(page: HtmlPage) -> set[int]:
    """Return the IDs of the elements that their own markup or that of their parent hides."""
    return {node.mem_id for parent in page.elements(_HIDDEN) for node in (parent, *parent.iter())}


def find_hidden_links(page: HtmlPage, data: PageData, urls: Iterable[str]) -> list[str]:
    """Return those of the URLs to which a page has links, but only within hidden elements."""

    def count_links(css: str) -> Counter[str]:
        return Counter(data.resolve((link.attributes["href"] or "").strip()) for link in page.elements(css))

    hidden = count_links(f"a[href]:is({_HIDDEN}, {_HIDDEN} *)")
    candidates = [url for url in urls if url in hidden]
    links = count_links("a[href]") if candidates else hidden
    return [url for url in candidates if hidden[url] == links[url]]


def _split_position(url: str) -> tuple[str, dict[str, str]]:
    """Return a URL's host and path without a page number, and its parameters including that number."""
    parts = urlsplit(url)
    match = _PAGE_IN_PATH.search(parts.path)
    path = parts.path[: match.start()] if match else parts.path
    return parts.netloc + path.rstrip("/"), dict(parse_qsl(parts.query)) | ({_PATH_PAGE: match[1]} if match else {})

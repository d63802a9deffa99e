"""The ranking of links by their URLs, which ``--example`` used before it grouped pages by their markup."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from itertools import groupby, zip_longest
from operator import itemgetter
from typing import Final

from swarm.crawler.extract.html_tree import HtmlPage
from swarm.crawler.extract.links import extract_links
from swarm.crawler.extract.page_data import PageData, absolute
from swarm.crawler.extract.xml_tree import XmlPage
from swarm.urls.canonical import host_of

__all__: list[str] = []

_DIGITS: Final = re.compile(r"\d+")
#: What the URL of a list's later pages adds: ``page/2``, ``?p=2``, ``catalogue/page-2.html``.
_PAGE_NUMBER: Final = re.compile(r"(?:.*/)?(?:pages?|paged?|pg?|offset|start)[/_-]?\d+(?:\.\w+)?", re.IGNORECASE)
_MENU_LINKS: Final = ":is(nav, header, footer) a[href]"


def rank_links(
    pages: Sequence[tuple[HtmlPage | XmlPage, PageData]], *, like: str, is_list: bool
) -> dict[str, list[str]]:
    """Find the links of the first page that help to check selectors. Links such as "Log out" are left out.

    Args:
        pages: The page to read.
        like: The URL that the selectors were learned on.
        is_list: The selectors are for rows, so the list's other pages are the most similar ones.
    """
    page, data = pages[0]
    if not isinstance(page, HtmlPage):
        return {"similar": [], "parents": [], "others": []}
    outlinks = extract_links(page, "", b"", url=data.url, keep_routes="#" in like)
    unsafe = {*outlinks.actions, *outlinks.feeds, like}
    links = [url for url in outlinks.links if url not in unsafe and host_of(url) == host_of(like)]
    menu = {absolute(link.attrs["href"] or "", data.base_url) for link in page.elements(_MENU_LINKS)}
    own = _split_url(like)
    scores = {url: _rate_similarity(own, _split_url(url), is_list=is_list) for url in links}
    similar = sorted((url for url in links if scores[url]), key=lambda url: (-scores[url], url in menu))
    parents = sorted(
        (url for url in links if not scores[url] and "?" not in url and len(_split_url(url)) < len(own)),
        key=lambda url: (not like.startswith(url), -len(_split_url(url))),
    )
    return {"similar": similar, "parents": parents, "others": _list_others(scores, own)}


def _list_others(scores: Mapping[str, float], own: Sequence[str]) -> list[str]:
    """Return a URL for the home page and for each other section and depth, alternating between the depths."""
    parts: dict[tuple[str, int], str] = {}
    for url in sorted(scores, key=scores.__getitem__):
        segments = _split_url(url)
        if "?" not in url and (len(own) == 1 or not scores[url]):
            parts.setdefault((_DIGITS.sub("0", "".join(segments[:1])), len(segments)), url)
    by_depth = [list(urls) for _, urls in groupby(sorted(parts, key=itemgetter(1)), itemgetter(1))]
    return [parts[key] for keys in zip_longest(*by_depth) for key in keys if key]


def _split_url(url: str) -> list[str]:
    """Return the segments of a URL's path, and the names and values of its parameters."""
    return [part for part in re.split(r"[/?&=#]", url)[3:] if part and not part.startswith("index.")]


def _rate_similarity(own: Sequence[str], other: Sequence[str], *, is_list: bool) -> float:
    """Return 0 for URLs of different kinds of pages, and more the closer their patterns are."""
    if is_list and other[: len(own)] == own and _PAGE_NUMBER.fullmatch("/".join(other[len(own) :])):
        return 2.0
    if len(own) != len(other) or own == other:
        return 0.0
    # The first segment names a section, unless it is the only one or a number such as a year.
    if len(own) > 1 and _DIGITS.sub("0", own[0]) != _DIGITS.sub("0", other[0]):
        return 0.0
    pairs = list(zip(own, other, strict=True))
    return sum(1 + (one == two) + (_get_shape(one) == _get_shape(two)) for one, two in pairs) / (3 * len(pairs))


def _get_shape(segment: str) -> set[str]:
    """Return the punctuation of a URL segment, with 0 if it has digits."""
    return set(re.sub(r"[^\W\d_]", "", _DIGITS.sub("0", segment)))

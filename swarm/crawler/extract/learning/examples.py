"""The steps of ``--example`` that read pages: proposing selectors, and choosing pages to check them on."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from itertools import groupby, zip_longest
from operator import itemgetter
from typing import Final

from selectolax.lexbor import LexborNode

from swarm.crawler.extract.errors import NEEDS_RENDERING, ExtractionError
from swarm.crawler.extract.fields import read_field
from swarm.crawler.extract.hints import needs_javascript
from swarm.crawler.extract.html_tree import HtmlPage
from swarm.crawler.extract.learning.findings import Proposal, RankedLinks
from swarm.crawler.extract.learning.learn import Sample, learn_field, list_rows
from swarm.crawler.extract.learning.locate import (
    Value,
    find_closest_text,
    find_matches,
    find_queries,
    parse_example,
    query_json,
)
from swarm.crawler.extract.learning.paths import list_followers
from swarm.crawler.extract.learning.repeats import find_row_selector
from swarm.crawler.extract.links import extract_links
from swarm.crawler.extract.page_data import PageData, absolute
from swarm.crawler.extract.parse import records_of
from swarm.crawler.extract.xml_tree import XmlPage
from swarm.urls.canonical import host_of

#: Each candidate is run on this many rows, so that learning from a long table stays within the time limit.
MAX_ROWS: Final = 100
_DIGITS: Final = re.compile(r"\d+")
#: What the URL of a list's later pages adds: ``page/2``, ``?p=2``, ``catalogue/page-2.html``.
_PAGE_NUMBER: Final = re.compile(r"(?:.*/)?(?:pages?|paged?|pg?|offset|start)[/_-]?\d+(?:\.\w+)?", re.IGNORECASE)
_MENU_LINKS: Final = ":is(nav, header, footer) a[href]"


def propose_selectors(
    pages: Sequence[tuple[HtmlPage | XmlPage, PageData]], *, examples: Mapping[str, str], each: str | None
) -> Proposal:
    """Learn fields from their values on the first page.

    Raises:
        ExtractionError: A value is not on the page, or not in a row that ``each`` matches.
    """
    page, data = pages[0]
    if not isinstance(page, HtmlPage) or data.is_pdf:
        raise ExtractionError("examples need an HTML page or a JSON response", reason="bad_spec")
    values = {name: _read_example(page, data, name, text) for name, text in examples.items()}
    row_selector = each or find_row_selector(page, data, values)
    index, count = (0, 1) if row_selector is None else _find_row(page, data, values, row_selector)
    window = sampled = row_selector
    if row_selector is not None and count > MAX_ROWS:
        window, sampled = _limit_rows(row_selector, index - index % MAX_ROWS), _limit_rows(row_selector, 0)
        index = index if window == row_selector else index % MAX_ROWS
    candidates = {
        name: learn_field(name, [Sample(page, data, [*[None] * index, value])], each=window)
        for name, value in values.items()
    }
    if missing := [name for name, found in candidates.items() if not found]:
        place = f"a row of {row_selector} with the other examples" if row_selector else "an element of its own"
        raise ExtractionError(f"{missing[0]}={examples[missing[0]]} is not in {place}", reason="bad_spec")
    return {"each": row_selector, "row_count": count, "sampled_each": sampled, "candidates": candidates}


def _limit_rows(each: str, start: int) -> str:
    """Return a selector for ``MAX_ROWS`` of the rows, or ``each`` itself if it has no XPath."""
    field = read_field("each", each)
    if field.gives_json:
        return f"{each} json:[{start}:{start + MAX_ROWS}]"
    xpath = field.selector and field.selector.html
    return f"({xpath})[position() > {start} and position() <= {start + MAX_ROWS}]" if xpath else each


def _read_example(page: HtmlPage, data: PageData, name: str, text: str) -> Value:
    """Return an example as the page has it: as a number if possible, and otherwise as text."""
    root = page.elements("html")[0]
    for value in dict.fromkeys((parse_example(text), text.strip())):
        if value != "" and (find_matches(root, value, data.base_url) or any(find_queries(page, data, value))):
            return value
    closest = find_closest_text(root, data.json, text)
    message = f"{name}={text[:100]} is not on the page"
    reason = "bad_spec"
    if needs_javascript(root.html or ""):
        message += ", whose content is rendered by JavaScript"
        reason = NEEDS_RENDERING
    if closest:
        message += f"; the closest text is {closest[:200]!r}"
    raise ExtractionError(message, reason=reason)


def _find_row(page: HtmlPage, data: PageData, values: Mapping[str, Value], each: str) -> tuple[int, int]:
    """Return the index of the first row that has the most values, in it and then after it, and the number of rows."""
    if read_field("each", each).gives_json:
        items = [row["item"] for row in records_of(page, data, {"item": "json:"}, each=each)]
        counts = [[sum(any(query_json(item, value)) for value in values.values())] for item in items]
    else:
        rows = list_rows(page, each)
        ids = {row.mem_id for row in rows}
        counts = [[_count_values(parts, values, data) for parts in ([row], list_followers(row, ids))] for row in rows]
    if not counts:
        raise ExtractionError(f"the row selector {each} matches nothing", reason="bad_spec")
    return counts.index(max(counts)), len(counts)


def _count_values(parts: Sequence[LexborNode], values: Mapping[str, Value], data: PageData) -> int:
    return sum(any(find_matches(part, value, data.base_url) for part in parts) for value in values.values())


def rank_links(pages: Sequence[tuple[HtmlPage | XmlPage, PageData]], *, like: str, is_list: bool) -> RankedLinks:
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
